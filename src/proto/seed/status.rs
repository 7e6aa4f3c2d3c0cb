//! Data for operators: the decisions about each member, and the links that peers report. No vote
//! depends on either.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::context::SeedContext;
use crate::proto::base::address::Addr;
use crate::proto::base::frames::frames;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::time::Time;
use crate::proto::membership::change::{Decision, LinkReport};
use crate::proto::membership::registry::Registry;
use crate::proto::membership::topology::Topology;
use crate::proto::message::seed::Rejection;

/// Maximum number of decisions kept per member: enough to see why it comes and goes.
const MAX_OF_MEMBER: usize = 16;
/// Maximum number of reporters that are kept for one member: its neighbours and a few witnesses.
pub(super) const MAX_REPORTERS: usize = 64;
/// Maximum number of decisions kept in total, at about 300 bytes each.
const MAX_DECISIONS: usize = 65_536;
/// Number of recent decisions kept in `History::latest`, across all members.
const LATEST: usize = 64;
/// Maximum length in bytes of a reason that is kept. Other seeds write these reasons.
const MAX_REASON: usize = 256;
/// Maximum length in bytes of the reason for another seed's rejection, which joins those of its
/// votes.
const MAX_REJECTION: usize = 8 * MAX_REASON;
/// Maximum number of neighbours kept per peer, far more than any peer has. The rest of a report is
/// cut off.
pub(super) const MAX_NEIGHBOURS: usize = 1_024;
/// Maximum number of neighbours in one frame of reports.
const NEIGHBOURS_A_FRAME: usize = 16_384;

/// The outcome of a ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Outcome {
    pub decision: Decision,
    /// The reason of a rejection, as in the log.
    pub reason: Option<String>,
    /// Whether the ballot has failed only because too few seeds answered in time.
    pub is_undecided: bool,
    /// The seeds that this seed was not connected to at that time.
    pub unreachable: IgnoredInEq<Vec<Addr>>,
}

impl Outcome {
    /// The outcome of a ballot that has just ended.
    pub(super) fn new(cx: &SeedContext<'_>, decision: Decision, reason: Option<String>) -> Self {
        let is_undecided = is_undecided(cx, &decision);
        let unreachable = cx.connections.unconnected().map(|(seed, _)| seed).collect();
        Self { decision, reason, is_undecided, unreachable: IgnoredInEq(unreachable) }
    }

    /// The outcome of a ballot that `seed` reports as failed. None unless `seed` is in the seed
    /// list, and can have proposed that ballot.
    pub(super) fn reported(cx: &SeedContext<'_>, seed: Addr, rejection: Rejection) -> Option<Self> {
        let Rejection { mut decision, mut reason } = rejection;
        let is_from_proposer = cx.electorate.is_seed(&seed) && decision.proposer == seed;
        if !is_from_proposer || decision.committed || decision.votes.len() > cx.electorate.count() {
            return None;
        }

        decision.change.reporters.truncate(MAX_REPORTERS);
        reason.truncate(reason.floor_char_boundary(MAX_REJECTION));

        // The copies have no more room allocated than they need.
        Some(Self::new(cx, decision.clone(), Some(reason.clone())))
    }
}

/// Whether a ballot has failed although the seeds that did not refuse would have made a quorum.
pub(super) fn is_undecided(cx: &SeedContext<'_>, decision: &Decision) -> bool {
    let refusals = decision.votes.iter().filter(|vote| !vote.accept).count();
    !decision.committed && cx.electorate.count() >= cx.electorate.network().quorum() + refusals
}

/// The decisions that this seed took part in or received since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    /// The decisions about each member, oldest first.
    of: BTreeMap<Addr, VecDeque<Outcome>>,
    /// The member of each decision, oldest first. The oldest decision is dropped first.
    order: VecDeque<Addr>,
    /// The latest decisions about any member, oldest first.
    latest: VecDeque<Outcome>,
    /// Time of the newest decision evicted by `MAX_DECISIONS`, in Unix milliseconds.
    dropped: u64,
    /// Start of this process.
    start: IgnoredInEq<Time>,
}

impl History {
    /// Sets the time of the start.
    pub(crate) fn start(&mut self, now: Time) {
        *self.start = now;
    }

    /// Keeps the outcome of a ballot for operators: among the latest of all members, and among
    /// those of its member. Both are bounded, so the oldest decisions are dropped.
    pub(crate) fn add(&mut self, mut outcome: Outcome) {
        for vote in &mut outcome.decision.votes {
            shorten_reason(&mut vote.reason);
        }

        if self.latest.len() >= LATEST {
            self.latest.pop_front();
        }
        self.latest.push_back(outcome.clone());

        // Most members have one decision only, so no more room is allocated.
        let peer = outcome.decision.change.peer;
        let decisions = self.of.entry(peer).or_insert_with(|| VecDeque::with_capacity(1));
        if decisions.len() >= MAX_OF_MEMBER {
            // `order` names a member once for each of its decisions. Their number stays the same.
            decisions.pop_front();
        } else {
            self.order.push_back(peer);
        }
        decisions.push_back(outcome);

        self.drop_oldest();
    }

    /// Drops the oldest decisions beyond [`MAX_DECISIONS`], and notes up to which time the history
    /// now has gaps.
    fn drop_oldest(&mut self) {
        while self.order.len() > MAX_DECISIONS
            && let Some(oldest) = self.order.pop_front()
        {
            let Some(decisions) = self.of.get_mut(&oldest) else { continue };
            let decided = decisions.pop_front().map_or(0, |outcome| outcome.decision.decided);
            self.dropped = self.dropped.max(decided);
            if decisions.is_empty() {
                self.of.remove(&oldest);
            }
        }
    }

    /// The decisions about a member, oldest first.
    pub(crate) fn of(&self, peer: &Addr) -> impl Iterator<Item = &Outcome> {
        self.of.get(peer).into_iter().flatten()
    }

    /// The time since which the history of a member is complete.
    pub(crate) fn complete_since(&self, peer: &Addr) -> Time {
        // A member with the maximum number of decisions may have lost earlier ones.
        let decisions = self.of.get(peer).filter(|decisions| decisions.len() >= MAX_OF_MEMBER);
        let oldest =
            decisions.and_then(VecDeque::front).map_or(0, |outcome| outcome.decision.decided);
        (*self.start).max(Time::from_millis(oldest.max(self.dropped)))
    }

    /// The latest decisions about any member, newest first.
    pub(crate) fn latest(&self) -> impl Iterator<Item = &Outcome> {
        self.latest.iter().rev()
    }

    /// Drops all decisions about a member.
    pub(crate) fn remove(&mut self, peer: &Addr) {
        // The member's entries in `order` stay until they are the oldest: a search for them would
        // cost more than their memory.
        self.of.remove(peer);
    }
}

/// Cuts the reason of a vote to [`MAX_REASON`] bytes.
pub(super) fn shorten_reason(reason: &mut String) {
    if reason.len() > MAX_REASON {
        *reason = reason.chars().take(MAX_REASON).collect();
        // Removes whole characters, which may be longer than a byte.
        while reason.len() > MAX_REASON {
            reason.pop();
        }
    }
}

/// The links of the overlay, as peers report them. A peer reports to one seed, which sends the
/// report to the others with its next comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ReportedLinks {
    /// The latest report of each member's present incarnation.
    reports: BTreeMap<Addr, LinkReport>,
    /// Peers with a report that the other seeds lack.
    unsent: BTreeSet<Addr>,
}

impl ReportedLinks {
    /// The overlay of all members.
    pub(crate) fn topology(&self, registry: &Registry) -> Topology {
        Topology::of(registry, |peer| {
            self.reports.get(peer).map_or(&[], |report| report.neighbours.as_slice())
        })
    }

    /// The neighbours of a peer. Both ends of a link have to report it.
    pub(crate) fn neighbours(&self, peer: &Addr) -> Vec<Addr> {
        let reported = self.reports.get(peer).map_or(&[][..], |report| &report.neighbours);
        reported.iter().filter(|other| self.has_reported_link(other, peer)).copied().collect()
    }

    fn has_reported_link(&self, reporter: &Addr, neighbour: &Addr) -> bool {
        self.reports.get(reporter).is_some_and(|report| report.neighbours.contains(neighbour))
    }

    /// Adds a report that a peer has sent to this seed.
    pub(crate) fn report(
        &mut self,
        registry: &Registry,
        peer: Addr,
        number: u64,
        neighbours: Vec<Addr>,
    ) {
        let Some(record) = registry.alive(&peer) else { return };
        let incarnation = record.incarnation;
        if self.add(registry, LinkReport { peer, incarnation, number, neighbours }) {
            self.unsent.insert(peer);
        }
    }

    /// Adds a report if it is the latest one of a member's present incarnation. Returns whether it
    /// was added.
    pub(crate) fn add(&mut self, registry: &Registry, mut report: LinkReport) -> bool {
        let is_current = registry
            .alive(&report.peer)
            .is_some_and(|record| record.incarnation == report.incarnation);
        let is_newer = self.reports.get(&report.peer).is_none_or(|known| {
            (known.incarnation, known.number) < (report.incarnation, report.number)
        });
        if !is_current || !is_newer {
            return false;
        }

        report.neighbours.truncate(MAX_NEIGHBOURS);
        self.reports.insert(report.peer, report);
        true
    }

    /// Removes the report of a peer that is no longer a member.
    pub(crate) fn remove(&mut self, peer: &Addr) {
        self.reports.remove(peer);
    }

    /// Takes the reports that the other seeds lack, in frames.
    pub(crate) fn take_unsent(&mut self) -> Vec<Vec<LinkReport>> {
        let unsent = std::mem::take(&mut self.unsent);
        in_frames(unsent.iter().filter_map(|peer| self.reports.get(peer)).cloned())
    }

    /// All reports, in frames.
    pub(crate) fn all(&self) -> Vec<Vec<LinkReport>> {
        in_frames(self.reports.values().cloned())
    }
}

fn in_frames(reports: impl Iterator<Item = LinkReport>) -> Vec<Vec<LinkReport>> {
    frames(reports, NEIGHBOURS_A_FRAME, |report| 1 + report.neighbours.len()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::change::{CastVote, Change, ChangeKind};
    use crate::proto::membership::registry::{Record, Status};

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn decision(port: u16, incarnation: u64) -> Decision {
        let (peer, kind, reporters) = (addr(port), ChangeKind::Join, Vec::new());
        Decision {
            change: Change { kind, peer, incarnation, at: 0, reporters, identity: None },
            proposer: peer,
            decided: 0,
            votes: vec![CastVote { seed: peer, accept: true, reason: "ü".repeat(200) }],
            committed: true,
        }
    }

    fn outcome(decision: Decision) -> Outcome {
        Outcome { decision, reason: None, is_undecided: false, unreachable: IgnoredInEq::default() }
    }

    #[test]
    #[ignore = "deep suite"]
    fn the_newest_decisions_are_kept_and_their_number_is_bounded() {
        let mut history = History::default();
        let peer = addr(1);
        for incarnation in 0..100 {
            history.add(outcome(decision(1, incarnation)));
        }
        let kept: Vec<u64> = history.of(&peer).map(|d| d.decision.change.incarnation).collect();
        assert_eq!(kept, (84..100).collect::<Vec<_>>());
        assert!(history.of(&peer).all(|d| d.decision.votes[0].reason.len() <= MAX_REASON));
        for port in 2..u16::MAX {
            history.add(outcome(decision(port, 1)));
            history.add(outcome(decision(port, 2)));
        }
        assert!(history.order.len() <= MAX_DECISIONS);
        assert_eq!(history.of(&peer).count(), 0, "the oldest go first");
        let held: usize = history.of.values().map(VecDeque::len).sum();
        assert_eq!(held, history.order.len());
        let last = addr(u16::MAX - 1);
        history.remove(&last);
        assert_eq!(history.of(&last).count(), 0);
        let start = Time::from_millis(1);
        history.start(start);
        assert_eq!(history.complete_since(&last), start);
        for decided in 5..5 + MAX_OF_MEMBER as u64 {
            history.add(outcome(Decision { decided, ..decision(1, decided) }));
        }
        let since = history.complete_since(&peer);
        assert_eq!(since, Time::from_millis(5), "earlier ones may be gone");
        history.add(outcome(decision(u16::MAX - 1, 1)));
        let latest: Vec<Addr> = history.latest().map(|d| d.decision.change.peer).collect();
        assert_eq!((latest.len(), latest.first()), (LATEST, Some(&last)));
    }

    #[test]
    fn only_the_latest_report_of_the_current_incarnation_counts() {
        let peer = addr(6000);
        let mut registry = Registry::new();
        registry.merge(peer, Record::plain(7, Status::Alive, 1, vec![0]));
        let mut links = ReportedLinks::default();
        let report = |incarnation, number| LinkReport {
            peer,
            incarnation,
            number,
            neighbours: vec![peer; 2 * MAX_NEIGHBOURS],
        };
        let table = [(6, 9, false), (7, 2, true), (7, 2, false), (7, 1, false), (7, 3, true)];
        for (incarnation, number, is_added) in table {
            let report = report(incarnation, number);
            assert_eq!(links.add(&registry, report), is_added, "{incarnation}, {number}");
            assert_eq!(links.all().is_empty(), incarnation < 7, "{incarnation}, {number}");
        }
        assert_eq!(links.all()[0][0].neighbours.len(), MAX_NEIGHBOURS);
        assert!(links.take_unsent().is_empty(), "no peer has reported here");
        links.report(&registry, peer, 4, Vec::new());
        assert_eq!((links.take_unsent().len(), links.take_unsent().len()), (1, 0));
    }

    #[test]
    fn both_ends_of_a_link_have_to_report_it() {
        let mut registry = Registry::new();
        let mut links = ReportedLinks::default();
        for (port, reported) in [(1, vec![2, 3]), (2, vec![1]), (3, vec![2])] {
            registry.merge(addr(port), Record::plain(7, Status::Alive, 1, vec![0]));
            links.report(&registry, addr(port), 1, reported.into_iter().map(addr).collect());
        }
        assert_eq!(links.neighbours(&addr(1)), [addr(2)]);
        assert_eq!(links.neighbours(&addr(2)), [addr(1)]);
        assert!(links.neighbours(&addr(3)).is_empty() && links.neighbours(&addr(4)).is_empty());
    }
}
