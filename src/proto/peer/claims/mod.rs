//! The locks that this peer holds, waits for or looks up (docs/design/claims.md).
//!
//! The [grant](holder::Held) of a [claim](PeerClaims) needs two things. The votes of a quorum of
//! seeds exclude a second holder, because each seed votes for one holder at a time and any two
//! quorums overlap. The writes of the last holders have to be in this peer's replica, because they
//! travel between peers and may be slower than the votes.
//!
//! # The way of a grant
//!
//! Suppose that a program at peer A holds `report` with the fencing token 7, and one at peer B
//! claims it.
//!
//! 1. B requests the votes at once, which is enough for a free lock. Here the seeds refuse. So B
//!    takes a ticket above all those that a quorum knows, and stands in line at each seed
//!    (`ticket`).
//! 2. A's program writes a key, which becomes write 42 of A's replica, and releases the lock. The
//!    release names that write (`holder`), and A repeats it until the seeds have it (`releases`).
//! 3. The seeds call the lowest ticket, which is B's. B requests their votes for a token above 7.
//!    Each seed writes its vote to disk, and answers with the last release. B then requests the
//!    votes a second time, in case a seed has lost its disk in between (`lease`).
//! 4. B combines the answers, and finds that it needs write 42 of A (`inheritance`). It reports
//!    `PeerEvent::NameWon`, and the part `order` waits for the write. The outcome is passed to
//!    `PeerClaims::wait_ended`.
//! 5. B's program gets the grant. From then on B renews the votes at least eight times in each
//!    lease.
//!
//! # What can go wrong
//!
//! If the write is slow, B keeps the votes only for a short grace period. It then gives them back,
//! so that other waiters can pass, and returns with its old ticket once it has the write (`fetch`).
//! If the write stops making progress, the grant is made all the same and flagged as incomplete,
//! unless the claim requires the data.
//!
//! If A crashes in step 2, there is no release, and the seeds call B when A's lease has ended. No
//! seed knows what A wrote. So B asks all members for A's writes, and its grant reports the last
//! holder as lost.
//!
//! If B's own renewals fail, its program loses the lock after 95 % of the lease. The seeds count
//! the whole lease, so the loss comes before they vote for another holder.
//!
//! # Files
//!
//! | file | job |
//! | --- | --- |
//! | this one | passes commands, messages and timers to the parts below |
//! | `name_claims` | the claims of one name, from the ticket to the release |
//! | `ticket` | its ticket in the seeds' lines |
//! | `attempt` | one request for the votes, from its start to the grant or the withdrawal |
//! | `lease` | the votes for one token, and how long they are valid |
//! | `inheritance` | what the seeds know about the last holders |
//! | `fetch` | the wait for the writes of those holders, during which others may pass |
//! | `holder` | a claim that was granted, and what it leaves to the next one |
//! | `releases` | repeats releases until the seeds have them |
//! | `lookups` | finds out which member holds a name |
//! | `to_seeds`, `to_program` | send a message; answer a claim |

mod attempt;
mod fetch;
mod holder;
mod inheritance;
mod lease;
mod lookups;
mod name_claims;
mod releases;
mod ticket;
mod to_program;
mod to_seeds;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(super) use self::holder::HolderData;
use self::inheritance::VoteWithRecord;
use self::lookups::Lookups;
use self::name_claims::{Common, NameClaims};
use self::to_program::reply;
use super::context::Context;
use super::order::grants::Inherited;
use crate::proto::base::address::Addr;
use crate::proto::base::planted::ClaimFlaw;
use crate::proto::base::time::Time;
use crate::proto::base::timers::{Timers, earliest};
use crate::proto::kv::replica::Replication;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{
    ClaimCommand, ClaimError, ClaimReply, ClaimRequest, ClaimTerm, DataWait, Fence, HeldName,
    WaitingLines, Work,
};
use crate::proto::message::claims::{
    ClaimVote, FencingToken, LONGEST_LEASE, MAX_NAME, Report, SHORTEST_LEASE, ToClaimant,
};

/// All claims of this peer. A *claim* is a program's request for the lock with a certain name.
#[derive(Debug, Default)]
pub(super) struct PeerClaims {
    names: BTreeMap<Arc<str>, NameClaims>,
    /// The next step of each name.
    timers: Timers<Arc<str>>,
    common: Common,
    lookups: Lookups,
}

impl PeerClaims {
    #[cfg(feature = "planted")]
    pub(crate) fn plant(&mut self, flaw: ClaimFlaw) {
        self.common.flaw = flaw;
    }

    /// The token with which this peer holds a name.
    pub(crate) fn token_of(&self, name: &str) -> Option<FencingToken> {
        Some(self.names.get(name)?.held()?.token())
    }

    /// The token under which a claim of this name waits for the writes of the last holders.
    #[cfg(feature = "http")]
    pub(crate) fn fetching(&self, name: &str) -> Option<FencingToken> {
        self.names.get(name)?.fetching()
    }

    /// The names that this peer holds now, with their tokens.
    #[cfg(test)]
    pub(crate) fn held(&self, now: Time) -> impl Iterator<Item = (&Arc<str>, FencingToken)> {
        self.names.iter().filter_map(move |(name, claims)| {
            let held = claims.held()?;
            (now < held.valid_until()).then_some((name, held.token()))
        })
    }

    /// Whether a program at this peer has a grant that it has not released, even a lost one.
    pub(crate) fn has_grant(&self) -> bool {
        self.names.values().any(NameClaims::has_grant)
            && self.common.flaw != ClaimFlaw::SendsUnsynced
    }

    /// Number of claims that hold their name, and of those that wait.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let held = self.names.values().filter_map(NameClaims::held).count();
        let waiting = self.names.values().map(NameClaims::waiting).sum();
        (held, waiting)
    }

    /// Copies from the replica the writes on which a holder at this peer may depend, because its
    /// release has to name them. It runs before each input, since any input may end a grant.
    pub(crate) fn follow_replica(&mut self, replica: &mut Replication, is_synced: bool) {
        // A `ClaimFlaw` is a bug that only tests plant.
        if self.common.flaw == ClaimFlaw::NamesStrangers {
            replica.mark_all_shown();
        }
        self.common.is_synced = is_synced;

        // `shown` stands for the writes that were confirmed or shown to clients. The call also
        // shortens the replica's list of them if that has grown long. Without a claim there is no
        // release, so nothing is copied.
        let shown = replica.shown();
        if self.names.is_empty() {
            return;
        }

        let local = &mut self.common.local;
        if local.shown != *shown {
            local.shown.clone_from(shown);
        }
        if self.common.flaw != ClaimFlaw::ForgetsUnconfirmed {
            local.accepted = replica.disk.shown.accepted().cloned();
        }
        local.unconfirmed.clone_from(replica.disk.first_unconfirmed());
        if self.common.flaw != ClaimFlaw::TrustsMemory {
            local.unwritten.clone_from(replica.disk.first_unwritten());
        }
        local.is_disk_stalled = replica.disk.is_stalled();

        // A release names the latest write-off (`kv::write_off`), or the next holder would take the
        // release's writes for older ones, and give them up too.
        local.write_off = replica.store().write_off();
    }

    /// Handles writes that have reached the disk. A release may have named them as unconfirmed.
    pub(crate) fn writes_confirmed(&mut self, cx: &mut Context, replica: &Replication) {
        self.common.releases.amend(cx, replica);
    }

    /// Notes a time at which this peer was a member, or its replica had writes. Seeds that have
    /// founded their network later have replaced others, whose holders they do not know.
    pub(crate) fn note_known(&mut self, at: Time) {
        self.common.known_since = Some(self.common.known_since.map_or(at, |known| known.min(at)));
    }

    /// The state of the last holders' writes for a grant. None if the grant is over.
    pub(crate) fn holder(&self, now: Time, held: &HeldName) -> Option<&HolderData> {
        self.names.get(&held.name)?.data(now, held.token)
    }

    pub(crate) fn holder_mut(&mut self, now: Time, held: &HeldName) -> Option<&mut HolderData> {
        self.names.get_mut(&held.name)?.data_mut(now, held.token)
    }

    /// Whether a grant of this peer has lately ended against the will of its holder.
    fn has_lost(&self, now: Time, held: &HeldName) -> bool {
        let claims = self.names.get(&held.name);
        let is_released = claims.and_then(|claims| claims.votes_valid_until(held.token)).is_none();
        if is_released {
            self.common.lost.contains(&held.token)
        } else {
            self.holder(now, held).is_none()
        }
    }

    /// Whether a fence no longer applies, because its client may outlive the release of the grant,
    /// and that release has happened.
    pub(crate) fn is_lifted(&self, now: Time, fence: &Fence) -> bool {
        fence.outlives_release
            && self.holder(now, &fence.held).is_none()
            && !self.has_lost(now, &fence.held)
    }

    /// Whether the next holder is sure to get a write under this fence whose copies are confirmed
    /// now.
    ///
    /// That fails once another holder may have got the name. Behind a cut, that holder may have
    /// asked the members before the copies were made, and may have given the write up.
    pub(crate) fn is_in_time(&self, now: Time, fence: &Fence) -> bool {
        let HeldName { name, token } = &fence.held;
        let until = self.names.get(name).and_then(|claims| claims.votes_valid_until(*token));
        until.is_some_and(|until| now < until) || self.is_lifted(now, fence)
    }

    /// Handles the end of a wait for the writes of a name's last holders.
    pub(crate) fn wait_ended(&mut self, cx: &mut Context, held: &HeldName, inherited: Inherited) {
        self.change(cx, &held.name, |claims, cx, _| {
            claims.wait_ended(cx.now(), held.token, inherited)
        });
    }

    // Commands.

    /// Handles a program's command about a lock, and then takes all steps that are due.
    pub(crate) fn command(&mut self, cx: &mut Context, command: ClaimCommand) {
        match command {
            ClaimCommand::Claim { request, claim, term, data } => {
                self.claim(cx, request, claim, term, data)
            }
            ClaimCommand::Renew { request, name, token, ttl } => {
                self.renew(cx, request, &name, token, ttl)
            }
            ClaimCommand::Release { name, token } => {
                self.change(cx, &name, |claims, cx, common| claims.release(cx, common, token));
            }
            ClaimCommand::End { request, name, token } => {
                let was_held = self.end(cx, &name, token);
                cx.turn().reply(ClaimReply::Ended { request, was_held });
            }
            ClaimCommand::Finish { held, work } => {
                self.change(cx, &held.name, |claims, _, _| claims.finish(held.token, work));
            }
            ClaimCommand::Cancel { request } => self.cancel(cx, request, None),
            ClaimCommand::Abandon { request } => self.cancel(cx, request, Some(Work::NotBegun)),
            ClaimCommand::Look { request, name, watches } => self.look(cx, request, name, watches),
        }
        self.wake(cx);
    }

    /// Adds a program's claim to the waiters for its name, unless it is refused at once. `term`
    /// sets how the grant ends, and `data` how it waits for the last holders' writes, if at all.
    fn claim(
        &mut self,
        cx: &mut Context,
        request: RequestId,
        claim: ClaimRequest,
        term: ClaimTerm,
        data: Option<DataWait>,
    ) {
        if let Some(error) = objection(cx, &claim, term) {
            return reply(cx, request, Err(error));
        }

        let name = Arc::clone(&claim.name);
        let claims = self
            .names
            .entry(Arc::clone(&name))
            .or_insert_with(|| NameClaims::new(Arc::clone(&name)));
        claims.claim(cx, &self.common, request, claim, term, data);
        self.advance(cx, &name);
    }

    /// Gives a grant a new time to live. The reply follows once the seeds' votes are valid for that
    /// long.
    fn renew(
        &mut self,
        cx: &mut Context,
        request: RequestId,
        name: &Arc<str>,
        token: FencingToken,
        ttl: Duration,
    ) {
        if !is_lease(ttl) {
            return reply(cx, request, Err(ClaimError::Lease));
        }

        let claims = self.names.get_mut(name);
        let is_renewing = claims.is_some_and(|claims| claims.renew(cx, request, token, ttl));
        if is_renewing {
            self.advance(cx, name);
        } else {
            reply(cx, request, Err(ClaimError::Over));
        }
    }

    /// Ends the grant with this token, or without a token any grant of the name. Returns whether
    /// this peer held it.
    fn end(&mut self, cx: &mut Context, name: &Arc<str>, token: Option<FencingToken>) -> bool {
        // A claim whose time is over is not held, also if its timer is late.
        self.wake(cx);
        let held = self.token_of(name);
        let was_held = held.is_some() && (token.is_none() || token == held);

        self.change(cx, name, |claims, cx, common| match token {
            Some(token) => claims.release(cx, common, token),
            None => claims.revoke(cx, common),
        });
        was_held
    }

    /// Ends the claim or the watch of this command.
    fn cancel(&mut self, cx: &mut Context, command: RequestId, work: Option<Work>) {
        self.lookups.cancel(command);
        self.change_all(
            cx,
            |claims| claims.has_command(command),
            |claims, cx, common| claims.cancel(cx, common, command, work),
        );
    }

    /// Ends all claims, because this peer leaves.
    pub(crate) fn leave(&mut self, cx: &mut Context) {
        self.change_all(cx, |_| true, NameClaims::leave);
    }

    /// Looks up the holder of a name, or of all names.
    fn look(
        &mut self,
        cx: &mut Context,
        request: RequestId,
        name: Option<Arc<str>>,
        watches: bool,
    ) {
        if name.as_deref().is_some_and(|name| !is_name(name)) {
            cx.turn().reply(ClaimReply::Found {
                request,
                claims: Err(ClaimError::Name),
                lines: WaitingLines::new(),
            });
        } else if !cx.seeds_decide() {
            cx.turn().reply(ClaimReply::Found {
                request,
                claims: Ok(Vec::new()),
                lines: WaitingLines::new(),
            });
        } else {
            self.lookups.begin(cx, self.common.next_request(), request, name, watches);
        }
    }

    // The seeds.

    /// Repeats the requests for all names, because this peer has registered or has other seeds.
    pub(crate) fn ask_anew(&mut self, cx: &mut Context) {
        self.change_all(cx, |_| true, |claims, cx, _| claims.ask_anew(cx.now()));
    }

    pub(crate) fn seed_connected(&mut self, cx: &mut Context, seed: Addr) {
        self.common.releases.seed_connected(cx, seed);
    }

    /// Passes a seed's message to the lookup, the claims or the release that it concerns, and then
    /// takes all steps that are due.
    pub(crate) fn received(&mut self, cx: &mut Context, seed: Addr, message: ToClaimant) {
        match message {
            // A seed that was removed may still answer.
            _ if !cx.config.network.seeds().contains(&seed) => {}
            ToClaimant::Report(report) => self.reported(cx, seed, report),
            ToClaimant::Waiters { number, lines } => {
                self.lookups.lines_reported(seed, number, lines)
            }
            ToClaimant::Line { name, ticket, state } => {
                self.change(cx, &name, |claims, cx, _| {
                    claims.line_answered(cx, seed, ticket, state)
                });
            }
            ToClaimant::Vote { name, token, sent, vote } => {
                self.change(cx, &name, |claims, cx, common| {
                    claims.voted(cx, common, seed, token, sent, vote)
                });
            }
            // These two grant the vote, with the record of the last holders.
            ToClaimant::VoteWith { name, token, sent, last, gap } => {
                self.granted(cx, seed, &name, VoteWithRecord { token, sent, last: *last, gap });
            }
            ToClaimant::VoteUnconfirmed { name, token, sent, last, gap, unconfirmed } => {
                let last = last.with_unconfirmed(unconfirmed);
                self.granted(cx, seed, &name, VoteWithRecord { token, sent, last, gap });
            }
            ToClaimant::NotFree { name, token } => {
                self.change(cx, &name, |claims, cx, _| claims.not_free(cx, seed, token));
            }
            ToClaimant::Released { name, token } => {
                self.common.releases.acknowledged(cx, seed, name, token);
            }
        }
        self.wake(cx);
    }

    /// Handles a vote that comes with the seed's record of the last holders.
    fn granted(&mut self, cx: &mut Context, seed: Addr, name: &Arc<str>, vote: VoteWithRecord) {
        if !vote.last.is_sane() {
            return;
        }

        let VoteWithRecord { token, sent, .. } = vote;
        self.change(cx, name, |claims, cx, common| {
            claims.note_last_holders(common, seed, vote);
            claims.voted(cx, common, seed, token, sent, ClaimVote::Granted);
        });
    }

    /// Handles a seed's report. It answers a lookup, or else a claim's request for the last ticket.
    fn reported(&mut self, cx: &mut Context, seed: Addr, report: Report) {
        let now = cx.now();
        if let Some(report) = self.lookups.reported(now, seed, report)
            && let Some(name) = report.name()
        {
            self.change(cx, name, |claims, _, common| claims.reported(now, common, seed, &report));
        }
    }

    // Progress.

    /// Takes the steps that are due for the claims of a name.
    fn advance(&mut self, cx: &mut Context, name: &Arc<str>) {
        self.change(cx, name, |_, _, _| ());
    }

    /// Changes the claims of a name, if there are any, and takes the steps that follow.
    fn change(
        &mut self,
        cx: &mut Context,
        name: &Arc<str>,
        change: impl FnOnce(&mut NameClaims, &mut Context, &mut Common),
    ) {
        let Some(claims) = self.names.get_mut(name) else { return };
        change(claims, cx, &mut self.common);

        match claims.advance(cx, &mut self.common) {
            Some(next) => self.timers.set(Arc::clone(name), next),
            None => {
                self.names.remove(name);
                self.timers.cancel(name);
            }
        }
    }

    fn change_all(
        &mut self,
        cx: &mut Context,
        is_affected: impl Fn(&NameClaims) -> bool,
        change: impl Fn(&mut NameClaims, &mut Context, &mut Common),
    ) {
        let affected = self.names.iter().filter(|(_, claims)| is_affected(claims));
        for name in affected.map(|(name, _)| Arc::clone(name)).collect::<Vec<_>>() {
            self.change(cx, &name, &change);
        }
        self.wake(cx);
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        earliest([self.timers.next(), self.lookups.wake_at(), self.common.releases.wake_at()])
    }

    /// Sends the requests that are due, and ends the claims whose time is over.
    pub(crate) fn wake(&mut self, cx: &mut Context) {
        while let Some((_, name)) = self.timers.due(cx.now()) {
            self.advance(cx, &name);
        }
        self.lookups.wake(cx, self.common.flaw);
        if self.common.flaw == ClaimFlaw::ReleasesOnce {
            self.common.releases = Default::default();
        }
        self.common.releases.wake(cx);
    }
}

fn is_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len())
}

fn is_lease(time: Duration) -> bool {
    (SHORTEST_LEASE..=LONGEST_LEASE).contains(&time)
}

/// Why a claim is refused without a request to the seeds.
fn objection(cx: &Context, request: &ClaimRequest, term: ClaimTerm) -> Option<ClaimError> {
    if cx.own.is_stopping() {
        Some(ClaimError::Leaving)
    } else if !cx.seeds_decide() {
        Some(ClaimError::NoSeeds)
    } else if !is_name(&request.name) {
        Some(ClaimError::Name)
    } else if !is_lease(request.lease) || matches!(term, ClaimTerm::Ttl(ttl) if !is_lease(ttl)) {
        Some(ClaimError::Lease)
    } else {
        None
    }
}
