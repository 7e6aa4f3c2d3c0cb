//! Data for operators: who has reported a member dead, and how each seed has voted on that. No vote
//! depends on it.
//!
//! A decision has only the reports that led to its proposal, and the votes that made its quorum.
//! The others arrive later, or at another seed. They are kept here.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::status::shorten_reason;
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::base::time::Time;
use crate::proto::membership::change::{CastVote, ChangeKind, Decision};
use crate::proto::message::seed::DeathVote;

/// Maximum number of accused members that are remembered. An operator looks at the latest ones.
const MAX_ACCUSED: usize = 1_024;
/// Maximum number of reporters that are kept for one member: its neighbours and a few witnesses.
const MAX_REPORTERS: usize = 64;
/// Maximum number of votes that are kept for one member: those of its last few ballots.
const MAX_VOTES: usize = 32;
/// Time before a proposal from which a vote belongs to it. Several seeds propose a death at about
/// the same time, and a voter probes once for all of them.
const EARLY_VOTE: Duration = Duration::from_secs(1);
/// Time after a decision until which a vote belongs to it. It covers the two probes of a slow voter.
const LATE_VOTE: Duration = Duration::from_secs(10);

/// The first report of one member about a death.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FirstReport {
    pub reporter: Addr,
    /// By the wall clock.
    pub at: Time,
}

/// The reports and votes about the death of one incarnation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Accusation {
    /// Oldest first.
    pub reports: Vec<FirstReport>,
    /// Whether more than [`MAX_REPORTERS`] have reported it.
    pub has_more_reports: bool,
    /// The time of the latest report, by the machine's clock.
    pub last_report: Option<Time>,
    /// The votes with the wall clock at their arrival, oldest first.
    votes: VecDeque<(Time, CastVote)>,
}

/// The latest accusations since this seed started.
#[derive(Clone, Debug, Default)]
pub(super) struct Accusations {
    of: BTreeMap<MemberId, Accusation>,
    /// The keys of `of`, oldest first.
    order: VecDeque<MemberId>,
}

impl Accusations {
    pub(crate) fn of(&self, member: MemberId) -> Option<&Accusation> {
        self.of.get(&member)
    }

    /// The accusation of a member. A new one may displace the oldest.
    fn entry(&mut self, member: MemberId) -> &mut Accusation {
        if !self.of.contains_key(&member) {
            self.order.push_back(member);
        }
        if self.order.len() > MAX_ACCUSED
            && let Some(oldest) = self.order.pop_front()
        {
            self.of.remove(&oldest);
        }
        self.of.entry(member).or_default()
    }

    /// Keeps a report of a member's death, which has arrived `now`.
    pub(crate) fn add_report(&mut self, now: Time, member: MemberId, report: FirstReport) {
        let accusation = self.entry(member);
        accusation.last_report = Some(now);

        if accusation.reports.iter().any(|known| known.reporter == report.reporter) {
            return;
        }
        if accusation.reports.len() < MAX_REPORTERS {
            accusation.reports.push(report);
        } else {
            accusation.has_more_reports = true;
        }
    }

    /// Keeps the vote of a seed, which may be this one.
    pub(crate) fn add_vote(&mut self, wall: Time, seed: Addr, vote: DeathVote) {
        let DeathVote { peer, incarnation, accept, mut reason } = vote;
        shorten_reason(&mut reason);

        let votes = &mut self.entry(MemberId { peer, incarnation }).votes;
        if votes.len() >= MAX_VOTES {
            votes.pop_front();
        }
        votes.push_back((wall, CastVote { seed, accept, reason }));
    }

    /// Adds the votes that a decision on a death lacks, because it did not wait for them.
    pub(crate) fn complete(&self, decision: &mut Decision) {
        let change = &decision.change;
        if change.kind != ChangeKind::Dead {
            return;
        }
        let member = MemberId { peer: change.peer, incarnation: change.incarnation };
        let Some(accusation) = self.of(member) else { return };

        let earliest = Time::from_millis(change.at).saturating_sub(EARLY_VOTE);
        let latest = Time::from_millis(decision.decided) + LATE_VOTE;
        for (at, vote) in &accusation.votes {
            let has_voted = decision.votes.iter().any(|known| known.seed == vote.seed);
            if !has_voted && (earliest..=latest).contains(at) {
                decision.votes.push(vote.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::change::Change;
    use crate::proto::seed::tests::fixture::{peer, seed};

    #[test]
    fn a_decision_gets_the_missing_votes_of_its_own_time() {
        let mut accusations = Accusations::default();
        for (millis, voter, accept) in
            [(1_000, 1, false), (9_900, 0, false), (10_050, 1, true), (60_000, 2, false)]
        {
            let vote = DeathVote { peer: peer(0), incarnation: 1, accept, reason: String::new() };
            accusations.add_vote(Time::from_millis(millis), seed(voter), vote);
        }

        let change = Change {
            kind: ChangeKind::Dead,
            peer: peer(0),
            incarnation: 1,
            at: 10_000,
            reporters: Vec::new(),
            identity: None,
        };
        let votes = vec![CastVote { seed: seed(0), accept: true, reason: String::new() }];
        let mut decision =
            Decision { change, proposer: seed(0), decided: 10_010, votes, committed: true };
        accusations.complete(&mut decision);

        let votes: Vec<_> = decision.votes.iter().map(|vote| (vote.seed, vote.accept)).collect();
        assert_eq!(votes, [(seed(0), true), (seed(1), true)]);
    }

    #[test]
    fn reporters_count_once_and_the_oldest_accusations_are_dropped() {
        let mut accusations = Accusations::default();
        let at = Time::from_millis(1);
        let member = |incarnation| MemberId { peer: peer(0), incarnation };
        for reporter in [1, 1].into_iter().chain(2..=MAX_REPORTERS as u16 + 1).map(peer) {
            accusations.add_report(at, member(0), FirstReport { reporter, at });
        }
        let first = accusations.of(member(0)).unwrap();
        assert_eq!((first.reports.len(), first.has_more_reports), (MAX_REPORTERS, true));
        assert_eq!(first.reports[1].reporter, peer(2));

        for incarnation in 1..=MAX_ACCUSED as u64 {
            accusations.add_report(at, member(incarnation), FirstReport { reporter: peer(1), at });
        }
        assert!(accusations.of(member(0)).is_none() && accusations.of(member(1)).is_some());
    }
}
