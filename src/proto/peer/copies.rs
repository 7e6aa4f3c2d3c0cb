//! Which writes other replicas have on disk, and the clients that wait for such copies.
//!
//! Each neighbour announces its context a moment after a write, once that is on its disk. A client
//! that waits has the neighbours confirm the write at once.

use std::time::Duration;

use super::context::Context;
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::durability::DeferredAction;
use crate::proto::kv::replica::Replication;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::{Conn, Remote, RequestId};
use crate::proto::message::custody::Custody;

/// Maximum number of former neighbours whose writes are remembered. A peer that is cut off then
/// still knows which writes are elsewhere.
const MAX_FORMER: usize = 8;

/// The writes on the disk of another replica.
#[derive(Debug)]
struct Held {
    /// The link over which they were reported. The replica may have lost its disk before a later
    /// one.
    conn: Conn,
    writes: VersionVector,
    reported: Time,
}

/// What a client waits for: that so many replicas have these writes on disk.
#[derive(Debug)]
pub(super) struct WantedCopies {
    pub writes: VersionVector,
    /// Number of replicas, this one included.
    pub copies: usize,
}

/// The writes that a neighbour waits for. This replica confirms them when they are on disk.
#[derive(Debug, Default)]
struct Requested {
    writes: VersionVector,
    /// The part of those writes that this replica has confirmed so far.
    confirmed: VersionVector,
}

#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The writes of each neighbour, and of a few former ones.
    held: SortedMap<Addr, Held>,
    /// The writes that replicas have had when they stopped.
    stopped: VersionVector,
    /// The clients that wait.
    waiting: SortedMap<RequestId, WantedCopies>,
    deadlines: Timers<RequestId>,
    requested: SortedMap<Conn, Requested>,
}

impl Copies {
    pub fn wake_at(&self) -> Option<Time> {
        self.deadlines.next()
    }

    /// The writes that a member is known to have.
    pub fn at(&self, peer: &Addr) -> Option<&VersionVector> {
        self.held.get(peer).map(|held| &held.writes)
    }

    /// The members whose writes are known.
    pub fn holders(&self) -> impl Iterator<Item = &Addr> {
        self.held.keys()
    }

    /// The writes that replicas have had when they stopped.
    pub fn at_stopped(&self) -> &VersionVector {
        &self.stopped
    }

    /// Notes that a replica which stops has these writes.
    pub fn add_stopped(&mut self, store: &StoreState, writes: &VersionVector) {
        merge_compactly(&mut self.stopped, writes, store);
    }

    /// The writes that any other replica is known to have.
    pub fn anywhere(&self) -> VersionVector {
        let mut all = VersionVector::new();
        for held in self.held.values() {
            all.merge(&held.writes);
        }
        all
    }

    /// Notes that a neighbour has these writes on disk, and answers the clients that have enough
    /// copies now.
    pub fn reported(
        &mut self,
        cx: &mut Context,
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

        let copied = self.waiting.iter().filter(|(_, wanted)| self.has_copies(store, wanted));
        let done: Vec<RequestId> = copied.map(|(request, _)| *request).collect();
        for request in done {
            self.answer(cx, store, request);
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
    pub fn forget(&mut self, peer: &Addr) {
        self.held.remove(peer);
    }

    // Clients that wait.

    /// Number of replicas that have these writes on disk, this one included.
    fn count(&self, store: &StoreState, writes: &VersionVector) -> usize {
        1 + self.held.values().filter(|held| store.is_as_far(&held.writes, writes)).count()
    }

    fn has_copies(&self, store: &StoreState, wanted: &WantedCopies) -> bool {
        self.count(store, &wanted.writes) >= wanted.copies
    }

    /// Begins a client's wait for copies of its writes. The client is answered with their number
    /// once there are enough, or when the time `within` has passed.
    pub fn wait(
        &mut self,
        cx: &mut Context,
        store: &StoreState,
        request: RequestId,
        wanted: WantedCopies,
        within: Duration,
    ) {
        let has_copies = self.has_copies(store, &wanted);
        let writes = wanted.writes.clone();
        self.waiting.insert(request, wanted);
        if has_copies {
            return self.answer(cx, store, request);
        }
        self.deadlines.set(request, cx.now() + within);

        // The neighbours are requested to confirm each write as soon as it is on their disks. A
        // neighbour with protocol version 12 remembers only the last request. So the request for
        // this replica's own writes, which are the newest, is sent last.
        let (own, others): (Vec<_>, Vec<_>) =
            writes.iter().partition(|(replica, _)| *replica == store.name());
        for (replica, count) in others.into_iter().chain(own) {
            let links = cx.links();
            let write = Dot { replica: replica.clone(), count };
            cx.turn().send_many(links, Custody::AwaitCopy(write));
        }
    }

    /// Answers the client whose time has passed first.
    pub fn wake(&mut self, cx: &mut Context, store: &StoreState) {
        if let Some((_, request)) = self.deadlines.due(cx.now()) {
            self.answer(cx, store, request);
        }
    }

    /// Answers all clients, because this peer stops.
    pub fn stop(&mut self, cx: &mut Context, store: &StoreState) {
        while let Some(request) = self.waiting.keys().next().copied() {
            self.answer(cx, store, request);
        }
    }

    /// Ends a client's wait, and replies with the number of copies that there are now.
    fn answer(&mut self, cx: &mut Context, store: &StoreState, request: RequestId) {
        self.deadlines.cancel(&request);
        if let Some(wanted) = self.waiting.remove(&request) {
            cx.turn().reply(ToHost::Copied { request, copies: self.count(store, &wanted.writes) });
        }
    }

    // Neighbours that wait.

    /// Notes that a neighbour waits for this replica to have a write.
    pub fn request_received(&mut self, conn: Conn, dot: &Dot) {
        let writes = &mut self.requested.entry(conn).or_default().writes;
        if writes.has_room_for(&dot.replica) {
            writes.add(dot);
        }
    }

    pub fn link_down(&mut self, conn: Conn) {
        self.requested.remove(&conn);
    }

    /// Confirms to each waiting neighbour the requested writes that have arrived. The confirmation
    /// leaves once they are on disk.
    pub fn confirm(&mut self, cx: &mut Context, replica: &mut Replication) {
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
