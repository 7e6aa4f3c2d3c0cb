//! This peer's ticket in the seeds' lines for one name.
//!
//! The peer stands in a line only while it could get the name there. Otherwise a waiter that cannot
//! win would be first for ever, and block all others. It keeps its ticket while it stands aside.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::to_seeds::send;
use crate::proto::base::address::Addr;
use crate::proto::base::planted::ClaimFlaw;
use crate::proto::base::time::{Time, track_since};
use crate::proto::machine::claims::ClaimError;
use crate::proto::message::claims::{FencingToken, LineState, REPEAT, Ticket, ToVoter};
use crate::proto::peer::context::Context;

/// Silence after which a seed no longer counts as reached. It covers two repetitions of the ticket.
const SEED_SILENCE: Duration = Duration::from_millis(500);
/// Time for which the name may be free at too few seeds before this peer steps aside at those. A
/// release or the end of a lease reaches all seeds in less time.
const STUCK: Duration = Duration::from_millis(300);
/// Interval of requests while a caller that does not wait needs an answer.
const HURRIED: Duration = Duration::from_millis(25);

/// The time from which a seed counts as silent, if its last answer arrived at `answered`.
fn silent_at(cx: &Context, seed: &Addr, answered: Time) -> Time {
    answered + SEED_SILENCE + cx.limits.allowance(seed)
}

/// How a claim waits in line. A peer *steps aside* if it leaves a line, but keeps its ticket for
/// later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stance {
    InLine,
    /// Its caller needs an answer soon.
    Hurried,
    /// It cannot begin yet, and only keeps its ticket.
    Aside,
}

/// How well a seed's answer explains a refusal. A later variant is the better reason.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    /// Another peer is first in line, or a candidate.
    Rival,
    Full,
    /// Of several votes, the one with the greatest token is the holder's.
    Vote(FencingToken),
}

/// The ticket of this peer's first waiting claim of a name.
#[derive(Debug, Default)]
pub(super) struct OwnTicket {
    ticket: Option<Ticket>,
    /// The time of the last answer of each seed that is ready.
    last_answers: BTreeMap<Addr, Time>,
    /// The last answer of each seed for this ticket.
    states: BTreeMap<Addr, LineState>,
    /// The seeds in whose lines this peer stands.
    stands_at: BTreeSet<Addr>,
    /// Time since which the name is free at some seeds, but not at a quorum.
    stuck_since: Option<Time>,
    /// Time at which the ticket was last sent to all seeds.
    sent: Option<Time>,
}

impl OwnTicket {
    /// Notes an answer of a seed that is ready.
    pub(crate) fn note_answer(&mut self, now: Time, seed: Addr) {
        self.last_answers.insert(seed, now);
    }

    /// Handles a seed's answer about its line.
    pub(crate) fn answered(&mut self, now: Time, seed: Addr, ticket: Ticket, state: LineState) {
        if state == LineState::Unready {
            self.last_answers.remove(&seed);
        } else {
            self.note_answer(now, seed);
        }
        if self.ticket == Some(ticket) {
            self.states.insert(seed, state);
        }
    }

    /// Drops the answers so far, and repeats the ticket at the next occasion.
    pub(crate) fn ask_anew(&mut self) {
        self.states.clear();
        self.sent = None;
    }

    /// The seeds that are ready, and have answered lately.
    fn reached(&self, cx: &Context) -> impl Iterator<Item = Addr> {
        cx.config.network.seeds().iter().copied().filter(|seed| {
            self.last_answers.get(seed).is_some_and(|at| cx.now() < silent_at(cx, seed, *at))
        })
    }

    /// The last answer for this ticket of each seed that is reached.
    fn states(&self, cx: &Context) -> impl Iterator<Item = (Addr, LineState)> {
        self.reached(cx).filter_map(|seed| Some((seed, *self.states.get(&seed)?)))
    }

    /// The least token to request, if a quorum has called this ticket.
    pub(crate) fn least_token_if_called(&self, cx: &Context, ticket: Ticket) -> Option<u64> {
        let turns = self.states(cx).filter_map(|(_, state)| match state {
            LineState::Turn { least } => Some(least),
            _ => None,
        });
        let turns: Vec<u64> = turns.collect();
        let has_turn = self.ticket == Some(ticket) && turns.len() >= cx.quorum();
        if has_turn { turns.into_iter().max() } else { None }
    }

    /// Why the name cannot be granted now, whatever the remaining seeds answer.
    pub(crate) fn obstacle(&self, cx: &Context) -> Option<ClaimError> {
        // A quorum can do without this number of seeds.
        let spare = cx.config.network.seeds().len() - cx.quorum();
        let is_taken =
            self.states(cx).filter(|(_, state)| matches!(state, LineState::Voted { .. })).count()
                > spare;
        let is_full =
            self.states(cx).filter(|(_, state)| *state == LineState::Full).count() > spare;
        if !is_taken && !is_full {
            return None;
        }

        match self.refusal(cx) {
            ClaimError::NoQuorum => None,
            reason => Some(reason),
        }
    }

    /// Whether a quorum of seeds answers.
    pub(crate) fn has_quorum(&self, cx: &Context) -> bool {
        self.reached(cx).count() >= cx.quorum()
    }

    /// Whether another peer has votes, and may still give them back.
    pub(crate) fn is_behind_candidate(&self, cx: &Context) -> bool {
        self.has_quorum(cx)
            && self.states(cx).any(|(_, state)| matches!(state, LineState::Candidate { .. }))
    }

    /// The error for a caller whose time is over: the best reason in the answers of the seeds.
    pub(crate) fn refusal(&self, cx: &Context) -> ClaimError {
        let reasons = self.states(cx).filter_map(|(_, state)| match state {
            LineState::Voted { by, token } => Some((Weight::Vote(token), ClaimError::Held { by })),
            LineState::Full => Some((Weight::Full, ClaimError::Full)),
            LineState::Behind { by } | LineState::Candidate { by, .. } if by != cx.me() => {
                Some((Weight::Rival, ClaimError::Held { by }))
            }
            _ => None,
        });
        let reason = reasons.max_by_key(|(weight, _)| *weight).map(|(_, reason)| reason);
        match reason {
            Some(reason) if self.has_quorum(cx) => reason,
            _ => ClaimError::NoQuorum,
        }
    }

    /// Brings this peer's place in each seed's line for this name up to date. Returns the time at
    /// which that is due again. `ticket` is that of the claim that is served next, or None if no
    /// claim needs a place.
    ///
    /// A peer that cannot win [steps aside](Stance). With `Stance::Aside` it does so at all seeds,
    /// because its claim cannot begin yet, as while it fetches the last holders' writes. With
    /// `Stance::Hurried` it asks the seeds more often, because the claim's wait is over and its
    /// caller needs an answer. `flaw` is a bug that only tests plant.
    pub(crate) fn update(
        &mut self,
        cx: &mut Context,
        name: &Arc<str>,
        ticket: Option<Ticket>,
        stance: Stance,
        flaw: ClaimFlaw,
    ) -> Option<Time> {
        self.replace_ticket(cx, name, ticket, stance);
        let ticket = ticket?;
        let now = cx.now();

        // If the name is free at some seeds but not at a quorum, this peer cannot win. After a
        // short time it steps aside at those seeds, so that it blocks no other waiter there. Both
        // states below mean that no peer has the seed's vote: this peer is first in line (`Turn`),
        // or another waiter is (`Behind`).
        let free = self.states(cx).filter(|(_, state)| {
            matches!(state, LineState::Turn { .. } | LineState::Behind { .. })
        });
        let free_at: Vec<Addr> = free.map(|(seed, _)| seed).collect();
        let is_stuck = (1..cx.quorum()).contains(&free_at.len());
        track_since(&mut self.stuck_since, is_stuck, now);
        let steps_aside_at =
            self.stuck_since.map(|since| since + STUCK + cx.quorum_allowance() / 2);
        let has_stepped_aside = steps_aside_at.is_some_and(|at| at <= now);

        // Nor can it win without a quorum, so it then stands in no line. A seed gets each change at
        // once. The ticket is also repeated regularly, which shows that this waiter still runs.
        let may_stand = self.has_quorum(cx) && stance != Stance::Aside;
        let interval = if stance == Stance::Hurried { HURRIED } else { REPEAT };
        let is_due = self.sent.is_none_or(|sent| sent + interval <= now);
        for seed in cx.config.network.seeds().to_vec() {
            let is_aside_here = has_stepped_aside && free_at.contains(&seed);
            let stands = (may_stand && !is_aside_here) || flaw == ClaimFlaw::StandsWithoutQuorum;
            let has_changed =
                if stands { self.stands_at.insert(seed) } else { self.stands_at.remove(&seed) };
            if is_due || has_changed {
                send(cx, seed, ToVoter::Wait { name: Arc::clone(name), ticket, stands });
            }
        }
        if is_due {
            self.sent = Some(now);
        }

        // The next update is due when a seed falls silent, this peer steps aside, or it repeats.
        let repeats_at = *self.sent.get_or_insert(now) + interval;
        let silences = self.last_answers.iter().map(|(seed, at)| silent_at(cx, seed, *at));
        silences.chain(steps_aside_at).chain([repeats_at]).filter(|at| now < *at).min()
    }

    /// Changes the ticket with which this peer stands in the seeds' queues of waiters, as when its
    /// first claim was granted or has ended. With `Stance::Aside` the new ticket enters no queue
    /// for now, because its claim cannot begin yet.
    fn replace_ticket(
        &mut self,
        cx: &mut Context,
        name: &Arc<str>,
        ticket: Option<Ticket>,
        stance: Stance,
    ) {
        let former = std::mem::replace(&mut self.ticket, ticket);
        if former == ticket {
            return;
        }
        self.ask_anew();

        // A seed keeps one place for each peer, so a new ticket that enters its queue replaces the
        // former one. If none enters, the former has to be withdrawn, or it would hold up other
        // waiters.
        let enters_queues = ticket.is_some() && stance != Stance::Aside;
        if let Some(former) = former
            && !enters_queues
        {
            for seed in std::mem::take(&mut self.stands_at) {
                send(
                    cx,
                    seed,
                    ToVoter::Wait { name: Arc::clone(name), ticket: former, stands: false },
                );
            }
        }
    }
}
