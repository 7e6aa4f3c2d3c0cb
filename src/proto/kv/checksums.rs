//! The checksums of writes (`recap`), and of versions and contexts (`audit`).

use std::collections::BTreeMap;

use super::value::Value;
use super::write::{Version, Write};
use crate::proto::base::replica_name::{Replica, fnv, is_anchor_name, is_seal_name};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::message::custody::Checksum;

/// Covers the parts of a write that its version keeps too. Peers compare it, so it must not change.
pub(super) fn checksum(key: &str, at: Time, value: Option<&Value>) -> Checksum {
    let cid = value.map_or([0; 32], |value| value.cid().0);
    fnv(key.bytes().chain(at.micros().to_le_bytes()).chain(cid))
}

pub(super) fn checksum_of(write: &Write) -> Checksum {
    checksum(&write.key, write.at, write.value.as_ref())
}

/// A checksum for each version of a key. It leaves out the time, which differs between replicas for
/// a relayed write. Peers compare it, so it must not change.
pub(super) fn version_checksums(key: &str, versions: &[Version]) -> impl Iterator<Item = Checksum> {
    let of_key = fnv(key.bytes()).to_le_bytes();
    versions.iter().map(move |Version { dot, value, .. }| {
        let of_value = value.cid().0.into_iter().take(8);
        let of_dot = dot.replica.bytes().chain(dot.count.to_le_bytes());
        fnv(of_key.into_iter().chain(of_dot).chain(of_value))
    })
}

/// A checksum of a version vector. Peers compare it, so it must not change.
pub(super) fn sum_of_dots(vector: &VersionVector) -> Checksum {
    fnv(vector.iter().flat_map(|(name, count)| name.bytes().chain(count.to_le_bytes())))
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LastWrite {
    pub count: u64,
    pub checksum: Checksum,
}

/// The last write of each replica, which the log may have dropped. After a start or a snapshot it
/// is the last one whose value is still in the store.
#[derive(Clone, Debug, Default)]
pub(super) struct LastWrites(BTreeMap<Replica, LastWrite>);

impl LastWrites {
    pub(super) fn note_write(&mut self, write: &Write) {
        if !is_seal_name(&write.dot.replica) && !is_anchor_name(&write.dot.replica) {
            self.note(&write.dot, || checksum_of(write));
        }
    }

    pub(super) fn note_versions(&mut self, key: &str, versions: &[Version]) {
        for Version { dot, at, value, .. } in versions {
            self.note(dot, || checksum(key, *at, Some(value)));
        }
    }

    fn note(&mut self, dot: &Dot, checksum: impl FnOnce() -> Checksum) {
        let write = || LastWrite { count: dot.count, checksum: checksum() };
        match self.0.get_mut(&dot.replica) {
            Some(last) if last.count >= dot.count => {}
            Some(last) => *last = write(),
            None => _ = self.0.insert(dot.replica.clone(), write()),
        }
    }

    pub(super) fn of(&self, replica: &Replica) -> Option<LastWrite> {
        self.0.get(replica).copied()
    }

    /// The replicas whose names begin with `prefix`, in the order of those names.
    pub(super) fn with_prefix(
        &self,
        prefix: &Replica,
    ) -> impl Iterator<Item = (&Replica, &LastWrite)> {
        self.0.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&**prefix))
    }

    pub(super) fn forget(&mut self, replica: &Replica) {
        self.0.remove(replica);
    }
}
