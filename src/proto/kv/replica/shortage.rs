//! A disk without room for the writes of other replicas (docs/design/store.md).
//!
//! Such a replica is not ready, and fetches nothing that it would have to discard. A failed attempt shows how much room
//! the missing writes need. One rule allows the next attempt ([`Shortage::allows_attempt`]): the disk has that room, or
//! the figure has expired. It has to expire, because it allows for the worst case, and not every neighbour reports deletes.
//!
//! For example, a snapshot of 21 MiB fails with room for 15 MiB. The abandoned merge gives those 15 MiB back, which changes
//! nothing. The replica fetches again once the room has grown by 6 MiB, or a neighbour's store has shrunk by as much, and
//! otherwise after ten minutes.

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
    /// The room that they need, and the time at which that figure expires.
    needed: u64,
    expires: Time,
    /// The bytes of the neighbour's store whose snapshot has failed. None if no snapshot was tried.
    tried_size: Option<u64>,
}

impl Shortage {
    /// Whether the missing writes may be fetched. `size` is that of the neighbour's store, if a snapshot is to be fetched
    /// from it. Only a snapshot leaves out the values that were deleted since the last attempt.
    fn allows_attempt(&self, now: Time, room: u64, size: Option<u64>) -> bool {
        let deleted =
            size.map_or(0, |size| self.tried_size.unwrap_or(u64::MAX).saturating_sub(size));
        self.needed.saturating_sub(deleted) <= room || self.expires <= now
    }
}

impl Replication {
    /// Whether this replica lacks writes for which its disk has no room.
    pub(crate) fn lacks_room(&self, now: Time) -> bool {
        self.shortage.as_ref().is_some_and(|shortage| now.since(shortage.since) >= GRACE)
    }

    /// Whether all offers are declined at present.
    pub(super) fn awaits_room(&self, now: Time) -> bool {
        let room = self.durability.room_for_replicas();
        self.shortage.as_ref().is_some_and(|shortage| !shortage.allows_attempt(now, room, None))
    }

    /// Notes that the `wanted` writes lack the `needed` room, after `wasted` bytes were fetched.
    pub(super) fn note_shortage(
        &mut self,
        turn: &mut PeerTurn<'_>,
        wanted: VersionVector,
        needed: u64,
        wasted: u64,
    ) -> &mut Shortage {
        turn.over_limit(Limit::Unwritten, None);
        let pause = Duration::from_secs(wasted / WASTED_RATE).clamp(2 * CHECK_INTERVAL, MAX_PAUSE);
        let since = self.shortage.as_ref().map_or(turn.now, |last| last.since);
        let mut next =
            Shortage { since, wanted, needed, expires: turn.now + pause, tried_size: None };
        // A small write that has no room either must not shorten the wait for a snapshot.
        if let Some(last) = self.shortage.as_ref().filter(|last| turn.now < last.expires) {
            next.needed = needed.max(last.needed);
            next.expires = next.expires.max(last.expires);
            next.tried_size = last.tried_size;
            // Only liars name more than a context can hold.
            if last.wanted.is_sane() {
                next.wanted.merge(&last.wanted);
            }
        }
        self.timers.set_if_unset(ReplicaTimer::Room, turn.now + CHECK_INTERVAL);
        self.shortage.insert(next)
    }

    /// Notes that a snapshot with these `bytes` did not fit into the `room` that its merge began with.
    pub(super) fn note_failed_snapshot(
        &mut self,
        turn: &mut PeerTurn<'_>,
        wanted: VersionVector,
        bytes: u64,
        room: u64,
    ) {
        // A snapshot may fail although it seemed to fit, for example under a quota. It then needs clearly more.
        let needed = bytes.max(room.saturating_add(room / 4));
        let tried_size = Some(self.offered_size);
        let shortage = self.note_shortage(turn, wanted, needed, bytes);
        (shortage.needed, shortage.tried_size) = (needed, tried_size);
    }

    pub(super) fn send_size(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        turn.send(
            conn,
            Progress::Size { bytes: self.store.bytes() as u64, writes: self.store.cover().clone() },
        );
    }

    /// Handles the size of a neighbour's store, which precedes its offer of a snapshot or answers a question.
    pub(super) fn on_store_size(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        bytes: u64,
        writes: VersionVector,
    ) {
        if self.store.covers(&writes) || self.jobs.is_merging() || self.transfers.is_fetching_any()
        {
            return;
        }
        self.offered_size = bytes;
        let room = self.durability.room_for_replicas();
        let least_needed = bytes.saturating_sub(self.store.bytes() as u64) / CERTAINLY;
        let allows = |shortage: &Shortage| shortage.allows_attempt(turn.now, room, Some(bytes));
        if least_needed > room {
            self.note_shortage(turn, writes, least_needed, 0);
        } else if self.awaits_room(turn.now) && self.shortage.as_ref().is_some_and(allows) {
            // The neighbour would offer its log, which may still have the deleted values.
            self.fetch_snapshot(turn, conn);
        }
    }

    pub(super) fn check_room(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        let now = turn.now;
        let is_over = |shortage: &mut Shortage| {
            self.store.covers(&shortage.wanted) || now.since(shortage.expires) > FORGET_AFTER
        };
        if self.shortage.take_if(is_over).is_some() {
            // Offers of further writes may have been declined meanwhile.
            self.invite_offers(now);
        }
        let Some(shortage) = &mut self.shortage else { return };
        if shortage.allows_attempt(now, self.durability.room_for_replicas(), None) {
            shortage.expires = shortage.expires.min(now);
            self.invite_offers(now);
        }
        if self.lacks_room(now) {
            turn.send_many(paths.all.clone(), Progress::AskSize);
        }
        self.timers.set(ReplicaTimer::Room, now + CHECK_INTERVAL);
    }
}
