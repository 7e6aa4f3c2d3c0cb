//! The queue of future events.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rumormill::internals::proto::base::time::Time;

use super::world::Action;

/// The place of an event in time. The fields are compared in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    at: Time,
    sequence: u64,
    /// The index of its action.
    slot: usize,
}

/// Future events by time. Events at the same time keep the order in which they were added.
///
/// Only times and indices are sorted, because an action is large and there are hundreds of
/// thousands.
#[derive(Default)]
pub struct Queue {
    order: BinaryHeap<Reverse<Entry>>,
    /// The number of events that were ever added.
    sequence: u64,
    actions: Vec<Option<Action>>,
    /// The indices of `actions` that can be used again.
    free_slots: Vec<usize>,
}

impl Queue {
    pub fn push(&mut self, at: Time, action: Action) {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.actions.push(None);
            self.actions.len() - 1
        });
        self.actions[slot] = Some(action);

        self.sequence += 1;
        self.order.push(Reverse(Entry { at, sequence: self.sequence, slot }));
    }

    /// Removes and returns the next event, unless it is later than `until`.
    pub fn pop_until(&mut self, until: Time) -> Option<(Time, Action)> {
        let Reverse(Entry { at, slot, .. }) = *self.order.peek()?;
        if at > until {
            return None;
        }

        self.order.pop();
        self.free_slots.push(slot);
        Some((at, self.actions[slot].take()?))
    }
}
