//! The kept messages of one selector, and how far its subscribers have read them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::SubscriberId;
use super::kept::KeptRun;
use super::selector::Selector;

/// Bytes that a run takes in each queue that has it.
pub(super) const ENTRY_BYTES: usize = size_of::<Entry>();
/// Maximum bytes of the read messages of one queue. It is the most that Linux holds for a client
/// that does not read.
const MAX_READ_BYTES: u64 = 32 << 20;

/// A run with the *position* of its first message, which is the number of that message's delivery
/// since the peer's start.
#[derive(Clone)]
pub(super) struct Positioned {
    pub position: u64,
    pub run: Arc<KeptRun>,
}

impl Positioned {
    /// The position after that of its last message.
    pub(super) fn end(&self) -> u64 {
        self.position + self.run.count() as u64
    }

    /// The run of the messages at these indices.
    pub(super) fn part(&self, indices: Range<usize>) -> Self {
        Self { position: self.position + indices.start as u64, run: self.run.part(indices) }
    }

    /// Number of its messages before a position.
    pub(super) fn count_before(&self, position: u64) -> usize {
        (position.saturating_sub(self.position) as usize).min(self.run.count())
    }
}

struct Entry {
    item: Positioned,
    /// Bytes and messages of all earlier entries, including the dropped ones. So those between two
    /// entries take one subtraction.
    bytes_before: u64,
    count_before: u64,
}

/// Some consecutive messages of a queue.
pub(super) struct Stretch {
    pub count: u64,
    /// The position after that of the last one.
    pub end: u64,
}

/// The messages of one selector, in the order of their delivery.
///
/// The front has messages that all subscribers have read. They stay only for subscribers that can
/// resume. The others follow, and are never dropped: a subscriber that has to give way is moved
/// past them first.
pub(super) struct Queue {
    pub selector: Selector,
    entries: VecDeque<Entry>,
    /// The `bytes_before` of the next entry.
    bytes_added: u64,
    /// Bytes of the read messages, as of the last [`Queue::settle`].
    read_bytes: u64,
    /// The subscribers that have read all its messages.
    pub idle: BTreeSet<SubscriberId>,
    /// For the other subscribers: how many of them read on at each position.
    readers_at: BTreeMap<u64, usize>,
    /// Number of its subscribers that can resume.
    pub resumable: usize,
    /// The position from which it has got each delivery as that was made.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub opened: u64,
    /// The position from which it has each message that the message list has. It moves back when
    /// the queue is filled from that list.
    pub filled_from: u64,
    /// The position after the latest message that it has ever dropped.
    pub dropped_below: u64,
    /// The messages before this position were read by the last [`Queue::expire_read`].
    read_earlier: u64,
}

impl Queue {
    /// An empty queue. `opened` is the position of the next delivery.
    pub(crate) fn new(selector: Selector, opened: u64) -> Self {
        Self {
            selector,
            entries: VecDeque::new(),
            bytes_added: 0,
            read_bytes: 0,
            idle: BTreeSet::new(),
            readers_at: BTreeMap::new(),
            resumable: 0,
            opened,
            filled_from: opened,
            dropped_below: 0,
            read_earlier: 0,
        }
    }

    /// Number of its runs.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        !self.idle.is_empty() || !self.readers_at.is_empty()
    }

    /// The runs with the messages from a position on. The first one may have earlier ones too.
    pub(crate) fn from(&self, position: u64) -> impl Iterator<Item = &Positioned> {
        self.entries.range(self.index_of(position)..).map(|entry| &entry.item)
    }

    /// Bytes of the messages from a position on.
    pub(crate) fn bytes_from(&self, position: u64) -> u64 {
        self.bytes_added - self.bytes_before(self.index_of(position))
    }

    /// The fewest messages from `position` on that take at least `bytes`. None if there are none.
    pub(crate) fn stretch_of(&self, position: u64, bytes: u64) -> Option<Stretch> {
        let first = self.index_of(position);
        let bytes_at_end = self.bytes_before(first) + bytes;
        let end = self.entries.partition_point(|entry| entry.bytes_before < bytes_at_end);

        let last = self.entries.range(first..end).next_back()?;
        let first = &self.entries[first];
        let read = first.count_before + first.item.count_before(position) as u64;
        let count = last.count_before + last.item.run.count() as u64 - read;
        Some(Stretch { count, end: last.item.end() })
    }

    /// The index of the first entry with a message at this position or later.
    fn index_of(&self, position: u64) -> usize {
        self.entries.partition_point(|entry| entry.item.end() <= position)
    }

    fn bytes_before(&self, index: usize) -> u64 {
        self.entries.get(index).map_or(self.bytes_added, |entry| entry.bytes_before)
    }

    /// Appends a new delivery. Returns the subscribers that were idle, and now read on there.
    pub(crate) fn push(&mut self, item: Positioned) -> BTreeSet<SubscriberId> {
        if !self.idle.is_empty() {
            *self.readers_at.entry(item.position).or_default() += self.idle.len();
        }
        self.append(item);
        std::mem::take(&mut self.idle)
    }

    fn append(&mut self, item: Positioned) {
        let bytes_before = self.bytes_added;
        self.bytes_added += (ENTRY_BYTES + item.run.bytes()) as u64;

        let last = self.entries.back();
        let count_before = last.map_or(0, |last| last.count_before + last.item.run.count() as u64);
        self.entries.push_back(Entry { item, bytes_before, count_before });
    }

    /// Adds the earlier deliveries that were found from a position on, in any order. The queue may
    /// have some of them already.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub(crate) fn fill(&mut self, from: u64, mut items: Vec<Positioned>) {
        self.filled_from = self.filled_from.min(from);
        if items.is_empty() {
            return;
        }

        items.extend(self.entries.drain(..).map(|entry| entry.item));
        items.sort_by_key(|item| item.position);

        // Two runs of one batch may overlap, because they were cut for different queues.
        let mut end = 0;
        for item in items {
            let new = item.count_before(end)..item.run.count();
            if !new.is_empty() {
                end = item.end();
                self.append(item.part(new));
            }
        }
    }

    /// Keeps the messages from a position on for one more subscriber.
    pub(crate) fn hold(&mut self, position: u64) {
        *self.readers_at.entry(position).or_default() += 1;
    }

    /// Undoes one [`Queue::hold`].
    pub(crate) fn release(&mut self, position: u64) {
        match self.readers_at.get_mut(&position) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.readers_at.remove(&position),
        }
    }

    /// The position of the subscriber that is furthest behind. None if all are idle.
    fn first_unread(&self) -> Option<u64> {
        self.readers_at.first_key_value().map(|(position, _)| *position)
    }

    /// Measures the read messages after a change, and drops those beyond their limit. None stay if
    /// no subscriber can resume.
    pub(crate) fn settle(&mut self) {
        let read = self.first_unread().map_or(self.len(), |position| self.index_of(position));
        self.read_bytes = self.bytes_before(read) - self.bytes_before(0);

        self.limit_read(if self.resumable == 0 { 0 } else { MAX_READ_BYTES });
    }

    /// Drops the oldest read messages, until the others take at most `most_bytes`.
    pub(crate) fn limit_read(&mut self, most_bytes: u64) {
        while self.read_bytes > most_bytes
            && let Some(oldest) = self.entries.pop_front()
        {
            self.read_bytes -= self.bytes_before(0) - oldest.bytes_before;
            self.filled_from = self.filled_from.max(oldest.item.end());
            self.dropped_below = self.dropped_below.max(oldest.item.end());
        }

        // The room of a long backlog is not kept for ever.
        if self.entries.capacity() > 4 * (self.len() + 1) {
            self.entries.shrink_to(2 * self.len());
        }
    }

    /// Drops the messages that were read before the last call. `end` is the position of the next
    /// delivery.
    ///
    /// Nothing is dropped while a subscriber is behind. Such a client is slow, so messages may wait
    /// in its connection for long.
    pub(crate) fn expire_read(&mut self, end: u64) {
        if let Some(first_unread) = self.first_unread() {
            self.read_earlier = first_unread;
            return;
        }

        self.limit_read(self.bytes_from(self.read_earlier));
        self.read_earlier = end;
    }
}
