//! Makes sure that a peer's own messages reach a neighbour before it stops, or that it warns.
//!
//! A message is *unconfirmed* until a neighbour has shown that it has it. A peer that leaves sends those
//! messages without waiting for the answers to its offers, and requests a receipt.

use std::time::Duration;

use super::list::MessageList;
use super::plumtree::{HandOver, Link, Plumtree, PlumtreeTimer};
use super::uplink::Uplink;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;

/// Maximum time for which a peer that leaves waits for receipts. It is half the time that a leave may take.
const HAND_OVER_TIME: Duration = Duration::from_secs(1);
/// Maximum bytes of own messages that a leaving peer sends over one link. They fit its queue.
const MAX_HANDED_OVER: usize = 8 << 20;

impl HandOver {
    /// Adds a new message, and forgets those that the list has dropped.
    pub fn add(&mut self, list: &MessageList, position: u64) {
        while self.unconfirmed.front().is_some_and(|first| list.entry(*first).is_none()) {
            self.unconfirmed.pop_front();
        }
        self.unconfirmed.push_back(position);
    }

    /// Forgets the messages that the neighbour has. Links deliver in order, so the answer to a ping or
    /// to a mark confirms all that was sent before. An earlier release sends no receipts.
    fn confirm(&mut self, list: &MessageList, uplink: &Uplink, conn: Conn, link: &Link) {
        let has_receipts = !uplink.awaits_receipt(conn);
        let has_all = has_receipts && self.until.is_some() && !link.guest;
        self.unconfirmed.retain(|&position| {
            let Some(entry) = list.entry(position) else { return false };
            let has_arrived = has_all || has_receipts && entry.received() < link.answered_ping;
            let is_confirmed =
                link.known.get(position) && (has_arrived || !link.sent.get(position));
            !is_confirmed && position >= link.backpressure.synced_before
        });
    }
}

impl Plumtree {
    /// Forgets the own messages that one neighbour has confirmed.
    pub(super) fn collect_confirmations(&mut self, conn: Conn) {
        if let Some(link) = self.links.get(&conn) {
            self.handed.confirm(&self.list, &self.uplink, conn, link);
        }
    }

    fn count_unconfirmed(&mut self) -> usize {
        for (conn, link) in &self.links {
            self.handed.confirm(&self.list, &self.uplink, *conn, link);
        }
        self.handed.unconfirmed.len()
    }

    /// Counts all that was sent over a link as confirmed, because the neighbour ends it in good order.
    pub(crate) fn mark_passed_on(&mut self, conn: Conn) {
        if let Some(link) = self.links.get(&conn) {
            self.handed.unconfirmed.retain(|position| !link.known.get(*position));
        }
    }

    /// Sends the unconfirmed messages that are on no link yet, each to one neighbour, and requests
    /// receipts. Slow neighbours get some only if there are no others.
    pub(crate) fn hand_over(&mut self, turn: &mut PeerTurn<'_>) {
        if self.count_unconfirmed() == 0 {
            return;
        }
        let pace = self.uplink.pace(turn.now);
        let links = self.links.iter().filter(|(_, link)| !link.guest);
        let mut loads: Vec<_> = links.map(|(conn, _)| (pace.is_slow(*conn), 0, *conn)).collect();
        for &position in &self.handed.unconfirmed {
            let has =
                |conn| self.links.get(conn).is_some_and(|link: &Link| link.known.get(position));
            let is_under_way = loads.iter().any(|(_, _, conn)| has(conn));
            let Some(entry) = self.list.entry(position).filter(|_| !is_under_way) else { continue };
            let Some((_, load, conn)) = loads.iter_mut().min() else { break };
            *load += entry.cost();
            if let Some(link) = self.links.get_mut(conn).filter(|_| *load <= MAX_HANDED_OVER) {
                // An answer to an earlier offer may still request it.
                link.mark_sent(position);
                self.counters.payloads_sent += 1;
                self.sent.send_gossip(turn, vec![*conn], entry.outgoing(turn.now));
            }
        }
        self.uplink.count(turn.now, &mut self.sent);
        loads.into_iter().for_each(|(_, _, conn)| self.uplink.request_receipt(turn, conn));
        self.handed.until = Some(turn.now + HAND_OVER_TIME);
        self.timers.set(PlumtreeTimer::HandOver, turn.now + HAND_OVER_TIME);
    }

    /// Whether a receipt may still confirm a message.
    pub(crate) fn is_handing_over(&mut self, now: Time) -> bool {
        self.handed.until.is_some_and(|until| now < until)
            && self.links.keys().any(|conn| self.uplink.awaits_receipt(*conn))
            && self.count_unconfirmed() > 0
    }

    /// Warns at the stop if no neighbour has confirmed some messages.
    pub(crate) fn warn_of_unconfirmed(&mut self, turn: &mut PeerTurn<'_>) {
        let count = self.count_unconfirmed();
        if count > 0 {
            self.handed.unconfirmed.clear();
            let reason = "this peer stops before a neighbour has confirmed its messages";
            let keys = vec![("count", count.to_string()), ("reason", reason.to_owned())];
            turn.note(Severity::Warn, "gossip may be lost", keys);
        }
    }
}
