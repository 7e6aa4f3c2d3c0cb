//! Compares a neighbour's context with this replica's, and sends the writes that the neighbour
//! lacks.
//!
//! The neighbour gets them only once it has accepted an offer (`feeds`).

use std::sync::Arc;

use super::parts::skip_held;
use super::{
    Conn, DeferredAction, Downlink, FRAME, PeerTurn, Replication, StoreState, StoreSync, Time,
    Uplink, VersionVector, Write, expiry, shortage,
};
use crate::proto::base::bound::Bound;
use crate::proto::base::frames::frames;
use crate::proto::message::signal::BatchPart;

/// Maximum number of writes in one repair, because they are encoded in one turn. The neighbour then
/// requests the next ones.
pub(super) const MAX_REPAIRED: usize = 4_096;
/// Maximum bytes by which a repair grows in order to end with a batch, because they are queued for
/// the link at once. Any batch of an HTTP request is smaller. A snapshot is sent part by part.
const MAX_REST_OF_BATCH: usize = 4 << 20;

/// The result of a *repair*, which sends a neighbour the writes beyond its context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repaired {
    /// It gets all of them.
    All,
    /// It gets the first ones, and lacks more.
    Partly,
    /// It gets none, because the log no longer has them all, a snapshot is smaller, or a batch is
    /// too large.
    NeedsSnapshot,
}

impl Replication {
    /// The neighbour's context may have entries that clock compaction has removed here. Sends this
    /// replica's counts for those entries, so the neighbour can detect missing writes.
    fn send_ended_counts(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: &VersionVector) {
        let context = self.store.context_for(theirs);
        let has_ended_counts = context != *self.store.context();
        if has_ended_counts && self.neighbours.allows_ended_context(turn.now, conn) {
            let message = StoreSync::Context { context, answer: false };
            self.disk.send_when_durable(turn, conn, message);
        }
    }

    /// Sends a neighbour the first writes beyond its context `theirs` and its `parts`, up to
    /// about `most` bytes. If the log lacks some, offers a snapshot instead.
    ///
    /// Normally the writes wait for the held batches. If the disk has stopped answering, that could
    /// take for ever, and this may be their only copy. So they leave at once, except own writes
    /// that are not [confirmed](super::DurableQueue::confirmed). A snapshot would have those, so
    /// none is offered.
    pub(super) fn send_lacking(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        theirs: &VersionVector,
        parts: &[BatchPart],
        most: usize,
    ) -> Repaired {
        let is_stalled = self.disk.is_stalled();
        let Some(mut writes) = self.store.since(theirs) else {
            return self.offer_snapshot(turn, conn);
        };

        if is_stalled {
            let confirmed = self.disk.confirmed(self.store.context());
            writes.retain(|write| self.store.is_known_with(&confirmed, &write.dot));
        }

        if self.feeds.knows_parts(conn) {
            writes.extend(self.offered_writes(turn.now, theirs));
            skip_held(&mut writes, parts);
        }

        let Some(length) = repair_length(&writes, most, &self.store) else {
            return self.offer_snapshot(turn, conn);
        };
        let has_more = length < writes.len();
        writes.truncate(length);

        self.counters.repaired += writes.len() as u64;

        let writes = expiry::exported(writes, turn.now);
        for frame in frames(writes, FRAME.min(most), |write| write.size()) {
            if is_stalled {
                self.disk.send(turn, vec![conn], StoreSync::Writes(frame));
            } else {
                self.disk.when_unheld(turn, DeferredAction::Send(conn, StoreSync::Writes(frame)));
            }
        }
        if has_more { Repaired::Partly } else { Repaired::All }
    }

    /// Offers a snapshot to a neighbour, unless the disk has stopped answering.
    fn offer_snapshot(&self, turn: &mut PeerTurn<'_>, conn: Conn) -> Repaired {
        // The size comes first, so that a neighbour without room need not fetch the snapshot.
        if !self.disk.is_stalled() {
            shortage::send_size(turn, &self.store, conn);
            turn.send(conn, StoreSync::SnapshotOffer);
        }
        Repaired::NeedsSnapshot
    }

    /// Handles a neighbour's context `theirs`. Offers the writes that the neighbour lacks, and
    /// requests those that this replica lacks. Such requests are rate-limited, unless the neighbour
    /// has demanded an `answer`.
    pub(super) fn on_context(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &Downlink,
        conn: Conn,
        theirs: &VersionVector,
        answer: bool,
    ) {
        // If the neighbour has more of this replica's writes than this replica, the disk here is an
        // old copy, and only a new name avoids reusing dots.
        self.rename_if_behind(turn, theirs);
        // A snapshot that is being sent to the neighbour ends if that has all its writes by now.
        self.transfers.end_needless(&self.store, conn, theirs);

        if !self.store.is_covered_by(theirs) {
            self.feeds.owe(conn);
            self.send_ended_counts(turn, conn, theirs);
        }

        let may_ask = answer || !self.neighbours.was_just_asked(turn.now, conn);
        if may_ask && !self.store.covers(theirs) {
            self.ask_for_writes(turn, downlink, conn);
        }
    }

    /// Sends missing writes to a neighbour that has accepted this replica's offer of them with its
    /// context `theirs`. Then signals the end, so that the neighbour may accept other offers.
    pub(super) fn serve_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &Uplink,
        conn: Conn,
        theirs: &VersionVector,
    ) {
        let parts = self.feeds.take_held(conn);
        if !self.feeds.take_offer(conn) {
            return;
        }

        // Only a whole frame is applied, and all else on the link waits behind it. So it is fitted
        // to the link's rate, which may have become known while the offer waited behind payloads.
        // If this peer's own connection is slow, its slow links carry writes one at a time. There
        // is no frame if such a transfer has begun since the offer. The neighbour then gets a new
        // offer later.
        let Some(frame) = uplink.frame_bytes(turn.now, conn).map(|bytes| FRAME.min(bytes)) else {
            self.feeds.owe(conn);
            return self.disk.when_unheld(turn, DeferredAction::EndOffer(conn));
        };

        // A neighbour that keeps nothing gets only one frame. If a neighbour wants a stream,
        // `queue_lacking` queues all writes and returns true. That queue waits for this replica's
        // disk, so it is not used while the disk is stalled.
        let in_parts =
            parts.iter().map(|part| part.last.count.saturating_sub(theirs.get(&part.last.replica)));
        let count = in_parts.fold(theirs.total(), u64::saturating_add);
        let is_fruitless = self.feeds.note_accepted(turn.now, conn, count);
        let repaired = if is_fruitless {
            self.send_lacking(turn, conn, theirs, &parts, frame)
        } else if uplink.is_stream(conn)
            && !self.disk.is_stalled()
            && self.queue_lacking(turn.now, conn, theirs)
        {
            Repaired::All
        } else {
            // A distant link needs its window under way beyond the frame.
            self.send_lacking(turn, conn, theirs, &parts, frame + uplink.offer_room(conn).bytes)
        };

        self.feeds.note_served(conn, repaired);
        self.disk.when_unheld(turn, DeferredAction::EndOffer(conn));
    }

    /// Begins a stream anew with the writes beyond `theirs`. Returns false, and leaves the stream
    /// empty, if the log lacks some of them.
    fn queue_lacking(&mut self, now: Time, conn: Conn, theirs: &VersionVector) -> bool {
        let lacking = self.store.since(theirs);
        let is_in_log = lacking.is_some();
        let writes = expiry::exported(lacking.unwrap_or_default(), now);
        self.counters.repaired += writes.len() as u64;

        // The log may have writes that are still held, so the stream waits for those.
        self.feeds.restart_stream(conn, self.disk.last_held_batch(), &writes);
        is_in_log
    }

    /// Sends data over distant links ahead of requests, as far as they have room, so that they do
    /// not idle for a round trip after each part. The data is the queued writes of
    /// [streams](crate::proto::message::signal::Signal::Stream), and the parts of snapshots.
    pub(crate) fn feed_streams(&mut self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink) {
        self.feeds.feed_streams(turn, &mut self.disk, uplink);

        // The next part of a snapshot is begun without a request, unless a message for that link
        // still waits for the disk.
        let has_room = |conn, unconfirmed| {
            uplink.has_room_for(conn, unconfirmed, FRAME) && !self.disk.has_messages_for(conn)
        };
        if self.transfers.request_ahead(has_room) {
            self.schedule_step(turn.now);
        }
    }
}

/// The number of the `lacking` writes that one repair of about `most` bytes sends. None if the last
/// batch is too large for that.
fn repair_length(lacking: &[Arc<Write>], most: usize, store: &StoreState) -> Option<usize> {
    // A repair is bounded in its number of writes, because they are encoded in one turn, and in
    // bytes.
    let first = lacking.iter().take(Bound::Repaired.applied_to(lacking.len(), MAX_REPAIRED));
    let fitting: Vec<_> = frames(first, most, |write| write.size()).next().unwrap_or_default();

    // A batch that is whole here is sent to its end. If repairs paused within it, a receiver would
    // interleave the batches of many writers, and show each of them late.
    let mut length = fitting.len();
    let mut rest_bytes = 0;
    while let Some([last, next]) = lacking.get(length.saturating_sub(1)..=length)
        && last.more
        && store.has(&next.dot)
    {
        length += 1;
        rest_bytes += next.size();
    }
    (rest_bytes <= MAX_REST_OF_BATCH).then_some(length)
}
