//! Answers the offers of writes (`feeds`), so that no write is on its way to this replica twice.
//!
//! A replica accepts one offer at a time, from its [source](Source). A second offer is accepted
//! beside it if its neighbour outruns the source (`flow::transfer`), or is stopping and has further
//! writes (docs/design/slow-links.md).

use std::time::Duration;

use super::{
    ANNOUNCE_DELAY, BTreeMap, Conn, Dot, Downlink, Exchange, FETCH_TIMEOUT, PeerTurn, Replica,
    ReplicaTimer, Replication, StoreState, Time, VersionVector,
};
use crate::proto::flow::downlink::Challenge;
use crate::proto::flow::transfer::{Terms, Transfer};
use crate::proto::message::signal::BatchPart;

/// The neighbours that offer writes to this replica, and the fetches from them.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    suppliers: BTreeMap<Conn, Supplier>,
    /// The neighbours whose offers are accepted, and whose writes have not all arrived.
    active: BTreeMap<Conn, Source>,
    /// Time at which a pushed write was last applied.
    last_push: Time,
}

/// A *source*: a neighbour whose offer this replica has accepted, and from which it fetches writes.
#[derive(Debug)]
struct Source {
    /// The context of its offer.
    offered: VersionVector,
    transfer: Transfer,
}

/// A neighbour that offers writes.
#[derive(Debug, Default)]
pub(crate) struct Supplier {
    /// How long its offers are declined in favour of the tree, as of its last offer.
    pub patience: Option<Duration>,
    /// Whether its link was part of the broadcast tree at its last offer.
    pub is_on_tree: bool,
    pub is_stopping: bool,
    /// Time at which a write that it had pushed was last applied.
    last_push: Time,
    /// The parts that it has named for its next offer.
    pub(super) parts: Vec<BatchPart>,
    /// The time until which its offer may follow this replica's last request for writes.
    offer_due: Time,
    /// The context of its last offer, if that was declined because pushes were arriving.
    expected: Option<VersionVector>,
    /// The writes that are left to the tree.
    awaited: Option<Awaited>,
}

impl Sources {
    pub(crate) fn supplier(&mut self, conn: Conn) -> &mut Supplier {
        self.suppliers.entry(conn).or_default()
    }

    /// Forgets a link. Returns whether it was a source.
    pub(super) fn link_down(&mut self, conn: Conn) -> bool {
        self.suppliers.remove(&conn);
        self.active.remove(&conn).is_some()
    }

    /// Whether this replica fetches writes over a link.
    pub(super) fn is_active(&self, conn: Conn) -> bool {
        self.active.contains_key(&conn)
    }

    /// Whether pushed writes have arrived a moment ago.
    pub(super) fn is_pushed(&self, now: Time) -> bool {
        now.since(self.last_push) < ANNOUNCE_DELAY
    }

    /// Whether a request for writes may still be on its way to a neighbour. The offer will name all
    /// that the neighbour has by then, so further requests would only fill a thin link.
    pub(super) fn awaits_offer(&self, now: Time, conn: Conn) -> bool {
        self.suppliers.get(&conn).is_some_and(|supplier| now < supplier.offer_due)
    }

    /// Counts a frame of writes that has arrived over a link.
    pub(super) fn count_received(&mut self, now: Time, conn: Conn, bytes: usize) {
        if let Some(source) = self.active.get_mut(&conn) {
            source.transfer.frame_arrived(now, bytes as u64);
        }
    }

    /// Notes that writes from a link have been applied. Unless that link is a source, they were
    /// pushed.
    pub(super) fn mark_applied(&mut self, now: Time, conn: Conn) {
        if !self.is_active(conn) {
            self.last_push = now;
            self.supplier(conn).last_push = now;
        }
    }
}

impl Supplier {
    /// Whether it pushes writes to this replica. It then offers only those that it will not push.
    fn pushes(&self, now: Time) -> bool {
        self.is_on_tree || now.since(self.last_push) < ANNOUNCE_DELAY
    }

    /// Whether an offer with the context `theirs` is declined, because the tree should bring its
    /// writes. That holds until none of the awaited writes has arrived for the time of `patience`.
    /// Begins the wait if there is none.
    fn is_left_to_tree(&mut self, now: Time, store: &StoreState, theirs: &VersionVector) -> bool {
        let Some(patience) = self.patience else { return false };
        let awaited = self.awaited.get_or_insert_with(|| Awaited {
            context: theirs.clone(),
            missing: u64::MAX,
            progress: now,
        });

        let missing = store.count_missing(&awaited.context);
        if missing < awaited.missing {
            awaited.missing = missing;
            awaited.progress = now;
        }
        now.since(awaited.progress) < patience
    }
}

/// The writes of an offer that was declined in favour of the tree.
#[derive(Debug)]
struct Awaited {
    context: VersionVector,
    /// The number of those that are missing.
    missing: u64,
    /// When that number last became smaller.
    progress: Time,
}

impl Replication {
    /// Answers a neighbour's offer of the writes in its context `theirs`. Either answer carries
    /// this replica's context.
    pub(super) fn answer_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &mut Downlink,
        conn: Conn,
        theirs: &VersionVector,
    ) {
        if !self.accepts(turn, downlink, conn, theirs) {
            return turn.send(conn, Exchange::Decline(self.store.context_for(theirs)));
        }

        let transfer = Transfer::new(turn.now);
        self.sources.active.insert(conn, Source { offered: theirs.clone(), transfer });
        let silent_at = transfer.silent_at(downlink.answer_time(conn));
        self.timers.set_earlier(ReplicaTimer::SourceSilent, silent_at);

        // A neighbour whose log lacks the writes offers a snapshot instead, which is accepted only
        // in reply to a context.
        self.neighbours.record_context_sent(turn.now, conn);
        self.send_held_parts(turn, conn);
        turn.send(conn, Exchange::Accept(self.store.context_for(theirs)));
    }

    /// Ends the fetch over a link, because its writes have arrived or it is silent.
    pub(super) fn end_source(&mut self, now: Time, downlink: &mut Downlink, conn: Conn) {
        let Some(source) = self.sources.active.remove(&conn) else { return };
        downlink.measure(now, conn, &source.transfer);

        if self.sources.active.is_empty() {
            self.timers.cancel(&ReplicaTimer::SourceSilent);
            self.timers.cancel(&ReplicaTimer::SourceOutrun);
        }
        self.timers.invite_offers(now);
    }

    /// Sends the context to a neighbour that has missing writes, so that it offers them.
    pub(super) fn ask_for_writes(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &Downlink,
        conn: Conn,
    ) {
        self.neighbours.record_asked(turn.now, conn);
        if self.sources.awaits_offer(turn.now, conn) {
            return;
        }

        // No offer is awaited while there is a backlog, because `send_context` then sends nothing.
        if self.backlog.is_empty() {
            self.sources.supplier(conn).offer_due = turn.now + downlink.answer_time(conn);
        }
        self.send_context(turn, conn, false);
    }

    /// Handles a neighbour's prompt answer to a ping, with which it may outrun a transfer. The
    /// context makes it repeat its offer.
    pub(crate) fn rival_answered(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if !self.sources.active.is_empty() || self.transfers.is_fetching_any() {
            self.send_context(turn, conn, false);
        }
    }

    /// Decides whether this replica fetches the writes that a neighbour offers with its context
    /// `theirs`. It declines if it does not need them, cannot take them, or expects them in another
    /// way. So no write is on its way here twice.
    fn accepts(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &mut Downlink,
        conn: Conn,
        theirs: &VersionVector,
    ) -> bool {
        // This offer answers any request for writes. `expected` and `awaited` are earlier offers
        // that were declined below, in the hope that their writes would arrive in another way.
        let now = turn.now;
        let supplier = self.sources.supplier(conn);
        supplier.offer_due = now;
        let expected = supplier.expected.take();
        let parts = std::mem::take(&mut supplier.parts);
        supplier.awaited.take_if(|awaited| self.store.covers(&awaited.context));

        // A peer that holds no replica has no name. Room is awaited while the disk is full.
        let takes_no_writes = self.store.name().is_empty()
            || self.is_stopping
            || self.room.is_awaited(now, &self.disk);
        let has_all = self.store.covers(theirs) && !self.lacks_part(&parts);
        if takes_no_writes || has_all {
            return false;
        }

        // A snapshot that is being merged, and the transfers under way, are finished first.
        if self.merging.is_some()
            || !self.may_send_beside_sources(turn, downlink, conn, theirs)
            || !self.transfers.gives_way(turn, downlink, conn)
        {
            return false;
        }

        // Neighbours also push writes unasked, along the broadcast tree. While pushes are arriving,
        // the offer of any other neighbour is declined, unless they have failed to bring all of its
        // last offer (`expected`). A blocked client does not wait for pushes.
        let is_left_to_pushes = !self.sources.supplier(conn).pushes(now)
            && self.sources.is_pushed(now)
            && self.blocked.is_empty()
            && expected.is_none_or(|expected| self.store.covers(&expected));
        let supplier = self.sources.supplier(conn);
        if is_left_to_pushes {
            supplier.expected = Some(theirs.clone());
        }

        // A poor source, such as a distant neighbour, has a `patience`. Its offers are declined
        // even without recent pushes, until none of the offered writes has arrived from elsewhere
        // for that long. `is_left_to_tree` records those writes in `awaited`.
        let is_left_to_tree = supplier.is_left_to_tree(now, &self.store, theirs);

        // These reasons, and a long queue for the disk, pass. So the neighbours are invited to
        // repeat their offers after a short delay.
        if is_left_to_pushes || is_left_to_tree || self.disk.is_far_behind() {
            self.timers.invite_offers(now);
            return false;
        }
        true
    }

    /// Whether the neighbour at `conn`, with its context `theirs`, may send writes although the
    /// fetches from other neighbours may bring the same ones.
    fn may_send_beside_sources(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &mut Downlink,
        conn: Conn,
        theirs: &VersionVector,
    ) -> bool {
        let is_stopping = self.sources.supplier(conn).is_stopping;
        let others = || self.sources.active.iter().filter(|(other, _)| **other != conn);

        let outruns_all = others().all(|(other, source)| {
            let challenge = downlink.challenge(turn, conn, *other, &source.transfer, Terms::BESIDE);
            if let Challenge::NotBefore(at) = challenge {
                self.timers.set_earlier(ReplicaTimer::SourceOutrun, at);
            }
            challenge == Challenge::Won
        });
        if outruns_all || !is_stopping {
            return outruns_all;
        }

        // A neighbour that is stopping cannot wait for its turn. It is declined only if the other
        // fetches bring all of its writes.
        let mut expected = self.store.context().clone();
        for (_, source) in others() {
            expected.merge(&source.offered);
        }
        !self.store.is_as_far(&expected, theirs)
    }

    /// Gives up the sources that have fallen silent, and sets the timer for the next check.
    pub(super) fn check_sources(&mut self, turn: &mut PeerTurn<'_>, downlink: &mut Downlink) {
        let sources = self.sources.active.iter().map(|(conn, source)| (*conn, source.transfer));
        for (conn, transfer) in sources.collect::<Vec<_>>() {
            let silent_at = transfer.silent_at(downlink.answer_time(conn));
            if turn.now < silent_at {
                self.timers.set_earlier(ReplicaTimer::SourceSilent, silent_at);
            } else {
                turn.timed_out("offered writes");
                self.end_source(turn.now, downlink, conn);
            }
        }
    }

    /// Whether a transfer under way may bring one of these writes. An accepted offer counts once
    /// bytes have arrived, because a replica with a stalled disk also offers writes that only a
    /// snapshot could carry.
    pub(crate) fn is_fetching(&self, now: Time, writes: &VersionVector) -> bool {
        let sources = self.sources.active.values();
        let mut sending = sources.filter(|source| source.transfer.since < source.transfer.progress);
        self.transfers.is_fetching_any()
            || self.merging.is_some()
            || self.has_growing_part(now, writes)
            || sending.any(|source| self.store.lacks_common(writes, &source.offered))
    }

    /// The next missing writes of the transfers that have lasted for `time`, and have made progress
    /// within that time.
    pub(crate) fn slow_fetches(&self, now: Time, time: Duration) -> Vec<Dot> {
        // A batch may come in many short transfers.
        let slow_writers = self.store.unfinished.slow_writers(now, time);
        let next_of =
            |writer: &Replica| Dot { replica: writer.clone(), count: self.store.count(writer) + 1 };
        let mut dots: Vec<Dot> = slow_writers.map(next_of).collect();

        for Source { offered, transfer } in self.sources.active.values() {
            let has_lasted = now.since(transfer.since) >= time;
            let makes_progress = now.since(transfer.progress) < time;
            if !has_lasted || !makes_progress {
                continue;
            }

            for (replica, last) in offered.iter() {
                let count = self.store.count(replica) + 1;
                if count <= last {
                    dots.push(Dot { replica: replica.clone(), count });
                }
            }
        }
        dots
    }

    /// Notes that the first `bytes` of a message have arrived over a link. A transfer over that
    /// link is then not silent.
    pub(crate) fn arriving(&mut self, now: Time, conn: Conn, bytes: usize) {
        if let Some(source) = self.sources.active.get_mut(&conn) {
            source.transfer.part_arrived(now, bytes);
            self.expiries.transfer_progress_at = now;
        }
        if let Some(transfer) = self.transfers.fetch_from(conn) {
            transfer.part_arrived(now, bytes);
            self.expiries.transfer_progress_at = now;
            self.timers.set(ReplicaTimer::FetchTimeout, now + FETCH_TIMEOUT);
        }
    }
}
