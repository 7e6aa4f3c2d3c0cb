//! A message as the program gets it (docs/design/order.md).

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::message::Gossip;
use crate::proto::message::id::MessageId;

/// A gossip message handed to the application.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Delivery {
    /// SHA-256 over origin, incarnation, number, time and payload.
    pub id: MessageId,
    /// The payload, and its publisher in [`Gossip::origin`].
    pub gossip: Gossip,
    /// The neighbour that passed it on, which need not be its publisher. None for this peer's own
    /// message.
    pub from: Option<Addr>,
    /// Set if earlier writes or messages of its publisher are missing. The message has waited for
    /// those until they stopped arriving
    /// ([`PeerConfig::delivery_wait`](crate::PeerConfig::delivery_wait)). A message that comes too
    /// late for its turn is incomplete too. A program that only reads the store need not mind any
    /// reason but [`Incomplete::Writes`].
    pub incomplete: Option<Incomplete>,
}

/// Why a message is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Incomplete {
    /// Earlier writes of its publisher have not arrived, so a read may give an older value. It may
    /// be out of turn too.
    Writes,
    /// Those writes are here. But an earlier message of its publisher is missing, or a later one
    /// was delivered.
    OutOfTurn,
    /// As `OutOfTurn`, for a message that was published before this peer's start.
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

/// One delivery of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Delivered {
    pub message: Delivery,
    /// The time at which the message has its `age`.
    pub at: Time,
    /// The time of its arrival. It is earlier than `at` if the delivery has waited.
    pub arrived: Time,
    pub audience: Audience,
}

impl Delivered {
    /// The message, if this is its delivery to the subscribers that want all. Each message has one
    /// such delivery.
    pub fn in_turn(&self) -> Option<&Delivery> {
        self.audience.has(Audience::WITH_HISTORY).then_some(&self.message)
    }
}
