//! Gives messages to the program.
//!
//! The peer decides when a message is delivered (`peer::order`). Gossip only reports its arrival,
//! and forwards it at once.

use super::delivered::{Arrival, Deliveries};
use super::plumtree::Plumtree;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::delivery::{Audience, Delivered, Delivery, Incomplete};
use crate::proto::machine::event::Event;
use crate::proto::machine::turn::PeerTurn;

impl Plumtree {
    /// The order in which the messages were delivered.
    #[doc(hidden)]
    pub fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    /// The next message that has arrived.
    pub(crate) fn next_arrival(&mut self) -> Option<Arrival> {
        self.arrivals.pop_front()
    }

    /// Logs a message that no longer waits for earlier messages or writes, and gives it to the
    /// program. `mark` is set if some of those may be missing, and `audience` names the subscribers
    /// that get it.
    pub(crate) fn deliver(
        &mut self,
        turn: &mut PeerTurn<'_>,
        arrival: Arrival,
        mark: Option<Incomplete>,
        audience: Audience,
    ) {
        let Arrival { id, mut gossip, from, position, at, was_logged, .. } = arrival;

        // The age includes the time for which the message has waited for its delivery.
        let waited = u64::try_from(turn.now.since(at).as_millis()).unwrap_or(u64::MAX);
        gossip.age = gossip.age.saturating_add(waited);

        // Subscribers that read from the list need the order of the deliveries.
        self.deliveries.add(&self.list, position, mark, audience);

        // A message without a sender is this peer's own. One that this peer has logged before a
        // restart is not logged again.
        let from = from.map(|from| from.addr);
        match from {
            Some(_) if was_logged => {}
            Some(from) if self.logs_origins => turn.log(Event::received_from(&gossip, from)),
            Some(from) => turn.log(Event::GossipReceived { message: gossip.payload.clone(), from }),
            None => turn.log(Event::GossipSent { message: gossip.payload.clone() }),
        }

        let message = Delivery { id, gossip, from };
        turn.reply(ToHost::Delivered(Delivered { message, at: turn.now, mark, audience }));
    }
}
