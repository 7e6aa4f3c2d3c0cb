//! The queue of future events.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rumormill::proto::base::time::Time;

use super::world::Action;

/// Future events by time. Events at the same time keep the order in which they were added.
///
/// Only times and indices are sorted, because an action is large and there are hundreds of
/// thousands.
#[derive(Default)]
pub struct Queue {
    order: BinaryHeap<Reverse<(Time, u64, usize)>>,
    sequence: u64,
    actions: Vec<Option<Action>>,
    free: Vec<usize>,
}

impl Queue {
    pub fn push(&mut self, at: Time, action: Action) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.actions.push(None);
            self.actions.len() - 1
        });
        self.actions[place] = Some(action);
        self.sequence += 1;
        self.order.push(Reverse((at, self.sequence, place)));
    }

    /// Removes and returns the next event, unless it is later than `until`.
    pub fn pop_until(&mut self, until: Time) -> Option<(Time, Action)> {
        let Reverse((at, _, place)) = *self.order.peek()?;
        if at > until {
            return None;
        }
        self.order.pop();
        self.free.push(place);
        Some((at, self.actions[place].take()?))
    }
}
