//! A disk without room for the writes of other replicas.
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
    Conn, DurableQueue, Limit, OpenPaths, PeerTurn, Progress, ReplicaTimer, ReplicaTimers,
    StoreState, Time, VersionVector,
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
struct Shortage {
    /// The time of the first failed attempt.
    since: Time,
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

/// The figures of a snapshot whose merge has begun. If the disk fills up, they show what the next
/// attempt needs.
#[derive(Debug)]
pub(super) struct Attempt {
    /// The context of the snapshot.
    pub context: VersionVector,
    /// The bytes of its versions.
    pub bytes: u64,
    /// The room on the disk before the merge.
    pub room: u64,
}

/// Decides whether the room on the disk allows a fetch.
#[derive(Debug, Default)]
pub(crate) struct Room {
    /// Set while the disk has no room for the writes of other replicas.
    shortage: Option<Shortage>,
    /// The bytes of the neighbour's store, as last reported before the fetch of a snapshot began.
    offered_size: u64,
}

impl Room {
    /// The time of the first failed attempt, during a shortage.
    pub(super) fn short_since(&self) -> Option<Time> {
        self.shortage.as_ref().map(|shortage| shortage.since)
    }

    /// Whether this replica lacks writes for which its disk has no room.
    pub(crate) fn is_lacking(&self, now: Time) -> bool {
        self.shortage.as_ref().is_some_and(|shortage| now.since(shortage.since) >= GRACE)
    }

    /// Whether all offers are declined at present, because the disk has no room for the missing
    /// writes.
    pub(super) fn is_awaited(&self, now: Time, disk: &DurableQueue) -> bool {
        let room = disk.room_for_replicas();
        self.shortage.as_ref().is_some_and(|shortage| !shortage.allows_attempt(now, room, None))
    }

    /// Records that a fetch of the `wanted` writes has failed, or would fail, because the disk
    /// lacks the `needed` bytes of room. `wasted` bytes were fetched in vain. Offers of writes are
    /// then declined until there is that room, or until a pause `expires`.
    pub(super) fn note_shortage(
        &mut self,
        turn: &mut PeerTurn<'_>,
        timers: &mut ReplicaTimers,
        wanted: VersionVector,
        needed: u64,
        wasted: u64,
    ) {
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

        timers.set_if_unset(ReplicaTimer::Room, turn.now + CHECK_INTERVAL);
        self.shortage = Some(next);
    }

    /// Notes that a snapshot did not fit on the disk.
    pub(super) fn note_failed_snapshot(
        &mut self,
        turn: &mut PeerTurn<'_>,
        timers: &mut ReplicaTimers,
        attempt: &Attempt,
    ) {
        // A snapshot may fail although it seemed to fit, for example under a quota. It then needs
        // clearly more.
        let needed = attempt.bytes.max(attempt.room.saturating_add(attempt.room / 4));
        self.note_shortage(turn, timers, attempt.context.clone(), needed, attempt.bytes);

        // The figures of this attempt replace those of earlier ones.
        if let Some(shortage) = &mut self.shortage {
            shortage.needed = needed;
            shortage.tried_size = Some(self.offered_size);
        }
    }

    /// Notes the `bytes` of a neighbour's store, which has writes that are missing here. The size
    /// arrives before the offer of a snapshot, or on request while the disk here is full. If that
    /// snapshot cannot fit on the disk, returns the least room that it needs.
    pub(super) fn note_size(&mut self, store: &StoreState, room: u64, bytes: u64) -> Option<u64> {
        // If the snapshot fails, later sizes are compared with this one.
        self.offered_size = bytes;

        // The reported room is a cautious estimate. So a snapshot is ruled out without an attempt
        // only if the growth of the store exceeds the room by the factor `CERTAINLY`.
        let least_needed = bytes.saturating_sub(store.bytes() as u64) / CERTAINLY;
        (least_needed > room).then_some(least_needed)
    }

    /// Whether offers are declined, but deletes have shrunk a neighbour's store to `bytes` that may
    /// fit.
    pub(super) fn allows_only_snapshot(&self, now: Time, room: u64, bytes: u64) -> bool {
        let Some(shortage) = &self.shortage else { return false };
        !shortage.allows_attempt(now, room, None) && shortage.allows_attempt(now, room, Some(bytes))
    }

    /// Runs every second while the disk lacks room for the writes of other replicas, and this
    /// replica declines their offers. Ends that shortage, or invites offers for another attempt.
    pub(super) fn check(
        &mut self,
        turn: &mut PeerTurn<'_>,
        timers: &mut ReplicaTimers,
        store: &StoreState,
        disk: &DurableQueue,
        paths: &OpenPaths,
    ) {
        let now = turn.now;

        // `expires` is the time from which another attempt is allowed. If none has failed for long
        // after that, the missing writes may no longer exist, so the shortage ends without them.
        let Some(shortage) = &mut self.shortage else { return };
        let is_outdated = now.since(shortage.expires) > FORGET_AFTER;
        if is_outdated || store.covers(&shortage.wanted) {
            self.shortage = None;
            // Offers of further writes may have been declined meanwhile.
            return timers.invite_offers(now);
        }

        // Enough room allows an attempt early. `expires` then moves to now, so that the time limit
        // above counts from this attempt.
        if shortage.allows_attempt(now, disk.room_for_replicas(), None) {
            shortage.expires = shortage.expires.min(now);
            timers.invite_offers(now);
        }

        // Deletes may have made a neighbour's store small enough, so the sizes are requested.
        if self.is_lacking(now) {
            turn.send_many(paths.all.clone(), Progress::AskSize);
        }
        timers.set(ReplicaTimer::Room, now + CHECK_INTERVAL);
    }
}

/// Sends a neighbour the bytes of this store, and writes that stand for its context.
pub(super) fn send_size(turn: &mut PeerTurn<'_>, store: &StoreState, conn: Conn) {
    let writes = store.cover().clone();
    turn.send(conn, Progress::Size { bytes: store.bytes() as u64, writes });
}
