//! Compares a neighbour's context with this replica's, and sends the writes that the neighbour lacks.
//!
//! A neighbour that understands offers gets them only once it has accepted one (`feeds`).

use super::{
    ANNOUNCE_DELAY, Conn, FRAME, OpenPaths, PeerTurn, ReplicaTimer, Replication, StoreSync,
    VersionVector, expiry, frames,
};
use crate::proto::base::bound::Bound;

/// Maximum number of writes in one repair, because they are encoded in one turn. The neighbour then
/// requests the next ones.
pub(super) const MAX_REPAIRED: usize = 4_096;
/// Maximum bytes of one repair. With a congested queue before it, it still fits the queue of its link.
const MAX_REPAIRED_BYTES: usize = 4 << 20;

impl Replication {
    /// Sends a neighbour the writes that it lacks, but not more often than the limits allow.
    /// Otherwise a few bytes from the neighbour could fill this process's memory with queued
    /// messages.
    fn repair(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        theirs: &VersionVector,
        paths: &OpenPaths,
    ) {
        if self.feeds.owe(conn) {
            return self.send_ended_counts(turn, conn, theirs);
        }
        match self.neighbours.defer_repair(turn.now, conn, theirs, self.store.context()) {
            Some(at) => self.timers.set(ReplicaTimer::Repair(conn), at),
            None => self.repair_now(turn, conn, theirs, None, paths),
        }
    }

    /// Sends a neighbour the writes that it lacks. If `had` is given, sends only writes within that
    /// context.
    pub(super) fn repair_now(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        theirs: &VersionVector,
        had: Option<&VersionVector>,
        paths: &OpenPaths,
    ) {
        if self.durability.has_writes_for(conn) || paths.congested.contains(&conn) {
            // The last repair is not even sent. The announcement makes the neighbour ask again.
            return self.timers.set_if_unset(ReplicaTimer::Announce, turn.now + ANNOUNCE_DELAY);
        }
        self.neighbours.record_repair(turn.now, conn, 0);
        self.send_ended_counts(turn, conn, theirs);
        if self.send_lacking(turn, conn, theirs, had, MAX_REPAIRED_BYTES) == Some(true) {
            self.send_context(turn, conn, true);
        }
    }

    /// The neighbour's context may have entries that clock compaction has removed here. Sends this
    /// replica's counts for those entries, so the neighbour can detect missing writes.
    fn send_ended_counts(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: &VersionVector) {
        let context = self.store.context_for(theirs);
        if context != *self.store.context() && self.neighbours.allows_ended_context(turn.now, conn)
        {
            let message = StoreSync::Context { context, answer: false };
            self.durability.send_when_durable(turn, conn, message);
        }
    }

    /// Sends the first writes beyond `theirs`, up to about `most` bytes, and returns whether more are
    /// missing. If the log lacks some, offers a snapshot and returns None.
    ///
    /// With a stalled disk, the confirmed writes leave at once, because no other replica may have them. A snapshot would
    /// have the unconfirmed ones too, so none is offered.
    pub(super) fn send_lacking(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        theirs: &VersionVector,
        had: Option<&VersionVector>,
        most: usize,
    ) -> Option<bool> {
        let confirmed = self.is_disk_stalled().then(|| self.confirmed_context());
        let Some(mut writes) = self.store.since(theirs) else {
            if confirmed.is_none() {
                self.send_size(turn, conn);
                turn.send(conn, StoreSync::SnapshotOffer);
            }
            return None;
        };
        for had in had.into_iter().chain(&confirmed) {
            writes.retain(|write| self.store.is_known_with(had, &write.dot));
        }
        let lacking = writes.len();
        writes.truncate(Bound::Repaired.applied_to(lacking, MAX_REPAIRED));
        let writes: Vec<_> = frames(writes, most, |write| write.size()).next().unwrap_or_default();
        let has_more = writes.len() < lacking;
        self.counters.repaired += writes.len() as u64;
        let bytes = writes.iter().map(|write| write.size()).sum();
        self.neighbours.record_repair(turn.now, conn, bytes);
        for frame in frames(expiry::exported(writes, turn.now), FRAME, |write| write.size()) {
            match confirmed {
                Some(_) => self.durability.send(turn, vec![conn], StoreSync::Writes(frame)),
                None => self.durability.send_when_durable(turn, conn, StoreSync::Writes(frame)),
            }
        }
        Some(has_more)
    }

    pub(super) fn on_context(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        theirs: &VersionVector,
        answer: bool,
        paths: &OpenPaths,
    ) {
        self.rename_if_behind(turn, theirs);
        self.transfers.end_needless(&self.store, conn, theirs);
        if !self.store.is_covered_by(theirs) {
            self.repair(turn, conn, theirs, paths);
        }
        if !self.store.covers(theirs) && (answer || !self.neighbours.was_just_asked(turn.now, conn))
        {
            self.ask_for_writes(turn, conn);
        }
    }
}
