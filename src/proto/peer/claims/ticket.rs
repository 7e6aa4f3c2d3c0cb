//! This peer's ticket in the seeds' lines for one name.
//!
//! The peer stands in a line only while it could get the name there. Otherwise a waiter that cannot
//! win would be first for ever, and block all others. It keeps its ticket while it stands aside.

use std::sync::Arc;
use std::time::Duration;

use super::to_seeds::send;
use crate::proto::base::address::Addr;
use crate::proto::base::planted::ClaimFlaw;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::{Time, track_since};
use crate::proto::machine::claims::ClaimError;
use crate::proto::message::claims::{LineState, REPEAT, Ticket, ToVoter};
use crate::proto::peer::context::Context;

/// Silence after which a seed no longer counts as reached. It covers two repetitions of the ticket.
const SEED_SILENCE: Duration = Duration::from_millis(500);
/// Time for which the name may be free at too few seeds before this peer steps aside at those. A
/// release or the end of a lease reaches all seeds in less time.
const STUCK: Duration = Duration::from_millis(300);
/// Interval of requests while a caller that does not wait needs an answer.
const HURRIED: Duration = Duration::from_millis(25);

/// The time from which a seed counts as silent, if its last answer arrived at `heard`.
fn silent_at(cx: &Context, seed: &Addr, heard: Time) -> Time {
    heard + SEED_SILENCE + cx.limits.allowance(seed)
}

/// How a claim waits in line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stance {
    InLine,
    /// Its caller needs an answer soon.
    Hurried,
    /// It cannot begin yet, and only keeps its ticket.
    Aside,
}

/// The ticket of this peer's first waiting claim of a name.
#[derive(Debug, Default)]
pub(super) struct OwnTicket {
    ticket: Option<Ticket>,
    /// The time of the last answer of each seed that is ready.
    heard: SortedMap<Addr, Time>,
    /// The last answer of each seed for this ticket.
    states: SortedMap<Addr, LineState>,
    /// The seeds in whose lines this peer stands.
    stands_at: SortedSet<Addr>,
    /// Time since which the name is free at some seeds, but not at a quorum.
    stuck_since: Option<Time>,
    /// Time at which the ticket was last sent to all seeds.
    sent: Option<Time>,
}

impl OwnTicket {
    /// Notes an answer of a seed that is ready.
    pub fn heard_from(&mut self, now: Time, seed: Addr) {
        self.heard.insert(seed, now);
    }

    /// Handles a seed's answer about its line.
    pub fn answered(&mut self, now: Time, seed: Addr, ticket: Ticket, state: LineState) {
        if state == LineState::Unready {
            self.heard.remove(&seed);
        } else {
            self.heard_from(now, seed);
        }
        if self.ticket == Some(ticket) {
            self.states.insert(seed, state);
        }
    }

    /// Drops the answers so far, and repeats the ticket at the next occasion.
    pub fn ask_anew(&mut self) {
        self.states.clear();
        self.sent = None;
    }

    fn reached(&self, cx: &Context) -> impl Iterator<Item = Addr> {
        let is_reached = |seed: &Addr| {
            self.heard.get(seed).is_some_and(|at| cx.now() < silent_at(cx, seed, *at))
        };
        cx.config.network.seeds().iter().copied().filter(is_reached)
    }

    fn states(&self, cx: &Context) -> impl Iterator<Item = (Addr, LineState)> {
        self.reached(cx).filter_map(|seed| Some((seed, *self.states.get(&seed)?)))
    }

    /// The least token to request, if a quorum has called this ticket.
    pub fn turn(&self, cx: &Context, ticket: Ticket) -> Option<u64> {
        let turns = self.states(cx).filter_map(|(_, state)| match state {
            LineState::Turn { least } => Some(least),
            _ => None,
        });
        let turns: Vec<u64> = turns.collect();
        let has_turn = self.ticket == Some(ticket) && turns.len() >= cx.quorum();
        if has_turn { turns.into_iter().max() } else { None }
    }

    /// Why the name cannot be granted now, whatever the remaining seeds answer.
    pub fn obstacle(&self, cx: &Context) -> Option<ClaimError> {
        let spare = cx.config.network.seeds().len() - cx.quorum();
        let count =
            |is: fn(LineState) -> bool| self.states(cx).filter(|(_, state)| is(*state)).count();
        let is_refused = count(|state| matches!(state, LineState::Voted { .. })) > spare
            || count(|state| state == LineState::Full) > spare;
        Some(self.refusal(cx)).filter(|error| is_refused && *error != ClaimError::NoQuorum)
    }

    /// Whether a quorum of seeds answers.
    pub fn has_quorum(&self, cx: &Context) -> bool {
        self.reached(cx).count() >= cx.quorum()
    }

    /// Whether another peer has votes, and may still give them back.
    pub fn is_behind_candidate(&self, cx: &Context) -> bool {
        self.has_quorum(cx)
            && self.states(cx).any(|(_, state)| matches!(state, LineState::Candidate { .. }))
    }

    /// The reason for a caller whose time is over.
    pub fn refusal(&self, cx: &Context) -> ClaimError {
        let reasons = self.states(cx).filter_map(|(_, state)| match state {
            // Of several votes, the one with the greatest token is the holder's.
            LineState::Voted { by, token } => Some(((2, token.0), ClaimError::Held { by })),
            LineState::Full => Some(((1, 0), ClaimError::Full)),
            LineState::Behind { by } | LineState::Candidate { by, .. } if by != cx.me() => {
                Some(((0, 0), ClaimError::Held { by }))
            }
            _ => None,
        });
        let reason = reasons.max_by_key(|(weight, _)| *weight).map(|(_, reason)| reason);
        match reason {
            Some(reason) if self.has_quorum(cx) => reason,
            _ => ClaimError::NoQuorum,
        }
    }

    /// Brings the seeds' lines up to date, and returns the time at which that is due again. `ticket` is
    /// that of the claim that is served next.
    pub fn update(
        &mut self,
        cx: &mut Context,
        name: &Arc<str>,
        ticket: Option<Ticket>,
        stance: Stance,
        flaw: ClaimFlaw,
    ) -> Option<Time> {
        let wait = |ticket, stands| ToVoter::Wait { name: Arc::clone(name), ticket, stands };
        let before = std::mem::replace(&mut self.ticket, ticket);
        if before != ticket {
            self.ask_anew();
        }
        if let Some(before) = before
            && (ticket.is_none() || ticket != Some(before) && stance == Stance::Aside)
        {
            for seed in std::mem::take(&mut self.stands_at) {
                send(cx, seed, wait(before, false));
            }
        }
        let ticket = ticket?;
        let (now, interval) = (cx.now(), if stance == Stance::Hurried { HURRIED } else { REPEAT });
        let is_free = |state| matches!(state, LineState::Turn { .. } | LineState::Behind { .. });
        let free: Vec<Addr> =
            self.states(cx).filter(|(_, state)| is_free(*state)).map(|(seed, _)| seed).collect();
        let is_stuck = (1..cx.quorum()).contains(&free.len());
        track_since(&mut self.stuck_since, is_stuck, now);
        let steps_aside = self.stuck_since.map(|since| since + STUCK + cx.quorum_allowance() / 2);
        let is_aside = steps_aside.is_some_and(|at| at <= now);
        let may_stand = self.has_quorum(cx) && stance != Stance::Aside;
        let is_due = self.sent.is_none_or(|sent| sent + interval <= now);
        for seed in cx.config.network.seeds().to_vec() {
            let stands = may_stand && !(is_aside && free.contains(&seed))
                || flaw == ClaimFlaw::StandsWithoutQuorum;
            let has_changed = match stands {
                true => self.stands_at.insert(seed),
                false => self.stands_at.remove(&seed),
            };
            if is_due || has_changed {
                send(cx, seed, wait(ticket, stands));
            }
        }
        if is_due {
            self.sent = Some(now);
        }
        let sent = *self.sent.get_or_insert(now);
        let silences = self.heard.iter().map(|(seed, at)| silent_at(cx, seed, *at));
        silences.chain(steps_aside).chain([sent + interval]).filter(|at| now < *at).min()
    }
}
