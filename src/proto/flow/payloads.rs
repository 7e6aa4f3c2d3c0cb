//! Sends payloads, and counts them against the windows of their links.

use super::GOSSIP_BYTES;
use super::outflow::Traffic;
use super::uplink::Uplink;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::order::Ordered;
use crate::proto::message::signal::Exchange;
use crate::proto::message::{Envelope, Gossip};

#[derive(Debug)]
enum Sent {
    Bytes(Conn, usize),
    EndOfOffer(Conn),
}

/// Sends the payloads of gossip or of the store, and notes them for [`Uplink::count`]. They are
/// counted when the turn ends, because no receipt could have arrived before.
#[derive(Debug, Default)]
pub(crate) struct Payloads {
    sent: Vec<Sent>,
}

impl Payloads {
    /// Sends a message that has this many bytes of payload.
    pub(crate) fn send(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conns: Vec<Conn>,
        message: impl Into<Envelope>,
        bytes: usize,
    ) {
        self.sent.extend(conns.iter().map(|conn| Sent::Bytes(*conn, bytes)));
        turn.send_many(conns, message);
    }

    /// Sends a message of gossip with the writes that its delivery waits for. Without a `past` it
    /// is unordered.
    pub(crate) fn send_gossip(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conns: Vec<Conn>,
        mut gossip: Gossip,
        past: Option<VersionVector>,
    ) {
        let bytes = GOSSIP_BYTES + gossip.payload.len();
        let message = match (gossip.batch.take(), past) {
            (Some(count), past) => Ordered::Batch(gossip, count, past.unwrap_or_default()),
            (None, Some(past)) => Ordered::Gossip(gossip, past),
            (None, None) => Ordered::Unordered(gossip),
        };
        self.send(turn, conns, message, bytes);
    }

    /// Ends an offer of writes, whose payloads have been sent.
    pub(crate) fn send_end(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.sent.push(Sent::EndOfOffer(conn));
        turn.send(conn, Exchange::End);
    }
}

impl Uplink {
    /// Counts the payloads that gossip or the store has sent in this turn.
    pub(crate) fn count(&mut self, now: Time, payloads: &mut Payloads) {
        for sent in payloads.sent.drain(..) {
            match sent {
                Sent::Bytes(conn, bytes) => self.count_sent(now, conn, bytes),
                Sent::EndOfOffer(conn) => self.serve_offer(now, Traffic::Writes, conn, None),
            }
        }
    }

    fn count_sent(&mut self, now: Time, conn: Conn, bytes: usize) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        if link.count_sent(now, bytes) {
            self.unmarked.push(conn);
        }
    }

    /// Counts a part of a stream, and sends its mark.
    pub(crate) fn end_part(&mut self, turn: &mut PeerTurn<'_>, payloads: &mut Payloads) {
        self.count(turn.now, payloads);
        self.send_marks(turn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::flow::outflow::{MARK_BYTES, RATE_LIFETIME};
    use crate::proto::flow::{LARGE, SILENCE};

    #[test]
    fn a_neighbour_that_has_paused_does_not_wait_for_the_turn_of_a_dead_link() {
        let (mut uplink, paused, dead) = (Uplink::default(), 1, 2);
        let turn =
            &mut PeerTurn { now: Time::from_millis(1_000), ahead: 0, effects: &mut Vec::new() };
        for conn in [paused, dead] {
            uplink.add(conn);
            uplink.begin_offer(turn, Traffic::Writes, conn, LARGE, false);
        }
        let sent = vec![Sent::Bytes(dead, LARGE), Sent::EndOfOffer(dead)];
        uplink.end_part(turn, &mut Payloads { sent });
        turn.now = turn.now + 2 * SILENCE;
        uplink.end_part(turn, &mut Payloads { sent: vec![Sent::EndOfOffer(paused)] });
        assert!(uplink.awaits_turn(turn.now, Traffic::Writes, paused));
        assert!(!uplink.awaits_turn(turn.now, Traffic::Messages, paused));
        assert!(!uplink.awaits_turn(turn.now + (RATE_LIFETIME - SILENCE), Traffic::Writes, paused));
        uplink.confirm(turn.now, paused, 1);
        assert!(!uplink.awaits_turn(turn.now, Traffic::Writes, paused));
        assert!(!uplink.is_backed_up(turn.now, paused));
    }

    #[test]
    fn a_neighbour_that_has_paused_during_a_push_is_pushed_to_again_at_once() {
        let (mut uplink, paused, slow) = (Uplink::default(), 1, 2);
        let turn =
            &mut PeerTurn { now: Time::from_millis(1_000), ahead: 0, effects: &mut Vec::new() };
        for conn in [paused, slow] {
            uplink.add(conn);
            let sent = vec![Sent::Bytes(conn, MARK_BYTES as usize)];
            uplink.end_part(turn, &mut Payloads { sent });
        }
        turn.now = turn.now + 4 * SILENCE;
        for serial in [1, 2] {
            assert!(uplink.is_backed_up(turn.now, paused));
            uplink.confirm(turn.now, paused, serial);
            uplink.send_marks(turn);
        }
        assert!(!uplink.is_backed_up(turn.now, paused));
    }
}
