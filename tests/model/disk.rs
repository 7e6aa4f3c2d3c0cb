//! The disk of a seed. Durable writes stay. After a crash, pending writes may be there or not. The
//! whole disk can be lost, too.
//!
//! Writes take place in their order. So a crash always keeps a first part of the pending ones.

use std::collections::VecDeque;
use std::sync::Arc;

use rumormill::proto::base::address::Addr;
use rumormill::proto::base::sorted::SortedMap;
use rumormill::proto::machine::claims::StoredClaim;
use rumormill::proto::machine::commands::{KeptLists, SeedChange};
use rumormill::proto::membership::change::BootstrapStage;
use rumormill::proto::membership::registry::{Record, Registry, Status};

/// The disk of one seed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    /// The data that a starting process would read.
    pub standing: BootstrapStage,
    pub founders: Vec<u64>,
    pub registry: Registry,
    pub lists: KeptLists,
    pub claims: SortedMap<Arc<str>, StoredClaim>,
    /// Batches that are not durable yet.
    pub unsynced: VecDeque<(u64, Vec<SeedChange>)>,
}

impl Disk {
    /// Makes the first batch durable. Returns its number and its changes.
    pub fn sync(&mut self) -> Option<(u64, Vec<SeedChange>)> {
        let (batch, changes) = self.unsynced.pop_front()?;
        changes.iter().for_each(|change| self.keep(change));
        Some((batch, changes))
    }

    fn keep(&mut self, change: &SeedChange) {
        self.lists.keep(change);
        match change {
            SeedChange::Standing(standing) => self.standing = *standing,
            SeedChange::Founders(marks) => self.founders.extend(marks),
            SeedChange::SetAside(_)
            | SeedChange::Lists(_)
            | SeedChange::Vow(_)
            | SeedChange::Config(_)
            | SeedChange::ForgetClaim { .. } => {}
            SeedChange::Claim(claim) => {
                self.claims.insert(Arc::clone(&claim.name), claim.clone());
            }
            SeedChange::Retire => {
                self.standing = BootstrapStage::Fresh;
                self.founders.clear();
                self.registry = Registry::new();
                self.claims.clear();
            }
            SeedChange::Record(peer, record) => {
                self.registry.merge(*peer, record.clone());
            }
            SeedChange::Forget(peer, incarnation) => {
                let gone = |(other, record): &(&Addr, &Record)| {
                    *other == peer
                        && record.incarnation == *incarnation
                        && record.status != Status::Alive
                };
                let mut left = Registry::new();
                for (other, record) in self.registry.iter().filter(|entry| !gone(entry)) {
                    left.merge(*other, record.clone());
                }
                self.registry = left;
            }
        }
    }

    /// Ends the process. The first `survive` batches are on disk.
    pub fn crash(&mut self, survive: usize) {
        for (_, changes) in std::mem::take(&mut self.unsynced).into_iter().take(survive) {
            changes.iter().for_each(|change| self.keep(change));
        }
    }

    /// The records on disk.
    pub fn records(&self) -> Vec<(Addr, Record)> {
        self.registry.iter().map(|(peer, record)| (*peer, record.clone())).collect()
    }
}
