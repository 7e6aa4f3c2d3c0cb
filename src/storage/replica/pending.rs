//! The entries of the journal, and their sum: the changes that the database still lacks.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::siblings::{self, StoredTexts};
use crate::proto::base::replica_name::Replica;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::request::StoreChange;
use crate::proto::kv::write::{Version, Write};
use crate::storage::journal::{Journal, Replay, Span};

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

    /// Leaves out the texts that are stored already.
    pub fn shorten(&mut self, stored: &mut StoredTexts) {
        match self {
            Self::Key(KeyEntry { key, versions, .. }) => stored.shorten(key, versions),
            // The snapshot may replace any key, and a later change of that key makes its piece needless.
            Self::Adopt => *stored = StoredTexts::default(),
            _ => {}
        }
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
    let values: usize =
        versions.iter().map(|version| VERSION_BYTES + version.value.text().len()).sum();
    2 * (key.len() + values) as u64
}

impl Keys {
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.deleted.is_empty()
    }

    pub fn len(&self) -> usize {
        self.written.len() + self.deleted.len()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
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
        let (key, mut versions) = entry;
        siblings::take_texts(&mut versions, self.written.get(&key).map_or(&[], Vec::as_slice));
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

/// A piece of a snapshot. It stays in the journal, because all pieces together are as large as the store.
#[derive(Debug)]
struct Piece {
    /// Its record, and its index among the entries of that.
    place: (Span, usize),
    /// Approximate bytes in the database.
    bytes: u64,
    /// Number of its snapshot among those of this checkpoint.
    snapshot: u64,
}

/// Changes that are in the journal but not yet in the database.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pub head: Head,
    pub keys: Keys,
    /// The pieces that are not in `keys` yet, oldest first. Those of the snapshots before number `adopted`
    /// have taken effect.
    pieces: VecDeque<Piece>,
    adopted: u64,
    /// The keys that have changed while such pieces were left, each with the value of `adopted` then.
    newer: SortedMap<Arc<str>, u64>,
}

fn decode(record: &[u8]) -> io::Result<Vec<Entry>> {
    let read = bincode::serde::decode_from_slice(record, bincode::config::standard());
    read.map(|(entries, _)| entries).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("a record is unreadable: {error}"))
    })
}

impl Pending {
    /// The sum of the records of a journal. All keys that have taken effect are in `keys`.
    ///
    /// # Errors
    ///
    /// If a record cannot be decoded.
    pub fn of(journal: &mut Journal, replay: Replay) -> io::Result<Self> {
        let mut pending = Self::default();
        for place in &replay.records {
            pending.add(decode(place.within(&replay.content))?, *place);
        }
        drop(replay);
        while pending.load_piece(journal)? {}
        Ok(pending)
    }

    /// Whether the journal has pieces that are needed later.
    pub fn has_pieces(&self) -> bool {
        !self.pieces.is_empty()
    }

    /// Whether a snapshot has pieces, and is not complete.
    pub fn is_in_snapshot(&self) -> bool {
        self.pieces.back().is_some_and(|piece| piece.snapshot == self.adopted)
    }

    fn has_adopted_pieces(&self) -> bool {
        self.pieces.front().is_some_and(|piece| piece.snapshot < self.adopted)
    }

    /// Whether any key can be written to the database now.
    pub fn has_keys(&self) -> bool {
        !self.keys.is_empty() || self.has_adopted_pieces()
    }

    /// Approximate bytes by which the database will grow at most.
    pub fn bytes(&self) -> u64 {
        self.keys.bytes + self.pieces.iter().map(|piece| piece.bytes).sum::<u64>()
    }

    /// Discards the pieces of a snapshot that is not complete.
    pub fn abandon_snapshot(&mut self) {
        self.pieces.retain(|piece| piece.snapshot < self.adopted);
    }

    /// Adds the entries of the record at this place.
    pub fn add(&mut self, entries: Vec<Entry>, place: Span) {
        for (index, entry) in entries.into_iter().enumerate() {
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
                    self.set(KeyEntry { key, versions, lifetimes });
                }
                Entry::Key(key) => self.set(key),
                Entry::Piece(keys) if keys.is_empty() => self.abandon_snapshot(),
                Entry::Piece(keys) => {
                    let kept = keys.iter().filter(|entry| !entry.versions.is_empty());
                    let bytes = kept.map(|entry| bytes_of(&entry.key, &entry.versions)).sum();
                    self.pieces.push_back(Piece {
                        place: (place, index),
                        bytes,
                        snapshot: self.adopted,
                    });
                }
                Entry::Adopt => self.adopted += 1,
            }
        }
    }

    fn set(&mut self, entry: KeyEntry) {
        if self.has_adopted_pieces() {
            self.newer.insert(entry.key.clone(), self.adopted);
        }
        self.keys.set(entry.restored());
    }

    /// Moves the next piece that has taken effect into `keys`. Returns false if there is none.
    ///
    /// # Errors
    ///
    /// If its record cannot be read.
    pub fn load_piece(&mut self, journal: &mut Journal) -> io::Result<bool> {
        let Some(piece) = self.has_adopted_pieces().then(|| self.pieces.pop_front()).flatten()
        else {
            return Ok(false);
        };
        let (place, index) = piece.place;
        let Some(Entry::Piece(keys)) = decode(&journal.read_at(place)?)?.into_iter().nth(index)
        else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a record has changed"));
        };
        let is_current =
            |entry: &KeyEntry| self.newer.get(&entry.key).is_none_or(|at| *at <= piece.snapshot);
        keys.into_iter().filter(is_current).for_each(|key| self.keys.set(key.restored()));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::kv::store::StoreState;
    use crate::proto::kv::value::Value;

    fn entry(key: &str, number: u64) -> KeyEntry {
        let value = Value::new(&number.into()).unwrap();
        let (write, _) = StoreState::new("a".into()).put(Time::default(), key, value, None);
        KeyEntry::new(key.into(), write.version().into_iter().collect(), 0)
    }

    #[test]
    fn pieces_stay_in_the_journal_and_replace_only_earlier_changes() {
        let dir = tempfile::tempdir().unwrap();
        let (mut journal, _) = Journal::open(&dir.path().join("journal"), None, 0).unwrap();
        let piece = |keys: &[&str], number| {
            Entry::Piece(keys.iter().map(|key| entry(key, number)).collect())
        };
        let mut pending = Pending::default();
        for entries in [
            vec![piece(&["a", "b", "c"], 1), Entry::Key(entry("a", 0))],
            vec![Entry::Adopt, Entry::Key(entry("b", 2)), Entry::Key(entry("c", 2))],
            vec![piece(&["d"], 9), piece(&[], 0), piece(&["c"], 3), Entry::Adopt, piece(&["a"], 9)],
        ] {
            let record =
                bincode::serde::encode_to_vec(&entries, bincode::config::standard()).unwrap();
            journal.append(&record).unwrap();
            pending.add(entries, journal.last_place(record.len()));
        }
        assert!(!pending.keys.has("d") && pending.keys.len() == 3);
        while pending.load_piece(&mut journal).unwrap() {}
        let (mut journal, replay) = Journal::open(journal.path(), None, 0).unwrap();
        for pending in [pending, Pending::of(&mut journal, replay).unwrap()] {
            let values =
                pending.keys.written().map(|(key, of)| format!("{key}={}", of[0].value.json()));
            assert_eq!(values.collect::<Vec<_>>(), ["a=1", "b=2", "c=3"]);
            assert!(pending.is_in_snapshot());
        }
    }
}
