//! A delivered message in the form in which the mailbox keeps it.
//!
//! A [`Delivered`] takes three times as much memory as a short payload. So the facts that
//! consecutive messages of a publisher have in common are stored once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::signature::{SIGNATURE, Signature};
use crate::proto::base::time::Time;
use crate::proto::machine::delivery::{Audience, Delivered, Delivery, Incomplete};
use crate::proto::message::id::{MessageId, published, tag};
use crate::proto::message::{Gossip, Tag};

/// Bytes of the longest payload that is copied. A longer one is shared with the message list and
/// with the programs that read it.
const MAX_COPIED_PAYLOAD: usize = 4_096;
/// Maximum number of publishers whose common facts are remembered for their next message.
const MAX_PUBLISHERS: usize = 1_024;
/// Bytes of the two counters in the allocation of an `Arc`.
const ARC_BYTES: usize = 2 * size_of::<usize>();

/// The facts of a delivery that seldom change from one message of a publisher to the next.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Facts {
    origin: Addr,
    life: Incarnation,
    from: Option<Addr>,
    mark: Option<Incomplete>,
    audience: Audience,
    is_signed: bool,
}

/// The part that several messages share.
struct Common {
    facts: Facts,
    tag: Tag,
    /// The count of the [`Packer`] that has made this.
    packed_bytes: Arc<AtomicUsize>,
}

impl Common {
    const BYTES: usize = ARC_BYTES + size_of::<Self>();
}

impl Drop for Common {
    fn drop(&mut self) {
        self.packed_bytes.fetch_sub(Self::BYTES, Ordering::Relaxed);
    }
}

/// A payload with its topic in front, and the signature if there is one.
enum Body {
    /// The signature follows the payload.
    Copied(Box<[u8]>),
    Shared(Box<SharedBody>),
}

struct SharedBody {
    payload: Bytes,
    signature: Option<Signature>,
}

impl Body {
    fn of(gossip: &Gossip) -> Self {
        let signature = gossip.signature.as_deref().copied();
        if gossip.payload.len() > MAX_COPIED_PAYLOAD {
            let payload = gossip.payload.clone();
            return Self::Shared(Box::new(SharedBody { payload, signature }));
        }

        match signature {
            Some(signature) => {
                Self::Copied([&gossip.payload[..], &signature.to_bytes()].concat().into())
            }
            None => Self::Copied(gossip.payload[..].into()),
        }
    }
}

/// One delivery of a message. All subscribers that want it share this copy.
pub struct KeptMessage {
    common: Arc<Common>,
    pub id: MessageId,
    /// Its number among the messages of its publisher.
    number: u64,
    offset: i64,
    /// The time of its arrival at this peer.
    pub arrived: Time,
    /// Its age at the arrival, in milliseconds.
    age: u32,
    /// Milliseconds from its arrival to its delivery.
    waited: u32,
    body: Body,
}

impl KeptMessage {
    /// The payload with its topic in front.
    pub(crate) fn whole_payload(&self) -> &[u8] {
        match &self.body {
            Body::Copied(bytes) if self.common.facts.is_signed => &bytes[..bytes.len() - SIGNATURE],
            Body::Copied(bytes) => bytes,
            Body::Shared(body) => &body.payload,
        }
    }

    /// Why it is incomplete, if it is.
    pub(crate) fn mark(&self) -> Option<Incomplete> {
        self.common.facts.mark
    }

    /// Whether this is the delivery for a subscriber that wants the messages from `began` on. A
    /// message may be delivered twice, for subscribers that began at different times.
    pub(crate) fn is_for(&self, began: Time) -> bool {
        self.common.facts.audience.has(began)
    }

    /// The time of its publication, counted back from the arrival by its age.
    pub(crate) fn published_by_age(&self) -> Time {
        self.arrived.saturating_sub(Duration::from_millis(self.age.into()))
    }

    /// The message as a program gets it, with the topic in front of the payload.
    pub(crate) fn to_delivery(&self) -> Delivery {
        let Facts { origin, life, from, is_signed, .. } = self.common.facts;
        let payload = match &self.body {
            Body::Copied(_) => Bytes::copy_from_slice(self.whole_payload()),
            Body::Shared(body) => body.payload.clone(),
        };
        let signature = match &self.body {
            Body::Copied(bytes) if is_signed => bytes.last_chunk().map(Signature::from_bytes),
            Body::Copied(_) => None,
            Body::Shared(body) => body.signature,
        };

        let gossip = Gossip {
            origin,
            life,
            number: self.number,
            offset: self.offset,
            age: u64::from(self.age) + u64::from(self.waited),
            payload,
            signature: signature.map(Box::new),
        };
        Delivery { id: self.id, gossip, from, incomplete: self.mark() }
    }

    /// The bytes that it takes, without the part that it shares with other messages.
    pub(super) fn bytes(&self) -> usize {
        let body = match &self.body {
            Body::Copied(bytes) => bytes.len(),
            Body::Shared(body) => size_of::<SharedBody>() + body.payload.len(),
        };
        ARC_BYTES + size_of::<Self>() + body
    }
}

/// The facts that only HTTP streams read.
#[cfg_attr(not(feature = "http"), allow(dead_code))]
impl KeptMessage {
    pub(crate) fn origin(&self) -> Addr {
        self.common.facts.origin
    }

    /// The tag of its origin.
    pub fn tag(&self) -> &Tag {
        &self.common.tag
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// The time of its publication by the origin's clock. It is the same at every peer.
    pub(crate) fn published(&self) -> Time {
        published(self.common.facts.life, self.offset)
    }
}

impl Drop for KeptMessage {
    fn drop(&mut self) {
        self.common.packed_bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

/// Makes kept messages, and counts the bytes of those that still exist.
#[derive(Default)]
pub(super) struct Packer {
    /// The common part of each publisher's last message.
    last: BTreeMap<Addr, Arc<Common>>,
    packed_bytes: Arc<AtomicUsize>,
}

impl Packer {
    pub(crate) fn bytes(&self) -> usize {
        self.packed_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn forget_publishers(&mut self) {
        self.last.clear();
    }

    pub(crate) fn pack(&mut self, delivered: &Delivered) -> Arc<KeptMessage> {
        let Delivery { id, gossip, from, incomplete } = &delivered.message;
        let common = self.common_part(Facts {
            origin: gossip.origin,
            life: gossip.life,
            from: *from,
            mark: *incomplete,
            audience: delivered.audience,
            is_signed: gossip.signature.is_some(),
        });

        // The age of a delivery includes its wait at this peer.
        let waited = delivered.at.since(delivered.arrived).as_millis();
        let waited = u32::try_from(waited).unwrap_or(u32::MAX);
        let age = u32::try_from(gossip.age).unwrap_or(u32::MAX).saturating_sub(waited);

        let message = KeptMessage {
            common,
            id: *id,
            number: gossip.number,
            offset: gossip.offset,
            arrived: delivered.arrived,
            age,
            waited,
            body: Body::of(gossip),
        };
        self.packed_bytes.fetch_add(message.bytes(), Ordering::Relaxed);
        Arc::new(message)
    }

    /// The common part of the publisher's last message if that has the same facts, or a new one.
    fn common_part(&mut self, facts: Facts) -> Arc<Common> {
        if let Some(last) = self.last.get(&facts.origin)
            && last.facts == facts
        {
            return Arc::clone(last);
        }

        self.packed_bytes.fetch_add(Common::BYTES, Ordering::Relaxed);
        let common = Arc::new(Common {
            facts,
            tag: tag(&facts.origin, facts.life),
            packed_bytes: Arc::clone(&self.packed_bytes),
        });

        if self.last.len() >= MAX_PUBLISHERS {
            self.forget_publishers();
        }
        self.last.insert(facts.origin, Arc::clone(&common));
        common
    }
}
