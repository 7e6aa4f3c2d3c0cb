//! Jobs whose work grows with the store: merging a snapshot, serving one, listing all keys for
//! another peer, and freeing their memory.
//!
//! Each does a bounded step in a turn, and a timer continues it. So the machine answers its
//! clients, its neighbours and the seeds in between.

use std::collections::VecDeque;
use std::sync::Arc;

use super::backlog::Waiting;
use super::clients::MAX_CHANGES;
use super::shortage::Attempt;
use super::{
    Breach, Conn, DeferredAction, FRAME, Inspection, Limit, OpenPaths, PeerTurn, ReplicaMessage,
    ReplicaTimer, Replication, STEP_PAUSE, Severity, Snapshot, StoreSync, Time, Write, WriteError,
    backlog,
};
use crate::proto::base::cow_map::Cursor;
use crate::proto::base::sorted::SortedSet;
use crate::proto::flow::Flow;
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
    /// The peers that are sent all keys. They take turns.
    key_lists: VecDeque<KeyList>,
}

/// The list of all keys for a peer that inspects this one.
#[derive(Debug)]
struct KeyList {
    conn: Conn,
    /// The keys at the time of the request.
    table: Arc<Table>,
    /// The position of the next key.
    cursor: Cursor,
}

impl Jobs {
    pub fn is_merging(&self) -> bool {
        self.merging.is_some()
    }
}

/// A snapshot that is being merged. Its changes go to the disk in *pieces*, one for each step,
/// which take effect together with the last batch.
#[derive(Debug)]
struct Merging {
    merge: Merge,
    attempt: Attempt,
    /// The batch with the last piece on its way to the disk. None before the first one.
    last_piece_batch: Option<u64>,
    /// The changes so far, for a disk that takes no pieces.
    changes: Vec<StoreChange>,
    /// The last changed keys, for the program that follows the store.
    changed: VecDeque<Arc<str>>,
    /// Number of earlier changed keys.
    missed: u64,
}

impl Merging {
    /// The changes that store the versions which these keys have in the result so far.
    fn changes_of(&self, keys: &[Arc<str>]) -> Vec<StoreChange> {
        keys.iter()
            .map(|key| StoreChange::Versions(key.clone(), self.merge.get(key).into()))
            .collect()
    }

    /// Remembers changed keys for the program that follows the store. All but the last
    /// `MAX_CHANGES` are only counted.
    fn note_changed(&mut self, keys: Vec<Arc<str>>) {
        self.changed.extend(keys);
        let excess = self.changed.len().saturating_sub(MAX_CHANGES);
        self.changed.drain(..excess);
        self.missed += excess as u64;
    }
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
    pub(super) fn step(&mut self, turn: &mut PeerTurn<'_>, flow: &mut Flow, paths: &OpenPaths) {
        for (conn, part) in self.transfers.step(&self.store, turn.now) {
            self.disk.send_when_durable(turn, conn, part);
        }
        self.continue_key_list(turn);
        self.continue_backlog(turn, flow, paths);
        // An invalid snapshot is logged. Its link can be closed only in the turn of its message.
        let _ = self.continue_merge(turn, flow, paths);
    }

    /// Sends all keys to a peer that inspects this one, and closes the connection.
    pub(crate) fn send_keys(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if self.jobs.key_lists.len() >= MAX_KEY_LISTS {
            turn.over_limit(Limit::Inquirers, None);
            return turn.close(conn);
        }

        // The new list goes first, so that its first frame is made in this turn.
        let list = KeyList { conn, table: self.store.table.clone(), cursor: Cursor::default() };
        self.jobs.key_lists.push_front(list);
        self.continue_key_list(turn);
        self.schedule_step(turn.now);
    }

    /// Sends the next frame of keys to one of the peers that have requested a list of all keys.
    /// Those peers take turns, and each list reads its own copy of the table. After the last frame
    /// the connection is closed.
    fn continue_key_list(&mut self, turn: &mut PeerTurn<'_>) {
        let Some(KeyList { conn, table, mut cursor }) = self.jobs.key_lists.pop_front() else {
            return;
        };

        let mut keys = Vec::new();
        let mut bytes = 0;
        while bytes < FRAME
            && keys.len() < MAX_STEP
            && let Some((key, _)) = table.versions().advance(&mut cursor)
        {
            bytes += key.len();
            keys.push(key.clone());
        }

        let more = table.versions().at(cursor).is_some();
        self.disk
            .when_durable(turn, DeferredAction::Show(conn, Inspection::Keys { keys, more }.into()));

        if more {
            self.jobs.key_lists.push_back(KeyList { conn, table, cursor });
        } else {
            // Freeing a large copy at once would block this turn, so it is freed in steps.
            self.transfers.garbage.add_table(table);
            self.disk.when_durable(turn, DeferredAction::Close(conn));
        }
    }

    /// Notes writes that the store has just applied, because a merge under way has to repeat them.
    pub(in crate::proto::kv) fn note_for_merge(&mut self, applied: &[Arc<Write>]) {
        if let Some(merging) = &mut self.jobs.merging {
            merging.merge.note(applied);
        }
    }

    /// Begins to merge a snapshot of which all parts have arrived, with its keys in `entries`. Does
    /// the first step, and later turns do the rest. Returns a breach if the snapshot proves
    /// invalid.
    pub(super) fn begin_merge(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        snapshot: Snapshot,
        mut entries: VecDeque<SharedEntry>,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        let attempt = Attempt {
            context: snapshot.context.clone(),
            bytes: entries.iter().map(|(key, versions)| size_of(key, versions) as u64).sum(),
            room: self.disk.room_for_replicas(),
        };

        // On failure the entries are left. Freeing them at once could block this turn.
        let merge = Merge::begin(&self.store, snapshot, &mut entries);
        self.transfers.garbage.add_entries(entries);
        let merge = match merge {
            Ok(merge) => merge,
            Err(error) => return refuse(turn, attempt.context.len(), &error),
        };

        self.jobs.merging = Some(Merging {
            merge,
            attempt,
            last_piece_batch: None,
            changes: Vec::new(),
            changed: VecDeque::new(),
            missed: 0,
        });
        self.continue_merge(turn, flow, paths)
    }

    /// Does one step of the merge of a snapshot, if one is under way. After the last step the
    /// result replaces the store. Returns a breach if the snapshot is invalid.
    ///
    /// The changes of a step go to the disk as a *piece*: a batch that takes effect only with the
    /// final one. One batch with all changes would make every later request wait for it.
    fn continue_merge(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        // The next step waits until the last piece is on disk.
        let due = self
            .jobs
            .merging
            .take_if(|merging| self.disk.is_durable(merging.last_piece_batch.unwrap_or(0)));
        let Some(mut merging) = due else { return Ok(()) };
        self.transfer_progress_at = turn.now;

        let mut keys = Vec::new();
        let is_complete = match merging.merge.step(&mut keys) {
            Ok(is_complete) => is_complete,
            Err(error) => {
                let refused = refuse(turn, merging.attempt.context.len(), &error);
                self.abandon_merge(turn, merging);
                return refused;
            }
        };

        // Without room on the disk, the whole merge is given up, and tried again once there is
        // room. Deleted keys need none.
        let changes = merging.changes_of(&keys);
        let added: usize =
            changes.iter().filter(|change| stores_versions(change)).map(StoreChange::size).sum();
        if added > 0 && !self.disk.has_room_for_replica(added) {
            self.room.note_failed_snapshot(turn, &mut self.timers, &merging.attempt);
            self.abandon_merge(turn, merging);
            return Ok(());
        }
        merging.note_changed(keys);

        // Only this crate's own hosts understand pieces, and only they report the disk's room. For
        // any other disk, and in the last step, the changes are kept for the final batch.
        let takes_pieces = self.disk.room().is_some();
        if is_complete || changes.is_empty() || !takes_pieces {
            merging.changes.extend(changes);
        } else {
            let piece = [StoreChange::piece_mark()].into_iter().chain(changes).collect();
            self.disk.persist(turn, piece);
            merging.last_piece_batch = Some(self.disk.last_batch());
        }

        if is_complete {
            self.finish_merge(turn, flow, merging, paths);
        } else {
            self.jobs.merging = Some(merging);
        }
        Ok(())
    }

    /// Gives up a merge. The store stays as it was.
    fn abandon_merge(&mut self, turn: &mut PeerTurn<'_>, merging: Merging) {
        // A batch with nothing but the mark makes the disk discard the pieces so far.
        if merging.last_piece_batch.is_some() {
            self.disk.persist(turn, vec![StoreChange::piece_mark()]);
        }
        merging.merge.abandon(&mut self.transfers.garbage);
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
        let Merging { merge, changes: versions, changed, missed, .. } = merging;
        let seals = merge.finish(&mut self.store, &mut self.transfers.garbage);
        self.counters.snapshots += 1;

        // Earlier steps may have written their changes to the disk provisionally. They take effect
        // with the new context, which ends this batch. So a crash leaves all of the merge or none.
        let mut changes: Vec<StoreChange> = seals.into_iter().map(StoreChange::Write).collect();
        changes.extend(versions);
        changes.push(StoreChange::Seen(self.store.context().clone(), self.store.lamport()));
        self.disk.persist(turn, changes);

        // The subscribed program gets the last changed keys, and the number of the others.
        let changed: SortedSet<Arc<str>> = changed.into_iter().collect();
        self.revision += 1;
        self.notify_follower(turn, changed, missed);

        // The snapshot may have brought values that expire, and so many entries of the context that
        // it has to be shortened.
        self.schedule_expiry();
        self.schedule_compaction(turn);
        self.schedule_anchor(turn.now);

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

/// Whether a change gives a key at least one version, and so needs room on the disk.
fn stores_versions(change: &StoreChange) -> bool {
    matches!(change, StoreChange::Versions(_, versions) if !versions.is_empty())
}

/// Logs why a snapshot is not merged. Returns a breach if its sender is at fault.
fn refuse(turn: &mut PeerTurn<'_>, replicas: usize, error: &WriteError) -> Result<(), Breach> {
    let keys = vec![("replicas", replicas.to_string()), ("reason", error.to_string())];
    turn.note(Severity::Warn, "snapshot refused", keys);
    // If the merged version vector would be too large, other replicas would refuse every message
    // that carried it. The sender may still be honest, so keep the link.
    if *error == WriteError::Replica { Ok(()) } else { Err(Breach) }
}
