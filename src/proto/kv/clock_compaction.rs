//! Clock compaction keeps version vectors short. Every incarnation of a replica that writes adds an
//! entry. This module finds ended incarnations and replaces their entries with one seal
//! ([`super::seal`]). A seal is a keyless write that stands for all writes of those incarnations.
//! `replica::upkeep` decides when it is made.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;

use super::seal;
use super::store::StoreState;
use super::write::{MAX_ENDED, Write};
use crate::proto::base::bound::Bound;
use crate::proto::base::replica_name;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};

/// An entry of the context, with the address and the incarnation that its name contains.
struct Run<'a> {
    addr: SocketAddr,
    incarnation: u64,
    replica: &'a Replica,
    count: u64,
}

impl StoreState {
    /// This replica's context, including its own entry even if clock compaction has removed it.
    /// A neighbour replies with its count for a removed entry only if the received context lists
    /// that entry. A higher count in the reply shows that this replica runs on an old copy of its
    /// disk.
    pub(super) fn context_with_own(&self) -> VersionVector {
        let count = self.count(&self.me);
        let is_sealed = count > 0 && self.context.get(&self.me) == 0;
        self.context.with_entries(is_sealed.then(|| (self.me.clone(), count)).into_iter())
    }

    /// Incarnations of replicas that seem to have ended, each with its write count. An incarnation
    /// qualifies if its address has a later incarnation, or no longer belongs to a member.
    pub(super) fn ended_lives(&self, is_member: impl Fn(SocketAddr) -> bool) -> VersionVector {
        // Names of another form, such as those of seals, belong to no incarnation.
        let mut runs = Vec::new();
        let mut newest: BTreeMap<SocketAddr, u64> = BTreeMap::new();
        for (replica, count) in self.context.iter() {
            let Some((addr, incarnation)) = replica_name::run_of(replica) else { continue };
            runs.push(Run { addr, incarnation, replica, count });
            let latest = newest.entry(addr).or_insert(incarnation);
            *latest = incarnation.max(*latest);
        }

        let own = replica_name::run_of(&self.me);
        let mut ended = VersionVector::new();
        for Run { addr, incarnation, replica, count } in runs {
            let is_own = own == Some((addr, incarnation));
            let has_successor = newest.get(&addr) != Some(&incarnation);
            if !is_own && (has_successor || !is_member(addr)) {
                ended.raise(replica, count);
            }
        }
        ended
    }

    /// Makes and applies a [seal](super::seal::Seals) for the `last` writes of replicas that no
    /// longer run. None if the context has no room for the seal, or no entry of `last` is current.
    pub fn seal(&mut self, now: Time, last: &VersionVector) -> Option<Arc<Write>> {
        // An entry of `last` is current if the context still has exactly that count.
        let current = last.iter().filter(|(replica, count)| self.context.get(replica) == *count);
        let mut replaces: Vec<Dot> =
            current.map(|(replica, count)| Dot { replica: replica.clone(), count }).collect();
        replaces.truncate(Bound::Sealed.applied_to(replaces.len(), MAX_ENDED));

        // The seal depends on all earlier seals. So it implies all that those imply, and version
        // vectors can drop their entries too.
        let mut past = self.context.clone();
        past.retain(|name, _| replica_name::is_seal_name(name));

        let replica = seal::seal_name(&self.me, &replaces, &past)?;
        if replaces.is_empty() || !self.context.has_room_for(&replica) {
            return None;
        }

        let own = self.count(&replica);
        self.step_lamport();
        let write = Arc::new(Write {
            past: Seen::of(past.without(&replica)),
            dot: Dot { replica, count: own + 1 },
            own,
            lamport: self.lamport,
            at: now,
            key: "".into(),
            replaces,
            value: None,
            more: false,
        });
        self.apply(&write);
        Some(write)
    }

    /// Stores a seal, and removes the entries that it covers from the context.
    pub(super) fn apply_seal(&mut self, write: &Write) {
        self.seals.insert(write);
        self.seals.compact(&mut self.context);

        // If a sealed incarnation made deletes, the seal takes over its entry in `deletes`.
        if write.replaces.iter().any(|last| self.deletes.get(&last.replica) > 0) {
            self.deletes.add(&write.dot);
            self.seals.compact(&mut self.deletes);
        }
    }
}

/// A number from 0 to 1 that differs between replicas, for work that one of them should do first.
/// Small ones are rare, so that one replica is well ahead even among a thousand.
pub(super) fn spread_of(names: impl Hash) -> f64 {
    let mut hasher = DefaultHasher::new();
    names.hash(&mut hasher);
    (f64::from(hasher.finish() as u32) / f64::from(u32::MAX)).cbrt()
}
