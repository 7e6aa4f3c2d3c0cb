//! Message batches: consecutive messages of one publisher that travel as one
//! [`Gossip`](super::Gossip) (docs/design/gossip.md).
//!
//! The payload of a batch has the payloads of its messages, each with its topic in front. A table
//! follows, with the offset at which each message after the first begins. So any message is found
//! without a walk, and a batch of one message has just that message's payload.

use std::num::NonZeroU16;
use std::ops::Range;

use bytes::Bytes;

/// Maximum number of messages in a batch.
pub(crate) const MAX_BATCH: usize = 1_024;
/// Bytes that each message after the first counts against the limits of the message list, beside
/// its payload. They bound the work and the memory of a reader that takes batches apart.
pub(crate) const MESSAGE_BYTES: usize = 64;

/// An entry of the table, in little-endian order.
type Offset = [u8; 4];

/// The bytes that a batch of this many messages counts against limits beyond its length.
pub(crate) fn surcharge(count: usize) -> usize {
    count.saturating_sub(1) * (MESSAGE_BYTES - size_of::<Offset>())
}

/// The number of messages in a [`Gossip`](super::Gossip) with this field `batch`.
pub(crate) fn count_in(batch: Option<NonZeroU16>) -> usize {
    batch.map_or(1, |count| count.get().into())
}

/// Counts the first payloads of a list that stay within a number of payloads and of bytes.
pub(crate) fn count_within(payloads: &[Bytes], most: usize, most_bytes: usize) -> usize {
    let mut bytes = 0;
    let fits = |payload: &&Bytes| {
        bytes += payload.len();
        bytes <= most_bytes
    };
    payloads.iter().take(most).take_while(fits).count()
}

/// Makes the payload of a batch.
pub(crate) fn pack<'a>(messages: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
    let length: usize = messages.clone().map(|message| message.len() + size_of::<Offset>()).sum();
    let mut packed = Vec::with_capacity(length.saturating_sub(size_of::<Offset>()));
    let mut table = Vec::new();
    for (index, message) in messages.enumerate() {
        if index > 0 {
            table.push((packed.len() as u32).to_le_bytes());
        }
        packed.extend_from_slice(message);
    }

    packed.extend_from_slice(table.as_flattened());
    packed
}

/// The messages in the payload of a batch, or the only one in any other payload.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    payloads: &'a [u8],
    table: &'a [Offset],
}

impl<'a> Packed<'a> {
    /// Reads a payload with this many messages.
    pub(crate) fn new(payload: &'a [u8], count: usize) -> Self {
        let table_bytes = count.saturating_sub(1) * size_of::<Offset>();
        let (payloads, table) = payload.split_at(payload.len().saturating_sub(table_bytes));
        Self { payloads, table: table.as_chunks().0 }
    }

    /// Whether a received payload is that of a batch with this many messages.
    pub(crate) fn is_valid(payload: &[u8], count: usize) -> bool {
        let packed = Packed::new(payload, count);
        count <= MAX_BATCH
            && packed.count() == count
            && (0..count).all(|index| packed.payloads.get(packed.place_of(index)).is_some())
    }

    /// Number of messages.
    pub fn count(self) -> usize {
        self.table.len() + 1
    }

    /// The place of a message in the payload of the batch.
    pub(crate) fn place_of(self, index: usize) -> Range<usize> {
        let end_of = |index: usize| {
            self.table
                .get(index)
                .map_or(self.payloads.len(), |end| u32::from_le_bytes(*end) as usize)
        };
        index.checked_sub(1).map_or(0, end_of)..end_of(index)
    }

    /// The payload of a message, with its topic in front.
    pub fn get(self, index: usize) -> &'a [u8] {
        self.payloads.get(self.place_of(index)).unwrap_or_default()
    }

    /// The payloads of all messages.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone {
        (0..self.count()).map(move |index| self.get(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_messages_come_out_unchanged() {
        let lists: [&[&[u8]]; 4] = [&[b"only"], &[b""], &[b"", b"", b""], &[b"a", b"", b"\xff\0b"]];
        for messages in lists {
            let payload = pack(messages.iter().copied());
            assert!(Packed::is_valid(&payload, messages.len()));
            assert_eq!(Vec::from_iter(Packed::new(&payload, messages.len()).iter()), messages);
        }
        assert_eq!(pack([&b"only"[..]].into_iter()), b"only");
    }

    #[test]
    fn a_table_that_does_not_fit_its_payload_is_invalid() {
        assert!(!Packed::is_valid(b"abc", 2), "the table is cut");
        assert!(!Packed::is_valid(b"ab\x03\0\0\0", 2), "a message begins behind the end");
        assert!(!Packed::is_valid(b"ab\x02\0\0\0\x01\0\0\0", 3), "the offsets descend");
        assert!(Packed::is_valid(&[0; 4 * (MAX_BATCH - 1)], MAX_BATCH));
        assert!(!Packed::is_valid(&[0; 4 * MAX_BATCH], MAX_BATCH + 1));
    }
}
