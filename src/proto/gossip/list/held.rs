//! A view of one message in the list.

use std::time::Duration;

use bytes::Bytes;

use super::cost_of;
use crate::proto::base::time::Time;
use crate::proto::gossip::MAX_AGE;
use crate::proto::gossip::message_log::LoggedMessage;
use crate::proto::gossip::origins::OriginState;
use crate::proto::message::Gossip;
use crate::proto::message::batch::{Packed, count_in};
use crate::proto::message::id::{BatchIds, MessageId, published};

/// A message in the list, or a batch.
#[derive(Clone, Copy, Debug)]
pub struct HeldMessage<'a> {
    pub id: &'a MessageId,
    pub origin: &'a OriginState,
    pub(super) arrival: LoggedMessage<'a>,
}

impl<'a> HeldMessage<'a> {
    pub(crate) fn is_signed(&self) -> bool {
        self.arrival.signature().is_some()
    }

    pub(crate) fn is_batch(&self) -> bool {
        self.arrival.header.batch.is_some()
    }

    /// Number of its messages.
    pub fn count(&self) -> u64 {
        count_in(self.arrival.header.batch) as u64
    }

    pub fn payload(&self) -> Bytes {
        self.arrival.payload()
    }

    /// Its messages, without a copy.
    pub(crate) fn messages(&self) -> Packed<'a> {
        Packed::new(self.arrival.borrowed_payload(), count_in(self.arrival.header.batch))
    }

    /// The index of its message with this id, if it has one.
    pub(crate) fn index_of(&self, id: &MessageId) -> Option<usize> {
        if !self.is_batch() {
            return (self.id == id).then_some(0);
        }

        let ids = BatchIds::new(self.origin.addr, self.origin.life, self.arrival.header.offset);
        let mut messages = self.messages().iter().zip(self.number()..);
        messages.position(|(payload, number)| ids.id(number, payload) == *id)
    }

    /// Length of the payload in bytes.
    pub fn bytes(&self) -> usize {
        self.arrival.header.length as usize
    }

    /// Bytes that it takes of its publisher's quota.
    pub(crate) fn cost(&self) -> usize {
        cost_of(self.arrival.header.weight())
    }

    pub(crate) fn number(&self) -> u64 {
        self.arrival.header.number
    }

    /// The number after that of its last message.
    pub(crate) fn end(&self) -> u64 {
        self.number() + self.count()
    }

    /// Time of arrival.
    pub fn received(&self) -> Time {
        self.arrival.header.received
    }

    /// Time of publication by the origin's wall clock. It is the same at every peer.
    pub(crate) fn published(&self) -> Time {
        published(self.origin.life, self.arrival.header.offset)
    }

    /// Time of publication, counted back from the arrival by the message's age. No other clock
    /// influences it. It is late by the time on links that the age lacks.
    pub(crate) fn published_by_age(&self) -> Time {
        let header = self.arrival.header;
        Time::from_micros(header.received.micros().saturating_sub(u64::from(header.age) * 1_000))
    }

    /// Time of publication by this peer's clock.
    pub(crate) fn published_here(&self) -> Time {
        self.origin.published_here(self.arrival.header.offset)
    }

    pub(crate) fn origin_index(&self) -> usize {
        self.arrival.header.origin.into()
    }

    /// Whether it has passed `MAX_AGE`.
    pub(super) fn is_too_old(&self, now: Time) -> bool {
        let held_for = now.since(self.received());
        let reported_age = Duration::from_millis(self.arrival.header.age.into());

        // A neighbour may have reported a wrong age. The origin's clock is more reliable,
        // because it is estimated from many reports.
        let is_old_by_report = held_for + reported_age > MAX_AGE;
        held_for > MAX_AGE || (is_old_by_report && now.since(self.published_here()) > MAX_AGE)
    }

    /// The message as it is forwarded. Its age includes the time for which this peer held it.
    pub fn outgoing(&self, now: Time) -> Gossip {
        let header = self.arrival.header;
        let held = u64::try_from(now.since(header.received).as_millis()).unwrap_or(u64::MAX);
        Gossip {
            origin: self.origin.addr,
            life: self.origin.life,
            number: header.number,
            offset: header.offset,
            age: u64::from(header.age).saturating_add(held),
            payload: self.payload(),
            signature: self.arrival.signature(),
            batch: header.batch,
        }
    }
}
