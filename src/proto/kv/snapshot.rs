//! Snapshots: state transfer to a replica that is too far behind for the write log.
//!
//! A replica that requests a snapshot sends its context. It gets the versions beyond that context.
//! For versions that it has already seen, it gets only the dots that are still live, as runs of
//! numbers. That is all that the merge needs.
//!
//! A snapshot is the state of one moment, and is merged as a whole (`merge`), so nothing is ever
//! shown without its causal past. It is sent part by part (`transfers`).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::store::{MAX_KEY, StoreState};
use super::write::{Version, Write};
use crate::proto::base::replica_name::Replica;
use crate::proto::base::runs;
use crate::proto::base::version_vector::{MAX_COUNT, VersionVector};
use crate::proto::message::Runs;

/// The state of a replica at one moment, without the versions that the receiver holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The writes that the sender had seen.
    pub context: VersionVector,
    /// The sender's Lamport time.
    pub lamport: u64,
    /// Seals (clock compaction writes) that the receiver has not seen, in dependency order.
    pub seals: Vec<Arc<Write>>,
    /// Dots of the versions that the receiver has seen and the sender still holds, by replica.
    pub standing: Vec<(Replica, Runs)>,
    /// Keys in order, each with the versions that the receiver has not seen.
    pub versions: Vec<(Arc<str>, Vec<Version>)>,
}

/// The changes that merging a snapshot made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// Keys whose versions have changed.
    pub changed: Vec<Arc<str>>,
    /// Seals that this replica did not have before.
    pub seals: Vec<Arc<Write>>,
}

impl Snapshot {
    /// Whether the snapshot is well-formed and within limits. Check every received snapshot.
    pub(crate) fn is_sane(&self) -> bool {
        let Self { context, lamport, seals, standing, versions } = self;
        context.is_sane()
            && *lamport <= MAX_COUNT
            && seals.iter().all(|seal| seal.is_seal() && seal.is_sane())
            && standing.iter().all(|(_, counts)| runs::is_sane(counts))
            && versions.iter().all(|(key, versions)| is_sane_entry(key, versions))
    }
}

/// Whether a key of a snapshot and its versions are well-formed and within limits.
fn is_sane_entry(key: &str, versions: &[Version]) -> bool {
    key.chars().count() <= MAX_KEY
        && versions.iter().all(|version| {
            version.dot.is_sane()
                && version.past.is_sane()
                && version.lamport <= MAX_COUNT
                && version.value.check().is_ok()
        })
}

impl StoreState {
    /// The present state, without the versions that a replica with context `seen` already has.
    /// Values are shared, not copied.
    pub fn snapshot(&self, seen: &VersionVector) -> Snapshot {
        let seals = self.seals.writes(&self.seals.unseen_by(seen));
        Snapshot { seals, ..self.snapshot_without_seals(seen) }
    }

    /// The present state for a replica with the context `seen`: the versions that it lacks, and the
    /// dots of the others. Unlike [`Self::snapshot`], it leaves out the seals (the writes of clock
    /// compaction), which may be many.
    pub(crate) fn snapshot_without_seals(&self, seen: &VersionVector) -> Snapshot {
        // For a version that the receiver has seen, the dot is enough to show that it is still
        // current (`standing`). The receiver removes those that are not listed.
        let mut standing: BTreeMap<&Replica, Vec<u64>> = BTreeMap::new();
        let mut versions = Vec::new();
        let theirs = self.seals.view(seen);
        for (key, current) in self.iter() {
            let (known, news): (Vec<_>, Vec<_>) =
                current.iter().partition(|version| theirs.contains(&version.dot));
            for Version { dot, .. } in known {
                standing.entry(&dot.replica).or_default().push(dot.count);
            }
            if !news.is_empty() {
                versions.push((key.clone(), news.into_iter().cloned().collect()));
            }
        }

        // The dots of each replica are sent as runs of consecutive numbers.
        let gathered = standing.into_iter().map(|(replica, mut counts)| {
            counts.sort_unstable();
            (replica.clone(), runs::gather(counts))
        });
        Snapshot {
            context: self.context.clone(),
            lamport: self.lamport(),
            seals: Vec::new(),
            standing: gathered.collect(),
            versions,
        }
    }
}
