//! The [`SeedContext`], with which every part of a seed works, the [`SeedEvent`]s that the parts
//! report to each other, and the changes that wait for this seed's disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::electorate::Electorate;
use super::seed_connections::SeedConnections;
use super::seed_registry::SeedRegistry;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::Signature;
use crate::proto::machine::claims::StoredClaim;
use crate::proto::machine::clock_skew::Clocks;
use crate::proto::machine::commands::SeedChange;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::log_dedup::{LogDedup, RateLimit};
use crate::proto::machine::network::MAX_NAMED;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::machine::{Conn, OpenError};
use crate::proto::membership::change::{Change, ChangeKind, Decision, Standing};
use crate::proto::membership::registry::Record;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::claims::Claims;
use crate::proto::message::seed::AcceptorState;
use crate::proto::message::{Council, Hello, Message, Purpose, Reconfiguration, Refused};

/// Maximum number of log lines in one minute about peers that are not members. It is enough for a
/// thousand peers that register together.
const MAX_STRANGER_LINES: u32 = 3_000;

/// Maximum number of log lines in one minute about refused reports of deaths. Any peer may send any
/// number of reports.
const MAX_REPORT_LINES: u32 = 600;

/// Identifies a change: proposals with equal keys propose the same change.
pub(super) type ChangeKey = (ChangeKind, Addr, Incarnation, Option<Identity>);

/// Returns the key of a change.
pub(super) fn key(change: &Change) -> ChangeKey {
    (change.kind, change.peer, change.incarnation, change.identity)
}

/// Identifies a peer's request that waits for a ballot, by connection and the peer's request
/// number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RequestId {
    pub conn: Conn,
    pub request: u64,
}

/// Identifies a ballot among those of all seeds: its proposer, and the proposer's number for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct BallotId {
    pub proposer: Addr,
    pub ballot: u64,
}

/// A vote for a change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Accept {
    pub reason: String,
    /// The voter's signature; none over plain links.
    pub signature: Option<Signature>,
}

/// An accept, or the reason for a rejection.
pub(super) type Vote = Result<Accept, String>;

/// An event that one part of a seed reports for another part to handle.
#[derive(Clone, Debug)]
pub(super) enum SeedEvent {
    /// A change has to be put to the vote. `request` waits for the outcome.
    Propose { change: Change, request: Option<RequestId> },
    /// This seed has to vote on a change.
    Judge { change: Change, ballot: BallotId },
    /// This seed has voted. `known` is the greatest incarnation of the peer in its records.
    Voted { ballot: BallotId, vote: Vote, known: Incarnation },
    /// A probe for one of this seed's votes has ended, so a queued probe may begin.
    VoteProbeEnded,
    /// A ballot has ended without a quorum.
    Rejected(Box<Decision>),
    /// A peer has requested a change that is committed already.
    AlreadyCommitted { request: RequestId, kind: ChangeKind, peer: Addr },
    /// A request is granted: a quorum has the change on disk.
    Granted { request: RequestId, kind: ChangeKind, votes: usize },
    /// A write has become durable.
    Persisted(PendingWrite),
    /// The registry has a new record. `ballot` waits for the acknowledgement.
    RecordStored { peer: Addr, record: Record, ballot: BallotId, decision: Option<Box<Decision>> },
    /// Recheck this suspected death: it has a new report, or may now need fewer reporters.
    DeathReported { peer: Addr, incarnation: Incarnation },
    /// Liveness probes of members are queued.
    ProbesWaiting,
    /// This seed may vote from now on.
    VotingBegins,
    /// This seed has persisted a new bootstrap stage.
    StandingChanged,
    /// Another seed has reported its bootstrap stage, or all its records have been stored here.
    SeedCompared,
    /// Records of members that left or died long ago may be removed.
    RemovalDue,
    /// The seed list has changed, so open ballots need new votes.
    ListChanged,
    /// The open changes are proposed again under the new list.
    VotesReopened,
    /// CONFIG has to be compared with the seed list in force.
    CheckConfig,
    /// This seed abandons its network for the one that seed `holder` started with
    /// `--force-new-network`.
    GiveUpNetwork { holder: Addr, lists: Vec<SeedList> },
}

/// State that keeps repeated lines out of the log, and the clocks that differ from this seed's.
#[derive(Clone, Debug, Default)]
pub(super) struct SeedLog {
    repeats: LogDedup,
    strangers: RateLimit,
    refused_reports: RateLimit,
    pub clocks: Clocks,
}

/// Whether this seed votes. Only `Bootstrap` changes this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Voting {
    /// The persisted bootstrap stage. `Voting` means that the registry holds all granted changes.
    pub standing: Standing,
    pub may_vote: bool,
}

/// The key-value pairs of a log line.
type Keys = Vec<(&'static str, String)>;

/// The data that each part of the seed works with: the time, the queues of effects and events, and
/// the shared state.
pub(super) struct SeedContext<'a> {
    pub turn: SeedTurn<'a>,
    pub events: &'a mut Vec<SeedEvent>,
    pub electorate: &'a mut Electorate,
    pub connections: &'a mut SeedConnections,
    pub registry: &'a mut SeedRegistry,
    pub writes: &'a mut PendingWrites,
    pub log: &'a mut SeedLog,
    pub voting: &'a mut Voting,
}

impl SeedContext<'_> {
    /// The quorum of all seeds in force, reachable or not.
    pub fn quorum(&self) -> usize {
        self.electorate.quorum(self.connections.reachable())
    }

    pub fn persist(&mut self, writes: Vec<PendingWrite>) {
        self.writes.persist(&mut self.turn, writes);
    }

    /// Sends a message to another seed.
    pub fn send(&mut self, seed: &Addr, message: impl Into<Message>) {
        self.connections.send(&mut self.turn, seed, message);
    }

    /// Sends a message to all other seeds, and to the candidates for the next seed list.
    pub fn broadcast(&mut self, message: impl Into<Message>) {
        self.connections.broadcast(&mut self.turn, message);
    }

    /// Sends a committed record to another seed.
    pub fn send_record(&mut self, seed: &Addr, peer: Addr, record: Record) {
        let records = vec![(peer, record)];
        self.send(seed, Council::Records { records, wanted: Vec::new(), done: None });
    }

    /// Opens a connection that only shows whether a peer answers.
    pub fn probe(&mut self, peer: Addr) -> Conn {
        let conn = self.connections.next_conn();
        let hello = self.electorate.hello(Purpose::Probe);
        self.turn.open(conn, peer, hello, self.electorate.probe_timeout());
        conn
    }

    // Logging. A line repeated within a minute is dropped or demoted to debug level.

    /// Whether a line about a peer may be logged. Lines about peers that are not members are
    /// limited, because such peers may send any number of requests.
    fn may_log_about(&mut self, peer: &Addr) -> bool {
        self.registry.get(peer).is_some()
            || self.log.strangers.allows(self.turn.now, MAX_STRANGER_LINES)
    }

    /// Logs a step of the vote on a change. Lines with the same `outcome` count as repetitions.
    pub fn log_step(&mut self, event: Event, kind: &'static str, peer: Addr, outcome: &str) {
        let is_news = self.log.repeats.should_log(self.turn.now, kind, peer, outcome);
        let is_news = is_news && self.may_log_about(&peer);
        self.turn.log(event.aside_unless(is_news));
    }

    /// Logs this seed's vote to accept. No rate limit is needed, because a non-member must answer a
    /// probe to get such a vote.
    pub fn log_accept(&mut self, event: Event, kind: &'static str, peer: Addr, outcome: &str) {
        let is_news = self.log.repeats.should_log(self.turn.now, kind, peer, outcome);
        self.turn.log(event.aside_unless(is_news));
    }

    /// Refuses a caller. If the caller has another seed list, the answer includes the seeds in
    /// force.
    pub fn refuse(&mut self, conn: Conn, hello: &Hello, reason: Refused) {
        let mut keys =
            vec![("from", hello.from.to_string()), ("reason", reason.words().to_owned())];
        let others = if reason == Refused::SeedList { self.electorate.seeds() } else { &[] };
        if !others.is_empty() {
            keys.push(("in-force", Addr::join(others)));
        }
        let others = others.iter().take(MAX_NAMED).copied().collect();
        let severity =
            if self.may_log_about(&hello.from) { Severity::Warn } else { Severity::Debug };
        self.turn.note(severity, "link refused", keys);
        self.turn.refuse(conn, reason, others);
    }

    /// Logs that a seed could not be reached, if an operator can fix the cause. A seed that is
    /// merely stopped has logged its own stop.
    pub fn note_unreachable(&mut self, seed: Addr, error: &OpenError) {
        let (what, key, reason) = match error {
            // At the first start of a network the seeds do not have each other's identities yet.
            OpenError::Refused(refusal) if refusal.reason == Refused::UnknownIdentity => return,
            OpenError::Refused(refusal) => ("link refused", "from", refusal.reason.words()),
            OpenError::Unresolved => {
                ("seed not reached", "seed", "its name leads to no address yet")
            }
            _ => return,
        };
        let keys = vec![(key, seed.to_string()), ("reason", reason.to_owned())];
        self.note_change(Severity::Warn, what, (seed, reason), keys);
    }

    /// Logs a refused report of a death.
    pub fn note_refused_report(&mut self, keys: impl FnOnce() -> Keys) {
        if self.log.refused_reports.allows(self.turn.now, MAX_REPORT_LINES) {
            self.turn.note(Severity::Info, "dead-node report refused", keys());
        }
    }

    /// Logs a change in the state of a seed. If the last line had the same `outcome`, this one is
    /// logged at debug level.
    pub fn note_change(
        &mut self,
        severity: Severity,
        what: &'static str,
        (seed, outcome): (Addr, &str),
        keys: Keys,
    ) {
        let is_news = self.log.repeats.should_log(self.turn.now, what, seed, outcome);
        self.turn.note(if is_news { severity } else { Severity::Debug }, what, keys);
    }

    /// Warns about a seed, unless the last line had the same `outcome`.
    pub fn warn_once(
        &mut self,
        what: &'static str,
        (seed, outcome): (Addr, &str),
        keys: impl FnOnce(&Self) -> Keys,
    ) {
        if self.log.repeats.should_log(self.turn.now, what, seed, outcome) {
            let keys = keys(self);
            self.turn.note(Severity::Warn, what, keys);
        }
    }
}

/// A pending disk write, with the data needed to continue once it is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum PendingWrite {
    /// A committed record. `ballot` waits for its acknowledgement.
    Record { peer: Addr, record: Record, ballot: Option<BallotId>, decision: Option<Box<Decision>> },
    /// This seed's bootstrap stage.
    Standing(Standing),
    /// Founder marks: unique numbers from the seeds that founded this network.
    Founders(Vec<u64>),
    /// A numbered copy of all data on disk.
    SetAside(u64),
    /// Seed lists that are or were in force.
    Lists(Vec<SeedList>),
    /// This seed's promise or accept of the next seed list, and the answer to send afterwards.
    Acceptor { state: Box<AcceptorState>, to: Addr, answer: Box<Reconfiguration> },
    /// The modification time of the CONFIG that was read last.
    Config(u64),
    /// Deletes all data, because this process is no longer a seed. With `stop` it then exits.
    Retire { stop: bool },
    /// A barrier that writes nothing. Once it completes, every record received from `seed` is
    /// durable. `standing` is the bootstrap stage that `seed` reported.
    Compared { seed: Addr, standing: Standing },
    /// A barrier that writes nothing. Once it completes, `seed`'s `Expire` round can be
    /// acknowledged.
    Expired { seed: Addr, round: u64 },
    /// This seed's vote on which member holds a claim, and the answers to send afterwards.
    Claim { claim: StoredClaim, answers: Vec<(Conn, Claims)> },
    /// Deletes an unheld claim. `floor` is the highest fencing token of all deleted claims.
    ForgetClaim { name: Arc<str>, floor: u64 },
    /// The removal of the record of a member that left or died long ago.
    Forget { peer: Addr, incarnation: Incarnation },
}

impl PendingWrite {
    /// A record for which no ballot waits.
    pub fn record((peer, record): (Addr, Record)) -> Self {
        PendingWrite::Record { peer, record, ballot: None, decision: None }
    }

    fn keep(&self) -> Option<SeedChange> {
        match self {
            PendingWrite::Record { peer, record, .. } => {
                Some(SeedChange::Record(*peer, record.clone()))
            }
            PendingWrite::Standing(standing) => Some(SeedChange::Standing(*standing)),
            PendingWrite::Founders(marks) => Some(SeedChange::Founders(marks.clone())),
            PendingWrite::SetAside(number) => Some(SeedChange::SetAside(*number)),
            PendingWrite::Lists(lists) => Some(SeedChange::Lists(lists.clone())),
            PendingWrite::Acceptor { state, .. } => {
                Some(SeedChange::Vow(AcceptorState::clone(state)))
            }
            PendingWrite::Config(written) => Some(SeedChange::Config(*written)),
            PendingWrite::Retire { .. } => Some(SeedChange::Retire),
            PendingWrite::Forget { peer, incarnation } => {
                Some(SeedChange::Forget(*peer, *incarnation))
            }
            PendingWrite::Claim { claim, .. } => Some(SeedChange::Claim(claim.clone())),
            PendingWrite::ForgetClaim { name, floor } => {
                Some(SeedChange::ForgetClaim { name: Arc::clone(name), floor: *floor })
            }
            PendingWrite::Compared { .. } | PendingWrite::Expired { .. } => None,
        }
    }
}

/// The batches that wait for the disk, and which records a quorum has on disk.
///
/// A record is *settled* once a quorum is known to have it on disk. One that this seed proposed, or
/// was among the first to receive, may not be. A request for an unsettled record is granted only
/// after the commit is repeated and acknowledged by a quorum. So the loss of a minority of disks
/// undoes nothing that was ever granted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PendingWrites {
    batches: BTreeMap<u64, Vec<PendingWrite>>,
    last_batch: u64,
    /// Whether the records loaded at startup have yet to be confirmed by a quorum.
    has_recovered: bool,
    /// Peers whose records arrived since the start and are not settled.
    unsettled: BTreeSet<Addr>,
    /// Seeds whose registry has matched the local registry since its last change.
    equal_seeds: BTreeSet<Addr>,
    /// Whether the disk still has data from an earlier time as a seed, which has to be removed.
    is_outdated: bool,
    /// Whether this process is no longer a seed, and stops once that is on disk.
    has_retired: bool,
}

impl PendingWrites {
    /// The state for a disk with outdated data that has to be removed.
    pub fn outdated() -> Self {
        Self { is_outdated: true, ..Self::default() }
    }

    /// Drops all pending writes, because this seed begins again with an empty disk.
    pub fn restart(&mut self) {
        *self = Self { last_batch: self.last_batch, ..Self::default() };
    }

    pub fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Sets whether records were on disk at the start.
    pub fn set_recovered(&mut self, has_recovered: bool) {
        self.has_recovered = has_recovered;
    }

    /// Sends a batch to the disk. Nothing is written after the final `Retire` has wiped the disk.
    /// The next start would mistake such a write for valid seed data.
    pub fn persist(&mut self, turn: &mut SeedTurn<'_>, writes: Vec<PendingWrite>) {
        if self.has_retired {
            return;
        }
        self.has_retired =
            writes.iter().any(|it| matches!(it, PendingWrite::Retire { stop: true }));
        self.last_batch += 1;
        turn.persist(self.last_batch, writes.iter().filter_map(PendingWrite::keep).collect());
        self.batches.insert(self.last_batch, writes);
    }

    /// Removes and returns the writes of a batch that has become durable.
    pub fn persisted(&mut self, batch: u64) -> Vec<PendingWrite> {
        self.batches.remove(&batch).unwrap_or_default()
    }

    /// Whether a quorum has the record of a peer on disk.
    pub fn is_settled(&self, peer: &Addr, quorum: usize) -> bool {
        quorum <= 1 || !self.has_recovered && !self.unsettled.contains(peer)
    }

    /// Notes a new record that `seeds` seeds have on disk, this one included.
    pub fn record_changed(&mut self, peer: Addr, seeds: usize, quorum: usize) {
        self.equal_seeds.clear();
        if seeds < quorum {
            self.unsettled.insert(peer);
        } else {
            self.unsettled.remove(&peer);
        }
    }

    /// Notes that a quorum has acknowledged the record of a peer.
    pub fn settled(&mut self, peer: &Addr) {
        self.unsettled.remove(peer);
    }

    /// Clears `equal_seeds`, because those seeds may not be in the new seed list.
    pub fn list_changed(&mut self) {
        self.equal_seeds.clear();
    }

    /// Notes that another seed has the same records as this one. Once a quorum matches, every
    /// record is known to be on a quorum of disks.
    pub fn has_same_records(&mut self, seed: Addr, quorum: usize) {
        self.equal_seeds.insert(seed);
        if self.equal_seeds.len() + 1 >= quorum {
            self.has_recovered = false;
            self.unsettled.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::time::Time;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn nothing_is_written_after_a_retirement() {
        let (mut writes, mut effects) = (PendingWrites::default(), Vec::new());
        let turn = &mut SeedTurn { now: Time::from_millis(1), ahead: 0, effects: &mut effects };
        writes.persist(turn, vec![PendingWrite::Standing(Standing::Founding)]);
        writes.persist(turn, vec![PendingWrite::SetAside(1), PendingWrite::Retire { stop: true }]);
        writes.persist(turn, vec![PendingWrite::Standing(Standing::Voting)]);
        assert_eq!(effects.len(), 2);
        assert!(writes.persisted(3).is_empty());
    }

    #[test]
    fn a_record_is_settled_once_a_quorum_has_it_or_has_the_same_registry() {
        let mut writes = PendingWrites::default();
        let peer = addr(6000);
        assert!(writes.is_settled(&peer, 2), "there is no record");
        writes.record_changed(peer, 1, 2);
        assert!(!writes.is_settled(&peer, 2));
        assert!(writes.is_settled(&peer, 1), "alone, this disk is the quorum");
        writes.record_changed(peer, 2, 2);
        assert!(writes.is_settled(&peer, 2));

        writes.record_changed(peer, 1, 3);
        writes.has_same_records(addr(5001), 3);
        assert!(!writes.is_settled(&peer, 3), "two of five");
        writes.record_changed(addr(6001), 3, 3);
        writes.has_same_records(addr(5002), 3);
        assert!(!writes.is_settled(&peer, 3), "the first one had other records");
        writes.has_same_records(addr(5001), 3);
        assert!(writes.is_settled(&peer, 3));

        writes.set_recovered(true);
        assert!(!writes.is_settled(&addr(6002), 3), "no other disk may have what was on this one");
    }
}
