//! Delivered messages in the form in which the mailbox keeps them.
//!
//! A [`Delivered`] takes three times as much memory as a short payload. So the facts that
//! consecutive deliveries of a publisher have in common are stored once, and the messages of a
//! batch stay packed until a subscriber reads them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::machine::delivery::{Audience, Delivered, DeliveredGossip, Delivery, Incomplete};
use crate::proto::message::Tag;
use crate::proto::message::batch::{Packed, pack};
use crate::proto::message::id::{BatchIds, MessageId, MessageIds, published, tag};
use crate::proto::message::topic::split_topic;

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
}

/// The part that several runs share.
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

/// The payloads of a run, packed as in a batch.
enum Body {
    Copied(Box<[u8]>),
    Shared(Box<Bytes>),
}

/// A *run*: a message, or consecutive messages of one batch. All subscribers that want it share
/// this copy.
///
/// A run that is only a part of its batch has a copy of that part. So the subscriber of a quiet
/// topic keeps no messages of a busy one in memory.
pub struct KeptRun {
    common: Arc<Common>,
    /// The id of a message that has travelled alone, or the base of the ids in a batch.
    id: MessageId,
    is_of_batch: bool,
    count: u16,
    /// The number of its first message among those of its publisher.
    number: u64,
    offset: i64,
    /// The time of its arrival at this peer.
    pub arrived: Time,
    /// Its age at the arrival, in milliseconds.
    age: u32,
    body: Body,
}

impl KeptRun {
    /// Number of its messages.
    pub fn count(&self) -> usize {
        self.count.into()
    }

    /// The payloads of its messages, each with its topic in front.
    pub(crate) fn messages(&self) -> Packed<'_> {
        match &self.body {
            Body::Copied(bytes) => Packed::new(bytes, self.count()),
            Body::Shared(bytes) => Packed::new(bytes, self.count()),
        }
    }

    /// The number of the message at an index, among the messages of its publisher.
    pub(crate) fn number(&self, index: usize) -> u64 {
        self.number + index as u64
    }

    /// The id of the message at an index.
    pub fn id(&self, index: usize) -> MessageId {
        if !self.is_of_batch {
            return self.id;
        }

        let Facts { origin, life, .. } = self.common.facts;
        let ids = BatchIds { origin, life, offset: self.offset, base: self.id };
        ids.id(self.number(index), self.messages().get(index))
    }

    /// Why its messages are incomplete, if they are.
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

    /// The message at an index, as a program gets it.
    pub(crate) fn delivery(&self, index: usize) -> Delivery {
        let (topic, payload) = split_topic(self.messages().get(index));
        let payload = match &self.body {
            Body::Shared(body) if payload.len() > MAX_COPIED_PAYLOAD => body.slice_ref(payload),
            _ => Bytes::copy_from_slice(payload),
        };

        let Facts { origin, from, mark, .. } = self.common.facts;
        let topic = topic.unwrap_or_default().to_owned();
        Delivery { id: self.id(index), topic, payload, origin, from, incomplete: mark }
    }

    /// The bytes that it takes, without the part that it shares with other runs.
    pub(super) fn bytes(&self) -> usize {
        let body = match &self.body {
            Body::Copied(bytes) => bytes.len(),
            Body::Shared(bytes) => size_of::<Bytes>() + bytes.len(),
        };
        ARC_BYTES + size_of::<Self>() + body
    }

    /// The run of the messages at these indices.
    pub(crate) fn part(self: &Arc<Self>, indices: Range<usize>) -> Arc<Self> {
        if indices.len() == self.count() {
            return Arc::clone(self);
        }

        let messages = self.messages();
        Self {
            common: Arc::clone(&self.common),
            count: indices.len() as u16,
            number: self.number(indices.start),
            body: Body::Copied(pack(indices.map(|index| messages.get(index))).into()),
            ..**self
        }
        .counted()
    }

    /// Adds its bytes to the count of its [`Packer`], until it is dropped.
    fn counted(self) -> Arc<Self> {
        self.common.packed_bytes.fetch_add(self.bytes(), Ordering::Relaxed);
        Arc::new(self)
    }
}

/// The facts that only HTTP streams read.
#[cfg_attr(not(feature = "http"), allow(dead_code))]
impl KeptRun {
    pub(crate) fn origin(&self) -> Addr {
        self.common.facts.origin
    }

    /// The tag of its origin.
    pub fn tag(&self) -> &Tag {
        &self.common.tag
    }

    /// The time of its publication by the origin's clock. It is the same at every peer.
    pub(crate) fn published(&self) -> Time {
        published(self.common.facts.life, self.offset)
    }
}

impl Drop for KeptRun {
    fn drop(&mut self) {
        self.common.packed_bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

/// Makes runs, and counts the bytes of those that still exist.
#[derive(Default)]
pub(crate) struct Packer {
    /// The common part of each publisher's last run.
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

    /// The run of all messages of a delivery.
    pub(crate) fn pack(&mut self, delivered: &Delivered) -> Arc<KeptRun> {
        let DeliveredGossip { id, gossip, from, incomplete } = &delivered.message;
        let common = self.common_part(Facts {
            origin: gossip.origin,
            life: gossip.life,
            from: *from,
            mark: *incomplete,
            audience: delivered.audience,
        });

        // The age of a delivery includes its wait at this peer.
        let waited = delivered.at.since(delivered.arrived).as_millis();
        let age = u128::from(gossip.age).saturating_sub(waited);

        let (MessageIds::Single(id) | MessageIds::Batch(BatchIds { base: id, .. })) =
            MessageIds::of(gossip, *id);
        let body = if gossip.payload.len() > MAX_COPIED_PAYLOAD {
            Body::Shared(Box::new(gossip.payload.clone()))
        } else {
            Body::Copied(gossip.payload[..].into())
        };

        let run = KeptRun {
            common,
            id,
            is_of_batch: gossip.batch.is_some(),
            count: gossip.count() as u16,
            number: gossip.number,
            offset: gossip.offset,
            arrived: delivered.arrived,
            age: u32::try_from(age).unwrap_or(u32::MAX),
            body,
        };
        run.counted()
    }

    /// The common part of the publisher's last run if that has the same facts, or a new one.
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
