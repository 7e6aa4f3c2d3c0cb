//! The entries of the journal, and their sum: the changes that the database still lacks.
//!
//! A snapshot from another replica is written in [pieces](Entry::Piece). They take effect together
//! when the snapshot is [adopted](Entry::Adopt), so a crash never leaves a part of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::siblings::{self, StoredTexts};
use crate::proto::base::replica_name::Replica;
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
    /// The name of this replica for all further writes.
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
    /// The replica has seen all writes of this version vector, at this Lamport time.
    Seen(VersionVector, u64),
    Key(KeyEntry),
    /// One piece of a snapshot, which is the copy of another replica's keys. The keys of the piece
    /// take effect with `Adopt`. An empty piece discards the earlier ones.
    Piece(Vec<KeyEntry>),
    /// The snapshot is *adopted*: all its pieces have arrived, and take effect together.
    Adopt,
    /// The count of this dot's replica in the version vector falls to that of the dot.
    CutBack(Dot),
}

/// The versions that a key has now.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KeyEntry {
    key: Arc<str>,
    versions: Vec<Version>,
    /// One for each version.
    lifetimes: Vec<Lifetime>,
}

/// The time to live and the deadline of a value, which its binary form omits.
#[derive(Debug, Serialize, Deserialize)]
struct Lifetime {
    ttl: Option<Duration>,
    deadline: Option<Time>,
}

impl KeyEntry {
    /// Deadlines are moved by `shift` microseconds, from the clock of this process to that of the
    /// disk.
    fn new(key: Arc<str>, versions: Vec<Version>, shift: i64) -> Self {
        let lifetimes = versions.iter().map(|Version { value, .. }| Lifetime {
            ttl: value.ttl(),
            deadline: value.deadline().map(|deadline| deadline.shifted(shift)),
        });
        Self { key, lifetimes: lifetimes.collect(), versions }
    }

    /// The key and its versions, whose values have their lifetimes again.
    fn restored(mut self) -> (Arc<str>, Vec<Version>) {
        for (Version { value, .. }, lifetime) in self.versions.iter_mut().zip(self.lifetimes) {
            if let Some(ttl) = lifetime.ttl {
                *value = value.clone().with_ttl(ttl);
            }
            if let Some(deadline) = lifetime.deadline {
                value.set_deadline(deadline);
            }
        }
        (self.key, self.versions)
    }
}

impl Entry {
    /// Converts one batch of a replica's changes to entries of the journal. Expiry deadlines are
    /// moved by `shift` microseconds, from the clock of this process to the one that the files use
    /// across restarts.
    pub(crate) fn of(changes: Vec<StoreChange>, shift: i64) -> Vec<Self> {
        // Each piece of a snapshot is a batch with a marker as its first change. A piece becomes
        // one entry, because its keys take effect only with the whole snapshot.
        if changes.first() == Some(&StoreChange::piece_mark()) {
            let keys = changes.into_iter().filter_map(|change| match change {
                StoreChange::Versions(key, versions) => Some(KeyEntry::new(key, versions, shift)),
                _ => None,
            });
            return vec![Self::Piece(keys.collect())];
        }

        // The batch with the snapshot's version vector ends it. `Adopt` makes the pieces take
        // effect, before the changes of that batch.
        let ends_snapshot = changes.iter().any(|change| matches!(change, StoreChange::Seen(..)));
        let mut entries = Vec::with_capacity(usize::from(ends_snapshot) + changes.len());
        if ends_snapshot {
            entries.push(Self::Adopt);
        }

        entries.extend(changes.into_iter().map(|change| match change {
            StoreChange::Named(name) => Self::Named(name),
            // A seal removes stopped replicas from the version vector, and is stored whole.
            StoreChange::Write(write) if write.is_seal() => Self::Seal(write),
            // The new versions of the write's key are a separate change.
            StoreChange::Write(write) => {
                Self::Write { dot: write.dot.clone(), lamport: write.lamport }
            }
            StoreChange::Versions(key, versions) => Self::Key(KeyEntry::new(key, versions, shift)),
            StoreChange::Seen(seen, lamport) => Self::Seen(seen, lamport),
            StoreChange::CutBack(last) => Self::CutBack(last),
        }));
        entries
    }

    /// Leaves out the texts that are stored already.
    pub(crate) fn shorten(&mut self, stored: &mut StoredTexts) {
        match self {
            Self::Key(KeyEntry { key, versions, .. }) => stored.shorten(key, versions),
            // The snapshot may replace any key, and a later change of that key makes its piece
            // needless.
            Self::Adopt => *stored = StoredTexts::default(),
            _ => {}
        }
    }

    /// Number of keys that this entry changes at once. The keys of a piece change only later.
    pub(crate) fn keys(&self) -> usize {
        usize::from(matches!(self, Self::Key(_)))
    }
}

/// The changes other than those of keys: the replica's name, and which writes it has seen.
#[derive(Debug, Default)]
pub(super) struct Bookkeeping {
    pub name: Option<Replica>,
    pub context: VersionVector,
    /// The replicas whose counts in the database no longer hold. `context` has their whole counts.
    pub cut_back: Vec<Replica>,
    pub lamport: u64,
    pub seals: Vec<Arc<Write>>,
}

/// The latest versions of some keys.
#[derive(Debug, Default)]
pub(super) struct Keys {
    written: BTreeMap<Arc<str>, Vec<Version>>,
    deleted: BTreeSet<Arc<str>>,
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
    pub(crate) fn is_empty(&self) -> bool {
        self.written.is_empty() && self.deleted.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.written.len() + self.deleted.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.written.contains_key(key) || self.deleted.contains(key)
    }

    pub(crate) fn deleted(&self) -> usize {
        self.deleted.len()
    }

    pub(crate) fn written(&self) -> impl Iterator<Item = (&Arc<str>, &Vec<Version>)> {
        self.written.iter()
    }

    /// Records the latest versions of a key. A key without versions is deleted.
    fn set(&mut self, entry: KeyEntry) {
        let (key, mut versions) = entry.restored();

        if versions.is_empty() {
            let replaced = self.written.remove(&key);
            self.bytes -= replaced.map_or(0, |replaced| bytes_of(&key, &replaced));
            self.deleted.insert(key);
            return;
        }

        self.deleted.remove(&key);
        let earlier = self.written.entry(key.clone()).or_default();
        if !earlier.is_empty() {
            self.bytes -= bytes_of(&key, earlier);
        }

        // The journal has the text of a long sibling only in the first change with that version.
        siblings::take_texts(&mut versions, earlier);
        self.bytes += bytes_of(&key, &versions);
        *earlier = versions;
    }

    /// Removes a deleted key.
    pub(crate) fn pop_deleted(&mut self) -> Option<(Arc<str>, Vec<Version>)> {
        self.deleted.pop_first().map(|key| (key, Vec::new()))
    }

    /// Removes a key. The deleted ones come first, because they make room.
    pub(crate) fn pop(&mut self) -> Option<(Arc<str>, Vec<Version>)> {
        if let Some(deleted) = self.pop_deleted() {
            return Some(deleted);
        }

        let (key, versions) = self.written.pop_first()?;
        self.bytes -= bytes_of(&key, &versions);
        Some((key, versions))
    }

    /// Removes up to `count` keys, and no further one once they have `bytes`.
    pub(crate) fn take(&mut self, count: usize, bytes: u64) -> Vec<(Arc<str>, Vec<Version>)> {
        let bytes_before = self.bytes;
        let mut taken = Vec::new();
        while taken.len() < count && bytes_before - self.bytes < bytes {
            let Some(key) = self.pop() else { break };
            taken.push(key);
        }
        taken
    }
}

/// A piece of a snapshot. It stays in the journal, because all pieces together are as large as the
/// store.
#[derive(Debug)]
struct Piece {
    /// The place of its record in the journal.
    record: Span,
    /// Its index among the entries of that record.
    index: usize,
    /// Approximate bytes in the database.
    bytes: u64,
    /// Number of its snapshot among those of this checkpoint.
    snapshot: u64,
}

/// Changes that are in the journal but not yet in the database.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pub bookkeeping: Bookkeeping,
    pub keys: Keys,
    /// The pieces that are not in `keys` yet, oldest first.
    pieces: VecDeque<Piece>,
    /// Number of snapshots that have taken effect. The pieces with this number belong to the
    /// incomplete one.
    adopted: u64,
    /// The keys that have changed while adopted pieces were left, each with the value of `adopted`
    /// then. The pieces of earlier snapshots must not overwrite them.
    newer: BTreeMap<Arc<str>, u64>,
}

/// Decodes the entries of one record of the journal.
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
    pub(crate) fn of(journal: &mut Journal, replay: Replay) -> io::Result<Self> {
        let mut pending = Self::default();
        for place in &replay.records {
            pending.add(decode(place.within(&replay.content))?, *place);
        }

        drop(replay);
        while pending.load_piece(journal)? {}
        Ok(pending)
    }

    /// Whether the journal has pieces that are needed later.
    pub(crate) fn has_pieces(&self) -> bool {
        !self.pieces.is_empty()
    }

    /// Whether a snapshot has pieces, and is not complete.
    pub(crate) fn is_in_snapshot(&self) -> bool {
        self.pieces.back().is_some_and(|piece| piece.snapshot == self.adopted)
    }

    /// Whether there are pieces that have taken effect, and are not in `keys` yet.
    fn has_adopted_pieces(&self) -> bool {
        self.pieces.front().is_some_and(|piece| piece.snapshot < self.adopted)
    }

    /// Whether any key can be written to the database now.
    pub(crate) fn has_keys(&self) -> bool {
        !self.keys.is_empty() || self.has_adopted_pieces()
    }

    /// Approximate bytes by which the database will grow at most.
    pub(crate) fn bytes(&self) -> u64 {
        self.keys.bytes + self.pieces.iter().map(|piece| piece.bytes).sum::<u64>()
    }

    /// Discards the pieces of a snapshot that is not complete.
    pub(crate) fn abandon_snapshot(&mut self) {
        self.pieces.retain(|piece| piece.snapshot < self.adopted);
    }

    /// Adds the entries of one journal record to the changes that the database lacks. `record` is
    /// its place in the journal.
    ///
    /// A snapshot, the copy of another replica's keys, is spread over many `Piece` entries. They
    /// take effect only once `Adopt` follows.
    pub(crate) fn add(&mut self, entries: Vec<Entry>, record: Span) {
        for (index, entry) in entries.into_iter().enumerate() {
            let bookkeeping = &mut self.bookkeeping;
            match entry {
                Entry::Named(name) => bookkeeping.name = Some(name),
                Entry::Write { dot, lamport } => {
                    bookkeeping.context.add(&dot);
                    bookkeeping.lamport = bookkeeping.lamport.max(lamport);
                }
                Entry::Seal(seal) => {
                    bookkeeping.context.add(&seal.dot);
                    bookkeeping.lamport = bookkeeping.lamport.max(seal.lamport);
                    bookkeeping.seals.push(seal);
                }
                Entry::Seen(seen, lamport) => {
                    bookkeeping.context.merge(&seen);
                    bookkeeping.lamport = bookkeeping.lamport.max(lamport);
                }
                Entry::CutBack(last) => {
                    bookkeeping.cut_back.push(last.replica.clone());
                    bookkeeping.context.set_all(vec![last]);
                }

                // Format 4 has written keys without deadlines.
                Entry::Undated { key, versions, ttls } => {
                    let lifetimes = ttls.into_iter().map(|ttl| Lifetime { ttl, deadline: None });
                    self.set(KeyEntry { key, versions, lifetimes: lifetimes.collect() });
                }
                Entry::Key(key) => self.set(key),

                // An empty piece discards the incomplete snapshot.
                Entry::Piece(keys) if keys.is_empty() => self.abandon_snapshot(),
                // Only the place of a piece is kept, because all pieces of a snapshot together are
                // as large as the store. `load_piece` reads it again.
                Entry::Piece(keys) => {
                    let written = keys.iter().filter(|entry| !entry.versions.is_empty());
                    let bytes = written.map(|entry| bytes_of(&entry.key, &entry.versions)).sum();
                    self.pieces.push_back(Piece { record, index, bytes, snapshot: self.adopted });
                }
                // The snapshot is complete, so its pieces take effect.
                Entry::Adopt => self.adopted += 1,
            }
        }
    }

    /// Records the change of a key, and protects it from the adopted pieces that are loaded later.
    fn set(&mut self, entry: KeyEntry) {
        if self.has_adopted_pieces() {
            self.newer.insert(entry.key.clone(), self.adopted);
        }
        self.keys.set(entry);
    }

    /// Reads the next part of a complete snapshot from the journal, and adds its keys to those that
    /// wait for the database. Returns false if there is no such part.
    ///
    /// A snapshot is as large as the store, so its [pieces](Entry::Piece) are loaded one at a time.
    ///
    /// # Errors
    ///
    /// If its record cannot be read.
    pub(crate) fn load_piece(&mut self, journal: &mut Journal) -> io::Result<bool> {
        if !self.has_adopted_pieces() {
            return Ok(false);
        }
        let Some(piece) = self.pieces.pop_front() else { return Ok(false) };

        let entries = decode(&journal.read_at(piece.record)?)?;
        let Some(Entry::Piece(keys)) = entries.into_iter().nth(piece.index) else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a record has changed"));
        };

        // A key that was changed after this snapshot took effect keeps that newer change. `newer`
        // has the number of snapshots that were adopted at the time of the change.
        for entry in keys {
            let has_changed_since =
                self.newer.get(&entry.key).is_some_and(|adopted| *adopted > piece.snapshot);
            if !has_changed_since {
                self.keys.set(entry);
            }
        }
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
