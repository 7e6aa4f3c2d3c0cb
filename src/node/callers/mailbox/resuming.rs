//! Subscribers that begin in the past: a client that resumes, or that wants the old messages too.
//!
//! A client that returns in time finds its messages in its queues. For any other one, the queues
//! are first filled with what the message list still has. Then it reads like each other subscriber.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::list_index::{ListIndex, Listed, Outline};
use super::queue::Positioned;
use super::selector::{QueueId, Selector, SelectorIndex};
use super::{Clocks, Mailbox, SWEEP_INTERVAL, State, Subscriber, SubscriberId};
use crate::proto::base::mutex::lock;
use crate::proto::base::time::Time;

/// The start of a subscriber that can resume.
pub struct Resumption {
    /// No message may match two of them.
    pub selectors: Vec<Selector>,
    /// The position of its first delivery.
    pub from: u64,
    /// The subscriber of the stream that it continues, or 0.
    pub earlier: SubscriberId,
    /// Whether the client wants the past of the topics that it adds to that stream, so that their
    /// dropped messages are a gap.
    pub wants_added_past: bool,
    /// Returns the bytes that the HTTP clients leave of their budget.
    pub room: fn() -> usize,
}

/// A subscriber that can resume.
pub struct Resumed {
    pub subscriber: Subscriber,
    pub id: SubscriberId,
    /// The mailbox has kept its messages from this position on. Of the earlier ones it gets only
    /// those that the message list has had.
    pub kept_from: u64,
}

/// Earlier deliveries for each queue that lacks them.
type Found = BTreeMap<QueueId, Vec<Positioned>>;

impl Mailbox {
    /// Adds a subscriber that stays for a while after it is dropped.
    pub fn resume(
        &mut self,
        clocks: Clocks,
        resumption: Resumption,
        listed: &Listed<'_>,
    ) -> Resumed {
        let Resumption { selectors, from, earlier, wants_added_past, room } = resumption;
        self.room = Some(room);
        self.next_sweep.get_or_insert(clocks.now + SWEEP_INTERVAL);

        let mut state = lock(&self.state);
        state.clocks = clocks;
        state.end = self.deliveries;

        let mut earlier_queues = None;
        if let Some(reader) = state.readers.get_mut(&earlier) {
            reader.has_successor = true;
            earlier_queues = Some(reader.queues.clone());
        }
        let queues = state.open_queues(selectors);

        let kept_from = match &earlier_queues {
            Some(earlier_queues) if wants_added_past => {
                let added = state.not_covered(&queues, earlier_queues);
                state.last_drop_in(earlier_queues).max(state.whole_from(&added))
            }
            Some(earlier_queues) => state.last_drop_in(earlier_queues),
            None => state.whole_from(&queues),
        };

        let mut found = state.find_listed(&queues, from, &mut self.list_index, listed);
        state.find_in_other_queues(&queues, from, &earlier_queues.unwrap_or_default(), &mut found);
        for id in &queues {
            state.queues.fill(*id, from, found.remove(id).unwrap_or_default());
        }

        let id = state.add_reader(queues, from, true);
        let subscriber = Subscriber { state: Arc::clone(&self.state), id };
        Resumed { subscriber, id, kept_from }
    }

    /// The position at which a subscriber finds the first listed message that was published at this
    /// time or later. That of the next delivery if there is none.
    pub(crate) fn first_listed_since(&mut self, time: Time, listed: &Listed<'_>) -> u64 {
        self.list_index.first_since(time, listed)
    }

    /// Counts the deliveries at these positions that the message list no longer has, and that a
    /// subscriber may have wanted. It wants the messages that were published from `began` on.
    pub(crate) fn count_unlisted(
        &mut self,
        subscriber: SubscriberId,
        began: Time,
        positions: Range<u64>,
        listed: &Listed<'_>,
    ) -> u64 {
        let state = lock(&self.state);
        let ids = state.readers.get(&subscriber).into_iter().flat_map(|reader| &reader.queues);
        let queues = ids.filter_map(|id| state.queues.get(*id));
        let selectors: Vec<_> = queues.map(|queue| &queue.selector).collect();
        self.list_index.count_gone(&selectors, began, positions, listed)
    }
}

impl State {
    /// The position after the latest message that one of these queues has dropped.
    fn last_drop_in(&self, ids: &[QueueId]) -> u64 {
        let queues = ids.iter().filter_map(|id| self.queues.get(*id));
        queues.map(|queue| queue.dropped_below).max().unwrap_or(0)
    }

    /// The position from which these queues have each of their messages.
    fn whole_from(&self, ids: &[QueueId]) -> u64 {
        let queues = ids.iter().filter_map(|id| self.queues.get(*id));
        queues.map(|queue| queue.opened.max(queue.dropped_below)).max().unwrap_or(0)
    }

    /// Those of the queues `ids` that want messages which none of the `earlier` ones has kept.
    fn not_covered(&self, ids: &[QueueId], earlier: &[QueueId]) -> Vec<QueueId> {
        let selector_of = |id: &QueueId| self.queues.get(*id).map(|queue| &queue.selector);
        let earlier: Vec<_> = earlier.iter().filter_map(selector_of).collect();
        let is_covered = |new: &Selector| earlier.iter().any(|selector| selector.covers(new));
        ids.iter().copied().filter(|id| !selector_of(id).is_some_and(is_covered)).collect()
    }

    /// Searches the message list for the deliveries from a position on that these queues lack.
    fn find_listed(
        &mut self,
        ids: &[QueueId],
        from: u64,
        index: &mut ListIndex,
        listed: &Listed<'_>,
    ) -> Found {
        let mut found = Found::new();
        for id in ids {
            let Some(queue) = self.queues.get(*id) else { continue };
            let wanted = self.queues.index_of(&[*id]);
            let mut stretches = index.find(&[&queue.selector], from..queue.filled_from, listed);

            // The stretches of a prefix's topics may follow each other in one batch.
            stretches.sort_by_key(|stretch| stretch.start);
            stretches.dedup_by(|next, stretch| {
                let continues = stretch.end == next.start;
                if continues {
                    stretch.end = next.end;
                }
                continues
            });

            // A batch is read once, however many stretches it has.
            let mut whole: Option<Positioned> = None;
            for stretch in stretches {
                for Outline { positions, .. } in listed.outlines(stretch.clone()) {
                    let first = positions.start;
                    if whole.as_ref().is_none_or(|whole| whole.position != first) {
                        whole = (listed.get)(first).map(|all| self.queues.pack(first, &all));
                    }

                    let Some(whole) = &whole else { continue };
                    let runs = self.runs_within(whole, &stretch, &wanted);
                    found.entry(*id).or_default().extend(runs.map(|(_, item)| item));
                }
            }
        }
        found
    }

    /// Those messages of `whole` at these positions that the queues in `index` want, each run with
    /// its queue. No message may match two of them.
    fn runs_within(
        &self,
        whole: &Positioned,
        positions: &Range<u64>,
        index: &SelectorIndex,
    ) -> impl Iterator<Item = (QueueId, Positioned)> {
        let indices = whole.count_before(positions.start)..whole.count_before(positions.end);
        let runs = index.runs_of(whole.run.messages(), indices).into_iter();
        runs.filter_map(|(indices, queues)| {
            Some((*queues.first()?, self.queues.find_or_copy(whole, indices)))
        })
    }

    /// Searches the queues of a client's `earlier` stream for the deliveries from a position on
    /// that its new ones want. The client may have replaced `room/1` by the prefix `room/`.
    fn find_in_other_queues(
        &self,
        ids: &[QueueId],
        from: u64,
        earlier: &[QueueId],
        found: &mut Found,
    ) {
        let index = self.queues.index_of(ids);
        let replaced = earlier.iter().filter(|id| ids.binary_search(id).is_err());
        for queue in replaced.filter_map(|id| self.queues.get(*id)) {
            for item in queue.from(from) {
                for (id, item) in self.runs_within(item, &(from..u64::MAX), &index) {
                    found.entry(id).or_default().push(item);
                }
            }
        }
    }
}
