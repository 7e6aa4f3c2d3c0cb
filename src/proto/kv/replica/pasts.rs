//! Names the writes on which the programs at this peer may depend (docs/design/order.md).
//!
//! A message or the release of a lock carries such a *past*, and its receiver waits for those
//! writes. So this replica has to know which writes it has confirmed or shown to its clients, and
//! which of its own writes still wait for the disk.

use std::net::SocketAddr;

use super::{Dot, Replication, VersionVector};
use crate::proto::base::replica_name;
use crate::proto::base::sorted::sort_by_key;
use crate::proto::message::order::MAX_OWN_PAST;

impl Replication {
    /// Dots that stand for all writes of this peer that it has confirmed.
    pub(crate) fn own_past(&self) -> VersionVector {
        let mut past = self.earlier_runs.clone();
        if let Some(last) = self.durability.shown.confirmed()
            && last.replica == *self.store.name()
        {
            past.add(last);
        }
        past
    }

    /// The last write under each of this peer's most recent names, just before it takes the `next`
    /// name. Each start of a peer (a *run*) has a new name, `address@start`. The messages of its
    /// programs still depend on the writes under the old ones, so `own_past` includes these.
    pub(super) fn last_own_runs(&self, next: &str) -> VersionVector {
        let present = self.store.name();
        let own_addresses = [address_of(present), address_of(next)];

        // A name is this peer's if it has the present or the next address. Names for anchors are
        // skipped: they have only bookkeeping writes, and none of a client.
        let mut runs = Vec::new();
        for (name, count) in self.store.context().iter() {
            let is_at_own_address = !replica_name::is_anchor_name(name)
                && address_of(name).is_some_and(|address| own_addresses.contains(&Some(address)));
            if name == present || is_at_own_address {
                runs.push((name, count));
            }
        }

        // The latest runs are kept. One place stays free for the run under the next name.
        sort_by_key(&mut runs, |(name, _)| replica_name::run_of(name).map(|(_, started)| started));
        let latest = runs.into_iter().rev().take(MAX_OWN_PAST - 1);
        latest.map(|(name, count)| (name.clone(), count)).collect()
    }

    /// Dots that stand for all writes that this replica has confirmed or shown.
    pub(crate) fn shown(&mut self) -> &VersionVector {
        self.durability.shown.writes(&self.store)
    }

    /// Counts all writes of this replica as shown, because a client may have got any of them.
    pub(crate) fn mark_all_shown(&mut self) {
        self.durability.shown.add(self.store.cover());
    }

    /// The last write that this replica has accepted from a client. It may still wait for the disk.
    pub(crate) fn last_accepted(&self) -> Option<&Dot> {
        self.durability.shown.accepted()
    }

    /// The first own write that waits for the disk, for each of this replica's names. Anchors and
    /// seals have names of their own, and as heads of the store they may stand for the writes of a
    /// release.
    pub(crate) fn first_unconfirmed(&self) -> &VersionVector {
        self.durability.first_unpushed()
    }

    /// The context without the own writes that wait for the disk. No neighbour can get those yet.
    pub(crate) fn confirmed_context(&self) -> VersionVector {
        let mut context = self.store.context().clone();
        let first_unconfirmed = self.first_unconfirmed().iter();
        let last_confirmed =
            first_unconfirmed.map(|(name, first)| Dot { replica: name.clone(), count: first - 1 });
        context.set_all(last_confirmed.collect());
        context
    }

    /// The writes that a neighbour can get. An own write that waits for the disk counts, because it
    /// may still be confirmed. It no longer counts once the disk has stalled, because its client
    /// has got an error then.
    pub(crate) fn deliverable(&self) -> VersionVector {
        if self.is_disk_stalled() { self.confirmed_context() } else { self.store.context().clone() }
    }
}

/// The address in the name of a replica.
fn address_of(name: &str) -> Option<SocketAddr> {
    replica_name::run_of(name).map(|(address, _)| address)
}
