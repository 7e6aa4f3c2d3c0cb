//! Version vectors: which writes exist, and which of them a replica or a client has seen.
//!
//! Each replica numbers its writes 1, 2, 3 and so on. A replica and a number make a [dot](Dot). A
//! [`VersionVector`] has for each replica the number of its writes that were seen. One number is
//! enough, because a replica receives the writes of each other replica in order. A client may also
//! have seen [single writes](Seen::extra) out of sequence.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::replica_name::{self, Name, Replica};

/// A *dot* identifies one write, by its replica and its sequence number at that replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The replica that made the write.
    #[serde(with = "replica_name")]
    pub replica: Replica,
    /// The write's sequence number at its replica, starting at 1.
    pub count: u64,
}

/// The number of writes seen from each replica.
///
/// The entries are sorted by name. A replica without an entry has a count of 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "Vec<(Name, u64)>", from = "Vec<(Name, u64)>")]
pub struct VersionVector(Vec<(Replica, u64)>);

impl From<VersionVector> for Vec<(Name, u64)> {
    fn from(clock: VersionVector) -> Self {
        clock.0.into_iter().map(|(replica, count)| (Name(replica), count)).collect()
    }
}

impl From<Vec<(Name, u64)>> for VersionVector {
    fn from(entries: Vec<(Name, u64)>) -> Self {
        Self(entries.into_iter().map(|(Name(replica), count)| (replica, count)).collect())
    }
}

impl VersionVector {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of writes seen from this replica, or 0 if it has no entry.
    pub fn get(&self, replica: &str) -> u64 {
        self.index_of(replica).map_or(0, |index| self.count_at(index))
    }

    /// The count of the entry that [`Self::index_of`] has found.
    fn count_at(&self, index: usize) -> u64 {
        let (_, count) = self.0[index];
        count
    }

    fn set_count_at(&mut self, index: usize, count: u64) {
        let (_, stored) = &mut self.0[index];
        *stored = count;
    }

    /// The index of a replica's entry, or else the index at which to insert it.
    fn index_of(&self, replica: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(name, _)| name.as_ref().cmp(replica))
    }

    pub fn contains(&self, dot: &Dot) -> bool {
        dot.count <= self.get(&dot.replica)
    }

    /// Adds the first `count` writes of a replica.
    pub fn raise(&mut self, replica: &Replica, count: u64) {
        if count == 0 {
            return;
        }

        match self.index_of(replica) {
            Ok(index) => self.set_count_at(index, self.count_at(index).max(count)),
            Err(index) => {
                // Grow by exactly one entry. Every version holds a version vector, and doubling
                // would waste up to half of that memory.
                self.0.reserve_exact(1);
                self.0.insert(index, (replica.clone(), count));
            }
        }
    }

    pub(crate) fn retain(&mut self, mut is_kept: impl FnMut(&str, u64) -> bool) {
        self.0.retain(|(replica, count)| is_kept(replica, *count));
    }

    /// Returns a copy without this replica's entry.
    #[must_use]
    pub fn without(&self, replica: &str) -> Self {
        Self(self.0.iter().filter(|(name, _)| **name != *replica).cloned().collect())
    }

    /// Interns `replica`: reuses this vector's allocation of the same name, if any. Every write
    /// carries replica names, and separate copies would take more memory than the values.
    pub(crate) fn intern(&self, replica: &mut Replica) {
        if let Ok(index) = self.index_of(replica) {
            let (name, _) = &self.0[index];
            *replica = name.clone();
        }
    }

    /// Interns every replica name in `clock` against this vector.
    pub(crate) fn intern_all(&self, clock: &mut VersionVector) {
        for (replica, _) in &mut clock.0 {
            self.intern(replica);
        }
    }

    /// Adds a write, and all earlier writes of the same replica.
    pub fn add(&mut self, dot: &Dot) {
        self.raise(&dot.replica, dot.count);
    }

    /// Adds everything that the other version vector has seen.
    pub fn merge(&mut self, other: &VersionVector) {
        let higher: Vec<(Replica, u64)> = self
            .zip_counts(other)
            .filter(|(_, other_count, own_count)| other_count > own_count)
            .map(|(replica, other_count, _)| (replica.clone(), other_count))
            .collect();

        for (replica, count) in &higher {
            self.raise(replica, *count);
        }
    }

    /// This version vector with further entries. Their replicas must not be in it yet.
    pub(crate) fn with_entries(&self, others: impl Iterator<Item = (Replica, u64)>) -> Self {
        let mut all: Vec<(Replica, u64)> = self.0.iter().cloned().chain(others).collect();
        all.sort();
        Self(all)
    }

    /// Yields `(replica, count in other, count in self)` for each entry of `other`. Both vectors
    /// are sorted by name, so each search continues where the last one has ended.
    pub(crate) fn zip_counts<'a>(
        &'a self,
        other: &'a VersionVector,
    ) -> impl Iterator<Item = (&'a Replica, u64, u64)> {
        let mut unread = &self.0[..];
        other.0.iter().map(move |(replica, other_count)| {
            // Both vectors often have the same entries, so the next own entry is tried first.
            // Otherwise a binary search skips ahead, so that a short vector costs little against a
            // long one.
            if unread.first().is_some_and(|(name, _)| !is_same(name, replica)) {
                let skipped = unread.partition_point(|(name, _)| name < replica);
                unread = &unread[skipped..];
            }

            let own_count = match unread.split_first() {
                Some(((name, count), rest)) if is_same(name, replica) => {
                    unread = rest;
                    *count
                }
                _ => 0,
            };
            (replica, *other_count, own_count)
        })
    }

    /// Sets the counts of replicas, also to lower ones. 0 removes an entry.
    pub(crate) fn set_all(&mut self, counts: Vec<Dot>) {
        let mut new = Vec::new();
        for Dot { replica, count } in counts {
            match self.index_of(&replica) {
                Ok(index) => self.set_count_at(index, count),
                Err(_) => new.push((replica, count)),
            }
        }

        // The new entries are sorted in together. If `counts` names a new replica twice, one entry
        // stays.
        if !new.is_empty() {
            *self = self.with_entries(new.into_iter());
            self.0.dedup_by(|(one, _), (other, _)| one == other);
        }

        self.0.retain(|(_, count)| *count > 0);
    }

    /// Removes the entry of a replica if its count is at most `count`.
    pub(crate) fn remove_up_to(&mut self, replica: &str, count: u64) {
        if let Ok(index) = self.index_of(replica)
            && self.count_at(index) <= count
        {
            self.0.remove(index);
        }
    }

    /// Whether this version vector has seen everything that the other one has.
    pub fn covers(&self, other: &VersionVector) -> bool {
        self.zip_counts(other).all(|(_, other_count, own_count)| own_count >= other_count)
    }

    /// Replicas and counts, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Replica, u64)> {
        self.0.iter().map(|(replica, count)| (replica, *count))
    }

    /// Total number of writes.
    pub fn total(&self) -> u64 {
        self.0.iter().map(|(_, count)| *count).fold(0, u64::saturating_add)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this vector is well-formed and within limits. Check every received vector.
    pub fn is_sane(&self) -> bool {
        let is_sorted = self.0.is_sorted_by(|(one, _), (next, _)| one < next);
        is_sorted
            && self.iter().all(|(name, count)| is_sane_entry(name, count))
            && self.size() <= MAX_CLOCK
    }

    /// An upper bound on the vector's size in bytes, on the wire and in memory.
    pub fn size(&self) -> usize {
        self.0.iter().map(|(name, _)| name.len() + ENTRY_OVERHEAD).sum()
    }

    /// Whether there is room for an entry for this replica. There is always room for an existing
    /// entry. A message that carried a version vector larger than `MAX_CLOCK` would not fit in a
    /// frame.
    pub fn has_room_for(&self, replica: &str) -> bool {
        is_sane_name(replica) && self.fits_entry(replica, MAX_CLOCK)
    }

    /// Whether replica `me`, which has seen this version vector, may write. Its first write adds an
    /// entry to every version vector. If other replicas had no room for that entry, the write would
    /// be acknowledged and then lost.
    pub(crate) fn has_room_to_begin(&self, me: &str) -> bool {
        self.fits_entry(me, MAX_CLOCK_TO_BEGIN)
    }

    /// Whether this replica has an entry, or a new one would keep the size within `limit` bytes.
    fn fits_entry(&self, replica: &str, limit: usize) -> bool {
        let has_entry = self.get(replica) > 0;
        has_entry || self.size() + replica.len() + ENTRY_OVERHEAD <= limit
    }
}

impl FromIterator<(Replica, u64)> for VersionVector {
    fn from_iter<T: IntoIterator<Item = (Replica, u64)>>(entries: T) -> Self {
        let mut clock = Self::new();
        for (replica, count) in entries {
            clock.raise(&replica, count);
        }
        clock
    }
}

/// The writes that a client has seen: a version vector, plus single writes beyond it.
///
/// Two clients can write at the same replica without seeing each other's writes. Each has then seen
/// its own write but not the other's, which a count alone cannot express.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Seen {
    /// The writes seen in order.
    pub clock: VersionVector,
    /// *Single writes* beyond the version vector, such as write 7 after writes 1 to 3. In long
    /// metadata they are ordered by last use, and an entry of `clock` may be repeated here to give
    /// it a place in that order.
    pub extra: Vec<Dot>,
    /// The *floor*: additional writes that a replica must have before it can serve this client. For
    /// example, a client that found a key deleted must not read from a replica that is missing the
    /// delete. The client was not shown these writes, so its own writes do not replace them.
    #[serde(default)]
    pub floor: VersionVector,
    /// Only a client's metadata has a note. The past of a write has none, so it is neither sent nor
    /// stored.
    #[serde(skip)]
    pub(crate) note: Option<Box<Note>>,
}

/// A *note*: the record that a client has seen all versions of a key, or of all keys with a prefix,
/// that are within the floor of its metadata. It stands for versions that are too many to list. It
/// is the start of a hash over the key or prefix, and the floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Note(pub [u8; 16]);

/// Greatest count in metadata. Some JSON readers cannot represent larger integers exactly (RFC
/// 8259, section 6), so their clients could not send them back. At a million writes a second this
/// lasts for 285 years.
pub(crate) const MAX_COUNT: u64 = (1 << 53) - 1;
/// Maximum number of single writes (`Seen::extra`) in a write's past. Every replica stores them.
pub(crate) const MAX_EXTRA: usize = 64;
/// Maximum number of single writes (`Seen::extra`) in a client's metadata. It fits one batch of
/// writes or one page of keys.
pub(crate) const MAX_SHOWN: usize = 1_024;
/// Longest name of a replica in bytes: an address and an incarnation, with room for the names that
/// other implementations use.
const MAX_NAME: usize = 128;
/// Maximum size of a version vector in bytes, by [`VersionVector::size`]. It has room for ten
/// thousand incarnations of replicas that wrote. A version vector has to fit a frame together with
/// the longest value.
pub(crate) const MAX_CLOCK: usize = 512 << 10;
/// A replica may make its first write only while its version vector is within this many bytes. That
/// write adds an entry to every vector. The headroom up to `MAX_CLOCK` is for new writers across a
/// network partition, since both sides' entries must fit after it heals.
const MAX_CLOCK_TO_BEGIN: usize = MAX_CLOCK - MAX_CLOCK / 4;
/// Bytes that an entry of a version vector takes in addition to its name.
const ENTRY_OVERHEAD: usize = 16;
/// Separates the replica name from the number of a single write, as in `NAME#7`.
const SINGLE_SIGN: char = '#';
/// Marks a run of single writes, as in `NAME#7-9`.
const RANGE_SIGN: char = '-';
/// Follows the name of a replica in [`Seen::floor`].
pub(crate) const FLOOR_SIGN: char = '^';

/// Why a client's metadata was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// The metadata is not a JSON object.
    #[error("causal-metadata has to be a JSON object or null")]
    NoObject,
    /// A count is not an integer, is too large, or contradicts its key, as in `"NAME#7": 8`.
    #[error("causal-metadata of {0:?} is no count")]
    NoCount(String),
    /// The metadata has more single writes than any client is ever given.
    #[error("causal-metadata has more than {MAX_SHOWN} single writes")]
    TooMany,
    /// A key in the object is not a replica name.
    #[error("causal-metadata names an unknown replica {0:?}")]
    UnknownReplica(String),
}

/// Whether `name` has the form of a replica name, known or not. Replicas of this program are named
/// by an address and an incarnation. Those of other programs are often named by an address alone.
pub(crate) fn is_name(name: &str) -> bool {
    replica_name::is_usual(name)
        || replica_name::is_seal_name(name)
        || name.parse::<SocketAddr>().is_ok()
}

/// Whether two names are equal. Interned names share their memory, so the pointers are compared
/// first.
fn is_same(one: &Replica, other: &Replica) -> bool {
    Arc::ptr_eq(one, other) || one == other
}

/// Whether a dot or a version vector may have this name and count.
fn is_sane_entry(name: &str, count: u64) -> bool {
    is_sane_name(name) && (1..=MAX_COUNT).contains(&count)
}

/// Whether a name has a valid length, and cannot be confused with another key in a client's
/// metadata.
fn is_sane_name(name: &str) -> bool {
    if name.is_empty() || name.len() > MAX_NAME {
        return false;
    }

    // These characters are separators in client metadata. Two single-character searches are much
    // faster than one search for both, and each version vector has many names.
    !name.contains(SINGLE_SIGN) && !name.contains(FLOOR_SIGN)
}

impl Dot {
    /// Whether the name and count are valid. Check every received dot.
    pub fn is_sane(&self) -> bool {
        is_sane_entry(&self.replica, self.count)
    }

    /// Whether `next` is the write that this replica has made directly after this one.
    fn is_followed_by(&self, next: &Dot) -> bool {
        self.replica == next.replica && self.count.checked_add(1) == Some(next.count)
    }
}

impl Seen {
    /// Creates the metadata of a client that has seen exactly the writes in this version vector.
    pub fn of(clock: VersionVector) -> Self {
        Self { clock, ..Self::default() }
    }

    pub fn contains(&self, dot: &Dot) -> bool {
        self.clock.contains(dot) || self.extra.contains(dot)
    }

    /// Whether this metadata is well-formed and within limits. Check all received metadata.
    pub fn is_sane(&self) -> bool {
        self.clock.is_sane()
            && self.floor.is_sane()
            && self.extra.len() <= MAX_EXTRA
            && self.extra.iter().all(Dot::is_sane)
    }

    /// Whether a replica with this context has everything that the client has seen.
    pub fn is_within(&self, context: &VersionVector) -> bool {
        context.covers(&self.clock)
            && context.covers(&self.floor)
            && self.extra.iter().all(|single| context.contains(single))
    }

    /// Upper bound on the size of this metadata in bytes.
    pub(crate) fn size(&self) -> usize {
        let extra = self.extra.iter().map(|single| single.replica.len() + ENTRY_OVERHEAD);
        self.clock.size() + self.floor.size() + extra.sum::<usize>()
    }

    /// Interns all replica names against `names`.
    pub(crate) fn intern(&mut self, names: &VersionVector) {
        names.intern_all(&mut self.clock);
        names.intern_all(&mut self.floor);
        for single in &mut self.extra {
            names.intern(&mut single.replica);
        }
    }

    /// Folds contiguous single writes into `clock`: count 3 plus dot 4 becomes count 4. Then drops
    /// the entries of the floor that the version vector covers, and the note, which names that
    /// floor.
    pub(crate) fn normalize(&mut self) {
        self.note = None;
        self.extra.sort();
        self.extra.dedup();
        self.absorb(|clock, single| clock.get(&single.replica) + 1 >= single.count);
    }

    /// Moves the single writes that `should_absorb` selects into the version vector, the lowest
    /// first. All earlier writes of their replica then count as seen, too.
    pub(crate) fn absorb(&mut self, should_absorb: impl Fn(&VersionVector, &Dot) -> bool) {
        let Self { clock, extra, floor, .. } = self;
        extra.retain(|single| {
            let is_absorbed = should_absorb(clock, single);
            if is_absorbed {
                clock.add(single);
            }
            !is_absorbed
        });

        // An entry of the floor that the version vector covers requires nothing further of a
        // replica.
        floor.0.retain(|(replica, count)| clock.get(replica) < *count);
    }

    /// The smallest version vector that covers `clock`, `extra` and `floor`. A replica must have
    /// seen it to serve this client.
    pub fn bound(&self) -> VersionVector {
        let mut clock = self.clock.clone();
        clock.merge(&self.floor);
        for single in &self.extra {
            clock.add(single);
        }
        clock
    }

    /// Returns the metadata as it is sent to a client: a JSON object with three kinds of entry.
    ///
    /// - `"NAME": 3` is an entry of `clock`: the client has seen writes 1 to 3 of that replica.
    /// - `"NAME#7": 7` is a single write, and `"NAME#7-9": 9` a run of consecutive ones.
    /// - `"NAME^": 12` is an entry of `floor`: a replica needs these writes to serve the client.
    pub fn to_json(&self) -> serde_json::Value {
        let mut object = serde_json::Map::new();
        for (replica, count) in self.clock.iter() {
            object.insert(replica.to_string(), count.into());
        }

        for run in self.extra.chunk_by(Dot::is_followed_by) {
            let [Dot { replica, count: first }, ..] = run else { continue };
            let last = run.last().map_or(*first, |dot| dot.count);
            let key = if last > *first {
                format!("{replica}{SINGLE_SIGN}{first}{RANGE_SIGN}{last}")
            } else {
                format!("{replica}{SINGLE_SIGN}{first}")
            };
            object.insert(key, last.into());
        }

        for (replica, count) in self.floor.iter() {
            object.insert(format!("{replica}{FLOOR_SIGN}"), count.into());
        }

        serde_json::Value::Object(object)
    }

    /// Parses metadata that a client has sent back, in the format of [`Seen::to_json`]. Returns
    /// `None` if it is null.
    ///
    /// # Errors
    ///
    /// Fails if it is not an object of counts, or if `is_replica` returns false for one of its
    /// names.
    pub fn from_json(
        json: &serde_json::Value,
        is_replica: impl Fn(&str) -> bool,
    ) -> Result<Option<Self>, MetadataError> {
        let object = match json {
            serde_json::Value::Null => return Ok(None),
            serde_json::Value::Object(object) => object,
            _ => return Err(MetadataError::NoObject),
        };

        let mut seen = Self::default();
        for (key, count) in object {
            let Some(count) = count.as_u64().filter(|count| *count <= MAX_COUNT) else {
                return Err(MetadataError::NoCount(key.clone()));
            };

            let (replica, kind) = split_key(key);
            if !is_replica(replica) {
                return Err(MetadataError::UnknownReplica(key.clone()));
            }

            match kind {
                EntryKind::Clock => seen.clock.raise(&replica.into(), count),
                EntryKind::Floor => seen.floor.raise(&replica.into(), count),
                EntryKind::Singles { run } => {
                    let Some(first) = first_of_run(run, count) else {
                        return Err(MetadataError::NoCount(key.clone()));
                    };
                    seen.add_singles(replica, first, count)?;
                }
            }
        }

        // A client may send the entries in any order, and they may overlap.
        seen.normalize();
        Ok(Some(seen))
    }

    /// Adds the single writes `first` to `last` of a replica, from a client's metadata. A short key
    /// can name a huge run, so the limit is checked before any dot is made.
    fn add_singles(&mut self, replica: &str, first: u64, last: u64) -> Result<(), MetadataError> {
        let room = (MAX_SHOWN - self.extra.len()) as u64;
        if last - first >= room {
            return Err(MetadataError::TooMany);
        }

        let replica: Replica = replica.into();
        self.extra.extend((first..=last).map(|count| Dot { replica: replica.clone(), count }));
        Ok(())
    }
}

/// The part of [`Seen`] to which an entry of a client's metadata belongs.
enum EntryKind<'a> {
    /// The key is `NAME`.
    Clock,
    /// The key is `NAME^`.
    Floor,
    /// The key is `NAME#7` or `NAME#7-9`, and `run` is its text after the `#`.
    Singles { run: &'a str },
}

/// Splits a key of a client's metadata into the name of its replica, and the kind of its entry.
fn split_key(key: &str) -> (&str, EntryKind<'_>) {
    if let Some(replica) = key.strip_suffix(FLOOR_SIGN) {
        (replica, EntryKind::Floor)
    } else if let Some((replica, run)) = key.rsplit_once(SINGLE_SIGN) {
        (replica, EntryKind::Singles { run })
    } else {
        (key, EntryKind::Clock)
    }
}

/// The first number of a run of single writes, such as `7` or `7-9`. None if the run is malformed,
/// or does not end with `count`, the value of its entry.
fn first_of_run(run: &str, count: u64) -> Option<u64> {
    let (first, last) = run.split_once(RANGE_SIGN).unwrap_or((run, run));
    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;

    let is_valid = last == count && (1..=last).contains(&first);
    is_valid.then_some(first)
}

impl fmt::Display for VersionVector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let map: BTreeMap<&str, u64> = self.iter().map(|(name, count)| (&**name, count)).collect();
        write!(f, "{map:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn dot(replica: &str, count: u64) -> Dot {
        Dot { replica: replica.into(), count }
    }

    #[test]
    fn a_version_vector_contains_an_added_dot_and_all_earlier_ones() {
        let mut clock = VersionVector::new();
        clock.add(&dot("b", 3));
        clock.add(&dot("a", 1));
        clock.add(&dot("b", 2));
        assert!(clock.contains(&dot("b", 3)) && clock.contains(&dot("b", 1)));
        assert!(!clock.contains(&dot("b", 4)) && !clock.contains(&dot("c", 1)));
        let mut other = VersionVector::new();
        other.add(&dot("c", 1));
        assert!(!clock.covers(&other));
        clock.merge(&other);
        assert!(clock.covers(&other) && clock.is_sane());
        assert_eq!(clock.to_string(), r#"{"a": 1, "b": 3, "c": 1}"#);
    }

    #[test]
    fn metadata_round_trips() {
        let mut seen = Seen::default();
        seen.clock.add(&dot("127.0.0.1:6000@7", 2));
        seen.extra.push(dot("127.0.0.1:6000@7", 5));
        let json = seen.to_json();
        assert_eq!(json, json!({"127.0.0.1:6000@7": 2, "127.0.0.1:6000@7#5": 5}));
        assert_eq!(Seen::from_json(&json, |_| true), Ok(Some(seen.clone())));
        assert!(seen.contains(&dot("127.0.0.1:6000@7", 5)));
        assert!(!seen.contains(&dot("127.0.0.1:6000@7", 4)));
        assert_eq!(seen.bound().get("127.0.0.1:6000@7"), 5);
        let floor = [("127.0.0.1:6000@7".into(), 9), ("127.0.0.1:6001@7".into(), 1)];
        seen.floor = floor.into_iter().collect();
        let json = seen.to_json();
        assert_eq!(json["127.0.0.1:6000@7^"], 9);
        assert_eq!(Seen::from_json(&json, |name| !name.ends_with('^')), Ok(Some(seen.clone())));
        assert_eq!(seen.bound().get("127.0.0.1:6000@7"), 9);
        assert!(!seen.contains(&dot("127.0.0.1:6000@7", 9)), "it was not shown");
        seen.extra.push(dot("127.0.0.1:6001@7", 1));
        seen.normalize();
        assert_eq!(seen.floor.get("127.0.0.1:6001@7"), 0, "what was shown is above it");
        assert_eq!(Seen::from_json(&json!(null), |_| true), Ok(None));
    }

    #[test]
    fn replica_names_cannot_collide_with_metadata_keys() {
        for (name, is_sane) in
            [("a", true), ("a^", false), ("a#1", false), ("127.0.0.1:1@5^", false)]
        {
            assert_eq!(dot(name, 1).is_sane(), is_sane, "{name}");
            assert_eq!(VersionVector::new().has_room_for(name), is_sane, "{name}");
        }
    }

    #[test]
    fn invalid_metadata_is_refused() {
        for json in [json!(1), json!([1]), json!("x"), json!({"a": -1}), json!({"a": 1.5})] {
            assert!(Seen::from_json(&json, |_| true).is_err(), "{json}");
        }
        for json in [json!({"a": 1_u64 << 53}), json!({"a": u64::MAX})] {
            assert!(Seen::from_json(&json, |_| true).is_err(), "{json}");
        }
        for json in [json!({"a": "1"}), json!({"a": 1e30}), json!({"a#1": 2}), json!({"a#x": 2})] {
            assert!(Seen::from_json(&json, |_| true).is_err(), "{json}");
        }
        assert_eq!(
            Seen::from_json(&json!({"nobody": 1}), |name| name == "a"),
            Err(MetadataError::UnknownReplica("nobody".to_owned()))
        );
    }
}
