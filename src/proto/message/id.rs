//! The identity of a gossip message, and the other values that follow from its origin and number.

use std::fmt;

use blake2b_simd::blake2bp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::gossip::{Gossip, Tag};
use super::topic::split_topic;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::signature::Statement;
use crate::proto::base::time::Time;
use crate::proto::membership::registry::hash_addr;

/// The id of a message, which is the same at every peer.
///
/// For a message without a topic it is the SHA-256 of its origin's address and incarnation, its
/// number, its time and its payload. The payload alone would not be enough: two peers on one host
/// may publish identical payloads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MessageId(pub [u8; 32]);

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", const_hex::display(self.0))
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The hash by which gossip knows a message or a batch, and which its origin signs.
///
/// A batch is hashed with BLAKE2bp, which is fast even on processors without SHA instructions.
pub fn message_id(gossip: &Gossip) -> MessageId {
    let Gossip { origin, life, number, offset, payload, .. } = gossip;
    let Some(count) = gossip.batch else { return sha256(origin, *life, *number, *offset, payload) };

    let mut hash = blake2bp::Params::new().hash_length(size_of::<MessageId>()).to_state();
    hash.update(&sha256(origin, *life, *number, *offset, &count.get().to_le_bytes()).0);
    hash.update(payload);
    MessageId(hash.finalize().as_bytes().first_chunk().copied().unwrap_or_default())
}

fn sha256(origin: &Addr, life: Incarnation, number: u64, offset: i64, payload: &[u8]) -> MessageId {
    let mut hash = Sha256::new();
    hash_addr(&mut hash, origin);
    hash.update(life.to_le_bytes());
    hash.update(number.to_le_bytes());
    hash.update(offset.to_le_bytes());
    hash.update(payload);
    MessageId(hash.finalize().into())
}

/// The ids of the messages in one batch.
///
/// A message without a topic has the id that it would have alone. One with a topic needs no hash of
/// its own: its id is a hash of the batch's origin and time, with its number mixed in.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchIds {
    pub origin: Addr,
    pub life: Incarnation,
    pub offset: i64,
    pub base: MessageId,
}

impl BatchIds {
    pub(crate) fn new(origin: Addr, life: Incarnation, offset: i64) -> Self {
        // No message has the number 0, so this is not the id of one.
        Self { origin, life, offset, base: sha256(&origin, life, 0, offset, &[]) }
    }

    pub(crate) fn of(gossip: &Gossip) -> Self {
        Self::new(gossip.origin, gossip.life, gossip.offset)
    }

    /// The id of the message with this number. `whole_payload` has its topic in front.
    pub(crate) fn id(&self, number: u64, whole_payload: &[u8]) -> MessageId {
        if split_topic(whole_payload).0.is_none() {
            return sha256(&self.origin, self.life, number, self.offset, whole_payload);
        }

        // The first bytes differ, because tables show only the beginning of an id.
        let mut id = self.base;
        for (byte, mixed_in) in id.0.iter_mut().zip(number.to_le_bytes()) {
            *byte ^= mixed_in;
        }
        id
    }
}

/// The ids of the messages of a [`Gossip`], whether it is a batch or not.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MessageIds {
    Single(MessageId),
    Batch(BatchIds),
}

impl MessageIds {
    /// `id` is the [`message_id`] of `gossip`.
    pub(crate) fn of(gossip: &Gossip, id: MessageId) -> Self {
        if gossip.batch.is_some() { Self::Batch(BatchIds::of(gossip)) } else { Self::Single(id) }
    }

    /// The id of the message with this number. `whole_payload` has its topic in front.
    pub(crate) fn id(&self, number: u64, whole_payload: &[u8]) -> MessageId {
        match self {
            Self::Single(id) => *id,
            Self::Batch(ids) => ids.id(number, whole_payload),
        }
    }
}

/// The statement that an origin signs: it has published the message with this identity, in the
/// network of this name.
pub fn statement(network: &str, id: &MessageId) -> Statement {
    Statement::new("message", network, |hash| hash.update(id.0))
}

/// The tag of an origin: a short hash of its address and incarnation.
pub(crate) fn tag(origin: &Addr, incarnation: Incarnation) -> Tag {
    let mut hash = Sha256::new();
    hash_addr(&mut hash, origin);
    hash.update(incarnation.to_le_bytes());
    let whole: [u8; 32] = hash.finalize().into();
    let mut tag = Tag::default();
    tag.copy_from_slice(&whole[..8]);
    tag
}

/// Time of publication by the origin's clock. `offset` is in milliseconds after the start of its
/// incarnation.
pub(crate) fn published(incarnation: Incarnation, offset: i64) -> Time {
    Time::from_millis(incarnation.saturating_add_signed(offset))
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
            batch: None,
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
