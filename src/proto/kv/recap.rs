//! Tells apart two different writes that have the same dot (docs/design/store.md).
//!
//! A process that is put back to an earlier state, as by the snapshot of a virtual machine, uses
//! the numbers of its writes again. Version vectors cannot show that. So a new neighbour gives a
//! peer a *recap*: the last writes that it has from that peer's address, each with a checksum.

use super::checksums::{checksum, checksum_of};
use super::store::StoreState;
use super::write::{Version, Write};
use crate::proto::base::address::Addr;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::version_vector::Dot;
use crate::proto::message::custody::{Checksum, MAX_RECAP};

/// Number of the latest writes in a recap. They show exactly where two short histories part. The
/// rest of a recap is for the last write under each name.
const LATEST_WRITES: usize = 16;

/// The checksums of some writes of one replica, by their numbers.
pub(super) type Checksums = SortedMap<u64, Checksum>;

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
    /// as it still has these writes. Those up to `verified` need no comparison.
    pub(super) fn checksums_like(
        &self,
        replica: &Replica,
        theirs: &Checksums,
        verified: u64,
    ) -> Checksums {
        let is_wanted = |dot: &Dot| theirs.contains_key(&dot.count) && dot.replica == *replica;
        let logged = self.logged().filter(|write| is_wanted(&write.dot));
        let mut ours: Checksums =
            logged.map(|write| (write.dot.count, checksum_of(write))).collect();

        // Normally both have the same last write, and need not search for the earlier ones.
        if let Some(last) = self.last_writes.of(replica) {
            ours.insert(last.count, last.checksum);
            if theirs.get(&last.count) == Some(&last.checksum) {
                return ours;
            }
        }

        // This walks the whole store in one turn. It happens only at the first link after a start,
        // or after more writes without a copy than the log holds.
        let unverified = verified + 1..=self.count(replica);
        if theirs.keys().any(|count| unverified.contains(count) && !ours.contains_key(count)) {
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
