//! Marks and their receipts, which show what a link has carried, and how fast.
//!
//! A socket accepts megabytes before its link has carried them. So payloads are followed by a
//! `Signal::Mark`, and count as under way until its receipt arrives.

use super::outflow::Outflow;
use super::uplink::Uplink;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;

impl Uplink {
    /// Ends a turn with the marks that are due. A mark follows payloads, and requests a receipt for
    /// them.
    pub(crate) fn send_marks(&mut self, turn: &mut PeerTurn<'_>) {
        for conn in self.unmarked.drain(..) {
            if let Some(mark) = self.links.get_mut(&conn).and_then(|link| link.end_turn(turn.now)) {
                turn.send(conn, mark);
            }
        }
    }

    /// Repeats the marks whose receipts are long overdue, or whose neighbours may take pushes
    /// again.
    pub(crate) fn repeat_marks(&mut self, turn: &mut PeerTurn<'_>) {
        for (conn, link) in &self.links {
            if let Some(mark) = link.repeated_mark(turn.now) {
                turn.send(*conn, mark);
            }
        }
    }

    /// Requests a receipt for all that was sent over a link.
    #[cfg(test)]
    pub(crate) fn request_receipt(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.request_receipt();
            self.unmarked.push(conn);
            self.send_marks(turn);
        }
    }

    /// Whether a mark waits for its receipt.
    pub(crate) fn awaits_receipt(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(Outflow::awaits_receipt)
    }

    /// Whether the oldest mark of a link has waited so long that its receipt will be late.
    pub(crate) fn is_receipt_late(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.is_receipt_late(now))
    }

    /// Handles a neighbour's receipt for a [mark](crate::proto::message::signal::Signal::Mark). The payloads up to the mark with
    /// this serial have arrived, and no longer count as under way. The time that they took updates
    /// the link's rate, its window and the size of its frames.
    pub(crate) fn confirm(&mut self, now: Time, conn: Conn, serial: u64) {
        let is_choked = self.is_choked(now);
        let Some(link) = self.links.get_mut(&conn) else { return };

        if let Some(transfer) = link.confirm(now, serial, is_choked) {
            self.last_transfer = transfer;
        }
        if link.wants_receipt() {
            self.unmarked.push(conn);
        }
    }
}
