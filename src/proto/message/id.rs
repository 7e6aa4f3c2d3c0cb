//! The identity of a gossip message, and the other values that follow from its origin and number.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::gossip::{Gossip, Tag};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::signature::Statement;
use crate::proto::base::time::Time;
use crate::proto::membership::registry::hash_addr;

/// The identity of a message: SHA-256 over its origin's address and incarnation, its number, its
/// time and its payload. The payload alone would not be enough: two peers on one host may publish
/// identical payloads.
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
