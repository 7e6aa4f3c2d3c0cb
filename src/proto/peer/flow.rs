//! The flow of payloads over the links, which gossip and the store share (docs/design/slow-links.md).

use std::time::Duration;

use super::PeerMachine;
use super::connections::Session;
use super::failure_detector::FailureDetector;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::gossip::uplink::Uplink;
use crate::proto::kv::message::Exchange;
use crate::proto::kv::replica::Paths;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, Effect};
use crate::proto::message::{Breach, Broadcast, Message, StoreSync};

/// Approximate bytes of a gossip message without its payload and its signature.
const GOSSIP_BYTES: usize = 40;
/// Interval of the pings to a neighbour whose message takes long to arrive. Its own pings wait behind
/// that message, so it gets no answers.
const PING_WHILE_ARRIVING: Duration = Duration::from_secs(1);

impl PeerMachine {
    /// The links over which writes can be pushed now, and all links.
    pub(super) fn paths(&self) -> Paths {
        self.gossip.plumtree.paths(self.cx.now)
    }

    /// Whether a payload of this length would be published now.
    pub(crate) fn can_publish(&self, now: Time, bytes: usize) -> bool {
        !self.gossip.plumtree.is_over_rate(now) && self.can_keep(now, bytes)
    }

    /// Whether an own payload of this length could be kept until it is passed on.
    pub(super) fn can_keep(&self, now: Time, bytes: usize) -> bool {
        let is_alone = self.cx.members.size() <= 1 && (!self.has_seeds() || self.has_member_list());
        self.gossip.plumtree.can_keep(now, bytes, is_alone)
    }

    /// Handles a message of gossip. The first signal shows that the neighbour understands offers.
    pub(super) fn broadcast_received(
        &mut self,
        (conn, peer): (Conn, Addr),
        message: Broadcast,
    ) -> Result<(), Breach> {
        let uplink = &self.gossip.plumtree.uplink;
        let may_be_first = matches!(message, Broadcast::Have(_)) && !uplink.has(conn);
        let result = self.gossip.received(&mut self.cx, (conn, peer), message);
        if may_be_first && self.gossip.plumtree.uplink.has(conn) {
            self.replica.offer_to(&mut self.cx.turn(), conn);
        }
        result
    }

    /// Handles a message of the store.
    pub(super) fn store_received(&mut self, conn: Conn, message: StoreSync) -> Result<(), Breach> {
        if let Some((Exchange::Decline, _)) = message.exchange() {
            self.gossip.plumtree.uplink.end_offer(conn);
        }
        let paths = self.paths();
        let result = self.replica.on_message(&mut self.cx.turn(), conn, message, &paths);
        self.check_caught_up();
        result
    }

    /// Ends a turn whose effects begin at `first`: counts its payloads, and uses the room that is left.
    pub(super) fn control_flow(&mut self, first: usize) {
        let (cx, plumtree) = (&mut self.cx, &mut self.gossip.plumtree);
        for effect in cx.effects.iter().skip(first) {
            let uplink = &mut plumtree.uplink;
            match effect {
                Effect::Send { conn, message } => count(uplink, cx.now, &[*conn], message),
                Effect::SendMany { conns, message } => count(uplink, cx.now, conns, message),
                _ => {}
            }
        }
        let turn = &mut PeerTurn { now: cx.now, ahead: cx.ahead, effects: &mut cx.effects };
        plumtree.uplink.send_marks(turn);
        if cx.leaving {
            return;
        }
        // Gossip and the store take turns, so that neither keeps the uplink to itself.
        let was_store = plumtree.uplink.was_last_offer_of_store;
        if was_store {
            plumtree.make_offers(turn);
        }
        self.replica.make_offers(turn, &mut plumtree.uplink);
        if !was_store {
            plumtree.make_offers(turn);
        }
    }

    /// Handles the arrival of a part of a message. It shows that the sender is alive.
    pub(super) fn part_arrived(&mut self, conn: Conn) {
        let now = self.cx.now;
        match self.cx.connections.get(conn) {
            Some(Session::Neighbour(peer)) => {
                self.cx.heard(&peer);
                self.contact.reset(now);
                self.gossip.plumtree.arriving(now, conn);
                self.replica.arriving(now, conn);
                if let Some(neighbour) = self.cx.neighbours.get_mut(&peer)
                    && now.since(neighbour.reassured) >= PING_WHILE_ARRIVING
                {
                    neighbour.reassured = now;
                    FailureDetector::ping(&mut self.cx, vec![conn]);
                }
            }
            Some(Session::Seed(seed)) => {
                self.seeds.mark_answering(&seed);
                self.contact.seed_answered(now);
            }
            _ => {}
        }
    }
}

fn count(uplink: &mut Uplink, now: Time, conns: &[Conn], message: &Message) {
    let bytes = match message {
        Message::Broadcast(Broadcast::Gossip(gossip)) => GOSSIP_BYTES + gossip.payload.len(),
        Message::StoreSync(message) => {
            if let Some((Exchange::End, _)) = message.exchange() {
                conns.iter().for_each(|conn| uplink.serve_offer(*conn, None));
            }
            message.payload_bytes()
        }
        _ => return,
    };
    conns.iter().for_each(|conn| uplink.count_sent(now, *conn, bytes));
}
