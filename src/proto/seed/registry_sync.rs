//! Keeps the registries of all seeds equal.
//!
//! Every two seconds a seed sends the root of its hash tree to the others. If two roots differ, the
//! seed with the lower address walks down the other seed's tree:
//!
//! 1. It sends the fingerprints of its branches, and gets those of the leaves below the branches
//!    that differ.
//! 2. It sends the fingerprints of its records in the leaves that differ.
//! 3. It gets the records that it lacks, and the fingerprints of those that the other seed lacks.
//! 4. It sends these records.
//!
//! Neither seed keeps state between the steps. So a lost message costs only the time until the next
//! comparison. The last frame of records has `done`. It confirms that the sender has now sent all
//! records that it had when the walk began. A seed with an empty disk needs that promise. The
//! comparison of messages between peers does not make it, so the seeds have a method of their own.
//!
//! Records of members that left or died long ago are removed in rounds. If one seed still listed
//! such a member as alive, it could bring the member back. So a record is removed only after all
//! seeds have it on disk. A seed that is down prevents every removal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ballot::BallotId;
use super::bootstrap::Bootstrap;
use super::context::SeedContext;
use super::electorate::Proof;
use super::event::SeedEvent;
use super::hash_tree::{Fingerprints, HashTree, RecordDifference};
use super::pending_writes::PendingWrite;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::bound::Bound;
use crate::proto::base::frames::{frames, with_more};
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::time::Time;
use crate::proto::machine::event::Severity;
use crate::proto::membership::change::{BootstrapStage, Decision, Fingerprint};
use crate::proto::membership::registry::{Record, Registry, Status};
use crate::proto::message::{Breach, Council};

/// Maximum number of records in one frame.
const RECORDS_A_FRAME: usize = 4_096;
/// Maximum number of fingerprints in one frame: some 400 kB.
const FINGERPRINTS_A_FRAME: usize = 32_768;
/// Interval between two rounds of removals. It may be long, because records are kept for a day
/// anyway.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of records in one round of removals.
const MAX_REMOVED: usize = 1_024;

/// Number of records of a seed, and the root of its hash tree.
pub type Held = (u64, [u8; 32]);

/// A round in which all seeds agree to remove some records.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Removal {
    round: u64,
    /// The members whose records are removed, each with its incarnation.
    lives: Vec<(Addr, Incarnation)>,
    /// Seeds that have not acknowledged the records.
    waiting: BTreeSet<Addr>,
}

/// The stage of a walk that has skipped a record. Its end confirms nothing, however often it
/// arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum IncompleteWalk {
    /// Further records may follow.
    UnderWay,
    /// The last frame has arrived, so the next walk begins afresh.
    Ended,
}

/// The comparisons with other seeds, and the removals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RegistrySync {
    tree: IgnoredInEq<HashTree>,
    /// The latest record count and root hash of each seed, including this one.
    held: IgnoredInEq<BTreeMap<Addr, Held>>,
    /// The seeds whose last walk has skipped a record, because its votes could not be verified.
    incomplete: BTreeMap<Addr, IncompleteWalk>,
    removal: Option<Removal>,
    last_round: u64,
    remove_at: Option<Time>,
}

impl RegistrySync {
    /// Updates the hash tree after a change of a peer's record.
    pub(crate) fn record_changed(&mut self, registry: &Registry, peer: &Addr) {
        self.tree.record_changed(registry, peer);
    }

    /// The record count and root hash that a seed last reported.
    pub(crate) fn held_by(&self, seed: &Addr) -> Option<Held> {
        self.held.get(seed).copied()
    }

    fn held(&mut self, cx: &SeedContext<'_>) -> Held {
        (cx.registry.len() as u64, self.tree.root(cx.registry))
    }

    // Comparisons.

    /// Builds a `Compare` message with the marks that identify this network's founders. It is sent
    /// over a new connection, and when this seed's bootstrap stage changes.
    pub(crate) fn first_comparison(
        &mut self,
        cx: &SeedContext<'_>,
        bootstrap: &Bootstrap,
    ) -> Council {
        self.comparison(cx, bootstrap.founders())
    }

    /// Builds a periodic `Compare` message. It omits the founder marks once this seed votes.
    pub(crate) fn next_comparison(
        &mut self,
        cx: &SeedContext<'_>,
        bootstrap: &Bootstrap,
    ) -> Council {
        match cx.voting.stage {
            BootstrapStage::Voting => self.comparison(cx, Vec::new()),
            BootstrapStage::Fresh | BootstrapStage::Founding => {
                self.first_comparison(cx, bootstrap)
            }
        }
    }

    fn comparison(&mut self, cx: &SeedContext<'_>, founders: Vec<u64>) -> Council {
        let (count, digest) = self.held(cx);
        self.held.insert(cx.electorate.me(), (count, digest));
        let list = cx.electorate.network().told_number();
        let stage = cx.voting.stage;
        Council::Compare { count, digest, standing: stage, founders, list }
    }

    /// Handles the summary of another seed's registry: its record count and root hash in `held`,
    /// and its bootstrap `stage`. If the summary differs from this seed's, a walk down the hash
    /// tree finds the records that differ.
    ///
    /// Only the seed with the lower address walks, because two walks would send every record twice.
    /// If that is the other seed, this seed sends its root hash at once to trigger the walk.
    pub(crate) fn compare(
        &mut self,
        cx: &mut SeedContext<'_>,
        bootstrap: &Bootstrap,
        seed: Addr,
        held: Held,
        stage: BootstrapStage,
    ) {
        // The sender may be a mere candidate for the next seed list, which counts for no quorum.
        let is_seed = cx.electorate.is_seed(&seed);
        if is_seed {
            self.held.insert(seed, held);
        }
        cx.connections.set_stage(&seed, stage);

        if held == self.held(cx) {
            // The registries are equal, so the comparison is complete.
            cx.connections.mark_same_records(&seed);
            if is_seed {
                cx.writes.mark_same_records(seed, cx.quorum());
            }
            cx.connections.compared(&seed, stage);
        } else if cx.electorate.me() < seed {
            let is_new_walk = cx.connections.begin_walk(cx.turn.now, &seed);
            if is_new_walk {
                self.walk_begun(&seed);
                let branches = self.tree.branches(cx.registry);
                cx.send(&seed, Council::Branches(branches));
            }
        } else {
            let comparison = self.next_comparison(cx, bootstrap);
            cx.send(&seed, comparison);
        }

        cx.events.push(SeedEvent::SeedCompared);
    }

    /// Forgets that an earlier walk was incomplete, unless its records are still arriving.
    fn walk_begun(&mut self, seed: &Addr) {
        if self.incomplete.get(seed) == Some(&IncompleteWalk::Ended) {
            self.incomplete.remove(seed);
        }
    }

    /// Handles step 1 of a walk.
    ///
    /// # Errors
    ///
    /// If there are not exactly `FAN` branches.
    pub(crate) fn branches_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: &Addr,
        branches: &[Fingerprint],
    ) -> Result<(), Breach> {
        cx.connections.mark_walked_by(seed);
        self.walk_begun(seed);
        let leaves = self.tree.compare_branches(cx.registry, branches)?;
        cx.send(seed, Council::Leaves(leaves));
        Ok(())
    }

    /// Handles the answer to step 1, and begins step 2.
    ///
    /// # Errors
    ///
    /// If `leaves` does not fit the shape of the hash tree.
    pub(crate) fn leaves_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: &Addr,
        leaves: &Fingerprints,
    ) -> Result<(), Breach> {
        let registry = &*cx.registry;
        for (leaves, more) in self.tree.compare_leaves(registry, leaves, FINGERPRINTS_A_FRAME)? {
            cx.send(seed, Council::Holdings { leaves, more });
        }
        Ok(())
    }

    /// Handles step 2 of a walk, which brings the fingerprints of the other seed's records. Answers
    /// with the records that it lacks, and requests those that this seed lacks.
    pub(crate) fn holdings_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: &Addr,
        leaves: Fingerprints,
        more: bool,
    ) {
        let RecordDifference { lacking, wanted } = self.tree.compare_records(cx.registry, leaves);
        let done = if more { None } else { Some(cx.voting.stage) };
        send_records(cx, seed, lacking, wanted, done);
    }

    /// Handles the last steps of a comparison of registries, in which two seeds exchange the
    /// records that differ. Stores the `records` that another seed has sent, and sends it those
    /// whose fingerprints are `wanted`.
    ///
    /// `done` marks that seed's last frame, and has its bootstrap stage. The comparison is complete
    /// once all its records are on this disk.
    pub(crate) fn records_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        mut records: Vec<(Addr, Record)>,
        wanted: &Fingerprints,
        done: Option<BootstrapStage>,
    ) {
        // Records that are on this disk already need no write.
        records.retain(|(peer, record)| cx.registry.get(peer) != Some(record));

        // A record whose votes cannot be verified yet is skipped, and is sent again in the next
        // comparison. This one then must not count as complete, so its last frame gets no
        // `Compared`.
        let ProvenRecords { records, may_prove_more } = proven(cx, seed, records);
        if may_prove_more {
            self.incomplete.insert(seed, IncompleteWalk::UnderWay);
        }

        let mut writes = record_writes(records);
        if let Some(stage) = done {
            match self.incomplete.get_mut(&seed) {
                Some(walk) => *walk = IncompleteWalk::Ended,
                None => writes.push(PendingWrite::Compared { seed, stage }),
            }
        }
        if !writes.is_empty() {
            // Records of earlier frames may still wait for the disk. Batches become durable in
            // order, so `Compared` takes effect after all of them.
            cx.persist(writes);
        }

        // The seed with the lower address leads the comparison, and sends the last message. The
        // other seed does not answer that, or the exchange would never end.
        let is_walker = cx.electorate.me() < seed;
        if is_walker && (done.is_some() || !wanted.is_empty()) {
            let records = self.tree.find(cx.registry, wanted);
            send_records(cx, &seed, records, Vec::new(), done.map(|_| cx.voting.stage));
        }
    }

    // Commits.

    /// Handles a record that another seed has committed. It is written to disk if a quorum has
    /// voted for it, and acknowledged afterwards. `decision` has the votes for the member's
    /// history.
    pub(crate) fn commit_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        ballot: BallotId,
        peer: Addr,
        record: Record,
        decision: Box<Decision>,
    ) {
        // A record that this seed has already needs no check of its votes.
        if cx.registry.get(&peer) == Some(&record) {
            answer_known(cx, ballot, &peer, &record);
            return;
        }

        let mut verified = proven(cx, ballot.proposer, vec![(peer, record)]);
        let Some((_, record)) = verified.records.pop() else { return };
        // If this seed has a later record of the member, it answers at once and writes nothing.
        let is_answered = answer_known(cx, ballot, &peer, &record);
        if is_answered {
            return;
        }

        // The decision is only information for operators. It is dropped if it does not match the
        // commit.
        let fits_commit = decision.change.peer == peer && decision.proposer == ballot.proposer;
        let decision = fits_commit.then_some(decision);
        cx.persist(vec![PendingWrite::Record { peer, record, ballot: Some(ballot), decision }]);
    }

    // Removals.

    /// Time of the next removal.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.remove_at
    }

    /// Begins a round that removes the records of members that left or died long ago.
    ///
    /// All seeds have to store these records first, because one that still listed such a member as
    /// alive could bring it back. So a round begins only while all seeds vote.
    pub(crate) fn remove_expired(&mut self, cx: &mut SeedContext<'_>) {
        self.remove_at = Some(cx.turn.now + REMOVAL_INTERVAL);
        if !cx.connections.are_all_voting() || !cx.voting.may_vote {
            return;
        }

        let wall = cx.turn.wall();
        let expired = cx.registry.iter().filter(|(_, record)| record.is_expired(wall));
        let records: Vec<(Addr, Record)> =
            expired.take(MAX_REMOVED).map(|(peer, record)| (*peer, record.clone())).collect();
        if records.is_empty() {
            return;
        }

        self.last_round += 1;
        let round = self.last_round;
        let waiting = cx.connections.seeds().collect();
        let lives = records.iter().map(|(peer, record)| (*peer, record.incarnation)).collect();
        self.removal = Some(Removal { round, lives, waiting });
        cx.broadcast(Council::Expire { round, records });

        // A single seed has no other one to wait for.
        self.finish_removal(cx);
    }

    /// Persists the records of another seed's removal round. They are refused if any of them is
    /// alive or has no quorum.
    pub(crate) fn expire_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        round: u64,
        records: Vec<(Addr, Record)>,
    ) {
        let count = records.len();
        let records = proven(cx, seed, records).records;
        let are_all_proven = records.len() == count;
        if !are_all_proven || records.iter().any(|(_, record)| record.status == Status::Alive) {
            return;
        }

        // The round is acknowledged once the records are on disk.
        let mut writes = record_writes(records);
        writes.push(PendingWrite::Expired { seed, round });
        cx.persist(writes);
    }

    /// Notes that a seed has the records of a round on disk.
    pub(crate) fn expired_received(&mut self, cx: &mut SeedContext<'_>, seed: &Addr, round: u64) {
        if let Some(removal) = &mut self.removal
            && removal.round == round
        {
            removal.waiting.remove(seed);
        }
        self.finish_removal(cx);
    }

    /// Removes the records of the open round at all seeds, if all have acknowledged them.
    fn finish_removal(&mut self, cx: &mut SeedContext<'_>) {
        let finished = self.removal.take_if(|removal| removal.waiting.is_empty());
        let Some(Removal { lives, .. }) = finished else { return };

        let keys = vec![("records", lives.len().to_string())];
        cx.turn.note(Severity::Info, "long gone members dropped", keys);
        cx.broadcast(Council::Forget(lives.clone()));
        remove(cx, lives);
    }
}

/// Removes records that all seeds have had on disk.
pub(super) fn remove(cx: &mut SeedContext<'_>, lives: Vec<(Addr, Incarnation)>) {
    let forget = |(peer, incarnation)| PendingWrite::Forget { peer, incarnation };
    cx.persist(lives.into_iter().map(forget).collect());
}

/// The writes of records for which no ballot waits.
fn record_writes(records: Vec<(Addr, Record)>) -> Vec<PendingWrite> {
    records.into_iter().map(|(peer, record)| PendingWrite::record(peer, record)).collect()
}

/// Sends records in frames. The last one also has `wanted` and `done`.
fn send_records(
    cx: &mut SeedContext<'_>,
    seed: &Addr,
    records: Vec<(Addr, Record)>,
    mut wanted: Fingerprints,
    done: Option<BootstrapStage>,
) {
    let most = Bound::RecordsOfFrame.applied_to(records.len(), RECORDS_A_FRAME);
    let frames = frames::<_, Vec<_>>(records, most, |_| 1);

    for (records, more) in with_more(frames) {
        let wanted = if more { Vec::new() } else { std::mem::take(&mut wanted) };
        let done = if more { None } else { done };
        if !records.is_empty() || !wanted.is_empty() || done.is_some() {
            cx.send(seed, Council::Records { records, wanted, done });
        }
    }
}

/// Answers a commit at once if this seed already has the record or a later one. Returns false if it
/// has neither.
fn answer_known(cx: &mut SeedContext<'_>, ballot: BallotId, peer: &Addr, record: &Record) -> bool {
    let Some(known) = cx.registry.get(peer) else { return false };
    let is_later = (known.incarnation, known.status) > (record.incarnation, record.status);
    if known != record && !is_later {
        return false;
    }

    let BallotId { proposer, ballot } = ballot;
    if is_later && record.status == Status::Alive {
        // That incarnation is no longer alive, so the proposer must not grant its registration.
        let known = known.clone();
        cx.send_record(&proposer, *peer, known);
    } else {
        let list = cx.electorate.network().told_number();
        cx.send(&proposer, Council::Committed { ballot, list });
    }
    true
}

/// The number of seeds that have to vouch for a record whose signatures cannot be checked: a
/// quorum.
///
/// There is one exception, for a seed that has lost its disk and reaches all others. If a majority
/// of disks is lost, only the remaining registries are left. Then it is enough if all seeds with an
/// intact disk vouch for the record.
fn vouchers_needed(cx: &SeedContext<'_>, quorum: usize) -> usize {
    if cx.voting.stage == BootstrapStage::Voting {
        return quorum;
    }
    let others = cx.connections.stages();
    if others.iter().any(|other| other.reported.is_none()) {
        return quorum;
    }

    let with_disks = others.iter().filter(|other| other.reported == Some(BootstrapStage::Voting));
    with_disks.count().clamp(1, quorum)
}

/// The result of [`proven`].
struct ProvenRecords {
    records: Vec<(Addr, Record)>,
    /// Whether a record was left out that could still pass, as when more seeds send it.
    may_prove_more: bool,
}

/// Selects those of the `records` from another seed for which a quorum has provably voted, and logs
/// the others. So a lying seed can neither invent nor remove a member here.
fn proven(cx: &mut SeedContext<'_>, seed: Addr, mut records: Vec<(Addr, Record)>) -> ProvenRecords {
    let quorum = cx.quorum();
    // A record has to name a `quorum` of voters. Over encrypted links, `enough` seeds also have to
    // vouch for it, each by its signature in the record or by sending it. That is a quorum too,
    // unless many seeds have lost their disks.
    let enough = vouchers_needed(cx, quorum);
    let other_seeds = cx.electorate.count().saturating_sub(1).max(1);
    // Until this seed receives the seed list in force, it derives the quorum from CONFIG, perhaps
    // wrongly. A record that fails now may then pass later.
    let is_assumed = cx.electorate.network().is_assumed();

    let mut may_prove_more = false;
    records.retain(|(peer, record)| {
        // Skip the old record of a member that is long gone and was deleted here. Its votes are
        // still valid, so it would pass the check and bring the member back.
        if record.status == Status::Alive
            && cx.registry.has_dropped(cx.turn.now, peer, record.incarnation)
        {
            return false;
        }

        // With two seeds the quorum is two, but only one other seed can send a record. `min` lets
        // that one suffice for a harmless record: the end of an unknown member, or a known record
        // with another time or other voters. With more seeds, `min` changes nothing.
        let is_harmless = changes_no_member(cx.registry, peer, record);
        let enough = if is_harmless { enough.min(other_seeds) } else { enough };
        let proof = cx.electorate.check_record(&seed, peer, record, quorum, enough);
        let reason = match proof {
            Proof::Proven => return true,
            Proof::Unproven => {
                may_prove_more = true;
                "not enough of its voters can be checked; other seeds have to tell it, too"
            }
            Proof::Invalid => {
                may_prove_more |= is_assumed;
                "it does not name a quorum of distinct seeds"
            }
        };

        // A new seed cannot check the signatures of a seed that it replaces. It accepts such a
        // record once more seeds have sent it, so that needs no warning.
        let is_expected = proof == Proof::Unproven && cx.voting.stage != BootstrapStage::Voting;
        let keys = vec![
            ("from", seed.to_string()),
            ("peer", peer.to_string()),
            ("reason", reason.to_owned()),
        ];
        if is_assumed || is_expected {
            cx.turn.note(Severity::Debug, "commit refused", keys);
        } else {
            cx.note_change(Severity::Warn, "commit refused", seed, reason, keys);
        }
        false
    });

    ProvenRecords { records, may_prove_more }
}

/// Whether a record only ends an unknown member, or differs from the known record only in its time
/// and its voters.
fn changes_no_member(registry: &Registry, peer: &Addr, record: &Record) -> bool {
    match registry.get(peer) {
        Some(known) => known.same_transition(record) && known.identity == record.identity,
        None => record.status != Status::Alive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::{Facts, RETENTION};
    use crate::proto::seed::hash_tree::{EMPTY, FAN};
    use crate::proto::seed::tests::fixture::{Fixture, peer, seed};

    fn record(incarnation: u64) -> Record {
        Record::plain(incarnation, Status::Alive, 5, vec![0, 1])
    }

    #[test]
    fn a_walk_that_has_skipped_a_record_never_counts_as_a_comparison() {
        let (mut fixture, mut sync) = (Fixture::new(3), RegistrySync::default());
        let cx = &mut fixture.context(Time::from_millis(1));
        let (done, wanted) = (Some(BootstrapStage::Voting), Vec::new());
        let compared = PendingWrite::Compared { seed: seed(1), stage: BootstrapStage::Voting };
        // The votes of a list that this seed lacks cannot be verified.
        let unproven = Facts { list: 9, ..Facts::clone(&record(1)) }.into();
        sync.records_received(cx, seed(1), vec![(peer(1), unproven)], &wanted, None);
        for _ in 0..2 {
            sync.records_received(cx, seed(1), Vec::new(), &wanted, done);
        }
        assert_eq!(cx.writes.persisted(1), []);
        sync.branches_received(cx, &seed(1), &[EMPTY; FAN as usize]).unwrap();
        sync.records_received(cx, seed(1), Vec::new(), &wanted, done);
        assert_eq!(cx.writes.persisted(1), [compared]);
    }

    #[test]
    fn old_records_are_removed_once_every_seed_has_acknowledged_them() {
        let (mut fixture, mut sync) = (Fixture::new(3), RegistrySync::default());
        let now = Time::from_millis(2) + RETENTION * 2;
        for (number, status) in [(1, Status::Dead), (2, Status::Alive)] {
            fixture.registry.recover([(peer(number), Record::plain(1, status, 1, vec![0]))]);
        }
        let cx = &mut fixture.context(now);
        sync.remove_expired(cx);
        assert_eq!(sync.removal, None, "not all seeds vote");
        for index in 1..3 {
            cx.connections.connect(index.into(), seed(index), BootstrapStage::Voting);
        }
        sync.remove_expired(cx);
        let removal = sync.removal.clone().unwrap();
        assert_eq!(removal.lives, [(peer(1), 1)]);
        sync.expired_received(cx, &seed(1), removal.round);
        sync.expired_received(cx, &seed(2), removal.round + 1);
        assert!(sync.removal.is_some());
        sync.expired_received(cx, &seed(2), removal.round);
        assert_eq!(sync.removal, None);
        assert_eq!(
            cx.writes.persisted(1),
            [PendingWrite::Forget { peer: peer(1), incarnation: 1 }]
        );
    }
}
