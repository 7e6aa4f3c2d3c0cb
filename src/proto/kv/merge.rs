//! Merges a snapshot into the store, in steps.
//!
//! The two states are merged as optimised OR-sets. If only one side has a version, there are two
//! cases. Either the other side has never seen it, and the version stays. Or the other side has
//! seen it, so it was overwritten or deleted there, and is removed.
//!
//! The steps change a copy of the store. The store serves its clients meanwhile, and its new writes
//! are applied to the copy at the end. Then the copy takes its place. So a snapshot becomes visible
//! as a whole, and an invalid one changes nothing.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use super::snapshot::{Merged, Snapshot};
use super::store::{StoreState, WriteError};
use super::table::{CHANGE, Garbage, MAX_STEP, SharedEntry, Table};
use super::write::{Version, Write, size_of, sort_versions};
use crate::proto::base::bound::Bound;
use crate::proto::base::cow_map::Cursor;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::sorted::SortedMap;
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
    standing: SortedMap<Replica, Runs>,
    /// The keys of the snapshot that are not merged yet.
    news: VecDeque<SharedEntry>,
    /// Number of further keys that may lose a version. Each such key needs its own overwrite or
    /// delete that this replica has not seen. Without this bound, a malicious peer could wipe the
    /// store by claiming to have seen everything and hold nothing.
    may_lose: u64,
    /// The seals that the snapshot adds.
    seals: Vec<Arc<Write>>,
    /// Writes that the store has applied since the beginning, and the result has not.
    later: VecDeque<Arc<Write>>,
}

impl Merge {
    /// Begins to merge a snapshot. Takes its keys, which are in `news`, only if it succeeds.
    ///
    /// # Errors
    ///
    /// If its seals are inconsistent, or the merged version vector would be too large.
    pub fn begin(
        store: &StoreState,
        mut snapshot: Snapshot,
        news: &mut VecDeque<SharedEntry>,
    ) -> Result<Self, WriteError> {
        let mut merged = store.fork();
        let seals = snapshot.seals.iter().filter(|seal| !store.has(&seal.dot));
        let seals: Vec<Arc<Write>> = seals.cloned().collect();
        if !seals.iter().all(|seal| merged.seals.insert(seal))
            || !merged.seals.has_all_of(&snapshot.context)
        {
            return Err(WriteError::Metadata);
        }
        merged.context.merge(&snapshot.context);
        merged.seals.compact(&mut merged.context);
        if !merged.context.is_sane() {
            return Err(WriteError::Replica);
        }
        let theirs = merged.seals.view(&snapshot.context);
        let named = || seals.iter().flat_map(|seal| seal.replaces.iter().chain([&seal.dot]));
        if !named().all(|dot| theirs.contains(dot)) {
            return Err(WriteError::Metadata);
        }
        merged.raise_deletes();
        merged
            .raise_lamport(seals.iter().map(|seal| seal.lamport).fold(snapshot.lamport, u64::max));
        merged.clear_log();
        Ok(Self {
            merged,
            held: store.table.clone(),
            cursor: Cursor::default(),
            ours: store.context.clone(),
            theirs: snapshot.context.clone(),
            may_lose: unseen(store, &snapshot),
            standing: std::mem::take(&mut snapshot.standing).into_iter().collect(),
            news: std::mem::take(news),
            seals,
            later: VecDeque::new(),
        })
    }

    /// The versions that a key has in the result so far.
    pub fn get(&self, key: &str) -> &[Version] {
        self.merged.get(key)
    }

    /// Notes writes that the store has just applied.
    pub fn note(&mut self, applied: &[Arc<Write>]) {
        self.later.extend(applied.iter().cloned());
    }

    /// Does one step, and adds the keys whose versions may differ from the store's to `changed`.
    /// Returns whether the result is complete.
    ///
    /// # Errors
    ///
    /// If the snapshot is inconsistent, or the version vector has no room for a later write.
    pub fn step(&mut self, changed: &mut Vec<Arc<str>>) -> Result<bool, WriteError> {
        let mut work = self.merge_keys(changed)?;
        while !Bound::Step.is_reached(work, MAX_STEP) {
            let Some(write) = self.later.pop_front() else { return Ok(true) };
            if !self.merged.has(&write.dot) {
                if !self.merged.context.has_room_for(&write.dot.replica) {
                    return Err(WriteError::Replica);
                }
                self.merged.apply(&write);
            }
            // This holds for a write that the snapshot has, too: it may have a later one.
            changed.extend(write.has_key().then(|| write.key.clone()));
            work += CHANGE + write.size() / BYTES_PER_VISIT;
        }
        Ok(false)
    }

    /// Merges the next keys of both sides. Returns the work done, which is less than a step's only
    /// if no key is left.
    fn merge_keys(&mut self, changed: &mut Vec<Arc<str>>) -> Result<usize, WriteError> {
        let StoreState { seals, table, .. } = &mut self.merged;
        let (ours, theirs) = (seals.view(&self.ours), seals.view(&self.theirs));
        let mut work = 0;
        while !Bound::Step.is_reached(work, MAX_STEP) {
            let order = match (self.held.versions().at(self.cursor), self.news.front()) {
                (None, None) => break,
                (Some((held, _)), Some((new, _))) => held.cmp(new),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            let held = order.is_le().then(|| self.held.versions().advance(&mut self.cursor));
            let (new_key, news) = order.is_ge().then(|| self.news.pop_front()).flatten().unzip();
            let (key, held) = match (held.flatten(), &new_key) {
                (Some((key, held)), _) => (key, &held[..]),
                (None, Some(key)) => (key, &[][..]),
                (None, None) => break,
            };
            let mut news: Arc<[Version]> = news.unwrap_or_default();
            let is_in_order = self.news.front().is_none_or(|(next, _)| key < next);
            let is_whole =
                |version: &Version| theirs.contains(&version.dot) && theirs.includes(&version.past);
            if !is_in_order || !news.iter().all(is_whole) {
                return Err(WriteError::Metadata);
            }
            let survives = |Version { dot, .. }: &&Version| {
                !theirs.contains(dot)
                    || is_standing(&self.standing, dot)
                    || news.iter().any(|version| version.dot == *dot)
            };
            work += 1;
            let loses = !held.iter().all(|version| survives(&version));
            if !loses && news.iter().all(|version| ours.contains(&version.dot)) {
                work += CHANGE * news.len();
                continue;
            }
            self.may_lose = self.may_lose.checked_sub(loses.into()).ok_or(WriteError::Metadata)?;
            // A new key keeps its memory, so that an empty replica does not need room for two stores.
            if !held.is_empty() || news.len() > 1 {
                let unseen = news.iter().filter(|version| !ours.contains(&version.dot));
                let mut all: Vec<Version> =
                    unseen.chain(held.iter().filter(survives)).cloned().collect();
                sort_versions(&mut all);
                news = all.into();
            }
            work += CHANGE + size_of(key, &news) / BYTES_PER_VISIT;
            Arc::make_mut(table).set(key, news);
            changed.push(key.clone());
        }
        Ok(work)
    }

    /// Puts the complete result in place of the store. Returns the new seals.
    pub fn finish(mut self, store: &mut StoreState, garbage: &mut Garbage) -> Vec<Arc<Write>> {
        self.seals.retain(|seal| !store.has(&seal.dot));
        garbage.add_table(store.adopt(self.merged).table);
        garbage.add_table(self.held);
        self.seals
    }

    pub fn abandon(self, garbage: &mut Garbage) {
        garbage.add_table(self.merged.table);
        garbage.add_table(self.held);
        garbage.add_entries(self.news);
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
        let keys: SortedMap<_, _> = std::mem::take(&mut snapshot.versions).into_iter().collect();
        let mut news = keys.into_iter().map(|(key, versions)| (key, versions.into())).collect();
        let (mut merge, mut changed) = (Merge::begin(self, snapshot, &mut news)?, Vec::new());
        while !merge.step(&mut changed)? {}
        let mut seals = merge.finish(self, &mut Garbage::default());
        for write in self.apply_all_ready() {
            match write.is_seal() {
                true => seals.push(write),
                false => changed.extend(write.has_key().then(|| write.key.clone())),
            }
        }
        changed.sort();
        changed.dedup();
        Ok(Merged { changed, seals })
    }
}

/// Number of writes that the snapshot's sender has seen and the store has not. Writes of ended
/// incarnations count too.
fn unseen(store: &StoreState, snapshot: &Snapshot) -> u64 {
    let ended = snapshot.seals.iter().flat_map(|seal| &seal.replaces);
    let all = snapshot.context.iter().chain(ended.map(|last| (&last.replica, last.count)));
    let unseen = all.map(|(replica, count)| count.saturating_sub(store.count(replica)));
    unseen.fold(0, u64::saturating_add)
}

fn is_standing(standing: &SortedMap<Replica, Runs>, dot: &Dot) -> bool {
    standing.get(&dot.replica).is_some_and(|of| {
        let after = of.partition_point(|(first, _)| *first <= dot.count);
        let before = after.checked_sub(1).and_then(|index| of.get(index));
        before.is_some_and(|(first, many)| dot.count - first < *many)
    })
}
