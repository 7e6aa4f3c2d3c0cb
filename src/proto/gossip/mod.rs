//! Gossip: spreads messages to all peers, and finds those that were lost on the way.
//!
//! - `plumtree` pushes messages along a tree. `lazy_push` announces them over all other links, and
//!   requests those that did not arrive. `parent_check` and `parent_watch` notice when the pushes stop.
//! - `offers` passes on the messages in `owed` when `uplink` has room: large ones, and all over a slow
//!   link. `answers` requests them, and `downlink` follows them on their way. `missed` reports the
//!   messages that a slow peer did not get (docs/design/slow-links.md).
//! - `list` holds the messages, packed in `message_log`. `origins` has their publishers, and limits
//!   their rates.
//! - `authenticity` signs messages and checks signatures.
//! - `anti_entropy` finds lost messages. It compares two sets with `reconcile`, which walks the
//!   trie in `index` (docs/design/gossip.md).
//! - `topic` marks messages for programs that want only some.
//! - `runs` has compact sets of numbers.
//!
//! A message crosses a link at most once in each direction, and is delivered once.

mod answers;
mod anti_entropy;
pub(crate) mod authenticity;
mod downlink;
pub mod index;
mod lazy_push;
pub mod list;
mod message_log;
mod missed;
mod offers;
mod origins;
mod owed;
mod parent_check;
mod parent_watch;
pub mod plumtree;
pub mod reconcile;
pub mod runs;
pub mod topic;
pub(crate) mod uplink;

#[doc(hidden)] // the place of these messages in earlier releases
pub use super::message::gossip as message;
#[doc(hidden)] // the name of this module in earlier releases
pub mod rumors {
    pub use super::plumtree::{Flow, Plumtree as Rumors};
}

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::hex::Hex;
use super::message::{Addr, Gossip, Incarnation, Tag};
use super::registry::hash_addr;
use super::signature::Statement;
use super::time::Time;

/// Longest payload of a message in bytes: the same as the longest body of the HTTP API.
pub const MAX_PAYLOAD: usize = 1 << 20;
/// Maximum age of a message. Older ones are dropped and refused. An hour is long enough for a peer
/// that was cut off for a while, and short enough to bound memory. Each holder measures its part of
/// the age with its own monotonic clock.
pub const MAX_AGE: Duration = Duration::from_secs(3_600);
/// Maximum difference between the ages that two peers measure for one message. Ages exclude time in
/// transit, but a link would be closed long before it delayed a message this much.
pub const AGE_ERROR: Duration = Duration::from_secs(300);

/// The identity of a message: SHA-256 over its origin's address and incarnation, its number, its
/// time and its payload. The payload alone would not be enough: two peers on one host may publish
/// identical payloads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MessageId(pub [u8; 32]);

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Hex(&self.0).fmt(f)
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub fn message_id(gossip: &Gossip) -> MessageId {
    let mut hash = Sha256::new();
    hash_addr(&mut hash, &gossip.origin);
    hash.update(gossip.life.to_le_bytes());
    hash.update(gossip.number.to_le_bytes());
    hash.update(gossip.offset.to_le_bytes());
    hash.update(&gossip.payload);
    MessageId(hash.finalize().into())
}

/// The statement that an origin signs: it has published the message with this identity, in the
/// network of this name.
pub fn statement(network: &str, id: &MessageId) -> Statement {
    Statement::new("message", network, |hash| hash.update(id.0))
}

/// The tag of an origin: a short hash of its address and incarnation.
pub fn tag(origin: &Addr, life: Incarnation) -> Tag {
    let mut hash = Sha256::new();
    hash_addr(&mut hash, origin);
    hash.update(life.to_le_bytes());
    let whole: [u8; 32] = hash.finalize().into();
    let mut tag = Tag::default();
    tag.copy_from_slice(&whole[..8]);
    tag
}

/// Time of publication by the origin's clock. `offset` is in milliseconds after the start of its
/// incarnation.
pub fn published(life: Incarnation, offset: i64) -> Time {
    Time::from_millis(life.saturating_add_signed(offset))
}

/// Counters of gossip since the start of this process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages accepted from neighbours.
    pub received: u64,
    /// Messages received again.
    pub duplicates: u64,
    /// Payloads pushed or sent on request.
    pub payloads_sent: u64,
    /// `Prune` messages sent, which stop a neighbour's pushes.
    pub prunes: u64,
    /// `Graft` messages sent, which resume a neighbour's pushes.
    pub grafts: u64,
    /// Messages requested.
    pub wants: u64,
    /// Messages announced.
    pub announced: u64,
    /// Messages refused because their origin did not sign them.
    pub forged: u64,
    /// Messages refused for other reasons: too old, too long, dropped before, or no room for their
    /// origin or for gaps in its numbers.
    pub refused: u64,
    /// Messages sent again because anti-entropy found them lost.
    pub resent: u64,
    pub sync: SyncCounters,
}

/// Counters of anti-entropy since the start of this process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncCounters {
    pub rounds: u64,
    /// Digests from other peers that matched.
    pub matched: u64,
    /// Identities compared one by one.
    pub compared: u64,
    pub sent: u64,
    /// Bytes of digests, fingerprints and lists, sent and received, without the frames around them.
    pub bytes: u64,
    /// Bytes saved compared with sending every message ID in full. Counted when a comparison ends.
    pub saved: u64,
}

impl Counters {
    /// The counters of anti-entropy with their names in the metrics.
    pub fn anti_entropy(&self) -> [(&'static str, u64); 6] {
        [
            ("rumormill_sync_rounds", self.sync.rounds),
            ("rumormill_sync_digests_matched", self.sync.matched),
            ("rumormill_sync_ids_compared", self.sync.compared),
            ("rumormill_sync_messages_moved", self.sync.sent),
            ("rumormill_sync_bytes_spent", self.sync.bytes),
            ("rumormill_sync_bytes_saved", self.sync.saved),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn gossip() -> Gossip {
        Gossip {
            origin: ([127, 0, 0, 1], 6000).into(),
            life: 1_000,
            number: 1,
            offset: 5,
            age: 0,
            payload: Bytes::from_static(b"1.000000:127.0.0.1:1"),
            signature: None,
        }
    }

    #[test]
    fn two_peers_on_one_host_do_not_collide() {
        let one = gossip();
        let other = Gossip { origin: ([127, 0, 0, 1], 6001).into(), ..gossip() };
        assert_ne!(message_id(&one), message_id(&other));
        assert_ne!(tag(&one.origin, one.life), tag(&other.origin, other.life));
        assert_ne!(message_id(&one), message_id(&Gossip { life: 1_001, ..gossip() }));
        assert_ne!(message_id(&one), message_id(&Gossip { number: 2, ..gossip() }));
    }

    #[test]
    fn the_time_of_a_message_cannot_overflow() {
        assert_eq!(published(u64::MAX, i64::MAX).micros(), u64::MAX);
        assert_eq!(published(1, i64::MIN).micros(), 0);
        assert_eq!(published(1_000, 5), Time::from_millis(1_005));
    }
}
