//! This peer's position in the tree along which messages are pushed, and the requests that start
//! and stop the pushes of its neighbours.

use std::time::Duration;

use super::Counters;
use super::link::{Link, Links};
use super::timers::{GossipTimers, PlumtreeTimer};
use crate::proto::base::time::Time;
use crate::proto::flow::downlink::Downlink;
use crate::proto::machine::Conn;
use crate::proto::machine::config::{Overlay, PeerConfig};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::{Broadcast, Message};

/// Time for which a former parent continues to push.
const PARENT_OVERLAP: Duration = Duration::from_secs(1);
/// Time for which this peer requests messages, without a push from its parent, until an announcer's
/// link becomes eager for a while. This is a few times `ANNOUNCE_INTERVAL`.
const PARENT_SILENCE: Duration = Duration::from_millis(400);
/// How long a link stays eager when it stands in for a silent parent.
const GRAFTED_FOR: Duration = Duration::from_secs(10);
/// Timeout for the ping to the parent, in round trips.
const ANSWER_ROUND_TRIPS: u32 = 4;
/// Shortest timeout for that ping, because processes on a busy machine may pause for milliseconds.
const MIN_ANSWER_TIME: Duration = Duration::from_millis(50);
/// Delay of that timeout which shows that this process itself has paused.
const MAX_LATENESS: Duration = Duration::from_millis(10);

/// A ping to the parent in the tree. A parent that sends nothing until its timeout *hangs*, and this
/// peer chooses another one. That changes only the path of messages. Membership is left to the
/// failure detector, which waits much longer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParentPing {
    pub conn: Conn,
    pub sent: Time,
}

#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The link towards the root.
    parent: Option<Conn>,
    is_root: bool,
    /// The time of the first request for a missing message since the parent's last push.
    first_request: Time,
    ping: Option<ParentPing>,
    /// Whether a silent parent is pinged. Hub and full overlays aim for few messages, so they skip
    /// that.
    pings_parent: bool,
}

impl Tree {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        Self { pings_parent: config.topology.overlay == Overlay::ScaleFree, ..Self::default() }
    }

    pub(crate) fn parent(&self) -> Option<Conn> {
        self.parent
    }

    /// Whether a link is part of the tree, so that this peer pushes messages over it.
    pub(crate) fn includes(&self, link: &Link) -> bool {
        link.edge.eager || self.parent == Some(link.conn)
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.parent.take_if(|parent| *parent == conn);
    }

    /// Records a new position. `update_edges` has to follow.
    pub(crate) fn set_parent(
        &mut self,
        now: Time,
        links: &mut Links,
        parent: Option<Conn>,
        root: bool,
    ) {
        if parent != self.parent {
            // The former parent continues to push until the new one has received the graft. The
            // overlap covers messages that the new parent forwarded before the graft arrived.
            if parent.is_some()
                && let Some(former) = self.parent
                && let Some(link) = links.get_mut(former)
            {
                link.edge.grafted_until = link.edge.grafted_until.max(Some(now + PARENT_OVERLAP));
            }

            // A neighbour that pushes in place of the former parent is no longer needed, so its
            // time ends with the overlap too.
            for edge in links.iter_mut().map(|link| &mut link.edge) {
                edge.grafted_until = edge.grafted_until.min(Some(now + PARENT_OVERLAP));
            }
            self.ping = None;
        }

        debug_assert!(parent.is_none() || !root, "the root has a parent");
        self.parent = parent;
        self.is_root = root;
    }

    /// Requests pushes over the links that should carry them (`Graft`), and ends them over all
    /// others (`Prune`). Only changes are sent.
    ///
    /// This peer wants pushes from its parent. Until `grafted_until` it also wants them from a
    /// former parent, or from a neighbour that stands in for a silent one. If it has no parent and
    /// is not the root, it wants them from all neighbours.
    pub(crate) fn update_edges(
        &self,
        turn: &mut PeerTurn<'_>,
        links: &mut Links,
        timers: &mut GossipTimers,
        counters: &mut Counters,
    ) {
        let is_orphan = self.parent.is_none() && !self.is_root;
        // A guest (`LinkKind::Guest`) is no neighbour, and never pushes.
        for link in links.iter_mut().filter(|link| !link.guest) {
            link.edge.grafted_until = link.edge.grafted_until.filter(|until| *until > turn.now);
            let wants_push =
                is_orphan || self.parent == Some(link.conn) || link.edge.grafted_until.is_some();
            if wants_push == link.edge.wants_push {
                continue;
            }

            link.edge.wants_push = wants_push;
            if wants_push {
                counters.grafts += 1;
                turn.send(link.conn, Broadcast::Graft);
            } else {
                counters.prunes += 1;
                turn.send(link.conn, Broadcast::Prune);
            }
        }

        // This runs again when the first temporary graft ends.
        let grafted = links.iter().filter_map(|link| link.edge.grafted_until);
        if let Some(until) = grafted.min() {
            timers.set(PlumtreeTimer::EndGraft, until);
        }
    }

    /// Lets the neighbour of the link `conn` push for a while, if the parent is silent.
    /// `update_edges` has to follow.
    pub(crate) fn choose_stand_in(
        &mut self,
        now: Time,
        downlink: &Downlink,
        links: &mut Links,
        conn: Conn,
    ) {
        // One request shows little, because a push may only have been late.
        let parent = self.parent.and_then(|parent| downlink.link(parent));
        let has_pushed = parent.is_some_and(|parent| parent.last_message >= self.first_request);
        if has_pushed || now.since(self.first_request) > GRAFTED_FOR {
            self.first_request = now;
        }
        let is_parent_silent = now.since(self.first_request) > PARENT_SILENCE;

        // One stand-in is enough while it has more than half of its time left. Each further one
        // would push one more copy.
        let has_stand_in =
            links.iter().any(|link| link.edge.grafted_until > Some(now + GRAFTED_FOR / 2));
        if is_parent_silent
            && !has_stand_in
            && let Some(link) = links.get_mut(conn)
        {
            link.edge.grafted_until = Some(now + GRAFTED_FOR);
        }
    }

    /// Pings the parent if it has pushed nothing for a round trip, although another neighbour has a
    /// missing message.
    pub(crate) fn ping_silent_parent(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &Downlink,
        timers: &mut GossipTimers,
    ) {
        let Some(conn) = self.parent else { return };
        let Some(link) = downlink.link(conn) else { return };
        let Some(round_trip) = link.round_trip.smoothed() else { return };
        let is_silent = turn.now.since(link.last_message) > round_trip;
        if !self.pings_parent || !is_silent || self.ping.is_some() {
            return;
        }

        // A peer that lags gets all answers late.
        if downlink.is_lagging {
            return;
        }

        let timeout = round_trip.saturating_mul(ANSWER_ROUND_TRIPS).max(MIN_ANSWER_TIME);
        self.ping = Some(ParentPing { conn, sent: turn.now });
        turn.send(conn, Message::Ping(turn.wall().micros()));
        timers.set(PlumtreeTimer::ParentAnswer, turn.now + timeout);
    }

    /// Returns the ping whose timeout was `due`. After a pause of this process its answer may be
    /// unread, so the timeout is extended instead.
    pub(crate) fn end_ping(
        &mut self,
        now: Time,
        due: Time,
        timers: &mut GossipTimers,
    ) -> Option<ParentPing> {
        if now.since(due) > MAX_LATENESS {
            timers.set(PlumtreeTimer::ParentAnswer, now + MIN_ANSWER_TIME);
            return None;
        }
        self.ping.take()
    }
}
