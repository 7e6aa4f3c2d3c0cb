//! Jobs whose work grows with the store: merging a snapshot, serving one, listing all keys for
//! another peer, and freeing their memory.
//!
//! Each does a bounded step in a turn, and a timer continues it. So the machine answers its clients,
//! its neighbours and the seeds in between.

use std::collections::VecDeque;
use std::sync::Arc;

use super::clients::MAX_CHANGES;
use super::{
    Breach, Conn, DeferredAction, FRAME, Inspection, Limit, OpenPaths, PeerTurn, ReplicaTimer,
    Replication, STEP_PAUSE, Severity, Snapshot, Time, VersionVector, Write, WriteError,
};
use crate::proto::base::cow_map::Cursor;
use crate::proto::base::sorted::SortedSet;
use crate::proto::kv::merge::Merge;
use crate::proto::kv::request::StoreChange;
use crate::proto::kv::table::{MAX_STEP, SharedEntry, Table};
use crate::proto::kv::write::size_of;

/// Maximum number of peers that are sent all keys at the same time. Each keeps a copy of the table.
const MAX_KEY_LISTS: usize = 4;

/// The jobs under way.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    merging: Option<Merging>,
    /// The peers that are sent all keys, each with the position of the next one.
    key_lists: VecDeque<(Conn, Arc<Table>, Cursor)>,
}

impl Jobs {
    pub fn is_merging(&self) -> bool {
        self.merging.is_some()
    }
}

#[derive(Debug)]
struct Merging {
    merge: Merge,
    /// The context of the snapshot, and the bytes of its versions.
    context: VersionVector,
    bytes: usize,
    /// The room on the disk before the first piece.
    room: u64,
    /// The batch with the last piece on its way to the disk. None before the first one.
    piece: Option<u64>,
    /// The changes so far, for a disk that takes no pieces.
    changes: Vec<StoreChange>,
    /// The last changed keys for the follower, and the number of earlier ones.
    changed: VecDeque<Arc<str>>,
    missed: u64,
}

impl Replication {
    /// Sets the timer for the next step, if a job is under way.
    pub(super) fn schedule_step(&mut self, now: Time) {
        let has_queue = !self.jobs.key_lists.is_empty() || !self.backlog.is_empty();
        if has_queue || self.jobs.is_merging() || self.transfers.is_busy() {
            self.timers.set_if_unset(ReplicaTimer::Step, now + STEP_PAUSE);
        }
    }

    /// Does one step of each job.
    pub(super) fn step(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        for (conn, part) in self.transfers.step(&self.store, turn.now) {
            self.durability.send_when_durable(turn, conn, part);
        }
        self.continue_key_list(turn);
        self.continue_backlog(turn, paths);
        // An invalid snapshot is logged. Its link can be closed only in the turn of its message.
        let _ = self.continue_merge(turn, paths);
    }

    /// Sends all keys to a peer that inspects this one, and closes the connection.
    pub(crate) fn send_keys(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if self.jobs.key_lists.len() >= MAX_KEY_LISTS {
            turn.over_limit(Limit::Inquirers, None);
            return turn.close(conn);
        }
        self.jobs.key_lists.push_front((conn, self.store.table.clone(), Cursor::default()));
        self.continue_key_list(turn);
        self.schedule_step(turn.now);
    }

    fn continue_key_list(&mut self, turn: &mut PeerTurn<'_>) {
        let Some((conn, table, mut cursor)) = self.jobs.key_lists.pop_front() else { return };
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while bytes < FRAME
            && keys.len() < MAX_STEP
            && let Some((key, _)) = table.versions().advance(&mut cursor)
        {
            bytes += key.len();
            keys.push(key.clone());
        }
        let more = table.versions().at(cursor).is_some();
        self.send_when_durable(turn, conn, Inspection::Keys { keys, more }.into());
        if more {
            self.jobs.key_lists.push_back((conn, table, cursor));
        } else {
            self.transfers.garbage.add_table(table);
            self.durability.when_durable(turn, DeferredAction::Close(conn));
        }
    }

    /// Notes writes that the store has just applied, because a merge under way has to repeat them.
    pub(in crate::proto::kv) fn note_for_merge(&mut self, applied: &[Arc<Write>]) {
        if let Some(merging) = &mut self.jobs.merging {
            merging.merge.note(applied);
        }
    }

    /// Begins to merge a snapshot of which all parts have arrived. Returns a breach if the first
    /// step finds it invalid.
    pub(super) fn begin_merge(
        &mut self,
        turn: &mut PeerTurn<'_>,
        snapshot: Snapshot,
        mut entries: VecDeque<SharedEntry>,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        let context = snapshot.context.clone();
        let bytes = entries.iter().map(|(key, versions)| size_of(key, versions)).sum();
        let merge = Merge::begin(&self.store, snapshot, &mut entries);
        self.transfers.garbage.add_entries(entries);
        let merge = match merge {
            Ok(merge) => merge,
            Err(error) => return refuse(turn, context.len(), &error),
        };
        let (changes, changed) = (Vec::new(), VecDeque::new());
        let room = self.durability.room_for_replicas();
        self.jobs.merging =
            Some(Merging { merge, context, bytes, room, piece: None, changes, changed, missed: 0 });
        self.continue_merge(turn, paths)
    }

    fn continue_merge(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) -> Result<(), Breach> {
        let is_due = |merging: &mut Merging| self.durability.is_durable(merging.piece.unwrap_or(0));
        let Some(mut merging) = self.jobs.merging.take_if(is_due) else { return Ok(()) };
        self.last_part = turn.now;
        let mut keys = Vec::new();
        let is_complete = match merging.merge.step(&mut keys) {
            Ok(is_complete) => is_complete,
            Err(error) => {
                let refused = refuse(turn, merging.context.len(), &error);
                self.abandon_merge(turn, merging);
                return refused;
            }
        };
        let change =
            |key: &Arc<str>| StoreChange::Versions(key.clone(), merging.merge.get(key).into());
        let changes: Vec<StoreChange> = keys.iter().map(change).collect();
        let is_kept = |change: &&StoreChange| matches!(change, StoreChange::Versions(_, of) if !of.is_empty());
        let added: usize = changes.iter().filter(is_kept).map(StoreChange::size).sum();
        if added > 0 && !self.durability.has_room_for_replica(added) {
            let (wanted, bytes) = (merging.context.clone(), merging.bytes as u64);
            self.note_failed_snapshot(turn, wanted, bytes, merging.room);
            self.abandon_merge(turn, merging);
            return Ok(());
        }
        merging.changed.extend(keys);
        let missed = merging.changed.len().saturating_sub(MAX_CHANGES);
        merging.missed += merging.changed.drain(..missed).count() as u64;
        if is_complete || changes.is_empty() || self.durability.room().is_none() {
            merging.changes.extend(changes);
        } else {
            // One batch with all changes would make every later request wait for it.
            let piece = [StoreChange::piece_mark()].into_iter().chain(changes).collect();
            self.durability.persist(turn, piece);
            merging.piece = Some(self.durability.last_batch());
        }
        match is_complete {
            true => self.finish_merge(turn, merging, paths),
            false => self.jobs.merging = Some(merging),
        }
        Ok(())
    }

    fn abandon_merge(&mut self, turn: &mut PeerTurn<'_>, merging: Merging) {
        if merging.piece.is_some() {
            self.durability.persist(turn, vec![StoreChange::piece_mark()]);
        }
        merging.merge.abandon(&mut self.transfers.garbage);
    }

    fn finish_merge(&mut self, turn: &mut PeerTurn<'_>, merging: Merging, paths: &OpenPaths) {
        let Merging { merge, changes: versions, changed, missed, .. } = merging;
        let seals = merge.finish(&mut self.store, &mut self.transfers.garbage);
        self.counters.snapshots += 1;
        let mut changes: Vec<StoreChange> = seals.into_iter().map(StoreChange::Write).collect();
        changes.extend(versions);
        changes.push(StoreChange::Seen(self.store.context().clone(), self.store.lamport()));
        self.durability.persist(turn, changes);
        let changed: SortedSet<Arc<str>> = changed.into_iter().collect();
        self.revision += 1;
        self.notify_follower(turn, (changed, missed));
        self.schedule_expiry();
        self.schedule_compaction(turn);
        self.schedule_anchor(turn.now);
        self.retry_waiting(turn, paths);
        self.serve_blocked(turn);
        // Neighbours further down the tree may lack these writes as well. The sender may have made
        // further ones meanwhile.
        paths.all.iter().for_each(|conn| self.begin_sync(turn, *conn));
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
