//! Makes the writes that no client has requested: anchors and seals (`upkeep`), and the deletes of
//! expired values (`expiry`).

use std::sync::Arc;
use std::time::Duration;

use super::expiry::MAX_TOGETHER;
use super::{Origin, PeerTurn, ReplicaTimer, Replication, Time, VersionVector};
use crate::proto::base::cow_map::Cursor;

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

    /// Shortens the version vectors, on a timer. If at least `seal_from` of the `ended` replicas
    /// seem to have stopped for good, makes a [seal](crate::proto::kv::seal::Seals) for them.
    pub(super) fn compact_clocks(&mut self, turn: &mut PeerTurn<'_>, ended: VersionVector) {
        // A seal is a write that no client has requested. A replica makes none while it holds
        // requests back or is stopping, or if it has no name or its version vector has no room for
        // it.
        if let Some(last) = self.upkeep.sealable(ended)
            && self.may_write_unasked()
            && let Some(write) = self.store.seal(turn.now, &last)
        {
            self.counters.seals += 1;
            self.push_keyless(turn, write);
        }

        self.upkeep.schedule_compaction(turn.now, &mut self.timers, &self.store);
    }

    /// Deletes a bounded number of expired values when the timer is due, and sets it for the next
    /// ones.
    pub(super) fn delete_expired(&mut self, turn: &mut PeerTurn<'_>) {
        let can_write = self.may_write_unasked();
        if self.expiries.begin_step(turn.now, &self.disk, can_write) {
            let deletes = self.expiries.delete_due(turn, &mut self.store, MAX_TOGETHER);
            self.push_own(turn, deletes, Origin::Held);
            self.expiries.end_step(self.disk.last_batch());
        }

        self.expiries.schedule(&mut self.timers, &self.store);
    }

    /// The time since the deadline of the oldest expired value that this replica still has.
    pub(crate) fn expiry_lag(&self, now: Time) -> Duration {
        let of_writers = self.store.table.deadlines().values();
        let first = of_writers.filter_map(|deadlines| deadlines.at(Cursor::default()));
        first.map(|((deadline, _), _)| now.since(*deadline)).max().unwrap_or_default()
    }

    /// At the start, gives a deadline to each recovered value that has a time to live but no
    /// deadline. This crate's own storage keeps deadlines, but that of an embedding program may
    /// not.
    pub(super) fn date_recovered(&mut self, turn: &mut PeerTurn<'_>) {
        if !self.store.table.has_undated() {
            return;
        }

        // The loop reads a copy of the table, because it changes the store's.
        let recovered = self.store.table.clone();
        let mut changes = Vec::new();
        for (key, versions) in recovered.iter() {
            let mut versions = versions.to_vec();
            let mut has_changed = false;
            for version in &mut versions {
                if version.value.ttl().is_some() && version.value.deadline().is_none() {
                    version.value.import(turn.now);
                    has_changed = true;
                }
            }
            if has_changed {
                Arc::make_mut(&mut self.store.table).set(key, versions);
                changes.push(super::versions_of(&self.store, key));
            }
        }

        // The deadlines go to the disk. Otherwise each start would begin the times to live anew.
        self.disk.persist(turn, changes);
    }
}
