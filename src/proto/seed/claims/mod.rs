//! This seed's votes on claims: names of which each has at most one holder (docs/design/claims.md).
//!
//! A peer holds a name while a quorum of seeds has voted for it. Each seed votes for one holder at a
//! time, and its vote ends with the lease. Since two quorums share a seed, there are never two
//! holders. Each grant has a fencing token, and a seed accepts only a greater one than before.
//!
//! A seed that is new, or whose seed list has changed, first adopts the votes of a quorum. At other
//! times the vote of one seed does not bind another. So a minority cannot block a name.
//!
//! This file handles peers and other seeds, and writes the votes to disk. `name_votes` has the votes
//! for one name, and `lines` its waiters and watchers. `former_names` has the last holders of further names.

mod former_names;
mod lines;
mod name_votes;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use self::former_names::FormerNames;
use self::lines::Lines;
use self::name_votes::{Decision, NameVotes};
use super::context::SeedContext;
use super::pending_writes::PendingWrite;
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::limits::Limit;
use crate::proto::base::planted::{ClaimFlaw, Flaw};
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::claims::{MissedHolders, StoredClaim};
use crate::proto::machine::{Conn, Remote};
use crate::proto::membership::change::BootstrapStage;
use crate::proto::message::Breach;
use crate::proto::message::claims::{
    ClaimVote, Claims, FencingToken, LEASES, LineState, MAX_NAME, MAX_NAMES, Report, TableRow,
    Ticket, ToClaimant, ToVoter, VoteRequest,
};
use crate::proto::message::last_holders::{Gap, LastHolders, NeededWrites, Release};

/// Time for which a release is not written while peers wait for its name. It shares the write of the next vote, so a
/// change of holder costs one write. The holder repeats its release until it is on disk.
const WRITE_DELAY: Duration = Duration::from_millis(20);
/// The same time without waiters, at a seed that has written votes this recently. Any other seed writes a release at once:
/// the holder's program has gone on already, and a crash of its peer and the seeds would lose the release.
const BUSY_WRITE_DELAY: Duration = Duration::from_millis(2);
/// Duration of a write after which the disk counts as stalled. Waiters then rely on other seeds.
const STALLED: Duration = Duration::from_millis(500);
/// Time for which no waiter gets its turn after this seed has started, or could not vote. All waiters
/// return to their lines in that time, so the first one to return is not preferred.
const OPENING: Duration = Duration::from_millis(450);
/// The same time after this seed has learned that it has forgotten a list, and so perhaps votes. Each holder
/// polls the seeds in that time, and renews its claim.
const OPENING_AFTER_LOSS: Duration = Duration::from_secs(12);

/// Answers that wait for a write, each with its connection.
type Answers = Vec<(Conn, ToClaimant)>;
/// A vote that another seed has reported, with the time at which it ends.
type ForeignVote = (Arc<str>, (Addr, u64), Time);

/// The votes of this seed on names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ClaimVotes {
    names: SortedMap<Arc<str>, NameVotes>,
    /// The names without a vote, by their last token. The first one is forgotten when room is needed.
    free: SortedSet<(u64, Arc<str>)>,
    /// The greatest token among the names that were forgotten, and among those that other seeds have
    /// reported. New claims have to be greater.
    token_bound: u64,
    /// The greatest token of all.
    greatest: u64,
    /// Number of the seed list under which this seed has adopted the votes of a quorum.
    adopted_under: u64,
    /// The votes in the last table of each other seed. A table can arrive just before the seed list
    /// under which it has to be adopted.
    foreign: SortedMap<Addr, Vec<ForeignVote>>,
    former: FormerNames,
    missed: MissedHolders,
    lines: Lines,
    /// Time before which no waiter gets its turn.
    opens: Time,
    /// The names whose write is delayed, each with its deadline and the answers that wait for it.
    delayed: SortedMap<Arc<str>, (Time, Answers)>,
    /// The start of each write that is not on disk yet, oldest first.
    writing: VecDeque<Time>,
    /// Time up to which this seed expects a further vote, because it has just written one.
    busy_until: Time,
    timers: Timers<Arc<str>>,
    pub flaw: ClaimFlaw,
}

impl ClaimVotes {
    /// Restores the votes that were on disk.
    pub fn recover(&mut self, claims: impl IntoIterator<Item = StoredClaim>) {
        for claim in claims {
            self.greatest = self.greatest.max(claim.token);
            if claim.name.is_empty() {
                (self.token_bound, self.adopted_under) = (claim.token, claim.lease);
            } else {
                self.names.insert(Arc::clone(&claim.name), NameVotes::recover(claim));
            }
        }
    }

    /// Restores the last holders that were on disk, after the votes.
    pub fn recover_holders(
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

    /// Begins all leases anew.
    pub fn start(&mut self, cx: &mut SeedContext<'_>) {
        let now = cx.turn.now;
        // Release 0.1.3 has merged the pasts of forgotten names into a record without a name.
        if self.former.take("").is_some() {
            let missed = self.note_missed(cx, self.greatest);
            cx.persist(vec![missed, PendingWrite::LastHolders("".into(), None)]);
        }
        for (name, votes) in &mut self.names {
            votes.restart(now);
            self.greatest = self.greatest.max(votes.last);
            match votes.next_expiry() {
                Some(expiry) => {
                    self.timers.set(Arc::clone(name), expiry);
                    self.opens = now + OPENING;
                }
                None => drop(self.free.insert((votes.last, Arc::clone(name)))),
            }
        }
    }

    /// Lets the holders come first, because this seed may have forgotten its votes for them.
    pub fn await_holders(&mut self, now: Time) {
        self.opens = now + OPENING_AFTER_LOSS;
    }

    /// Number of names for which this seed has voted, and of the peers in its lines.
    pub fn counts(&self) -> (usize, usize) {
        (self.names.len() - self.free.len(), self.lines.waiters())
    }

    // Peers.

    /// Handles a message of a peer. `is_member` is whether the peer is the member at its address, and `founded` the
    /// time at which the seeds have founded the network.
    pub fn peer_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        Remote { conn, addr: peer }: Remote,
        is_member: bool,
        founded: Option<Time>,
        list: u64,
        message: ToVoter,
    ) -> Result<(), Breach> {
        if !message.is_sane() {
            return Err(Breach);
        }
        let (now, in_force) = (cx.turn.now, cx.electorate.network().told_number());
        // A vote that is due to expire must not be reported or renewed.
        self.wake(cx);
        let knows_votes = self.finish_adoption(cx);
        let may_vote = knows_votes && is_in_quorum(cx);
        let is_entitled = is_member && list == in_force;
        let is_stalled = self.writing.front().is_some_and(|at| now.since(*at) > STALLED);
        let is_ready = may_vote && !is_stalled && is_entitled;
        match message {
            ToVoter::Read { .. } | ToVoter::List { .. } if !knows_votes => {}
            ToVoter::Read { name, number, watches } => {
                if watches {
                    self.lines.watch(now, &name, (conn, number));
                }
                let report = Report { number, ..self.report_on(now, &name) };
                cx.turn.send(conn, ToClaimant::Report(report));
            }
            ToVoter::List { number } => {
                let votes = self.names.iter().filter_map(|(name, votes)| votes.reported(now, name));
                let report = Report { number, free: None, last_ticket: 0, votes: votes.collect() };
                cx.turn.send(conn, ToClaimant::Report(report));
            }
            ToVoter::Wait { name, ticket, stands } => {
                if !may_vote || is_stalled {
                    self.opens = self.opens.max(now + OPENING);
                }
                self.wait(cx, &name, (ticket, peer, conn), stands, is_ready);
            }
            ToVoter::Try(VoteRequest { name, token, .. })
                if !is_ready || !self.is_open_to(now, &name, conn, token) =>
            {
                cx.turn.send(conn, ToClaimant::NotFree { name, token });
            }
            ToVoter::Request(request) | ToVoter::Try(request) => {
                let decision = match self.names.get(&request.name).and_then(NameVotes::voted) {
                    _ if may_vote && is_entitled => {
                        self.vote(cx, Remote { conn, addr: peer }, &request)
                    }
                    // A seed that has lost its registry has no such member, but may have a new holder.
                    Some((by, token)) if may_vote && request.holds && token > request.token.0 => {
                        Decision::Answer(ClaimVote::Held { by, token })
                    }
                    _ => Decision::Answer(ClaimVote::Unready),
                };
                self.answer(cx, conn, request, decision, founded);
            }
            ToVoter::Release { name, token, held } => {
                // A peer before protocol version 13 names no past.
                let needed = NeededWrites::of_all_members(Default::default());
                let release = held.then_some(Release { token, needed, is_finished: Some(true) });
                self.release(cx, Remote { conn, addr: peer }, name, token, release);
            }
            ToVoter::ReleaseAfter { name, release } => {
                self.release(
                    cx,
                    Remote { conn, addr: peer },
                    name,
                    release.token,
                    Some(release.into()),
                );
            }
            ToVoter::ReleaseUnconfirmed { name, mut release, unconfirmed } => {
                release.needed.unconfirmed = unconfirmed;
                self.release(cx, Remote { conn, addr: peer }, name, release.token, Some(*release));
            }
            ToVoter::ReleaseWith { name, release } => {
                self.release(cx, Remote { conn, addr: peer }, name, release.token, Some(*release));
            }
        }
        Ok(())
    }

    /// Whether a peer may get the vote without a turn, or repeats the request that has got it.
    fn is_open_to(&self, now: Time, name: &str, conn: Conn, token: FencingToken) -> bool {
        match self.state_of(now, name) {
            LineState::Turn { .. } => !self.lines.has_other_waiters(name, conn),
            LineState::Voted { token: voted, .. } => voted == token,
            _ => false,
        }
    }

    /// Handles a peer that enters a line, stays in it or leaves it.
    fn wait(
        &mut self,
        cx: &mut SeedContext<'_>,
        name: &Arc<str>,
        waiter: (Ticket, Addr, Conn),
        stands: bool,
        mut is_ready: bool,
    ) {
        let (ticket, peer, conn) = waiter;
        let rank = (ticket, peer, conn);
        if !stands || !is_ready {
            self.lines.leave(name, rank);
        } else if !self.lines.enter(cx.turn.now, name, rank) {
            cx.turn.over_limit(Limit::Names, Some(peer));
            is_ready = false;
        }
        if is_ready && self.state_of(cx.turn.now, name) == LineState::Full && stands {
            cx.turn.over_limit(Limit::Names, Some(peer));
        }
        if !is_ready {
            let (name, state) = (Arc::clone(name), LineState::Unready);
            cx.turn.send(conn, ToClaimant::Line { name, ticket, state });
        }
        self.call_next(cx, name, is_ready.then_some(rank));
    }

    fn vote(&mut self, cx: &mut SeedContext<'_>, from: Remote, request: &VoteRequest) -> Decision {
        if !self.make_room(cx, &request.name) {
            cx.turn.over_limit(Limit::Names, Some(from.addr));
            return Decision::Answer(ClaimVote::Unready);
        }
        let (now, bound, flaws) =
            (cx.turn.now, self.token_bound, (cx.electorate.flaw(), self.flaw));
        let vote =
            |votes: &mut NameVotes| (votes.vote(now, from, request, bound, flaws), votes.last);
        let (decision, last) = self.change(cx, &request.name, vote);
        if matches!(decision, Decision::Write) && request.token.0 < last {
            // On disk, the new vote replaces the one with the greater token.
            self.raise_bound(cx, last);
        }
        decision
    }

    fn answer(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        VoteRequest { name, token, sent, holds, waits, .. }: VoteRequest,
        decision: Decision,
        founded: Option<Time>,
    ) {
        let is_granted = matches!(decision, Decision::Write | Decision::Answer(ClaimVote::Granted));
        let votes = if is_granted && !holds { self.names.get(&name) } else { None };
        let last = votes.map(|votes| {
            (votes.last_holders.clone(), self.gap_before(cx, &votes.last_holders, founded))
        });
        let answer = |vote| match last {
            Some(record) => ToClaimant::grant(Arc::clone(&name), (token, sent), record),
            None => ToClaimant::Vote { name: Arc::clone(&name), token, sent, vote },
        };
        match decision {
            Decision::Answer(vote) => {
                if waits && matches!(vote, ClaimVote::Held { .. }) {
                    self.lines.enter_without_ticket(&name, conn);
                }
                cx.turn.send(conn, answer(vote));
            }
            Decision::Write => {
                self.write(cx, &name, Some((conn, answer(ClaimVote::Granted))));
                self.write_delayed(cx);
            }
        }
    }

    /// The time before which this seed knows no holder of a name. None if it has a release from after that time.
    fn gap_before(
        &self,
        cx: &SeedContext<'_>,
        last: &LastHolders,
        founded: Option<Time>,
    ) -> Option<Gap> {
        let had_holders = self.missed.token > 0;
        let until = if had_holders { Some(self.missed.until) } else { founded };
        if last.released_token() > self.missed.token {
            return None;
        }
        Some(Gap { age: cx.turn.wall().since(until?), had_holders })
    }

    /// Notes that this seed may lack the releases up to a token. Returns the write of that.
    fn note_missed(&mut self, cx: &SeedContext<'_>, token: u64) -> PendingWrite {
        self.missed = MissedHolders { token: self.missed.token.max(token), until: cx.turn.wall() };
        PendingWrite::HoldersMissed(self.missed)
    }

    /// Ends a claim, and acknowledges that once a restart cannot undo it.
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
        let delay = if self.lines.has_waiters(&name) {
            WRITE_DELAY
        } else if !self.writing.is_empty() || cx.turn.now < self.busy_until {
            BUSY_WRITE_DELAY
        } else {
            Duration::ZERO
        };
        let delayed = self.delayed.entry(Arc::clone(&name));
        delayed.or_insert((cx.turn.now + delay, Vec::new())).1.push((conn, answer));
        self.change(cx, &name, |votes| votes.release(peer, token.0, release));
    }

    /// Takes the peer of a closed connection out of all lines. Without one it drops silent peers.
    pub fn drop_absent(&mut self, cx: &mut SeedContext<'_>, closed: Option<Conn>) {
        for name in self.lines.drop_absent(cx.turn.now, closed) {
            self.call_next(cx, &name, None);
        }
    }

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
            Some((by, token)) => LineState::Voted { by, token: FencingToken(token) },
            None if votes.is_none() && self.is_full() => LineState::Full,
            None if now < self.opens => LineState::Opening,
            None => {
                let least =
                    votes.map_or(self.token_bound + 1, |votes| votes.least(self.token_bound));
                // Making room for the name raises the bound of tokens.
                let is_replacing =
                    votes.is_none() && self.names.len() >= Bound::Names.of(MAX_NAMES);
                let forgotten = if is_replacing { self.free.first() } else { None };
                LineState::Turn { least: forgotten.map_or(least, |(last, _)| least.max(last + 1)) }
            }
        }
    }

    // The state of a name.

    /// Changes the votes of a known name. Then it drops those that are over, and notifies the waiters
    /// and the watchers.
    fn change<T>(
        &mut self,
        cx: &mut SeedContext<'_>,
        name: &Arc<str>,
        change: impl FnOnce(&mut NameVotes) -> T,
    ) -> T {
        let now = cx.turn.now;
        let recalled = || NameVotes::after(self.former.take(name).unwrap_or_default());
        let votes = self.names.entry(Arc::clone(name)).or_insert_with(recalled);
        let reported = |votes: &NameVotes| {
            votes.reported(now, name).map(|vote| (vote.claim.token, vote.is_renewed))
        };
        let before = reported(votes);
        if votes.voted().is_none() {
            self.free.remove(&(votes.last, Arc::clone(name)));
        }
        let result = change(votes);
        // A dropped vote that stayed on disk would get a new lease at each restart.
        if votes.drop_over(now) {
            self.delayed.entry(Arc::clone(name)).or_insert((now + WRITE_DELAY, Vec::new()));
        }
        if votes.voted().is_none() {
            self.free.insert((votes.last, Arc::clone(name)));
        }
        self.greatest = self.greatest.max(votes.last);
        if reported(votes) != before {
            self.lines.notify_watchers(&mut cx.turn, name, &self.report_on(now, name));
        }
        if self.delayed.get(name).is_some_and(|(due, _)| *due <= now) {
            self.write(cx, name, None);
        }
        self.call_next(cx, name, None);
        result
    }

    /// Gives the first waiter its turn if the name is free, answers `asking`, and sets the timer.
    fn call_next(
        &mut self,
        cx: &mut SeedContext<'_>,
        name: &Arc<str>,
        asking: Option<(Ticket, Addr, Conn)>,
    ) {
        let state = match (self.state_of(cx.turn.now, name), asking) {
            (LineState::Voted { by, token }, Some((_, peer, _)))
                if self.flaw == ClaimFlaw::TrustsAddress && by == peer
                    || cx.electorate.flaw() == Flaw::TwoHolders =>
            {
                LineState::Turn { least: token.0 + 1 }
            }
            (LineState::Voted { by, token }, _)
                if self.names.get(name).is_some_and(|votes| votes.has_candidate(cx.turn.now)) =>
            {
                LineState::Candidate { by, token }
            }
            (state, _) => state,
        };
        let times = [
            self.lines.call(&mut cx.turn, name, state, asking),
            (state == LineState::Opening && self.lines.has_waiters(name)).then_some(self.opens),
            self.names.get(name).and_then(NameVotes::next_expiry),
            self.delayed.get(name).map(|(due, _)| *due),
        ];
        match times.into_iter().flatten().min() {
            Some(next) => self.timers.set(Arc::clone(name), next),
            None => self.timers.cancel(name),
        }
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
        let Some((last, name)) = self.free.pop_first() else { return !self.is_full() };
        self.token_bound = self.token_bound.max(last);
        let answers = self.delayed.remove(&name).map(|(_, answers)| answers).unwrap_or_default();
        let mut before = self.keep_last_holders(cx, &name);
        before.push(PendingWrite::ForgetClaim { name, token_bound: self.token_bound });
        self.persist(cx, before, self.stored_bound(), answers);
        true
    }

    /// Forgets the votes of a name, and keeps its last holders if the next one needs any writes. Returns the changes
    /// for the disk.
    fn keep_last_holders(&mut self, cx: &SeedContext<'_>, name: &Arc<str>) -> Vec<PendingWrite> {
        let NameVotes { last_holders, has_news, .. } = self.names.remove(name).unwrap_or_default();
        if !last_holders.has_needs() {
            return vec![PendingWrite::LastHolders(Arc::clone(name), None)];
        }
        let mut writes = Vec::new();
        if has_news {
            writes.push(PendingWrite::LastHolders(Arc::clone(name), Some(last_holders.clone())));
        }
        self.former.insert(Arc::clone(name), last_holders);
        let dropped = self.former.drop_oldest();
        if let Some((token, _)) = dropped.last() {
            writes.push(self.note_missed(cx, *token));
        }
        writes.extend(dropped.into_iter().map(|(_, name)| PendingWrite::LastHolders(name, None)));
        writes
    }

    // The disk.

    /// Writes the votes of a name. Afterwards it sends `answer`, and the answers that were delayed.
    fn write(
        &mut self,
        cx: &mut SeedContext<'_>,
        name: &Arc<str>,
        answer: Option<(Conn, ToClaimant)>,
    ) {
        let Some(votes) = self.names.get_mut(name) else { return };
        let (claim, mut before) = (votes.to_stored(name), Vec::new());
        if std::mem::take(&mut votes.has_news) {
            before.push(PendingWrite::LastHolders(
                Arc::clone(name),
                Some(votes.last_holders.clone()),
            ));
        }
        let delayed = self.delayed.remove(name).into_iter().flat_map(|(_, answers)| answers);
        self.persist(cx, before, claim, answer.into_iter().chain(delayed).collect());
    }

    /// Writes all that was delayed, together with a vote or before a stop.
    pub fn write_delayed(&mut self, cx: &mut SeedContext<'_>) {
        for name in self.delayed.keys().cloned().collect::<Vec<_>>() {
            self.write(cx, &name, None);
        }
    }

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

    fn stored_bound(&self) -> StoredClaim {
        StoredClaim { token: self.token_bound, lease: self.adopted_under, ..StoredClaim::default() }
    }

    /// Makes sure that new claims need a greater token than this one, also after a restart.
    fn raise_bound(&mut self, cx: &mut SeedContext<'_>, token: u64) {
        if token > self.token_bound {
            (self.token_bound, self.greatest) = (token, self.greatest.max(token));
            self.persist(cx, Vec::new(), self.stored_bound(), Vec::new());
        }
    }

    /// Notes that the votes of a name are on disk.
    pub fn written(&mut self, cx: &mut SeedContext<'_>, claim: &StoredClaim) {
        self.writing.pop_front();
        self.busy_until = cx.turn.now + BUSY_WRITE_DELAY;
        if self.names.contains_key(&claim.name) {
            self.change(cx, &claim.name, |votes| votes.written(claim));
        }
    }

    // Other seeds.

    /// All votes, for another seed. None if no name was ever claimed. Of the free names it has only
    /// the greatest token.
    pub fn table(&self, now: Time) -> Option<Claims> {
        let voted = self.names.iter().filter(|(_, votes)| votes.voted().is_some());
        let rows = voted.map(|(name, votes)| votes.row(now, name)).collect();
        (self.greatest > 0).then_some(Claims::Table { request: None, floor: self.greatest, rows })
    }

    /// Handles the table of another seed.
    pub fn seed_message(
        &mut self,
        cx: &mut SeedContext<'_>,
        seed: Addr,
        message: Claims,
    ) -> Result<(), Breach> {
        let now = cx.turn.now;
        let Claims::Table { request: None, floor: reported, rows } = message else {
            return Err(Breach);
        };
        let is_sane = |row: &TableRow| {
            (1..=MAX_NAME).contains(&row.name.len())
                && row.votes.iter().all(|(_, token, _)| *token <= row.last)
        };
        let count: usize = rows.iter().map(|row| row.votes.len().max(1)).sum();
        let greatest = rows.iter().map(|row| row.last.max(row.ended)).fold(reported, u64::max);
        if count > MAX_NAMES * 4 || greatest >= u64::MAX - 1 || !rows.iter().all(is_sane) {
            return Err(Breach);
        }
        let adopts = !self.finish_adoption(cx) || self.flaw == ClaimFlaw::SpreadsVotes;
        let is_correction = !rows.is_empty() && rows.iter().all(|row| row.votes.is_empty());
        let (mut foreign, mut corrections) = (Vec::new(), Vec::new());
        for TableRow { name, ended, votes, .. } in rows {
            let known = self.names.get(&name).map(|known| known.ended);
            if known.is_some_and(|known| known < ended) {
                self.change(cx, &name, |known| known.ended = ended);
            }
            let ended = known.unwrap_or_default().max(ended);
            for (holder, token, left) in votes {
                let (name, left) = (Arc::clone(&name), Duration::from_millis(left).min(LEASES.1));
                if token > ended {
                    foreign.push((name, (holder, token), now + left));
                } else {
                    corrections.push(TableRow { name, last: ended, ended, votes: Vec::new() });
                }
            }
        }
        if !corrections.is_empty() {
            // That seed has missed a release.
            cx.send(&seed, Claims::Table { request: None, floor: 0, rows: corrections });
        }
        if adopts {
            self.adopt(cx, foreign);
        } else if !is_correction {
            self.foreign.insert(seed, foreign);
        }
        // The seeds that have voted for these tokens may lose their disks, one after another.
        self.raise_bound(cx, greatest);
        Ok(())
    }

    /// Adopts the last tables of the other seeds, because another seed list is in force.
    pub fn list_changed(&mut self, cx: &mut SeedContext<'_>) {
        for foreign in std::mem::take(&mut self.foreign).into_values() {
            self.adopt(cx, foreign);
        }
    }

    fn adopt(&mut self, cx: &mut SeedContext<'_>, foreign: Vec<ForeignVote>) {
        let now = cx.turn.now;
        for (name, claim, expires) in foreign {
            if self.make_room(cx, &name)
                && self.change(cx, &name, |votes| votes.adopt(now, claim, expires))
            {
                self.write(cx, &name, None);
            }
        }
    }

    /// Stops adopting votes once this seed has those of a quorum under the list in force. Returns
    /// whether it has them.
    ///
    /// Each seed sends its votes before a comparison, and TCP keeps that order. So the votes of a seed are here once it
    /// counts for the quorum. Adopted votes go to disk too, because their seeds may be removed before the lease ends.
    fn finish_adoption(&mut self, cx: &mut SeedContext<'_>) -> bool {
        let in_force = cx.electorate.network().told_number();
        if self.adopted_under != in_force && is_in_quorum(cx) {
            self.adopted_under = in_force;
            if self.greatest > 0 {
                let missed = self.note_missed(cx, self.greatest);
                self.persist(cx, vec![missed], self.stored_bound(), Vec::new());
            }
        }
        self.adopted_under == in_force && cx.voting.stage == BootstrapStage::Voting
    }

    // Timers.

    pub fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Drops expired votes and silent waiters, and makes the delayed writes.
    pub fn wake(&mut self, cx: &mut SeedContext<'_>) {
        while let Some((_, name)) = self.timers.due(cx.turn.now) {
            match self.names.contains_key(&name) {
                true => self.change(cx, &name, |_| ()),
                false => self.call_next(cx, &name, None),
            }
        }
    }
}

/// Whether this seed votes, and forms a quorum with seeds that have compared their registries with it
/// under the list in force. Then it has received their votes, because a seed sends those first.
fn is_in_quorum(cx: &SeedContext<'_>) -> bool {
    let network = cx.electorate.network();
    let (me, in_force) = (cx.electorate.me(), Some(network.told_number()));
    let has_sent = |seed: &&Addr| **seed != me && cx.connections.list_at(seed) == in_force;
    let others = cx.electorate.seeds().iter().filter(has_sent).count();
    cx.voting.may_vote && cx.electorate.is_listed() && others + 1 >= network.quorum()
}

#[cfg(test)]
mod tests;
