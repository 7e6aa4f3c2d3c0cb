//! Detects lost gossip in a full mesh, where nodes request no acknowledgements.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::proto::base::address::Addr;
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
    /// For each origin, the number of the newest message that this node has.
    held: BTreeMap<Addr, u64>,
    /// For each origin, the number of the newest message that arrived directly.
    direct: BTreeMap<Addr, u64>,
    /// For each origin, the first sighting of a message that is still missing here.
    missing: BTreeMap<Addr, Sighting>,
}

/// Another node's report that it has received a message.
#[derive(Debug)]
struct Sighting {
    /// The number of the message at its origin.
    number: u64,
    reported_at: Time,
    /// The node that has the message.
    holder: String,
}

/// A message that has not arrived here in time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LostGossip {
    pub origin: Addr,
    /// A node that has received it directly, and so can relay.
    pub holder: String,
}

impl Sightings {
    /// Notes that a message has arrived, directly or not.
    pub(crate) fn note_arrival(&mut self, origin: Addr, number: u64, is_direct: bool) {
        let held = self.held.entry(origin).or_default();
        *held = number.max(*held);
        if is_direct {
            self.direct.insert(origin, *held);
        }

        if self.missing.get(&origin).is_some_and(|sighting| number >= sighting.number) {
            self.missing.remove(&origin);
        }
    }

    /// Returns the number of the newest message that arrived directly, or 0.
    pub(crate) fn newest_direct(&self, origin: &Addr) -> u64 {
        self.direct.get(origin).copied().unwrap_or_default()
    }

    /// Notes that the node `holder` has a message. While an earlier message of that origin is
    /// awaited, its sighting stays.
    pub(crate) fn note_sighting(&mut self, now: Time, origin: Addr, number: u64, holder: &str) {
        let is_missing_here = number > self.held.get(&origin).copied().unwrap_or_default();
        if is_missing_here {
            self.missing.entry(origin).or_insert_with(|| Sighting {
                number,
                reported_at: now,
                holder: holder.to_owned(),
            });
        }
    }

    /// Returns the earliest time at which a missing message will count as lost.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.missing.values().map(|sighting| sighting.reported_at + LATE).min()
    }

    /// Removes and returns the missing messages that count as lost by now.
    pub(crate) fn take_lost(&mut self, now: Time) -> Vec<LostGossip> {
        let mut lost = Vec::new();
        self.missing.retain(|origin, sighting| {
            let is_lost = sighting.reported_at + LATE <= now;
            if is_lost {
                lost.push(LostGossip {
                    origin: *origin,
                    holder: std::mem::take(&mut sighting.holder),
                });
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
    fn a_message_counts_as_lost_soon_after_others_have_it() {
        let origin = |last| Addr::from(([10, 0, 0, last], 1));
        let start = Time::from_millis(5);
        let mut sightings = Sightings::default();
        sightings.note_arrival(origin(1), 7, true);
        for (last, number) in [(1, 7), (2, 3), (3, 1)] {
            sightings.note_sighting(start, origin(last), number, "n9");
        }
        sightings.note_arrival(origin(3), 1, false);
        assert_eq!(sightings.wake_at(), Some(start + LATE));
        sightings.note_sighting(start + LATE / 2, origin(2), 4, "n8");
        assert_eq!(sightings.take_lost(start + LATE / 2), []);
        let lost = LostGossip { origin: origin(2), holder: "n9".to_owned() };
        assert_eq!(sightings.take_lost(start + LATE), [lost]);
        assert_eq!(sightings.wake_at(), None);
        assert_eq!([1, 2, 3].map(|last| sightings.newest_direct(&origin(last))), [7, 0, 0]);
    }
}
