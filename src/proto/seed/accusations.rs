//! Data for operators: who has reported a member dead, and how each seed has voted on that. No vote
//! depends on it.
//!
//! A decision has only the reports that led to its proposal, and the votes that made its quorum.
//! The others arrive later, or at another seed. They are kept here.
//!
//! A report is *refuted* once the member has sent this seed a message, or has answered its probe.
//! So a false accusation is not shown as a report of the member's later death.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::death_detection::CASE_LIFETIME;
use super::status::{MAX_REPORTERS, Outcome, shorten_reason};
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::base::time::Time;
use crate::proto::membership::change::{CastVote, ChangeKind};
use crate::proto::message::seed::DeathVote;

/// Maximum number of accused members that are remembered. An operator looks at the latest ones.
const MAX_ACCUSED: usize = 1_024;
/// Maximum number of votes that are kept for one member: those of its last few ballots.
const MAX_VOTES: usize = 32;
/// Time before a proposal from which a vote belongs to it. Several seeds propose a death at about
/// the same time, and a voter probes once for all of them.
const EARLY_VOTE: Duration = Duration::from_secs(1);
/// Time after a decision until which a vote belongs to it. It covers the two probes of a slow voter.
const LATE_VOTE: Duration = Duration::from_secs(10);

/// The first report of one member about a death, or its first one after a refuted report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FirstReport {
    pub reporter: Addr,
    /// By the wall clock.
    pub at: Time,
    /// Whether the reported member has shown since then that it runs.
    pub is_refuted: bool,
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

impl Accusation {
    /// Drops the reports after which the member still ran.
    pub(crate) fn drop_refuted(&mut self) {
        self.drop_reports(|report| report.is_refuted);
    }

    fn drop_reports(&mut self, is_obsolete: impl Fn(&FirstReport) -> bool) {
        self.reports.retain(|report| !is_obsolete(report));
        self.has_more_reports &= !self.reports.is_empty();
    }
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

    /// Keeps a report of a member's death, which has arrived `now`, and at `wall` by the wall clock.
    pub(crate) fn add_report(&mut self, now: Time, wall: Time, member: MemberId, reporter: Addr) {
        let accusation = self.entry(member);
        accusation.last_report = Some(now);

        // A recent report of another member stays even if it is refuted, because it still counts
        // towards a proposal.
        accusation.drop_reports(|known| {
            let is_old = wall.since(known.at) >= CASE_LIFETIME;
            known.is_refuted && (is_old || known.reporter == reporter)
        });

        if accusation.reports.iter().any(|known| known.reporter == reporter) {
            return;
        }
        if accusation.reports.len() < MAX_REPORTERS {
            accusation.reports.push(FirstReport { reporter, at: wall, is_refuted: false });
        } else {
            accusation.has_more_reports = true;
        }
    }

    /// Refutes all reports so far about a member, which has just shown that it runs.
    pub(crate) fn refute(&mut self, member: MemberId) {
        let Some(accusation) = self.of.get_mut(&member) else { return };
        for report in &mut accusation.reports {
            report.is_refuted = true;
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
    pub(crate) fn complete(&self, outcome: &mut Outcome) {
        // An undecided ballot has waited for all votes. A later vote belongs to a later ballot.
        let Outcome { decision, is_undecided, unreachable, .. } = outcome;
        let change = &decision.change;
        if change.kind != ChangeKind::Dead || *is_undecided {
            return;
        }
        let member = MemberId { peer: change.peer, incarnation: change.incarnation };
        let Some(accusation) = self.of(member) else { return };

        // If a seed has voted several times, its vote nearest to the decision is taken.
        let decided = Time::from_millis(decision.decided);
        let period = Time::from_millis(change.at).saturating_sub(EARLY_VOTE)..=decided + LATE_VOTE;
        let mut votes: Vec<_> =
            accusation.votes.iter().filter(|(at, _)| period.contains(at)).collect();
        votes.sort_by_key(|(at, _)| at.micros().abs_diff(decided.micros()));

        for (_, vote) in votes {
            let has_voted = decision.votes.iter().any(|known| known.seed == vote.seed);
            if !has_voted && !unreachable.contains(&vote.seed) {
                decision.votes.push(vote.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::change::{Change, Decision};
    use crate::proto::seed::tests::fixture::{peer, seed};

    fn member(incarnation: u64) -> MemberId {
        MemberId { peer: peer(0), incarnation }
    }

    /// A death that seed 0 has proposed at 10 s, and has voted for.
    fn death() -> Outcome {
        let change = Change {
            kind: ChangeKind::Dead,
            peer: peer(0),
            incarnation: 1,
            at: 10_000,
            reporters: Vec::new(),
            identity: None,
        };
        let votes = vec![CastVote { seed: seed(0), accept: true, reason: String::new() }];
        let decision =
            Decision { change, proposer: seed(0), decided: 10_010, votes, committed: true };
        Outcome { decision, reason: None, is_undecided: false, unreachable: Default::default() }
    }

    #[test]
    fn a_decision_gets_only_the_missing_votes_of_its_own_ballot() {
        let mut accusations = Accusations::default();
        for (millis, voter, accept) in [
            (1_000, 1, false),
            (9_500, 1, false),
            (9_900, 0, false),
            (10_050, 1, true),
            (60_000, 2, false),
        ] {
            let vote = DeathVote { peer: peer(0), incarnation: 1, accept, reason: String::new() };
            accusations.add_vote(Time::from_millis(millis), seed(voter), vote);
        }
        let completed = |mut outcome: Outcome| {
            accusations.complete(&mut outcome);
            outcome.decision.votes.iter().map(|vote| (vote.seed, vote.accept)).collect::<Vec<_>>()
        };

        assert_eq!(completed(death()), [(seed(0), true), (seed(1), true)]);
        assert_eq!(completed(Outcome { is_undecided: true, ..death() }), [(seed(0), true)]);

        let mut without_seed_1 = death();
        without_seed_1.unreachable.push(seed(1));
        assert_eq!(completed(without_seed_1), [(seed(0), true)]);
    }

    #[test]
    fn a_refuted_report_is_dropped_after_a_minute_or_for_a_new_one_of_its_reporter() {
        // The member shows that it runs before each report.
        let mut accusations = Accusations::default();
        let mut report = |seconds: u64, reporter| {
            let at = Time::from_millis(seconds * 1_000);
            accusations.refute(member(1));
            accusations.add_report(at, at, member(1), peer(reporter));
            let reports = &accusations.of(member(1)).unwrap().reports;
            reports.iter().map(|report| report.at.millis() / 1_000).collect::<Vec<_>>()
        };

        assert_eq!(report(1, 1), [1]);
        assert_eq!(report(2, 2), [1, 2]);
        assert_eq!(report(30, 2), [1, 30]);
        assert_eq!(report(61, 3), [30, 61]);
    }

    #[test]
    fn reporters_count_once_and_the_oldest_accusations_are_dropped() {
        let mut accusations = Accusations::default();
        let at = Time::from_millis(1);
        for reporter in [1, 1].into_iter().chain(2..=MAX_REPORTERS as u16 + 1).map(peer) {
            accusations.add_report(at, at, member(0), reporter);
        }
        let first = accusations.of(member(0)).unwrap();
        assert_eq!((first.reports.len(), first.has_more_reports), (MAX_REPORTERS, true));
        assert_eq!(first.reports[1].reporter, peer(2));

        for incarnation in 1..=MAX_ACCUSED as u64 {
            accusations.add_report(at, at, member(incarnation), peer(1));
        }
        assert!(accusations.of(member(0)).is_none() && accusations.of(member(1)).is_some());
    }
}
