//! Passes a long batch on while it still arrives (docs/design/slow-links.md).
//!
//! A replica applies a batch only once it is whole, so its context names no part of it. If offers
//! named only the context, each hop would add the time of the whole batch. So since protocol 18 an
//! offer and its acceptance also name the sender's [parts](BatchPart), and those travel in frames
//! like any other writes.
//!
//! For example, B has the first 30 writes of a batch, and C the first 10. C accepts B's offer, and
//! gets writes 11 to 30. It may get the rest from another neighbour.

use std::sync::Arc;
use std::time::Duration;

use super::{
    ANNOUNCE_DELAY, Conn, Dot, Downlink, Exchange, OpenPaths, PeerTurn, ReplicaTimer, Replication,
    Time, Uplink, VersionVector, Write,
};
use crate::proto::message::signal::{BatchPart, MAX_PARTS};

/// Time since its last growth for which a part is offered. It is much shorter than `KEPT_FOR`, so
/// that the part of a crashed writer does not return to a replica that has dropped it.
const OFFERED_FOR: Duration = Duration::from_secs(5);
/// Time without growth after which a part is dropped, unless its link is bringing a payload.
const KEPT_FOR: Duration = Duration::from_secs(60);

impl Replication {
    /// Offers this replica's writes over a link.
    pub(crate) fn make_offer(&mut self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink, conn: Conn) {
        let parts = self.parts_within(turn.now, OFFERED_FOR);
        if !parts.is_empty() && self.feeds.takes_parts(uplink, conn) {
            turn.send(conn, Exchange::OfferedParts(parts));
        }

        let context = self.disk.deliverable(self.store.context());
        self.feeds.make_offer(turn, uplink, conn, context);
    }

    /// Names the parts that this replica has, ahead of its acceptance of an offer.
    pub(super) fn send_held_parts(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        let parts = self.parts_within(turn.now, Duration::MAX);
        if !parts.is_empty() && self.feeds.knows_parts(conn) {
            turn.send(conn, Exchange::HeldParts(parts));
        }
    }

    /// Whether one of a neighbour's parts is longer than this replica's.
    pub(super) fn lacks_part(&self, theirs: &[BatchPart]) -> bool {
        theirs.iter().any(|BatchPart { last, .. }| {
            let applied = self.store.count(&last.replica);
            let waiting = self.store.unfinished.after(&last.replica, applied).count();
            applied + (waiting as u64) < last.count
        })
    }

    /// Handles a message from `conn` that has ended within a batch.
    pub(super) fn part_grew(&mut self, now: Time, uplink: &Uplink, conn: Conn) {
        self.expiries.transfer_progress_at = now;
        self.feeds.owe_parts(uplink, conn);
        self.timers.set_if_unset(ReplicaTimer::Orphans, now + KEPT_FOR);
    }

    /// The writes of the parts that this replica offers, except those in the context `theirs`.
    pub(super) fn offered_writes(&self, now: Time, theirs: &VersionVector) -> Vec<Arc<Write>> {
        let unfinished = &self.store.unfinished;
        let writes = unfinished
            .writers_within(now, OFFERED_FOR)
            .flat_map(|writer| unfinished.after(writer, self.store.count(writer)));
        writes.filter(|write| !self.store.is_known_with(theirs, &write.dot)).cloned().collect()
    }

    /// Whether a part that is growing here belongs to a writer of which `writes` has missing ones.
    pub(super) fn has_growing_part(&self, now: Time, writes: &VersionVector) -> bool {
        let mut writers = self.store.unfinished.writers_within(now, OFFERED_FOR);
        writers.any(|writer| self.store.count(writer) < writes.get(writer))
    }

    /// The parts that have grown within this time.
    fn parts_within(&self, now: Time, time: Duration) -> Vec<BatchPart> {
        let unfinished = &self.store.unfinished;
        let lasts = unfinished
            .writers_within(now, time)
            .filter_map(|writer| unfinished.after(writer, self.store.count(writer)).last());
        let parts = lasts.map(|last| BatchPart { last: last.dot.clone(), written: last.at });
        parts.take(MAX_PARTS).collect()
    }

    /// Drops the parts whose link has ended, or brings no more of them.
    pub(super) fn drop_orphans(&mut self, now: Time, downlink: &Downlink, paths: &OpenPaths) {
        // The end of such a batch may still wait in the backlog.
        if !self.backlog.is_empty() {
            return self.timers.set(ReplicaTimer::Orphans, now + ANNOUNCE_DELAY);
        }

        self.store.unfinished.remove_orphans(|conn, grown| {
            let is_arriving = self.sources.is_active(conn)
                || downlink.link(conn).is_some_and(|link| link.is_receiving(now));
            !paths.all.contains(&conn) || (now.since(grown) >= KEPT_FOR && !is_arriving)
        });
        if self.store.unfinished.bytes() > 0 {
            self.timers.set(ReplicaTimer::Orphans, now + KEPT_FOR);
        }
    }
}

/// Removes from the writes that a neighbour lacks those of its `held` parts.
///
/// A writer that was put back in time may have given the dots of a part to other writes. Those have
/// another time, and are all sent.
pub(super) fn skip_held(writes: &mut Vec<Arc<Write>>, held: &[BatchPart]) {
    for BatchPart { last: Dot { replica, count }, written } in held {
        let is_named = |write: &Write| write.dot.replica == *replica && write.dot.count <= *count;
        let mut named = writes.iter().filter(|write| is_named(write));
        if named.all(|write| write.more && write.at == *written) {
            writes.retain(|write| !is_named(write));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::kv::unfinished::UnfinishedBatches;

    const WRITER: &str = "127.0.0.1:6000@5";

    fn dot(count: u64) -> Dot {
        Dot { replica: WRITER.into(), count }
    }

    /// The writes of a batch with these numbers, made at this time.
    fn batch(counts: std::ops::RangeInclusive<u64>, millis: u64) -> Vec<Arc<Write>> {
        let last = *counts.end();
        let write = |count| Write {
            dot: dot(count),
            past: Default::default(),
            own: 0,
            lamport: count,
            at: Time::from_millis(millis),
            key: "k".into(),
            replaces: Vec::new(),
            value: None,
            more: count < last,
        };
        counts.map(write).map(Arc::new).collect()
    }

    #[test]
    fn a_held_part_is_skipped_unless_its_dots_were_used_again() {
        let left_of = |mut writes: Vec<Arc<Write>>| {
            skip_held(&mut writes, &[BatchPart { last: dot(3), written: Time::from_millis(1) }]);
            writes.iter().map(|write| write.dot.count).collect::<Vec<_>>()
        };
        assert_eq!(left_of(batch(1..=5, 1)), [4, 5]);
        assert_eq!(left_of(batch(1..=5, 2)), [1, 2, 3, 4, 5]);
        assert_eq!(left_of(batch(1..=2, 1)), [1, 2]);
    }

    #[test]
    fn a_part_never_joins_another_batch_with_the_same_dots() {
        let mut unfinished = UnfinishedBatches::default();
        for write in &batch(1..=5, 1)[..4] {
            unfinished.insert(Arc::clone(write));
        }

        let again = batch(1..=3, 2);
        assert_eq!(unfinished.before(&again[2]).len(), 0);
        unfinished.insert(Arc::clone(&again[0]));
        assert_eq!(unfinished.after(&WRITER.into(), 0).count(), 1);
    }
}
