//! Marks and their receipts, which show what a link has carried, and how fast.
//!
//! A socket accepts megabytes before its link has carried them. So payloads are followed by a
//! `Signal::Mark`, and count as under way until its receipt arrives.

use super::outflow::Outflow;
use super::uplink::{Served, Uplink};
use super::window::MeasuredRate;
use super::{LARGE, LONG_TRANSFER, SILENCE, rate_of};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::signal::Signal;

impl Uplink {
    /// Ends a turn with the marks that are due. A mark follows payloads, and requests a receipt for
    /// them.
    pub(crate) fn send_marks(&mut self, turn: &mut PeerTurn<'_>) {
        for conn in self.unmarked.drain(..) {
            let Some(link) = self.links.get_mut(&conn) else { continue };
            let offered_in = link.served_in.take();
            let wants_receipt = std::mem::take(&mut link.wants_receipt);

            // A served offer is followed by a mark even if no payload was sent, because that ends
            // the neighbour's wait. Such a mark repeats the last serial.
            if wants_receipt || link.sent > link.marked {
                link.add_mark(turn.now, offered_in);
            } else if offered_in.is_none() {
                continue;
            }

            link.marked = link.sent;
            link.last_mark = turn.now;
            turn.send(conn, mark_of(link));
        }
    }

    /// Repeats the marks whose receipts are long overdue, or whose neighbours may take pushes
    /// again.
    pub(crate) fn repeat_marks(&mut self, turn: &mut PeerTurn<'_>) {
        for (conn, link) in &self.links {
            let waits = !link.marks.is_empty() || link.intake.is_backlogged;
            if waits && turn.now.since(link.last_mark) > SILENCE {
                turn.send(*conn, mark_of(link));
            }
        }
    }

    /// Requests a receipt for all that was sent over a link.
    #[cfg(test)]
    pub(crate) fn request_receipt(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.wants_receipt = true;
            self.unmarked.push(conn);
            self.send_marks(turn);
        }
    }

    /// Whether a mark waits for its receipt.
    pub(crate) fn awaits_receipt(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| !link.marks.is_empty())
    }

    /// Whether the oldest mark of a link has waited so long that its receipt will be late.
    pub(crate) fn is_receipt_late(&self, now: Time, conn: Conn) -> bool {
        let Some(link) = self.links.get(&conn) else { return false };
        link.marks.front().is_some_and(|mark| link.is_late(now, mark))
    }

    /// Handles a neighbour's receipt for a [mark](Signal::Mark). The payloads up to the mark with
    /// this serial have arrived, and no longer count as under way. The time that they took updates
    /// the link's rate, its window and the size of its frames.
    pub(crate) fn confirm(&mut self, now: Time, conn: Conn, serial: u64) {
        let is_choked = self.is_choked(now);
        let Some(link) = self.links.get_mut(&conn) else { return };

        while let Some(mark) = link.marks.front().copied()
            && mark.serial <= serial
        {
            // The link was busy with earlier payloads until their receipt.
            let began = mark.at.max(link.last_receipt);
            let bytes = mark.total - link.confirmed;
            let rate = rate_of(bytes, now.since(began));
            let was_late = link.is_late(now, &mark);
            link.frame.confirm(bytes, now.since(began), was_late);

            // The payloads were either pushed unasked, or requested in answer to an offer
            // (`was_offered`). Transfers of the second kind are timed, to pace later offers. Only a
            // long one shows the rate, because a rate limiter may let a short one through at once.
            let was_offered = mark.offered_in.is_some();
            if was_offered {
                self.last_transfer =
                    Served { ended: now, took: now.since(began + link.window.round_trip()) };
                if bytes >= LONG_TRANSFER {
                    link.served_rate = MeasuredRate { rate, at: now };
                }
            }

            // A link that crawls (`Outflow::crawls`) gets no pushes. Only a receipt in time or at a
            // fair rate ends that. If most links crawl (`is_choked`), they also take turns, with
            // one transfer at a time.
            if !was_late || rate >= LARGE as u64 {
                link.was_overdue = false;
            } else if now.since(mark.at) > SILENCE + link.round_trips() {
                link.was_overdue = true;
                // The neighbour may only have paused during these pushes. A prompt receipt would
                // show that. But while links take turns, this one may wait long for its next
                // transfer, and so for a receipt. A further mark requests one now.
                if is_choked && bytes > 0 && !was_offered {
                    link.wants_receipt = true;
                    self.unmarked.push(conn);
                }
            }

            link.marks.pop_front();
            link.confirmed = mark.total;
            link.marked_count -= mark.count;
            link.last_receipt = now;
            link.was_late = Some(was_late);
            link.window.confirm(now, link.confirmed, was_late);

            // While a link is backed up, small unordered messages are still pushed ahead of its
            // queue, up to a budget of bytes. Each receipt renews that budget.
            link.passed = 0;
        }
    }
}

fn mark_of(link: &Outflow) -> Signal {
    Signal::Mark { serial: link.serial, served: link.served }
}
