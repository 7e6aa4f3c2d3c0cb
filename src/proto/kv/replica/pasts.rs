//! Names the writes on which the programs at this peer may depend (docs/design/order.md).
//!
//! A message or the release of a lock carries such a [past](crate::proto::message::order), and its
//! receiver waits for those writes. So this replica has to know which writes it has confirmed or
//! shown to its clients.

use std::net::SocketAddr;

use super::{Replication, StoreState, VersionVector};
use crate::proto::base::replica_name;
use crate::proto::message::order::MAX_OWN_PAST;

impl Replication {
    /// Dots that stand for all writes of this peer that it has confirmed.
    pub(crate) fn own_past(&self) -> VersionVector {
        let mut past = self.earlier_runs.clone();
        if let Some(last) = self.disk.shown.confirmed()
            && last.replica == *self.store.name()
        {
            past.add(last);
        }
        past
    }

    /// Dots that stand for all writes that this replica has confirmed or shown.
    pub(crate) fn shown(&mut self) -> &VersionVector {
        self.disk.shown.writes(&self.store)
    }

    /// Counts all writes of this replica as shown, because a client may have got any of them.
    pub(crate) fn mark_all_shown(&mut self) {
        self.disk.shown.add(self.store.cover());
    }
}

/// The last write under each of this peer's most recent names, just before it takes the `next`
/// name. Each [run](super::continuity::Runs) has a new name. The messages of its programs still
/// depend on the writes under the old ones, so `own_past` includes these.
pub(super) fn last_own_runs(store: &StoreState, next: &str) -> VersionVector {
    let present = store.name();
    let own_addresses = [address_of(present), address_of(next)];

    // A name is this peer's if it has the present or the next address. Names for anchors are
    // skipped: they have only bookkeeping writes, and none of a client.
    let mut runs = Vec::new();
    for (name, count) in store.context().iter() {
        let is_at_own_address = !replica_name::is_anchor_name(name)
            && address_of(name).is_some_and(|address| own_addresses.contains(&Some(address)));
        if name == present || is_at_own_address {
            runs.push((name, count));
        }
    }

    // The latest runs are kept. One place stays free for the run under the next name.
    runs.sort_by_key(|(name, _)| replica_name::run_of(name).map(|(_, started)| started));
    let latest = runs.into_iter().rev().take(MAX_OWN_PAST - 1);
    latest.map(|(name, count)| (name.clone(), count)).collect()
}

/// The address in the name of a replica.
fn address_of(name: &str) -> Option<SocketAddr> {
    replica_name::run_of(name).map(|(address, _)| address)
}
