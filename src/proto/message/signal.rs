//! The messages with which neighbours control the flow of payloads over their link
//! (docs/design/slow-links.md): signals for gossip, and the steps of an offer of writes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::gossip::{Runs, Tag};
use super::retired::Retired;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};

/// A message that controls the flow of gossip over one link.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Signal {
    /// The first signal of a link.
    Hello,
    /// A *mark*: it follows payloads, and requests a `Receipt`.
    Mark {
        /// Counts the marks of this link.
        serial: u64,
        /// The `serial` of the last `Answer` whose messages were sent before it.
        served: u64,
    },
    /// A *receipt*: the `Mark` with this serial has arrived, and so have the payloads before it.
    /// Serial 0 answers no mark, and reports the intake of a sender that begins to lag.
    Receipt(u64, Intake),
    Offer(Offer),
    Answer(Answer),
    Retired5(Retired),
    /// Sent at the start of a link, for each origin whose messages the sender had no room for. It
    /// is also the answer to a request for such a message.
    Evicted(Evicted),
    /// Whether the sender wants a *stream*: large messages and writes over this link without
    /// offers.
    Stream(bool),
    /// The next pong may have waited behind payloads.
    Busy,
    /// The sender has found that the round trip of this link has changed to this.
    RoundTrip(Duration),
    /// The sender's own link or processor limits it, or no longer does.
    Limited(Option<RateLimit>),
    /// Whether the receiver is the sender's *standby*, which announces messages to it at once.
    Standby(bool),
}

/// The rate to which a peer's own link or processor limits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RateLimit {
    /// Bytes a second.
    pub rate: u64,
    /// Whether it has lasted for some seconds. Until then the cause may be a shared bottleneck.
    pub is_proven: bool,
}

/// The messages of one origin that the sender has dropped before their time.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Evicted {
    pub origin: Addr,
    pub life: Incarnation,
    /// The lowest number that may still be held.
    pub held_from: u64,
    /// The dropped messages in groups, oldest first: the first number of each, and the age of its
    /// last message. A group ends where the next one begins.
    pub groups: Vec<(u64, Duration)>,
}

/// How fast a peer can take payloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Intake {
    /// Bytes a second at which it has lately fetched messages. 0 if it has fetched none.
    pub rate: u64,
    /// Whether it lags, or has so much to pass on or to put in order that payloads have to be
    /// offered, and not pushed.
    pub is_backlogged: bool,
}

/// An *offer*: it names messages of one origin that the sender can send now. The receiver requests
/// those that it lacks, in an [`Answer`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Offer {
    pub tag: Tag,
    /// The sender has dropped all messages of this origin with lower numbers.
    pub held_from: u64,
    /// The first of those that it still owed to the receiver. Otherwise equal to `held_from`.
    pub dropped_from: u64,
    /// Bytes of the offered messages.
    pub bytes: u64,
    pub runs: Runs,
}

/// The answer to an `Offer`. If it names no message, the offer has to be repeated later.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Answer {
    pub tag: Tag,
    /// Counts the answers over this link, from 1.
    pub serial: u64,
    pub intake: Intake,
    pub wanted: Runs,
    /// Messages that the sender has, or has requested from another neighbour. They need not all be
    /// in the offer.
    pub declined: Runs,
}

/// A step in an offer of writes or of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Exchange {
    /// The sender has this context, and room to send writes.
    Offer(VersionVector),
    /// The sender requests the writes beyond this context.
    Accept(VersionVector),
    /// The sender has this context, and needs no writes from the receiver now.
    Decline(VersionVector),
    /// The requested writes have been sent.
    End,
    /// The sender has no room for the snapshot of this round now.
    NoSnapshot(u64),
    /// Comes before `Offer`: the sender offers these parts too. Since protocol version 18.
    OfferedParts(Vec<BatchPart>),
    /// Comes before `Accept`: the sender has these parts already. Since protocol version 18.
    HeldParts(Vec<BatchPart>),
}

/// Maximum number of parts in one message. Each belongs to another writer.
pub(crate) const MAX_PARTS: usize = 16;

/// A *part*: the first writes of a batch whose end has not arrived. It begins behind the context of
/// its replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BatchPart {
    pub last: Dot,
    /// The time of the batch by its writer's clock.
    pub written: Time,
}

impl Exchange {
    pub(crate) fn context(&self) -> Option<&VersionVector> {
        match self {
            Self::Offer(context) | Self::Accept(context) | Self::Decline(context) => Some(context),
            Self::End | Self::NoSnapshot(_) | Self::OfferedParts(_) | Self::HeldParts(_) => None,
        }
    }

    pub(crate) fn is_sane(&self) -> bool {
        match self {
            Self::OfferedParts(parts) | Self::HeldParts(parts) => {
                parts.len() <= MAX_PARTS && parts.iter().all(|part| part.last.is_sane())
            }
            _ => self.context().is_none_or(VersionVector::is_sane),
        }
    }
}
