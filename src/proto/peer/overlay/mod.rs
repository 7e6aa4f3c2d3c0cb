//! The overlay: which links this peer holds, which ones it wants, and which peers may open one.
//!
//! `choice` decides how many links are missing, and draws their members. `near` searches for one
//! further link, to a near member.

mod choice;
mod near;
pub(super) mod neighbours;

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;

use self::choice::{draw_neighbour, missing_links};
use self::near::NearSearch;
use self::neighbours::{Neighbour, NeighbourReplica};
use super::connections::{Dial, Session};
use super::context::{Context, sample};
use super::copy_rule::{lacks_link_to_other_machine, leads_to_other_machine};
use super::event::PeerEvent;
use super::failure_detector::FailureDetector;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::bound::Bound;
use crate::proto::base::limits::Limit;
use crate::proto::base::round_trip::{LOCAL, RoundTrip};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::config::Overlay as Shape;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::{Conn, OpenError, OpenResult, Remote};
use crate::proto::membership::registry::{MAX_RISE_MILLIS, Record, Status};
use crate::proto::message::{Hello, Parting, Purpose, Refusal, Refused};

/// Cooldown before a member is dialled again after a failed or broken link.
const AVOID: Duration = Duration::from_secs(3);
/// Limit on consecutive links to one member that break within [`AVOID`] of opening. At the limit,
/// that member gets no link for `AVOID`. Otherwise a member that accepts and drops links would be
/// redialled in a tight loop.
const MAX_BRIEF_LINKS: u32 = 2;
/// The same limit for a member that calls in a later incarnation. Its links broke because it was
/// restarted, and it is not ready without a new one.
const MAX_BRIEF_RESTARTS: u32 = 16;
/// Grace period for a neighbour to appear in the member list, after which its link is closed. It is
/// more than twice the interval at which peers request updates from the seeds.
const REGISTRATION_TIME: Duration = Duration::from_secs(30);
/// How long an unregistered neighbour is safe from eviction when this peer is at `max_links`. The
/// record of a registration usually arrives within milliseconds.
const NEWCOMER_TIME: Duration = Duration::from_secs(5);
/// Timeout for a member that has left to close its link. A leave usually takes less.
const FAREWELL: Duration = Duration::from_secs(2);
/// Retry interval for dialling missing links.
const FILL_AGAIN: Duration = Duration::from_secs(1);
/// Maximum number of alternative peers suggested in a `Refused::Full` answer.
const MAX_ALTERNATIVES: usize = 8;

/// The timers of this part. Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Open missing links.
    FillLinks,
    /// Close the link to a neighbour that has left.
    Farewell(Addr),
    /// Search for a near member.
    NearSearch,
}

/// The links with one member that have broken soon after they opened.
#[derive(Clone, Copy, Debug)]
struct BriefLinks {
    /// Number of consecutive early breaks.
    count: u32,
    /// When that count expires.
    until: Time,
    /// The member's incarnation at the last break.
    incarnation: Incarnation,
}

/// The links of a peer.
///
/// A member is *older* if it has joined before this peer.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// Whether this peer has ever had a link.
    had_links: bool,
    /// Members in their dial cooldown, and when each cooldown ends.
    avoided: BTreeMap<Addr, Time>,
    /// Members with flapping links.
    brief: BTreeMap<Addr, BriefLinks>,
    near: NearSearch,
    timers: Timers<Timer>,
}

impl Overlay {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Handles the timer that is due first.
    pub(crate) fn wake(&mut self, cx: &mut Context, detector: &FailureDetector) {
        match self.timers.due(cx.now()) {
            Some((_, Timer::FillLinks | Timer::NearSearch)) => self.fill(cx, detector),
            Some((_, Timer::Farewell(peer))) => self.farewell_over(cx, peer),
            None => {}
        }
    }

    /// The members that are not dialled for a while.
    pub(crate) fn avoided(&self) -> impl Iterator<Item = &Addr> {
        self.avoided.keys()
    }

    // Opening and closing links.

    /// Decides on a caller's request for a link. Returns None to accept it, or else the reason for
    /// the refusal and other peers that the caller may try. At `max_links`, a calling member may
    /// evict a neighbour that is not a member.
    pub(crate) fn objection(&mut self, cx: &mut Context, hello: &Hello) -> Option<Refusal> {
        let plain = |reason| Some(Refusal { reason, others: Vec::new() });
        if cx.own.is_leaving() {
            return plain(Refused::Leaving);
        }

        // Without seeds, accept the link even from a past member. The caller then receives its own
        // dead record over the link, and raises its incarnation.
        let is_gone = cx.members.get(&hello.from).is_some_and(|record| {
            record.status != Status::Alive && record.incarnation >= hello.incarnation
        });
        if is_gone && !cx.peers_decide() {
            return plain(Refused::NotMember);
        }

        // A member whose links keep breaking at once gets none for a while.
        if self.is_brief(cx.now(), &hello.from, hello.incarnation) {
            cx.turn().over_limit(Limit::Brief, Some(hello.from));
            return plain(Refused::Full);
        }

        // If both sides dial at once, the link that the smaller address opened stays.
        if cx.connections.is_dialling(Dial::Link(hello.from)) && cx.me() < hello.from {
            return plain(Refused::AlreadyLinked);
        }

        // A second link usually means that the caller lost the first. But the caller could be
        // an impostor, so keep a recently active link unless the incarnation is higher.
        if let Some(neighbour) = cx.neighbours.get(&hello.from) {
            let is_fresh =
                cx.now().since(neighbour.last_received) < cx.config.detection.ping_interval * 2;
            if is_fresh && hello.incarnation <= neighbour.incarnation {
                return plain(Refused::AlreadyLinked);
            }
            return None;
        }

        let is_full = cx.neighbours.len() >= cx.config.topology.max_links;
        if is_full && !self.make_room(cx, hello) {
            return Some(Refusal { reason: Refused::Full, others: draw_referrals(cx) });
        }
        None
    }

    /// Makes room for a calling member by evicting the neighbour that has been unregistered
    /// longest. Returns false if none is evicted.
    fn make_room(&mut self, cx: &mut Context, hello: &Hello) -> bool {
        // The caller could be an impostor. So an outdated incarnation evicts no neighbour, and
        // newcomers are protected for `NEWCOMER_TIME`.
        let record = cx.members.alive(&hello.from);
        let is_member = record.is_some_and(|record| record.incarnation <= hello.incarnation);
        if !is_member {
            return false;
        }

        let unregistered = cx.neighbours.iter().filter(|(peer, neighbour)| {
            cx.now().since(neighbour.unregistered_since) >= NEWCOMER_TIME
                && cx.members.get(peer).is_none()
        });
        let longest = unregistered.min_by_key(|(_, neighbour)| neighbour.unregistered_since);
        let Some((&peer, _)) = longest else { return false };

        self.unlink(cx, peer);
        true
    }

    /// Adds a link, which either side may have opened. Reports it to the log, to the application
    /// and to the other parts.
    pub(crate) fn link_up(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        MemberId { peer, incarnation }: MemberId,
        opened_here: bool,
    ) {
        // If there is a link already, the other side has lost it, and this side has not noticed
        // that yet.
        if let Some(old) = self.remove(cx, peer) {
            cx.connections.remove(old.conn);
            cx.turn().close(old.conn);
            cx.report(PeerEvent::LinkReplaced(Remote { conn: old.conn, addr: peer }));
        }

        let neighbour = Neighbour {
            conn,
            incarnation,
            last_received: cx.now(),
            was_used: false,
            unregistered_since: cx.now(),
            opened_here,
            is_hanging: false,
            is_blocked: false,
            replica: NeighbourReplica::Unknown,
            is_near_link: false,
            measured: RoundTrip::default(),
        };
        cx.neighbours.edit().insert(peer, neighbour);
        cx.connections.insert(conn, Session::Neighbour(peer));
        self.had_links = true;

        // Lines about peers that are no members are rate-limited, because those can connect any
        // number of times.
        let degree = cx.neighbours.len();
        let is_logged = cx.allow_line_about(&peer);
        cx.turn().log(Event::NeighbourUp { peer, degree }.aside_unless(is_logged));
        cx.turn().reply(ToHost::Neighbour { peer, is_up: true });
        cx.report(PeerEvent::LinkUp { link: Remote { conn, addr: peer }, opened_here });
    }

    /// Removes a link, because it was closed or is replaced. Each removal is reported as an event
    /// to the application.
    fn remove(&mut self, cx: &mut Context, peer: Addr) -> Option<Neighbour> {
        let old = cx.neighbours.edit().remove(&peer)?;
        self.timers.cancel(&Timer::Farewell(peer));

        let degree = cx.neighbours.len();
        let is_logged = cx.allow_line_about(&peer);
        cx.turn().log(Event::NeighbourDown { peer, degree }.aside_unless(is_logged));
        cx.turn().reply(ToHost::Neighbour { peer, is_up: false });
        Some(old)
    }

    /// Handles the end of a link. `unexpected` is set if the connection broke without a `Parting`
    /// message, and the peer has not announced its leave.
    pub(crate) fn link_down(&mut self, cx: &mut Context, link: Remote, unexpected: bool) {
        // The connection may have been replaced by a newer link with the same peer.
        if cx.neighbours.get(&link.addr).is_none_or(|neighbour| neighbour.conn != link.conn) {
            return;
        }

        let Some(old) = self.remove(cx, link.addr) else { return };
        let Neighbour { incarnation, unregistered_since: since, was_used, .. } = old;
        cx.report(PeerEvent::LinkDown { link, incarnation, since, unexpected, was_used });
    }

    /// Keeps a member from being dialled after its link broke, until the failure detector has
    /// probed it. `since` is the time at which that link came up.
    pub(crate) fn link_lost(&mut self, cx: &Context, member: MemberId, since: Time) {
        if cx.members.alive(&member.peer).is_some() {
            self.avoid(cx.now(), member.peer);
            self.count_broken(cx.now(), member, since);
        }
    }

    /// Closes the link to a neighbour. Sends `Parting::Unlink` first, so that the neighbour does
    /// not suspect this peer.
    pub(crate) fn unlink(&mut self, cx: &mut Context, peer: Addr) {
        if let Some(conn) = cx.neighbours.get(&peer).map(|neighbour| neighbour.conn) {
            cx.turn().send(conn, Parting::Unlink);
            cx.turn().close(conn);
            cx.connections.remove(conn);
            self.link_down(cx, Remote { conn, addr: peer }, false);
        }
    }

    /// Closes all links.
    pub(crate) fn unlink_all(&mut self, cx: &mut Context) {
        for peer in cx.neighbours.keys().copied().collect::<Vec<_>>() {
            self.unlink(cx, peer);
        }
    }

    /// Closes links to neighbours that are not members although they had enough time to register.
    /// Otherwise processes that never register could use up all `max_links` slots.
    pub(crate) fn unlink_unregistered(&mut self, cx: &mut Context) {
        let unregistered = cx.neighbours.iter().filter(|(peer, neighbour)| {
            cx.now().since(neighbour.unregistered_since) > REGISTRATION_TIME
                && cx.members.alive(peer).is_none()
        });
        let unregistered: Vec<Addr> = unregistered.map(|(peer, _)| *peer).collect();

        for peer in unregistered {
            let keys =
                vec![("from", peer.to_string()), ("reason", "it has not registered".to_owned())];
            cx.turn().note(Severity::Warn, "link closed", keys);
            self.unlink(cx, peer);
        }
    }

    /// Handles the record of a member's death or leave. After a leave, the link stays open for up
    /// to `FAREWELL`. Writes that the member acknowledged to its clients may still be in transit.
    pub(crate) fn member_gone(&mut self, cx: &mut Context, peer: Addr, record: &Record) {
        let now = cx.now();
        let Some(neighbour) = cx.neighbours.edit().get_mut(&peer) else { return };

        if neighbour.incarnation > record.incarnation {
            // The neighbour claims a later incarnation, so give it a newcomer's time to register.
            neighbour.unregistered_since = now;
        } else if record.status == Status::Left {
            self.expect_farewell(cx, peer);
        } else {
            self.unlink(cx, peer);
        }
    }

    /// Gives the link of a member whose record is gone a newcomer's grace period. The member may be
    /// registering again.
    pub(crate) fn member_forgotten(&mut self, cx: &mut Context, peer: &Addr) {
        let now = cx.now();
        if let Some(neighbour) = cx.neighbours.edit().get_mut(peer) {
            neighbour.unregistered_since = now;
        }
    }

    /// Ends a link that was accepted only to exchange records, because one side is no member.
    pub(crate) fn records_exchanged(&mut self, cx: &mut Context, peer: Addr) {
        if !cx.own.is_registered() {
            self.unlink(cx, peer);
        } else if cx.members.get(&peer).is_some_and(|record| record.status == Status::Left) {
            self.expect_farewell(cx, peer);
        }
    }

    /// Gives a neighbour that has left a moment to close the link itself.
    fn expect_farewell(&mut self, cx: &Context, peer: Addr) {
        self.timers.set_if_unset(Timer::Farewell(peer), cx.now() + FAREWELL);
    }

    /// Closes the link to a neighbour that has left and did not close it in time.
    fn farewell_over(&mut self, cx: &mut Context, peer: Addr) {
        let Some(record) = cx.members.get(&peer) else { return };
        let Some(neighbour) = cx.neighbours.get(&peer) else { return };
        if record.status == Status::Left && neighbour.incarnation <= record.incarnation {
            self.unlink(cx, peer);
        }
    }

    /// Handles the refutation of a suspicion: the neighbour is alive in this incarnation.
    pub(crate) fn refuted(&mut self, cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
        let Some(neighbour) = cx.neighbours.edit().get_mut(&peer) else { return };

        // Ignore an implausibly large jump. Compare with the neighbour's previous incarnation, not
        // with this peer's clock, which may be wrong.
        if incarnation.saturating_sub(neighbour.incarnation) <= MAX_RISE_MILLIS {
            neighbour.incarnation = neighbour.incarnation.max(incarnation);
        }

        self.unlink_if_broken(cx, peer);
    }

    /// Closes the link to a member that is known to run, if that link was silent for the whole
    /// suspect timeout.
    pub(crate) fn unlink_if_broken(&mut self, cx: &mut Context, peer: Addr) {
        let Some(neighbour) = cx.neighbours.get(&peer) else { return };
        if cx.now().since(neighbour.last_received) >= cx.config.detection.suspect_timeout {
            self.unlink(cx, peer);
        }
    }

    // Signs of life.

    /// Notes that a message of a neighbour has arrived.
    pub(crate) fn mark_received(&mut self, cx: &mut Context, peer: &Addr) {
        let now = cx.now();
        let Some(neighbour) = cx.neighbours.edit().get_mut(peer) else { return };
        neighbour.last_received = now;
        neighbour.was_used = true;

        // The neighbour can be the gossip parent again.
        if neighbour.is_hanging {
            neighbour.is_hanging = false;
            cx.report(PeerEvent::PathChanged);
        }
    }

    /// Restarts the silence of all neighbours, because this process could not receive.
    pub(crate) fn mark_all_received(&mut self, cx: &mut Context) {
        let now = cx.now();
        for neighbour in cx.neighbours.edit().values_mut() {
            neighbour.last_received = now;
        }
    }

    /// Notes that a neighbour has stalled, if nothing has arrived from it `since` a ping. It is not
    /// chosen as the gossip parent until it sends a message.
    pub(crate) fn mark_hanging_if_silent(&mut self, cx: &mut Context, conn: Conn, since: Time) {
        let of_link = cx.neighbours.edit().values_mut().find(|neighbour| neighbour.conn == conn);
        if let Some(neighbour) = of_link
            && neighbour.last_received < since
        {
            neighbour.is_hanging = true;
            cx.report(PeerEvent::NeighbourStalled);
        }
    }

    /// Notes whether a neighbour's disk takes no writes.
    pub(crate) fn set_blocked(&mut self, cx: &mut Context, peer: &Addr, is_blocked: bool) {
        if let Some(neighbour) = cx.neighbours.edit().get_mut(peer) {
            neighbour.is_blocked = is_blocked;
        }
    }

    /// Notes the replica that a neighbour has reported.
    pub(crate) fn set_replica(&mut self, cx: &mut Context, peer: &Addr, replica: NeighbourReplica) {
        if let Some(neighbour) = cx.neighbours.edit().get_mut(peer) {
            neighbour.replica = replica;
        }
    }

    // Distances.

    /// Stores the measurements of a link. Reports `DistanceChanged` if its distance has become
    /// known, or has changed.
    pub(crate) fn set_round_trip(&mut self, cx: &mut Context, peer: Addr, measured: RoundTrip) {
        let Some(neighbour) = cx.neighbours.edit().get_mut(&peer) else { return };
        let before = neighbour.measured.distance();
        let after = measured.distance();
        neighbour.measured = measured;

        // A change among local round trips mostly shows how busy the two machines are.
        let is_significant = before.is_none() || before.max(after) >= Some(LOCAL);
        if before != after && is_significant {
            cx.report(PeerEvent::DistanceChanged);
        }
    }

    /// Plans the first search for a near member. The round trips of a start may not show distances.
    pub(crate) fn mark_started(&mut self, cx: &mut Context) {
        self.near.postpone(cx);
        self.plan_near_search(cx);
    }

    /// Maintains the [near link](NearSearch). Searches for one if it is needed, and closes one that
    /// is not.
    fn keep_near_link(&mut self, cx: &mut Context, detector: &FailureDetector) {
        if let Some(peer) = near::needless_link(cx) {
            self.unlink(cx, peer);
            return;
        }

        // Probe one batch of candidates. `take_candidates` is empty while a probe is under way, so
        // the loop takes a further batch only if no member of this one could be probed.
        self.near.begin(cx);
        loop {
            let batch = self.near.take_candidates();
            if batch.is_empty() {
                break;
            }
            for peer in batch.into_iter().rev() {
                if self.has_room_for(cx, detector, &peer) {
                    self.near.probe(cx, peer);
                }
            }
        }

        self.plan_near_search(cx);
    }

    fn plan_near_search(&mut self, cx: &Context) {
        match self.near.next_search(cx) {
            Some(at) => self.timers.set(Timer::NearSearch, at),
            None => self.timers.cancel(&Timer::NearSearch),
        }
    }

    fn has_room_for(&self, cx: &Context, detector: &FailureDetector, peer: &Addr) -> bool {
        cx.neighbours.len() < cx.config.topology.max_links && self.may_link(cx, detector, peer)
    }

    /// Handles the result of a probe for a near member.
    pub(crate) fn near_probe_ended(
        &mut self,
        cx: &mut Context,
        detector: &FailureDetector,
        peer: Addr,
        result: &OpenResult,
    ) {
        let is_fit =
            result.is_ok() && !cx.own.is_leaving() && self.has_room_for(cx, detector, &peer);
        self.near.probe_ended(cx, is_fit.then_some(peer));
        self.fill(cx, detector);
    }

    // Dialling members, and those that are not dialled.

    /// Keeps a member from being dialled for a while.
    fn avoid(&mut self, now: Time, peer: Addr) {
        self.avoided.insert(peer, now + AVOID);
    }

    /// Counts a broken link, if it had been up only for a short time `since` it opened. A link that
    /// has lasted resets the count.
    fn count_broken(&mut self, now: Time, MemberId { peer, incarnation }: MemberId, since: Time) {
        if now.since(since) >= AVOID {
            self.brief.remove(&peer);
            return;
        }

        let earlier = self.brief.get(&peer).map_or(0, |brief| brief.count);
        let brief =
            BriefLinks { count: earlier.saturating_add(1), until: now + AVOID, incarnation };
        self.brief.insert(peer, brief);
    }

    /// Whether the links with a member keep breaking shortly after they open.
    fn is_brief(&self, now: Time, peer: &Addr, incarnation: Incarnation) -> bool {
        let Some(brief) = self.brief.get(peer) else { return false };
        let has_restarted = incarnation > brief.incarnation;
        let limit = if has_restarted { MAX_BRIEF_RESTARTS } else { MAX_BRIEF_LINKS };
        brief.count >= limit && brief.until > now
    }

    /// Allows a member to be dialled again, because it has answered.
    pub(crate) fn mark_reachable(&mut self, peer: &Addr) {
        self.avoided.remove(peer);
    }

    /// Whether a member must not be dialled now.
    pub(crate) fn is_avoided(&self, now: Time, peer: &Addr) -> bool {
        self.avoided.get(peer).is_some_and(|until| *until > now) || self.is_brief(now, peer, 0)
    }

    fn forget_avoided(&mut self, now: Time) {
        self.avoided.retain(|_, until| *until > now);
        self.brief.retain(|_, brief| brief.until > now);
    }

    /// Whether `peer` is another member that this peer may dial for a new link now.
    fn may_link(&self, cx: &Context, detector: &FailureDetector, peer: &Addr) -> bool {
        *peer != cx.me()
            && cx.members.alive(peer).is_some()
            && !cx.neighbours.contains_key(peer)
            && !detector.is_suspected(peer)
            && !detector.is_departing(cx, peer)
            && !cx.connections.is_dialling(Dial::Link(*peer))
            && !self.is_avoided(cx.now(), peer)
    }

    /// Dials one member for each missing link. It is called whenever the links or the members
    /// change, and by a timer while links are missing.
    pub(crate) fn fill(&mut self, cx: &mut Context, detector: &FailureDetector) {
        if cx.own.is_leaving() || !cx.own.is_registered() {
            return;
        }
        self.forget_avoided(cx.now());

        // Hub and full overlays choose their neighbours by age, without chance.
        if cx.is_scale_free() {
            self.fill_by_draw(cx, detector);
        } else {
            self.fill_in_order(cx, detector);
        }
        self.link_to_other_machine(cx, detector);
    }

    /// Opens an extra link if the second copy of a write needs one. The links that are being opened
    /// usually make that needless.
    fn link_to_other_machine(&mut self, cx: &mut Context, detector: &FailureDetector) {
        if cx.connections.dialled_links() > 0 || !lacks_link_to_other_machine(cx) {
            return;
        }

        // The neighbours on other machines are all broken, for example by full disks. If they are
        // many, the next one is likely to be broken too.
        let is_elsewhere = |peer: &Addr| !peer.shares_machine(&cx.me());
        let broken = cx.neighbours.keys().filter(|peer| is_elsewhere(peer)).count();
        if broken >= cx.config.topology.links {
            return;
        }

        let members = cx.members.members().map(|(peer, _)| *peer);
        let fitting: Vec<Addr> = members
            .filter(|peer| is_elsewhere(peer) && !cx.is_slow(peer))
            .filter(|peer| self.has_room_for(cx, detector, peer))
            .collect();
        match fitting.choose(&mut cx.rng) {
            Some(&peer) => cx.link_to(peer),
            None => self.fill_again_later(cx),
        }
    }

    /// Maintains the links of a scale-free overlay.
    fn fill_by_draw(&mut self, cx: &mut Context, detector: &FailureDetector) {
        // A link to a near member comes in addition to those that are drawn.
        self.keep_near_link(cx, detector);
        let missing = missing_links(cx);
        if missing == 0 {
            return;
        }

        // The draw prefers old members. A peer that has lost all its links draws one among all
        // ranks alike, which keeps the overlay connected when those well-linked members die.
        let mut uniform = self.had_links && cx.neighbours.is_empty();
        for _ in 0..missing {
            // The draw borrows all of `cx`, so it advances a copy of the generator.
            let mut rng = cx.rng.clone();
            let drawn =
                draw_neighbour(cx, &mut rng, uniform, |peer| self.may_link(cx, detector, peer));
            cx.rng = rng;

            let Some(peer) = drawn else { break };
            cx.dial(peer, Purpose::Link, Dial::Link(peer));
            uniform = false;
        }

        // Too few members could be dialled now.
        if missing_links(cx) > 0 {
            self.fill_again_later(cx);
        }
    }

    fn fill_again_later(&mut self, cx: &mut Context) {
        let pause = cx.jitter(FILL_AGAIN);
        self.timers.set_if_unset(Timer::FillLinks, cx.now() + pause);
    }

    /// Maintains the links of a hub overlay (to the oldest reachable member) or a full overlay (to
    /// all members).
    fn fill_in_order(&mut self, cx: &mut Context, detector: &FailureDetector) {
        // Dial only older members, the oldest first. Younger members dial this peer.
        let ranking = cx.members.ranking();
        let members =
            (0..ranking.len()).filter_map(|rank| ranking.get(rank)).map(|member| member.peer);
        let mut older: Vec<Addr> = members.take_while(|member| *member != cx.me()).collect();

        let is_hub = cx.config.topology.overlay == Shape::Hub;
        let mut at_once = usize::MAX;
        if is_hub {
            // The oldest member is tried first, alone. If it cannot be reached, several are tried
            // at a time, because the extent of the failure is unknown.
            let may_link_oldest =
                older.first().is_some_and(|oldest| self.may_link(cx, detector, oldest));
            let limit = if may_link_oldest { 1 } else { cx.config.topology.links };
            at_once = limit.saturating_sub(cx.connections.dialled_links());

            // Only a member that is older than all neighbours would be a better hub.
            if let Some(linked) = older.iter().position(|peer| cx.neighbours.contains_key(peer)) {
                older.truncate(linked);
            }
        }

        older.retain(|peer| self.may_link(cx, detector, peer));
        for peer in older.into_iter().take(at_once) {
            cx.dial(peer, Purpose::Link, Dial::Link(peer));
        }
        if is_hub {
            self.unlink_all_but_hub(cx);
        }

        // An older member may come back, so the timer is set even while a link is up.
        self.fill_again_later(cx);
    }

    /// Closes the links that this peer has opened, except the one to its oldest neighbour, which is
    /// its hub. Links to other machines stay too, if the hub cannot be the second copy of a write.
    fn unlink_all_but_hub(&mut self, cx: &mut Context) {
        let Some(hub) = cx.oldest_neighbour() else { return };
        let spare =
            cx.neighbours.iter().filter(|(peer, link)| link.opened_here && **peer != hub.addr);
        let mut spare: Vec<Addr> = spare.map(|(peer, _)| *peer).collect();

        let hub_link = cx.neighbours.get(&hub.addr);
        let is_hub_enough =
            hub_link.is_some_and(|link| leads_to_other_machine(cx, &hub.addr, link));
        if cx.config.store.replicates && !is_hub_enough {
            spare.retain(|peer| peer.shares_machine(&cx.me()));
        }
        for peer in spare {
            self.unlink(cx, peer);
        }
    }

    /// Handles the result of dialling a link. An open connection becomes a link, unless one side is
    /// leaving or this peer has no room any more. It is then closed with `Unlink`, so that the
    /// other side does not suspect this peer.
    pub(crate) fn dial_ended(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: peer }: Remote,
        result: OpenResult,
    ) {
        // The dial may be the one that has followed a search for a near member.
        let is_near_link = self.near.dial_ended(peer);

        // Without seeds, a peer that leaves needs links to pass its leave on.
        let takes_links = !cx.own.is_leaving() || cx.peers_decide();

        match result {
            Ok(welcome) if !takes_links || welcome.leaving => {
                if welcome.leaving {
                    cx.report(PeerEvent::Departing(peer));
                }
                cx.turn().send(conn, Parting::Unlink);
                cx.turn().close(conn);
            }
            // Other links came up first and reached `max_links`.
            Ok(_) if cx.neighbours.len() >= cx.config.topology.max_links => {
                cx.turn().send(conn, Parting::Unlink);
                cx.turn().close(conn);
            }
            Ok(welcome) => {
                self.link_up(cx, conn, MemberId { peer, incarnation: welcome.incarnation }, true);
                if let Some(neighbour) = cx.neighbours.edit().get_mut(&peer) {
                    neighbour.is_near_link = is_near_link;
                }
            }
            Err(error) => {
                // The peer is not dialled again for a while, unless it has opened a link itself
                // meanwhile.
                if !cx.neighbours.contains_key(&peer) {
                    self.avoid(cx.now(), peer);
                }
                cx.report(PeerEvent::LinkFailed { peer, error });
            }
        }

        cx.report(PeerEvent::LinkAttemptEnded);
    }

    /// Dials a random one of the `others` that the peer `full` has suggested when it refused a
    /// link.
    fn follow_referral(
        &self,
        cx: &mut Context,
        detector: &FailureDetector,
        full: Addr,
        mut others: Vec<Addr>,
    ) {
        others.truncate(MAX_ALTERNATIVES);
        others.retain(|other| self.may_follow(cx, detector, other));
        let index = cx.rng.random_range(0..others.len().max(1));
        let Some(other) = others.get(index).copied() else { return };

        // Without seeds, an operator joins two networks by naming a peer of the other one
        // (`is_invited`). If that peer is full, the one that it suggests takes its place. So that
        // one is requested to accept the link even if the two networks differ.
        let is_of_named_network = cx.peers_decide() && cx.lineage.is_invited(&full);
        if is_of_named_network && cx.members.alive(&other).is_none() {
            cx.link_to_join(other);
        } else if missing_links(cx) > 0 {
            cx.link_to(other);
        }
    }

    /// Whether a peer that a full one has suggested may be dialled.
    fn may_follow(&self, cx: &Context, detector: &FailureDetector, peer: &Addr) -> bool {
        if cx.members.alive(peer).is_some() {
            return self.may_link(cx, detector, peer);
        }

        // Without seeds only a link brings the list of members, so a peer that is not on it yet is
        // dialled too.
        cx.peers_decide()
            && peer.is_for_peers()
            && *peer != cx.me()
            && !self.is_avoided(cx.now(), peer)
    }

    /// Reacts to a failed attempt to link. A refusal may reveal the state of either peer, and
    /// suggest other peers to dial. If there was no valid answer, the failure detector gets a
    /// report.
    pub(crate) fn dial_failed(
        &mut self,
        cx: &mut Context,
        detector: &FailureDetector,
        peer: Addr,
        error: OpenError,
    ) {
        match error {
            OpenError::Refused(refusal) => {
                log_foreign(cx, peer, refusal.reason);
                match refusal.reason {
                    Refused::Leaving => cx.report(PeerEvent::Departing(peer)),
                    // The member lists this peer's incarnation as dead. The seeds may have lost
                    // that record, while other peers still hold it. Only a higher incarnation
                    // overrides the record everywhere.
                    Refused::NotMember => cx.report(PeerEvent::TakenForDead { by: peer }),
                    _ => {}
                }
                self.follow_referral(cx, detector, peer, refusal.others);
            }
            // These errors prove nothing about the other peer.
            OpenError::Local | OpenError::Unresolved => {}
            OpenError::Unreachable | OpenError::TimedOut | OpenError::Garbage => {
                cx.report(PeerEvent::NotLinked(peer));
            }
        }
    }
}

/// Draws some neighbours, which a caller may try because this peer has no link free.
fn draw_referrals(cx: &mut Context) -> Vec<Addr> {
    let all: Vec<Addr> = cx.neighbours.keys().copied().collect();
    let count = Bound::Referrals.applied_to(all.len(), MAX_ALTERNATIVES);
    let drawn = sample(&mut cx.rng, all.len(), count);
    drawn.into_iter().filter_map(|index| all.get(index).copied()).collect()
}

/// Logs a member that cannot be linked until one of the two peers is upgraded or reconfigured.
/// Nothing else would show the cause.
fn log_foreign(cx: &mut Context, peer: Addr, reason: Refused) {
    if reason.is_of_a_stranger() || reason.needs_operator() {
        let reason = reason.words().to_owned();
        cx.log_reason(Severity::Warn, "peer refused the link", "peer", peer, reason);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::proto::machine::config::PeerConfig;
    use crate::proto::machine::network::Network;
    use crate::proto::membership::registry::Record;

    pub(crate) fn addr(number: u16) -> Addr {
        ([127, 0, 0, 1], 6000 + number).into()
    }

    /// Peer `me` of `count` members that joined in the order of their numbers. It has neighbours by
    /// number, each with whether `me` opened the link.
    pub(crate) fn context(count: u16, me: u16, neighbours: &[(u16, bool)]) -> Context {
        let config = PeerConfig::new(addr(me), Network::without_seeds("test"));
        let mut cx = Context::new(config, SmallRng::seed_from_u64(1));
        for number in 0..count {
            let record = Record::plain(1, Status::Alive, u64::from(number), vec![0]);
            cx.members.merge(addr(number), record);
        }
        for (number, opened_here) in neighbours {
            let time = Time::default();
            let neighbour = Neighbour {
                conn: u64::from(*number),
                incarnation: 1,
                last_received: time,
                was_used: false,
                unregistered_since: time,
                opened_here: *opened_here,
                is_hanging: false,
                is_blocked: false,
                replica: NeighbourReplica::Unknown,
                is_near_link: false,
                measured: RoundTrip::default(),
            };
            cx.neighbours.edit().insert(addr(*number), neighbour);
        }
        cx
    }

    #[test]
    fn missing_links_are_counted() {
        type Row<'a> = (&'a str, u16, u16, &'a [(u16, bool)], usize, usize);
        let table: &[Row<'_>] = &[
            ("none without other members", 1, 0, &[], 0, 0),
            ("three for a newcomer", 10, 9, &[], 0, 3),
            ("less those that are being opened", 10, 9, &[], 2, 1),
            ("three for the third member, which the fourth dials", 10, 2, &[], 0, 3),
            ("none after three own ones", 10, 9, &[(1, true), (2, true), (3, true)], 0, 0),
            ("those that others opened do not count", 10, 5, &[(6, false), (7, false)], 0, 3),
            ("the oldest keeps its degree", 10, 0, &[(6, false)], 0, 2),
            ("one more without an older one", 10, 5, &[(6, true), (7, true), (8, true)], 0, 1),
        ];
        for (what, count, me, neighbours, being_opened, expected) in table {
            let mut cx = context(*count, *me, neighbours);
            for _ in 0..*being_opened {
                cx.connections.dial(Dial::Link(addr(99)));
            }
            assert_eq!(missing_links(&cx), *expected, "{what}");
        }
    }

    #[test]
    fn the_first_link_goes_to_an_older_member_and_all_go_to_eligible_ones() {
        let mut rng = SmallRng::seed_from_u64(1);
        let (alone, linked) = (context(20, 5, &[]), context(20, 5, &[(1, true)]));
        for _ in 0..200 {
            let drawn = draw_neighbour(&alone, &mut rng, false, |_| true);
            assert!(drawn.is_some_and(|drawn| drawn < addr(5)), "{drawn:?}");
            let fits = |peer: &Addr| *peer == addr(17);
            let drawn = draw_neighbour(&linked, &mut rng, false, fits);
            assert_eq!(drawn, Some(addr(17)));
            assert_eq!(draw_neighbour(&alone, &mut rng, true, fits), None);
        }
    }

    #[test]
    fn a_peer_that_is_not_a_member_counts_as_the_youngest() {
        let oldest =
            |me, of: &[(u16, bool)]| context(20, me, of).oldest_neighbour().map(|link| link.addr);
        assert_eq!(oldest(5, &[(3, false), (7, true)]), Some(addr(3)));
        assert_eq!((oldest(5, &[(7, true)]), oldest(5, &[(30, true)])), (None, None));
    }

    #[test]
    fn a_member_whose_links_break_at_once_is_avoided_for_a_while() {
        let (mut overlay, peer, second) = (Overlay::default(), addr(1), Duration::from_secs(1));
        let start = Time::from_millis(1_000_000);
        overlay.count_broken(start, MemberId { peer, incarnation: 1 }, start);
        assert!(!overlay.is_avoided(start, &peer), "once can happen");
        overlay.count_broken(start, MemberId { peer, incarnation: 1 }, start);
        overlay.mark_reachable(&peer);
        assert!(overlay.is_avoided(start + second, &peer), "though it answers");
        assert!(!overlay.is_avoided(start + AVOID, &peer));
        overlay.forget_avoided(start + AVOID);
        assert!(overlay.brief.is_empty());
        overlay.count_broken(start, MemberId { peer, incarnation: 1 }, start);
        overlay.count_broken(start + AVOID, MemberId { peer, incarnation: 1 }, start);
        overlay.count_broken(start + AVOID, MemberId { peer, incarnation: 1 }, start + AVOID);
        assert!(!overlay.is_brief(start + AVOID, &peer, 1), "there was a lasting link between");
    }

    #[test]
    fn a_member_that_restarts_quickly_gets_links_up_to_a_limit() {
        let (mut overlay, peer, now) = (Overlay::default(), addr(1), Time::from_millis(1_000_000));
        for run in 1..=u64::from(MAX_BRIEF_RESTARTS) {
            assert!(!overlay.is_brief(now, &peer, run));
            overlay.count_broken(now, MemberId { peer, incarnation: run }, now);
            assert_eq!(overlay.is_brief(now, &peer, run), run > 1);
        }
        assert!(overlay.is_brief(now, &peer, u64::MAX));
    }
}
