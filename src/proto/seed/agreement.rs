//! The agreement of the seeds on the next seed list (docs/design/seed-list.md).
//!
//! This seed proposes the list that `goals.rs` chooses, and judges the lists that other seeds
//! propose. `paxos.rs` keeps the state of the rounds. A seed accepts only a step towards its own
//! CONFIG, so a change needs the operator's edit at a quorum.
//!
//! A seed accepts the next list only after it has compared its registry with a quorum under the
//! present one. So every quorum of the list in force has all granted changes.

use std::time::Duration;

use super::context::SeedContext;
use super::electorate::Electorate;
use super::goals::{Goals, course_of};
use super::paxos::{Paxos, PaxosQuestion};
use super::pending_writes::PendingWrite;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::planted::Flaw;
use crate::proto::base::signature::Signature;
use crate::proto::base::time::Time;
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Course;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::membership::registry::MAX_AHEAD_MILLIS;
use crate::proto::membership::seed_list::{Difference, SeedList};
use crate::proto::message::Reconfiguration;
use crate::proto::message::seed::{AcceptorState, Round};
use crate::proto::message::seed_lists::Intent;

/// How far in the future a proposed list's timestamp may be.
const MAX_AHEAD: Duration = Duration::from_secs(86_400);
/// Time after a start in which a seed takes no step towards a distant CONFIG. The seed may have
/// been restored, and the peers may know the lists that have led there. Other steps would fork the
/// history.
const WAIT_FOR_PEERS: Duration = Duration::from_secs(4);

/// This seed as a proposer and an acceptor of the next seed list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Agreement {
    pub paxos: Paxos,
    pub goals: Goals,
    /// The end of `WAIT_FOR_PEERS`, if this seed has started with members.
    waits_for_peers_until: IgnoredInEq<Time>,
}

impl Agreement {
    pub(crate) fn new(rng_seed: u64) -> Self {
        Self {
            paxos: Paxos::new(rng_seed),
            goals: Goals::default(),
            waits_for_peers_until: IgnoredInEq::default(),
        }
    }

    /// Handles the start of the process.
    pub(crate) fn start(&mut self, cx: &SeedContext<'_>) {
        if cx.registry.size() > 0 {
            *self.waits_for_peers_until = cx.turn.now + WAIT_FOR_PEERS;
        }
    }

    /// The list that this seed has accepted, if that is not in force here yet.
    pub(crate) fn list_under_way(&self, electorate: &Electorate) -> Option<&SeedList> {
        let is_under_way = self.paxos.is_under_way(electorate.list().number);
        if is_under_way { self.paxos.accepted_list() } else { None }
    }

    /// Schedules a proposal, if a change has begun or the next one can begin.
    pub(crate) fn schedule(&mut self, cx: &SeedContext<'_>) {
        if self.list_under_way(cx.electorate).is_some() || self.goals.next(cx).is_some() {
            self.paxos.retry_soon(cx.turn.now);
        }
    }

    /// Handles the seeds and identities that another seed wants in the next list. With them a
    /// quorum may now want the same change. Then this seed schedules a proposal, unless one is
    /// scheduled already.
    pub(crate) fn intent_received(&mut self, cx: &SeedContext<'_>, seed: Addr, intent: Intent) {
        let had_goal = self.goals.next(cx).is_some();
        self.goals.received(cx, seed, intent);

        let is_scheduled = had_goal && self.paxos.wake_at().is_some();
        if !is_scheduled && self.goals.next(cx).is_some() {
            self.paxos.retry_soon(cx.turn.now);
        }
    }

    /// Time of the next attempt, or of the next check of CONFIG.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.paxos.wake_at()
    }

    /// Handles the timer of Paxos. It repeats an open request, or proposes the next seed list if
    /// there is something to change.
    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>) {
        let is_due = self.paxos.due(cx.turn.now);
        if !is_due {
            return;
        }
        if let Some(question) = self.paxos.repeat(cx.turn.now) {
            self.ask(cx, question);
            return;
        }

        // Only a seed in force may propose, once it has received that list.
        let network = cx.electorate.network();
        if network.is_assumed() || !cx.electorate.is_listed() {
            return;
        }

        // A list that this seed has accepted may have been chosen, so Paxos has to finish it first.
        // Otherwise propose the next step towards CONFIG, or new identities.
        let accepted = self.paxos.accepted_list().filter(|list| succeeds(list, network.list()));
        let accepted = accepted.map(|list| list.seeds.clone());
        let Some(seeds) = accepted.or_else(|| self.goals.next(cx)) else { return };
        let next = cx.electorate.next_list(cx.turn.wall().millis(), seeds);

        // This seed proposes only a list that it would accept itself.
        let me = cx.electorate.me();
        if let Some(reason) = self.objection(cx, &next) {
            note_delay(cx, &next, me, &reason);
            self.paxos.retry_soon(cx.turn.now);
            return;
        }

        let prepare = self.paxos.propose(cx.turn.now, cx.turn.wall(), me, next);
        self.ask(cx, PaxosQuestion::new(prepare));
    }

    /// Sends a request to all seeds that have not answered it, this one included. The other seeds
    /// get it only once the round is on this seed's disk.
    fn ask(&mut self, cx: &mut SeedContext<'_>, question: PaxosQuestion) {
        let PaxosQuestion { request, answered } = question;
        if self.paxos.is_round_durable() {
            let others = cx.connections.seeds_and_candidates();
            let others: Vec<Addr> = others.filter(|seed| !answered.contains(seed)).collect();
            for seed in others {
                cx.send(&seed, request.clone());
            }
        }

        let me = cx.electorate.me();
        if !answered.contains(&me) {
            self.question_received(cx, me, request);
        }
    }

    /// Handles a `Prepare` or an `Accept` for the next seed list, as an acceptor of Paxos. The
    /// proposer `seed` may be this seed. A promise or an accept is sent only once it is on disk.
    pub(crate) fn question_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        question: Reconfiguration,
    ) {
        let (number, round) = match &question {
            Reconfiguration::Prepare { list, round } => (*list, *round),
            Reconfiguration::Accept { list, round } => (list.number, *round),
            _ => return,
        };

        // Rounds are clock times. A promise for one in the far future would block all later
        // changes.
        if round.number > greatest_round(&cx.turn) {
            let reason = "the two clocks are decades apart: look at them".to_owned();
            return self.decline(cx, seed, number, round, reason);
        }

        let is_next_list = number == cx.electorate.list().number + 1;
        if !is_next_list || !cx.electorate.is_seed(&seed) {
            return;
        }

        let result = match question {
            Reconfiguration::Accept { list, .. } => {
                if let Some(reason) = self.objection(cx, &list) {
                    return self.decline(cx, seed, number, round, reason);
                }
                self.accept(cx, seed, round, list)
            }
            _ => self.promise(cx, seed, round, number),
        };
        if let Err(promised) = result {
            let reason = "has promised a later round".to_owned();
            let declined =
                Reconfiguration::Declined { list: number, round, promised: Some(promised), reason };
            self.answer(cx, seed, declined);
        }
    }

    /// Promises a round for the list with this number, and persists that with the answer. Fails
    /// with the later round that was promised already.
    fn promise(
        &mut self,
        cx: &mut SeedContext<'_>,
        proposer: Addr,
        round: Round,
        number: u64,
    ) -> Result<(), Round> {
        let state = self.paxos.promise(number, round)?;
        let answer =
            Reconfiguration::Promise { list: number, round, accepted: state.accepted.clone() };
        persist_and_answer(cx, state, proposer, answer);
        Ok(())
    }

    /// Accepts a list, and persists that with the answer. Fails with the later round that was
    /// promised already.
    fn accept(
        &mut self,
        cx: &mut SeedContext<'_>,
        proposer: Addr,
        round: Round,
        list: SeedList,
    ) -> Result<(), Round> {
        let signature = cx.electorate.sign_list(&list);
        let answer = Reconfiguration::Accepted { list: list.number, round, signature };
        let state = self.paxos.accept(round, list)?;

        // The proposer may crash before it has sent the list to the others. Then this seed finishes
        // the attempt.
        self.paxos.retry_late(cx.turn.now);

        persist_and_answer(cx, state, proposer, answer);
        Ok(())
    }

    /// Declines a request for another reason than the promise of a later round.
    fn decline(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        list: u64,
        round: Round,
        reason: String,
    ) {
        self.answer(cx, seed, Reconfiguration::Declined { list, round, promised: None, reason });
    }

    /// Sends an answer to the proposer, which may be this seed.
    pub(crate) fn answer(&mut self, cx: &mut SeedContext<'_>, to: Addr, answer: Reconfiguration) {
        if to == cx.electorate.me() {
            self.answer_received(cx, to, answer);
        } else {
            cx.send(&to, answer);
        }
    }

    /// Handles the answer of a seed to this seed's `Prepare` or `Accept`, as the proposer of the
    /// next seed list.
    pub(crate) fn answer_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        answer: Reconfiguration,
    ) {
        match answer {
            Reconfiguration::Promise { round, accepted, .. } => {
                self.promised(cx, seed, round, accepted)
            }
            Reconfiguration::Accepted { round, signature, .. } => {
                self.accepted(cx, seed, round, signature);
            }
            // Another proposer has a later round. An implausibly late one is ignored.
            Reconfiguration::Declined { round, promised: Some(promised), .. }
                if promised.number <= greatest_round(&cx.turn) =>
            {
                self.paxos.preempted(cx.turn.now, round, promised);
            }
            // That seed objects to the list for now. The request is repeated.
            Reconfiguration::Declined { promised: None, reason, .. } => {
                let list = self.paxos.proposed_list().unwrap_or(cx.electorate.list()).clone();
                note_delay(cx, &list, seed, &reason);
            }
            _ => {}
        }
    }

    /// Handles the Paxos promise of `seed` for the round in which this seed proposes the next seed
    /// list. `accepted` is the list that `seed` had accepted before.
    ///
    /// After its own promise this seed sends the `Prepare` to the others. After those of a quorum
    /// it sends the `Accept`.
    fn promised(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        round: Round,
        accepted: Option<(Round, SeedList)>,
    ) {
        let now = cx.turn.now;

        // Paxos has to propose a list that a seed has accepted before. But the value that is agreed
        // on is only its seeds. Its time and identities may be outdated, and then no seed would
        // accept it again. So a new list is made with those seeds.
        let list_with = |seeds| cx.electorate.next_list(cx.turn.wall().millis(), seeds);
        let accept =
            self.paxos.promised(now, seed, round, accepted, cx.electorate.list(), list_with);

        // This seed's own promise shows that the round number is on its disk. The others get the
        // `Prepare` only then, or this seed could reuse the number after a crash.
        let has_become_durable =
            seed == cx.electorate.me() && self.paxos.round_persisted(now, round);

        if let Some(accept) = accept {
            // A quorum has promised.
            self.ask(cx, PaxosQuestion::new(accept));
        } else if has_become_durable && let Some(mut question) = self.paxos.repeat(now) {
            question.answered.insert(seed);
            self.ask(cx, question);
        }
    }

    /// Counts an accept of the list that this seed proposes. With enough accepts the list is
    /// chosen, and comes into force once it is on disk.
    fn accepted(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        round: Round,
        signature: Option<Signature>,
    ) {
        // Other seeds could not verify an accept without its signature.
        if let Some(list) = self.paxos.proposed_list()
            && !cx.electorate.has_signed_list(&seed, list, signature.as_ref())
        {
            return;
        }

        // `OldQuorumAlone` is a defect that only tests plant.
        let ignores_next_quorum = cx.electorate.flaw() == Flaw::OldQuorumAlone;
        let chosen =
            self.paxos.accepted(seed, round, signature, cx.electorate.list(), ignores_next_quorum);
        let Some(list) = chosen else { return };

        let removes_this_seed = cx.electorate.is_listed() && !list.contains(&cx.electorate.me());
        if removes_this_seed {
            // Storing this list would retire this seed. But if the message is lost, the others may
            // need its vote again. So it only sends the list, and stores it when another seed has
            // done so and sent it back.
            cx.broadcast(Reconfiguration::InForce(vec![list]));
        } else {
            cx.persist(vec![PendingWrite::Lists(vec![list])]);
        }
    }

    /// Returns the reason why this seed neither proposes nor accepts `next` as the next seed list
    /// now. `None` if it agrees.
    fn objection(&self, cx: &SeedContext<'_>, next: &SeedList) -> Option<String> {
        // With one change at a time, each quorum of a list shares a seed with each quorum of the
        // next one.
        let list = cx.electorate.list();
        if !succeeds(next, list) {
            return Some("it is not the list in force with one seed more or one less".to_owned());
        }

        // This seed has to be up to date.
        if !cx.voting.may_vote {
            return Some("has no registry yet that it can rely on".to_owned());
        }
        // CONFIG differs from the list in several seeds. This seed may have been restored from a
        // backup, and peers may soon send it the later lists that have led to the seeds in CONFIG.
        if cx.turn.now < *self.waits_for_peers_until && course_of(cx) == Course::Far {
            return Some("has just started, and the peers may know a later list".to_owned());
        }
        if cx.electorate.flaw() == Flaw::EmptyVoter {
            // A defect that only tests plant.
            return None;
        }
        // A comparison of registries with a quorum makes sure that no granted change of a member is
        // lost with the old list.
        if !cx.connections.has_compared_with_quorum(list.number, list.quorum()) {
            return Some("has not compared with a quorum since the last change".to_owned());
        }

        if next.since > (cx.turn.wall() + MAX_AHEAD).millis() {
            return Some("it is from the future: look at the clocks".to_owned());
        }
        if let Some(seed) = seed_with_other_identity(cx, next) {
            return Some(format!("it says that another process is at {seed}"));
        }

        // The list has to be a step towards this seed's own CONFIG.
        let Difference { added, removed } = list.difference(&next.seeds);
        let configured = cx.electorate.network().configured();
        let agrees = added.iter().all(|seed| configured.contains(seed))
            && !removed.iter().any(|seed| configured.contains(seed));
        if !agrees {
            return Some(advice::OWN_LIST_DIFFERS.words(cx.electorate.reader()).to_owned());
        }

        // A new seed has to be connected, and have the registry. An unreachable seed would only
        // make a quorum harder to form.
        let me = cx.electorate.me();
        let absent = added.iter().find(|seed| **seed != me && !cx.connections.is_voting(seed))?;
        Some(format!("does not hear {absent} yet, or that seed lacks the registry"))
    }
}

/// Returns a seed to which `next` gives another identity than the one that this seed has pinned.
fn seed_with_other_identity(cx: &SeedContext<'_>, next: &SeedList) -> Option<Addr> {
    let in_force = cx.electorate.list();
    for (seed, identity) in next.decided_identities(in_force) {
        let differs = match cx.electorate.network().pin_of(&seed) {
            Some(pin) => pin != identity,
            // A seed to add has no pin before it has answered.
            None => in_force.contains(&seed),
        };
        if differs {
            return Some(seed);
        }
    }
    None
}

/// Writes the state of the acceptor to disk. The proposer is sent `answer` afterwards.
fn persist_and_answer(
    cx: &mut SeedContext<'_>,
    state: AcceptorState,
    proposer: Addr,
    answer: Reconfiguration,
) {
    cx.persist(vec![PendingWrite::Acceptor {
        state: Box::new(state),
        to: proposer,
        answer: Box::new(answer),
    }]);
}

/// Whether `next` may come after `list`: with one seed more or less, or with new identities.
fn succeeds(next: &SeedList, list: &SeedList) -> bool {
    next.follows(list) || next.renews(list)
}

/// The highest plausible round number, given that rounds are clock times. Without this limit, one
/// seed could use `u64::MAX` and block all later changes.
fn greatest_round(turn: &SeedTurn<'_>) -> u64 {
    turn.wall().millis().saturating_add(MAX_AHEAD_MILLIS).saturating_mul(1_000)
}

/// Logs why the next list is not in force yet. If a seed's CONFIG lacks the change, an operator has
/// to update it. All other reasons resolve on their own.
fn note_delay(cx: &mut SeedContext<'_>, next: &SeedList, by: Addr, reason: &str) {
    let keys = vec![
        ("number", next.number.to_string()),
        ("seeds", Addr::join(&next.seeds)),
        ("by", by.to_string()),
        ("reason", reason.to_owned()),
    ];
    // A seed that is being removed needs no new CONFIG.
    let needs_operator = advice::OWN_LIST_DIFFERS.is(reason) && next.contains(&by);
    let severity = if needs_operator { Severity::Warn } else { Severity::Info };
    cx.note_change(severity, "seed list waits", by, reason, keys);
}
