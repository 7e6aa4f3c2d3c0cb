//! A disk without room for the writes of other replicas (docs/design/store.md).
//!
//! Such a replica is not ready, and fetches nothing that it would have to discard. It tries again when its disk has more
//! room. It also asks its neighbours for the size of their stores, and fetches a snapshot once keys were deleted.

use std::time::Duration;

use super::{
    Conn, Limit, OpenPaths, PeerTurn, Progress, ReplicaTimer, Replication, Time, VersionVector,
};

/// Interval at which the room is checked, and the neighbours are asked for their sizes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes a second that failed attempts may take on average.
const WASTED_RATE: u64 = 32 << 10;
/// Longest pause between two attempts.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// Time for which a lack of room does not count. A checkpoint may bring it back.
const GRACE: Duration = Duration::from_secs(3);
/// Time after an attempt was due in which it has to fail again. Otherwise the missing writes may be gone.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Factor by which a snapshot certainly exceeds the room. The room allows for the worst case.
const CERTAINLY: u64 = 2;

#[derive(Debug)]
pub(super) struct Shortage {
    pub since: Time,
    /// The writes that had no room.
    wanted: VersionVector,
    /// The room at the last failure.
    room: u64,
    /// The time of the next attempt.
    retry_at: Time,
    /// The bytes of the neighbour's store whose snapshot was last tried.
    tried_size: u64,
}

impl Replication {
    /// Whether this replica lacks writes for which its disk has no room.
    pub(crate) fn lacks_room(&self, now: Time) -> bool {
        self.shortage.as_ref().is_some_and(|shortage| now.since(shortage.since) >= GRACE)
    }

    /// Whether no writes are fetched at present.
    pub(super) fn awaits_room(&self, now: Time) -> bool {
        self.shortage.as_ref().is_some_and(|shortage| now < shortage.retry_at)
    }

    /// Notes that the `wanted` writes have no room, after `wasted` bytes were fetched.
    pub(super) fn note_shortage(
        &mut self,
        turn: &mut PeerTurn<'_>,
        wanted: VersionVector,
        wasted: usize,
    ) {
        turn.over_limit(Limit::Unwritten, None);
        let pause =
            Duration::from_secs(wasted as u64 / WASTED_RATE).clamp(2 * CHECK_INTERVAL, MAX_PAUSE);
        let (since, retry_at, tried_size) = match &self.shortage {
            Some(last) => (last.since, last.retry_at.max(turn.now + pause), last.tried_size),
            None => (turn.now, turn.now + pause, u64::MAX),
        };
        let room = self.durability.room_for_replicas();
        self.shortage = Some(Shortage { since, wanted, room, retry_at, tried_size });
        self.timers.set_if_unset(ReplicaTimer::Room, turn.now + CHECK_INTERVAL);
    }

    pub(super) fn send_size(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        turn.send(
            conn,
            Progress::Size { bytes: self.store.bytes() as u64, writes: self.store.cover().clone() },
        );
    }

    /// Handles the size of a neighbour's store.
    pub(super) fn on_store_size(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        bytes: u64,
        writes: VersionVector,
    ) {
        if self.store.covers(&writes) {
            return;
        }
        let added = bytes.saturating_sub(self.store.bytes() as u64);
        if added / CERTAINLY > self.durability.room_for_replicas() {
            return self.note_shortage(turn, writes, 0);
        }
        // The neighbour's log may still have the deleted values, which a snapshot leaves out. A size counts as tried
        // only if its fetch can begin now.
        if let Some(shortage) = &mut self.shortage
            && bytes < shortage.tried_size - shortage.tried_size / 4
            && !self.jobs.is_merging()
            && !self.transfers.is_fetching_any()
        {
            (shortage.tried_size, shortage.retry_at) = (bytes, turn.now);
            self.fetch_snapshot(turn, conn);
        }
    }

    pub(super) fn check_room(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        let now = turn.now;
        let is_over = |shortage: &mut Shortage| {
            self.store.covers(&shortage.wanted) || now.since(shortage.retry_at) > FORGET_AFTER
        };
        self.shortage.take_if(is_over);
        let Some(shortage) = &mut self.shortage else { return };
        if self.durability.room_for_replicas() > shortage.room.saturating_add(shortage.room / 4) {
            shortage.retry_at = shortage.retry_at.min(now);
        }
        if shortage.retry_at <= now {
            self.invite_offers(now);
        }
        if self.lacks_room(now) {
            turn.send_many(paths.all.clone(), Progress::AskSize);
        }
        self.timers.set(ReplicaTimer::Room, now + CHECK_INTERVAL);
    }
}
