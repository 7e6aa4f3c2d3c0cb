//! Agreement on the next seed list by Paxos (Lamport, "Paxos Made Simple", 2001).
//!
//! The seeds of each list decide once which list comes next. A proposer first collects promises
//! from a quorum to accept nothing from an earlier round. If any of those seeds has already
//! accepted a list, the proposer adopts that list's seeds. Then it requests all seeds to accept.
//! The list is in force once a quorum of the old list and a quorum of the new one have it on disk.
//!
//! Each promise is on disk before it is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::proto::base::address::Addr;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::signature::Signature;
use crate::proto::base::time::Time;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::Reconfiguration;
use crate::proto::message::seed::{AcceptorState, Round};

/// Retransmission interval for requests to seeds that have not answered. An answer takes a round
/// trip and a write to disk.
const REPEAT: Duration = Duration::from_millis(200);
/// Timeout of an attempt, after which the proposer retries with a later round.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest pause between two attempts. The pause is random, which keeps two proposers from
/// livelocking.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between two attempts. After a refusal, the pace of the seeds adds to it.
const MAX_PAUSE: Duration = Duration::from_millis(400);
/// Multiple of [`Paxos::pace`] that is added to [`ATTEMPT_TIMEOUT`]. A whole attempt takes about
/// two.
const TIMEOUT_PACES: u32 = 4;
/// Greatest multiple of [`Paxos::pace`] that is added to the backoff after a preemption. Otherwise
/// proposers with slow disks or links would interrupt each other for ever.
const BACKOFF_PACES: u32 = 12;
/// Greatest pace that counts. A promise that a partition has delayed predicts nothing about the
/// next one.
const MAX_PACE: Duration = Duration::from_secs(2);
/// Age up to which an accepted list keeps its time when it is proposed again. It covers competing
/// proposers and the restart of a seed.
const RECENT: Duration = Duration::from_secs(60);

/// A request to all seeds, and the seeds that have answered it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PaxosQuestion {
    pub request: Reconfiguration,
    pub answered: BTreeSet<Addr>,
}

impl PaxosQuestion {
    /// A request that no seed has answered yet.
    pub(crate) fn new(request: Reconfiguration) -> Self {
        Self { request, answered: BTreeSet::new() }
    }
}

/// This seed's attempt to have a list accepted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Proposal {
    round: Round,
    began: Time,
    /// Whether the round number is on this seed's disk. `Prepare` is sent only afterwards, or a
    /// crash could make the seed reuse the number (Lamport 2001, section 2.5).
    is_durable: bool,
    /// The proposed list. If a quorum may have accepted another list already, that list's seeds are
    /// used instead.
    list: SeedList,
    /// The seeds that have promised, each with the list that it had accepted before.
    promises: BTreeMap<Addr, Option<(Round, SeedList)>>,
    /// The seeds that have accepted the list, once a quorum has promised.
    accepts: Option<BTreeMap<Addr, Option<Signature>>>,
}

impl Proposal {
    /// The pace, according to a promise that arrives now.
    fn pace(&self, now: Time) -> Duration {
        now.since(self.began).min(MAX_PACE)
    }
}

/// A proposer and an acceptor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Paxos {
    state: AcceptorState,
    attempt: Option<Proposal>,
    /// The latest round of any proposer.
    latest: u64,
    wake: Option<Time>,
    /// Time from the beginning of the last attempt to its latest promise, this seed's own included.
    pace: IgnoredInEq<Duration>,
    random: IgnoredInEq<SmallRng>,
}

impl Paxos {
    pub(crate) fn new(rng_seed: u64) -> Self {
        Self {
            state: AcceptorState::default(),
            attempt: None,
            latest: 0,
            wake: None,
            pace: IgnoredInEq(Duration::ZERO),
            random: IgnoredInEq(SmallRng::seed_from_u64(rng_seed)),
        }
    }

    /// Sets the state that was on disk.
    pub(crate) fn recover(&mut self, state: AcceptorState) {
        self.latest = state.promised.map_or(0, |round| round.number);
        self.state = state;
    }

    /// Forgets all promises, because this seed begins again with an empty disk.
    pub(crate) fn restart(&mut self) {
        self.state = AcceptorState::default();
        self.attempt = None;
    }

    /// The list that this seed has accepted last. It may be in force already.
    pub(crate) fn accepted_list(&self) -> Option<&SeedList> {
        self.state.accepted.as_ref().map(|(_, list)| list)
    }

    /// Whether this seed has accepted a list after the one with this number.
    pub(crate) fn is_under_way(&self, in_force: u64) -> bool {
        self.state.list > in_force && self.state.accepted.is_some()
    }

    // The timer.

    /// Time at which to repeat a request or to begin another attempt.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.wake
    }

    /// Clears the timer and returns true if it is due.
    pub(crate) fn due(&mut self, now: Time) -> bool {
        self.wake.take_if(|at| *at <= now).is_some()
    }

    /// Schedules a retry after a short random backoff, unless the timer fires sooner.
    pub(crate) fn retry_soon(&mut self, now: Time) {
        let at = now + self.random.random_range(MIN_PAUSE..MAX_PAUSE);
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    /// Schedules a retry late enough for another proposer to finish, unless the timer is already
    /// set.
    pub(crate) fn retry_late(&mut self, now: Time) {
        let pause = self.timeout() + self.random.random_range(MIN_PAUSE..MAX_PAUSE);
        self.wake.get_or_insert(now + pause);
    }

    fn timeout(&self) -> Duration {
        ATTEMPT_TIMEOUT + *self.pace * TIMEOUT_PACES
    }

    // The acceptor's side.

    /// Promises a round for the list with this number. Returns the state to persist before the
    /// promise is sent, or the later round that was promised already.
    pub(crate) fn promise(&mut self, list: u64, round: Round) -> Result<AcceptorState, Round> {
        self.latest = self.latest.max(round.number);

        // Each list is agreed on by itself, so promises for another one do not count.
        if self.state.list != list {
            self.state = AcceptorState { list, ..AcceptorState::default() };
        }

        match self.state.promised {
            Some(promised) if promised > round => Err(promised),
            _ => {
                self.state.promised = Some(round);
                Ok(self.state.clone())
            }
        }
    }

    /// Accepts a list. Like [`Paxos::promise`], returns the state to persist, or the later round
    /// already promised.
    pub(crate) fn accept(&mut self, round: Round, list: SeedList) -> Result<AcceptorState, Round> {
        self.promise(list.number, round)?;
        debug_assert!(
            self.state.accepted.as_ref().is_none_or(|(earlier, _)| *earlier <= round),
            "an earlier round is accepted after a later one"
        );
        self.state.accepted = Some((round, list));
        Ok(self.state.clone())
    }

    // The proposer.

    /// The list that this seed proposes.
    pub(crate) fn proposed_list(&self) -> Option<&SeedList> {
        self.attempt.as_ref().map(|attempt| &attempt.list)
    }

    /// Begins an attempt. Returns the request for all seeds; this seed handles it first.
    pub(crate) fn propose(
        &mut self,
        now: Time,
        wall: Time,
        me: Addr,
        list: SeedList,
    ) -> Reconfiguration {
        // Base the round on the clock, so it increases even if this seed lost its disk.
        self.latest = (self.latest + 1).max(wall.micros());
        let round = Round { number: self.latest, by: me };

        let number = list.number;
        self.attempt = Some(Proposal {
            round,
            began: now,
            is_durable: false,
            list,
            promises: BTreeMap::new(),
            accepts: None,
        });
        self.wake = Some(now + REPEAT);
        Reconfiguration::Prepare { list: number, round }
    }

    /// Whether the round may be sent to other seeds.
    pub(crate) fn is_round_durable(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.is_durable)
    }

    /// Notes that this seed's own promise is on disk. Returns true only the first time for the
    /// current round.
    pub(crate) fn round_persisted(&mut self, now: Time, round: Round) -> bool {
        let Some(attempt) = &mut self.attempt else { return false };
        let is_first = attempt.round == round && !attempt.is_durable;
        if is_first {
            attempt.is_durable = true;
            *self.pace = attempt.pace(now);
        }
        is_first
    }

    /// Returns the request that still lacks answers. Ends the attempt if it has taken too long.
    pub(crate) fn repeat(&mut self, now: Time) -> Option<PaxosQuestion> {
        let timeout = self.timeout();
        self.attempt.take_if(|attempt| now.since(attempt.began) >= timeout);
        let attempt = self.attempt.as_ref()?;
        self.wake = Some(now + REPEAT);

        let round = attempt.round;
        Some(match &attempt.accepts {
            None => PaxosQuestion {
                request: Reconfiguration::Prepare { list: attempt.list.number, round },
                answered: attempt.promises.keys().copied().collect(),
            },
            Some(accepts) => PaxosQuestion {
                request: Reconfiguration::Accept { round, list: attempt.list.clone() },
                answered: accepts.keys().copied().collect(),
            },
        })
    }

    /// Counts the promise of the seed `by` for this seed's attempt. `accepted` is the list that it
    /// had accepted before, with its round.
    ///
    /// Once a quorum of the list in force has promised, returns the request to accept, which begins
    /// the second phase of Paxos. `renew` builds a fresh list from the seeds of a previously
    /// accepted list.
    pub(crate) fn promised(
        &mut self,
        now: Time,
        by: Addr,
        round: Round,
        accepted: Option<(Round, SeedList)>,
        in_force: &SeedList,
        renew: impl FnOnce(Vec<Addr>) -> SeedList,
    ) -> Option<Reconfiguration> {
        let attempt = self.attempt.as_mut().filter(|attempt| attempt.round == round)?;
        let is_past_promises = attempt.accepts.is_some();
        if is_past_promises || !in_force.contains(&by) {
            return None;
        }

        let is_new = attempt.promises.insert(by, accepted).is_none();
        if is_new {
            // The time that promises take sets the timeouts of later attempts.
            *self.pace = attempt.pace(now);
        }
        if attempt.promises.len() < in_force.quorum() {
            return None;
        }

        // The accepted list of the latest round may have been chosen, so it replaces the proposal.
        let latest = attempt.promises.values().flatten().max_by_key(|(round, _)| *round);
        if let Some((_, list)) = latest {
            // Adopt only its seeds, since they are the value being agreed on. Its time and its
            // identities may be outdated, and then no seed would accept it again.
            if list.seeds != attempt.list.seeds {
                attempt.list = renew(list.seeds.clone());
            }

            // A recent time is kept, though. Two competing proposers then decide identical lists,
            // which matters because the next list refers to this one by its hash.
            if Duration::from_millis(list.since.abs_diff(attempt.list.since)) < RECENT {
                attempt.list.since = list.since;
            }
        }

        attempt.accepts = Some(BTreeMap::new());
        Some(Reconfiguration::Accept { round, list: attempt.list.clone() })
    }

    /// Counts the accept of the seed `by` for this seed's attempt. Once both the list in force and
    /// the next list have a quorum, the next list is chosen, and is returned with its signatures.
    /// `ignores_next_quorum` plants a defect for tests.
    pub(crate) fn accepted(
        &mut self,
        by: Addr,
        round: Round,
        signature: Option<Signature>,
        in_force: &SeedList,
        ignores_next_quorum: bool,
    ) -> Option<SeedList> {
        let attempt = self.attempt.as_mut().filter(|attempt| attempt.round == round)?;
        let accepts = attempt.accepts.as_mut()?;
        accepts.insert(by, signature);

        let has_old_quorum = is_quorum_of(accepts, in_force);
        let has_next_quorum = ignores_next_quorum || is_quorum_of(accepts, &attempt.list);
        if !has_old_quorum || !has_next_quorum {
            return None;
        }

        // Other nodes check the new list by the signatures of the seeds in force.
        let signed = accepts.iter().filter(|(seed, _)| in_force.contains(seed));
        let accepts = signed.filter_map(|(seed, signature)| Some((*seed, (*signature)?))).collect();
        let list = SeedList { accepts, ..attempt.list.clone() };
        self.attempt = None;
        Some(list)
    }

    /// Ends an attempt because a seed has promised a later round. Schedules a new attempt after a
    /// backoff.
    pub(crate) fn preempted(&mut self, now: Time, round: Round, promised: Round) {
        self.latest = self.latest.max(promised.number);
        let ended = self.attempt.take_if(|attempt| attempt.round == round);
        if ended.is_some() {
            let longest = MAX_PAUSE + *self.pace * BACKOFF_PACES;
            self.wake = Some(now + self.random.random_range(MIN_PAUSE..longest));
        }
    }

    /// Ends any attempt because another list is in force.
    pub(crate) fn decided(&mut self, now: Time) {
        self.attempt = None;
        self.wake = None;
        self.retry_soon(now);
    }
}

/// Whether the seeds that have accepted include a quorum of `list`.
fn is_quorum_of(accepts: &BTreeMap<Addr, Option<Signature>>, list: &SeedList) -> bool {
    accepts.keys().filter(|seed| list.contains(seed)).count() >= list.quorum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_000);

    fn seed(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn list(number: u64, ports: &[u16]) -> SeedList {
        SeedList { number, ..SeedList::first(ports.iter().copied().map(seed)) }
    }

    /// The second list with these seeds.
    fn renew(seeds: Vec<Addr>) -> SeedList {
        SeedList { number: 2, ..SeedList::first(seeds) }
    }

    /// Seed 1 proposes a list.
    fn propose(paxos: &mut Paxos, now: Time, list: SeedList) -> Round {
        match paxos.propose(now, now, seed(1), list) {
            Reconfiguration::Prepare { round, .. } => round,
            other => panic!("{other:?} does not begin a round"),
        }
    }

    #[test]
    fn a_list_needs_a_quorum_of_the_old_and_one_of_the_new() {
        let (old, new) = (list(1, &[1, 2, 3]), list(2, &[1, 2, 3, 4]));
        let mut proposer = Paxos::new(7);
        let round = propose(&mut proposer, NOW, new.clone());
        let mut promised = |port| proposer.promised(NOW, seed(port), round, None, &old, renew);
        assert_eq!(promised(4), None, "it is no seed yet");
        assert_eq!(promised(1), None);
        assert_eq!(promised(2), Some(Reconfiguration::Accept { round, list: new.clone() }));
        let mut accepted = |port| proposer.accepted(seed(port), round, None, &old, false);
        assert_eq!(accepted(1), None);
        assert_eq!(accepted(2), None, "two of four are no quorum");
        assert_eq!(accepted(4), Some(new));
        assert_eq!(proposer.proposed_list(), None);
    }

    #[test]
    fn a_round_is_on_disk_before_it_is_sent_and_is_never_used_twice() {
        let mut proposer = Paxos::new(7);
        let round = propose(&mut proposer, NOW, list(2, &[1, 2]));
        assert!(!proposer.is_round_durable());
        let state = proposer.promise(2, round).unwrap();
        assert!(proposer.round_persisted(NOW, round) && proposer.is_round_durable());
        assert!(!proposer.round_persisted(NOW, round), "the question goes out once");
        // The clock was set back while the seed was down.
        let mut next_incarnation = Paxos::new(7);
        next_incarnation.recover(state);
        assert!(propose(&mut next_incarnation, Time::default(), list(2, &[1, 2])) > round);
    }

    #[test]
    fn a_list_that_a_quorum_may_have_accepted_is_proposed_again() {
        let old = list(1, &[1, 2, 3]);
        let (ours, theirs) = (list(2, &[1, 2]), list(2, &[1, 2, 3, 4]));
        let earlier = |number| Round { number, by: seed(3) };
        let mut proposer = Paxos::new(7);
        let round = propose(&mut proposer, NOW, ours.clone());
        proposer.promised(NOW, seed(1), round, Some((earlier(1), ours)), &old, renew);
        let accept =
            proposer.promised(NOW, seed(2), round, Some((earlier(2), theirs.clone())), &old, renew);
        assert_eq!(accept, Some(Reconfiguration::Accept { round, list: theirs }));
    }

    #[test]
    fn a_list_that_is_proposed_again_keeps_a_recent_time() {
        let at = |since| SeedList { since, ..list(2, &[1, 2]) };
        for (accepted, proposed) in [(99_000, 99_000), (101_000, 101_000), (5, 100_000)] {
            let mut proposer = Paxos::new(7);
            let round = propose(&mut proposer, NOW, at(100_000));
            proposer.promised(
                NOW,
                seed(1),
                round,
                Some((Round { number: 1, by: seed(2) }, at(accepted))),
                &list(1, &[1]),
                renew,
            );
            assert_eq!(proposer.proposed_list(), Some(&at(proposed)));
        }
    }

    #[test]
    fn a_promise_is_kept() {
        let mut acceptor = Paxos::new(7);
        let round = |number, by| Round { number, by: seed(by) };
        let state = acceptor.promise(2, round(2, 1)).unwrap();
        assert_eq!(state.promised, Some(round(2, 1)));
        let next = list(2, &[1, 2]);
        assert_eq!(acceptor.accept(round(1, 9), next.clone()), Err(round(2, 1)));
        assert_eq!(acceptor.promise(2, round(1, 9)), Err(round(2, 1)));
        for _ in 0..2 {
            assert!(
                acceptor.accept(round(2, 1), next.clone()).is_ok(),
                "a question may be repeated"
            );
        }
        let state = acceptor.promise(2, round(2, 2)).unwrap();
        assert_eq!(state.accepted, Some((round(2, 1), next)), "a promise has the accepted list");
        assert_eq!(acceptor.promise(3, round(1, 1)).unwrap().accepted, None, "for another list");
    }

    #[test]
    fn a_preempted_proposer_tries_again_in_a_later_round() {
        let mut proposer = Paxos::new(7);
        let round = propose(&mut proposer, NOW, list(2, &[1, 2]));
        let later = Round { number: 8, by: seed(2) };
        proposer.preempted(NOW, round, later);
        assert_eq!(proposer.proposed_list(), None);
        let wake = proposer.wake_at().unwrap();
        assert!(wake > NOW && proposer.due(wake));
        assert!(propose(&mut proposer, wake, list(2, &[1, 2])) > later);
        assert!(proposer.repeat(wake + REPEAT).is_some());
        assert_eq!(proposer.repeat(wake + ATTEMPT_TIMEOUT), None);
        assert_eq!(proposer.proposed_list(), None);
    }
}
