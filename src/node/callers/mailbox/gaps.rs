//! The places at which messages have not reached this peer. Their topics are unknown, so all
//! subscribers share one list.

use std::collections::VecDeque;

/// Maximum number of gaps that keep a place of their own. They take 64 KiB.
pub(super) const MAX_GAPS: usize = 4_096;

struct Gap {
    /// The position of the first delivery after the loss was noticed.
    before: u64,
    /// Number of the messages of this gap and of all earlier ones.
    total: u64,
}

/// The gaps, oldest first. A subscriber keeps only the total that it has been notified of.
#[derive(Default)]
pub(super) struct Gaps(VecDeque<Gap>);

impl Gaps {
    /// Adds a gap of `count` messages before the delivery at a position.
    pub(crate) fn add(&mut self, count: u64, before: u64) {
        let total = self.total().saturating_add(count);

        // The two oldest gaps become one, at the earlier place. A subscriber may then learn of a
        // loss too early, but never too late.
        if self.0.len() == MAX_GAPS
            && let Some(second) = self.0.remove(1)
        {
            self.0[0].total = second.total;
        }
        self.0.push_back(Gap { before, total });
    }

    /// Number of the messages of all gaps.
    pub(crate) fn total(&self) -> u64 {
        self.0.back().map_or(0, |gap| gap.total)
    }

    /// Number of the messages of the gaps before the delivery at a position.
    pub(crate) fn total_before(&self, position: u64) -> u64 {
        let count = self.0.partition_point(|gap| gap.before <= position);
        self.0.range(..count).next_back().map_or(0, |gap| gap.total)
    }

    /// The position after the first gap that a subscriber with this total does not know yet.
    pub(crate) fn next_after(&self, total: u64) -> Option<u64> {
        let known = self.0.partition_point(|gap| gap.total <= total);
        self.0.get(known).map(|gap| gap.before)
    }
}
