//! Makes the writes that no client has requested: anchors and seals (`upkeep`).

use std::net::SocketAddr;

use super::{PeerTurn, ReplicaTimer, Replication};

impl Replication {
    /// Whether this replica may make writes that no client has requested.
    pub(super) fn may_write_unasked(&self) -> bool {
        !self.is_on_hold
            && !self.is_stopping
            && !self.store.name().is_empty()
            && self.store.has_room_to_write()
    }

    /// Sets the number of older members, up to `ANCHOR_MAKERS`. This replica no longer waits for
    /// those that have gone.
    pub(crate) fn set_rank(&mut self, turn: &mut PeerTurn<'_>, rank: usize) {
        let has_moved_up = self.upkeep.set_rank(rank);
        if has_moved_up {
            self.timers.cancel(&ReplicaTimer::CompactClocks);
            self.upkeep.schedule_compaction(turn.now, &mut self.timers, &self.store);
            self.upkeep.schedule_anchor(turn.now, &mut self.timers, &self.store);
        }
    }

    pub(super) fn make_anchor(&mut self, turn: &mut PeerTurn<'_>) {
        if self.may_write_unasked()
            && let Some(anchor) = self.store.anchor(turn.wall())
        {
            self.push_keyless(turn, anchor);
        }
    }

    /// Shortens the version vectors, on a timer. If at least `seal_from` replicas seem to have
    /// stopped for good, makes a *seal*: one write that takes the place of all their entries.
    pub(super) fn compact_clocks(
        &mut self,
        turn: &mut PeerTurn<'_>,
        is_member: &impl Fn(SocketAddr) -> bool,
    ) {
        // A seal is a write that no client has requested. A replica makes none while it holds
        // requests back or is stopping, or if it has no name or its version vector has no room for
        // it.
        if let Some(last) = self.upkeep.sealable(self.store.ended_lives(is_member))
            && self.may_write_unasked()
            && let Some(write) = self.store.seal(turn.now, &last)
        {
            self.counters.seals += 1;
            self.push_keyless(turn, write);
        }

        self.upkeep.schedule_compaction(turn.now, &mut self.timers, &self.store);
    }
}
