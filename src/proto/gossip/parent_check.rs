//! Checks that the parent in the broadcast tree neither hangs (`parent_watch`) nor has a slow link.

use std::time::Duration;

use super::parent_watch::WatchStep;
use super::plumtree::{Plumtree, PlumtreeTimer};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::Message;

/// Minimum time between two comparisons of the parent with another neighbour.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);
/// Time beyond the round trips in which the parent has to answer a ping, if another neighbour does.
const SLOW_ANSWER: Duration = Duration::from_millis(150);
/// Time for which a neighbour is not chosen as the parent after it was too slow for that.
const SLOW_PARENT_AVOIDED: Duration = Duration::from_secs(60);

impl Plumtree {
    /// Checks whether the parent still pushes messages, or at least answers.
    pub(super) fn watch_parent(&mut self, turn: &mut PeerTurn<'_>) {
        let Some(conn) = self.tree.parent else { return };
        let Some(link) = self.links.get(&conn) else { return };
        let round_trip = link.round_trip.unwrap_or_default();
        // The answer may wait behind a large message.
        let answered = if link.is_receiving(turn.now) { turn.now } else { link.answered };
        let next = match self.tree.watch.check(turn.now, answered, round_trip) {
            WatchStep::Wait(next) => next,
            WatchStep::Ping(next) => {
                turn.send(conn, Message::Ping(turn.wall().micros()));
                next
            }
            WatchStep::Rest => return,
            WatchStep::ParentHangs => {
                self.tree.hanging = Some((conn, Duration::ZERO));
                return;
            }
        };
        self.timers.set(PlumtreeTimer::WatchParent, next);
    }

    /// Pings the parent together with another neighbour, because the tree seems slower than that one.
    pub(super) fn compare_parent(&mut self, turn: &mut PeerTurn<'_>, other: Conn) {
        let Some(parent) = self.tree.parent.filter(|parent| *parent != other) else { return };
        let is_due = self.tree.compared.is_none_or(|(_, at)| turn.now.since(at) > COMPARE_INTERVAL);
        let is_measured = self.links.get(&parent).is_some_and(|link| link.round_trip.is_some());
        if is_due && is_measured && self.watches_parent && self.uplink.has(parent) {
            self.tree.compared = Some(([parent, other], turn.now));
            turn.send_many(vec![parent, other], Message::Ping(turn.wall().micros()));
            let limit = SLOW_ANSWER + self.uplink.round_trips(parent);
            self.timers.set(PlumtreeTimer::CompareParent, turn.now + limit);
        }
    }

    /// Gives up the parent if only the other neighbour has answered promptly.
    pub(super) fn judge_parent(&mut self, now: Time) {
        let Some((conns, pinged)) = self.tree.compared else { return };
        let [Some(parent), Some(other)] = conns.map(|conn| self.links.get(&conn)) else { return };
        let is_prompt =
            other.answered_ping >= pinged && other.answered < pinged + now.since(pinged) / 2;
        let is_slow = parent.answered_ping < pinged && !parent.is_receiving(now);
        if is_prompt && is_slow && self.tree.parent == Some(conns[0]) {
            self.tree.hanging = Some((conns[0], SLOW_PARENT_AVOIDED));
        }
    }

    /// Takes the link to a stalled parent, so that the caller can choose a new parent.
    pub(crate) fn take_hanging_parent(&mut self) -> Option<(Conn, Duration)> {
        self.tree.hanging.take()
    }
}
