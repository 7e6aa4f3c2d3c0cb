//! This peer's claims of one name: the one that holds it, and those that wait.
//!
//! A waiting claim takes a ticket that is greater than all those that a quorum of seeds knows. The
//! first one stands in the seeds' lines. When it has its turn at a quorum, it requests their votes.
//!
//! A free name needs neither ticket nor line. So a lone claim also tries for the votes at once, and a seed
//! grants that if nobody waits there.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::inheritance::{Inheritance, Inherited};
use super::lease::{Lease, Need};
use super::releases::Releases;
use super::ticket::OwnTicket;
use super::to_seeds::{answer_time, send_to_all};
use crate::proto::base::address::Addr;
use crate::proto::base::planted::ClaimFlaw;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::{Time, backoff};
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::request::StoreError;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{
    ClaimError, ClaimReply, ClaimRequest, ClaimTerm, HeldName, LastHolder,
};
use crate::proto::machine::event::Severity;
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LastHolders, LineState, MAX_TICKET, REPEAT, Report, Ticket, ToVoter,
};
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;
use crate::proto::peer::membership::own_state::SeedQuorum;

/// First and greatest time that a candidate keeps its votes without a grant. It doubles with each
/// failure, for slow links and disks.
const ATTEMPT: (Duration, Duration) = (Duration::from_millis(700), Duration::from_secs(8));
/// Share of that time for which a candidate waits for the remaining seeds, once a quorum has answered
/// and too few have granted the name. Those seeds may be down.
const SPLIT_SHARE: u32 = 8;
/// Share of that time up to which a failed candidate pauses. The pause is random, because seeds
/// without lines give all waiters their turn at once.
const PAUSE_SHARE: u32 = 32;
/// Time that is added to a time to live, because a client counts from the arrival of the answer.
const DELIVERY: Duration = Duration::from_millis(25);

/// The state that the claims of all names share.
#[derive(Debug, Default)]
pub(super) struct Common {
    /// The greatest token that this peer has used or received.
    last_token: u64,
    last_ticket: Ticket,
    last_request: u64,
    pub releases: Releases,
    /// The writes that this peer's replica has shown. None if they take too many dots.
    pub shown: Option<VersionVector>,
    pub flaw: ClaimFlaw,
}

impl Common {
    /// A number for a request for a report.
    pub fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    /// Ends the votes for a token. `is_finished` is what the next holder is told, if the name was held.
    fn release(&mut self, cx: &mut Context, name: &Arc<str>, lease: &Lease, is_finished: bool) {
        let mut held = lease
            .was_valid()
            .then(|| lease.inheritance.release(cx, lease.token, self.shown.as_ref(), is_finished));
        if self.flaw == ClaimFlaw::ForgetsPast
            && let Some(release) = &mut held
        {
            (release.past, release.is_whole) = (VersionVector::new(), true);
        }
        self.releases.release(cx, name, lease, held);
    }

    /// Ends the votes for a token that no program has got. The next holder inherits what this one would have.
    fn withdraw(&mut self, cx: &mut Context, name: &Arc<str>, lease: &Lease) {
        self.release(cx, name, lease, lease.inheritance.last_holder != LastHolder::Lost);
    }
}

/// A claim that is not granted yet.
#[derive(Debug)]
struct Waiter {
    command: RequestId,
    lease: Duration,
    term: ClaimTerm,
    /// Time up to which the command waits for another holder to release the name.
    wait_until: Time,
    /// Time up to which the command waits for a quorum to answer.
    answer_by: Time,
    /// The wall clock at its start. It orders the claims that begin while no seed is reached.
    began: Time,
    /// Number of the first request for the seeds' last tickets that was sent after its start.
    request: u64,
    ticket: Option<Ticket>,
}

impl Waiter {
    fn need(&self) -> Need {
        let ttl = if let ClaimTerm::Ttl(ttl) = self.term { ttl + DELIVERY } else { Duration::ZERO };
        Need { lease: self.lease, ttl, rest: Duration::ZERO }
    }
}

/// The votes that the first waiter has requested.
#[derive(Debug)]
struct Attempt {
    lease: Lease,
    /// Time at which the candidate withdraws.
    ends: Time,
    /// Whether the name is won, and its grant waits for the writes of the last holders.
    has_waited: bool,
}

impl Attempt {
    /// Whether the name is won, and the wait for the writes of the last holders has not ended.
    fn awaits_writes(&self) -> bool {
        self.lease.was_valid() && self.lease.inheritance.is_incomplete.is_none()
    }

    /// Ends the attempt early if seeds have refused it. `failures` is the number of earlier attempts.
    fn count_refusals(&mut self, cx: &Context, failures: u32) {
        let ((granted, refused), quorum) = (self.lease.counts(), cx.quorum());
        if refused + quorum > cx.config.network.seeds().len() {
            self.ends = cx.now();
        } else if granted < quorum && granted + refused >= quorum {
            self.ends = self.ends.min(cx.now() + attempt_time(cx, failures) / SPLIT_SHARE);
        }
    }
}

/// The time for which a candidate keeps its votes without a grant.
fn attempt_time(cx: &Context, failures: u32) -> Duration {
    backoff(ATTEMPT, failures) + 2 * cx.quorum_allowance()
}

/// A command that waits until a new time to live is covered.
#[derive(Debug)]
struct Renewal {
    command: RequestId,
    ttl: Duration,
    answer_by: Time,
}

/// A claim that was granted.
#[derive(Debug)]
struct Held {
    /// The command whose cancellation releases the name. None once a time to live was renewed.
    command: Option<RequestId>,
    votes: Lease,
    lease: Duration,
    /// Whether the holder is another process, which cannot be stopped at once.
    is_remote: bool,
    /// The end of its time to live.
    ends: Option<Time>,
    renewals: Vec<Renewal>,
    /// Whether the loss was reported. The name stays taken for the time that the holder was promised.
    is_lost: bool,
    /// Whether the next holder is told of a release, if the holder has chosen that.
    is_finished: Option<bool>,
    /// Whether the members are being asked again for the writes of the last holders.
    is_asking: bool,
}

impl Held {
    fn valid_until(&self) -> Time {
        self.ends.into_iter().fold(self.votes.valid_until(), Time::min)
    }

    fn need(&self, now: Time) -> Need {
        let ttl = self.renewals.iter().map(|renewal| renewal.ttl).max().unwrap_or_default();
        Need { lease: self.lease, ttl, rest: self.ends.unwrap_or_default().since(now) }
    }

    /// Reports to the program up to which time the claim is valid now.
    fn report_validity(&self, cx: &mut Context, name: &Arc<str>) {
        let (name, token, until) = (Arc::clone(name), self.votes.token, self.valid_until());
        cx.turn().reply(ClaimReply::Valid { name, token, until });
    }

    /// Reports the end of the claim to the program, once. `what` is the event for the log.
    fn report_end(&mut self, cx: &mut Context, name: &Arc<str>, what: LogLine) {
        if !std::mem::replace(&mut self.is_lost, true) {
            log(cx, what, name, self.votes.token);
            cx.turn().reply(ClaimReply::Lost { name: Arc::clone(name), token: self.votes.token });
            for Renewal { command, .. } in self.renewals.drain(..) {
                reply(cx, command, Err(ClaimError::Over));
            }
        }
    }
}

/// The level and the words of an event about a claim.
#[derive(Clone, Copy, PartialEq)]
struct LogLine(Severity, &'static str);

const LOST: LogLine = LogLine(Severity::Warn, "claim lost");
const RELEASED: LogLine = LogLine(Severity::Info, "claim released");
const EXPIRED: LogLine = LogLine(Severity::Info, "claim expired");

/// This peer's claims of one name.
#[derive(Debug)]
pub(super) struct NameClaims {
    name: Arc<str>,
    held: Option<Held>,
    /// Oldest first.
    waiting: VecDeque<Waiter>,
    /// The number of the last request for its last ticket that each seed has answered.
    answered: SortedMap<Addr, u64>,
    /// Time of the next such request.
    next_request: Time,
    ticket: OwnTicket,
    attempt: Option<Attempt>,
    /// The token of the first attempt. Votes for this address with a smaller one are another process's.
    first_token: Option<FencingToken>,
    /// Number of failed attempts since the last grant.
    failures: u32,
    /// Time before which no attempt begins.
    paused_until: Time,
    /// Whether the first step is still to be taken, in which the first claim may try without a turn.
    is_new: bool,
}

impl NameClaims {
    pub fn new(name: Arc<str>) -> Self {
        Self {
            name,
            held: None,
            waiting: VecDeque::new(),
            answered: SortedMap::new(),
            next_request: Time::default(),
            ticket: OwnTicket::default(),
            attempt: None,
            first_token: None,
            failures: 0,
            paused_until: Time::default(),
            is_new: true,
        }
    }

    /// The token with which the name is held, and the time up to which it is valid.
    pub fn held(&self) -> Option<(FencingToken, Time)> {
        let held = self.held.as_ref().filter(|held| !held.is_lost)?;
        Some((held.votes.token, held.valid_until()))
    }

    /// Number of claims that wait.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    // Commands. `advance` has to follow each.

    pub fn claim(
        &mut self,
        cx: &Context,
        common: &Common,
        command: RequestId,
        ClaimRequest { lease, wait, .. }: ClaimRequest,
        term: ClaimTerm,
    ) {
        self.waiting.push_back(Waiter {
            command,
            lease,
            term,
            wait_until: cx.now() + wait,
            answer_by: cx.now() + wait.max(answer_time(cx)),
            began: cx.wall(),
            request: common.last_request + 1,
            ticket: None,
        });
        self.next_request = cx.now();
    }

    /// Gives the claim with this token a new time to live. Returns false if it is over.
    pub fn renew(
        &mut self,
        cx: &Context,
        command: RequestId,
        token: FencingToken,
        ttl: Duration,
    ) -> bool {
        let now = cx.now();
        let is_valid = self.held().is_some_and(|held| held.0 == token && now < held.1);
        let (true, Some(held)) = (is_valid, &mut self.held) else { return false };
        held.renewals.push(Renewal {
            command,
            ttl: ttl + DELIVERY,
            answer_by: now + answer_time(cx),
        });
        held.votes.hurry(now);
        true
    }

    /// Gives up the name if it was granted with this token.
    pub fn release(&mut self, cx: &mut Context, common: &mut Common, token: FencingToken) {
        if self.held.as_ref().is_some_and(|held| held.votes.token == token) {
            self.end_held(cx, common, RELEASED);
        }
    }

    /// Sets what the next holder is told about the claim with this token. The first decision holds.
    pub fn finish(&mut self, token: FencingToken, is_finished: bool) {
        if let Some(held) = self.held.as_mut().filter(|held| held.votes.token == token) {
            held.is_finished.get_or_insert(is_finished);
        }
    }

    /// Fails unless the claim with this token holds the name, and this replica has the writes of the last holders.
    pub fn check_holder(
        &mut self,
        cx: &mut Context,
        token: FencingToken,
        store: &StoreState,
    ) -> Result<(), StoreError> {
        let is_valid = self.held().is_some_and(|(held, until)| held == token && cx.now() < until);
        let (true, Some(held)) = (is_valid, &mut self.held) else {
            return Err(StoreError::ClaimLost);
        };
        let inheritance = &held.votes.inheritance;
        let has_silent = inheritance.has_silent(cx);
        if has_silent && !std::mem::replace(&mut held.is_asking, true) {
            let held = HeldName { name: Arc::clone(&self.name), token };
            cx.report(PeerEvent::NameWon { held, past: inheritance.past.clone(), is_whole: false });
        }
        let lacks_writes = cx.config.store.replicates && !store.covers(&inheritance.past);
        if has_silent || lacks_writes { Err(StoreError::Behind) } else { Ok(()) }
    }

    /// Handles the end of a wait for the writes of the last holders.
    pub fn wait_ended(
        &mut self,
        cx: &Context,
        token: FencingToken,
        outcome: Inherited,
        store: &StoreState,
    ) {
        if let Some(held) = self.held.as_mut().filter(|held| held.votes.token == token) {
            held.is_asking = false;
            held.votes.inheritance.wait_ended(cx, outcome, store);
        } else if let Some(attempt) =
            self.attempt.as_mut().filter(|attempt| attempt.lease.token == token)
        {
            attempt.lease.inheritance.wait_ended(cx, outcome, store);
            // The votes may no longer cover the time to live.
            attempt.lease.hurry(cx.now());
        }
    }

    /// Whether this command holds the name or waits for it.
    pub fn has_command(&self, command: RequestId) -> bool {
        self.held.as_ref().is_some_and(|held| held.command == Some(command))
            || self.waiting.iter().any(|waiter| waiter.command == command)
    }

    /// Ends the claim of this command.
    pub fn cancel(&mut self, cx: &mut Context, common: &mut Common, command: RequestId) {
        if self.held.as_ref().is_some_and(|held| held.command == Some(command)) {
            self.end_held(cx, common, RELEASED);
        }
        self.refuse(cx, common, |waiter| {
            (waiter.command == command).then_some(ClaimError::Leaving)
        });
    }

    /// Takes the name from its holder. A client that follows its claim is given time to stop.
    pub fn revoke(&mut self, cx: &mut Context, common: &mut Common) {
        match &mut self.held {
            Some(held) if held.is_remote && held.ends.is_none() => {
                held.report_end(cx, &self.name, LOST)
            }
            _ => self.end_held(cx, common, RELEASED),
        }
    }

    /// Ends all claims, because this peer leaves.
    pub fn leave(&mut self, cx: &mut Context, common: &mut Common) {
        self.refuse(cx, common, |_| Some(ClaimError::Leaving));
        self.give_up(cx, common, RELEASED);
    }

    /// Ends the claim against the will of its holder. The name stays taken if that is another process.
    fn give_up(&mut self, cx: &mut Context, common: &mut Common, what: LogLine) {
        match &mut self.held {
            Some(held) if held.is_remote && common.flaw != ClaimFlaw::ReleasesAtLeave => {
                held.report_end(cx, &self.name, LOST);
            }
            Some(held) => {
                held.is_finished.get_or_insert(false);
                self.end_held(cx, common, what);
            }
            None => {}
        }
    }

    fn end_held(&mut self, cx: &mut Context, common: &mut Common, what: LogLine) {
        if let Some(mut held) = self.held.take() {
            let is_finished = held.is_finished.unwrap_or(what == RELEASED && !held.is_lost);
            held.report_end(cx, &self.name, what);
            common.release(cx, &self.name, &held.votes, is_finished);
            // The seeds' answers so far name this claim.
            self.ticket.ask_anew();
        }
    }

    /// Ends each waiting claim for which `reason` returns one.
    fn refuse(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        reason: impl Fn(&Waiter) -> Option<ClaimError>,
    ) {
        let mut attempt = self.attempt.take();
        self.waiting.retain(|waiter| {
            let own = attempt.take();
            let Some(error) = reason(waiter) else {
                self.attempt = self.attempt.take().or(own);
                return true;
            };
            if let Some(Attempt { lease, .. }) = own {
                common.withdraw(cx, &self.name, &lease);
            }
            reply(cx, waiter.command, Err(error));
            false
        });
    }

    // Messages of the seeds. `advance` has to follow each.

    pub fn reported(&mut self, now: Time, common: &mut Common, seed: Addr, report: &Report) {
        common.last_ticket = common.last_ticket.max(report.last_ticket);
        let answered = self.answered.entry(seed).or_default();
        *answered = report.number.max(*answered);
        self.ticket.heard_from(now, seed);
    }

    pub fn line_answered(&mut self, cx: &Context, seed: Addr, ticket: Ticket, state: LineState) {
        // A vote for an attempt of this peer names no rival, and ends with the attempt's release.
        let is_own = matches!(state, LineState::Voted { by, token }
            if by == cx.me() && self.first_token.is_some_and(|first| first <= token));
        self.ticket.answered(
            cx.now(),
            seed,
            ticket,
            if is_own { LineState::Opening } else { state },
        );
    }

    /// Repeats the requests at once, because the seeds may answer differently now.
    pub fn ask_anew(&mut self, now: Time) {
        self.ticket.ask_anew();
        self.next_request = now;
    }

    pub fn voted(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        seed: Addr,
        token: FencingToken,
        sent: Time,
        vote: ClaimVote,
    ) {
        if let ClaimVote::Low(least) = vote {
            common.last_token = common.last_token.max(least.saturating_sub(1));
        }
        if let Some(held) =
            self.held.as_mut().filter(|held| held.votes.token == token && !held.is_lost)
        {
            let before = held.valid_until();
            if held.votes.count(cx, seed, sent, vote) && !held.renewals.is_empty() {
                held.votes.hurry(cx.now());
            }
            if held.valid_until() != before {
                held.report_validity(cx, &self.name);
            }
            // Only seeds that have lost their votes can refuse a holder.
            if held.votes.counts().1 >= cx.quorum() && common.flaw != ClaimFlaw::IgnoresRefusals {
                // Another claim may hold the name already, so a client has no time left.
                held.ends = Some(cx.now() + Duration::from_millis(1));
                held.report_validity(cx, &self.name);
                self.give_up(cx, common, LOST);
            }
        } else if let Some(attempt) =
            self.attempt.as_mut().filter(|attempt| attempt.lease.token == token)
        {
            if attempt.lease.count(cx, seed, sent, vote) && !attempt.awaits_writes() {
                attempt.lease.hurry(cx.now());
            }
            attempt.count_refusals(cx, self.failures);
        }
    }

    /// Notes what a seed has sent with its vote.
    pub fn note_last_holders(&mut self, seed: Addr, token: FencingToken, last: LastHolders) {
        let is_open =
            |attempt: &&mut Attempt| attempt.lease.token == token && !attempt.lease.was_valid();
        if let Some(attempt) = self.attempt.as_mut().filter(is_open) {
            attempt.lease.last_holders.insert(seed, last);
        }
    }

    /// Handles a seed that has refused a try.
    pub fn not_free(&mut self, cx: &Context, seed: Addr, token: FencingToken) {
        let is_its_try =
            |attempt: &&mut Attempt| attempt.lease.token == token && attempt.lease.is_try;
        if let Some(attempt) = self.attempt.as_mut().filter(is_its_try) {
            attempt.lease.refuse(seed);
            attempt.count_refusals(cx, self.failures);
        }
    }

    // Progress.

    /// Takes all steps that are due. Returns the time of the next one, or None if no claim is left.
    pub fn advance(&mut self, cx: &mut Context, common: &mut Common) -> Option<Time> {
        let now = cx.now();
        if let Some(held) = self.held.as_ref().filter(|held| held.valid_until() <= now) {
            let what = if held.ends.is_some_and(|ends| ends <= now) { EXPIRED } else { LOST };
            self.end_held(cx, common, what);
        }
        self.await_writes(cx);
        self.end_attempt(cx, common);
        self.refuse_overdue(cx, common);
        let tickets = self.take_tickets(cx, common);
        let attempt = self.request_votes(cx, common);
        let held = self.renew_held(cx);
        let first = self.waiting.front();
        let is_hurried =
            first.is_some_and(|first| first.wait_until <= now) && self.attempt.is_none();
        let ticket = self.ticket.update(
            cx,
            &self.name,
            first.and_then(|first| first.ticket),
            is_hurried,
            common.flaw,
        );
        let deadlines =
            self.waiting.iter().flat_map(|waiter| [waiter.wait_until, waiter.answer_by]);
        let deadlines = deadlines.filter(|at| now < *at);
        [tickets, attempt, held, ticket].into_iter().flatten().chain(deadlines).min()
    }

    fn refuse_overdue(&mut self, cx: &mut Context, common: &mut Common) {
        let now = cx.now();
        let obstacle = match &self.held {
            Some(_) => Some(ClaimError::Held { by: cx.me() }),
            None if self.attempt.as_ref().is_some_and(|attempt| attempt.has_waited) => {
                Some(ClaimError::Held { by: cx.me() })
            }
            // The attempt may still succeed.
            None if self.attempt.is_some() => None,
            None => self.ticket.obstacle(cx),
        };
        let refusal = self.ticket.refusal(cx);
        self.refuse(cx, common, |waiter| match &obstacle {
            Some(ClaimError::Full) => obstacle.clone(),
            Some(_) if waiter.wait_until <= now => obstacle.clone(),
            _ => (waiter.answer_by <= now).then(|| refusal.clone()),
        });
    }

    /// Gives each claim its ticket once a quorum has answered a request that was sent after its start.
    fn take_tickets(&mut self, cx: &mut Context, common: &mut Common) -> Option<Time> {
        let waiting = self.waiting.iter_mut().enumerate();
        for (ahead, waiter) in waiting.filter(|(_, waiter)| waiter.ticket.is_none()) {
            let has_answered = |seed: &&Addr| self.answered.get(seed) >= Some(&waiter.request);
            if cx.config.network.seeds().iter().filter(has_answered).count() < cx.quorum() {
                if self.next_request <= cx.now() {
                    self.next_request = cx.now() + REPEAT;
                    let (name, number) = (Arc::clone(&self.name), common.next_request());
                    send_to_all(cx, &ToVoter::Read { name, number, watches: false });
                }
                return Some(self.next_request);
            }
            common.last_ticket = common.last_ticket.saturating_add(1).max(waiter.began.micros());
            let mut ticket = common.last_ticket.min(MAX_TICKET);
            if common.flaw == ClaimFlaw::JumpsTheLine {
                ticket = 1;
            }
            waiter.ticket = Some(ticket);
            if ahead > 0 {
                // It is not in line yet, but later waiters at other peers need greater tickets.
                let name = Arc::clone(&self.name);
                send_to_all(cx, &ToVoter::Wait { name, ticket, stands: false });
            }
        }
        None
    }

    /// Keeps a name that is won while its grant waits for the writes of the last holders.
    fn await_writes(&mut self, cx: &mut Context) {
        let (Some(attempt), Some(first)) = (&mut self.attempt, self.waiting.front_mut()) else {
            return;
        };
        if !attempt.awaits_writes() {
            return;
        }
        let Lease { token, inheritance, .. } = &attempt.lease;
        if !std::mem::replace(&mut attempt.has_waited, true) {
            let held = HeldName { name: Arc::clone(&self.name), token: *token };
            cx.report(PeerEvent::NameWon {
                held,
                past: inheritance.past.clone(),
                is_whole: inheritance.is_whole,
            });
        }
        attempt.ends = cx.now() + attempt_time(cx, self.failures);
        first.wait_until = first.wait_until.max(attempt.ends);
        first.answer_by = first.answer_by.max(attempt.ends);
    }

    /// Grants the first waiter the name, or withdraws its attempt, if it is time for either.
    fn end_attempt(&mut self, cx: &mut Context, common: &mut Common) {
        let now = cx.now();
        let (Some(attempt), Some(first)) = (&self.attempt, self.waiting.front()) else { return };
        let is_hasty = common.flaw == ClaimFlaw::GrantsLate && now < attempt.lease.valid_until();
        let has_writes = attempt.lease.inheritance.is_incomplete.is_some();
        if has_writes && (attempt.lease.covers(now, first.need()) || is_hasty) {
            if let (Some(attempt), Some(first)) = (self.attempt.take(), self.waiting.pop_front()) {
                self.grant(cx, &first, attempt.lease);
            }
        } else if attempt.ends <= now
            || attempt.lease.is_outdated(cx)
            || attempt.lease.has_lapsed(now)
            // Seeds of earlier releases do not answer a try.
            || attempt.lease.is_try && first.ticket.is_some_and(|ticket| self.ticket.turn(cx, ticket).is_some())
        {
            common.withdraw(cx, &self.name, &attempt.lease);
            if self.attempt.take_if(|attempt| attempt.lease.is_try).is_some() {
                return;
            }
            let pause = backoff(ATTEMPT, self.failures) / PAUSE_SHARE;
            self.paused_until = now + cx.rng.random_range(Duration::ZERO..pause);
            (self.attempt, self.failures) = (None, self.failures.saturating_add(1));
            self.ticket.ask_anew();
        }
    }

    fn grant(&mut self, cx: &mut Context, waiter: &Waiter, mut votes: Lease) {
        let (token, ttl) = (votes.token, waiter.need().ttl);
        debug_assert!(self.held.is_none(), "a peer holds one name twice");
        votes.granted(cx.now());
        let held = Held {
            command: Some(waiter.command),
            votes,
            lease: waiter.lease,
            is_remote: waiter.term != ClaimTerm::Program,
            ends: (!ttl.is_zero()).then(|| cx.now() + ttl),
            renewals: Vec::new(),
            is_lost: false,
            is_finished: None,
            is_asking: false,
        };
        held.report_validity(cx, &self.name);
        let Inheritance { last_holder, is_incomplete, .. } = held.votes.inheritance;
        let (name, is_incomplete) = (Arc::clone(&self.name), is_incomplete == Some(true));
        cx.turn().reply(ClaimReply::Inherited {
            held: HeldName { name, token },
            last_holder,
            is_incomplete,
        });
        (self.held, self.failures) = (Some(held), 0);
        log(cx, LogLine(Severity::Info, "claim granted"), &self.name, token);
        reply(cx, waiter.command, Ok(token));
    }

    /// Begins an attempt if it is this peer's turn, and sends the requests of the attempt.
    fn request_votes(&mut self, cx: &mut Context, common: &mut Common) -> Option<Time> {
        if self.held.is_some() {
            return None;
        }
        let first = self.waiting.front()?;
        let is_try =
            std::mem::take(&mut self.is_new) && cx.own.seed_quorum() != SeedQuorum::Missing;
        if self.attempt.is_none() {
            let least = if is_try { 0 } else { self.ticket.turn(cx, first.ticket?)? };
            if cx.now() < self.paused_until {
                return Some(self.paused_until);
            }
            common.last_token =
                common.last_token.saturating_add(1).max(least).max(cx.wall().millis());
            let token = FencingToken(common.last_token);
            self.first_token.get_or_insert(token);
            let ends = cx.now() + attempt_time(cx, self.failures);
            self.attempt =
                Some(Attempt { lease: Lease::new(cx, token, is_try), ends, has_waited: false });
        }
        let Attempt { lease, ends, .. } = self.attempt.as_mut()?;
        Some(lease.request(cx, &self.name, first.need(), true).min(*ends))
    }

    /// Answers the renewals of a time to live, and renews the votes.
    fn renew_held(&mut self, cx: &mut Context) -> Option<Time> {
        let (now, held) = (cx.now(), self.held.as_mut()?);
        if held.is_lost {
            return Some(held.valid_until());
        }
        let token = held.votes.token;
        for renewal in std::mem::take(&mut held.renewals) {
            let need = Need { lease: Duration::ZERO, ttl: renewal.ttl, rest: Duration::ZERO };
            if held.votes.covers(now, need) {
                (held.ends, held.command, held.is_remote) = (Some(now + renewal.ttl), None, true);
                held.report_validity(cx, &self.name);
                reply(cx, renewal.command, Ok(token));
            } else if renewal.answer_by <= now {
                reply(cx, renewal.command, Err(ClaimError::NoQuorum));
            } else {
                held.renewals.push(renewal);
            }
        }
        let next = held.votes.request(cx, &self.name, held.need(now), !held.renewals.is_empty());
        let answers = held.renewals.iter().map(|renewal| renewal.answer_by);
        Some(answers.fold(next.min(held.valid_until()), Time::min))
    }
}

pub(super) fn reply(
    cx: &mut Context,
    request: RequestId,
    result: Result<FencingToken, ClaimError>,
) {
    cx.turn().reply(ClaimReply::Claimed { request, result });
}

fn log(cx: &mut Context, LogLine(severity, what): LogLine, name: &str, token: FencingToken) {
    cx.turn().note(severity, what, vec![("name", name.to_owned()), ("token", token.to_string())]);
}
