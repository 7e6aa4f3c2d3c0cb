//! Decides when a seed may vote after its start. A seed's [stage](BootstrapStage) is fresh,
//! founding or voting.
//!
//! A seed with an empty disk may be new, or it may have lost its disk. In the second case it first
//! has to recover every change that was ever granted. Each granted change is on the disks of a
//! quorum, and this seed may have been part of that quorum. So it reads the registries of n-Q+1
//! other seeds, for n seeds and a quorum of Q. At least one of them has the change. Only seeds with
//! `BootstrapStage::Voting` count. If there are too few of them, this seed has to reach all other
//! seeds, and read the registry of each one that votes.
//!
//! In a new network all disks are empty. Then a quorum of seeds founds the network in two steps:
//! each seed first writes to disk that it takes part, and votes only after a quorum has done so.
//!
//! If a majority of seeds lose their disks, they cannot detect the loss, and found a new network. A
//! seed that still has the earlier registry logs the conflict when it connects with them. It also
//! keeps a copy of that registry.
//!
//! A seed whose disk is intact also compares its registry before it votes, if it reaches the others
//! soon enough.

use std::collections::BTreeSet;
use std::time::Duration;

use super::context::SeedContext;
use super::event::SeedEvent;
use super::pending_writes::PendingWrite;
use super::seed_connections::SeedStage;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::OpenError;
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Network;
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::seed_list::{FORCED_STEP, SeedList};
use crate::proto::message::{Refusal, Refused};

/// Time for which a seed with an empty disk waits for all other seeds before it founds a network
/// without them.
const FOUNDING_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time for which an empty seed waits for the others after `--force-new-network`. It is long,
/// because one of the other seeds has the registry.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(600);
/// Time after a refusal by a listed seed with a network, in which an empty seed founds none. It
/// covers the restart of that seed with a new CONFIG.
const REFUSAL_TIME: Duration = Duration::from_secs(10);
/// Maximum age of a network that a seed abandons for an earlier or a forced one.
const YOUNG: Duration = Duration::from_secs(86_400);
/// Multiplier for founder marks, the numbers that distinguish separately founded networks. Each
/// founding seed makes a unique mark: `microseconds * MARK_FACTOR + its index in the seed list`.
const MARK_FACTOR: u64 = 64;
/// How long a seed with an intact disk waits to compare registries before it votes anyway. Its own
/// records are enough. The comparison only avoids votes on changes that other seeds have already
/// committed.
const COMPARE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of founder marks, including those of networks that were merged into this one.
pub(super) const MAX_FOUNDERS: usize = 1_024;
/// Maximum number of merges with separately founded networks in one run of this seed. Each merge
/// may cost a copy of the registry on disk. A lying seed could report any number of such networks.
const MAX_MERGES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum BootstrapTimer {
    /// Start voting without having compared registries with the other seeds.
    Vote,
    /// Found a network without the seeds that were not reached.
    Found,
}

/// The next step of a seed that may not vote yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BootstrapStep {
    Wait,
    Vote,
    /// Persist this later bootstrap stage.
    Advance(BootstrapStage),
}

/// Tracks a seed's progress from startup to its first vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Bootstrap {
    /// The bootstrap stage on disk, or the later stage that is being written.
    next_stage: BootstrapStage,
    /// The *founder marks*: one unique number from each seed that founded this network, greater for
    /// a later founding. Seeds that share no mark belong to networks that were founded separately.
    founders: BTreeSet<u64>,
    timers: Timers<BootstrapTimer>,
    /// Before this time, this seed founds a network only if it reaches all other seeds.
    needs_all_until: Time,
    /// Before this time, it founds none while a first dial is under way.
    awaits_dials_until: Time,
    /// Before this time, it founds none at all.
    refused_until: Time,
    /// Whether a listed seed has refused this one, because its list in force lacks it.
    was_refused: bool,
    /// Number of merges with separately founded networks in this run.
    merges: usize,
}

impl Bootstrap {
    /// Restores the bootstrap stage and the founder marks from disk.
    pub(crate) fn recover(
        &mut self,
        stage: BootstrapStage,
        founders: impl IntoIterator<Item = u64>,
    ) {
        self.founders.extend(founders);
        self.next_stage = stage;
    }

    pub(crate) fn founders(&self) -> Vec<u64> {
        self.founders.iter().copied().collect()
    }

    /// Whether this is a new seed that the others have not added yet.
    pub(crate) fn awaits_listing(&self, network: &Network) -> bool {
        self.was_refused && network.is_assumed()
    }

    /// Time of the next timer.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Handles a timer that is due.
    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>) {
        match self.timers.due(cx.turn.now) {
            Some((_, BootstrapTimer::Vote)) => self.begin_voting(cx),
            Some((_, BootstrapTimer::Found)) => cx.events.push(SeedEvent::WaitForSeedsEnded),
            None => {}
        }
    }

    /// Sets the first deadlines after the start of the process.
    pub(crate) fn start(&mut self, cx: &SeedContext<'_>) {
        if cx.voting.stage == BootstrapStage::Voting {
            self.timers.set(BootstrapTimer::Vote, cx.turn.now + COMPARE_TIMEOUT);
        } else if cx.electorate.is_signing() {
            // Wait for all seeds first. An unreachable seed may hold records signed with keys that
            // the others have lost. A newly founded network would refuse those records.
            self.need_all(cx.turn.now + FOUNDING_TIMEOUT);
        } else {
            self.awaits_dials_until = cx.turn.now + FOUNDING_TIMEOUT;
        }
    }

    /// Handles a failed dial of a seed in CONFIG, while this seed has not received a list in force.
    ///
    /// A seed that names its own seeds in its refusal has a network. This seed then founds no
    /// second one for [`REFUSAL_TIME`].
    pub(crate) fn dial_failed(&mut self, cx: &mut SeedContext<'_>, seed: Addr, error: &OpenError) {
        if !cx.electorate.network().is_assumed() || !cx.electorate.is_seed(&seed) {
            return;
        }

        // The list in force at that seed lacks this one. `was_refused` makes this seed's readiness
        // check report that it has yet to be added.
        if matches!(error, OpenError::Refused(Refusal { reason: Refused::WrongRole, .. })) {
            self.was_refused = true;
        }

        if let OpenError::Refused(Refusal { reason: Refused::SeedList, others }) = error
            && !others.is_empty()
        {
            self.refused_until = cx.turn.now + REFUSAL_TIME;
            self.was_refused = true;
            let advice = advice::LISTED_SEED_HAS_NETWORK.words(cx.electorate.reader());
            cx.warn_once("seed list refused", seed, advice, |_| {
                vec![
                    ("from", seed.to_string()),
                    ("in-force", Addr::join(others)),
                    ("advice", advice.to_owned()),
                ]
            });
        }

        // The next bootstrap step may have waited for the result of this dial.
        cx.events.push(SeedEvent::SeedCompared);
    }

    /// Adapts to a new seed list. After `--force-new-network`, a seed with an empty disk waits for
    /// the seed that has the registry.
    pub(crate) fn follow_list(&mut self, cx: &SeedContext<'_>) {
        if cx.electorate.list().is_forced() && cx.voting.stage == BootstrapStage::Fresh {
            self.wait_for_registry(cx.turn.now);
        }
    }

    /// Makes an empty seed wait for the seed that has the registry.
    pub(crate) fn wait_for_registry(&mut self, now: Time) {
        self.need_all(now + HOLDER_TIMEOUT);
    }

    /// Makes a founding need all seeds, and not only a quorum, until this time.
    fn need_all(&mut self, until: Time) {
        self.needs_all_until = until;
        self.timers.set(BootstrapTimer::Found, until);
    }

    /// Takes the next step towards this seed's first vote, if any. Called when another seed has
    /// reported its bootstrap stage, or when that seed's records have been stored here.
    ///
    /// Returns the stage that the caller has to write next. `None` if this seed has to wait, or
    /// votes now.
    #[must_use]
    pub(crate) fn advance(&mut self, cx: &mut SeedContext<'_>) -> Option<BootstrapStage> {
        // If other seeds have a list in force, this seed has to receive and write that list first.
        // With only its CONFIG it would found a second network.
        let has_list_ahead =
            cx.connections.is_list_in_force_elsewhere() || cx.writes.lists().next().is_some();
        let lacks_list = cx.electorate.network().is_assumed() && has_list_ahead;
        // An empty seed also waits while another seed has a newer list. Otherwise it would fetch
        // the registry from the seeds of an old list, which may lack the latest records.
        let own_list = Some(cx.electorate.network().told_number());
        let is_behind = cx.voting.stage == BootstrapStage::Fresh
            && cx.electorate.seeds().iter().any(|seed| cx.connections.list_at(seed) > own_list);
        if cx.voting.may_vote || lacks_list || is_behind {
            return None;
        }

        let others = cx.connections.stages();
        let quorum = cx.electorate.network().quorum();
        match self.next_step(cx.voting.stage, &others, quorum, cx.electorate.max_unread()) {
            BootstrapStep::Wait => {}
            BootstrapStep::Advance(BootstrapStage::Founding) if !self.may_found(cx, &others) => {}
            BootstrapStep::Vote => self.begin_voting(cx),
            BootstrapStep::Advance(stage) => return Some(stage),
        }
        None
    }

    /// Whether this seed may found a network now. It waits while one of the `others` may have a
    /// network already.
    fn may_found(&self, cx: &SeedContext<'_>, others: &[SeedStage]) -> bool {
        let now = cx.turn.now;
        let awaits_all =
            now < self.needs_all_until && others.iter().any(|other| other.reported.is_none());
        let awaits_dial = now < self.awaits_dials_until && cx.connections.awaits_first_answer();
        let was_just_refused = now < self.refused_until;

        cx.electorate.is_listed() && !awaits_all && !awaits_dial && !was_just_refused
    }

    /// Decides the next step of a seed that may not vote yet, from its own `stage` on disk and the
    /// stages of all other seeds. Up to `max_unread` of their registries may stay unread.
    fn next_step(
        &self,
        stage: BootstrapStage,
        others: &[SeedStage],
        quorum: usize,
        max_unread: usize,
    ) -> BootstrapStep {
        use BootstrapStage::{Founding, Fresh, Voting};

        // A later stage is still being written.
        if self.next_stage > stage {
            return BootstrapStep::Wait;
        }

        // Each `+ 1` counts this seed.
        match stage {
            // The disk is intact. A comparison with a quorum avoids votes on changes that are
            // committed already.
            Voting => {
                let compared = others.iter().filter(|other| other.compared.is_some()).count();
                if compared + 1 >= quorum { BootstrapStep::Vote } else { BootstrapStep::Wait }
            }

            // A founder votes once a quorum has written to disk that it takes part.
            Founding if count_in(others, &[Founding, Voting]) + 1 >= quorum => {
                BootstrapStep::Advance(Voting)
            }
            Founding => BootstrapStep::Wait,

            // The disk is empty. This seed recovers the registry from voting seeds. If there are
            // none, a quorum founds a new network.
            Fresh => {
                let has_voters = count_in(others, &[Voting]) > 0;
                if has_read_all_changes(others, max_unread) {
                    BootstrapStep::Advance(Voting)
                } else if !has_voters && count_in(others, &[Fresh, Founding]) + 1 >= quorum {
                    BootstrapStep::Advance(Founding)
                } else {
                    BootstrapStep::Wait
                }
            }
        }
    }

    /// Writes the next bootstrap stage to disk: `Founding` if this seed takes part in founding a
    /// network, or `Voting`. The stage takes effect once it is durable.
    ///
    /// Before it go the first seed list and the [founder marks](Self::founders).
    pub(crate) fn write_stage(&mut self, cx: &mut SeedContext<'_>, stage: BootstrapStage) {
        let network = cx.electorate.network();
        if network.is_assumed() && cx.electorate.is_listed() {
            // No list is in force yet, so this seed has only assumed the seeds of its CONFIG. In
            // either stage, they now become the network's first list.
            let first = vec![network.list().clone()];
            cx.persist(vec![PendingWrite::Lists(first)]);
        }
        self.next_stage = stage;

        // The mark is unique: each seed has its own index in the list, and no seed starts twice in
        // one microsecond.
        let mut marks: BTreeSet<u64> = BTreeSet::new();
        if stage == BootstrapStage::Founding {
            let at = cx.turn.wall().micros();
            let index = u64::from(cx.electorate.own_index());
            marks.insert(at.saturating_mul(MARK_FACTOR).saturating_add(index));
        }

        // A founding seed takes only the marks of the seeds that are founding with it. Any other
        // marks may be those of an earlier network, and sharing one would hide that there are two.
        // A seed that begins to vote enters the network of the other seeds, so it takes all their
        // marks. They are taken to be of one network, because a seed begins a founding only while
        // no voting seed has reported to it (`next_step`).
        for other in cx.connections.stages() {
            if other.reported == Some(stage) || stage == BootstrapStage::Voting {
                marks.extend(other.founders);
            }
        }

        self.add_founders(cx, &marks);
        cx.persist(vec![PendingWrite::Stage(stage)]);
    }

    /// Adds and persists the founder marks that are new, unless they would exceed [`MAX_FOUNDERS`].
    fn add_founders(&mut self, cx: &mut SeedContext<'_>, marks: &BTreeSet<u64>) {
        let new: Vec<u64> = marks.difference(&self.founders).copied().collect();
        if !new.is_empty() && self.founders.len() + new.len() <= MAX_FOUNDERS {
            self.founders.extend(&new);
            cx.persist(vec![PendingWrite::Founders(new)]);
        }
    }

    /// Enters a bootstrap stage that has become durable.
    pub(crate) fn stage_persisted(&mut self, cx: &mut SeedContext<'_>, stage: BootstrapStage) {
        let before = std::mem::replace(&mut cx.voting.stage, stage);

        let what = match stage {
            BootstrapStage::Fresh => "waiting for other seeds",
            BootstrapStage::Founding => "founding a new network",
            BootstrapStage::Voting => "voting from now on",
        };
        let records = cx.registry.len().to_string();
        let keys = vec![("before", before.words().to_owned()), ("records", records)];
        cx.turn.note(Severity::Info, what, keys);

        cx.events.push(SeedEvent::StageChanged);
    }

    /// Lets this seed vote from now on.
    pub(crate) fn begin_voting(&mut self, cx: &mut SeedContext<'_>) {
        cx.voting.may_vote = true;
        self.timers.cancel(&BootstrapTimer::Vote);
        cx.events.push(SeedEvent::VotingBegins);
    }

    // Conflicts with networks that other seeds have founded.

    /// Detects that another seed belongs to a network that was founded separately. `theirs` are its
    /// [founder marks](Self::founders). `records` is the size of its registry.
    ///
    /// If both seeds vote and their foundings share no mark, a majority of the seeds has lost its
    /// disks and has founded the network again. The next comparison merges the two registries.
    /// Before that, the seed with the earlier network keeps a copy of its registry.
    pub(crate) fn founders_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        stage: BootstrapStage,
        records: u64,
        theirs: &[u64],
    ) {
        cx.connections.set_founders(&seed, theirs);

        let Some(our_latest) = self.founders.last() else { return };
        let Some(their_latest) = theirs.iter().max() else { return };
        let both_vote =
            cx.voting.stage == BootstrapStage::Voting && stage == BootstrapStage::Voting;
        let is_conflict = both_vote && !theirs.iter().any(|mark| self.founders.contains(mark));

        // Each conflict may cost a copy of the registry, and a lying seed could report any number
        // of them. So only a few are handled in one run.
        if !is_conflict || self.merges >= MAX_MERGES {
            return;
        }
        self.merges += 1;

        let mut keys = vec![
            ("seed", seed.to_string()),
            ("records", records.to_string()),
            ("here", cx.registry.len().to_string()),
        ];
        if our_latest < their_latest {
            let number = cx.turn.wall().millis();
            keys.push(("copy", format!("registry-{number}.redb in the data directory")));
            keys.push((
                "advice",
                "a majority of the seeds lost their disks; members come back by themselves".into(),
            ));
            let what = "the network was founded anew without this seed";
            cx.turn.note(Severity::Warn, what, keys);
            cx.persist(vec![PendingWrite::Backup(number)]);
        } else {
            cx.turn.note(Severity::Warn, "a seed holds records of an earlier network", keys);
        }

        // With a shared mark, the next report is no conflict any more.
        self.add_founders(cx, &theirs.iter().copied().collect());
    }

    /// Whether this seed abandons its network for the forced one that `seed` reports. No seed has
    /// signed that list. Over plain links it is adopted like any other.
    pub(crate) fn gives_way_to_forced(
        &self,
        cx: &SeedContext<'_>,
        seed: &Addr,
        lists: &[SeedList],
    ) -> bool {
        let configured = cx.electorate.network().configured();
        let is_forced =
            |list: &SeedList| list.number.is_multiple_of(FORCED_STEP) && list.seeds == configured;
        cx.electorate.is_signing() && lists.iter().any(is_forced) && self.may_give_way(cx, seed)
    }

    /// Whether this seed abandons its network for that of `seed`, which has these founders.
    pub(crate) fn gives_way_to_earlier(
        &self,
        cx: &SeedContext<'_>,
        seed: &Addr,
        founders: &[u64],
    ) -> bool {
        // A seed of both networks may have passed on the earlier marks.
        let is_later = self.founders.last().is_none_or(|ours| founders.iter().max() < Some(ours));
        is_later && self.may_give_way(cx, seed)
    }

    /// Whether this seed's network may be given up for that of `seed`.
    ///
    /// Empty seeds may found a network before they reach the listed seed that has one. But the
    /// report of that seed could be a forgery. So this seed gives up its network only if that is
    /// less than a day old, has never changed its seeds, and has no member for which the other seed
    /// has voted. A seed that does not vote yet always gives its network up.
    fn may_give_way(&self, cx: &SeedContext<'_>, seed: &Addr) -> bool {
        let network = cx.electorate.network();
        let has_first_list = network.told_number() == 1;
        let has_no_vote = network.list().index_of(seed).is_some_and(|index| {
            let mut records = cx.registry.iter().filter(|(_, record)| record.list == 1);
            !records.any(|(_, record)| record.voters.contains(&index))
        });

        has_first_list
            && self.is_young(cx)
            && (has_no_vote || cx.voting.stage != BootstrapStage::Voting)
    }

    /// Whether this seed's network was founded less than a day ago, or it does not vote yet.
    pub(crate) fn is_young(&self, cx: &SeedContext<'_>) -> bool {
        cx.voting.stage != BootstrapStage::Voting
            || self.founded().is_some_and(|founded| cx.turn.wall().since(founded) < YOUNG)
    }

    /// The time of the last founding, by the wall clock of a founder.
    pub(crate) fn founded(&self) -> Option<Time> {
        self.founders.last().map(|mark| Time::from_micros(mark / MARK_FACTOR))
    }

    /// Lets a test set the founding of this seed's registry.
    #[cfg(test)]
    pub(crate) fn set_founders(&mut self, marks: &[u64]) {
        self.founders.extend(marks);
    }
}

/// Number of other seeds that have reported one of these stages.
fn count_in(others: &[SeedStage], stages: &[BootstrapStage]) -> usize {
    others.iter().filter_map(|other| other.reported).filter(|stage| stages.contains(stage)).count()
}

/// Whether a seed with an empty disk has read enough registries of voting seeds to have every
/// granted change that is left. Up to `max_unread` of the `others` may stay unread.
fn has_read_all_changes(others: &[SeedStage], max_unread: usize) -> bool {
    let voting = Some(BootstrapStage::Voting);
    let read = others.iter().filter(|other| other.compared == voting).count();
    if read > 0 && others.len() - read <= max_unread {
        return true;
    }

    // If too few seeds vote for that, this seed has to reach all, and read each one that votes.
    let has_reached_all = others.iter().all(|other| other.reported.is_some());
    let has_voters = others.iter().any(|other| other.reported == voting);
    let mut voters = others.iter().filter(|other| other.reported == voting);
    has_reached_all && has_voters && voters.all(|voter| voter.compared == voting)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::seed::tests::fixture::{Fixture, seed};
    use BootstrapStage::{Founding, Fresh, Voting};

    fn other(reported: Option<BootstrapStage>, compared: Option<BootstrapStage>) -> SeedStage {
        SeedStage { reported, compared, founders: Vec::new() }
    }

    #[test]
    fn a_seed_founds_no_network_while_it_writes_a_received_list() {
        let mut fixture = Fixture::new(1);
        fixture.voting.stage = Fresh;
        fixture.voting.may_vote = false;
        let cx = &mut fixture.context(Time::default());
        assert_eq!(Bootstrap::default().advance(cx), Some(Founding));

        cx.persist(vec![PendingWrite::Lists(vec![SeedList::first([seed(1)])])]);
        assert_eq!(Bootstrap::default().advance(cx), None);
    }

    #[test]
    fn the_next_step_follows_from_the_stages_of_the_other_seeds() {
        let voter = || other(Some(Voting), Some(Voting));
        let unread = || other(Some(Voting), None);
        let fresh = || other(Some(Fresh), Some(Fresh));
        let founding = || other(Some(Founding), None);
        let silent = || other(None, None);
        let table: &[(&str, BootstrapStage, Vec<SeedStage>, BootstrapStep)] = &[
            ("a single seed founds", Fresh, vec![], BootstrapStep::Advance(Founding)),
            ("one of three waits for others", Fresh, vec![silent(), silent()], BootstrapStep::Wait),
            (
                "two of three found",
                Fresh,
                vec![fresh(), silent()],
                BootstrapStep::Advance(Founding),
            ),
            ("beside a voter none founds", Fresh, vec![fresh(), unread()], BootstrapStep::Wait),
            (
                "one voter of three is not enough",
                Fresh,
                vec![voter(), silent()],
                BootstrapStep::Wait,
            ),
            ("two are", Fresh, vec![voter(), voter()], BootstrapStep::Advance(Voting)),
            ("so is the only voter", Fresh, vec![voter(), fresh()], BootstrapStep::Advance(Voting)),
            (
                "a founder waits for a quorum",
                Founding,
                vec![fresh(), silent()],
                BootstrapStep::Wait,
            ),
            (
                "and then votes",
                Founding,
                vec![founding(), silent()],
                BootstrapStep::Advance(Voting),
            ),
            (
                "a seed with its disk compares",
                Voting,
                vec![silent(), silent()],
                BootstrapStep::Wait,
            ),
            ("with a quorum", Voting, vec![fresh(), silent()], BootstrapStep::Vote),
        ];
        for (what, stage, others, expected) in table {
            let mut bootstrap = Bootstrap::default();
            bootstrap.recover(*stage, []);
            let quorum = others.len().div_ceil(2) + 1;
            let step = bootstrap.next_step(*stage, others, quorum, quorum.saturating_sub(2));
            assert_eq!(step, *expected, "{what}");
        }
    }
}
