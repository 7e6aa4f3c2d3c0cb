//! This peer's position in the tree along which messages are pushed, and the requests that start
//! and stop the pushes of its neighbours.

use std::time::Duration;

use super::Counters;
use super::link::{Link, Links};
use super::parent_watch::{ParentWatch, WatchStep};
use super::timers::{GossipTimers, PlumtreeTimer};
use crate::proto::base::time::Time;
use crate::proto::flow::downlink::Downlink;
use crate::proto::machine::Conn;
use crate::proto::machine::config::{Overlay, PeerConfig};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::{Broadcast, Message};

/// Time for which a former parent continues to push.
const PARENT_OVERLAP: Duration = Duration::from_secs(1);
/// Time without a push after which the parent counts as silent. Requesting a missing message then
/// also makes the announcer's link eager for a while. This is a few times `ANNOUNCE_INTERVAL`.
const PARENT_SILENCE: Duration = Duration::from_millis(400);
/// How long a link stays eager when it stands in for a silent parent.
const GRAFTED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The link towards the root.
    parent: Option<Conn>,
    is_root: bool,
    watch: ParentWatch,
    /// Whether `ParentWatch` is enabled. Hub and full overlays aim for few messages, so they skip
    /// its pings.
    watches_parent: bool,
}

impl Tree {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        Self { watches_parent: config.topology.overlay == Overlay::ScaleFree, ..Self::default() }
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
            self.watch = ParentWatch::default();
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
        &self,
        now: Time,
        downlink: &Downlink,
        links: &mut Links,
        conn: Conn,
    ) {
        let parent = self.parent.and_then(|parent| downlink.link(parent));
        let is_parent_silent =
            parent.is_none_or(|parent| now.since(parent.last_message) > PARENT_SILENCE);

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

    /// Records the arrival of a small message. While those come often from the parent, a short
    /// silence shows that it hangs. The timer checks for that.
    pub(crate) fn small_message_arrived(
        &mut self,
        now: Time,
        timers: &mut GossipTimers,
        conn: Conn,
    ) {
        let is_watched = self.watches_parent && self.parent == Some(conn);
        if is_watched && let Some(at) = self.watch.pushed(now) {
            timers.set(PlumtreeTimer::WatchParent, at);
        }
    }

    /// Checks whether the parent in the tree still pushes messages, and pings it if it does not. A
    /// parent that does not answer either *hangs*: its link is returned, so that this peer chooses
    /// another one. A parent that answers is only idle. In both cases the checks end.
    pub(crate) fn watch_parent(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &Downlink,
        timers: &mut GossipTimers,
    ) -> Option<Conn> {
        let conn = self.parent?;
        let link = downlink.link(conn)?;
        let round_trip = link.round_trip.smoothed().unwrap_or_default();

        // The answer to the ping may wait behind a large message. So a parent whose payloads are
        // arriving counts as having answered.
        let answered = if link.is_receiving(turn.now) { turn.now } else { link.answered };

        let next = match self.watch.check(turn.now, answered, round_trip) {
            WatchStep::Wait(next) => next,
            WatchStep::Ping(next) => {
                turn.send(conn, Message::Ping(turn.wall().micros()));
                next
            }
            WatchStep::Rest => return None,
            WatchStep::ParentHangs => return Some(conn),
        };
        timers.set(PlumtreeTimer::WatchParent, next);
        None
    }
}
