//! Simulated disks. Synced writes stay; others may be lost in a crash; a whole disk can be lost
//! too.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::SmallRng;
use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::claims::{MissedHolders, StoredClaim, forgotten_claims};
use rumormill::internals::proto::machine::commands::{KeptLists, SeedChange};
use rumormill::internals::proto::membership::change::BootstrapStage;
use rumormill::internals::proto::membership::registry::{Record, Registry, Status};
use rumormill::internals::proto::message::last_holders::LastHolders;

/// The content of a disk and how a change applies to it.
pub trait Content: Default {
    type Change;
    fn keep(&mut self, change: Self::Change);
}

/// The changes of one write. A crash keeps all of them or none.
#[derive(Clone, Debug)]
struct Batch<Change> {
    number: u64,
    changes: Vec<Change>,
}

/// The disk of one process.
#[derive(Clone, Debug)]
pub struct Disk<C: Content> {
    /// The content that a process reads when it starts now.
    pub kept: C,
    /// The oldest one is first.
    unsynced: VecDeque<Batch<C::Change>>,
    /// The time when the last write is done. Writes are done in order.
    pub busy_until: Time,
}

impl<C: Content> Default for Disk<C> {
    fn default() -> Self {
        Self { kept: C::default(), unsynced: VecDeque::new(), busy_until: Time::default() }
    }
}

impl<C: Content> Disk<C> {
    /// Starts a write, and returns when it will be synced: at `earliest`, or with the write before
    /// it.
    pub fn write(&mut self, batch: u64, changes: Vec<C::Change>, earliest: Time) -> Time {
        self.unsynced.push_back(Batch { number: batch, changes });
        self.busy_until = earliest.max(self.busy_until);
        self.busy_until
    }

    #[cfg(test)]
    pub fn unsynced_batches(&self) -> impl Iterator<Item = u64> {
        self.unsynced.iter().map(|batch| batch.number)
    }

    /// Syncs all writes up to `batch`.
    pub fn sync(&mut self, batch: u64) {
        while self.unsynced.front().is_some_and(|oldest| oldest.number <= batch) {
            self.keep_oldest_batch();
        }
    }

    /// Ends the process. Of the writes that were not synced a random first part stays.
    pub fn crash(&mut self, rng: &mut SmallRng) {
        let surviving = rng.random_range(0..=self.unsynced.len());
        for _ in 0..surviving {
            self.keep_oldest_batch();
        }

        self.unsynced.clear();
        self.busy_until = Time::default();
    }

    fn keep_oldest_batch(&mut self) {
        let Some(batch) = self.unsynced.pop_front() else { return };
        for change in batch.changes {
            self.kept.keep(change);
        }
    }

    /// Replaces the disk by an empty one.
    pub fn lose(&mut self) {
        *self = Self::default();
    }
}

/// The stored data of a seed.
#[derive(Clone, Debug, Default)]
pub struct SeedState {
    pub standing: BootstrapStage,
    pub founders: Vec<u64>,
    pub registry: Registry,
    pub lists: KeptLists,
    pub claims: BTreeMap<Arc<str>, StoredClaim>,
    pub last_holders: BTreeMap<Arc<str>, LastHolders>,
    pub missed_holders: MissedHolders,
}

impl Content for SeedState {
    type Change = SeedChange;

    /// Applies a change that has become durable to the data that the seed reads at its next start.
    fn keep(&mut self, change: SeedChange) {
        // `lists` takes the changes that concern the seed lists, so the match skips those.
        self.lists.keep(&change);

        match change {
            SeedChange::Standing(standing) => self.standing = standing,
            SeedChange::Founders(marks) => self.founders.extend(marks),
            SeedChange::SetAside(_)
            | SeedChange::Lists(_)
            | SeedChange::Vow(_)
            | SeedChange::Config(_) => {}
            SeedChange::Retire => {
                self.standing = BootstrapStage::Fresh;
                self.founders.clear();
                self.registry = Registry::new();
                self.claims.clear();
                self.last_holders.clear();
                self.missed_holders = MissedHolders::default();
            }
            SeedChange::Claim(claim) => {
                self.claims.insert(Arc::clone(&claim.name), claim);
            }
            // One further entry bounds the fencing tokens of all forgotten locks.
            SeedChange::ForgetClaim { name, floor } => {
                self.claims.remove(&name);
                let floor = forgotten_claims(floor);
                self.claims.insert(Arc::clone(&floor.name), floor);
            }
            SeedChange::Record(peer, record) => {
                self.registry.merge(peer, record);
            }
            SeedChange::LastHolders(name, Some(holders)) => {
                self.last_holders.insert(name, holders);
            }
            SeedChange::LastHolders(name, None) => {
                self.last_holders.remove(&name);
            }
            SeedChange::HoldersMissed(missed) => self.missed_holders = missed,
            SeedChange::Forget(peer, incarnation) => self.forget_record(peer, incarnation),
        }
    }
}

impl SeedState {
    /// Removes the record of a peer, if it says that this incarnation has left or died.
    fn forget_record(&mut self, peer: Addr, incarnation: Incarnation) {
        let records: Vec<(Addr, Record)> =
            self.registry.iter().map(|(addr, record)| (*addr, record.clone())).collect();

        self.registry = Registry::new();
        for (addr, record) in records {
            let is_forgotten =
                addr == peer && record.incarnation == incarnation && record.status != Status::Alive;
            if !is_forgotten {
                self.registry.merge(addr, record);
            }
        }
    }

    /// True if the disk has that incarnation of a peer or a later one.
    pub fn knows(&self, peer: &Addr, incarnation: u64) -> bool {
        self.registry.get(peer).is_some_and(|record| record.incarnation >= incarnation)
    }
}
