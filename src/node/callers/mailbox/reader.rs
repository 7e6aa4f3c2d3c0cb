//! The messages and gaps that one subscriber has not read yet.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;

use super::gaps::Gaps;
use super::kept::KeptRun;
use super::queue::{Positioned, Queue};
use super::queues::Queues;
use super::selector::QueueId;
use super::{CUT_PART, SubscriberId};

/// Bytes that each subscription of the library may be behind, whatever the others take. That is
/// enough for 65,536 messages with 32 MiB of payload.
const SUBSCRIPTION_BYTES: u64 = 48 << 20;
/// Bytes that the contract lets a subscriber be behind.
const PROMISED_BYTES: u64 = 64 << 20;
/// Factor for the backlog of a reader that has exceeded those bytes, or has a gap already. Without
/// it, a stalled reader would keep half of the mailbox, and cause gaps within the promise.
const TOO_SLOW_WEIGHT: u64 = 4;

/// The next thing that a subscriber gets.
pub enum Mail {
    /// Messages in the order of their delivery. Empty if there is nothing to read.
    Messages(Vec<Piece>),
    /// So many of its messages were left out, because it was too far behind.
    Skipped(u64),
    /// So many messages of unknown topics have not reached this peer.
    Unfetched(u64),
}

/// Consecutive messages of a run.
pub struct Piece {
    /// The position of the run's first message.
    pub position: u64,
    pub run: Arc<KeptRun>,
    /// The indices of the messages in the run. There is at least one.
    pub indices: Range<usize>,
}

/// The most messages and bytes of payloads that a subscriber reads at once. The first message is
/// taken whatever its size.
#[derive(Clone, Copy)]
pub struct Portion {
    pub messages: usize,
    pub bytes: usize,
}

/// The messages of one queue that a subscriber has not read.
#[derive(Clone, Copy)]
struct Unread {
    queue: QueueId,
    /// The position from which the queue keeps them.
    next: u64,
    /// Number of earlier ones that were left out, and that the subscriber has to be notified of.
    skipped: u64,
}

/// The state of one subscriber in the mailbox.
pub(super) struct Reader {
    id: SubscriberId,
    /// Its queues, sorted. No message is in two of them.
    pub queues: Vec<QueueId>,
    /// The queues in which it is behind, by the position of its first unread or skipped message
    /// there. It is `idle` in the others, so a read costs nothing for a quiet topic.
    unread: BTreeMap<u64, Unread>,
    /// The total of the [`Gaps`] that it has been notified of, or that were before its start.
    unfetched: u64,
    pub is_resumable: bool,
    /// Whether a later stream has resumed with one of its ids.
    pub has_successor: bool,
    pub waker: Option<Waker>,
}

impl Reader {
    /// Adds a subscriber to these queues, which begins at the position `from`.
    pub(crate) fn new(
        id: SubscriberId,
        queues: Vec<QueueId>,
        from: u64,
        is_resumable: bool,
        all: &mut Queues,
        gaps: &Gaps,
    ) -> Self {
        let mut reader = Self {
            id,
            queues,
            unread: BTreeMap::new(),
            unfetched: gaps.total(),
            is_resumable,
            has_successor: false,
            waker: None,
        };

        for queue_id in reader.queues.clone() {
            all.change(queue_id, &mut |queue| {
                queue.resumable += usize::from(is_resumable);
                reader.go_on_from(from, queue_id, queue);
            });
        }
        reader
    }

    /// Removes the subscriber from its queues.
    pub(crate) fn leave(&self, all: &mut Queues) {
        let held: BTreeMap<QueueId, u64> =
            self.unread.values().map(|unread| (unread.queue, unread.next)).collect();

        for queue_id in &self.queues {
            all.change(*queue_id, &mut |queue| {
                queue.resumable -= usize::from(self.is_resumable);
                match held.get(queue_id) {
                    Some(next) => queue.release(*next),
                    None => _ = queue.idle.remove(&self.id),
                }
            });
        }
    }

    /// Enters the subscriber in a queue, at its first message from a position on, or as idle.
    fn go_on_from(&mut self, position: u64, queue_id: QueueId, queue: &mut Queue) {
        let next = queue.from(position).next().map(|item| item.position.max(position));
        match next {
            Some(next) => {
                queue.hold(next);
                self.note_unread(queue_id, next);
            }
            None => _ = queue.idle.insert(self.id),
        }
    }

    /// Notes that a queue keeps its messages from a position on for this subscriber.
    pub(crate) fn note_unread(&mut self, queue: QueueId, next: u64) {
        self.unread.insert(next, Unread { queue, next, skipped: 0 });
    }

    pub(crate) fn has_mail(&self, gaps: &Gaps) -> bool {
        !self.unread.is_empty() || self.unfetched < gaps.total()
    }

    /// The position of its first unread or skipped message. None if it has read all.
    pub(crate) fn position(&self) -> Option<u64> {
        self.unread.first_key_value().map(|(position, _)| *position)
    }

    /// Takes the next gap, or else the messages up to the next gap.
    pub(crate) fn read(&mut self, portion: Portion, all: &mut Queues, gaps: &Gaps) -> Mail {
        let position = self.position().unwrap_or(u64::MAX);
        let unfetched = gaps.total_before(position).saturating_sub(self.unfetched);
        if unfetched > 0 {
            self.unfetched += unfetched;
            return Mail::Unfetched(unfetched);
        }

        if let Some(first) = self.unread.get(&position).copied()
            && first.skipped > 0
        {
            self.unread.remove(&position);
            all.change(first.queue, &mut |queue| {
                queue.release(first.next);
                self.go_on_from(first.next, first.queue, queue);
            });
            return Mail::Skipped(first.skipped);
        }

        let gap = gaps.next_after(self.unfetched).unwrap_or(u64::MAX);
        let mut taken = Taken { pieces: Vec::new(), room: portion };
        while self.read_queue(&mut taken, gap, all) {}
        Mail::Messages(taken.pieces)
    }

    /// Takes the next messages of one queue, up to a message of another queue or the position
    /// `gap`. Returns whether it has taken any.
    fn read_queue(&mut self, taken: &mut Taken, gap: u64, all: &mut Queues) -> bool {
        let Some(first) = self.unread.values().next().copied() else { return false };
        let Some(queue) = all.get(first.queue) else { return false };
        if first.skipped > 0 {
            return false;
        }

        let other_queue = self.unread.keys().nth(1).copied().unwrap_or(u64::MAX);
        let end = other_queue.min(gap);

        let mut next = first.next;
        for item in queue.from(first.next).take_while(|item| item.position < end) {
            let Some(after) = taken.add(item, next) else { break };
            next = after;
            if after < item.end() {
                break;
            }
        }
        if next == first.next {
            return false;
        }

        self.unread.pop_first();
        all.change(first.queue, &mut |queue| {
            queue.release(first.next);
            self.go_on_from(next, first.queue, queue);
        });
        true
    }

    /// Whether this reader is *spared*: it must not get a gap, even if the mailbox is full. The
    /// newest deliveries begin at the position `newest`.
    ///
    /// Any number of clients may open streams, so those are spared only within the same newest
    /// messages. The program decides how many subscriptions it has, so each has a share of its own.
    pub(crate) fn is_spared(&self, all: &Queues, newest: u64) -> bool {
        if self.position().is_none_or(|position| position >= newest) {
            return true;
        }
        !self.is_resumable && !self.has_gap() && self.bytes_behind(all) <= SUBSCRIPTION_BYTES
    }

    /// Whether it has skipped messages, and has not been notified of that yet.
    fn has_gap(&self) -> bool {
        self.unread.values().any(|unread| unread.skipped > 0)
    }

    /// The measure by which the reader that is furthest behind is chosen.
    pub(crate) fn lag(&self, all: &Queues) -> u64 {
        let bytes = self.bytes_behind(all);
        let is_too_slow = bytes > PROMISED_BYTES || self.has_gap();
        if is_too_slow { bytes * TOO_SLOW_WEIGHT } else { bytes }
    }

    /// Bytes of its unread messages in each queue in which it is behind.
    pub(crate) fn backlogs(&self, all: &Queues) -> impl Iterator<Item = (QueueId, u64)> {
        self.unread.values().map(|unread| (unread.queue, unread.bytes(all)))
    }

    /// Bytes of its unread messages.
    fn bytes_behind(&self, all: &Queues) -> u64 {
        self.backlogs(all).map(|(_, bytes)| bytes).sum()
    }

    /// Leaves out the oldest part of its unread messages, to make room. It keeps those of the
    /// queues in which it is less behind than on average, so a flood does not cost it a quiet topic.
    pub(crate) fn skip_oldest(&mut self, all: &mut Queues) {
        let average = self.bytes_behind(all) / self.unread.len().max(1) as u64;

        for unread in self.unread.values_mut() {
            let bytes = unread.bytes(all);
            if bytes < average {
                continue;
            }

            all.change(unread.queue, &mut |queue| {
                let Some(oldest) = queue.stretch_of(unread.next, bytes.div_ceil(CUT_PART)) else {
                    return;
                };
                queue.release(unread.next);
                queue.hold(oldest.end);
                unread.next = oldest.end;
                unread.skipped += oldest.count;
            });
        }
    }
}

impl Unread {
    fn bytes(&self, all: &Queues) -> u64 {
        all.get(self.queue).map_or(0, |queue| queue.bytes_from(self.next))
    }
}

/// The messages of one read so far.
struct Taken {
    pieces: Vec<Piece>,
    room: Portion,
}

impl Taken {
    /// Adds the messages of a run from a position on, as far as there is room. Returns the position
    /// after the last one, or None if there is room for none.
    fn add(&mut self, item: &Positioned, from: u64) -> Option<u64> {
        let start = item.count_before(from);
        let messages = item.run.messages();
        let mut end = start;
        while end < messages.count() && self.room.messages > 0 {
            let bytes = messages.get(end).len();
            let is_first = self.pieces.is_empty() && end == start;
            if bytes > self.room.bytes && !is_first {
                break;
            }

            self.room.messages -= 1;
            self.room.bytes = self.room.bytes.saturating_sub(bytes);
            end += 1;
        }
        if end == start {
            return None;
        }

        let Positioned { position, run } = item.clone();
        self.pieces.push(Piece { position, run, indices: start..end });
        Some(position + end as u64)
    }
}
