//! This peer's claims of one name: the one that holds it, and those that wait.
//!
//! A waiting claim takes a ticket that is greater than all those that a quorum of seeds knows. The
//! first one stands in the seeds' lines. When a quorum has called it, it requests their votes.
//!
//! A free name needs neither ticket nor line. So a lone claim also tries for the votes at once, and a seed
//! grants that if nobody waits there.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::fetch::{self, Fetch};
use super::holder::{Held, HolderData, LocalWrites, Renewal};
use super::inheritance::{Inheritance, Records};
use super::lease::{Lease, Need};
use super::releases::Releases;
use super::ticket::{OwnTicket, Stance};
use super::to_program::{EXPIRED, GRANTED, LOST, LogLine, RELEASED, log, reply};
use super::to_seeds::{answer_time, send_to_all};
use crate::proto::base::address::Addr;
use crate::proto::base::planted::ClaimFlaw;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{
    ClaimError, ClaimReply, ClaimRequest, ClaimTerm, DataWait, HeldName, LastHolder, Work,
};
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LineState, MAX_TICKET, REPEAT, Report, Ticket, ToVoter,
};
use crate::proto::message::last_holders::{Gap, LastHolders, NeededWrites};
use crate::proto::peer::context::Context;
use crate::proto::peer::event::{Patience, PeerEvent};
use crate::proto::peer::membership::own_state::SeedQuorum;
use crate::proto::peer::order::grants::Inherited;

/// First and greatest time that a candidate keeps its votes without a grant. It doubles with each
/// failure, for slow links and disks.
const ATTEMPT: Backoff =
    Backoff { first: Duration::from_millis(700), longest: Duration::from_secs(8) };
/// Share of that time for which a candidate waits for the remaining seeds, once a quorum has answered
/// and too few have granted the name. Those seeds may be down.
const SPLIT_SHARE: u32 = 8;
/// Share of that time up to which a failed candidate pauses. The pause is random, because seeds
/// without lines call all waiters at once.
const PAUSE_SHARE: u32 = 32;
/// Time that is added to a time to live, because a client counts from the arrival of the answer.
const DELIVERY: Duration = Duration::from_millis(25);
/// Longest time beyond its wait for which a claim stays behind candidates that have not given the name to a program. It
/// covers a hundred waiters that each keep the votes for a first grace period.
const MAX_BEHIND_CANDIDATES: Duration = Duration::from_secs(30);
/// Time for which a try that no seed has refused does without the line. It covers a write to the seeds' disks.
const TRY_ALONE: Duration = Duration::from_millis(20);
/// Least bound on the wait for writes. The replica is checked for them after the step that begins the wait.
const MIN_DATA_WAIT: Duration = Duration::from_millis(1);
/// Maximum number of lost grants that are remembered. `lock` ends the command of each within its lease.
const MAX_LOST: usize = 4_096;

/// The state that the claims of all names share.
#[derive(Debug, Default)]
pub(super) struct Common {
    /// The greatest token that this peer has used or received.
    last_token: u64,
    last_ticket: Ticket,
    last_request: u64,
    pub releases: Releases,
    pub local: LocalWrites,
    /// Whether this peer's replica has had the data of the network since its start.
    pub is_synced: bool,
    /// The earliest time at which this peer was a member, or its replica had writes. None before both.
    pub known_since: Option<Time>,
    /// The last grants that have ended against the will of their holders.
    pub lost: VecDeque<FencingToken>,
    pub flaw: ClaimFlaw,
}

impl Common {
    /// A number for a request for a report.
    pub fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }
}

/// A claim that is not granted yet.
#[derive(Debug)]
struct Waiter {
    command: RequestId,
    lease: Duration,
    term: ClaimTerm,
    /// None if it does without the order.
    data: Option<DataWait>,
    /// Time up to which the command waits for the writes that are missing now, if it has such a bound.
    data_until: Option<Time>,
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

/// The votes that one waiter has requested.
#[derive(Debug)]
struct Attempt {
    command: RequestId,
    lease: Lease,
    /// Time at which the candidate withdraws.
    ends: Time,
    /// Time up to which it needs no place in the line, unless a seed refuses it.
    alone_until: Time,
    records: Records,
    /// Set once a quorum has confirmed the votes.
    won: Option<Won>,
}

/// The state of a waiter that has the votes.
#[derive(Debug)]
struct Won {
    inheritance: Inheritance,
    /// None while the wait for the writes of the last holders goes on.
    inherited: Option<Inherited>,
    /// Time at which the waiter stands aside, if that wait still goes on.
    grace_ends: Option<Time>,
}

impl Attempt {
    /// Whether the name is won, and the wait for the writes of the last holders has not ended.
    fn awaits_writes(&self) -> bool {
        self.lease.was_valid() && self.won.as_ref().is_none_or(|won| won.inherited.is_none())
    }

    /// The time up to which this attempt needs no place in the line, if that is still to come.
    fn alone_until(&self, now: Time) -> Option<Time> {
        let (_, refused) = self.lease.counts();
        (refused == 0 && now < self.alone_until).then_some(self.alone_until)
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
    ATTEMPT.after(failures) + 2 * cx.quorum_allowance()
}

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
    fetch: Fetch,
    /// The token of the first attempt. Votes for this address with a smaller one are another process's.
    first_token: Option<FencingToken>,
    /// Number of failed attempts since the last grant.
    failures: u32,
    /// Time before which no attempt begins.
    paused_until: Time,
    /// Whether the first step is still to be taken, in which the first claim may try without being called.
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
            fetch: Fetch::default(),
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

    /// The time up to which the votes for this grant are valid. None once it is released.
    pub fn votes_valid_until(&self, token: FencingToken) -> Option<Time> {
        let votes = &self.held.as_ref()?.votes;
        (votes.token == token).then(|| votes.valid_until())
    }

    /// The token under which a claim waits for the writes of the last holders.
    #[cfg(feature = "http")]
    pub fn fetching(&self) -> Option<FencingToken> {
        self.fetch.running()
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
        data: Option<DataWait>,
    ) {
        self.waiting.push_back(Waiter {
            command,
            lease,
            term,
            data,
            data_until: None,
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
        let (true, Some(held)) = (self.is_valid(now, token), &mut self.held) else { return false };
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
    pub fn finish(&mut self, token: FencingToken, work: Work) {
        if let Some(held) = self.held.as_mut().filter(|held| held.votes.token == token) {
            held.work.get_or_insert(work);
        }
    }

    /// Whether the claim with this token holds the name now.
    fn is_valid(&self, now: Time, token: FencingToken) -> bool {
        self.held().is_some_and(|(held, until)| held == token && now < until)
    }

    /// The state of the last holders' writes for the claim with this token. None unless that claim holds the name now.
    pub fn data(&self, now: Time, token: FencingToken) -> Option<&HolderData> {
        self.is_valid(now, token).then_some(&self.held.as_ref()?.data)
    }

    pub fn data_mut(&mut self, now: Time, token: FencingToken) -> Option<&mut HolderData> {
        self.is_valid(now, token).then_some(&mut self.held.as_mut()?.data)
    }

    /// Handles the end of a wait for the writes of the last holders.
    pub fn wait_ended(&mut self, now: Time, token: FencingToken, inherited: Inherited) {
        if let Some(held) = self.held.as_mut().filter(|held| held.votes.token == token) {
            return held.data.answered(inherited);
        }
        self.fetch.end(now, token, &inherited);
        if let Some(Attempt { lease, won: Some(won), .. }) = &mut self.attempt
            && lease.token == token
        {
            won.inherited = Some(inherited);
            // The votes may no longer cover the time to live.
            lease.hurry(now);
        }
    }

    /// Whether this command holds the name or waits for it.
    pub fn has_command(&self, command: RequestId) -> bool {
        self.held.as_ref().is_some_and(|held| held.command == Some(command))
            || self.waiting.iter().any(|waiter| waiter.command == command)
    }

    /// Ends the claim of this command. `work` is what the next holder is told, unless that is a release.
    pub fn cancel(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        command: RequestId,
        work: Option<Work>,
    ) {
        if let Some(held) = self.held.as_mut().filter(|held| held.command == Some(command)) {
            held.work = held.work.or(work);
            self.end_held(cx, common, RELEASED);
        }
        self.refuse(cx, common, |waiter| {
            (waiter.command == command).then_some(ClaimError::Leaving)
        });
    }

    /// Takes the name from its holder. A client that follows its claim is given time to stop. Unless `is_forced`, the
    /// request may be the holder's own, and so counts as a release.
    pub fn revoke(&mut self, cx: &mut Context, common: &mut Common, is_forced: bool) {
        match &mut self.held {
            Some(held) if held.is_remote && held.ends.is_none() => {
                held.report_end(cx, &self.name, LOST)
            }
            _ => self.end_held(cx, common, if is_forced { LOST } else { RELEASED }),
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
                held.work.get_or_insert(Work::Unfinished);
                self.end_held(cx, common, what);
            }
            None => {}
        }
    }

    fn end_held(&mut self, cx: &mut Context, common: &mut Common, what: LogLine) {
        if let Some(mut held) = self.held.take() {
            let is_released = what == RELEASED && !held.is_lost;
            let work =
                held.work.unwrap_or(if is_released { Work::Finished } else { Work::Unfinished });
            if held.is_lost || !is_released && held.work.is_none() {
                common.lost.push_front(held.votes.token);
                common.lost.truncate(MAX_LOST);
            }
            held.report_end(cx, &self.name, what);
            held.data.stop_asking(cx, held.votes.token);
            let mut release = held.release(work, &common.local);
            if common.flaw == ClaimFlaw::ForgetsPast {
                release.needed = NeededWrites::default();
            }
            common.releases.release(cx, &self.name, &held.votes, Some(release));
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
        self.remove_waiters(cx, common, |cx, waiter| {
            reason(waiter).map(|error| reply(cx, waiter.command, Err(error))).is_some()
        });
    }

    /// Removes each waiting claim that `answers` has answered.
    fn remove_waiters(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        mut answers: impl FnMut(&mut Context, &Waiter) -> bool,
    ) {
        self.waiting.retain(|waiter| {
            let is_answered = answers(cx, waiter);
            if let Some(attempt) =
                self.attempt.take_if(|attempt| is_answered && attempt.command == waiter.command)
            {
                common.releases.release(cx, &self.name, &attempt.lease, None);
            }
            !is_answered
        });
    }

    // Messages of the seeds. `advance` has to follow each.

    pub fn reported(&mut self, now: Time, common: &mut Common, seed: Addr, report: &Report) {
        common.last_ticket = common.last_ticket.max(report.last_ticket);
        let answered = self.answered.entry(seed).or_default();
        *answered = report.number.max(*answered);
        self.ticket.note_answer(now, seed);
    }

    pub fn line_answered(&mut self, cx: &Context, seed: Addr, ticket: Ticket, state: LineState) {
        // A vote for an attempt of this peer names no rival, and ends with the attempt's release.
        let is_own = matches!(state, LineState::Voted { by, token } | LineState::Candidate { by, token }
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

    /// Notes what a seed has sent with its vote on the request that was `sent` at that time.
    pub fn note_last_holders(
        &mut self,
        common: &Common,
        seed: Addr,
        (token, sent): (FencingToken, Time),
        (last, gap): (LastHolders, Option<Gap>),
    ) {
        let is_open =
            |attempt: &&mut Attempt| attempt.lease.token == token && !attempt.lease.was_valid();
        if let Some(attempt) = self.attempt.as_mut().filter(is_open) {
            attempt.records.add(seed, last, gap, sent, common.known_since.unwrap_or(sent));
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
        self.await_writes(cx, common);
        self.end_attempt(cx, common);
        self.refuse_behind(cx, common);
        self.refuse_overdue(cx, common);
        if self.waiting.iter().all(|waiter| waiter.data.is_none()) {
            self.fetch.reset(cx);
        }
        let tickets = self.take_tickets(cx, common);
        let attempt = self.request_votes(cx, common);
        let held = self.held.as_mut().map(|held| held.renew(cx, &self.name));
        let (next, stance) = match self.next_waiter(now) {
            Some(next) if next.wait_until <= now && self.attempt.is_none() => {
                (Some(next), Stance::Hurried)
            }
            Some(next) => (Some(next), Stance::InLine),
            None => (self.waiting.front(), Stance::Aside),
        };
        let alone_until = self.attempt.as_ref().and_then(|attempt| attempt.alone_until(now));
        let next_ticket =
            if alone_until.is_some() { None } else { next.and_then(|next| next.ticket) };
        let ticket = self.ticket.update(cx, &self.name, next_ticket, stance, common.flaw);
        let deadlines = self.waiting.iter().flat_map(|waiter| {
            [waiter.wait_until, waiter.answer_by].into_iter().chain(waiter.data_until)
        });
        let deadlines = deadlines.chain(self.fetch.retry_at()).filter(|at| now < *at);
        [tickets, attempt, held, ticket, alone_until].into_iter().flatten().chain(deadlines).min()
    }

    /// The claim that has requested the votes, or else the first one that does not stand aside.
    fn next_waiter(&self, now: Time) -> Option<&Waiter> {
        self.waiting.iter().find(|waiter| match &self.attempt {
            Some(attempt) => attempt.command == waiter.command,
            None => !self.fetch.holds_back(now, waiter.data),
        })
    }

    /// Ends the claims that wait no longer for missing writes.
    fn refuse_behind(&mut self, cx: &mut Context, common: &mut Common) {
        let (now, running, in_vain) =
            (cx.now(), self.fetch.running(), self.fetch.missing().cloned());
        for Waiter { data, data_until, .. } in &mut self.waiting {
            let lacks_writes =
                |data: &DataWait| running.is_some() || data.is_required && in_vain.is_some();
            let limit = data.filter(lacks_writes).and_then(|data| data.limit);
            *data_until = limit.map(|limit| data_until.unwrap_or(now + limit.max(MIN_DATA_WAIT)));
        }
        self.remove_waiters(
            cx,
            common,
            |cx, Waiter { command, data, data_until, wait_until, .. }| {
                let is_over = data_until.is_some_and(|until| until <= now);
                let is_required = data.is_some_and(|data| data.is_required);
                match (&in_vain, running) {
                    (Some(missing), _) if is_required && (is_over || *wait_until <= now) => {
                        reply(cx, *command, Err(ClaimError::Behind(missing.clone())));
                    }
                    (_, Some(token)) if is_over => {
                        cx.report(PeerEvent::ClaimBehind { request: *command, token })
                    }
                    _ => return false,
                }
                true
            },
        );
    }

    fn refuse_overdue(&mut self, cx: &mut Context, common: &mut Common) {
        let now = cx.now();
        // No program has the name yet in these cases, so the claims go on beyond their wait.
        let is_fetching = self.attempt.as_ref().is_some_and(Attempt::awaits_writes)
            || self.fetch.running().is_some() && self.ticket.has_quorum(cx);
        if is_fetching || self.ticket.is_behind_candidate(cx) {
            for Waiter { answer_by, wait_until, .. } in &mut self.waiting {
                if is_fetching || now < *wait_until + MAX_BEHIND_CANDIDATES {
                    *answer_by = (now + answer_time(cx)).max(*answer_by);
                }
            }
        }
        let obstacle = match &self.held {
            Some(_) => Some(ClaimError::Held { by: cx.me() }),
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

    /// Requests the writes of the last holders once the name is won, and keeps the votes meanwhile.
    fn await_writes(&mut self, cx: &mut Context, common: &Common) {
        let data = self.next_waiter(cx.now()).and_then(|waiter| waiter.data);
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.awaits_writes()) else {
            return;
        };
        attempt.ends = cx.now() + attempt_time(cx, self.failures);
        if attempt.won.is_some() {
            return;
        }
        let inheritance = attempt.records.combine(cx, attempt.lease.counts().0);
        let held = HeldName { name: Arc::clone(&self.name), token: attempt.lease.token };
        let (mut inherited, mut grace_ends) = (None, None);
        match (data, self.fetch.completed(&inheritance)) {
            _ if inheritance.needs_nothing() => inherited = Some(Inherited::default()),
            (_, Some(completed)) => inherited = Some(completed.clone()),
            (Some(data), _) if data.is_required || !cx.config.delivery_wait.is_zero() => {
                let end = self.fetch.begin(cx, held, &inheritance, data, common.is_synced);
                grace_ends = (common.flaw != ClaimFlaw::BlocksTheLine).then_some(end);
            }
            _ => fetch::request(cx, held, &inheritance, Patience::None),
        }
        attempt.won = Some(Won { inheritance, inherited, grace_ends });
    }

    /// Grants a waiter the name, or withdraws its attempt, if it is time for either.
    fn end_attempt(&mut self, cx: &mut Context, common: &mut Common) {
        let now = cx.now();
        let (Some(attempt), Some(waiter)) = (&self.attempt, self.next_waiter(now)) else { return };
        let is_hasty = common.flaw == ClaimFlaw::GrantsLate && now < attempt.lease.valid_until();
        let is_required = waiter.data.is_some_and(|data| data.is_required);
        let (can_begin, stands_aside) = match &attempt.won {
            Some(Won { inherited: Some(inherited), .. }) => {
                let is_refused = is_required && inherited.missing().is_some();
                (!is_refused, is_refused)
            }
            Some(Won { grace_ends, .. }) => (false, grace_ends.is_some_and(|end| end <= now)),
            None => (false, false),
        };
        if can_begin && (attempt.lease.covers(now, waiter.need()) || is_hasty) {
            return self.grant(cx, common);
        }
        let has_failed = attempt.ends <= now
            || attempt.lease.is_outdated(cx)
            || attempt.lease.has_lapsed(now)
            // Seeds of earlier releases do not answer a try.
            || attempt.lease.is_try && waiter.ticket.is_some_and(|ticket| self.ticket.turn(cx, ticket).is_some());
        let Some(Attempt { lease, .. }) = self.attempt.take_if(|_| stands_aside || has_failed)
        else {
            return;
        };
        // The seeds' records stay as they are, so the next holder inherits what this one would have.
        common.releases.release(cx, &self.name, &lease, None);
        if lease.is_try {
            return;
        }
        self.ticket.ask_anew();
        if !stands_aside {
            let pause = ATTEMPT.after(self.failures) / PAUSE_SHARE;
            self.paused_until = now + cx.rng.random_range(Duration::ZERO..pause);
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// Gives the name to the waiter that has won it.
    fn grant(&mut self, cx: &mut Context, common: &Common) {
        let Some(Attempt { command, lease: mut votes, won, .. }) = self.attempt.take() else {
            return;
        };
        let place = self.waiting.iter().position(|waiter| waiter.command == command);
        let waiter = place.and_then(|place| self.waiting.remove(place));
        let (Some(waiter), Some(Won { mut inheritance, inherited: Some(inherited), .. })) =
            (waiter, won)
        else {
            return debug_assert!(false, "a name is granted before it is won");
        };
        debug_assert!(self.held.is_none(), "a peer holds one name twice");
        let (token, ttl, is_ordered) = (votes.token, waiter.need().ttl, waiter.data.is_some());
        if inherited.has_left_write_behind {
            inheritance.last_holder = LastHolder::Lost;
        }
        let (last_holder, is_incomplete) = (inheritance.last_holder, inherited.missing().is_some());
        if is_ordered {
            self.fetch.reset(cx);
            if is_incomplete {
                cx.report(PeerEvent::GrantIncomplete { lacks_writes: !inherited.lacks.is_empty() });
            }
        }
        votes.granted(cx.now());
        let past = if is_ordered { inherited.had.clone() } else { VersionVector::new() };
        let mut held = Held {
            command: Some(command),
            votes,
            lease: waiter.lease,
            is_remote: waiter.term != ClaimTerm::Program,
            ends: (!ttl.is_zero()).then(|| cx.now() + ttl),
            renewals: Vec::new(),
            is_lost: false,
            work: None,
            accepted_before: common.local.accepted.clone(),
            data: HolderData::new(inheritance, inherited, is_ordered),
        };
        let name = HeldName { name: Arc::clone(&self.name), token };
        if !is_ordered || cx.config.delivery_wait.is_zero() {
            // Otherwise holders that never wait would pass the same question on for ever.
            held.data.ask_unasked(cx, &name);
        }
        held.report_validity(cx, &self.name);
        cx.turn().reply(ClaimReply::Inherited { held: name, last_holder, is_incomplete, past });
        (self.held, self.failures) = (Some(held), 0);
        log(cx, GRANTED, &self.name, token);
        reply(cx, command, Ok(token));
    }

    /// Begins an attempt if the seeds have called this peer, and sends the requests of the attempt.
    fn request_votes(&mut self, cx: &mut Context, common: &mut Common) -> Option<Time> {
        if self.held.is_some() {
            return None;
        }
        let is_try =
            std::mem::take(&mut self.is_new) && cx.own.seed_quorum() != SeedQuorum::Missing;
        let next = self.next_waiter(cx.now())?;
        let (command, ticket, need) = (next.command, next.ticket, next.need());
        if self.attempt.is_none() {
            let least = if is_try { 0 } else { self.ticket.turn(cx, ticket?)? };
            if cx.now() < self.paused_until {
                return Some(self.paused_until);
            }
            common.last_token =
                common.last_token.saturating_add(1).max(least).max(cx.wall().millis());
            let token = FencingToken(common.last_token);
            self.first_token.get_or_insert(token);
            let (lease, ends) =
                (Lease::new(cx, token, is_try), cx.now() + attempt_time(cx, self.failures));
            let alone_until = cx.now() + if is_try { TRY_ALONE } else { Duration::ZERO };
            let records = Records::default();
            self.attempt = Some(Attempt { command, lease, ends, alone_until, records, won: None });
        }
        let Attempt { lease, ends, won, .. } = self.attempt.as_mut()?;
        let grace_ends =
            won.as_ref().filter(|won| won.inherited.is_none()).and_then(|won| won.grace_ends);
        Some(
            grace_ends
                .into_iter()
                .fold(lease.request(cx, &self.name, need, true).min(*ends), Time::min),
        )
    }
}
