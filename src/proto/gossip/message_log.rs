//! The log in which the message list stores its messages: packed, in order of arrival.
//!
//! A separate allocation for each message would take two hundred bytes more than the payload, and
//! most payloads are shorter than that. So sixty-four consecutive messages share a segment, with
//! one block of headers and one block of payloads.
//!
//! A message is found by its position: its number in the order of
//! arrival. A position stays valid until its message is dropped, even if earlier messages are
//! dropped first.

use std::collections::VecDeque;
use std::num::NonZeroU16;

use bytes::Bytes;

use super::index::IdSlot;
use crate::proto::base::signature::{SIGNATURE, Signature};
use crate::proto::base::time::Time;
use crate::proto::base::work::count_visits;
use crate::proto::message::Gossip;
use crate::proto::message::batch::{count_in, surcharge};

/// Number of log positions in one segment.
const SEGMENT: u64 = 64;
/// Bytes of the longest payload that is copied into a segment. A longer one keeps its own
/// allocation, whose overhead is small in comparison.
const MAX_PACKED_PAYLOAD: u32 = 4_096;

/// Data stored for each message in addition to its payload and signature.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    /// Number among the messages of its origin.
    pub number: u64,
    /// Time of publication, in milliseconds after the origin's incarnation began.
    pub offset: i64,
    pub received: Time,
    /// Age at arrival, in milliseconds.
    pub age: u32,
    /// Slot of its identity in the index.
    pub id: IdSlot,
    /// Length of the payload in bytes.
    pub length: u32,
    /// Index of its origin.
    pub origin: u16,
    /// Offset within the segment: the log position modulo `SEGMENT`.
    position: u8,
    is_signed: bool,
    /// The number of its messages, if it is a batch.
    pub batch: Option<NonZeroU16>,
}

impl Header {
    pub(crate) fn new(gossip: &Gossip, now: Time, origin: u16, id: IdSlot) -> Self {
        Self {
            number: gossip.number,
            offset: gossip.offset,
            received: now,
            age: u32::try_from(gossip.age).unwrap_or(u32::MAX),
            id,
            length: u32::try_from(gossip.payload.len()).unwrap_or(u32::MAX),
            origin,
            position: 0,
            is_signed: gossip.signature.is_some(),
            batch: gossip.batch,
        }
    }

    /// The bytes that its messages count against limits.
    pub(crate) fn weight(&self) -> usize {
        self.length as usize + surcharge(count_in(self.batch))
    }

    fn is_long(&self) -> bool {
        self.length > MAX_PACKED_PAYLOAD
    }

    /// Bytes that the message takes in the shared block.
    fn packed_size(&self) -> usize {
        let payload = if self.is_long() { 0 } else { self.length as usize };
        payload + if self.is_signed { SIGNATURE } else { 0 }
    }
}

/// Where the payload of a message is stored in its segment.
struct PayloadPlace {
    /// Its offset in `shared`, in bytes.
    shared: usize,
    /// Its index in `long`, if it is too long to be packed.
    long: usize,
}

/// Up to sixty-four consecutive messages, without the dropped ones.
#[derive(Clone, Debug, Default)]
struct Segment {
    headers: Vec<Header>,
    /// Payloads, each followed by its signature.
    shared: Vec<u8>,
    /// Payloads that are too long to be packed.
    long: Vec<Bytes>,
}

impl Segment {
    fn push(&mut self, header: Header, gossip: &Gossip) {
        if header.is_long() {
            self.long.push(gossip.payload.clone());
        } else {
            self.shared.extend_from_slice(&gossip.payload);
        }
        if let Some(signature) = &gossip.signature {
            self.shared.extend_from_slice(&signature.to_bytes());
        }
        self.headers.push(header);
    }

    /// Returns the index in `headers` of the message at offset `position` of this segment. Index
    /// and offset differ once earlier messages were dropped.
    fn find(&self, position: u8) -> Option<usize> {
        let at = usize::from(position);
        if self.headers.get(at).is_some_and(|header| header.position == position) {
            return Some(at);
        }
        self.headers.binary_search_by_key(&position, |header| header.position).ok()
    }

    /// Finds the payload of the message at index `at` of `headers`, by adding up the messages
    /// before it.
    fn payload_of(&self, at: usize) -> PayloadPlace {
        let mut place = PayloadPlace { shared: 0, long: 0 };
        for header in self.headers.iter().take(at) {
            place.shared += header.packed_size();
            place.long += usize::from(header.is_long());
        }
        place
    }

    fn remove(&mut self, at: usize) {
        let place = self.payload_of(at);
        let header = self.headers.remove(at);
        self.shared.drain(place.shared..place.shared + header.packed_size());
        if header.is_long() {
            self.long.remove(place.long);
        }

        if self.shared.len() < self.shared.capacity() / 2 {
            self.trim();
        }
    }

    /// Trims this segment and returns the next, preallocated to the same size so it rarely grows.
    fn close(&mut self) -> Self {
        self.trim();
        let headers = Vec::with_capacity(self.headers.len());
        Self { headers, shared: Vec::with_capacity(self.shared.len()), long: Vec::new() }
    }

    /// Frees unused capacity.
    fn trim(&mut self) {
        self.headers.shrink_to_fit();
        self.shared.shrink_to_fit();
        self.long.shrink_to_fit();
    }
}

/// A message in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoggedMessage<'a> {
    pub header: &'a Header,
    segment: &'a Segment,
    at: usize,
}

impl<'a> LoggedMessage<'a> {
    /// The bytes of this message in the shared block: its payload unless that is long, and then its
    /// signature.
    fn shared(&self) -> &'a [u8] {
        let start = self.segment.payload_of(self.at).shared;
        self.segment.shared.get(start..start + self.header.packed_size()).unwrap_or_default()
    }

    fn long(&self) -> Option<&'a Bytes> {
        if !self.header.is_long() {
            return None;
        }
        self.segment.long.get(self.segment.payload_of(self.at).long)
    }

    pub(crate) fn payload(&self) -> Bytes {
        self.long().cloned().unwrap_or_else(|| Bytes::copy_from_slice(self.borrowed_payload()))
    }

    pub(crate) fn borrowed_payload(&self) -> &'a [u8] {
        match self.long() {
            Some(long) => long,
            None => self.shared().get(..self.header.length as usize).unwrap_or_default(),
        }
    }

    pub(crate) fn has_payload(&self, payload: &[u8]) -> bool {
        self.borrowed_payload() == payload
    }

    pub(crate) fn signature(&self) -> Option<Box<Signature>> {
        if !self.header.is_signed {
            return None;
        }
        Some(Box::new(Signature::from_bytes(self.shared().last_chunk()?)))
    }
}

/// All stored messages, by log position.
#[derive(Clone, Debug, Default)]
pub(super) struct MessageLog {
    segments: VecDeque<Segment>,
    /// Log position at which the first segment starts.
    start: u64,
    /// Log position of the next message.
    next: u64,
}

impl MessageLog {
    /// Appends a message and returns its log position.
    pub(crate) fn push(&mut self, header: Header, gossip: &Gossip) -> u64 {
        let position = self.next;

        if self.segments.is_empty() {
            self.start = position - position % SEGMENT;
        }
        if self.segments.is_empty() || position.is_multiple_of(SEGMENT) {
            let next = self.segments.back_mut().map(Segment::close);
            self.segments.push_back(next.unwrap_or_default());
        }

        if let Some(segment) = self.segments.back_mut() {
            segment.push(Header { position: position_in_segment(position), ..header }, gossip);
        }
        self.next += 1;
        position
    }

    fn segment_of(&self, position: u64) -> Option<usize> {
        usize::try_from(position.checked_sub(self.start)? / SEGMENT).ok()
    }

    pub(crate) fn get(&self, position: u64) -> Option<LoggedMessage<'_>> {
        count_visits(1);
        let segment = self.segments.get(self.segment_of(position)?)?;
        let at = segment.find(position_in_segment(position))?;
        Some(LoggedMessage { header: segment.headers.get(at)?, segment, at })
    }

    pub(crate) fn remove(&mut self, position: u64) {
        let segment = self.segment_of(position).and_then(|segment| self.segments.get_mut(segment));
        if let Some(segment) = segment
            && let Some(at) = segment.find(position_in_segment(position))
        {
            segment.remove(at);
        }

        // Only empty segments at the front are freed, because the others are found by their
        // distance from it.
        while self.segments.front().is_some_and(|segment| segment.headers.is_empty()) {
            self.segments.pop_front();
            self.start += SEGMENT;
        }
    }

    /// Log position of the oldest stored message, or of the next message if the log is empty.
    pub(crate) fn first_position(&self) -> u64 {
        self.iter().next().map_or(self.next, |(position, _)| position)
    }

    pub(crate) fn next_position(&self) -> u64 {
        self.next
    }

    /// Stored messages in order of arrival, with their log positions.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, LoggedMessage<'_>)> {
        let segments = self.segments.iter().enumerate();
        segments.flat_map(|(nth, segment)| {
            let start = self.start + nth as u64 * SEGMENT;
            let headers = segment.headers.iter().enumerate();
            headers.map(move |(at, header)| {
                (start + u64::from(header.position), LoggedMessage { header, segment, at })
            })
        })
    }

    /// The low 32 bits of a log position, which are unique among the stored messages.
    pub(crate) fn short_position(position: u64) -> u32 {
        u32::try_from(position & u64::from(u32::MAX)).unwrap_or(0)
    }

    /// Restores a log position from its low 32 bits.
    pub(crate) fn full_position(&self, short: u32) -> u64 {
        self.start + u64::from(short.wrapping_sub(Self::short_position(self.start)))
    }
}

fn position_in_segment(position: u64) -> u8 {
    u8::try_from(position % SEGMENT).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn gossip(number: u64, length: usize, signed: bool) -> Gossip {
        let fill = u8::try_from(number % 251).unwrap();
        Gossip {
            origin: ([127, 0, 0, 1], 6000).into(),
            life: 1,
            number,
            offset: -5,
            age: 7,
            payload: vec![fill; length].into(),
            signature: signed.then(|| Box::new(Signature::from_bytes(&[fill; SIGNATURE]))),
            batch: None,
        }
    }

    proptest! {
        #[test]
        fn dropping_messages_leaves_the_others_unchanged(
            start in prop_oneof![Just(0), Just(u64::from(u32::MAX) - 70), 0..200_u64],
            messages in proptest::collection::vec(
                (prop_oneof![0..300_usize, 4_090..4_100_usize], any::<bool>(), any::<bool>()),
                1..300,
            ),
            order in any::<u64>(),
        ) {
            let mut arrivals = MessageLog { next: start, ..MessageLog::default() };
            let mut index = super::super::index::IdIndex::default();
            let key = index.hold(crate::proto::message::id::MessageId([1; 32]), 0);
            let mut expected = Vec::new();
            for (number, (length, signed, _)) in messages.iter().enumerate() {
                let gossip = gossip(number as u64, *length, *signed);
                let header = Header::new(&gossip, Time::from_millis(3), 9, key);
                expected.push((arrivals.push(header, &gossip), gossip));
            }
            let mut dropped: Vec<usize> =
                (0..messages.len()).filter(|number| messages[*number].2).collect();
            let turn = usize::try_from(order).unwrap() % dropped.len().max(1);
            dropped.rotate_left(turn);
            for number in &dropped {
                arrivals.remove(expected[*number].0);
                prop_assert!(arrivals.get(expected[*number].0).is_none());
            }
            let held: Vec<_> =
                expected.iter().enumerate().filter(|(number, _)| !messages[*number].2).collect();
            prop_assert_eq!(arrivals.iter().count(), held.len());
            prop_assert_eq!(arrivals.next_position(), start + messages.len() as u64);
            for ((position, arrival), (_, (expected, gossip))) in arrivals.iter().zip(&held) {
                prop_assert_eq!(position, *expected);
                prop_assert_eq!(arrivals.full_position(MessageLog::short_position(position)), position);
                prop_assert_eq!(arrivals.get(position).unwrap().header.number, gossip.number);
                prop_assert!(arrival.has_payload(&gossip.payload) && !arrival.has_payload(b"else"));
                prop_assert_eq!(arrival.payload(), gossip.payload.clone());
                prop_assert_eq!(arrival.signature(), gossip.signature.clone());
            }
            let first = held.first().map_or(arrivals.next_position(), |(_, (position, _))| *position);
            prop_assert_eq!(arrivals.first_position(), first);
        }
    }
}
