//! When a replica makes the writes that no client has requested: anchors (`heads`) and seals
//! (`clock_compaction`).
//!
//! Normally the oldest member makes them. The others wait longer, as a fallback.

use std::time::Duration;

use super::{ReplicaTimer, ReplicaTimers, StoreState, Time, VersionVector};
use crate::proto::kv::clock_compaction::spread_of;

/// Number of the oldest members that make anchors.
pub(crate) const ANCHOR_MAKERS: usize = 3;
/// Time for which the oldest member needs an anchor before it makes one. The next oldest ones wait
/// longer.
const ANCHOR_DELAY: Duration = Duration::from_millis(100);
/// Time between two checks for ended incarnations at the oldest member. An incarnation is sealed
/// only if two consecutive checks find it ended.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// Number of older members, as far as it matters for anchors and seals.
    rank: usize,
    /// Number of ended incarnations from which a seal is made.
    seal_from: usize,
    /// Incarnations that had ended at the last check, with their last writes.
    ended_lives: VersionVector,
}

impl Upkeep {
    pub(crate) fn new(seal_from: usize) -> Self {
        Self { seal_from, ..Self::default() }
    }

    /// Sets the number of older members. Returns whether it has fallen.
    pub(crate) fn set_rank(&mut self, rank: usize) -> bool {
        rank < std::mem::replace(&mut self.rank, rank)
    }

    /// Sets the timer for an anchor if the store needs one and this is one of the oldest members.
    /// Otherwise cancels it.
    pub(crate) fn schedule_anchor(
        &self,
        now: Time,
        timers: &mut ReplicaTimers,
        store: &StoreState,
    ) {
        if self.rank >= ANCHOR_MAKERS || !store.needs_anchor() {
            return timers.cancel(&ReplicaTimer::Anchor);
        }

        // A younger member waits longer, so the anchor of an older one arrives first.
        let delay = ANCHOR_DELAY * (1 + 4 * self.rank as u32);
        timers.set_if_unset(ReplicaTimer::Anchor, now + delay);
    }

    /// Schedules the next check for ended incarnations, if the context has `seal_from` entries or
    /// more. A younger member waits longer, so the seal of an older one arrives first.
    pub(crate) fn schedule_compaction(
        &self,
        now: Time,
        timers: &mut ReplicaTimers,
        store: &StoreState,
    ) {
        let is_long = store.context().len() >= self.seal_from;
        if !is_long || timers.is_set(&ReplicaTimer::CompactClocks) {
            return;
        }

        // All members but the oldest few have the same rank, so their names spread them.
        let spread = if self.rank < ANCHOR_MAKERS { 0.0 } else { 8.0 * spread_of(store.name()) };
        let after = COMPACTION_INTERVAL.mul_f64(1.0 + 1.5 * self.rank as f64 + spread);
        timers.set(ReplicaTimer::CompactClocks, now + after);
    }

    /// Notes the incarnations that this check has found `ended`. Returns those that can be sealed,
    /// if they are at least `seal_from`.
    pub(crate) fn sealable(&mut self, ended: VersionVector) -> Option<VersionVector> {
        // An incarnation counts only if the last check found it ended too, and it has not written
        // since. One that still writes would get a new entry right after the seal.
        let before = std::mem::replace(&mut self.ended_lives, ended);
        let unchanged = self.ended_lives.iter().filter(|(name, count)| before.get(name) == *count);
        let last: VersionVector = unchanged.map(|(name, count)| (name.clone(), count)).collect();
        (last.len() >= self.seal_from).then_some(last)
    }
}
