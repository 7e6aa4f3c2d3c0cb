//! The current versions of all keys, with their indexes.
//!
//! A copy of a table shares nearly all memory with its original. So a snapshot or an export keeps
//! the state of one moment while writes continue.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::checksums::version_checksums;
use super::write::{Version, size_of};
use crate::proto::base::cow_map::{CowMap, Cursor};
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::replica_name::{Fingerprint, Replica, fingerprint};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::Dot;

/// Work that one step of a long job may do, counted in keys visited. A step takes a few
/// milliseconds, in which the machine handles no other input.
pub(super) const MAX_STEP: usize = 16_000;
/// Work of changing or freeing one key, counted in keys visited.
pub(super) const CHANGE: usize = 10;

/// A key with its versions, as a table keeps them.
pub(super) type SharedEntry = (Arc<str>, Arc<[Version]>);

/// The keys of the values that expire, by deadline and number of the write.
pub(super) type Deadlines = CowMap<(Time, u64), Arc<str>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Table {
    versions: CowMap<Arc<str>, Arc<[Version]>>,
    /// The dots of all current versions, by replica. Clients can read only these versions, so
    /// client metadata can omit all other dots.
    live: BTreeMap<Replica, CowMap<u64, ()>>,
    /// The replicas in `live`.
    live_writers: CowMap<Fingerprint, Replica>,
    /// By the replica that wrote the value.
    deadlines: BTreeMap<Replica, Deadlines>,
    /// Number of versions with a time to live but no deadline.
    undated: usize,
    /// Number of versions without a deadline.
    lasting: usize,
    /// The latest deadline since `deadlines` was last empty.
    last_deadline: IgnoredInEq<Option<Time>>,
    /// Bytes of the keys and their versions.
    bytes: usize,
    /// Number of versions.
    version_count: usize,
    /// The sum of the checksums of all versions.
    checksum: u64,
    /// Bytes of all versions that were replaced while a copy of the table had them too.
    replaced_while_shared: IgnoredInEq<u64>,
}

impl Table {
    pub(crate) fn versions(&self) -> &CowMap<Arc<str>, Arc<[Version]>> {
        &self.versions
    }

    pub(crate) fn live(&self) -> &BTreeMap<Replica, CowMap<u64, ()>> {
        &self.live
    }

    pub(crate) fn deadlines(&self) -> &BTreeMap<Replica, Deadlines> {
        &self.deadlines
    }

    pub(crate) fn has_undated(&self) -> bool {
        self.undated > 0
    }

    /// Whether a value never expires.
    pub(crate) fn has_lasting(&self) -> bool {
        self.lasting > 0
    }

    /// A time by which all values with a deadline have expired. None if there are none.
    pub(crate) fn last_deadline(&self) -> Option<Time> {
        *self.last_deadline
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Number of versions beyond the first of each key.
    pub(crate) fn siblings(&self) -> usize {
        self.version_count - self.versions.len()
    }

    #[cfg(feature = "http")]
    pub(crate) fn replaced_while_shared(&self) -> u64 {
        *self.replaced_while_shared
    }

    pub(crate) fn get(&self, key: &str) -> &[Version] {
        self.versions.get(key).map_or(&[], |versions| versions)
    }

    /// Keys and their versions, in order of key.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &[Version])> {
        Iter { table: self, cursor: Cursor::default(), left: self.versions.len() }
    }

    /// Replaces the versions of a key. Without versions, the key is removed.
    pub(crate) fn set(&mut self, key: &Arc<str>, versions: impl Into<Arc<[Version]>>) {
        let versions: Arc<[Version]> = versions.into();
        self.set_shared(key, if versions.is_empty() { None } else { Some(versions) });
    }

    /// Replaces the versions of a key, or removes the key if there are none. Keeps the indexes and
    /// the totals in step.
    fn set_shared(&mut self, key: &Arc<str>, versions: Option<Arc<[Version]>>) {
        let before = match &versions {
            Some(versions) => self.versions.insert(key.clone(), versions.clone()),
            None => self.versions.remove(key),
        };

        if let Some(before) = before {
            let bytes = size_of(key, &before);
            self.bytes -= bytes;
            self.version_count -= before.len();
            self.checksum = version_checksums(key, &before).fold(self.checksum, u64::wrapping_sub);
            // A copy of the table keeps these versions in memory. The HTTP server reads this total
            // to limit the memory that its open copies hold.
            if Arc::strong_count(&before) > 1 {
                *self.replaced_while_shared += bytes as u64;
            }
            for version in before.iter() {
                self.unindex(version);
            }
        }

        if let Some(versions) = versions {
            self.bytes += size_of(key, &versions);
            self.version_count += versions.len();
            self.checksum =
                version_checksums(key, &versions).fold(self.checksum, u64::wrapping_add);
            for version in versions.iter() {
                self.index(key, version);
            }
        }
    }

    /// Enters a new version into the indexes of live dots and of deadlines.
    fn index(&mut self, key: &Arc<str>, Version { dot, value, .. }: &Version) {
        let live = self.live.entry(dot.replica.clone()).or_default();
        if live.len() == 0 {
            self.live_writers.insert(fingerprint(&dot.replica), dot.replica.clone());
        }
        live.insert(dot.count, ());

        match value.deadline() {
            Some(deadline) => {
                let deadlines = self.deadlines.entry(dot.replica.clone()).or_default();
                deadlines.insert((deadline, dot.count), key.clone());
                *self.last_deadline = self.last_deadline().max(Some(deadline));
            }
            None => {
                self.lasting += 1;
                self.undated += usize::from(value.ttl().is_some());
            }
        }
    }

    /// Removes a version from the indexes of live dots and of deadlines.
    fn unindex(&mut self, Version { dot, value, .. }: &Version) {
        remove(&mut self.live, &dot.replica, &dot.count);
        if !self.live.contains_key(&dot.replica) {
            self.live_writers.remove(&fingerprint(&dot.replica));
        }

        match value.deadline() {
            Some(deadline) => remove(&mut self.deadlines, &dot.replica, &(deadline, dot.count)),
            None => {
                self.lasting -= 1;
                self.undated -= usize::from(value.ttl().is_some());
            }
        }
        if self.deadlines.is_empty() {
            *self.last_deadline = None;
        }
    }

    /// Whether a current version has this dot.
    pub(crate) fn is_live(&self, dot: &Dot) -> bool {
        self.live.get(&dot.replica).is_some_and(|counts| counts.contains_key(&dot.count))
    }

    /// The replica with this fingerprint, if it has written a current version.
    pub(crate) fn live_writer(&self, fingerprint: &Fingerprint) -> Option<&Replica> {
        self.live_writers.get(fingerprint)
    }

    /// Whether one of the first `count` writes of a replica is a current version.
    pub(crate) fn has_live_up_to(&self, replica: &str, count: u64) -> bool {
        let first = self.live.get(replica).and_then(|counts| counts.at(Cursor::default()));
        first.is_some_and(|(first, ())| *first <= count)
    }

    /// Whether `before.replica` has a live dot strictly between `after` and `before.count`.
    pub(crate) fn is_any_live_between(&self, after: u64, before: &Dot) -> bool {
        if after + 1 >= before.count {
            return false;
        }
        let Some(counts) = self.live.get(&before.replica) else { return false };
        let next = counts.at(counts.seek(|count| *count <= after));
        next.is_some_and(|(count, ())| *count < before.count)
    }

    /// Frees one chunk of the versions or, once those are gone, of the deadlines. Returns the
    /// number of freed entries, or None if no chunk is left. The table is inconsistent afterwards,
    /// so this is only for garbage.
    fn drop_chunk(&mut self) -> Option<usize> {
        if let Some(freed) = self.versions.drop_chunk() {
            return Some(freed);
        }

        let (replica, mut deadlines) = self.deadlines.pop_last()?;
        let Some(freed) = deadlines.drop_chunk() else { return Some(0) };
        self.deadlines.insert(replica, deadlines);
        Some(freed)
    }
}

/// Removes an entry from an index by replica, and the replica with its last entry.
fn remove<K: Clone + Ord, V: Clone>(
    index: &mut BTreeMap<Replica, CowMap<K, V>>,
    replica: &Replica,
    key: &K,
) {
    if let Some(entries) = index.get_mut(replica) {
        entries.remove(key);
        if entries.len() == 0 {
            index.remove(replica);
        }
    }
}

struct Iter<'a> {
    table: &'a Table,
    cursor: Cursor,
    left: usize,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a Arc<str>, &'a [Version]);

    fn next(&mut self) -> Option<Self::Item> {
        let (key, versions) = self.table.versions.advance(&mut self.cursor)?;
        self.left -= 1;
        Some((key, versions))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Iter<'_> {}

/// Data that is no longer needed. It is freed in steps, because freeing a million keys takes about
/// a second.
#[derive(Debug, Default)]
pub(super) struct Garbage {
    tables: Vec<Table>,
    entries: Vec<VecDeque<SharedEntry>>,
}

impl Garbage {
    /// Takes a table. If the table has another owner, that owner frees it.
    pub(crate) fn add_table(&mut self, table: Arc<Table>) {
        self.tables.extend(Arc::into_inner(table));
    }

    pub(crate) fn add_entries(&mut self, entries: VecDeque<SharedEntry>) {
        if !entries.is_empty() {
            self.entries.push(entries);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.entries.is_empty()
    }

    /// Frees as much as one step allows: first tables, a chunk at a time, and then the keys of
    /// snapshots.
    pub(crate) fn step(&mut self) {
        let mut work = 0;
        while work < MAX_STEP
            && let Some(table) = self.tables.last_mut()
        {
            let freed = table.drop_chunk();
            if freed.is_none() {
                self.tables.pop();
            }
            work += 1 + CHANGE * freed.unwrap_or(0);
        }

        while work < MAX_STEP
            && let Some(entries) = self.entries.last_mut()
        {
            if entries.pop_back().is_none() {
                self.entries.pop();
            }
            work += CHANGE;
        }
    }
}
