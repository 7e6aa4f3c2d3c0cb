//! This peer's claims of one name: the one that holds it, and those that wait.
//!
//! A waiting claim takes a ticket that is greater than all those that a quorum of seeds knows. The
//! first one stands in the seeds' lines. When a quorum has called it, it requests their votes.
//!
//! A free name needs neither ticket nor line. So a lone claim also tries for the votes at once, and
//! a seed grants that if nobody waits there.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::attempt::{ATTEMPT, Attempt, Readiness, Won, attempt_time};
use super::fetch::{self, Fetch};
use super::holder::{Held, HolderData, LocalWrites, Renewal};
use super::inheritance::VoteWithRecord;
use super::lease::Need;
use super::releases::Releases;
use super::ticket::{OwnTicket, Stance};
use super::to_program::{EXPIRED, GRANTED, LOST, LogLine, RELEASED, log, reply};
use super::to_seeds::{answer_time, send_to_all};
use crate::proto::base::address::Addr;
use crate::proto::base::planted::ClaimFlaw;
use crate::proto::base::time::Time;
use crate::proto::base::timers::earliest;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{
    ClaimError, ClaimReply, ClaimRequest, ClaimTerm, DataWait, HeldName, LastHolder, Work,
};
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LineState, MAX_TICKET, REPEAT, Report, Ticket, ToVoter,
};
use crate::proto::message::last_holders::NeededWrites;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::{Patience, PeerEvent};
use crate::proto::peer::membership::own_state::SeedQuorum;
use crate::proto::peer::order::grants::Inherited;

/// A failed candidate pauses for up to an attempt's time divided by this number. The pause is
/// random, so that candidates which have split the votes do not meet again.
const PAUSE_DIVISOR: u32 = 32;
/// Time that is added to a time to live, because a client counts from the arrival of the answer.
const DELIVERY: Duration = Duration::from_millis(25);
/// Longest time beyond its wait for which a claim stays behind candidates that have not given the
/// name to a program. It covers a hundred waiters that each keep the votes for a first grace
/// period.
const MAX_BEHIND_CANDIDATES: Duration = Duration::from_secs(30);
/// Least bound on the wait for writes. The replica is checked for them after the step that begins
/// the wait.
const MIN_DATA_WAIT: Duration = Duration::from_millis(1);
/// Maximum number of lost grants that are remembered. `lock` ends the command of each within its
/// lease.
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
    /// The earliest time at which this peer was a member, or its replica had writes. None before
    /// both.
    pub known_since: Option<Time>,
    /// The last grants that have ended against the will of their holders.
    pub lost: VecDeque<FencingToken>,
    /// A bug that a test has planted. A real peer has none.
    pub flaw: ClaimFlaw,
}

impl Common {
    /// A number for a request for a report.
    pub(crate) fn next_request(&mut self) -> u64 {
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
    /// How it waits for the writes of the last holders. None for an unordered claim, which does
    /// not.
    data: Option<DataWait>,
    /// Time up to which the command waits for the writes that are missing now, if it has such a
    /// bound.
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
    /// Whether the claim is *ordered*: its grant waits for the writes of the last holders.
    fn is_ordered(&self) -> bool {
        self.data.is_some()
    }

    /// Whether the claim accepts no incomplete grant.
    fn requires_data(&self) -> bool {
        self.data.is_some_and(|data| data.is_required)
    }

    /// The time that the votes have to cover before this claim is granted.
    fn need(&self) -> Need {
        let ttl = if let ClaimTerm::Ttl(ttl) = self.term { ttl + DELIVERY } else { Duration::ZERO };
        Need { lease: self.lease, ttl, rest: Duration::ZERO }
    }
}

/// This peer's claims of one name.
#[derive(Debug)]
pub(super) struct NameClaims {
    name: Arc<str>,
    held: Option<Held>,
    /// Oldest first.
    waiting: VecDeque<Waiter>,
    /// The number of the last request for its last ticket that each seed has answered.
    answered: BTreeMap<Addr, u64>,
    /// Time of the next such request.
    next_request: Time,
    ticket: OwnTicket,
    attempt: Option<Attempt>,
    fetch: Fetch,
    /// The token of the first attempt. Votes for this address with a smaller one are another
    /// process's.
    first_token: Option<FencingToken>,
    /// Number of failed attempts since the last grant.
    failures: u32,
    /// Time before which no attempt begins.
    paused_until: Time,
    /// Whether the first step is still to be taken, in which the first claim may try without being
    /// called.
    is_new: bool,
}

impl NameClaims {
    pub(crate) fn new(name: Arc<str>) -> Self {
        Self {
            name,
            held: None,
            waiting: VecDeque::new(),
            answered: BTreeMap::new(),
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

    /// The grant of the name, unless its loss was reported. Its time may be over all the same.
    pub(crate) fn held(&self) -> Option<&Held> {
        self.held.as_ref().filter(|held| !held.is_lost)
    }

    /// Whether a grant is not released yet. It may be lost.
    pub(crate) fn has_grant(&self) -> bool {
        self.held.is_some()
    }

    /// The time up to which the votes for this grant are valid. None once it is released.
    pub(crate) fn votes_valid_until(&self, token: FencingToken) -> Option<Time> {
        let votes = &self.held.as_ref()?.votes;
        (votes.token == token).then(|| votes.valid_until())
    }

    /// The token under which a claim waits for the writes of the last holders.
    #[cfg(feature = "http")]
    pub(crate) fn fetching(&self) -> Option<FencingToken> {
        self.fetch.running()
    }

    /// Number of claims that wait.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    // Commands. `advance` has to follow each.

    /// Adds a claim behind the others of this peer. It has no ticket yet, so a request for the
    /// seeds' last tickets is due at once.
    pub(crate) fn claim(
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

    /// Begins to give the grant with this token a new time to live, which `Held::renew` completes.
    /// Returns false if the grant is over.
    pub(crate) fn renew(
        &mut self,
        cx: &Context,
        command: RequestId,
        token: FencingToken,
        ttl: Duration,
    ) -> bool {
        let now = cx.now();
        if !self.is_valid(now, token) {
            return false;
        }
        let Some(held) = &mut self.held else { return false };

        // The command is answered once the seeds' votes are valid for the new time, so they are
        // renewed at once. The client counts from the arrival of that answer, hence `DELIVERY`.
        held.renewals.push(Renewal {
            command,
            ttl: ttl + DELIVERY,
            answer_by: now + answer_time(cx),
        });
        held.votes.hurry(now);
        true
    }

    /// Gives up the name if it was granted with this token.
    pub(crate) fn release(&mut self, cx: &mut Context, common: &mut Common, token: FencingToken) {
        if self.held.as_ref().is_some_and(|held| held.token() == token) {
            self.end_held(cx, common, RELEASED);
        }
    }

    /// Sets how the next holder sees the work of the claim with this token. The first decision
    /// holds.
    pub(crate) fn finish(&mut self, token: FencingToken, work: Work) {
        if let Some(held) = &mut self.held
            && held.token() == token
        {
            held.work.get_or_insert(work);
        }
    }

    /// Whether the claim with this token holds the name now.
    fn is_valid(&self, now: Time, token: FencingToken) -> bool {
        self.held().is_some_and(|held| held.token() == token && now < held.valid_until())
    }

    /// The state of the last holders' writes for the claim with this token. None unless that claim
    /// holds the name now.
    pub(crate) fn data(&self, now: Time, token: FencingToken) -> Option<&HolderData> {
        self.is_valid(now, token).then_some(&self.held.as_ref()?.data)
    }

    pub(crate) fn data_mut(&mut self, now: Time, token: FencingToken) -> Option<&mut HolderData> {
        self.is_valid(now, token).then_some(&mut self.held.as_mut()?.data)
    }

    /// Handles the end of a wait for the writes of the last holders.
    pub(crate) fn wait_ended(&mut self, now: Time, token: FencingToken, inherited: Inherited) {
        // A holder may have asked the members again after its grant.
        if let Some(held) = &mut self.held
            && held.token() == token
        {
            return held.data.answered(inherited);
        }

        // The waiter may stand aside by now. If it still has the votes, it can go on.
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
    pub(crate) fn has_command(&self, command: RequestId) -> bool {
        self.held.as_ref().is_some_and(|held| held.command == Some(command))
            || self.waiting.iter().any(|waiter| waiter.command == command)
    }

    /// Ends the claim of this command, granted or not. The next holder gets `work` as the state of
    /// its work. Without one, that is a plain release.
    pub(crate) fn cancel(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        command: RequestId,
        work: Option<Work>,
    ) {
        if let Some(held) = &mut self.held
            && held.command == Some(command)
        {
            held.work = held.work.or(work);
            self.end_held(cx, common, RELEASED);
        }
        self.refuse(cx, common, |waiter| {
            (waiter.command == command).then_some(ClaimError::Leaving)
        });
    }

    /// Takes the name from its holder, as an operator does.
    pub(crate) fn revoke(&mut self, cx: &mut Context, common: &mut Common) {
        match &mut self.held {
            // A client that follows its claim is given time to stop, so the name stays taken.
            Some(held) if held.is_remote && held.ends.is_none() => {
                held.report_end(cx, &self.name, LOST)
            }
            _ => self.end_held(cx, common, LOST),
        }
    }

    /// Ends all claims, because this peer leaves.
    pub(crate) fn leave(&mut self, cx: &mut Context, common: &mut Common) {
        self.refuse(cx, common, |_| Some(ClaimError::Leaving));
        self.give_up(cx, common, RELEASED);
    }

    /// Ends the claim against the will of its holder. The name stays taken if that is another
    /// process.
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

    /// Ends the grant of the name, if there is one: reports that to the program, and releases the
    /// votes at the seeds. `what` is the event for the log.
    fn end_held(&mut self, cx: &mut Context, common: &mut Common, what: LogLine) {
        let Some(mut held) = self.held.take() else { return };

        // Unless the holder has reported the state of its work, only its own release counts as
        // finished.
        let is_released = what == RELEASED && !held.is_lost;
        let work = held.work.unwrap_or(if is_released { Work::Finished } else { Work::Unfinished });

        // The grant is lost, unless its holder has released it or reported its work. The token of a
        // lost grant is remembered, so that later requests under it get that reason.
        let is_against_will = held.is_lost || (!is_released && held.work.is_none());
        if is_against_will {
            common.lost.push_front(held.token());
            common.lost.truncate(MAX_LOST);
        }

        held.report_end(cx, &self.name, what);
        held.data.stop_asking(cx, held.token());

        let mut release = held.release(work, &common.local);
        // Only tests plant this bug.
        if common.flaw == ClaimFlaw::ForgetsPast {
            release.needed = NeededWrites::default();
        }
        common.releases.release(cx, &self.name, &held.votes, Some(release));

        // The seeds' answers so far name this claim as the holder, and are outdated now.
        self.ticket.ask_anew();
    }

    /// Ends each waiting claim for which `reason` returns one.
    fn refuse(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        reason: impl Fn(&Waiter) -> Option<ClaimError>,
    ) {
        self.remove_waiters(cx, common, |cx, waiter| {
            let Some(error) = reason(waiter) else { return false };
            reply(cx, waiter.command, Err(error));
            true
        });
    }

    /// Calls `answers` for each waiting claim, and removes the claim if that returns true. The
    /// votes that a removed claim has requested are given back.
    fn remove_waiters(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        mut answers: impl FnMut(&mut Context, &Waiter) -> bool,
    ) {
        self.waiting.retain(|waiter| {
            if !answers(cx, waiter) {
                return true;
            }
            if let Some(attempt) = self.attempt.take_if(|attempt| attempt.command == waiter.command)
            {
                common.releases.release(cx, &self.name, &attempt.lease, None);
            }
            false
        });
    }

    // Messages of the seeds. `advance` has to follow each.

    /// Handles a seed's answer to a request for its last ticket.
    pub(crate) fn reported(&mut self, now: Time, common: &mut Common, seed: Addr, report: &Report) {
        common.last_ticket = common.last_ticket.max(report.last_ticket);
        let answered = self.answered.entry(seed).or_default();
        *answered = report.number.max(*answered);
        self.ticket.note_answer(now, seed);
    }

    /// Handles a seed's answer about this peer's place in its line.
    pub(crate) fn line_answered(
        &mut self,
        cx: &Context,
        seed: Addr,
        ticket: Ticket,
        state: LineState,
    ) {
        // A vote for an attempt of this peer names no rival, and ends with the attempt's release.
        let is_own = match state {
            LineState::Voted { by, token } | LineState::Candidate { by, token } => {
                by == cx.me() && self.first_token.is_some_and(|first| first <= token)
            }
            _ => false,
        };
        let state = if is_own { LineState::Opening } else { state };
        self.ticket.answered(cx.now(), seed, ticket, state);
    }

    /// Repeats the requests at once, because the seeds may answer differently now.
    pub(crate) fn ask_anew(&mut self, now: Time) {
        self.ticket.ask_anew();
        self.next_request = now;
    }

    /// Counts a seed's vote on a request for this name, which was `sent` at that time. The `token`
    /// shows whether it is for the holder, or for the waiter that is trying to win the name. Any
    /// other vote is outdated.
    pub(crate) fn voted(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        seed: Addr,
        token: FencingToken,
        sent: Time,
        vote: ClaimVote,
    ) {
        // The seed accepts no token below `least`, so the next attempt takes at least that one.
        if let ClaimVote::Low(least) = vote {
            common.last_token = common.last_token.max(least.saturating_sub(1));
        }

        if self.held().is_some_and(|held| held.token() == token) {
            self.count_holder_vote(cx, common, seed, sent, vote);
        } else if let Some(attempt) = &mut self.attempt
            && attempt.lease.token == token
        {
            // A seed may lose its disk right after its vote. So a quorum's votes count only once a
            // quorum has granted a later request too, which is sent at once.
            //
            // Each request that a quorum grants has such a successor. That ends with the grant, but
            // would go on without a pause while the winner waits for the last holders' writes. So
            // it then keeps the usual pace.
            let has_quorum_for_request = attempt.lease.count(cx, seed, sent, vote);
            if has_quorum_for_request && !attempt.awaits_writes() {
                attempt.lease.hurry(cx.now());
            }
            attempt.count_refusals(cx, self.failures);
        }
    }

    /// Counts a seed's vote on a renewal of the holder's lease. The vote may prolong the grant, or
    /// end it.
    fn count_holder_vote(
        &mut self,
        cx: &mut Context,
        common: &mut Common,
        seed: Addr,
        sent: Time,
        vote: ClaimVote,
    ) {
        let Some(held) = &mut self.held else { return };
        let valid_before = held.valid_until();

        // A seed that loses its disk copies the votes of the others, who may not have voted yet. So
        // a quorum's votes count only once a quorum has granted a later request too. A seed that
        // loses its disk after that finds the vote at the others. The later request is sent at once
        // if a command waits for a new time to live.
        let has_quorum_for_request = held.votes.count(cx, seed, sent, vote);
        if has_quorum_for_request && !held.renewals.is_empty() {
            held.votes.hurry(cx.now());
        }
        if held.valid_until() != valid_before {
            held.report_validity(cx, &self.name);
        }

        // Only seeds that have lost their votes can refuse a holder. Another claim may hold the
        // name already, so the holder's time is cut to almost nothing. `give_up` alone would not do
        // that: it keeps the grant of a holder in another process until that time is over. Only
        // tests plant the flaw.
        let is_refused = held.votes.refused_count() >= cx.quorum();
        if is_refused && common.flaw != ClaimFlaw::IgnoresRefusals {
            held.ends = Some(cx.now() + Duration::from_millis(1));
            held.report_validity(cx, &self.name);
            self.give_up(cx, common, LOST);
        }
    }

    /// Keeps a seed's record of the last holders, until a quorum has confirmed the candidate's
    /// votes.
    pub(crate) fn note_last_holders(&mut self, common: &Common, seed: Addr, vote: VoteWithRecord) {
        if let Some(attempt) = &mut self.attempt
            && attempt.lease.token == vote.token
            && !attempt.lease.was_valid()
        {
            let known_since = common.known_since.unwrap_or(vote.sent);
            attempt.records.add(seed, vote, known_since);
        }
    }

    /// Handles a seed that has refused a try.
    pub(crate) fn not_free(&mut self, cx: &Context, seed: Addr, token: FencingToken) {
        if let Some(attempt) = &mut self.attempt
            && attempt.lease.token == token
            && attempt.lease.is_try
        {
            attempt.lease.refuse(seed);
            attempt.count_refusals(cx, self.failures);
        }
    }

    // Progress.

    /// Takes all steps that are due for the claims of this name. It runs after each command,
    /// message and timer that concerns the name.
    ///
    /// Returns the time of the next step, or None if no claim is left.
    pub(crate) fn advance(&mut self, cx: &mut Context, common: &mut Common) -> Option<Time> {
        let now = cx.now();

        // A grant ends with its time to live, or with its votes if their renewals have failed.
        if let Some(held) = &self.held
            && held.valid_until() <= now
        {
            let is_expired = held.ends.is_some_and(|ends| ends <= now);
            self.end_held(cx, common, if is_expired { EXPIRED } else { LOST });
        }

        // The waiter that has requested the votes gets the name or gives them back. Then the claims
        // whose time is over are refused.
        self.await_writes(cx, common);
        self.end_attempt(cx, common);
        self.refuse_behind(cx, common);
        self.refuse_overdue(cx, common);

        // The wait for the writes of the last holders ends with the last claim that needs them.
        if !self.waiting.iter().any(Waiter::is_ordered) {
            self.fetch.reset(cx);
        }

        // Each of these sends its requests to the seeds, and returns when it is due again.
        let tickets_due = self.take_tickets(cx, common);
        let attempt_due = self.request_votes(cx, common);
        let renewal_due = self.held.as_mut().map(|held| held.renew(cx, &self.name));
        let line_due = self.stand_in_line(cx, common.flaw);

        earliest([tickets_due, attempt_due, renewal_due, line_due, self.next_deadline(now)])
    }

    /// Keeps this peer's place in each seed's line for this name, which is ordered by
    /// [tickets](Ticket). Returns when that is due again. `flaw` is a bug that only tests plant.
    fn stand_in_line(&mut self, cx: &mut Context, flaw: ClaimFlaw) -> Option<Time> {
        let now = cx.now();
        let next = self.next_waiter(now);
        let stance = match next {
            // The caller's wait for another holder is over, or was zero, but it still gets the name
            // if that is free. No `Attempt` runs yet, so the outcome depends on the seeds' answers
            // about their lines. `Hurried` makes this peer request those more often.
            Some(next) if next.wait_until <= now && self.attempt.is_none() => Stance::Hurried,
            Some(_) => Stance::InLine,
            // No claim can begin now, as while writes are fetched. So other peers may pass.
            None => Stance::Aside,
        };

        // If no claim can begin, the first one keeps its ticket for later. A first request for a
        // name that may be free skips the line for a moment unless a seed refuses it, which saves
        // messages.
        let waiter = next.or(self.waiting.front());
        let skips_line_until =
            self.attempt.as_ref().and_then(|attempt| attempt.skips_line_until(now));
        let ticket =
            if skips_line_until.is_some() { None } else { waiter.and_then(|waiter| waiter.ticket) };

        let update_due = self.ticket.update(cx, &self.name, ticket, stance, flaw);
        earliest([update_due, skips_line_until])
    }

    /// The next time at which a waiting claim reaches one of its limits, or may try again.
    fn next_deadline(&self, now: Time) -> Option<Time> {
        let limits = self.waiting.iter().flat_map(|waiter| {
            [waiter.wait_until, waiter.answer_by].into_iter().chain(waiter.data_until)
        });
        limits.chain(self.fetch.retry_at()).filter(|at| now < *at).min()
    }

    /// The claim that has requested the votes, or else the first one that does not stand aside.
    fn next_waiter(&self, now: Time) -> Option<&Waiter> {
        self.waiting.iter().find(|waiter| match &self.attempt {
            Some(attempt) => attempt.command == waiter.command,
            None => !self.fetch.holds_back(now, waiter.data),
        })
    }

    /// Refuses the claims that have waited as long as they may for writes of the last holders,
    /// which this replica lacks. They get `ClaimError::Behind`.
    fn refuse_behind(&mut self, cx: &mut Context, common: &mut Common) {
        let now = cx.now();
        let running_wait = self.fetch.running();
        let missing_after_wait = self.fetch.missing().cloned();

        // A claim may have its own limit for that wait. The limit counts from the moment at which
        // the claim lacks writes, and begins anew if it has lacked none in between.
        for waiter in &mut self.waiting {
            let lacks_writes =
                running_wait.is_some() || (waiter.requires_data() && missing_after_wait.is_some());
            waiter.data_until = match waiter.data.and_then(|data| data.limit) {
                Some(limit) if lacks_writes => {
                    Some(waiter.data_until.unwrap_or(now + limit.max(MIN_DATA_WAIT)))
                }
                _ => None,
            };
        }

        self.remove_waiters(cx, common, |cx, waiter| {
            let has_reached_bound = waiter.data_until.is_some_and(|until| until <= now);

            // The last wait has ended with writes still missing. A claim that requires them tries
            // again, but only until its time is over.
            let is_out_of_time = has_reached_bound || waiter.wait_until <= now;
            if let Some(missing) = &missing_after_wait
                && waiter.requires_data()
                && is_out_of_time
            {
                reply(cx, waiter.command, Err(ClaimError::Behind(missing.clone())));
                return true;
            }

            // While a wait runs, only the module `order` knows what is missing. So this event has
            // the refusal sent from there.
            if let Some(token) = running_wait
                && has_reached_bound
            {
                cx.report(PeerEvent::ClaimBehind { request: waiter.command, token });
                return true;
            }
            false
        });
    }

    /// Refuses the claims whose time is over, because another claim holds the name or the seeds do
    /// not answer.
    fn refuse_overdue(&mut self, cx: &mut Context, common: &mut Common) {
        let now = cx.now();

        // No program has the name while this peer fetches the last holders' writes, or while
        // another peer has votes but no grant yet. A refusal would be premature then. So the claims
        // get more time, in the second case up to a limit.
        let is_fetching = self.attempt.as_ref().is_some_and(Attempt::awaits_writes)
            || (self.fetch.running().is_some() && self.ticket.has_quorum(cx));
        if is_fetching || self.ticket.is_behind_candidate(cx) {
            for Waiter { answer_by, wait_until, .. } in &mut self.waiting {
                if is_fetching || now < *wait_until + MAX_BEHIND_CANDIDATES {
                    *answer_by = (now + answer_time(cx)).max(*answer_by);
                }
            }
        }

        // An obstacle is a certain reason why the name cannot be granted now.
        let obstacle = match &self.held {
            Some(_) => Some(ClaimError::Held { by: cx.me() }),
            // The attempt may still succeed.
            None if self.attempt.is_some() => None,
            None => self.ticket.obstacle(cx),
        };

        // Seeds that have no room for the name end a claim at once. A holder ends it when the
        // claim's wait is over. Otherwise the claim goes on until the seeds should have answered.
        let timeout_error = self.ticket.refusal(cx);
        self.refuse(cx, common, |waiter| match &obstacle {
            Some(ClaimError::Full) => obstacle.clone(),
            Some(_) if waiter.wait_until <= now => obstacle.clone(),
            _ => (waiter.answer_by <= now).then(|| timeout_error.clone()),
        });
    }

    /// Gives each new claim a [ticket](Ticket). The ticket has to be greater than those of all
    /// earlier waiters, so this peer first requests the greatest ticket that each seed knows, and
    /// waits for a quorum.
    ///
    /// Returns when that request is repeated, or None if all claims have tickets.
    fn take_tickets(&mut self, cx: &mut Context, common: &mut Common) -> Option<Time> {
        for (claims_ahead, waiter) in self.waiting.iter_mut().enumerate() {
            if waiter.ticket.is_some() {
                continue;
            }

            // Only the answers to a request that was sent after the claim's start count.
            let seeds = cx.config.network.seeds().iter();
            let answers =
                seeds.filter(|seed| self.answered.get(seed) >= Some(&waiter.request)).count();
            if answers < cx.quorum() {
                if self.next_request <= cx.now() {
                    self.next_request = cx.now() + REPEAT;
                    let name = Arc::clone(&self.name);
                    let number = common.next_request();
                    send_to_all(cx, &ToVoter::Read { name, number, watches: false });
                }
                return Some(self.next_request);
            }

            // The wall clock orders the claims that have begun while no seed was reached.
            common.last_ticket = common.last_ticket.saturating_add(1).max(waiter.began.micros());
            let mut ticket = common.last_ticket.min(MAX_TICKET);
            // Only tests plant this bug.
            if common.flaw == ClaimFlaw::JumpsTheLine {
                ticket = 1;
            }
            waiter.ticket = Some(ticket);

            // Only this peer's first claim enters the queues. The other tickets are merely made
            // known to the seeds, so that later waiters at other peers take greater ones.
            if claims_ahead > 0 {
                let name = Arc::clone(&self.name);
                send_to_all(cx, &ToVoter::Wait { name, ticket, stands: false });
            }
        }
        None
    }

    /// Finds out whether this peer has the writes of the name's last holders, once a waiter has won
    /// the seeds' votes. Every grant waits for that outcome (`awaits_writes`), which is known at
    /// once or passed to `wait_ended`. Only an [ordered](Waiter::is_ordered) claim also waits for
    /// the missing ones to arrive.
    fn await_writes(&mut self, cx: &mut Context, common: &Common) {
        // The claim's settings for the wait for missing writes. None for an unordered claim.
        let data = self.next_waiter(cx.now()).and_then(|waiter| waiter.data);
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.awaits_writes()) else {
            return;
        };

        // The attempt to win the name must not time out during this wait, so its end is put off.
        attempt.ends = cx.now() + attempt_time(cx, self.failures);
        if attempt.won.is_some() {
            return;
        }

        // The name was won just now. The seeds' records show which writes are needed
        // (`inheritance`). `inherited` shows which of them are here, and is None until that is
        // known.
        let inheritance = attempt.records.combine(cx, attempt.lease.granted_count());
        let held = HeldName { name: Arc::clone(&self.name), token: attempt.lease.token };
        let mut inherited = None;
        let mut grace_ends = None;
        if inheritance.needs_nothing() {
            inherited = Some(Inherited::default());
        } else if let Some(completed) = self.fetch.completed(&inheritance) {
            // The waiter has given earlier votes back, and has fetched these writes since.
            inherited = Some(completed.clone());
        } else if let Some(data) = data
            && (data.is_required || !cx.config.delivery_wait.is_zero())
        {
            // A `delivery_wait` of zero turns waiting off. But a claim that requires the writes is
            // never granted without them, so it fetches them even then.
            //
            // Missing writes may take long, and the votes block all other waiters meanwhile. So
            // this waiter keeps the votes only for a grace period (see `Fetch`), and then gives
            // them back while the fetch goes on. The other branches wait for no writes, and need no
            // such limit.
            let end = self.fetch.begin(cx, held, &inheritance, data, common.is_synced);
            // Only tests plant this bug.
            grace_ends = (common.flaw != ClaimFlaw::BlocksTheLine).then_some(end);
        } else {
            // A claim that does not wait for missing writes still has to know what it lacks, and
            // what the holder after it needs.
            fetch::request(cx, held, &inheritance, Patience::None);
        }
        attempt.won = Some(Won { inheritance, inherited, grace_ends });
    }

    /// Grants a waiter the name, or withdraws its request for the votes, if it is time for either.
    fn end_attempt(&mut self, cx: &mut Context, common: &mut Common) {
        let now = cx.now();
        let Some(attempt) = &self.attempt else { return };
        let Some(waiter) = self.next_waiter(now) else { return };

        // A grant needs the end of the wait for the last holders' writes, and votes that leave the
        // holder enough time. Only tests plant the flaw.
        let readiness = attempt.readiness(now, waiter.requires_data());
        let has_enough_time = attempt.lease.covers(now, waiter.need())
            || (common.flaw == ClaimFlaw::GrantsLate && now < attempt.lease.valid_until());
        if readiness == Readiness::CanBegin && has_enough_time {
            return self.grant(cx, common);
        }

        // A try (see `Attempt`) may remain without an answer, so it gives way to a usual attempt
        // once a quorum has called this waiter.
        let is_needless_try = attempt.lease.is_try
            && waiter
                .ticket
                .is_some_and(|ticket| self.ticket.least_token_if_called(cx, ticket).is_some());
        // A waiter that still lacks writes lets other waiters pass.
        let stands_aside = readiness == Readiness::StandsAside;
        let withdraws = stands_aside || attempt.has_failed(cx) || is_needless_try;
        if !withdraws {
            return;
        }

        // The votes are given back without a holder's release, so the seeds' records of the last
        // holders stay as they are.
        let Some(Attempt { lease, .. }) = self.attempt.take() else { return };
        common.releases.release(cx, &self.name, &lease, None);

        // After a try, the waiter just waits for its call. Any other attempt has used its call up.
        if lease.is_try {
            return;
        }
        self.ticket.ask_anew();

        // A random pause keeps candidates from splitting the votes again.
        if !stands_aside {
            let pause = ATTEMPT.after(self.failures) / PAUSE_DIVISOR;
            self.paused_until = now + cx.rng.random_range(Duration::ZERO..pause);
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// Gives the name to the waiter that has the votes. If its claim is
    /// [ordered](Waiter::is_ordered), it has also waited for the writes of the last holders. The
    /// waiter becomes the holder, and its program gets the fencing token.
    fn grant(&mut self, cx: &mut Context, common: &Common) {
        let Some(Attempt { command, lease: mut votes, won, .. }) = self.attempt.take() else {
            return;
        };
        let place = self.waiting.iter().position(|waiter| waiter.command == command);
        let Some(waiter) = place.and_then(|place| self.waiting.remove(place)) else {
            return debug_assert!(false, "a name is granted before it is won");
        };
        let Some(Won { mut inheritance, inherited: Some(inherited), .. }) = won else {
            return debug_assert!(false, "a name is granted before it is won");
        };
        debug_assert!(self.held.is_none(), "a peer holds one name twice");

        // The wait may have given up a write that the last holder's peer had not confirmed. That
        // write may still take effect, so the program is warned as after a lost holder.
        if inherited.has_left_write_behind {
            inheritance.last_holder = LastHolder::Lost;
        }
        let last_holder = inheritance.last_holder;

        // Only the program of an ordered claim learns which of those writes are here (`past`), and
        // only its grant is logged if it is incomplete. It is so if known writes have not arrived
        // (`lacks`), or if a member that may have further ones has not answered.
        let is_ordered = waiter.is_ordered();
        let is_incomplete = inherited.missing().is_some();
        let past = if is_ordered { inherited.had.clone() } else { VersionVector::new() };
        if is_ordered {
            // `fetch` tracks the wait for those writes, which is over. An unordered claim leaves it
            // alone, because it may have passed an ordered one that still waits.
            self.fetch.reset(cx);
            if is_incomplete {
                cx.report(PeerEvent::GrantIncomplete { lacks_writes: !inherited.lacks.is_empty() });
            }
        }

        votes.granted(cx.now());
        let token = votes.token;
        let ttl = waiter.need().ttl;
        let is_remote = waiter.term != ClaimTerm::Program;
        let mut held = Held {
            command: Some(command),
            votes,
            lease: waiter.lease,
            is_remote,
            ends: (!ttl.is_zero()).then(|| cx.now() + ttl),
            renewals: Vec::new(),
            is_lost: false,
            work: None,
            accepted_before: common.local.accepted.clone(),
            data: HolderData::new(inheritance, inherited, is_ordered),
        };

        // Only the members can show which writes a crashed holder has left. A holder that has not
        // waited for their answers asks them now. Otherwise its release would leave that task to
        // the next holder, and holders that never wait would pass it on for ever.
        let name = HeldName { name: Arc::clone(&self.name), token };
        if !is_ordered || cx.config.delivery_wait.is_zero() {
            held.data.ask_unasked(cx, &name);
        }

        // The program gets the validity and the last holder just before the grant itself.
        held.report_validity(cx, &self.name);
        cx.turn().reply(ClaimReply::Inherited { held: name, last_holder, is_incomplete, past });
        self.held = Some(held);
        self.failures = 0;
        log(cx, GRANTED, &self.name, token);
        reply(cx, command, Ok(token));
    }

    /// Begins an attempt to get the seeds' votes when it is this peer's turn, and sends the
    /// requests of that attempt. Returns the time of its next step, if there is one.
    fn request_votes(&mut self, cx: &mut Context, common: &mut Common) -> Option<Time> {
        if self.held.is_some() {
            return None;
        }

        // The name may be free. So the first claim tries once for the votes, without waiting for
        // its turn in the seeds' queues.
        let is_first_step = std::mem::take(&mut self.is_new);
        let is_try = is_first_step && cx.own.seed_quorum() != SeedQuorum::Missing;

        let next = self.next_waiter(cx.now())?;
        let command = next.command;
        let need = next.need();
        if self.attempt.is_none() {
            // Any other attempt waits until a quorum has called its ticket. The call names the
            // least token that those seeds accept.
            let least =
                if is_try { 0 } else { self.ticket.least_token_if_called(cx, next.ticket?)? };

            // A failed attempt is followed by a random pause, so that rivals do not split the votes
            // again.
            if cx.now() < self.paused_until {
                return Some(self.paused_until);
            }

            // Fencing tokens have to rise. The wall clock keeps them rising even if the seeds have
            // lost their votes.
            common.last_token =
                common.last_token.saturating_add(1).max(least).max(cx.wall().millis());
            let token = FencingToken(common.last_token);
            self.first_token.get_or_insert(token);
            self.attempt = Some(Attempt::new(cx, command, token, is_try, self.failures));
        }

        Some(self.attempt.as_mut()?.request(cx, &self.name, need))
    }
}
