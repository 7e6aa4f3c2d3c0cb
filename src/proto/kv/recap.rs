//! Tells apart two different writes that have the same dot (docs/design/store.md).
//!
//! A process that is put back to an earlier state, as by the snapshot of a virtual machine, uses
//! the numbers of its writes again. Version vectors cannot show that. So a new neighbour gives a
//! peer a *recap*: the last writes that it has from that peer's address, each with a checksum.

use std::collections::BTreeMap;

use super::checksums::{checksum, checksum_of};
use super::store::StoreState;
use super::write::{Version, Write};
use crate::proto::base::address::Addr;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::version_vector::Dot;
use crate::proto::message::custody::{Checksum, MAX_RECAP};

/// Number of the latest writes in a recap. They show exactly where two short histories part. The
/// rest of a recap is for the last write under each name.
const LATEST_WRITES: usize = 16;

/// The checksums of some writes of one replica, by their numbers.
pub(super) type Checksums = BTreeMap<u64, Checksum>;

impl StoreState {
    /// The last writes that this replica has of the replicas at an address.
    pub(crate) fn recap_for(&self, address: Addr) -> Vec<(Dot, Checksum)> {
        let prefix: Replica = format!("{address}@").into();
        let at_address = self.last_writes.with_prefix(&prefix);
        let mut recap: Vec<(Dot, Checksum)> = at_address
            .map(|(name, last)| (Dot { replica: name.clone(), count: last.count }, last.checksum))
            .collect();

        // The names are in the order of their times, and the oldest ones are left out.
        recap.drain(..recap.len().saturating_sub(MAX_RECAP - LATEST_WRITES));
        if recap.is_empty() {
            return recap;
        }

        let is_listed = |write: &&Write| {
            let replica = &write.dot.replica;
            replica.starts_with(&*prefix) && self.last_writes.of(replica).is_some()
        };
        let latest = self.logged().rev().filter(is_listed).take(LATEST_WRITES);
        recap.extend(latest.map(|write| (write.dot.clone(), checksum_of(write))));
        recap
    }

    /// This replica's checksums for those writes of `replica` that a neighbour's recap has, as far
    /// as it still has these writes.
    pub(super) fn checksums_like(&self, replica: &Replica, theirs: &Checksums) -> Checksums {
        let Some(last) = self.last_writes.of(replica) else { return Checksums::new() };
        let mut ours: Checksums = [(last.count, last.checksum)].into();

        // Normally both have the same last write, and need not search for the earlier ones.
        if theirs.get(&last.count) == Some(&last.checksum) {
            return ours;
        }

        let is_wanted = |dot: &Dot| theirs.contains_key(&dot.count) && dot.replica == *replica;
        let logged = self.logged().filter(|write| is_wanted(&write.dot));
        ours.extend(logged.map(|write| (write.dot.count, checksum_of(write))));

        // This walks the whole store in one turn. It happens only if the neighbour lacks own writes
        // that the log no longer has, as after a crash.
        let is_only_in_table = |count: &u64| {
            let dot = Dot { replica: replica.clone(), count: *count };
            !ours.contains_key(count) && self.table.is_live(&dot)
        };
        if theirs.keys().any(is_only_in_table) {
            for (key, versions) in self.iter() {
                for Version { dot, at, value, .. } in versions {
                    if is_wanted(dot) {
                        ours.insert(dot.count, checksum(key, *at, Some(value)));
                    }
                }
            }
        }
        ours
    }
}
