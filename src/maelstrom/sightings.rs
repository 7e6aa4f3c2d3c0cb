//! Detects lost gossip in a full mesh, where nodes request no acknowledgements.

use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;

/// A message counts as lost if it is still missing this long after another node reported having it.
const LATE: Duration = Duration::from_millis(400);

/// Detects lost gossip in a full mesh, by comparing each origin's newest message here and at other
/// nodes.
///
/// Acknowledging each message would double the cost of a broadcast. Instead, each body lists, per
/// origin, the newest message that its sender received directly. If that message does not arrive
/// here soon, this node may be cut off from the origin. The body's sender reaches both, so it can
/// relay.
#[derive(Debug, Default)]
pub(super) struct Sightings {
    /// The number of the newest message that this node has.
    held: SortedMap<Addr, u64>,
    /// The number of the newest one that arrived directly.
    direct: SortedMap<Addr, u64>,
    /// A newer message at another node: its number, the time of the report, and that node.
    ahead: SortedMap<Addr, (u64, Time, String)>,
}

impl Sightings {
    /// Notes that a message has arrived, directly or not.
    pub fn holds(&mut self, origin: Addr, number: u64, is_direct: bool) {
        let held = self.held.entry(origin).or_default();
        *held = number.max(*held);
        if is_direct {
            self.direct.insert(origin, *held);
        }
        if self.ahead.get(&origin).is_some_and(|(newer, ..)| number >= *newer) {
            self.ahead.remove(&origin);
        }
    }

    /// Returns the number of the newest message that arrived directly, or 0.
    pub fn newest(&self, origin: &Addr) -> u64 {
        self.direct.get(origin).copied().unwrap_or_default()
    }

    /// Notes that another node has a message.
    pub fn are_elsewhere(&mut self, now: Time, message: (Addr, u64), at: &str) {
        let (origin, number) = message;
        if number > self.held.get(&origin).copied().unwrap_or_default() {
            self.ahead.entry(origin).or_insert_with(|| (number, now, at.to_owned()));
        }
    }

    /// Returns the earliest time at which a missing message will count as lost.
    pub fn wake_at(&self) -> Option<Time> {
        self.ahead.values().map(|(_, since, _)| *since + LATE).min()
    }

    /// Returns the origins of lost messages, each with a node that received the message.
    pub fn lost(&mut self, now: Time) -> Vec<(Addr, String)> {
        let mut lost = Vec::new();
        self.ahead.retain(|origin, (_, since, at)| {
            let is_lost = *since + LATE <= now;
            if is_lost {
                lost.push((*origin, std::mem::take(at)));
            }
            !is_lost
        });
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_counts_as_lost_a_second_after_others_have_it() {
        let origin = |last| Addr::from(([10, 0, 0, last], 1));
        let start = Time::from_millis(5);
        let mut sightings = Sightings::default();
        sightings.holds(origin(1), 7, true);
        for (last, number) in [(1, 7), (2, 3), (3, 1)] {
            sightings.are_elsewhere(start, (origin(last), number), "n9");
        }
        sightings.holds(origin(3), 1, false);
        assert_eq!(sightings.wake_at(), Some(start + LATE));
        sightings.are_elsewhere(start + LATE / 2, (origin(2), 4), "n8");
        assert_eq!(sightings.lost(start + LATE / 2), []);
        assert_eq!(sightings.lost(start + LATE), [(origin(2), "n9".to_owned())]);
        assert_eq!(sightings.wake_at(), None);
        assert_eq!([1, 2, 3].map(|last| sightings.newest(&origin(last))), [7, 0, 0]);
    }
}
