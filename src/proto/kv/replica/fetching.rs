//! The messages of a snapshot: its offer, the requests for its parts, and the parts. `steps` merges
//! it.

use super::{
    Breach, Conn, Downlink, FETCH_TIMEOUT, PeerTurn, ReplicaTimer, Replication, Severity, Snapshot,
    Time, Version, VersionVector,
};
use crate::proto::kv::transfers::PartOutcome;

impl Replication {
    /// Handles a snapshot offer, which a neighbour sends if its log no longer has all writes
    /// missing here. An offer is accepted only in reply to this replica's context. Unsolicited
    /// offers are ignored, because a snapshot can remove versions.
    pub(super) fn on_snapshot_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &mut Downlink,
        conn: Conn,
    ) {
        let is_solicited = self.neighbours.accepts_offer(turn.now, conn);
        let is_busy = self.merging.is_some() || self.room.is_awaited(turn.now, &self.disk);
        if is_solicited && !is_busy && self.transfers.gives_way(turn, downlink, conn) {
            self.fetch_snapshot(turn, conn);
        }
    }

    /// Requests a snapshot from a neighbour, in place of any other one.
    fn fetch_snapshot(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        // No need to wait until the context is durable: the request does not change the other
        // side's store.
        turn.send(conn, self.transfers.begin_fetch(turn.now, conn, self.store.context()));
        self.timers.set(ReplicaTimer::FetchTimeout, turn.now + FETCH_TIMEOUT);
    }

    /// Serves a neighbour's request for a part of the snapshot that it has numbered `round`. With
    /// its context `seen` the request begins a new snapshot, and otherwise asks for the next part.
    pub(super) fn on_snapshot_ask(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        round: u64,
        seen: Option<VersionVector>,
    ) {
        // Anchors are writes without a key to which the metadata of clients refers. A snapshot has
        // only versions, so they are sent before its first part.
        if seen.is_some() {
            self.send_anchors(turn, conn);
        }

        let is_served = self.transfers.request_part(&self.store, turn.now, conn, round, seen);
        if !is_served {
            self.feeds.decline_snapshot(turn, conn, round);
            self.timers.invite_offers(turn.now);
        }
    }

    /// Makes the part that a neighbour has requested at once, and not with the next step. A part
    /// that takes several steps is continued in later turns.
    pub(crate) fn hasten_part(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if let Some(part) = self.transfers.continue_part(&self.store, turn.now, conn) {
            self.disk.send_when_durable(turn, conn, part);
        }
    }

    /// Handles a part of the snapshot being fetched: its number, its content, and whether more
    /// follow. Requests the next part, or begins the merge after the last one. Returns a breach if
    /// the snapshot is invalid.
    pub(super) fn on_snapshot_part(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        number: u64,
        mut part: Snapshot,
        more: bool,
    ) -> Result<(), Breach> {
        // JSON that only an earlier release accepted is converted, or the check would refuse it.
        // Values that expire get a deadline by this replica's clock.
        let versions = part.versions.iter_mut().flat_map(|(_, versions)| versions);
        for Version { value, .. } in versions {
            value.make_readable();
            value.import(turn.now);
        }
        self.expiries.transfer_progress_at = turn.now;
        self.snapshot_progress_at = turn.now;
        if !part.is_sane() {
            return Err(Breach);
        }

        // If the context or a seal (a list of last writes) names unknown writes of this very
        // replica, the disk here is an old copy. Only a new name then avoids reusing dots.
        self.rename_if_behind(turn, &part.context);
        for seal in &part.seals {
            self.rename_if_ended(turn, seal);
        }
        let mine = self.store.name();
        if part.context.get(mine) > self.store.count(mine) {
            // A replica that really was behind was renamed just above, and has no writes under its
            // new name. So a snapshot that still claims unknown writes of this replica is forged.
            return self.refuse_snapshot(turn, "it names writes that this replica has not made");
        }

        match self.transfers.receive_part(turn.now, &self.store, number, part, more) {
            PartOutcome::Ended => self.end_fetch(turn.now),
            PartOutcome::Invalid(reason) => return self.refuse_snapshot(turn, reason),
            PartOutcome::More(request) => {
                self.timers.set(ReplicaTimer::FetchTimeout, turn.now + FETCH_TIMEOUT);
                turn.send(conn, request);
            }
            PartOutcome::Complete(snapshot, entries) => {
                self.timers.cancel(&ReplicaTimer::FetchTimeout);
                return self.begin_merge(turn, snapshot, entries);
            }
        }
        Ok(())
    }

    /// Gives up the snapshot being fetched, so that the neighbours offer their writes again.
    pub(super) fn end_fetch(&mut self, now: Time) {
        self.transfers.give_up();
        self.timers.cancel(&ReplicaTimer::FetchTimeout);
        self.timers.invite_offers(now);
    }

    /// Aborts the fetch of an invalid snapshot.
    fn refuse_snapshot(&mut self, turn: &mut PeerTurn<'_>, reason: &str) -> Result<(), Breach> {
        self.transfers.give_up();
        self.timers.cancel(&ReplicaTimer::FetchTimeout);
        turn.note(Severity::Warn, "snapshot refused", vec![("reason", reason.to_owned())]);
        Err(Breach)
    }

    /// Handles the size of a neighbour's store, which shows whether its snapshot can fit on this
    /// disk. `writes` imply all that the neighbour has.
    pub(super) fn on_store_size(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        bytes: u64,
        writes: VersionVector,
    ) {
        let has_snapshot_under_way = self.merging.is_some() || self.transfers.is_fetching_any();
        if has_snapshot_under_way || self.store.covers(&writes) {
            return;
        }

        let room = self.disk.room_for_replicas();
        if let Some(needed) = self.room.note_size(&self.store, room, bytes) {
            self.room.note_shortage(turn, &mut self.timers, writes, needed, 0);
        } else if self.room.allows_only_snapshot(turn.now, room, bytes) {
            // The snapshot is requested directly, because the neighbour would offer its log, which
            // may still have the deleted values.
            self.fetch_snapshot(turn, conn);
        }
    }
}
