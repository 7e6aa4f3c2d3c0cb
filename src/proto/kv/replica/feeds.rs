//! Sends writes to the neighbours, so that each one gets a write about once.
//!
//! Small writes are pushed along the tree, to neighbours that have all earlier ones. Everything
//! else is offered when the uplink has room. A neighbour that accepts the offer (`sources`) gets a
//! frame of the writes beyond its context from `repairs` (docs/design/slow-links.md).
//!
//! A link that carries a stream gets all writes in order, without offers (`gossip::crossing`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::repairs::Repaired;
use super::{
    ANNOUNCE_DELAY, BTreeMap, Conn, DurableQueue, Exchange, FRAME, OpenPaths, PeerTurn, StoreSync,
    Time, Uplink, VersionVector, Write,
};
use crate::proto::base::protocol_version::{ProtocolVersion, VERSION_18};
use crate::proto::flow::outflow::Traffic;
use crate::proto::flow::scheduler::Candidate;
use crate::proto::flow::{LARGE, STREAM_BYTES};
use crate::proto::message::signal::BatchPart;

/// Pause before the next offer to a neighbour that has declined one.
const DECLINED_PAUSE: Duration = Duration::from_millis(20);
/// Pause before the next offer to a neighbour that has kept nothing of the last one. Its disk may
/// be full.
const FRUITLESS_PAUSE: Duration = Duration::from_secs(1);
/// Maximum bytes of writes that wait for one stream. Most share their memory with the store. A
/// neighbour that is further behind gets offers again.
const MAX_STREAM_QUEUE: usize = 64 << 20;

/// The writes that wait for room in a stream.
#[derive(Debug, Default)]
struct StreamQueue {
    writes: VecDeque<Arc<Write>>,
    bytes: usize,
    /// The batch that has to be on disk before they are sent.
    batch: u64,
}

impl StreamQueue {
    fn extend(&mut self, writes: &[Arc<Write>]) {
        self.bytes += writes.iter().map(|write| write.size()).sum::<usize>();
        self.writes.extend(writes.iter().cloned());
    }

    /// Takes the writes of the next part, which has about `STREAM_BYTES`.
    fn take_part(&mut self) -> Vec<Arc<Write>> {
        let bytes_left_after = self.bytes.saturating_sub(STREAM_BYTES);
        let mut part = Vec::new();
        while self.bytes > bytes_left_after
            && let Some(write) = self.writes.pop_front()
        {
            self.bytes -= write.size();
            part.push(write);
        }
        part
    }
}

/// The state of the pushes and offers to one neighbour.
#[derive(Debug, Default)]
struct Feed {
    /// Whether the neighbour's replica has sent a message. Its recap of this peer's writes comes
    /// first, and may show that their dots were used before (`reverts`).
    is_checked: bool,
    /// Whether a write was left out, so that later pushes could not be applied.
    is_behind: bool,
    /// Whether the neighbour needs an offer.
    is_owed: bool,
    /// Whether an offer is open, which is served once.
    is_offered: bool,
    /// The time before which the neighbour gets no further offer.
    next_offer: Time,
    /// Number of writes that the neighbour had when it last accepted an offer.
    accepted_with: Option<u64>,
    /// Whether the neighbour's protocol version has the parts of batches (`parts`).
    knows_parts: bool,
    /// The parts that the neighbour has named for its next acceptance.
    held: Vec<BatchPart>,
    /// The queue is empty unless the neighbour wants a stream.
    stream: StreamQueue,
}

impl Feed {
    fn has_queue(&self) -> bool {
        !self.stream.writes.is_empty()
    }

    /// Drops the writes that wait for the stream. They are offered instead.
    fn drop_queue(&mut self) {
        if self.has_queue() {
            self.is_behind = true;
            self.is_owed = true;
        }
        self.stream = StreamQueue::default();
    }
}

/// One `Feed` for each neighbour, from the start of its link to the end.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    links: BTreeMap<Conn, Feed>,
}

impl Feeds {
    pub(super) fn link_up(&mut self, conn: Conn, version: ProtocolVersion) {
        self.links.entry(conn).or_default().knows_parts = version >= VERSION_18;
    }

    pub(super) fn link_down(&mut self, conn: Conn) {
        self.links.remove(&conn);
    }

    /// Lets a neighbour get this peer's own writes, now that its replica has sent a message.
    pub(super) fn mark_checked(&mut self, conn: Conn) {
        if let Some(feed) = self.links.get_mut(&conn) {
            feed.is_checked = true;
        }
    }

    /// Notes that a link needs an offer of writes.
    pub(crate) fn owe(&mut self, conn: Conn) {
        if let Some(feed) = self.links.get_mut(&conn) {
            feed.is_owed = true;
        }
    }

    /// Notes that the links need an offer of a part that has arrived over the link `from`.
    pub(super) fn owe_parts(&mut self, uplink: &Uplink, from: Conn) {
        for (conn, feed) in &mut self.links {
            feed.is_owed |= *conn != from && feed.knows_parts && !uplink.is_stream(*conn);
        }
    }

    pub(super) fn knows_parts(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|feed| feed.knows_parts)
    }

    /// Whether a neighbour is offered parts. A stream carries only whole batches.
    pub(super) fn takes_parts(&self, uplink: &Uplink, conn: Conn) -> bool {
        self.knows_parts(conn) && !uplink.is_stream(conn)
    }

    pub(super) fn set_held(&mut self, conn: Conn, parts: Vec<BatchPart>) {
        if let Some(feed) = self.links.get_mut(&conn) {
            feed.held = parts;
        }
    }

    pub(super) fn take_held(&mut self, conn: Conn) -> Vec<BatchPart> {
        self.links.get_mut(&conn).map(|feed| std::mem::take(&mut feed.held)).unwrap_or_default()
    }

    /// Whether a neighbour lacks earlier writes, so that no new one is pushed to it.
    pub(crate) fn needs_offers(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|feed| feed.is_behind)
    }

    /// Whether a neighbour gets the latest writes from this peer, and not by way of other members.
    pub(crate) fn supplies(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|feed| !feed.is_behind || feed.is_owed || feed.is_offered)
    }

    /// Handles the end of a neighbour's stream. The writes that were waiting for it are offered
    /// instead.
    pub(crate) fn end_stream(&mut self, conn: Conn) {
        if let Some(feed) = self.links.get_mut(&conn) {
            feed.drop_queue();
        }
    }

    /// Drops the writes that wait for streams. Their neighbours get offers instead.
    pub(super) fn drop_queues(&mut self) {
        for feed in self.links.values_mut().filter(|feed| feed.has_queue()) {
            feed.drop_queue();
        }
    }

    /// Passes on writes: as a push, in a stream, or by a later offer. `from` is the link over which
    /// they have arrived, and does not get them.
    ///
    /// - A distant neighbour may want a [stream](crate::proto::message::signal::Signal::Stream).
    ///   All writes are queued for it here, in order.
    /// - A neighbour on the broadcast tree gets a push, unless it `is_behind`.
    /// - A neighbour that `is_owed` later gets an offer, which it may accept or decline.
    /// - Any other neighbour gets nothing now. Small writes reach it over its own links of the
    ///   tree.
    pub(super) fn push(
        &mut self,
        turn: &mut PeerTurn<'_>,
        disk: &mut DurableQueue,
        uplink: &Uplink,
        from: Option<Conn>,
        writes: Vec<Arc<Write>>,
        paths: &OpenPaths,
    ) {
        let is_large = writes.iter().map(|write| write.size()).sum::<usize>() >= LARGE;
        for (conn, feed) in self.links.iter_mut().filter(|(conn, _)| Some(**conn) != from) {
            feed.is_behind |= from.is_none() && !feed.is_checked;

            // A queue that grows too long is dropped. The neighbour is then behind, and gets an
            // offer.
            let is_stream = uplink.is_stream(*conn);
            if is_stream && !feed.is_behind {
                feed.stream.extend(&writes);
                if feed.stream.bytes <= MAX_STREAM_QUEUE {
                    continue;
                }
                feed.drop_queue();
            }

            // Only small writes are pushed, and only over the tree's (eager) links. A neighbour
            // that does not get these is behind: it lacks the causal past of later pushes.
            let is_eager = paths.eager.contains(conn) || is_stream;
            feed.is_behind |= is_large || !is_eager;

            // Large writes are offered to all neighbours. Small ones are offered only in place of a
            // push.
            let misses_push = is_eager && feed.is_behind;
            feed.is_owed |= is_large || misses_push;
        }

        let eager = paths.eager.iter().copied().filter(|conn| Some(*conn) != from);
        let onward: Vec<Conn> = eager.filter(|conn| self.takes_push(uplink, *conn)).collect();
        if !onward.is_empty() {
            for message in StoreSync::of(writes) {
                disk.send(turn, onward.clone(), message);
            }
        }
    }

    /// Whether new writes may be pushed over an eager link.
    fn takes_push(&self, uplink: &Uplink, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|feed| !feed.is_behind && !uplink.is_stream(conn))
    }

    /// Sends the queued writes of streams, as far as their links have room.
    pub(super) fn feed_streams(
        &mut self,
        turn: &mut PeerTurn<'_>,
        disk: &mut DurableQueue,
        uplink: &mut Uplink,
    ) {
        // `end_part` counts each part against the link's room.
        for (conn, feed) in &mut self.links {
            while feed.has_queue() && disk.is_durable(feed.stream.batch) && uplink.can_stream(*conn)
            {
                for message in StoreSync::of(feed.stream.take_part()) {
                    disk.send(turn, vec![*conn], message);
                }
                uplink.end_part(turn, &mut disk.sent);
            }
        }
    }

    /// The links that need an offer.
    pub(crate) fn owing_links(&self) -> impl Iterator<Item = Candidate> {
        // While writes wait for a stream, the answer to an offer would request them again.
        let owing = self.links.iter().filter(|(_, feed)| feed.is_owed && !feed.has_queue());
        let class = Traffic::Writes;
        owing.map(move |(conn, feed)| Candidate { class, conn: *conn, not_before: feed.next_offer })
    }

    /// Offers the writes in `context` over a link.
    pub(super) fn make_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &mut Uplink,
        conn: Conn,
        context: VersionVector,
    ) {
        let feed = self.links.entry(conn).or_default();
        feed.is_owed = false;
        feed.is_offered = true;

        uplink.begin_offer(turn, Traffic::Writes, conn, FRAME, false);
        turn.send(conn, Exchange::Offer(context));
    }

    /// Handles the refusal of an offer by a neighbour that `has_all` writes, or lacks some.
    pub(super) fn on_declined(&mut self, now: Time, conn: Conn, has_all: bool) {
        let Some(feed) = self.links.get_mut(&conn) else { return };

        // A neighbour that has all writes can apply pushes again.
        if has_all {
            feed.is_behind = false;
        }

        // `is_offered` stays set, because an offer that was repeated over a slow link may still be
        // accepted.
        feed.next_offer = now + DECLINED_PAUSE;
    }

    /// Declines a request for a snapshot. The neighbour requests it again after the next offer,
    /// which is not delayed as fruitless.
    pub(super) fn decline_snapshot(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, round: u64) {
        turn.send(conn, Exchange::NoSnapshot(round));
        if let Some(feed) = self.links.get_mut(&conn) {
            feed.accepted_with = None;
            feed.next_offer = turn.now + ANNOUNCE_DELAY;
        }
    }

    /// Takes the open offer of a link, so that each offer is served once. Returns false if there is
    /// none.
    pub(super) fn take_offer(&mut self, conn: Conn) -> bool {
        self.links.get_mut(&conn).is_some_and(|feed| std::mem::take(&mut feed.is_offered))
    }

    /// Notes that a neighbour has accepted an offer while it had `count` writes. Returns whether the
    /// last offer was fruitless: the neighbour has no more writes than it had then. Its disk may be
    /// full, so the next offer waits.
    pub(super) fn note_accepted(&mut self, now: Time, conn: Conn, count: u64) -> bool {
        let feed = self.links.entry(conn).or_default();
        let is_fruitless = feed.accepted_with == Some(count);
        feed.accepted_with = Some(count);
        if is_fruitless {
            feed.next_offer = now + FRUITLESS_PAUSE;
        }
        is_fruitless
    }

    /// Begins a stream anew with these writes, which leave once `batch` is on disk.
    pub(super) fn restart_stream(&mut self, conn: Conn, batch: u64, writes: &[Arc<Write>]) {
        let queue = &mut self.links.entry(conn).or_default().stream;
        *queue = StreamQueue { batch, ..StreamQueue::default() };
        queue.extend(writes);
    }

    /// Notes what a neighbour was sent for an accepted offer. Pushes resume once that is all
    /// writes. If the log has more for the neighbour, it gets another offer.
    pub(super) fn note_served(&mut self, conn: Conn, repaired: Repaired) {
        let feed = self.links.entry(conn).or_default();
        feed.is_behind = repaired != Repaired::All;
        feed.is_owed |= repaired == Repaired::Partly;
    }
}
