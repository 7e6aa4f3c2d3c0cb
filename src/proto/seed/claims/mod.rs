//! This seed's votes on claims: names of which each has at most one holder (docs/design/claims.md).
//!
//! A peer holds a name while a quorum of seeds has voted for it. Each seed votes for one holder at
//! a time, and its vote ends with the lease. Since two quorums share a seed, there are never two
//! holders. Each grant has a fencing token, and a seed accepts only a greater one than before.
//!
//! A seed that is new, or whose seed list has changed, first adopts the votes of a quorum. At other
//! times the vote of one seed does not bind another. So a minority cannot block a name.
//!
//! This file handles peers and other seeds, and writes the votes to disk. `name_votes` has the
//! votes for one name, and `lines` its waiters and watchers. `former_names` has the last holders of
//! further names.

mod former_names;
mod lines;
mod name_votes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use self::former_names::FormerNames;
use self::lines::{Lines, Rank, Watcher};
use self::name_votes::{Claimant, Decision, NameVotes};
use super::context::SeedContext;
use super::pending_writes::PendingWrite;
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::limits::Limit;
use crate::proto::base::planted::{ClaimFlaw, Flaw};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::claims::{MissedHolders, StoredClaim};
use crate::proto::machine::{Conn, Remote};
use crate::proto::membership::change::BootstrapStage;
use crate::proto::message::Breach;
use crate::proto::message::claims::{
    ClaimVote, Claims, FencingToken, LONGEST_LEASE, LineState, MAX_NAME, MAX_NAMES, Report,
    TableRow, ToClaimant, ToVoter, VoteRequest,
};
use crate::proto::message::last_holders::{Gap, LastHolders, NeededWrites, Release};

/// Time for which a release is not written while peers wait for its name. It shares the write of
/// the next vote, so a change of holder costs one write. The holder repeats its release until it is
/// on disk.
const WRITE_DELAY: Duration = Duration::from_millis(20);
/// The same time without waiters, at a seed that has written votes this recently. Any other seed
/// writes a release at once: the holder's program has gone on already, and a crash of its peer and
/// the seeds would lose the release.
const BUSY_WRITE_DELAY: Duration = Duration::from_millis(2);
/// Duration of a write after which the disk counts as stalled. Waiters then rely on other seeds.
const STALLED: Duration = Duration::from_millis(500);
/// Time for which no waiter gets its turn after this seed has started, or could not vote. All
/// waiters return to their lines in that time, so the first one to return is not preferred.
const OPENING: Duration = Duration::from_millis(450);
/// The same time after this seed has learned that it has forgotten a list, and so perhaps votes.
/// Each holder polls the seeds in that time, and renews its claim.
const OPENING_AFTER_LOSS: Duration = Duration::from_secs(12);

/// Answers that wait for a write, each with its connection.
type Answers = Vec<(Conn, ToClaimant)>;

/// A vote that another seed has reported.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ForeignVote {
    name: Arc<str>,
    claim: Claimant,
    expires: Time,
}

/// A write of a name that waits for a moment, so that it can share the write of the next vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct DelayedWrite {
    due: Time,
    answers: Answers,
}

/// The votes of this seed on names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ClaimVotes {
    names: BTreeMap<Arc<str>, NameVotes>,
    /// The names without a vote, by their last token. The first one is forgotten when room is
    /// needed.
    free: BTreeSet<(u64, Arc<str>)>,
    /// The greatest token among the names that were forgotten, and among those that other seeds
    /// have reported. New claims have to be greater.
    token_bound: u64,
    /// The greatest token of all.
    greatest: u64,
    /// Number of the seed list under which this seed has adopted the votes of a quorum.
    adopted_under: u64,
    /// The votes in the last table of each other seed. A table can arrive just before the seed list
    /// under which it has to be adopted.
    foreign: BTreeMap<Addr, Vec<ForeignVote>>,
    former: FormerNames,
    /// The holders whose releases this seed may lack.
    missed: MissedHolders,
    lines: Lines,
    /// Time before which no waiter gets its turn.
    no_turn_until: Time,
    /// The names whose write is delayed.
    delayed: BTreeMap<Arc<str>, DelayedWrite>,
    /// The start of each write that is not on disk yet, oldest first.
    writing: VecDeque<Time>,
    /// Time up to which this seed expects a further vote, because it has just written one.
    busy_until: Time,
    timers: Timers<Arc<str>>,
    pub flaw: ClaimFlaw,
}

impl ClaimVotes {
    /// Whether this seed knows of any vote for a lock, now or in the past.
    pub(crate) fn has_voted(&self) -> bool {
        self.greatest > 0
    }

    /// Restores the votes that were on disk.
    pub(crate) fn recover(&mut self, claims: impl IntoIterator<Item = StoredClaim>) {
        for claim in claims {
            self.greatest = self.greatest.max(claim.token);
            if claim.name.is_empty() {
                // The entry without a name has the state that all names share (`stored_bound`).
                self.token_bound = claim.token;
                self.adopted_under = claim.lease;
            } else {
                self.names.insert(Arc::clone(&claim.name), NameVotes::recover(claim));
            }
        }
    }

    /// Restores the last holders that were on disk, after the votes.
    pub(crate) fn recover_holders(
        &mut self,
        holders: impl IntoIterator<Item = (Arc<str>, LastHolders)>,
        missed: MissedHolders,
    ) {
        self.missed = missed;
        for (name, holders) in holders {
            match self.names.get_mut(&name) {
                Some(votes) => votes.last_holders = holders,
                None => self.former.insert(name, holders),
            }
        }
    }

    /// Begins the leases of all restored votes on locks anew at the start of the process, because
    /// the time of their last renewal is unknown.
    pub(crate) fn start(&mut self, cx: &mut SeedContext<'_>) {
        let now = cx.turn.now;

        for (name, votes) in &mut self.names {
            votes.restart(now);
            self.greatest = self.greatest.max(votes.last);
            match votes.next_expiry() {
                Some(expiry) => {
                    self.timers.set(Arc::clone(name), expiry);
                    // The queues of waiters are not on disk. No waiter is called until all have had
                    // time to queue again, or the first one back would be preferred.
                    self.no_turn_until = now + OPENING;
                }
                None => {
                    self.free.insert((votes.last, Arc::clone(name)));
                }
            }
        }
    }

    /// Lets the holders come first, because this seed may have forgotten its votes for them.
    pub(crate) fn await_holders(&mut self, now: Time) {
        self.no_turn_until = now + OPENING_AFTER_LOSS;
    }

    /// Number of names for which this seed has voted, and of the peers in its lines.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.names.len() - self.free.len(), self.lines.waiters())
    }

    // Peers.

    /// Handles a peer's message about a lock: a lookup, a request to wait in the lock's
    /// [line](Lines), a request for this seed's vote, or a release. Fails if the message exceeds
    /// the limits of the protocol.
    ///
    /// `is_member` is whether the peer is the member at its address, and `founded` the time at
    /// which the seeds have founded the network. `list` is the number of the seed list by which the
    /// peer counts its quorum.
    pub(crate) fn peer_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        from: Remote,
        is_member: bool,
        founded: Option<Time>,
        list: u64,
        message: ToVoter,
    ) -> Result<(), Breach> {
        if !message.is_sane() {
            return Err(Breach);
        }
        let now = cx.turn.now;
        let conn = from.conn;

        // A vote that is due to expire must not be reported or renewed.
        self.wake(cx);

        // A new seed, or one with a new seed list, first has to learn the votes of a quorum. Until
        // then it neither votes nor answers lookups. To vote, it also has to be in the list, and
        // connected with a quorum that has the same list (`is_in_quorum`). It votes only for a
        // member with that list. While its disk is stalled it queues no waiter, so that they rely
        // on other seeds.
        let knows_votes = self.finish_adoption(cx);
        let may_vote = knows_votes && is_in_quorum(cx);
        let is_entitled = is_member && list == cx.electorate.network().told_number();
        let is_stalled = self.writing.front().is_some_and(|at| now.since(*at) > STALLED);
        let is_ready = may_vote && !is_stalled && is_entitled;

        match message {
            ToVoter::Read { .. } | ToVoter::List { .. } if !knows_votes => {}
            ToVoter::Read { name, number, watches } => self.read(cx, conn, &name, number, watches),
            ToVoter::List { number } => {
                let report = self.report_on_all(now, number);
                let lines = self.lines.of_report(now, &report);
                cx.turn.send(conn, ToClaimant::Waiters { number, lines });
                cx.turn.send(conn, ToClaimant::Report(report));
            }

            ToVoter::Wait { name, ticket, stands } => {
                // This seed turns waiters away now. Once it can vote again, it calls none until all
                // have had time to queue again.
                if !may_vote || is_stalled {
                    self.no_turn_until = self.no_turn_until.max(now + OPENING);
                }
                self.wait(cx, &name, Rank { ticket, peer: from.addr, conn }, stands, is_ready);
            }

            // A `Try` requests the vote without queueing first. It must not overtake a waiter.
            ToVoter::Try(VoteRequest { name, token, .. })
                if !is_ready || !self.is_open_to(now, &name, conn, token) =>
            {
                cx.turn.send(conn, ToClaimant::NotFree { name, token });
            }
            ToVoter::Request(request) | ToVoter::Try(request) => {
                let decision = if !may_vote {
                    Decision::Answer(ClaimVote::Unready)
                } else if is_entitled {
                    self.vote(cx, from, &request)
                } else {
                    Decision::Answer(self.refusal(&request))
                };
                self.answer(cx, conn, request, decision, founded);
            }

            ToVoter::Release { name, token, held } => {
                // This form does not name the writes that the next holder needs.
                let needed = NeededWrites::of_all_members(Default::default());
                let release = held.then_some(Release { token, needed, is_finished: Some(true) });
                self.release(cx, from, name, token, release);
            }
            ToVoter::ReleaseUnconfirmed { name, mut release, unconfirmed } => {
                release.needed.unconfirmed = unconfirmed;
                self.release(cx, from, name, release.token, Some(*release));
            }
            ToVoter::ReleaseWith { name, release } => {
                self.release(cx, from, name, release.token, Some(*release));
            }
        }
        Ok(())
    }

    /// Answers the lookup of a name with this request `number`. With `watches`, each change is
    /// reported as well.
    fn read(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        name: &Arc<str>,
        number: u64,
        watches: bool,
    ) {
        if watches {
            self.lines.watch(cx.turn.now, name, Watcher { conn, number });
        }
        let report = Report { number, ..self.report_on(cx.turn.now, name) };
        cx.turn.send(conn, ToClaimant::Report(report));
    }

    /// The answer to a peer that gets no vote, because it is no member here or has another seed
    /// list.
    fn refusal(&self, request: &VoteRequest) -> ClaimVote {
        match self.names.get(&request.name).and_then(NameVotes::voted) {
            // A seed that has lost its registry has no such member, but may have a new holder.
            Some(Claimant { peer, token }) if request.holds && token > request.token.0 => {
                ClaimVote::Held { by: peer, token }
            }
            _ => ClaimVote::Unready,
        }
    }

    /// Whether a peer may get the vote without a turn, or repeats the request that has got it.
    fn is_open_to(&self, now: Time, name: &str, conn: Conn, token: FencingToken) -> bool {
        match self.state_of(now, name) {
            LineState::Turn { .. } => !self.lines.has_other_waiters(name, conn),
            LineState::Voted { token: voted, .. } => voted == token,
            _ => false,
        }
    }

    /// Handles a peer's message about the [line](Lines) of a lock. With `stands` the peer enters
    /// the line or stays in it, and otherwise it leaves. It is answered with the state of the lock,
    /// such as its holder or that it may request the vote now.
    ///
    /// `is_ready` is whether this seed could vote for that peer now. If not, the peer gets no
    /// place, because a waiter that cannot win must not be first.
    fn wait(
        &mut self,
        cx: &mut SeedContext<'_>,
        name: &Arc<str>,
        waiter: Rank,
        stands: bool,
        mut is_ready: bool,
    ) {
        if stands && is_ready {
            let has_place = self.lines.enter(cx.turn.now, name, waiter);
            if !has_place {
                cx.turn.over_limit(Limit::Names, Some(waiter.peer));
                is_ready = false;
            }
        } else {
            self.lines.leave(name, waiter);
        }

        if !is_ready {
            let answer = ToClaimant::Line {
                name: Arc::clone(name),
                ticket: waiter.ticket,
                state: LineState::Unready,
            };
            cx.turn.send(waiter.conn, answer);
            // The peer may have been first in line.
            return self.call_next(cx, name, None);
        }

        // `Full` means that this seed has votes on too many other locks to vote on this one.
        if stands && self.state_of(cx.turn.now, name) == LineState::Full {
            cx.turn.over_limit(Limit::Names, Some(waiter.peer));
        }
        self.call_next(cx, name, Some(waiter));
    }

    /// Votes on a member's request for a lock. The number of locks that a seed remembers is
    /// limited, so it may first have to forget a free one.
    fn vote(&mut self, cx: &mut SeedContext<'_>, from: Remote, request: &VoteRequest) -> Decision {
        let has_room = self.make_room(cx, &request.name);
        if !has_room {
            cx.turn.over_limit(Limit::Names, Some(from.addr));
            return Decision::Answer(ClaimVote::Unready);
        }

        let now = cx.turn.now;
        let token_bound = self.token_bound;
        // The two flaws are defects that only tests plant, to show that a checker finds them.
        let flaw = cx.electorate.flaw();
        let claim_flaw = self.flaw;
        let (decision, greatest_token) = self.change(cx, &request.name, |votes| {
            let decision = votes.vote(now, from, request, token_bound, flaw, claim_flaw);
            (decision, votes.last)
        });

        // A holder's renewal may have a lower token than an earlier vote, such as one for a rival's
        // failed claim. The renewal overwrites that vote on disk. New claims have to exceed the
        // greater token after a restart too, so it is stored as the bound for all locks.
        if matches!(decision, Decision::Write) && request.token.0 < greatest_token {
            self.raise_bound(cx, greatest_token);
        }
        decision
    }

    /// Sends a peer this seed's `decision` on its request for a name: at once, or when the vote is
    /// on disk. `founded` is the time at which the seeds have founded the network.
    fn answer(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        VoteRequest { name, token, sent, holds, .. }: VoteRequest,
        decision: Decision,
        founded: Option<Time>,
    ) {
        let vote = match decision {
            Decision::Answer(vote) => vote,
            Decision::Write => ClaimVote::Granted,
        };

        // A peer that does not hold the name yet gets the last holders with its grant. They show
        // which writes it needs.
        let answer = if vote == ClaimVote::Granted
            && !holds
            && let Some(votes) = self.names.get(&name)
        {
            let gap = self.gap_before(cx, &votes.last_holders, founded);
            ToClaimant::grant(Arc::clone(&name), token, sent, votes.last_holders.clone(), gap)
        } else {
            ToClaimant::Vote { name: Arc::clone(&name), token, sent, vote }
        };

        match decision {
            Decision::Answer(_) => {
                cx.turn.send(conn, answer);
            }
            Decision::Write => {
                self.write(cx, &name, Some((conn, answer)));
                // The delayed releases share this write.
                self.write_delayed(cx);
            }
        }
    }

    /// The time before which this seed knows no holder of a name. None if it has a release from
    /// after that time.
    fn gap_before(
        &self,
        cx: &SeedContext<'_>,
        last: &LastHolders,
        founded: Option<Time>,
    ) -> Option<Gap> {
        if last.released_token() > self.missed.token {
            return None;
        }

        // A seed that has missed no holder knows all since the founding of the network.
        let had_holders = self.missed.token > 0;
        let until = if had_holders { Some(self.missed.until) } else { founded };
        Some(Gap { age: cx.turn.wall().since(until?), had_holders })
    }

    /// Notes that this seed may lack the releases up to a token. Returns the write of that.
    fn note_missed_releases(&mut self, cx: &SeedContext<'_>, token: u64) -> PendingWrite {
        self.missed = MissedHolders { token: self.missed.token.max(token), until: cx.turn.wall() };
        PendingWrite::HoldersMissed(self.missed)
    }

    /// Ends a peer's claim with this token, and acknowledges that once it is on disk, so that a
    /// restart cannot undo it. `release` is None if the peer only withdraws a request.
    fn release(
        &mut self,
        cx: &mut SeedContext<'_>,
        Remote { conn, addr: peer }: Remote,
        name: Arc<str>,
        token: FencingToken,
        release: Option<Release>,
    ) {
        let answer = ToClaimant::Released { name: Arc::clone(&name), token };
        if !self.names.contains_key(&name) {
            return cx.turn.send(conn, answer);
        }

        // If a further vote is likely, the release waits for a moment and shares its write.
        let delay = if self.lines.has_waiters(&name) {
            WRITE_DELAY
        } else if !self.writing.is_empty() || cx.turn.now < self.busy_until {
            BUSY_WRITE_DELAY
        } else {
            Duration::ZERO
        };
        let write = DelayedWrite { due: cx.turn.now + delay, answers: Vec::new() };
        let write = self.delayed.entry(Arc::clone(&name)).or_insert(write);
        write.answers.push((conn, answer));

        self.change(cx, &name, |votes| votes.release(peer, token.0, release));
    }

    /// Takes the peer of a closed connection out of all lines. Without one it drops silent peers.
    pub(crate) fn drop_absent(&mut self, cx: &mut SeedContext<'_>, closed: Option<Conn>) {
        for name in self.lines.drop_absent(cx.turn.now, closed) {
            self.call_next(cx, &name, None);
        }
    }

    /// This seed's votes for all names, as the answer to the lookup with this `number`.
    fn report_on_all(&self, now: Time, number: u64) -> Report {
        let votes = self.names.iter().filter_map(|(name, votes)| votes.reported(now, name));
        Report { number, free: None, last_ticket: 0, votes: votes.collect() }
    }

    /// This seed's vote for one name. The caller sets the number of the request.
    fn report_on(&self, now: Time, name: &Arc<str>) -> Report {
        let vote = self.names.get(name).and_then(|votes| votes.reported(now, name));
        let free = vote.is_none().then(|| Arc::clone(name));
        let last_ticket = self.lines.last_ticket();
        Report { number: 0, free, last_ticket, votes: vote.into_iter().collect() }
    }

    /// The state of a name for its first waiter.
    fn state_of(&self, now: Time, name: &str) -> LineState {
        let votes = self.names.get(name);
        match votes.and_then(NameVotes::voted) {
            Some(Claimant { peer, token }) => {
                LineState::Voted { by: peer, token: FencingToken(token) }
            }
            None if votes.is_none() && self.is_full() => LineState::Full,
            None if now < self.no_turn_until => LineState::Opening,
            None => LineState::Turn { least: self.least_token(votes) },
        }
    }

    /// The least token of a new claim of a free name. `votes` is None if this seed does not
    /// remember the name.
    fn least_token(&self, votes: Option<&NameVotes>) -> u64 {
        if let Some(votes) = votes {
            return votes.least(self.token_bound);
        }

        // Making room for the name forgets another one, whose token raises the bound.
        let least = self.token_bound + 1;
        let needs_room = self.names.len() >= Bound::Names.of(MAX_NAMES);
        match self.free.first() {
            Some((forgotten_token, _)) if needs_room => least.max(forgotten_token + 1),
            _ => least,
        }
    }

    // The state of a name.

    /// Applies `change` to the votes on the lock `name`, and returns its result. The caller has
    /// made sure that the table of locks has room for it.
    ///
    /// Then this function does all that follows from a change. It drops the votes that are over,
    /// notifies the peers that watch the lock, makes a delayed write that is due, and calls the
    /// first waiter if the lock is free.
    fn change<T>(
        &mut self,
        cx: &mut SeedContext<'_>,
        name: &Arc<str>,
        change: impl FnOnce(&mut NameVotes) -> T,
    ) -> T {
        let now = cx.turn.now;

        // A lock that was dropped from the table gets back the record of its last holders.
        let recalled = || NameVotes::after(self.former.take(name).unwrap_or_default());
        let votes = self.names.entry(Arc::clone(name)).or_insert_with(recalled);
        let shown_to_watchers = |votes: &NameVotes| {
            votes.reported(now, name).map(|vote| (vote.claim.token, vote.is_renewed))
        };
        let shown_before = shown_to_watchers(votes);

        // `free` has the locks without a vote, keyed by their last token. The change may alter
        // both, so the entry is removed before it and added again afterwards.
        if votes.voted().is_none() {
            self.free.remove(&(votes.last, Arc::clone(name)));
        }
        let result = change(votes);
        let has_dropped_vote = votes.drop_over(now);
        if votes.voted().is_none() {
            self.free.insert((votes.last, Arc::clone(name)));
        }
        self.greatest = self.greatest.max(votes.last);

        // A dropped vote that stayed on disk would get a new lease at each restart.
        if has_dropped_vote {
            let write = DelayedWrite { due: now + WRITE_DELAY, answers: Vec::new() };
            self.delayed.entry(Arc::clone(name)).or_insert(write);
        }

        if shown_to_watchers(votes) != shown_before {
            self.lines.notify_watchers(&mut cx.turn, name, &self.report_on(now, name));
        }
        if self.delayed.get(name).is_some_and(|write| write.due <= now) {
            self.write(cx, name, None);
        }
        self.call_next(cx, name, None);

        result
    }

    /// Gives the first waiter its turn if the name is free, answers the waiter `asking`, and sets
    /// the timer of the name.
    fn call_next(&mut self, cx: &mut SeedContext<'_>, name: &Arc<str>, asking: Option<Rank>) {
        let state = self.state_for_line(cx, name, asking);
        let turn_ends = self.lines.call(&mut cx.turn, name, state, asking);

        // A name has one timer, for the earliest of these times.
        let awaits_opening = state == LineState::Opening && self.lines.has_waiters(name);
        let opens = awaits_opening.then_some(self.no_turn_until);
        let vote_expires = self.names.get(name).and_then(NameVotes::next_expiry);
        let write_due = self.delayed.get(name).map(|write| write.due);
        match [turn_ends, opens, vote_expires, write_due].into_iter().flatten().min() {
            Some(next) => self.timers.set(Arc::clone(name), next),
            None => self.timers.cancel(name),
        }
    }

    /// The state of a name as its waiters are sent it. Unlike [`Self::state_of`], it shows whether
    /// a vote is only for a candidate.
    fn state_for_line(&self, cx: &SeedContext<'_>, name: &str, asking: Option<Rank>) -> LineState {
        let state = self.state_of(cx.turn.now, name);
        let LineState::Voted { by, token } = state else { return state };

        // Two defects that only tests plant.
        if let Some(asking) = asking {
            let trusts_address = self.flaw == ClaimFlaw::TrustsAddress && by == asking.peer;
            if trusts_address || cx.electorate.flaw() == Flaw::TwoHolders {
                return LineState::Turn { least: token.0 + 1 };
            }
        }

        let is_candidate =
            self.names.get(name).is_some_and(|votes| votes.has_candidate(cx.turn.now));
        if is_candidate { LineState::Candidate { by, token } } else { state }
    }

    fn is_full(&self) -> bool {
        self.names.len() >= MAX_NAMES && self.free.is_empty()
    }

    /// Forgets the free name with the least token if this one needs its place. Returns false if all
    /// names are held.
    fn make_room(&mut self, cx: &mut SeedContext<'_>, name: &str) -> bool {
        if self.names.contains_key(name) || !Bound::Names.is_reached(self.names.len(), MAX_NAMES) {
            return true;
        }
        let Some((last_token, forgotten)) = self.free.pop_first() else { return !self.is_full() };

        // A later claim of the forgotten name still needs a greater token.
        self.token_bound = self.token_bound.max(last_token);

        let answers =
            self.delayed.remove(&forgotten).map(|write| write.answers).unwrap_or_default();
        let mut writes = self.keep_last_holders(cx, &forgotten);
        writes.push(PendingWrite::ForgetClaim { name: forgotten, token_bound: self.token_bound });
        self.persist(cx, writes, self.stored_bound(), answers);
        true
    }

    /// Drops a free lock from the table of votes, to make room for another. Returns the changes for
    /// the disk.
    ///
    /// The record of its last holders shows which writes of the store the next holder has to see.
    /// If there are any, the record moves to `former`. Otherwise it is deleted.
    fn keep_last_holders(&mut self, cx: &SeedContext<'_>, name: &Arc<str>) -> Vec<PendingWrite> {
        let NameVotes { last_holders, are_holders_unwritten, .. } =
            self.names.remove(name).unwrap_or_default();
        if !last_holders.has_needs() {
            return vec![PendingWrite::LastHolders(Arc::clone(name), None)];
        }

        let mut writes = Vec::new();
        if are_holders_unwritten {
            writes.push(PendingWrite::LastHolders(Arc::clone(name), Some(last_holders.clone())));
        }
        self.former.insert(Arc::clone(name), last_holders);

        // `former` is bounded too, and drops its oldest records. This seed then notes that it may
        // lack the releases up to the greatest dropped token, and reports that with its grants.
        let dropped = self.former.drop_oldest();
        if let Some((token, _)) = dropped.last() {
            writes.push(self.note_missed_releases(cx, *token));
        }
        writes.extend(dropped.into_iter().map(|(_, name)| PendingWrite::LastHolders(name, None)));
        writes
    }

    // The disk.

    /// Writes the votes on a lock to disk, with the record of its last holders if that has changed.
    /// Once they are durable, `answer` is sent, and so are the answers to releases that have waited
    /// for this write.
    fn write(
        &mut self,
        cx: &mut SeedContext<'_>,
        name: &Arc<str>,
        answer: Option<(Conn, ToClaimant)>,
    ) {
        let Some(votes) = self.names.get_mut(name) else { return };
        let claim = votes.to_stored(name);

        let mut before = Vec::new();
        if votes.are_holders_unwritten {
            votes.are_holders_unwritten = false;
            before.push(PendingWrite::LastHolders(
                Arc::clone(name),
                Some(votes.last_holders.clone()),
            ));
        }

        let delayed = self.delayed.remove(name).into_iter().flat_map(|write| write.answers);
        self.persist(cx, before, claim, answer.into_iter().chain(delayed).collect());
    }

    /// Writes all that was delayed, together with a vote or before a stop.
    pub(crate) fn write_delayed(&mut self, cx: &mut SeedContext<'_>) {
        for name in self.delayed.keys().cloned().collect::<Vec<_>>() {
            self.write(cx, &name, None);
        }
    }

    /// Writes `before` and then `claim` in one batch. The answers are sent once it is on disk.
    fn persist(
        &mut self,
        cx: &mut SeedContext<'_>,
        before: Vec<PendingWrite>,
        claim: StoredClaim,
        answers: Answers,
    ) {
        self.writing.push_back(cx.turn.now);
        cx.persist(before.into_iter().chain([PendingWrite::Claim { claim, answers }]).collect());
    }

    /// The entry without a name, which has the state on disk that all names share.
    fn stored_bound(&self) -> StoredClaim {
        StoredClaim { token: self.token_bound, lease: self.adopted_under, ..StoredClaim::default() }
    }

    /// Makes sure that new claims need a greater token than this one, also after a restart.
    fn raise_bound(&mut self, cx: &mut SeedContext<'_>, token: u64) {
        if token > self.token_bound {
            self.token_bound = token;
            self.greatest = self.greatest.max(token);
            self.persist(cx, Vec::new(), self.stored_bound(), Vec::new());
        }
    }

    /// Notes that the votes of a name are on disk.
    pub(crate) fn written(&mut self, cx: &mut SeedContext<'_>, claim: &StoredClaim) {
        self.writing.pop_front();
        self.busy_until = cx.turn.now + BUSY_WRITE_DELAY;
        if self.names.contains_key(&claim.name) {
            self.change(cx, &claim.name, |votes| votes.written(claim));
        }
    }

    // Other seeds.

    /// All votes, for another seed. None if no name was ever claimed. Of the free names it has only
    /// the greatest token.
    pub(crate) fn table(&self, now: Time) -> Option<Claims> {
        let voted = self.names.iter().filter(|(_, votes)| votes.voted().is_some());
        let rows = voted.map(|(name, votes)| votes.row(now, name)).collect();
        (self.greatest > 0).then_some(Claims::Table { request: None, floor: self.greatest, rows })
    }

    /// Handles the table of another seed's votes on locks, which comes before each comparison of
    /// registries. Fails if the message is no such table, or exceeds the limits.
    ///
    /// While this seed is new, or its seed list has just changed, it [adopts](NameVotes) those
    /// votes. At other times it only learns which claims are over, and the greatest fencing token.
    pub(crate) fn seed_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        message: Claims,
    ) -> Result<(), Breach> {
        let Claims::Table { request: None, floor: greatest_reported, rows } = message else {
            return Err(Breach);
        };
        let count: usize = rows.iter().map(|row| row.votes.len().max(1)).sum();
        let greatest =
            rows.iter().map(|row| row.last.max(row.ended)).fold(greatest_reported, u64::max);
        if count > MAX_NAMES * 4 || greatest >= u64::MAX - 1 || !rows.iter().all(is_sane_row) {
            return Err(Breach);
        }

        // `SpreadsVotes` is a defect that only tests plant.
        let knows_votes = self.finish_adoption(cx);
        let adopts = !knows_votes || self.flaw == ClaimFlaw::SpreadsVotes;
        // A table whose rows have no votes is a correction: it only names claims that are over. So
        // it does not replace that seed's last table.
        let is_correction = !rows.is_empty() && rows.iter().all(|row| row.votes.is_empty());

        let foreign = self.compare_table(cx, seed, rows);
        if adopts {
            self.adopt(cx, foreign);
        } else if !is_correction {
            // Keep the votes. A new seed list may arrive next, and then they have to be adopted.
            self.foreign.insert(seed, foreign);
        }

        // Fencing tokens must keep rising, even if the seeds that have voted for these lose their
        // disks one after another. So this seed stores the greatest one, and requires new claims to
        // exceed it.
        self.raise_bound(cx, greatest);
        Ok(())
    }

    /// Compares another seed's votes on locks, one row for each lock, with this seed's. Either seed
    /// may have missed a release. So this seed ends the claims that the other knows to be over, and
    /// sends it a correction for the reverse case. Returns that seed's votes that still count.
    fn compare_table(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        rows: Vec<TableRow>,
    ) -> Vec<ForeignVote> {
        let mut foreign = Vec::new();
        let mut corrections = Vec::new();
        for TableRow { name, ended: ended_there, votes, .. } in rows {
            // `ended` is the fencing token up to which all claims of the lock are over.
            let ended_here = self.names.get(&name).map(|known| known.ended);
            if ended_here.is_some_and(|ended_here| ended_here < ended_there) {
                self.change(cx, &name, |known| known.ended = ended_there);
            }
            let ended = ended_here.unwrap_or_default().max(ended_there);

            for (peer, token, millis_left) in votes {
                let name = Arc::clone(&name);
                if token > ended {
                    let expires =
                        cx.turn.now + Duration::from_millis(millis_left).min(LONGEST_LEASE);
                    foreign.push(ForeignVote { name, claim: Claimant { peer, token }, expires });
                } else {
                    corrections.push(TableRow { name, last: ended, ended, votes: Vec::new() });
                }
            }
        }

        // A correction is a table without votes. Its `floor` of 0 reports no greatest token.
        if !corrections.is_empty() {
            cx.send(&seed, Claims::Table { request: None, floor: 0, rows: corrections });
        }
        foreign
    }

    /// Adopts the last tables of the other seeds, because another seed list is in force.
    pub(crate) fn list_changed(&mut self, cx: &mut SeedContext<'_>) {
        for foreign in std::mem::take(&mut self.foreign).into_values() {
            self.adopt(cx, foreign);
        }
    }

    /// Lets the votes of another seed bind this one, as far as there is room for their names.
    fn adopt(&mut self, cx: &mut SeedContext<'_>, foreign: Vec<ForeignVote>) {
        let now = cx.turn.now;
        for ForeignVote { name, claim, expires } in foreign {
            let has_room = self.make_room(cx, &name);
            if !has_room {
                continue;
            }

            let needs_write = self.change(cx, &name, |votes| votes.adopt(now, claim, expires));
            if needs_write {
                self.write(cx, &name, None);
            }
        }
    }

    /// Stops adopting votes once this seed has those of a quorum under the list in force. Returns
    /// whether it has them.
    ///
    /// Each seed sends its votes before a comparison, and TCP keeps that order. So the votes of a
    /// seed are here once it counts for the quorum. Adopted votes go to disk too, because their
    /// seeds may be removed before the lease ends.
    fn finish_adoption(&mut self, cx: &mut SeedContext<'_>) -> bool {
        let in_force = cx.electorate.network().told_number();
        if self.adopted_under != in_force && is_in_quorum(cx) {
            self.adopted_under = in_force;
            // The tables have no releases, so this seed may lack those of the holders so far.
            if self.greatest > 0 {
                let missed = self.note_missed_releases(cx, self.greatest);
                self.persist(cx, vec![missed], self.stored_bound(), Vec::new());
            }
        }

        self.adopted_under == in_force && cx.voting.stage == BootstrapStage::Voting
    }

    // Timers.

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Drops expired votes and silent waiters, and makes the delayed writes.
    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>) {
        while let Some((_, name)) = self.timers.due(cx.turn.now) {
            if self.names.contains_key(&name) {
                // Even an empty change drops the expired votes, and makes the write that is due.
                self.change(cx, &name, |_| ());
            } else {
                self.call_next(cx, &name, None);
            }
        }
    }
}

/// Whether a row from another seed has a valid name, and no vote above its greatest token.
fn is_sane_row(row: &TableRow) -> bool {
    (1..=MAX_NAME).contains(&row.name.len())
        && row.votes.iter().all(|(_, token, _)| *token <= row.last)
}

/// Whether this seed votes, and forms a quorum with seeds that have compared their registries with
/// it under the list in force. Then it has received their votes, because a seed sends those first.
fn is_in_quorum(cx: &SeedContext<'_>) -> bool {
    let network = cx.electorate.network();
    let me = cx.electorate.me();
    let in_force = Some(network.told_number());
    let has_sent = |seed: &&Addr| **seed != me && cx.connections.list_at(seed) == in_force;
    let others = cx.electorate.seeds().iter().filter(has_sent).count();
    cx.voting.may_vote && cx.electorate.is_listed() && others + 1 >= network.quorum()
}

#[cfg(test)]
mod tests;
