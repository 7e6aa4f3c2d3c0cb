//! A disk without room for the writes of other replicas (docs/design/store.md).
//!
//! Such a replica is not ready, and fetches nothing that it would have to discard. A failed attempt
//! shows how much room the missing writes need. One rule allows the next attempt
//! ([`Shortage::allows_attempt`]): the disk has that room, or the figure has expired. It has to
//! expire, because it allows for the worst case, and not every neighbour reports deletes.
//!
//! For example, a snapshot of 21 MiB fails with room for 15 MiB. The abandoned merge gives those 15
//! MiB back, which changes nothing. The replica fetches again once the room has grown by 6 MiB, or
//! a neighbour's store has shrunk by as much, and otherwise after ten minutes.

use std::time::Duration;

use super::{
    Conn, Limit, OpenPaths, PeerTurn, Progress, ReplicaTimer, Replication, Time, VersionVector,
};

/// Interval at which the room is checked, and the sizes of the neighbours' stores are requested.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes a second that failed attempts may take on average.
const WASTED_RATE: u64 = 32 << 10;
/// Longest pause between two attempts.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// Time for which a lack of room does not count. A checkpoint may bring it back.
const GRACE: Duration = Duration::from_secs(3);
/// Time after an attempt was due in which it has to fail again. Otherwise the missing writes may be
/// gone.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Factor by which the size of a snapshot has to exceed the room before it counts as too large
/// without an attempt. The room allows for the worst case.
const CERTAINLY: u64 = 2;

/// A lack of room on the disk for writes of other replicas.
#[derive(Debug)]
pub(super) struct Shortage {
    /// The time of the first failed attempt.
    pub since: Time,
    /// The writes that had no room.
    wanted: VersionVector,
    /// The bytes of room that they need.
    needed: u64,
    /// The time at which that figure expires, so that another attempt is allowed.
    expires: Time,
    /// The bytes of the neighbour's store whose snapshot has failed. None if no snapshot was tried.
    tried_size: Option<u64>,
}

impl Shortage {
    /// Whether the missing writes may be fetched. `size` is that of the neighbour's store, if a
    /// snapshot is to be fetched from it. Only a snapshot leaves out the values that were deleted
    /// since the last attempt.
    fn allows_attempt(&self, now: Time, room: u64, size: Option<u64>) -> bool {
        // If no snapshot was tried, any amount may have been deleted.
        let tried_size = self.tried_size.unwrap_or(u64::MAX);
        let deleted = size.map_or(0, |size| tried_size.saturating_sub(size));
        self.needed.saturating_sub(deleted) <= room || self.expires <= now
    }
}

impl Replication {
    /// Whether this replica lacks writes for which its disk has no room.
    pub(crate) fn lacks_room(&self, now: Time) -> bool {
        self.shortage.as_ref().is_some_and(|shortage| now.since(shortage.since) >= GRACE)
    }

    /// Whether all offers are declined at present, because the disk has no room for the missing
    /// writes.
    pub(super) fn awaits_room(&self, now: Time) -> bool {
        let room = self.disk.room_for_replicas();
        self.shortage.as_ref().is_some_and(|shortage| !shortage.allows_attempt(now, room, None))
    }

    /// Records that a fetch of the `wanted` writes has failed, or would fail, because the disk
    /// lacks the `needed` bytes of room. `wasted` bytes were fetched in vain. Offers of writes are
    /// then declined until there is that room, or until a pause `expires`. Returns the record.
    pub(super) fn note_shortage(
        &mut self,
        turn: &mut PeerTurn<'_>,
        wanted: VersionVector,
        needed: u64,
        wasted: u64,
    ) -> &mut Shortage {
        turn.over_limit(Limit::Unwritten, None);

        // The more an attempt has wasted, the longer is the pause before the next one.
        let pause = Duration::from_secs(wasted / WASTED_RATE).clamp(2 * CHECK_INTERVAL, MAX_PAUSE);
        let since = self.shortage.as_ref().map_or(turn.now, |last| last.since);
        let mut next =
            Shortage { since, wanted, needed, expires: turn.now + pause, tried_size: None };

        // While an earlier pause runs, the stricter figures hold, and the size of its failed
        // snapshot is kept. Otherwise a small write that fails too would shorten the wait for a
        // large snapshot.
        if let Some(last) = self.shortage.as_ref().filter(|last| turn.now < last.expires) {
            next.needed = needed.max(last.needed);
            next.expires = next.expires.max(last.expires);
            next.tried_size = last.tried_size;
            // The set stops growing at the size limit of a context. Only malicious neighbours reach
            // that.
            if last.wanted.is_sane() {
                next.wanted.merge(&last.wanted);
            }
        }

        self.timers.set_if_unset(ReplicaTimer::Room, turn.now + CHECK_INTERVAL);
        self.shortage.insert(next)
    }

    /// Notes that a snapshot with these `bytes` did not fit into the `room` that its merge began
    /// with.
    pub(super) fn note_failed_snapshot(
        &mut self,
        turn: &mut PeerTurn<'_>,
        wanted: VersionVector,
        bytes: u64,
        room: u64,
    ) {
        // A snapshot may fail although it seemed to fit, for example under a quota. It then needs
        // clearly more.
        let needed = bytes.max(room.saturating_add(room / 4));
        let tried_size = Some(self.offered_size);

        // The figures of this attempt replace those of earlier ones.
        let shortage = self.note_shortage(turn, wanted, needed, bytes);
        shortage.needed = needed;
        shortage.tried_size = tried_size;
    }

    /// Sends a neighbour the bytes of this store, and writes that stand for its context.
    pub(super) fn send_size(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        turn.send(
            conn,
            Progress::Size { bytes: self.store.bytes() as u64, writes: self.store.cover().clone() },
        );
    }

    /// Decides from the `bytes` of a neighbour's store whether its snapshot can fit on this disk.
    /// The size arrives before the offer of a snapshot, or on request while the disk here is full.
    /// `writes` imply all that the neighbour has.
    pub(super) fn on_store_size(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        bytes: u64,
        writes: VersionVector,
    ) {
        let has_snapshot_under_way = self.jobs.is_merging() || self.transfers.is_fetching_any();
        if has_snapshot_under_way || self.store.covers(&writes) {
            return;
        }
        // If the snapshot fails, later sizes are compared with this one.
        self.offered_size = bytes;

        // The reported room is a cautious estimate. So a snapshot is ruled out without an attempt
        // only if the growth of the store exceeds the room by the factor `CERTAINLY`.
        let room = self.disk.room_for_replicas();
        let least_needed = bytes.saturating_sub(self.store.bytes() as u64) / CERTAINLY;
        if least_needed > room {
            self.note_shortage(turn, writes, least_needed, 0);
            return;
        }

        // Deletes may have shrunk the neighbour's store enough since the failed attempt. Then a
        // snapshot is requested directly, because the neighbour would offer its log, which may
        // still have the deleted values.
        let snapshot_may_fit = self
            .shortage
            .as_ref()
            .is_some_and(|shortage| shortage.allows_attempt(turn.now, room, Some(bytes)));
        if self.awaits_room(turn.now) && snapshot_may_fit {
            self.fetch_snapshot(turn, conn);
        }
    }

    /// Runs every second while the disk lacks room for the writes of other replicas, and this
    /// replica declines their offers. Ends that shortage, or invites offers for another attempt.
    pub(super) fn check_room(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        let now = turn.now;

        // `expires` is the time from which another attempt is allowed. If none has failed for long
        // after that, the missing writes may no longer exist, so the shortage ends without them.
        let Some(shortage) = &mut self.shortage else { return };
        let is_outdated = now.since(shortage.expires) > FORGET_AFTER;
        if is_outdated || self.store.covers(&shortage.wanted) {
            self.shortage = None;
            // Offers of further writes may have been declined meanwhile.
            return self.invite_offers(now);
        }

        // Enough room allows an attempt early. `expires` then moves to now, so that the time limit
        // above counts from this attempt.
        if shortage.allows_attempt(now, self.disk.room_for_replicas(), None) {
            shortage.expires = shortage.expires.min(now);
            self.invite_offers(now);
        }

        // Deletes may have made a neighbour's store small enough, so the sizes are requested.
        if self.lacks_room(now) {
            turn.send_many(paths.all.clone(), Progress::AskSize);
        }
        self.timers.set(ReplicaTimer::Room, now + CHECK_INTERVAL);
    }
}
