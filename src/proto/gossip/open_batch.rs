//! Collects this peer's ordered messages into a batch (docs/design/gossip.md).
//!
//! A batch normally leaves at the end of the host's turn. If messages are signed and follow each
//! other closely, it *lingers*, as in Kafka, so that more of them share its signature and its
//! offers. Small messages linger until the end of the millisecond. A long batch that follows another
//! long one lingers longer, because the other peers are still busy with the first.
//!
//! A message has its id as soon as it is accepted, and that id covers its time of publication. So
//! all messages of a batch have the time of the first.

use std::time::Duration;

use bytes::Bytes;

use super::list::cost_of;
use super::origins::Amount;
use crate::proto::base::bound::Bound;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::message::batch::{MAX_BATCH, MESSAGE_BYTES, count_within};

/// Time that a batch may take on a typical link of its publisher. A relay passes a batch on only
/// once it has all of it, so a longer one would be late on slow links.
const BATCH_TIME: Duration = Duration::from_millis(25);
/// Bytes of payloads that may share a batch even on the slowest links.
const MIN_BATCH_BYTES: usize = 16 << 10;
/// Bytes of payloads up to which messages share a batch on fast links.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// Time for which a short batch lingers.
const MIN_LINGER: Duration = Duration::from_millis(1);
/// Longest time for which a batch lingers. Its first message is delayed by that much.
const MAX_LINGER: Duration = Duration::from_millis(16);
/// Bytes of a batch for which it lingers a millisecond. So batches keep growing in a stream of more
/// than 8 MB a second, which keeps small machines busy.
const BYTES_PER_MILLISECOND: usize = 8 << 10;
/// Maximum number of batches that do not linger after one has lingered in vain. The program may
/// publish only in answer to a delivery.
const MAX_SKIPPED: u32 = 32;

/// The messages that are accepted and not sent yet.
#[derive(Debug, Default)]
pub(super) struct OpenBatch {
    pub payloads: Vec<Bytes>,
    /// Bytes of `payloads`.
    bytes: usize,
    /// The writes that their delivery waits for.
    pub past: VersionVector,
    /// The time of their publication.
    pub opened: Time,
    due: Time,
    /// Whether it waits for more messages.
    lingers: bool,
    /// Whether messages have joined it since it was opened.
    has_grown: bool,
    /// The time of this peer's last message, in a batch or not.
    last_message: Time,
    /// Bytes of the last batch. Zero if a message has travelled alone since.
    last_bytes: usize,
    /// Number of further batches that do not linger.
    to_skip: u32,
    /// The value with which `to_skip` last began. It doubles with each wait in vain.
    skipped: u32,
}

/// The first payloads of a list, which are accepted together.
#[derive(Clone, Copy, Debug)]
pub(super) struct Portion {
    pub count: usize,
    /// Whether they join the open batch. Otherwise that has to be sent first.
    pub joins: bool,
}

impl OpenBatch {
    /// The time at which the messages have to be sent.
    pub(crate) fn due(&self) -> Option<Time> {
        (!self.payloads.is_empty()).then_some(self.due)
    }

    /// Whether payloads with this many bytes follow the last message closely.
    pub(crate) fn is_busy(&self, now: Time, bytes: usize) -> bool {
        now.since(self.last_message) < self.linger(self.bytes + bytes)
    }

    /// The time for which a batch of this length may wait for more messages.
    fn linger(&self, bytes: usize) -> Duration {
        let millis = bytes.min(self.last_bytes) / BYTES_PER_MILLISECOND;
        Duration::from_millis(millis as u64).clamp(MIN_LINGER, MAX_LINGER)
    }

    /// Records a message that has travelled alone.
    pub(crate) fn note_single(&mut self, now: Time) {
        self.last_message = now;
        self.last_bytes = 0;
    }

    /// The first of these payloads that fit into the open batch, or else into a new one. `rate` is
    /// that of a typical link, in bytes a second.
    pub(crate) fn portion_of(
        &self,
        now: Time,
        payloads: &[Bytes],
        past: &VersionVector,
        rate: u64,
    ) -> Portion {
        let in_time = (rate as f64 * BATCH_TIME.as_secs_f64()) as usize;
        let longest = in_time.clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES);

        let is_in_time = now < self.due || now.millis() == self.opened.millis();
        let is_joinable = !self.payloads.is_empty() && is_in_time && *past == self.past;

        // A long payload has a batch of its own. A list is not split to fill the open batch, because
        // its short rest would leave without lingering.
        let count = fitting(payloads, 0, 0, longest).max(1);
        let fits = || fitting(payloads, self.payloads.len(), self.bytes, longest) == count;
        Portion { count, joins: is_joinable && fits() }
    }

    /// The room that the open batch and these further payloads will take in the message list.
    pub(crate) fn amount_with(&self, payloads: &[Bytes], joins: bool) -> Amount {
        let count = if joins || self.payloads.is_empty() { 1 } else { 2 };
        let further = self.payloads.len() + payloads.len() - count;
        let bytes = self.bytes + payloads.iter().map(Bytes::len).sum::<usize>();
        Amount { count, bytes: count * cost_of(0) + bytes + further * MESSAGE_BYTES }
    }

    /// Adds messages. `may_wait` is set if a new batch would gain from waiting for more.
    pub(crate) fn add(
        &mut self,
        now: Time,
        payloads: &[Bytes],
        past: VersionVector,
        may_wait: bool,
    ) {
        let bytes = payloads.iter().map(Bytes::len).sum();
        self.has_grown = !self.payloads.is_empty();
        if !self.has_grown {
            self.lingers = may_wait && self.to_skip == 0 && self.is_busy(now, bytes);
            self.to_skip = self.to_skip.saturating_sub(1);
            self.opened = now;
            self.past = past;
        }

        self.payloads.extend_from_slice(payloads);
        self.bytes += bytes;
        self.last_message = now;

        let is_full = self.bytes >= MAX_BATCH_BYTES || self.payloads.len() >= MAX_BATCH;
        self.due = if self.lingers && !is_full {
            Time::from_millis(self.opened.millis()) + self.linger(self.bytes)
        } else {
            self.opened
        };
    }

    /// Ends the batch, and returns its payloads.
    pub(crate) fn take(&mut self, now: Time) -> Vec<Bytes> {
        // A batch that is opened just before the end of a millisecond has had no time to grow. So
        // the wait was in vain only if no message has followed closely at all.
        let has_lingered = self.due > self.opened && now >= self.due;
        if self.has_grown {
            self.skipped = 0;
        } else if has_lingered && now.since(self.last_message) >= MIN_LINGER {
            self.skipped = (2 * self.skipped).clamp(1, MAX_SKIPPED);
            self.to_skip = self.skipped;
        }

        self.last_bytes = std::mem::take(&mut self.bytes);
        std::mem::take(&mut self.payloads)
    }
}

/// Counts the first payloads that fit into a batch which has this many messages and bytes.
fn fitting(payloads: &[Bytes], count: usize, bytes: usize, longest: usize) -> usize {
    let Some(free_bytes) = longest.checked_sub(bytes) else { return 0 };
    let most = Bound::Batch.applied_to(count + payloads.len(), MAX_BATCH);
    count_within(payloads, most.saturating_sub(count), free_bytes)
}
