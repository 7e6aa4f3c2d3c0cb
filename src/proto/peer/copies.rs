//! Which writes other replicas have on disk.
//!
//! Each neighbour announces its context a moment after a write, once that is on its disk. While a
//! client waits for that (`copy_waits`), the neighbours are requested to confirm the write at once.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::Context;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::durability::DeferredAction;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::custody::Custody;

/// Maximum number of former neighbours whose writes are remembered. A peer that is cut off then
/// still knows which writes are elsewhere.
const MAX_FORMER: usize = 8;
/// Shortest interval between two reports of the work on a snapshot. It is well below the time for
/// which a neighbour's writes wait without progress.
const SNAPSHOT_REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// The writes on the disk of another replica.
#[derive(Debug)]
struct Held {
    /// The link over which they were reported. The replica may have lost its disk before a later
    /// one.
    conn: Conn,
    writes: VersionVector,
    reported: Time,
}

/// The writes that a neighbour waits for. This replica confirms them when they are on disk.
#[derive(Debug, Default)]
struct Requested {
    writes: VersionVector,
    /// The part of those writes that this replica has confirmed so far.
    confirmed: VersionVector,
}

#[derive(Debug, Default)]
pub(super) struct KnownCopies {
    /// The writes of each neighbour, and of a few former ones.
    held: BTreeMap<Addr, Held>,
    /// The writes that replicas have had when they stopped.
    stopped: VersionVector,
    requested: BTreeMap<Conn, Requested>,
    /// The time of the last [`Custody::TakingSnapshot`].
    snapshot_reported: Time,
}

impl KnownCopies {
    /// The writes that a member is known to have.
    pub(crate) fn at(&self, peer: &Addr) -> Option<&VersionVector> {
        self.held.get(peer).map(|held| &held.writes)
    }

    /// The members whose writes are known.
    pub(crate) fn holders(&self) -> impl Iterator<Item = &Addr> {
        self.held.keys()
    }

    /// The writes that replicas have had when they stopped.
    pub(crate) fn at_stopped(&self) -> &VersionVector {
        &self.stopped
    }

    /// Notes that a replica which stops has these writes.
    pub(crate) fn add_stopped(&mut self, store: &StoreState, writes: &VersionVector) {
        merge_compactly(&mut self.stopped, writes, store);
    }

    /// The writes that any other replica is known to have.
    pub(crate) fn anywhere(&self) -> VersionVector {
        let mut all = VersionVector::new();
        for held in self.held.values() {
            all.merge(&held.writes);
        }
        all
    }

    /// Notes that a neighbour has these writes on disk.
    pub(crate) fn reported(
        &mut self,
        cx: &Context,
        store: &StoreState,
        link: Remote,
        writes: &VersionVector,
    ) {
        // Reports over one link add up. The first report of a new link replaces the earlier ones,
        // because the neighbour may have lost its disk in between.
        let Remote { conn, addr } = link;
        match self.held.get_mut(&addr).filter(|held| held.conn == conn) {
            Some(held) => {
                merge_compactly(&mut held.writes, writes, store);
                held.reported = cx.now();
            }
            None => {
                self.held.insert(addr, Held { conn, writes: writes.clone(), reported: cx.now() });
                self.forget_oldest(cx);
            }
        }
    }

    /// Forgets the former neighbour with the oldest report, if there are more than `MAX_FORMER`.
    fn forget_oldest(&mut self, cx: &Context) {
        let former = || self.held.iter().filter(|(peer, _)| !cx.neighbours.contains_key(*peer));
        let oldest = former().min_by_key(|(_, held)| held.reported).map(|(peer, _)| *peer);
        if let Some(oldest) = oldest
            && former().count() > MAX_FORMER
        {
            self.held.remove(&oldest);
        }
    }

    /// Forgets the writes of a member that stops or is gone.
    pub(crate) fn forget(&mut self, peer: &Addr) {
        self.held.remove(peer);
    }

    /// The other replicas that have these writes on disk.
    pub(crate) fn holders_of(
        &self,
        store: &StoreState,
        writes: &VersionVector,
    ) -> impl Iterator<Item = &Addr> {
        let complete = self.held.iter().filter(|(_, held)| store.is_as_far(&held.writes, writes));
        complete.map(|(peer, _)| peer)
    }

    // Neighbours that wait.

    /// Notes that a neighbour waits for this replica to have a write.
    pub(crate) fn request_received(&mut self, conn: Conn, dot: &Dot) {
        let writes = &mut self.requested.entry(conn).or_default().writes;
        if writes.has_room_for(&dot.replica) {
            writes.add(dot);
        }
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.requested.remove(&conn);
    }

    /// Reports to the neighbours that a snapshot has made progress since the last report. The
    /// context shows nothing of that until the whole snapshot is merged.
    pub(crate) fn report_snapshot(&mut self, cx: &mut Context, replica: &Replication) {
        if replica.snapshot_progress_at >= self.snapshot_reported + SNAPSHOT_REPORT_INTERVAL {
            self.snapshot_reported = cx.now();
            cx.flood(None, Custody::TakingSnapshot.into());
        }
    }

    /// Confirms to each waiting neighbour the requested writes that have arrived. The confirmation
    /// leaves once they are on disk.
    pub(crate) fn confirm(&mut self, cx: &mut Context, replica: &mut Replication) {
        self.requested.retain(|conn, Requested { writes, confirmed }| {
            for (name, _) in writes.iter() {
                let count = replica.store().count(name);
                if count > confirmed.get(name) {
                    confirmed.raise(name, count);
                    let copied = Custody::Copied(Dot { replica: name.clone(), count });
                    let show = DeferredAction::Show(*conn, copied.into());
                    replica.disk.when_durable(&mut cx.turn(), show);
                }
            }

            // The neighbour stays in the table only while some of its writes are unconfirmed.
            writes.retain(|name, count| confirmed.get(name) < count);
            confirmed.retain(|name, _| writes.get(name) > 0);
            !writes.is_empty()
        });
    }
}

/// Merges writes into a version vector that lives long. The entries of ended runs would add up
/// there, so it is compacted when it is more than twice as long as the context of the store.
fn merge_compactly(all: &mut VersionVector, writes: &VersionVector, store: &StoreState) {
    all.merge(writes);
    if all.len() > 2 * store.context().len() {
        store.compact(all);
    }
}
