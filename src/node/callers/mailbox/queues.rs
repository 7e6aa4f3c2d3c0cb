//! All queues of a mailbox, and the memory that they take.

use std::collections::BTreeMap;
#[cfg(feature = "http")]
use std::ops::Range;

use super::kept::Packer;
use super::queue::{ENTRY_BYTES, Positioned, Queue};
use super::selector::{QueueId, Selector, SelectorIndex};
use super::{CUT_PART, SubscriberId};
use crate::proto::machine::delivery::Delivered;
#[cfg(feature = "http")]
use crate::proto::message::topic::split_topic;

/// A queue for each selector that has a subscriber.
#[derive(Default)]
pub(super) struct Queues {
    queues: BTreeMap<QueueId, Box<Queue>>,
    index: SelectorIndex,
    ids_used: u64,
    packer: Packer,
    /// Number of the entries of all queues.
    entries: usize,
    /// Bytes of the read messages. A message counts in each queue that has it.
    read_bytes: u64,
}

impl Queues {
    /// Bytes of all kept messages. A message counts once, however many queues have it.
    pub(crate) fn bytes(&self) -> usize {
        self.packer.bytes() + self.entries * ENTRY_BYTES
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    pub(crate) fn get(&self, id: QueueId) -> Option<&Queue> {
        self.queues.get(&id).map(Box::as_ref)
    }

    /// The queue of a selector. A new one begins at `end`, the position of the next delivery. The
    /// caller has to add a subscriber to it.
    pub(crate) fn open(&mut self, selector: Selector, end: u64) -> QueueId {
        self.ids_used += 1;
        let id = self.index.get_or_insert(&selector, self.ids_used);
        self.queues.entry(id).or_insert_with(|| Box::new(Queue::new(selector, end)));
        id
    }

    /// Changes a queue, and keeps the sums up to date. A queue that is left without a subscriber is
    /// removed.
    pub(crate) fn change(&mut self, id: QueueId, change: &mut dyn FnMut(&mut Queue)) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        self.entries -= queue.len();
        self.read_bytes -= queue.read_bytes();

        change(queue);

        if queue.has_subscribers() {
            queue.settle();
            self.entries += queue.len();
            self.read_bytes += queue.read_bytes();
            return;
        }

        self.index.remove(&queue.selector);
        self.queues.remove(&id);
        if self.queues.is_empty() {
            self.packer.forget_publishers();
        }
    }

    fn change_all(&mut self, change: &mut dyn FnMut(&mut Queue)) {
        for id in self.queues.keys().copied().collect::<Vec<_>>() {
            self.change(id, change);
        }
    }

    /// Appends the messages of a delivery to each queue that wants them. `now_behind` is called for
    /// each subscriber that had read all messages of such a queue, with the position of its new
    /// one. Returns the number of the new entries.
    pub(crate) fn push(
        &mut self,
        position: u64,
        delivered: &Delivered,
        mut now_behind: impl FnMut(SubscriberId, QueueId, u64),
    ) -> usize {
        let entries_before = self.entries;
        let mut whole = None;
        let messages = delivered.message.gossip.messages();
        for (indices, ids) in self.index.runs_of(messages, 0..messages.count()) {
            let pack = || Positioned { position, run: self.packer.pack(delivered) };
            let item = whole.get_or_insert_with(pack).part(indices);

            for id in ids {
                let Some(queue) = self.queues.get_mut(&id) else { continue };
                self.entries += 1;
                for subscriber in queue.push(item.clone()) {
                    now_behind(subscriber, id, item.position);
                }
            }
        }
        self.entries - entries_before
    }

    /// Whether all messages take more than `limit`, and the read ones more than `read_share`.
    pub(crate) fn exceed(&self, limit: usize, read_share: u64) -> bool {
        self.bytes() > limit && self.read_bytes > read_share
    }

    /// Drops read messages if the queues [exceed](Self::exceed) these limits. The queues with the
    /// most give way, so a busy topic does not displace a quiet one.
    pub(crate) fn limit_read(&mut self, limit: usize, read_share: u64) {
        if !self.exceed(limit, read_share) {
            return;
        }

        // Each round visits all queues. So some room is made in advance.
        let limit = limit - limit / CUT_PART as usize;
        let read_share = read_share - read_share / CUT_PART;
        while self.exceed(limit, read_share) {
            let largest = self.queues.values().map(|queue| queue.read_bytes()).max().unwrap_or(0);
            let level = largest - largest.div_ceil(CUT_PART);
            self.change_all(&mut |queue| queue.limit_read(level));
        }
    }

    /// Drops the messages that were read before the last call.
    pub(crate) fn expire_read(&mut self, end: u64) {
        self.change_all(&mut |queue| queue.expire_read(end));
    }
}

/// The search for earlier deliveries, for a subscriber that does not begin with the next one.
#[cfg(feature = "http")]
impl Queues {
    /// Adds the deliveries from a position on that were found for a queue. The caller has to add
    /// a subscriber at that position next.
    pub(crate) fn fill(&mut self, id: QueueId, from: u64, found: Vec<Positioned>) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        self.entries -= queue.len();
        queue.fill(from, found);
        self.entries += queue.len();
    }

    /// An index of only these queues.
    pub(crate) fn index_of(&self, ids: &[QueueId]) -> SelectorIndex {
        let mut index = SelectorIndex::default();
        for id in ids {
            if let Some(queue) = self.get(*id) {
                index.get_or_insert(&queue.selector, *id);
            }
        }
        index
    }

    /// The run of all messages of an earlier delivery, which begins at this position.
    pub(crate) fn pack(&mut self, position: u64, delivered: &Delivered) -> Positioned {
        Positioned { position, run: self.packer.pack(delivered) }
    }

    /// The copy of some messages of `whole` that a queue has, or else a new one.
    pub(crate) fn find_or_copy(&self, whole: &Positioned, indices: Range<usize>) -> Positioned {
        let position = whole.position + indices.start as u64;
        let topic = split_topic(whole.run.messages().get(indices.start)).0;
        let queues = self.index.matching(topic).filter_map(|id| self.queues.get(&id));
        let mut candidates = queues.filter_map(|queue| queue.from(position).next());

        let is_same =
            |item: &&Positioned| item.position == position && item.run.count() == indices.len();
        candidates.find(is_same).cloned().unwrap_or_else(|| whole.part(indices))
    }
}
