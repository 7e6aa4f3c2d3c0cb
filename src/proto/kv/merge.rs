//! Merges a snapshot into the store, in steps.
//!
//! The two states are merged as optimised OR-sets. If only one side has a version, there are two
//! cases. Either the other side has never seen it, and the version stays. Or the other side has
//! seen it, so it was overwritten or deleted there, and is removed.
//!
//! The steps change a copy of the store. The store serves its clients meanwhile, and its new writes
//! are applied to the copy at the end. Then the copy takes its place. So a snapshot becomes visible
//! as a whole, and an invalid one changes nothing.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::snapshot::{Merged, Snapshot};
use super::store::{StoreState, WriteError};
use super::table::{CHANGE, Garbage, MAX_STEP, SharedEntry, Table};
use super::write::{Version, Write, size_of, sort_versions};
use crate::proto::base::bound::Bound;
use crate::proto::base::cow_map::Cursor;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::message::Runs;

/// Bytes of changed versions that count as the work of visiting one key. It bounds what one step
/// gives to the disk.
const BYTES_PER_VISIT: usize = 128;

/// A merge under way.
#[derive(Debug)]
pub(super) struct Merge {
    /// The result. Its context and seals are merged from the beginning.
    merged: StoreState,
    /// The versions at the beginning, and the next key among them.
    held: Arc<Table>,
    cursor: Cursor,
    /// The contexts of this replica and of the sender at the beginning.
    ours: VersionVector,
    theirs: VersionVector,
    /// The dots of the versions that this replica had seen and the sender still holds, by replica.
    standing: BTreeMap<Replica, Runs>,
    /// The keys of the snapshot that are not merged yet.
    incoming: VecDeque<SharedEntry>,
    /// Number of further keys that may lose a version. Each such key needs its own overwrite or
    /// delete that this replica has not seen. Without this bound, a malicious peer could wipe the
    /// store by claiming to have seen everything and hold nothing.
    removal_budget: u64,
    /// The seals that the snapshot adds.
    seals: Vec<Arc<Write>>,
    /// Writes that the store has applied since the beginning, and the result has not.
    applied_meanwhile: VecDeque<Arc<Write>>,
}

/// One key with its versions on both sides of a merge.
struct MergedKey<'a> {
    key: Cow<'a, Arc<str>>,
    /// The versions of this replica.
    held: &'a [Version],
    /// The versions that the snapshot carries.
    incoming: Arc<[Version]>,
}

impl Merge {
    /// Begins to merge another replica's snapshot into a copy of the store. The version vector and
    /// the seals (writes that replace its entries for stopped replicas) are merged at once. The
    /// keys are in `incoming`, which is emptied only on success, and [`Self::step`] merges them.
    ///
    /// # Errors
    ///
    /// If its seals are inconsistent, or the merged version vector would be too large.
    pub(crate) fn begin(
        store: &StoreState,
        mut snapshot: Snapshot,
        incoming: &mut VecDeque<SharedEntry>,
    ) -> Result<Self, WriteError> {
        let mut merged = store.fork();

        // A valid snapshot has its seals in dependency order, and has each one that its context
        // names and this replica lacks.
        let seals = snapshot.seals.iter().filter(|seal| !store.has(&seal.dot));
        let seals: Vec<Arc<Write>> = seals.cloned().collect();
        for seal in &seals {
            if !merged.seals.insert(seal) {
                return Err(WriteError::Metadata);
            }
        }
        if !merged.seals.has_all_of(&snapshot.context) {
            return Err(WriteError::Metadata);
        }

        merged.context.merge(&snapshot.context);
        merged.seals.compact(&mut merged.context);
        if !merged.context.is_sane() {
            return Err(WriteError::Replica);
        }

        // Conversely, that context has to include each new seal, and the writes that those list.
        let theirs = merged.seals.view(&snapshot.context);
        let includes_seals = seals.iter().all(|seal| {
            theirs.contains(&seal.dot) && seal.replaces.iter().all(|last| theirs.contains(last))
        });
        if !includes_seals {
            return Err(WriteError::Metadata);
        }

        // A snapshot has only the resulting versions, and not the writes that led to them. So it is
        // unknown which of those were deletes, and the log can no longer bring others up to date.
        merged.reset_deletes_and_heads();
        let lamport = seals.iter().map(|seal| seal.lamport).fold(snapshot.lamport, u64::max);
        merged.raise_lamport(lamport);
        merged.clear_log();

        // A version here is removed if the sender has seen it and no longer holds it. `standing`
        // lists those that the sender still holds, and has not sent again. A key can lose versions
        // only to a write that this replica has not seen. So the number of such writes bounds those
        // keys (`removal_budget`), and a forged snapshot cannot wipe the store.
        Ok(Self {
            merged,
            held: store.table.clone(),
            cursor: Cursor::default(),
            ours: store.context.clone(),
            theirs: snapshot.context.clone(),
            removal_budget: count_unseen_writes(store, &snapshot),
            standing: std::mem::take(&mut snapshot.standing).into_iter().collect(),
            incoming: std::mem::take(incoming),
            seals,
            applied_meanwhile: VecDeque::new(),
        })
    }

    /// The versions that a key has in the result so far.
    pub(crate) fn get(&self, key: &str) -> &[Version] {
        self.merged.get(key)
    }

    /// The bytes of the store at the beginning, and of the result so far.
    pub(crate) fn bytes_before_and_after(&self) -> (usize, usize) {
        (self.held.bytes(), self.merged.bytes())
    }

    /// Queues writes that the store has just applied, so that the result gets them too.
    pub(crate) fn note(&mut self, applied: &[Arc<Write>]) {
        self.applied_meanwhile.extend(applied.iter().cloned());
    }

    /// Does one bounded step of merging a snapshot into a copy of the store. Adds the keys whose
    /// versions may differ from the store's to `changed`. Returns whether the copy is complete.
    ///
    /// # Errors
    ///
    /// If the snapshot is inconsistent, or the version vector has no room for a later write.
    pub(crate) fn step(&mut self, changed: &mut Vec<Arc<str>>) -> Result<bool, WriteError> {
        let mut work = self.merge_keys(changed)?;

        // Once all keys are merged, the result catches up with the writes that the store has
        // applied meanwhile.
        while !Bound::Step.is_reached(work, MAX_STEP) {
            let Some(write) = self.applied_meanwhile.pop_front() else { return Ok(true) };
            if !self.merged.has(&write.dot) {
                if !self.merged.context.has_room_for(&write.dot.replica) {
                    return Err(WriteError::Replica);
                }
                self.merged.apply(&write);
            }

            // The key counts as changed even if the snapshot has this write, because the snapshot
            // may have a later one too.
            if write.has_key() {
                changed.push(write.key.clone());
            }
            work += CHANGE + write.size() / BYTES_PER_VISIT;
        }
        Ok(false)
    }

    /// Merges the next keys of this replica and of a snapshot. For each key, `held` are the
    /// versions here, and `incoming` those in the snapshot. Adds the keys that change to `changed`.
    /// Returns the work done, which is less than a step's only if no key is left.
    fn merge_keys(&mut self, changed: &mut Vec<Arc<str>>) -> Result<usize, WriteError> {
        let StoreState { seals, table, last_writes, .. } = &mut self.merged;
        let ours = seals.view(&self.ours);
        let theirs = seals.view(&self.theirs);

        let mut work = 0;
        while !Bound::Step.is_reached(work, MAX_STEP)
            && let Some(MergedKey { key, held, mut incoming }) =
                next_key(&self.held, &mut self.cursor, &mut self.incoming)
        {
            let key: &Arc<str> = &key;
            work += 1;

            // The keys of a valid snapshot ascend, and its context includes each of its versions
            // with their past.
            let is_in_order = self.incoming.front().is_none_or(|(next, _)| key < next);
            let is_within_context = incoming
                .iter()
                .all(|version| theirs.contains(&version.dot) && theirs.includes(&version.past));
            if !is_in_order || !is_within_context {
                return Err(WriteError::Metadata);
            }

            // A version here was overwritten or deleted at the sender if that has seen it, and no
            // longer holds it. `standing` lists those that it holds and has not sent again.
            let survives = |Version { dot, .. }: &Version| {
                !theirs.contains(dot)
                    || is_standing(&self.standing, dot)
                    || incoming.iter().any(|version| version.dot == *dot)
            };
            let loses = !held.iter().all(survives);
            let gains = incoming.iter().any(|version| !ours.contains(&version.dot));
            if !loses && !gains {
                work += CHANGE * incoming.len();
                continue;
            }

            // Each key that loses a version needs a write that is new to this replica. Without this
            // budget, a forged snapshot could wipe the store by claiming to hold nothing.
            if loses {
                self.removal_budget =
                    self.removal_budget.checked_sub(1).ok_or(WriteError::Metadata)?;
            }

            // The result is the unseen and the surviving versions. For a new key with one version
            // that is `incoming` itself, and not copying it saves an empty replica a second store.
            if !held.is_empty() || incoming.len() > 1 {
                let unseen = incoming.iter().filter(|version| !ours.contains(&version.dot));
                let surviving = held.iter().filter(|version| survives(version));
                let mut all: Vec<Version> = unseen.chain(surviving).cloned().collect();
                sort_versions(&mut all);
                incoming = all.into();
            }

            work += CHANGE + size_of(key, &incoming) / BYTES_PER_VISIT;
            last_writes.note_versions(key, &incoming);
            Arc::make_mut(table).set(key, incoming);
            changed.push(key.clone());
        }
        Ok(work)
    }

    /// Puts the complete result in place of the store. Returns the new seals.
    pub(crate) fn finish(
        mut self,
        store: &mut StoreState,
        garbage: &mut Garbage,
    ) -> Vec<Arc<Write>> {
        self.seals.retain(|seal| !store.has(&seal.dot));
        garbage.add_table(store.adopt(self.merged).table);
        garbage.add_table(self.held);
        self.seals
    }

    /// Gives the merge up, and leaves its data to be freed in steps.
    pub(crate) fn abandon(self, garbage: &mut Garbage) {
        garbage.add_table(self.merged.table);
        garbage.add_table(self.held);
        garbage.add_entries(self.incoming);
    }
}

impl StoreState {
    /// Merges the state of another replica.
    ///
    /// # Errors
    ///
    /// If the snapshot is inconsistent, or the merged version vector would be too large. The store
    /// is then unchanged.
    pub fn merge(&mut self, mut snapshot: Snapshot) -> Result<Merged, WriteError> {
        if self.covers(&snapshot.context) {
            return Ok(Merged::default());
        }

        // The same steps as those of a running replica, without pauses.
        let keys: BTreeMap<_, _> = std::mem::take(&mut snapshot.versions).into_iter().collect();
        let mut incoming = keys.into_iter().map(|(key, versions)| (key, versions.into())).collect();
        let mut merge = Merge::begin(self, snapshot, &mut incoming)?;
        let mut changed = Vec::new();
        while !merge.step(&mut changed)? {}
        let mut seals = merge.finish(self, &mut Garbage::default());

        // The snapshot may have brought the causal past of writes that were waiting.
        for write in self.apply_all_ready() {
            if write.is_seal() {
                seals.push(write);
            } else if write.has_key() {
                changed.push(write.key.clone());
            }
        }

        changed.sort();
        changed.dedup();
        Ok(Merged { changed, seals })
    }
}

/// Takes the lowest key that is left in this replica's `table` from `cursor` on, or among the
/// `entries` of the snapshot. Both are in the order of their keys. None if both are used up.
fn next_key<'a>(
    table: &'a Table,
    cursor: &mut Cursor,
    entries: &mut VecDeque<SharedEntry>,
) -> Option<MergedKey<'a>> {
    let order = match (table.versions().at(*cursor), entries.front()) {
        (None, None) => return None,
        (Some((held, _)), Some((new, _))) => held.cmp(new),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
    };

    match order {
        Ordering::Less => {
            let (key, held) = table.versions().advance(cursor)?;
            Some(MergedKey { key: Cow::Borrowed(key), held, incoming: Arc::default() })
        }
        Ordering::Equal => {
            let (key, held) = table.versions().advance(cursor)?;
            let (_, incoming) = entries.pop_front()?;
            Some(MergedKey { key: Cow::Borrowed(key), held, incoming })
        }
        Ordering::Greater => {
            let (key, incoming) = entries.pop_front()?;
            Some(MergedKey { key: Cow::Owned(key), held: &[], incoming })
        }
    }
}

/// Number of writes that the snapshot's sender has seen and the store has not. Writes of ended
/// incarnations count too.
fn count_unseen_writes(store: &StoreState, snapshot: &Snapshot) -> u64 {
    let ended = snapshot.seals.iter().flat_map(|seal| &seal.replaces);
    let all = snapshot.context.iter().chain(ended.map(|last| (&last.replica, last.count)));
    let unseen = all.map(|(replica, count)| count.saturating_sub(store.count(replica)));
    unseen.fold(0, u64::saturating_add)
}

/// Whether the sender of a snapshot has listed this dot among the versions that it still holds.
fn is_standing(standing: &BTreeMap<Replica, Runs>, dot: &Dot) -> bool {
    let Some(runs) = standing.get(&dot.replica) else { return false };

    // Only the last run that begins at or before the dot can contain it.
    let after = runs.partition_point(|(first, _)| *first <= dot.count);
    let run = after.checked_sub(1).and_then(|index| runs.get(index));
    run.is_some_and(|(first, length)| dot.count - first < *length)
}
