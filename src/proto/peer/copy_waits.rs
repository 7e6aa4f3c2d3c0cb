//! The clients' writes that are on this peer's disk, and wait for further copies before they are
//! confirmed (docs/design/turnover.md). `copy_rule` decides which replicas count.
//!
//! By default a write waits for a second copy, so that it survives the loss of this machine. But
//! the store has to stay available, so a plain write waits only while that can succeed:
//!
//! 1. It waits while one of the [candidates](CopyRule::candidates) makes progress, up to a limit.
//! 2. If none does, all plain writes are confirmed with one copy. Later ones skip the wait until a
//!    candidate takes data again (`copy_backlog`).
//!
//! A fenced write waits in the same way. Then it still needs a second peer, on any machine, and
//! waits for that while any neighbour takes data. A write with an explicit number of copies has no
//! fallback. A write with one copy waits only if it is *throttled*: other writes wait behind a
//! backlog, which it would otherwise keep growing.
//!
//! Small writes are pushed along the tree, whose neighbours may be frozen, slow or on this machine.
//! So a write that takes long is *hurried*, by offering it to all neighbours. The neighbour that has
//! last ended a wait gets the next writes pushed, even if it is not on the tree.

use std::collections::BTreeMap;
use std::time::Duration;

use super::claims::PeerClaims;
use super::context::Context;
use super::copies::KnownCopies;
use super::copy_backlog::{CopyBacklog, throttle_time};
use super::copy_rule::{CopyRule, Holders, has_second_member, takes_writes};
use super::peer_states::PeerStates;
use crate::proto::base::time::Time;
use crate::proto::base::timers::{Alarm, Timers, earliest};
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::durability::Uncopied;
use crate::proto::kv::renumbering::Renumbering;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::request::{ClientRequest, Copies, Done, Reply, StoreError, seen_of};
use crate::proto::kv::write::Edited;
use crate::proto::machine::Conn;
use crate::proto::machine::claims::Fence;
use crate::proto::message::custody::Custody;

/// Time without progress after which plain writes are confirmed with one copy. With the own disk
/// that is within a second. It is longer than `pings::PING_WHILE_ARRIVING`, the only sign of
/// progress during one long frame.
const PATIENCE: Duration = Duration::from_millis(800);
/// Number of round trips that a distant candidate gets instead, if that is longer. A large write
/// needs two: for its offer, and for its data.
const PATIENCE_ROUND_TRIPS: u32 = 3;
/// Longest wait of a plain or throttled write. The project's clients give up after 15 s, and the
/// own disk may have taken 5 s of those. A fenced write fails after this time without progress.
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

/// A sign that this peer's writes are getting to a neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The neighbour has taken data: it reports writes, confirms bytes, or works on a snapshot.
    Taken,
    /// It pings, as it does while a long frame arrives. So does a neighbour that receives nothing,
    /// so this only extends the current waits.
    Pinged,
}

/// The copies for which a write waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// Two, if a candidate takes the write.
    Candidate,
    /// A second peer on any machine, while the network has a second member. This is the need of a
    /// fenced write that no candidate has taken.
    SecondPeer,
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
#[derive(Debug, Default)]
pub(super) struct CopyWaits {
    /// The waits by the tokens of their requests.
    waiting: BTreeMap<u64, Wait>,
    /// The answers to the throttled writes, by the same tokens.
    throttled: BTreeMap<u64, Reply>,
    deadlines: Timers<u64>,
    /// The time at which the waits for a candidate end, unless one makes progress.
    stall: Alarm,
    next_hurry: Alarm,
    /// The time at which the throttling ends, unless another write begins to wait. It bridges the
    /// gap between two writes of one client.
    throttle_end: Alarm,
    /// The time of the last progress of any neighbour that takes writes.
    last_progress: Time,
    backlog: CopyBacklog,
    /// The link whose report has last ended a wait.
    quickest: Option<Conn>,
    /// The last write whose confirmation was requested before it was on this peer's disk.
    requested_ahead: Option<Dot>,
}

impl CopyWaits {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        earliest([
            self.deadlines.next(),
            self.stall.next(),
            self.next_hurry.next(),
            self.throttle_end.next(),
        ])
    }

    /// The link over which this peer's own writes are pushed besides the tree.
    pub(crate) fn quickest(&self) -> Option<Conn> {
        self.quickest
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.quickest.take_if(|quickest| *quickest == conn);
    }

    /// Throttles a new write with one copy, if other writes wait behind a backlog.
    pub(crate) fn throttle(&self, now: Time, client: &mut ClientRequest) {
        if client.copies == Copies::One && self.throttles(now) {
            let time = throttle_time(client.request.bytes(), self.throttled.len() + 1);
            client.copies = Copies::Throttled(time.min(LONGEST_WAIT));
        }
    }

    fn throttles(&self, now: Time) -> bool {
        let has_waiting_writer = !self.waiting.is_empty() || self.throttle_end.next().is_some();
        has_waiting_writer && self.backlog.is_catching_up(now)
    }

    /// Requests the confirmation of the writes up to `last`, which are sent while this peer's disk
    /// syncs. So their copies may be known when their waits begin.
    pub(crate) fn request_ahead(&mut self, cx: &mut Context, parts: &Parts<'_>, last: Dot) {
        if self.awaits_candidate(cx, parts.states) {
            let mut links = cx.links();
            links.retain(|conn| parts.replica.feeds.supplies(*conn));
            cx.turn().send_many(links, Custody::AwaitCopy(last.clone()));
            self.requested_ahead = Some(last);
        }
    }

    /// Whether a new write waits for a candidate.
    fn awaits_candidate(&self, cx: &Context, states: &PeerStates) -> bool {
        !self.backlog.skips_waits(cx.now())
            && CopyRule::of(cx).candidates(cx, states).next().is_some()
    }

    /// Begins the waits of the writes that have reached the disk in this turn. Those that need no
    /// wait are answered.
    pub(crate) fn begin(&mut self, cx: &mut Context, parts: &mut Parts<'_>) {
        let now = cx.now();
        let rule = CopyRule::of(cx);
        let awaits_candidate = self.awaits_candidate(cx, parts.states);
        let mut awaited = VersionVector::new();
        let mut needs_all = false;

        for uncopied in std::mem::take(&mut parts.replica.disk.uncopied) {
            let Uncopied { token, reply, copies, fences } = uncopied;
            let Some(writes) = writes_to_copy(&reply) else {
                cx.turn().stored(token, reply);
                continue;
            };

            let (need, within) = match copies {
                Copies::Default => (Need::Candidate, LONGEST_WAIT),
                Copies::Exactly { count, within } => (Need::Exactly(count), within),
                Copies::Throttled(time) if self.throttles(now) => {
                    self.deadlines.set(token, now + time);
                    self.throttled.insert(token, reply);
                    continue;
                }
                Copies::Throttled(_) | Copies::One => (Need::Exactly(1), Duration::ZERO),
            };
            let mut wait = Wait { reply, writes, need, fences, since: now, is_hurried: false };
            let skips_candidate = need == Need::Candidate && !awaits_candidate;
            if (skips_candidate && wait.give_up_candidate()) || wait.is_met(cx, parts, rule) {
                wait.answer(cx, parts, rule, token);
                continue;
            }

            // The tree may have only one link here, and does not bring the writes of other
            // replicas again.
            let store = parts.replica.store();
            needs_all |= matches!(need, Need::Exactly(3..))
                || wait.writes.iter().any(|(replica, _)| replica != store.name());
            awaited.merge(&wait.writes);

            if wait.need == Need::Candidate && self.stall.next().is_none() {
                self.stall.set(now + patience(cx, parts.states));
            }
            self.next_hurry.set_earlier(now + hurry_time(cx));
            self.throttle_end.cancel();
            self.deadlines.set(token, now + within);
            self.waiting.insert(token, wait);
        }

        if !needs_all && let Some(requested) = &self.requested_ahead {
            awaited.remove_up_to(&requested.replica, requested.count);
        }
        let mut links = cx.links();
        links.retain(|conn| needs_all || parts.replica.feeds.supplies(*conn));
        request_confirmation(cx, &links, &awaited);
    }

    /// Notes a sign that this peer's writes are getting to the neighbour at `conn`.
    pub(crate) fn mark_progress(
        &mut self,
        cx: &Context,
        states: &PeerStates,
        conn: Conn,
        progress: Progress,
    ) {
        let now = cx.now();
        if cx.neighbours.values().any(|link| link.conn == conn && takes_writes(states, link)) {
            self.last_progress = now;
        }
        if !is_candidate(cx, states, conn) {
            return;
        }

        let patience = patience(cx, states);
        if self.stall.next().is_some() {
            self.stall.set(now + patience);
        }
        if progress == Progress::Taken {
            let has_long_wait = self.waiting.values().any(|wait| now.since(wait.since) > patience);
            self.backlog.mark_taken(now, has_long_wait);
        }
    }

    /// Handles a neighbour's report of its state, which may have made it a candidate.
    pub(crate) fn state_reported(&mut self, cx: &mut Context, parts: &Parts<'_>, conn: Conn) {
        if is_candidate(cx, parts.states, conn) {
            self.backlog.mark_new_candidate();
        }

        // A neighbour that is new or has no replica may have been the only second member.
        self.check(cx, parts, None);
    }

    /// Gives the neighbours their whole time again, as after a pause of this process.
    pub(crate) fn restart_stall(&mut self, cx: &Context, states: &PeerStates) {
        self.last_progress = cx.now();
        if self.stall.next().is_some() {
            self.stall.set(cx.now() + patience(cx, states));
        }
    }

    /// Answers the writes that have their copies now. The cause is a report over the link `from`,
    /// or else a change of the members.
    pub(crate) fn check(&mut self, cx: &mut Context, parts: &Parts<'_>, from: Option<Conn>) {
        if self.waiting.is_empty() {
            return;
        }
        let rule = CopyRule::of(cx);
        let copied = self.tokens_of(|wait| wait.is_met(cx, parts, rule));

        // The neighbour has kept up if even the oldest of these writes was quick.
        let starts = copied.iter().filter_map(|token| Some(self.waiting.get(token)?.since));
        if let Some(conn) = from
            && let Some(oldest) = starts.min()
        {
            self.quickest = from;
            let is_quick = cx.now().since(oldest) <= PATIENCE;
            if is_quick && is_candidate(cx, parts.states, conn) {
                self.backlog.clear();
            }
        }
        self.end(cx, parts, copied);
    }

    /// Handles the timers that are due.
    pub(crate) fn wake(&mut self, cx: &mut Context, parts: &mut Parts<'_>) {
        let now = cx.now();
        while let Some((_, token)) = self.deadlines.due(now) {
            self.time_out(cx, parts, token);
        }
        if self.stall.next().is_some_and(|at| at <= now) {
            self.fall_back(cx, parts);
        }
        if self.next_hurry.next().is_some_and(|at| at <= now) {
            self.hurry(cx, parts);
        }
        if self.throttle_end.next().is_some_and(|at| at <= now) {
            self.throttle_end.cancel();
            self.release_throttled(cx);
        }
    }

    /// Answers a write whose time is over, unless it is fenced and may still get a second peer.
    fn time_out(&mut self, cx: &mut Context, parts: &Parts<'_>, token: u64) {
        if let Some(reply) = self.throttled.remove(&token) {
            return cx.turn().stored(token, reply);
        }
        let Some(wait) = self.waiting.get_mut(&token) else { return };
        wait.give_up_candidate();

        let extended = self.last_progress + LONGEST_WAIT;
        let goes_on = wait.need == Need::SecondPeer
            && cx.now() < extended
            && wait.is_in_time(cx, parts)
            && !wait.is_met(cx, parts, CopyRule::of(cx));
        if goes_on {
            self.deadlines.set(token, extended);
        }
        self.end(cx, parts, if goes_on { Vec::new() } else { vec![token] });
    }

    /// Ends all waits for a candidate, because none makes progress.
    fn fall_back(&mut self, cx: &mut Context, parts: &Parts<'_>) {
        self.backlog.mark_stalled();

        let rule = CopyRule::of(cx);
        let mut ended = Vec::new();
        for (token, wait) in &mut self.waiting {
            if wait.give_up_candidate() || wait.is_met(cx, parts, rule) {
                ended.push(*token);
            }
        }

        if !ended.is_empty() {
            let advice = "no peer that counts as a second copy takes them; check the other members";
            cx.warn_once("writes have one copy", vec![("advice", advice.to_owned())]);
        }
        self.end(cx, parts, ended);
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
        for link in cx.neighbours.values() {
            if takes_writes(parts.states, link) && feeds.needs_offers(link.conn) {
                feeds.owe(link.conn);
            }
        }
        request_confirmation(cx, &cx.links(), &awaited);
    }

    /// Answers all writes, because this peer stops.
    pub(crate) fn stop(&mut self, cx: &mut Context, parts: &Parts<'_>) {
        self.backlog.clear();
        self.end(cx, parts, self.tokens_of(|_| true));
    }

    /// Makes the writes wait for copies under their new dots. All links are opened anew, so the
    /// neighbours get their whole time again.
    pub(crate) fn renumber(&mut self, cx: &Context, states: &PeerStates, change: &Renumbering) {
        for wait in self.waiting.values_mut() {
            change.change_vector(&mut wait.writes);
            change.change_reply(&mut wait.reply);
        }
        for reply in self.throttled.values_mut() {
            change.change_reply(reply);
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

    /// Answers these writes with the copies that they have now, and updates the timers.
    fn end(&mut self, cx: &mut Context, parts: &Parts<'_>, tokens: Vec<u64>) {
        let rule = CopyRule::of(cx);
        for token in tokens {
            self.deadlines.cancel(&token);
            if let Some(wait) = self.waiting.remove(&token) {
                wait.answer(cx, parts, rule, token);
            }
        }

        if !self.waiting.values().any(|wait| wait.need == Need::Candidate) {
            self.stall.cancel();
        }
        if self.waiting.is_empty() {
            self.next_hurry.cancel();
        }

        if !self.backlog.is_catching_up(cx.now()) {
            self.release_throttled(cx);
        } else if self.waiting.is_empty() {
            self.throttle_end.set_if_unset(cx.now() + PATIENCE);
        }
    }

    fn release_throttled(&mut self, cx: &mut Context) {
        for (token, reply) in std::mem::take(&mut self.throttled) {
            self.deadlines.cancel(&token);
            cx.turn().stored(token, reply);
        }
    }
}

impl Wait {
    fn is_fenced(&self) -> bool {
        !self.fences.is_empty()
    }

    /// Whether all grants of a fenced write still last.
    fn is_in_time(&self, cx: &Context, parts: &Parts<'_>) -> bool {
        self.fences.iter().all(|fence| parts.claims.is_in_time(cx.now(), fence))
    }

    /// Ends the wait for a candidate. Returns true for a plain write, which is then to be
    /// confirmed. A fenced write still needs a second peer.
    fn give_up_candidate(&mut self) -> bool {
        if self.need == Need::Candidate && self.is_fenced() {
            self.need = Need::SecondPeer;
        }
        self.need == Need::Candidate
    }

    fn holders(&self, parts: &Parts<'_>, rule: CopyRule) -> Holders {
        rule.count(parts.copies.holders_of(parts.replica.store(), &self.writes))
    }

    /// Number of peers without which this write fails, this one included.
    fn required_peers(&self, cx: &Context) -> usize {
        match self.need {
            Need::Exactly(count) => count,
            _ if self.is_fenced() && has_second_member(cx) => 2,
            _ => 1,
        }
    }

    /// Whether this write has all that it waits for.
    fn is_met(&self, cx: &Context, parts: &Parts<'_>, rule: CopyRule) -> bool {
        let holders = self.holders(parts, rule);
        match self.need {
            Need::Candidate => holders.copies >= 2,
            Need::SecondPeer => holders.peers >= self.required_peers(cx),
            Need::Exactly(count) => holders.copies >= count,
        }
    }

    /// Sends the answer. It is an error if the copies are too few or too late. The write is not
    /// taken back.
    fn answer(self, cx: &mut Context, parts: &Parts<'_>, rule: CopyRule, token: u64) {
        let Holders { peers, copies } = self.holders(parts, rule);
        let required = self.required_peers(cx);
        let counted = if matches!(self.need, Need::Exactly(_)) { copies } else { peers };

        let reply = if counted < required {
            let waited = Duration::from_millis(cx.now().since(self.since).as_millis() as u64);
            let seen = seen_of(&self.reply).cloned().unwrap_or_default();
            Err(StoreError::FewCopies { copies, waited, seen })
        } else if required > 1 && !self.is_in_time(cx, parts) {
            Err(StoreError::CopiedLate)
        } else {
            self.reply.map(|done| Done { copies, ..done })
        };
        cx.turn().stored(token, reply);
    }
}

fn is_candidate(cx: &Context, states: &PeerStates, conn: Conn) -> bool {
    CopyRule::of(cx).candidates(cx, states).any(|candidate| candidate.conn == conn)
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
    let candidates = CopyRule::of(cx).candidates(cx, states);
    let round_trips = candidates.filter_map(|link| cx.neighbours.get(&link.addr)?.round_trip());
    PATIENCE.max(round_trips.max().unwrap_or_default() * PATIENCE_ROUND_TRIPS)
}

/// The time after which a write is hurried.
fn hurry_time(cx: &Context) -> Duration {
    let nearest = cx.neighbours.values().filter_map(|neighbour| neighbour.round_trip()).min();
    HURRY_AFTER + nearest.unwrap_or_default()
}
