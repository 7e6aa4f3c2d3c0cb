//! A message as the program gets it (docs/design/order.md).

use bytes::Bytes;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::message::Gossip;
use crate::proto::message::id::{MessageId, MessageIds};

/// A message, as delivered to a subscriber.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Delivery {
    /// The message's id, which is the same at every peer.
    pub id: MessageId,
    /// The message's topic. Empty if it has none.
    pub topic: String,
    /// The bytes that were published.
    pub payload: Bytes,
    /// The member that published the message.
    pub origin: Addr,
    /// The neighbour that forwarded the message, which is not necessarily its publisher. `None` for
    /// this peer's own messages.
    pub from: Option<Addr>,
    /// Set if earlier writes or messages from the publisher are missing. The message waited for
    /// them until they stopped arriving
    /// ([`PeerConfig::delivery_wait`](crate::PeerConfig::delivery_wait)). A message that arrives
    /// too late to be delivered in order is also incomplete. A program that only reads the store
    /// can ignore every reason except [`Incomplete::Writes`].
    pub incomplete: Option<Incomplete>,
}

/// Why a message is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Incomplete {
    /// The publisher's earlier writes have not arrived, so a read may return an older value. The
    /// message may also be out of order.
    Writes,
    /// The publisher's earlier writes have arrived, but one of its earlier messages is missing, or
    /// a later one was already delivered.
    OutOfTurn,
    /// Like `OutOfTurn`, for a message that was published before this peer started.
    Old,
}

/// The subscribers that get a delivery, by the time from which they want messages.
///
/// A new message may wait behind its publisher's history. It is then delivered twice: first to the
/// subscribers that do not want that history, and in its turn to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Audience {
    #[default]
    All,
    Since(Time),
    Before(Time),
}

impl Audience {
    /// The time of a subscriber that wants all messages.
    pub const WITH_HISTORY: Time = Time::from_micros(0);

    /// Whether it has a subscriber that wants the messages which are published from `began` on.
    pub fn has(self, began: Time) -> bool {
        match self {
            Self::All => true,
            Self::Since(time) => time <= began,
            Self::Before(time) => began < time,
        }
    }
}

/// A message or a batch that gossip hands to the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DeliveredGossip {
    pub id: MessageId,
    pub gossip: Gossip,
    /// As [`Delivery::from`].
    pub from: Option<Addr>,
    /// As [`Delivery::incomplete`]. It holds for all messages of a batch.
    pub incomplete: Option<Incomplete>,
}

impl DeliveredGossip {
    /// Takes a batch apart. Each message has its own id and number, and no signature.
    #[cfg_attr(not(any(feature = "programs", feature = "planted")), allow(dead_code))]
    pub fn messages(&self) -> impl Iterator<Item = Self> {
        let Self { id, gossip, from, incomplete } = self;
        let ids = MessageIds::of(gossip, *id);
        gossip.messages().iter().zip(gossip.number..).map(move |(payload, number)| {
            let id = ids.id(number, payload);
            let payload = gossip.payload.slice_ref(payload);
            let gossip = Gossip { number, payload, signature: None, batch: None, ..*gossip };
            Self { id, gossip, from: *from, incomplete: *incomplete }
        })
    }
}

/// One delivery of a message or a batch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Delivered {
    pub message: DeliveredGossip,
    /// The time at which the message has its `age`.
    pub at: Time,
    /// The time of its arrival. It is earlier than `at` if the delivery has waited.
    pub arrived: Time,
    pub audience: Audience,
}

impl Delivered {
    /// The message, if this is its delivery to the subscribers that want all. Each message has one
    /// such delivery.
    pub fn in_turn(&self) -> Option<&DeliveredGossip> {
        self.audience.has(Audience::WITH_HISTORY).then_some(&self.message)
    }
}
