//! When a replica makes the writes that no client has requested: anchors (`heads`) and seals
//! (`clock_compaction`).
//!
//! Normally the oldest member makes them. The others wait longer, as a fallback.

use std::net::SocketAddr;
use std::time::Duration;

use super::{ReplicaTimer, Replication};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::clock_compaction::spread_of;
use crate::proto::machine::turn::PeerTurn;

/// Number of the oldest members that make anchors.
pub(crate) const ANCHOR_MAKERS: usize = 3;
/// Time for which the oldest member needs an anchor before it makes one. The next oldest ones wait
/// longer.
const ANCHOR_DELAY: Duration = Duration::from_millis(100);
/// Time between two checks for ended incarnations at the oldest member. An incarnation is sealed
/// only if two consecutive checks find it ended.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(5);

impl Replication {
    /// Sets the number of older members, up to [`ANCHOR_MAKERS`]. This replica no longer waits for
    /// those that have gone.
    pub(crate) fn set_rank(&mut self, turn: &mut PeerTurn<'_>, rank: usize) {
        let has_moved_up = rank < self.rank;
        self.rank = rank;
        if has_moved_up {
            self.timers.cancel(&ReplicaTimer::CompactClocks);
            self.schedule_compaction(turn);
            self.schedule_anchor(turn.now);
        }
    }

    /// Sets the timer for an anchor if the store needs one and this is one of the oldest members.
    /// Otherwise cancels it.
    pub(super) fn schedule_anchor(&mut self, now: Time) {
        if self.rank >= ANCHOR_MAKERS || !self.store.needs_anchor() {
            return self.timers.cancel(&ReplicaTimer::Anchor);
        }

        // A younger member waits longer, so the anchor of an older one arrives first.
        let delay = ANCHOR_DELAY * (1 + 4 * self.rank as u32);
        self.timers.set_if_unset(ReplicaTimer::Anchor, now + delay);
    }

    pub(super) fn make_anchor(&mut self, turn: &mut PeerTurn<'_>) {
        if self.may_write_unasked()
            && let Some(anchor) = self.store.anchor(turn.wall())
        {
            self.push_keyless(turn, anchor);
        }
    }

    /// Schedules the next check for ended incarnations, if the context has `seal_from` entries or
    /// more. A younger member waits longer, so the seal of an older one arrives first.
    pub(super) fn schedule_compaction(&mut self, turn: &mut PeerTurn<'_>) {
        let is_long = self.store.context().len() >= self.config.seal_from;
        if !is_long || self.timers.is_set(&ReplicaTimer::CompactClocks) {
            return;
        }

        // All members but the oldest few have the same rank, so their names spread them.
        let spread =
            if self.rank < ANCHOR_MAKERS { 0.0 } else { 8.0 * spread_of(self.store.name()) };
        let after = COMPACTION_INTERVAL.mul_f64(1.0 + 1.5 * self.rank as f64 + spread);
        self.timers.set(ReplicaTimer::CompactClocks, turn.now + after);
    }

    /// Shortens the version vectors, on a timer. If at least `seal_from` replicas seem to have
    /// stopped for good, makes a *seal*: one write that takes the place of all their entries.
    pub(super) fn compact_clocks(
        &mut self,
        turn: &mut PeerTurn<'_>,
        is_member: &impl Fn(SocketAddr) -> bool,
    ) {
        // An incarnation counts only if the last check found it ended too, and it has not written
        // since. One that still writes would get a new entry right after the seal.
        let ended = self.store.ended_lives(is_member);
        let before = std::mem::replace(&mut self.ended_lives, ended);
        let unchanged = self.ended_lives.iter().filter(|(name, count)| before.get(name) == *count);
        let last: VersionVector = unchanged.map(|(name, count)| (name.clone(), count)).collect();

        // A seal is a write that no client has requested. A replica makes none while it holds
        // requests back or is stopping, or if it has no name or its version vector has no room for
        // it.
        if last.len() >= self.config.seal_from
            && self.may_write_unasked()
            && let Some(write) = self.store.seal(turn.now, &last)
        {
            self.counters.seals += 1;
            self.push_keyless(turn, write);
        }

        self.schedule_compaction(turn);
    }
}
