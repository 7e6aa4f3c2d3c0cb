//! The entries of the journal, and their sum: the changes that the database still lacks.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::proto::base::replica_name::Replica;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::request::StoreChange;
use crate::proto::kv::write::{Version, Write};

/// Approximate bytes of a version in the database, without its value.
const VERSION_BYTES: usize = 300;

/// A change as stored in the journal. The position of a variant is its number there.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Entry {
    Named(Replica),
    /// A write was applied.
    Write {
        dot: Dot,
        lamport: u64,
    },
    Seal(Arc<Write>),
    /// The versions of a key in format 4, which has no deadlines.
    Undated {
        key: Arc<str>,
        versions: Vec<Version>,
        ttls: Vec<Option<Duration>>,
    },
    Seen(VersionVector, u64),
    Key(KeyEntry),
    /// Keys of a snapshot, which take effect with `Adopt`. An empty piece discards the earlier ones.
    Piece(Vec<KeyEntry>),
    Adopt,
}

/// The versions that a key has now.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KeyEntry {
    key: Arc<str>,
    versions: Vec<Version>,
    /// The time to live and the deadline of each, which the binary form of a value omits.
    lifetimes: Vec<(Option<Duration>, Option<Time>)>,
}

impl KeyEntry {
    fn new(key: Arc<str>, versions: Vec<Version>, shift: i64) -> Self {
        let lifetime = |Version { value, .. }: &Version| {
            (value.ttl(), value.deadline().map(|deadline| deadline.shifted(shift)))
        };
        Self { key, lifetimes: versions.iter().map(lifetime).collect(), versions }
    }

    fn restored(mut self) -> (Arc<str>, Vec<Version>) {
        for (Version { value, .. }, (ttl, deadline)) in self.versions.iter_mut().zip(self.lifetimes)
        {
            if let Some(ttl) = ttl {
                *value = value.clone().with_ttl(ttl);
            }
            if let Some(deadline) = deadline {
                value.set_deadline(deadline);
            }
        }
        (self.key, self.versions)
    }
}

impl Entry {
    /// The entries of one batch. Deadlines are moved by `shift` microseconds.
    pub fn of(changes: Vec<StoreChange>, shift: i64) -> Vec<Self> {
        if changes.first() == Some(&StoreChange::piece_mark()) {
            let key = |change| match change {
                StoreChange::Versions(key, versions) => Some(KeyEntry::new(key, versions, shift)),
                _ => None,
            };
            return vec![Self::Piece(changes.into_iter().filter_map(key).collect())];
        }
        let ends_snapshot = changes.iter().any(|change| matches!(change, StoreChange::Seen(..)));
        let entries = changes.into_iter().map(|change| match change {
            StoreChange::Named(name) => Self::Named(name),
            StoreChange::Write(write) if write.is_seal() => Self::Seal(write),
            StoreChange::Write(write) => {
                Self::Write { dot: write.dot.clone(), lamport: write.lamport }
            }
            StoreChange::Versions(key, versions) => Self::Key(KeyEntry::new(key, versions, shift)),
            StoreChange::Seen(seen, lamport) => Self::Seen(seen, lamport),
        });
        ends_snapshot.then_some(Self::Adopt).into_iter().chain(entries).collect()
    }

    /// Number of keys that it changes at once.
    pub fn keys(&self) -> usize {
        usize::from(matches!(self, Self::Key(_)))
    }
}

/// The changes other than those of keys.
#[derive(Debug, Default)]
pub(super) struct Head {
    pub name: Option<Replica>,
    pub context: VersionVector,
    pub lamport: u64,
    pub seals: Vec<Arc<Write>>,
}

/// The latest versions of some keys.
#[derive(Debug, Default)]
pub(super) struct Keys {
    written: SortedMap<Arc<str>, Vec<Version>>,
    deleted: SortedSet<Arc<str>>,
    /// Approximate bytes that `written` takes in the database.
    bytes: u64,
}

/// Approximate bytes of a key in the database, whose pages may be half empty.
fn bytes_of(key: &str, versions: &[Version]) -> u64 {
    let values: usize = versions.iter().map(|it| VERSION_BYTES + it.value.text().len()).sum();
    2 * (key.len() + values) as u64
}

impl Keys {
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.deleted.is_empty()
    }

    pub fn has(&self, key: &str) -> bool {
        self.written.contains_key(key) || self.deleted.contains(key)
    }

    pub fn deleted(&self) -> usize {
        self.deleted.len()
    }

    pub fn written(&self) -> impl Iterator<Item = (&Arc<str>, &Vec<Version>)> {
        self.written.iter()
    }

    fn set(&mut self, entry: (Arc<str>, Vec<Version>)) {
        let (key, versions) = entry;
        let before = if versions.is_empty() {
            self.deleted.insert(key.clone());
            self.written.remove(&key)
        } else {
            self.deleted.remove(&key);
            self.bytes += bytes_of(&key, &versions);
            self.written.insert(key.clone(), versions)
        };
        self.bytes -= before.map_or(0, |before| bytes_of(&key, &before));
    }

    /// Removes a deleted key.
    pub fn pop_deleted(&mut self) -> Option<(Arc<str>, Vec<Version>)> {
        self.deleted.pop_first().map(|key| (key, Vec::new()))
    }

    /// Removes a key. The deleted ones come first, because they make room.
    pub fn pop(&mut self) -> Option<(Arc<str>, Vec<Version>)> {
        self.pop_deleted().or_else(|| {
            let (key, versions) = self.written.pop_first()?;
            self.bytes -= bytes_of(&key, &versions);
            Some((key, versions))
        })
    }

    /// Removes up to `count` keys, and no further one once they have `bytes`.
    pub fn take(&mut self, count: usize, bytes: u64) -> Vec<(Arc<str>, Vec<Version>)> {
        let before = self.bytes;
        let next = || if before - self.bytes < bytes { self.pop() } else { None };
        std::iter::from_fn(next).take(count).collect()
    }
}

/// Changes that are in the journal but not yet in the database.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pub head: Head,
    pub keys: Keys,
    /// The pieces of a snapshot that is not complete yet.
    pieces: Keys,
}

impl Pending {
    /// The sum of these records of the journal.
    ///
    /// # Errors
    ///
    /// If a record cannot be decoded.
    pub fn of(records: Vec<Vec<u8>>) -> std::io::Result<Self> {
        let mut pending = Self::default();
        for record in records {
            let read = bincode::serde::decode_from_slice(&record, bincode::config::standard());
            let (entries, _): (Vec<Entry>, _) = read.map_err(|error| {
                let what = format!("a record is unreadable: {error}");
                std::io::Error::new(std::io::ErrorKind::InvalidData, what)
            })?;
            entries.into_iter().for_each(|entry| pending.add(entry));
        }
        Ok(pending)
    }

    pub fn has_pieces(&self) -> bool {
        !self.pieces.is_empty()
    }

    /// Approximate bytes by which the database will grow at most.
    pub fn bytes(&self) -> u64 {
        self.keys.bytes + self.pieces.bytes
    }

    pub fn add(&mut self, entry: Entry) {
        let head = &mut self.head;
        match entry {
            Entry::Named(name) => head.name = Some(name),
            Entry::Write { dot, lamport } => {
                head.context.add(&dot);
                head.lamport = head.lamport.max(lamport);
            }
            Entry::Seal(seal) => {
                head.context.add(&seal.dot);
                head.lamport = head.lamport.max(seal.lamport);
                head.seals.push(seal);
            }
            Entry::Seen(seen, lamport) => {
                head.context.merge(&seen);
                head.lamport = head.lamport.max(lamport);
            }
            Entry::Undated { key, versions, ttls } => {
                let lifetimes = ttls.into_iter().map(|ttl| (ttl, None)).collect();
                self.keys.set(KeyEntry { key, versions, lifetimes }.restored());
            }
            Entry::Key(key) => self.keys.set(key.restored()),
            Entry::Piece(keys) if keys.is_empty() => self.pieces = Keys::default(),
            Entry::Piece(keys) => keys.into_iter().for_each(|key| self.pieces.set(key.restored())),
            Entry::Adopt => self.adopt(),
        }
    }

    /// Lets the pieces take effect. The smaller set of keys is moved into the larger one.
    fn adopt(&mut self) {
        let mut pieces = std::mem::take(&mut self.pieces);
        let count = |keys: &Keys| keys.written.len() + keys.deleted.len();
        let is_larger = count(&pieces) > count(&self.keys);
        if is_larger {
            std::mem::swap(&mut self.keys, &mut pieces);
        }
        while let Some(entry) = pieces.pop() {
            if !is_larger || !self.keys.has(&entry.0) {
                self.keys.set(entry);
            }
        }
    }
}
