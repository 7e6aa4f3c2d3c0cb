//! The merge of a fetched snapshot, in steps, and its way to the disk.

use std::sync::Arc;

use super::shortage::Attempt;
use super::{BTreeSet, DurableQueue, PeerTurn, StoreChange, StoreState, WriteError};
use crate::proto::kv::merge::Merge;
use crate::proto::kv::table::Garbage;

/// Maximum number of changed keys of a snapshot that are reported to the application. A snapshot
/// may change every key. More are only counted, and the application then has to read the store
/// again.
const MAX_CHANGES: usize = 1_024;

/// A snapshot that is being merged. Its changes go to the disk in *pieces*: batches, one for each
/// step, which take effect only together with the last batch. One batch with all changes would make
/// every later request wait for it.
#[derive(Debug)]
pub(super) struct Merging {
    pub merge: Merge,
    pub attempt: Attempt,
    /// The batch with the last piece on its way to the disk. None before the first one.
    last_piece_batch: Option<u64>,
    /// Bytes of the versions that the steps so far have stored.
    added: usize,
    /// Whether those fit on the disk only in place of the versions that they replace.
    needs_replaced_room: bool,
    /// The changes so far, for a disk that takes no pieces.
    changes: Vec<StoreChange>,
    /// The changed keys, for the program that follows the store. Empty if they are too many.
    changed: Vec<Arc<str>>,
    /// Number of changed keys, if they are too many.
    missed: u64,
}

/// The state of a merge after a step.
pub(super) enum Stepped {
    Unfinished,
    Complete,
    /// The disk has no room for the changes of this step.
    NoRoom,
    Invalid(WriteError),
}

impl Merging {
    pub(crate) fn new(merge: Merge, attempt: Attempt) -> Self {
        Self {
            merge,
            attempt,
            last_piece_batch: None,
            added: 0,
            needs_replaced_room: false,
            changes: Vec::new(),
            changed: Vec::new(),
            missed: 0,
        }
    }

    /// Whether the next step may follow. It waits until the last piece is on disk.
    pub(crate) fn is_due(&self, disk: &DurableQueue) -> bool {
        disk.is_durable(self.last_piece_batch.unwrap_or(0))
    }

    /// Does one step. Its changes go to the disk as one [piece](Merging).
    pub(crate) fn step(&mut self, turn: &mut PeerTurn<'_>, disk: &mut DurableQueue) -> Stepped {
        let mut keys = Vec::new();
        let is_complete = match self.merge.step(&mut keys) {
            Ok(is_complete) => is_complete,
            Err(error) => return Stepped::Invalid(error),
        };

        // The disk gets the versions that the changed keys have in the result so far. Deleted keys
        // need no room.
        let store = |key: &Arc<str>| StoreChange::Versions(key.clone(), self.merge.get(key).into());
        let changes: Vec<StoreChange> = keys.iter().map(store).collect();
        let added: usize =
            changes.iter().filter(|change| stores_versions(change)).map(StoreChange::size).sum();
        if !self.fits(disk, added, is_complete) {
            return Stepped::NoRoom;
        }
        self.note_changed(keys);

        // Only this crate's own hosts understand pieces, and only they report the disk's room. For
        // any other disk, and in the last step, the changes are kept for the final batch.
        let takes_pieces = disk.room().is_some();
        if is_complete || changes.is_empty() || !takes_pieces {
            self.changes.extend(changes);
        } else {
            let piece = [StoreChange::piece_mark()].into_iter().chain(changes).collect();
            disk.persist(turn, piece);
            self.last_piece_batch = Some(disk.last_batch());
        }

        if is_complete { Stepped::Complete } else { Stepped::Unfinished }
    }

    /// Counts a step that stores `added` bytes. Returns whether the disk has room for the merge so
    /// far.
    fn fits(&mut self, disk: &DurableQueue, added: usize, is_complete: bool) -> bool {
        self.added += added;
        self.needs_replaced_room |= added > 0 && !disk.has_room_for_replica(added);
        if !self.needs_replaced_room {
            return true;
        }

        // Later steps may still remove any of the old values, so only the last one knows the size
        // of the result.
        let (before, after) = self.merge.bytes_before_and_after();
        let least_after = if is_complete { after } else { self.added };
        disk.has_room_to_replace(added, least_after.saturating_sub(before))
    }

    /// Gives up the merge. The store stays as it was.
    pub(crate) fn abandon(
        self,
        turn: &mut PeerTurn<'_>,
        disk: &mut DurableQueue,
        garbage: &mut Garbage,
    ) {
        // A batch with nothing but the mark makes the disk discard the pieces so far.
        if self.last_piece_batch.is_some() {
            disk.persist(turn, vec![StoreChange::piece_mark()]);
        }
        self.merge.abandon(garbage);
    }

    /// Puts the result of the complete merge in place of the store, and persists it. Returns the
    /// changed keys, or else their number.
    pub(crate) fn finish(
        self,
        turn: &mut PeerTurn<'_>,
        store: &mut StoreState,
        disk: &mut DurableQueue,
        garbage: &mut Garbage,
    ) -> (BTreeSet<Arc<str>>, u64) {
        let seals = self.merge.finish(store, garbage);

        // Earlier steps may have written their changes to the disk provisionally. They take effect
        // with the new context, which ends this batch. So a crash leaves all of the merge or none.
        let mut changes: Vec<StoreChange> = seals.into_iter().map(StoreChange::Write).collect();
        changes.extend(self.changes);
        changes.push(StoreChange::Seen(store.context().clone(), store.lamport()));
        disk.persist(turn, changes);

        (self.changed.into_iter().collect(), self.missed)
    }

    /// Remembers changed keys for the program that follows the store. Beyond `MAX_CHANGES` all are
    /// only counted, because some of them could be a part of a batch.
    fn note_changed(&mut self, keys: Vec<Arc<str>>) {
        self.changed.extend(keys);
        if self.missed > 0 || self.changed.len() > MAX_CHANGES {
            self.missed += self.changed.len() as u64;
            self.changed.clear();
        }
    }
}

/// Whether a change gives a key at least one version, and so needs room on the disk.
fn stores_versions(change: &StoreChange) -> bool {
    matches!(change, StoreChange::Versions(_, versions) if !versions.is_empty())
}
