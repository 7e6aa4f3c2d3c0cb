//! The disk of a seed. Durable writes stay. After a crash, pending writes may be there or not. The
//! whole disk can be lost, too.
//!
//! Writes take place in their order. So a crash always keeps a first part of the pending ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::machine::claims::StoredClaim;
use rumormill::internals::proto::machine::commands::{KeptLists, SeedChange};
use rumormill::internals::proto::membership::change::BootstrapStage;
use rumormill::internals::proto::membership::registry::{Record, Registry, Status};

/// Changes that become durable together.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Batch {
    pub number: u64,
    pub changes: Vec<SeedChange>,
}

/// The disk of one seed. All fields but `unsynced` are the data that a starting process would read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    pub standing: BootstrapStage,
    pub founders: Vec<u64>,
    pub registry: Registry,
    pub lists: KeptLists,
    pub claims: BTreeMap<Arc<str>, StoredClaim>,
    /// Batches that are not durable yet.
    pub unsynced: VecDeque<Batch>,
}

impl Disk {
    /// Makes the oldest pending batch durable, and returns it.
    pub fn sync(&mut self) -> Option<Batch> {
        let batch = self.unsynced.pop_front()?;
        for change in &batch.changes {
            self.keep(change);
        }
        Some(batch)
    }

    /// Applies one change to the durable data.
    fn keep(&mut self, change: &SeedChange) {
        // The seed lists take what concerns them from any change. The `match` handles the other
        // fields.
        self.lists.keep(change);

        match change {
            SeedChange::Standing(standing) => self.standing = *standing,
            SeedChange::Founders(marks) => self.founders.extend(marks),
            SeedChange::SetAside(_)
            | SeedChange::Lists(_)
            | SeedChange::Vow(_)
            | SeedChange::LastHolders(..)
            | SeedChange::HoldersMissed(_)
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
            SeedChange::Forget(peer, incarnation) => self.forget(*peer, *incarnation),
        }
    }

    /// Drops the record of a peer, if it shows that this incarnation has left or died.
    fn forget(&mut self, peer: Addr, incarnation: Incarnation) {
        let mut remaining = Registry::new();
        for (addr, record) in self.registry.iter() {
            let is_named = *addr == peer && record.incarnation == incarnation;
            let is_forgotten = is_named && record.status != Status::Alive;
            if !is_forgotten {
                remaining.merge(*addr, record.clone());
            }
        }
        self.registry = remaining;
    }

    /// Ends the process. The first `survive` pending batches reach the disk, and the others are
    /// lost.
    pub fn crash(&mut self, survive: usize) {
        for _ in 0..survive {
            self.sync();
        }
        self.unsynced.clear();
    }

    /// The records on disk.
    pub fn records(&self) -> Vec<(Addr, Record)> {
        self.registry.iter().map(|(peer, record)| (*peer, record.clone())).collect()
    }
}
