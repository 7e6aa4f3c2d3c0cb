//! The clients' writes that are on this peer's disk, and wait for further copies before they are
//! confirmed (docs/design/turnover.md).
//!
//! By default a write waits for a second copy, so that it survives the loss of this machine. But
//! the store has to stay available, so a plain write waits only while that can succeed:
//!
//! 1. It waits for the [candidates](CopyWaits) among the neighbours.
//! 2. If none of them makes progress, all plain writes are confirmed with one copy. They are the
//!    [backlog](CopyWaits) then, and later writes join it without a wait.
//! 3. The backlog stops growing when a candidate makes progress again. Once a candidate has it all,
//!    writes wait again. So writers that are faster than the link get its pace back.
//!
//! A fenced write and one with an explicit number of copies have no such fallback. They fail.
//!
//! Small writes are pushed along the tree, whose neighbours may be frozen or slow. So a write that
//! takes long is [hurried](CopyWaits). The neighbour that has last ended a wait gets the next
//! writes pushed, even if it is not on the tree.

use std::collections::BTreeMap;
use std::time::Duration;

use super::claims::PeerClaims;
use super::context::Context;
use super::copies::KnownCopies;
use super::peer_states::PeerStates;
use crate::proto::base::time::Time;
use crate::proto::base::timers::{Alarm, Timers, earliest};
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::durability::Uncopied;
use crate::proto::kv::renumbering::Renumbering;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::request::{Copies, Done, Reply, StoreError, seen_of};
use crate::proto::kv::write::Edited;
use crate::proto::machine::claims::Fence;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::custody::Custody;

/// Time without progress after which plain writes are confirmed with one copy. With the own disk
/// that is within a second. It is longer than `pings::PING_WHILE_ARRIVING`, the only sign of
/// progress during one long frame.
const PATIENCE: Duration = Duration::from_millis(800);
/// Number of round trips that a distant candidate gets instead, if that is longer. A large write
/// needs two: for its offer, and for its data.
const PATIENCE_ROUND_TRIPS: u32 = 3;
/// Longest wait of a write with the default copies. The project's clients give up after 15 s, and
/// the own disk may have taken 5 s of those.
const LONGEST_WAIT: Duration = Duration::from_secs(8);
/// Time beyond the shortest round trip after which a write is hurried. A healthy neighbour needs
/// less for a sync.
const HURRY_AFTER: Duration = Duration::from_millis(20);

/// The other parts on which the waits depend.
pub(super) struct Parts<'a> {
    pub replica: &'a mut Replication,
    pub copies: &'a KnownCopies,
    pub states: &'a PeerStates,
    pub claims: &'a PeerClaims,
}

/// The copies that a write needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// Two if a candidate takes the write.
    Plain,
    /// Two while the network has a second member.
    Fenced,
    Exactly(usize),
}

#[derive(Debug)]
struct Wait {
    reply: Reply,
    /// The writes that another replica has to have.
    writes: VersionVector,
    need: Need,
    fences: Vec<Fence>,
    since: Time,
    is_hurried: bool,
}

/// The writes that wait for further copies.
///
/// The *candidates* for a copy are the neighbours that have the data of the network, stay, and have
/// a working disk. The *backlog* is the plain writes that were confirmed with one copy, because no
/// candidate made progress. A write is *hurried* by offering it to all neighbours.
#[derive(Debug, Default)]
pub(super) struct CopyWaits {
    /// The waits by the tokens of their requests.
    waiting: BTreeMap<u64, Wait>,
    deadlines: Timers<u64>,
    /// The time at which the plain writes stop waiting, unless a candidate makes progress.
    stall: Alarm,
    next_hurry: Alarm,
    last_progress: Time,
    /// The last writes of the backlog. None while plain writes wait.
    backlog: Option<VersionVector>,
    /// The link whose report has last ended a wait.
    quickest: Option<Conn>,
}

impl CopyWaits {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        earliest([self.deadlines.next(), self.stall.next(), self.next_hurry.next()])
    }

    /// The link over which this peer's own writes are pushed besides the tree.
    pub(crate) fn quickest(&self) -> Option<Conn> {
        self.quickest
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.quickest.take_if(|quickest| *quickest == conn);
    }

    /// Begins the waits of the writes that have reached the disk in this turn. Those that need no
    /// wait are answered.
    pub(crate) fn begin(&mut self, cx: &mut Context, parts: &mut Parts<'_>) {
        let now = cx.now();
        let mut awaited = VersionVector::new();
        let mut needs_all = false;

        for uncopied in std::mem::take(&mut parts.replica.disk.uncopied) {
            let Uncopied { token, reply, copies, fences } = uncopied;
            let Some(writes) = writes_to_copy(&reply) else {
                cx.turn().stored(token, reply);
                continue;
            };

            let (need, within) = match copies {
                Copies::Exactly { count, within } => (Need::Exactly(count), within),
                Copies::One => (Need::Exactly(1), Duration::ZERO),
                Copies::Default if fences.is_empty() => (Need::Plain, LONGEST_WAIT),
                Copies::Default => (Need::Fenced, LONGEST_WAIT),
            };
            let wait = Wait { reply, writes, need, fences, since: now, is_hurried: false };
            let is_over = wait.has_copies(cx, parts)
                || (need == Need::Plain && self.joins_backlog(cx, parts, &wait.writes));
            if is_over {
                wait.answer(cx, parts, token);
                continue;
            }

            // The tree may have only one link here, and does not bring the writes of other
            // replicas again.
            let store = parts.replica.store();
            needs_all |= matches!(need, Need::Exactly(3..))
                || wait.writes.iter().any(|(replica, _)| replica != store.name());
            awaited.merge(&wait.writes);

            if need == Need::Plain && self.stall.next().is_none() {
                self.stall.set(now + patience(cx, parts.states));
            }
            self.next_hurry.set_earlier(now + hurry_time(cx));
            self.deadlines.set(token, now + within);
            self.waiting.insert(token, wait);
        }

        let mut links = cx.links();
        links.retain(|conn| needs_all || parts.replica.feeds.supplies(*conn));
        request_confirmation(cx, &links, &awaited);
    }

    /// Decides whether plain writes are confirmed without a wait, and so belong to the backlog.
    fn joins_backlog(&mut self, cx: &Context, parts: &Parts<'_>, writes: &VersionVector) -> bool {
        let store = parts.replica.store();
        let can_be_awaited = |candidate: Remote| match &self.backlog {
            None => true,
            Some(backlog) => {
                let theirs = parts.copies.at(&candidate.addr);
                theirs.is_some_and(|theirs| store.is_as_far(theirs, backlog))
            }
        };
        if parts.states.copy_candidates(cx).any(can_be_awaited) {
            self.backlog = None;
            return false;
        }

        let is_catching_up = cx.now().since(self.last_progress) < patience(cx, parts.states);
        if self.backlog.is_none() || !is_catching_up {
            self.backlog = Some(writes.clone());
        }
        true
    }

    /// Notes a sign that this peer's writes are getting to a neighbour.
    pub(crate) fn mark_progress(&mut self, cx: &Context, states: &PeerStates, conn: Conn) {
        if states.copy_candidates(cx).any(|candidate| candidate.conn == conn) {
            self.last_progress = cx.now();
            self.restart_stall(cx, states);
        }
    }

    /// Gives the candidates their whole time again, as after a pause of this process.
    pub(crate) fn restart_stall(&mut self, cx: &Context, states: &PeerStates) {
        if self.stall.next().is_some() {
            self.stall.set(cx.now() + patience(cx, states));
        }
    }

    /// Answers the writes that have their copies now. The cause is a report over the link `from`,
    /// or else a change of the members.
    pub(crate) fn check(&mut self, cx: &mut Context, parts: &Parts<'_>, from: Option<Conn>) {
        let copied = self.tokens_of(|wait| wait.has_copies(cx, parts));
        if !copied.is_empty() && from.is_some() {
            self.quickest = from;
        }
        self.end(cx, parts, copied);
    }

    /// Handles the timers that are due.
    pub(crate) fn wake(&mut self, cx: &mut Context, parts: &mut Parts<'_>) {
        let now = cx.now();
        while let Some((_, token)) = self.deadlines.due(now) {
            self.end(cx, parts, vec![token]);
        }
        if self.stall.next().is_some_and(|at| at <= now) {
            self.fall_back(cx, parts);
        }
        if self.next_hurry.next().is_some_and(|at| at <= now) {
            self.hurry(cx, parts);
        }
    }

    /// Confirms all plain writes with one copy, because no candidate makes progress.
    fn fall_back(&mut self, cx: &mut Context, parts: &Parts<'_>) {
        let mut backlog = VersionVector::new();
        for wait in self.waiting.values().filter(|wait| wait.need == Need::Plain) {
            backlog.merge(&wait.writes);
        }
        self.backlog = Some(backlog);

        let advice = "no neighbour takes them; they are confirmed at once until one has caught up";
        cx.warn_once("writes have one copy", vec![("advice", advice.to_owned())]);
        self.end(cx, parts, self.tokens_of(|wait| wait.need == Need::Plain));
    }

    /// Offers the awaited writes to all neighbours, if one of them has waited too long.
    fn hurry(&mut self, cx: &mut Context, parts: &mut Parts<'_>) {
        self.next_hurry.cancel();
        let unhurried = self.waiting.values().filter(|wait| !wait.is_hurried);
        let Some(since) = unhurried.map(|wait| wait.since).min() else { return };
        let due = since + hurry_time(cx);
        if cx.now() < due {
            return self.next_hurry.set(due);
        }

        let mut awaited = VersionVector::new();
        for wait in self.waiting.values_mut() {
            wait.is_hurried = true;
            awaited.merge(&wait.writes);
        }

        let feeds = &mut parts.replica.feeds;
        for candidate in parts.states.copy_candidates(cx) {
            if feeds.needs_offers(candidate.conn) {
                feeds.owe(candidate.conn);
            }
        }
        request_confirmation(cx, &cx.links(), &awaited);
    }

    /// Answers all writes, because this peer stops.
    pub(crate) fn stop(&mut self, cx: &mut Context, parts: &Parts<'_>) {
        self.end(cx, parts, self.tokens_of(|_| true));
    }

    /// Makes the writes wait for copies under their new dots. All links are opened anew, so the
    /// candidates get their whole time again.
    pub(crate) fn renumber(&mut self, cx: &Context, states: &PeerStates, change: &Renumbering) {
        for wait in self.waiting.values_mut() {
            change.change_vector(&mut wait.writes);
            change.change_reply(&mut wait.reply);
        }
        if let Some(backlog) = &mut self.backlog {
            change.change_vector(backlog);
        }
        self.restart_stall(cx, states);
    }

    /// Forgets a write whose client no longer waits.
    pub(crate) fn cancel(&mut self, token: u64) {
        self.deadlines.cancel(&token);
        self.waiting.remove(&token);
    }

    fn tokens_of(&self, is_wanted: impl Fn(&Wait) -> bool) -> Vec<u64> {
        let wanted = self.waiting.iter().filter(|(_, wait)| is_wanted(wait));
        wanted.map(|(token, _)| *token).collect()
    }

    /// Answers these writes with the copies that they have now.
    fn end(&mut self, cx: &mut Context, parts: &Parts<'_>, tokens: Vec<u64>) {
        for token in tokens {
            self.deadlines.cancel(&token);
            if let Some(wait) = self.waiting.remove(&token) {
                wait.answer(cx, parts, token);
            }
        }

        if !self.waiting.values().any(|wait| wait.need == Need::Plain) {
            self.stall.cancel();
        }
        if self.waiting.is_empty() {
            self.next_hurry.cancel();
        }
    }
}

impl Wait {
    /// Number of replicas for which this write waits, this one included.
    fn needed(&self, cx: &Context, states: &PeerStates) -> usize {
        match self.need {
            Need::Exactly(count) => count,
            Need::Fenced if !states.may_have_second_replica(cx) => 1,
            Need::Plain | Need::Fenced => 2,
        }
    }

    fn has_copies(&self, cx: &Context, parts: &Parts<'_>) -> bool {
        parts.copies.count(parts.replica.store(), &self.writes) >= self.needed(cx, parts.states)
    }

    /// Sends the answer. It is an error if the copies are too few or too late. The write is not
    /// taken back.
    fn answer(self, cx: &mut Context, parts: &Parts<'_>, token: u64) {
        let now = cx.now();
        let copies = parts.copies.count(parts.replica.store(), &self.writes);
        let needed = self.needed(cx, parts.states);
        let is_in_time = self.fences.iter().all(|fence| parts.claims.is_in_time(now, fence));

        let reply = if copies < needed && self.need != Need::Plain {
            let waited = Duration::from_millis(now.since(self.since).as_millis() as u64);
            let seen = seen_of(&self.reply).cloned().unwrap_or_default();
            Err(StoreError::FewCopies { copies, waited, seen })
        } else if needed > 1 && !is_in_time {
            Err(StoreError::CopiedLate)
        } else {
            self.reply.map(|done| Done { copies, ..done })
        };
        cx.turn().stored(token, reply);
    }
}

/// The writes that another replica needs before this answer may leave. None if there are none, as
/// after a refusal.
fn writes_to_copy(reply: &Reply) -> Option<VersionVector> {
    // An empty batch makes no write, nor does a delete that finds no key. But they may repeat an
    // earlier request that still lacks its copies, so they wait for all writes that the client has
    // seen. Otherwise the last write stands for all, because a replica applies them in order.
    let writes = match reply {
        Ok(Done { edited, seen, .. }) if edited.is_empty() => seen.bound(),
        Ok(Done { edited, seen, .. }) if edited.contains(&Edited::Absent) => seen.bound(),
        Err(StoreError::NotFound(seen)) => seen.bound(),
        Ok(Done { edited, .. }) => {
            let last = edited.last()?.dot()?;
            [(last.replica.clone(), last.count)].into_iter().collect()
        }
        Err(_) => return None,
    };
    (!writes.is_empty()).then_some(writes)
}

/// Requests the neighbours at these links to confirm the `writes` as soon as those are on their
/// disks.
fn request_confirmation(cx: &mut Context, links: &[Conn], writes: &VersionVector) {
    for (replica, count) in writes.iter() {
        let write = Dot { replica: replica.clone(), count };
        cx.turn().send_many(links.to_vec(), Custody::AwaitCopy(write));
    }
}

/// The time for which plain writes wait without progress.
fn patience(cx: &Context, states: &PeerStates) -> Duration {
    let candidates = states.copy_candidates(cx);
    let round_trips = candidates.filter_map(|link| cx.neighbours.get(&link.addr)?.round_trip());
    PATIENCE.max(round_trips.max().unwrap_or_default() * PATIENCE_ROUND_TRIPS)
}

/// The time after which a write is hurried.
fn hurry_time(cx: &Context) -> Duration {
    let nearest = cx.neighbours.values().filter_map(|neighbour| neighbour.round_trip()).min();
    HURRY_AFTER + nearest.unwrap_or_default()
}
