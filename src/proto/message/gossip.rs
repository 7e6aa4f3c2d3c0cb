//! The messages between peers that spread gossip. `Broadcast` carries messages over the links of
//! the overlay, and `AntiEntropy` compares the messages that two peers hold. The layout of these
//! types is part of the protocol (docs/protocol.md).

use std::num::NonZeroU16;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::batch::{Packed, count_in, surcharge};
use crate::proto::base::address::{Addr, Incarnation};
pub use crate::proto::base::runs::Runs;
use crate::proto::base::signature::Signature;

/// Longest payload of a message in bytes: the same as the longest body of the HTTP API.
pub const MAX_PAYLOAD: usize = 1 << 20;

/// Maximum age of a message. Older ones are dropped and refused. An hour is long enough for a peer
/// that was cut off for a while, and short enough to bound memory. Each holder measures its part of
/// the age with its own monotonic clock.
pub const MAX_AGE: Duration = Duration::from_secs(3_600);

/// A message as it is sent, or a [batch](super::batch) of messages.
///
/// Gossip treats a batch as one message. Announcements, offers and requests name it by the number
/// of its first message.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gossip {
    /// The member that published it.
    pub origin: Addr,
    /// The run of the origin that published it: the incarnation with which that process started.
    /// The member's present incarnation may be higher, because it rises without a restart too, as
    /// after a freeze.
    pub life: Incarnation,
    /// 1 for the first message of that run, then 2, and so on. A batch has the number of its first
    /// message.
    pub number: u64,
    /// Time of publication, in milliseconds after `life`, which is a Unix time in milliseconds.
    pub offset: i64,
    /// Age in milliseconds when the sender sent it. Each holder adds the time for which it held the
    /// message, measured by its own monotonic clock, so no two wall clocks have to agree. Not part
    /// of the message's identity.
    pub age: u64,
    pub payload: Bytes,
    /// Signature of the origin. None over plain links. Not part of the message's identity.
    pub signature: Option<Box<Signature>>,
    /// The number of messages, if this is a batch. On a link it travels in
    /// [`Ordered::Batch`](super::order::Ordered::Batch).
    #[serde(skip)]
    pub batch: Option<NonZeroU16>,
}

impl Gossip {
    /// Number of its messages.
    pub fn count(&self) -> u64 {
        count_in(self.batch) as u64
    }

    /// The number after that of its last message.
    pub fn end(&self) -> u64 {
        self.number.saturating_add(self.count())
    }

    /// Its messages.
    pub fn messages(&self) -> Packed<'_> {
        Packed::new(&self.payload, count_in(self.batch))
    }

    /// The bytes that its messages count against limits.
    pub(crate) fn weight(&self) -> usize {
        self.payload.len() + surcharge(count_in(self.batch))
    }
}

/// Short name of an origin in one incarnation: the first 8 bytes of SHA-256 over both.
///
/// Announcements name a message by this tag and its number, which takes a few bytes. A SHA-256 for
/// each message would take 32.
pub type Tag = [u8; 8];

/// Number of parts into which a range of identities splits: one for each value of the next nibble.
pub(crate) const FANOUT: usize = 16;

/// Fingerprint of a message ID or a range: the first bytes of a salted SHA-256. About one pair in
/// 10^14 collides, and the next round's new salt resolves that.
pub type Print = [u8; 6];

/// Salt of all fingerprints in one exchange.
pub type Salt = [u8; 8];

/// A range of identities: all that begin with the same nibbles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Prefix {
    depth: u8,
    nibbles: u64,
}

impl Prefix {
    /// All identities.
    pub const ALL: Self = Self { depth: 0, nibbles: 0 };
    /// Maximum number of nibbles in a prefix. With 60 bits, chance collisions are rare even among a
    /// billion IDs.
    pub(crate) const DEEPEST: u8 = 15;

    /// The range of identities that begin with `depth` nibbles, given as the number `nibbles`. None
    /// if `depth` is greater than [`Self::DEEPEST`], or if the number has more nibbles than
    /// `depth`.
    pub fn new(depth: u8, nibbles: u64) -> Option<Self> {
        let prefix = Self { depth, nibbles };
        prefix.range().map(|_| prefix)
    }

    pub fn depth(self) -> u8 {
        self.depth
    }

    /// The nibbles as one number.
    pub(crate) fn nibbles(self) -> u64 {
        self.nibbles
    }

    /// The nibble at `index`, counted from 0. `index` has to be below `depth`.
    pub(crate) fn nibble(self, index: u8) -> usize {
        let later_nibbles = u32::from(self.depth.saturating_sub(index).saturating_sub(1));
        let nibble = self.nibbles.checked_shr(4 * later_nibbles).unwrap_or(0) & 15;
        usize::try_from(nibble).unwrap_or(0)
    }

    /// The part of this range whose next nibble is `nibble`. None at the greatest depth.
    pub fn below(self, nibble: usize) -> Option<Self> {
        let nibble = u64::try_from(nibble).ok().filter(|nibble| *nibble < 16)?;
        Self::new(self.depth.checked_add(1)?, self.nibbles << 4 | nibble)
    }

    /// Start and end (exclusive) of this range, counted in ranges of the greatest depth. None if
    /// the prefix is invalid, which only a received one can be.
    pub fn range(self) -> Option<(u64, u64)> {
        let levels_below = Self::DEEPEST.checked_sub(self.depth)?;
        let greatest_nibbles = (1_u64 << (4 * u32::from(self.depth))) - 1;
        if self.nibbles > greatest_nibbles {
            return None;
        }

        // Each level below this prefix splits the range into 16.
        let width = 1_u64 << (4 * u32::from(levels_below));
        Some((self.nibbles * width, (self.nibbles + 1) * width))
    }
}

/// The content of one comparison step. Each list is in order of the ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Parts {
    /// Ranges that differ, with the fingerprints of their sixteen parts.
    pub splits: Vec<(Prefix, [Print; FANOUT])>,
    /// Ranges with all identities that the sender holds there.
    pub lists: Vec<(Prefix, Vec<Print>)>,
    /// Messages that the receiver listed and the sender requests, by range.
    pub wants: Vec<(Prefix, Vec<Print>)>,
}

impl Parts {
    pub fn is_empty(&self) -> bool {
        self.splits.is_empty() && self.lists.is_empty() && self.wants.is_empty()
    }

    /// Whether the sender expects another step in reply. `wants` alone is answered only with
    /// gossip.
    pub(crate) fn is_question(&self) -> bool {
        !self.splits.is_empty() || !self.lists.is_empty()
    }
}

/// A step of a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ranges {
    /// The `round` of the digest or step that this step answers.
    pub to: u64,
    /// The sender's number for this step. The answer repeats it in `to`.
    pub round: u64,
    /// Salt of the fingerprints. The side that receives the first digest picks it at random, and
    /// all steps of an exchange use it.
    pub salt: Salt,
    /// Age in milliseconds of the youngest message that the sender dropped for lack of room. The
    /// sender accepts only younger messages. 0 if it dropped none.
    pub floor: u64,
    pub parts: Parts,
}

/// Messages that spread gossip over a link of the overlay.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Broadcast {
    /// A message, pushed or requested.
    Gossip(Gossip),
    /// Announces messages that the sender has and did not push over this link.
    Have(Vec<(Tag, Runs)>),
    /// Requests the receiver to announce messages over this link instead of pushing them. The
    /// sender gets them over another link.
    Prune,
    /// Requests the receiver to push messages over this link.
    Graft,
    /// Requests announced messages that have not arrived. The answer may leave some out.
    Want(Vec<(Tag, Runs)>),
    /// Latency from the sender to the root of the tree, in microseconds. None if the sender has no
    /// path to it.
    Distance(Option<u64>),
}

/// Messages with which two peers compare what they hold.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AntiEntropy {
    /// Begins a round with a *digest*: the count and the hash of the messages that the sender
    /// holds.
    Digest {
        /// The sender's number for this digest. The answer repeats it.
        round: u64,
        /// Number of compared messages.
        count: u64,
        /// Digest of their identities.
        digest: [u8; 32],
        /// Whether to compare the newest messages too. Usually these are left to gossip.
        fresh: bool,
    },
    /// A step of the comparison. The first one answers a digest that differs.
    Ranges(Box<Ranges>),
    /// The digests match. Carries the `round` of the `Digest` that it answers.
    Matched(u64),
}
