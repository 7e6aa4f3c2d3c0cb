//! Writes, and the versions that they create.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::value::Value;
use crate::proto::base::replica_name;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, MAX_COUNT, Seen, VersionVector};

/// Maximum number of entries that a write lists of its client's past. That is ten writers, and the
/// entries of their ended runs and seals.
pub(super) const MAX_WRITERS: usize = 16;
/// Approximate bytes that a write takes in addition to its value and key.
const OVERHEAD: usize = 160;
/// Approximate bytes that a key takes in addition to its characters and versions: its place in the
/// map, and the vector of its versions.
const KEY_OVERHEAD: usize = 64;
/// Maximum number of ended incarnations in one seal (clock compaction write), which must fit a
/// frame.
pub(super) const MAX_ENDED: usize = 4_096;

/// A value with its metadata.
///
/// A key has several versions if their writers had not seen each other's writes. These versions are
/// *siblings*, and remain until a client that has seen them replaces them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The write that created this version.
    pub dot: Dot,
    /// The writes that the writer had seen. The count for `dot.replica` is in `own` instead, but
    /// that replica's single writes stay in `past.extra`.
    pub past: Seen,
    /// The writer had seen writes `1..=own` of `dot.replica`.
    pub own: u64,
    /// Lamport time of the write.
    pub lamport: u64,
    /// The time of the write, according to its replica's clock.
    pub at: Time,
    pub value: Value,
}

impl Version {
    /// Interns all replica names against `names`.
    pub(super) fn intern(&mut self, names: &VersionVector) {
        names.intern(&mut self.dot.replica);
        self.past.intern(names);
    }

    /// Upper bound on its bytes.
    pub(crate) fn size(&self) -> usize {
        OVERHEAD + self.past.size() + self.value.text().len()
    }

    /// Returns a version vector of this write and everything that its writer had seen. It is
    /// displayed as the vector clock.
    pub fn clock(&self) -> VersionVector {
        // Old data may have a floor that is no longer kept, and all replicas have to show the same.
        let mut clock = kept_past(&self.past, self.own).bound();
        clock.add(&self.dot);
        clock
    }

    /// Adds this version and its causal past to a client's metadata. The caller must normalize
    /// `seen` afterwards.
    pub(super) fn add_to_seen(&self, seen: &mut Seen) {
        seen.clock.merge(&self.past.clock);
        seen.clock.raise(&self.dot.replica, self.own);
        seen.extra.extend(self.past.extra.iter().chain([&self.dot]).cloned());
    }
}

/// Whether a version keeps the floor of its write. The version's dot stands for that floor anyway.
/// So the floor is kept only if the writer's past has a version vector, which is shown as the
/// vector clock, and only if the floor is short.
fn keeps_floor(past: &Seen, own: u64) -> bool {
    let shows_clock = own > 0 || !past.clock.is_empty();
    shows_clock && past.floor.len() <= MAX_WRITERS
}

/// The part of a write's past that its version keeps.
fn kept_past(past: &Seen, own: u64) -> Seen {
    if keeps_floor(past, own) {
        past.clone()
    } else {
        Seen { clock: past.clock.clone(), extra: past.extra.clone(), ..Seen::default() }
    }
}

/// Bytes of a key without versions.
pub(super) fn key_size(key: &str) -> usize {
    KEY_OVERHEAD + key.len()
}

/// Bytes of a key with these versions.
pub(crate) fn size_of(key: &str, versions: &[Version]) -> usize {
    key_size(key) + versions.iter().map(Version::size).sum::<usize>()
}

/// Bytes by which the store grows if a key with these `versions` gets `values` from a backup. With
/// `adds` the versions stay. A restored value has no causal past.
#[cfg(feature = "http")]
pub(crate) fn growth_by_restore(
    key: &str,
    versions: &[Version],
    values: &[Value],
    adds: bool,
) -> i64 {
    let before = if versions.is_empty() { 0 } else { size_of(key, versions) };
    let kept = size_of(key, if adds { versions } else { &[] });
    let overhead = OVERHEAD + Seen::default().size();
    let added: usize = values.iter().map(|value| overhead + value.text().len()).sum();
    (kept + added) as i64 - before as i64
}

/// Copies versions for a client or another replica, with the time that is left at `now`.
pub(super) fn exported(versions: &[Version], now: Time) -> Vec<Version> {
    let mut versions = versions.to_vec();
    for version in &mut versions {
        version.value.export(now);
    }
    versions
}

/// A write, a delete or a seal ([`super::seal`]), as it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Write {
    pub dot: Dot,
    /// The writes that the writer had seen. The count for `dot.replica` is in `own` instead, but
    /// that replica's single writes stay in `past.extra`.
    pub past: Seen,
    /// The writer had seen writes `1..=own` of `dot.replica`.
    pub own: u64,
    /// Lamport time of the write.
    pub lamport: u64,
    /// Time of the write by the clock of its replica.
    pub at: Time,
    pub key: Arc<str>,
    /// Versions of the key that it replaces. In a seal, the last writes of the incarnations that it
    /// ends.
    pub replaces: Vec<Dot>,
    /// The new value. None in a delete or a seal.
    pub value: Option<Value>,
    /// Whether the next write of its replica belongs to the same batch. Other replicas then apply
    /// both in one step. Only the numbered form of a message carries it.
    #[serde(skip)]
    pub more: bool,
}

impl Write {
    /// The version that it creates. None for a delete or a seal.
    pub fn version(&self) -> Option<Version> {
        self.value.as_ref().map(|value| Version {
            dot: self.dot.clone(),
            past: kept_past(&self.past, self.own),
            own: self.own,
            lamport: self.lamport,
            at: self.at,
            value: value.clone(),
        })
    }

    /// Approximate size in bytes of the version that this write creates.
    pub(super) fn version_size(&self) -> usize {
        let Some(value) = &self.value else { return 0 };
        let left_out = if keeps_floor(&self.past, self.own) { 0 } else { self.past.floor.size() };
        OVERHEAD + self.past.size() - left_out + value.text().len()
    }

    pub(super) fn size(&self) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.text().len());
        let replaces: usize = self.replaces.iter().map(|dot| 24 + dot.replica.len()).sum();
        OVERHEAD + self.key.len() + value + self.past.size() + replaces
    }

    pub fn is_seal(&self) -> bool {
        replica_name::is_seal_name(&self.dot.replica)
    }

    /// Whether it may change a key, which neither a seal nor a barrier does (`heads`).
    pub(super) fn has_key(&self) -> bool {
        let Self { past, own, replaces, value, .. } = self;
        let has_seen_any =
            *own > 0 || !(replaces.is_empty() && past.clock.is_empty() && past.extra.is_empty());
        !self.is_seal() && (value.is_some() || has_seen_any)
    }

    /// Whether the writer had seen `dot`. `in_past` tests whether `past.clock` includes a dot, even
    /// if clock compaction removed its entry.
    ///
    /// A write removes all versions of its key that its writer had seen. That can be more than
    /// `replaces` lists. A version already deleted at the writer's replica may still exist here, if
    /// the write overtook the delete.
    pub(super) fn had_seen(&self, in_past: impl Fn(&Dot) -> bool, dot: &Dot) -> bool {
        let is_own_earlier = dot.replica == self.dot.replica && dot.count <= self.own;
        is_own_earlier || in_past(dot) || self.past.extra.contains(dot)
    }

    /// Whether the write's metadata is well-formed and within limits.
    pub(super) fn is_sane(&self) -> bool {
        let Self { dot, past, own, lamport, .. } = self;

        // Of its own replica, a write can have seen only earlier writes. Their count belongs in
        // `own`, and in no version vector.
        let is_earlier = |single: &Dot| single.replica != dot.replica || single.count < dot.count;
        let follows_own_writes = past.clock.get(&dot.replica) == 0
            && past.floor.get(&dot.replica) == 0
            && past.extra.iter().all(is_earlier)
            && *own < dot.count;

        dot.is_sane()
            && past.is_sane()
            && follows_own_writes
            && *lamport <= MAX_COUNT
            && (!self.is_seal() || is_sane_seal(self))
    }
}

/// Whether a seal is well-formed and within limits. A seal has no key and no value, and its past
/// has only other seals. `replaces` has the last write of each ended incarnation, in the order of
/// their names.
pub(super) fn is_sane_seal(write: &Write) -> bool {
    let Write { dot, past, own, key, replaces, value, more, .. } = write;
    replica_name::is_seal_name(&dot.replica)
        && value.is_none()
        && key.is_empty()
        && !more
        && own + 1 == dot.count
        && past.extra.is_empty()
        && past.floor.is_empty()
        && past.clock.iter().all(|(name, _)| replica_name::is_seal_name(name))
        && (1..=MAX_ENDED).contains(&replaces.len())
        && replaces.iter().all(|last| last.is_sane() && replica_name::is_usual(&last.replica))
        && replaces.windows(2).all(|pair| pair[0].replica < pair[1].replica)
}

/// Sorts versions by descending Lamport time, then dot. The first is the default to display.
pub(super) fn sort_versions(versions: &mut [Version]) {
    versions.sort_by(|one, other| {
        let by_time = other.lamport.cmp(&one.lamport);
        by_time.then_with(|| other.dot.cmp(&one.dot))
    });
}

/// A single write or delete.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Edit {
    pub key: Arc<str>,
    /// The new value. `None` deletes the key.
    pub value: Option<Value>,
}

/// The result of a single write or delete.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Edited {
    /// The write created the key.
    Created(Dot),
    /// The write updated an existing key.
    Replaced(Dot),
    /// The key was deleted.
    Deleted(Dot),
    /// The key to delete did not exist.
    Absent,
}

impl Edited {
    /// Returns the write that was applied, if any.
    pub fn dot(&self) -> Option<&Dot> {
        match self {
            Self::Created(dot) | Self::Replaced(dot) | Self::Deleted(dot) => Some(dot),
            Self::Absent => None,
        }
    }
}
