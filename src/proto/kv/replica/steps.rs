//! Jobs whose work grows with the store: merging a snapshot, serving one, listing all keys for
//! another peer, and freeing their memory.
//!
//! Each does a bounded step in a turn, and a timer continues it. So the machine answers its
//! clients, its neighbours and the seeds in between.

use std::collections::VecDeque;

use super::backlog::Waiting;
use super::merging::{Merging, Stepped};
use super::shortage::Attempt;
use super::{
    Breach, Conn, Flow, Limit, OpenPaths, PeerTurn, ReplicaMessage, ReplicaTimer, Replication,
    STEP_PAUSE, Severity, Snapshot, StoreSync, Time, WriteError, backlog,
};
use crate::proto::kv::merge::Merge;
use crate::proto::kv::table::SharedEntry;
use crate::proto::kv::write::size_of;

impl Replication {
    /// Sets the timer for the next step, if a job is under way.
    pub(super) fn schedule_step(&mut self, now: Time) {
        let has_queue = !self.key_lists.is_empty() || !self.backlog.is_empty();
        if has_queue || self.merging.is_some() || self.transfers.is_busy() {
            self.timers.set_if_unset(ReplicaTimer::Step, now + STEP_PAUSE);
        }
    }

    /// Does one step of each job.
    pub(super) fn step(&mut self, turn: &mut PeerTurn<'_>, flow: &mut Flow, paths: &OpenPaths) {
        for (conn, part) in self.transfers.step(&self.store, turn.now) {
            self.disk.send_when_durable(turn, conn, part);
        }
        self.key_lists.step(turn, &mut self.disk, &mut self.transfers.garbage);
        self.continue_backlog(turn, flow, paths);
        // An invalid snapshot is logged. Its link can be closed only in the turn of its message.
        let _ = self.continue_merge(turn, flow, paths);
    }

    /// Sends all keys to a peer that inspects this one, and closes the connection.
    pub(crate) fn send_keys(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if !self.key_lists.begin(conn, self.store.table.clone()) {
            turn.over_limit(Limit::Inquirers, None);
            return turn.close(conn);
        }

        // Its first frame is made in this turn.
        self.key_lists.step(turn, &mut self.disk, &mut self.transfers.garbage);
        self.schedule_step(turn.now);
    }

    /// Begins to merge a snapshot of which all parts have arrived, with its keys in `entries`.
    /// Returns a breach if the snapshot proves invalid.
    pub(super) fn begin_merge(
        &mut self,
        turn: &mut PeerTurn<'_>,
        snapshot: Snapshot,
        mut entries: VecDeque<SharedEntry>,
    ) -> Result<(), Breach> {
        let attempt = Attempt {
            context: snapshot.context.clone(),
            bytes: entries.iter().map(|(key, versions)| size_of(key, versions) as u64).sum(),
            room: self.disk.room_for_replicas(),
        };

        // On failure the entries are left. Freeing them at once could block this turn.
        let merge = Merge::begin(&self.store, snapshot, &mut entries);
        self.transfers.garbage.add_entries(entries);
        match merge {
            Ok(merge) => self.merging = Some(Merging::new(merge, attempt)),
            Err(error) => return refuse(turn, attempt.context.len(), &error),
        }
        Ok(())
    }

    /// Does one step of the merge of a snapshot, if one is under way. After the last step the
    /// result replaces the store. Returns a breach if the snapshot is invalid.
    pub(super) fn continue_merge(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        let due = self.merging.take_if(|merging| merging.is_due(&self.disk));
        let Some(mut merging) = due else { return Ok(()) };
        self.expiries.transfer_progress_at = turn.now;
        self.snapshot_progress_at = turn.now;

        match merging.step(turn, &mut self.disk) {
            Stepped::Unfinished => self.merging = Some(merging),
            Stepped::Complete => self.finish_merge(turn, flow, merging, paths),
            // The whole merge is tried again once there is room.
            Stepped::NoRoom => {
                self.room.note_failed_snapshot(turn, &mut self.timers, &merging.attempt);
                merging.abandon(turn, &mut self.disk, &mut self.transfers.garbage);
            }
            Stepped::Invalid(error) => {
                let refused = refuse(turn, merging.attempt.context.len(), &error);
                merging.abandon(turn, &mut self.disk, &mut self.transfers.garbage);
                return refused;
            }
        }
        Ok(())
    }

    /// Puts the result of a complete merge in place of the store, persists it, and continues all
    /// that has waited for its writes.
    fn finish_merge(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        merging: Merging,
        paths: &OpenPaths,
    ) {
        let garbage = &mut self.transfers.garbage;
        let (changed, missed) = merging.finish(turn, &mut self.store, &mut self.disk, garbage);
        self.counters.snapshots += 1;
        self.revision += 1;
        self.notify_follower(turn, changed, missed);

        // The snapshot may have brought values that expire, and so many entries of the context that
        // it has to be shortened.
        self.expiries.schedule(&mut self.timers, &self.store);
        self.upkeep.schedule_compaction(turn.now, &mut self.timers, &self.store);
        self.upkeep.schedule_anchor(turn.now, &mut self.timers, &self.store);

        // Buffered writes and blocked requests may have waited for the writes of the snapshot. The
        // former were checked when they arrived, so the result is of no use.
        let waiting = self.store.take_waiting();
        let _ = self.on_writes(turn, flow, backlog::NO_LINK, waiting, paths);
        self.serve_blocked(turn);

        // Contexts are compared with all neighbours. They may lack these writes as well, and the
        // snapshot's sender may have further ones by now.
        for &conn in &paths.all {
            self.begin_sync(turn, conn);
        }
    }

    /// Handles the first messages of the backlog, as many as one turn allows.
    fn continue_backlog(&mut self, turn: &mut PeerTurn<'_>, flow: &mut Flow, paths: &OpenPaths) {
        let mut handled = 0;
        while let Some(Waiting { conn, message, bytes }) = self.backlog.pop(turn.now, handled) {
            handled += bytes;

            // Of a link that has ended, only the writes still count. They may be the last ones of a
            // leaving peer.
            let is_up = paths.all.contains(&conn);
            let has_writes =
                matches!(message, ReplicaMessage::Sync(StoreSync::Write(_) | StoreSync::Writes(_)));
            if !is_up && !has_writes {
                continue;
            }

            // Handling the message may create the rate limits of an ended link anew, so they are
            // removed again. A link with an invalid message is closed at its next message.
            let result = self.dispatch(turn, flow, conn, message, paths);
            if !is_up {
                self.neighbours.link_down(conn);
            } else if result.is_err() {
                self.backlog.mark_breached(conn);
            }
        }
    }
}

/// Logs why a snapshot is not merged. Returns a breach if its sender is at fault.
fn refuse(turn: &mut PeerTurn<'_>, replicas: usize, error: &WriteError) -> Result<(), Breach> {
    let keys = vec![("replicas", replicas.to_string()), ("reason", error.to_string())];
    turn.note(Severity::Warn, "snapshot refused", keys);
    // If the merged version vector would be too large, other replicas would refuse every message
    // that carried it. The sender may still be honest, so keep the link.
    if *error == WriteError::Replica { Ok(()) } else { Err(Breach) }
}
