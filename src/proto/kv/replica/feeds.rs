//! Sends writes to the neighbours, so that each one gets a write about once.
//!
//! Small writes are pushed along the tree, to neighbours that have all earlier ones. Everything
//! else is offered when the uplink has room. A neighbour that accepts the offer (`sources`) gets a
//! frame of the writes beyond its context (docs/design/slow-links.md).
//!
//! A link that carries a stream gets all writes in order, without offers (`gossip::crossing`).
//!
//! A neighbour of an earlier release knows no offers. It gets all pushes, and a repair for its
//! context.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::repairs::Repaired;
use super::{
    ANNOUNCE_DELAY, Conn, FRAME, OpenPaths, PeerTurn, Replication, StoreSync, Time, VersionVector,
    Write, expiry,
};
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::flow::outflow::Traffic;
use crate::proto::flow::scheduler::Candidate;
use crate::proto::flow::sources::Sources;
use crate::proto::flow::uplink::Uplink;
use crate::proto::flow::{Flow, LARGE, STREAM_BYTES};
use crate::proto::kv::durability::DeferredAction;
use crate::proto::message::Breach;
use crate::proto::message::signal::Exchange;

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

/// A neighbour that understands offers.
#[derive(Debug, Default)]
struct Feed {
    /// Whether a write was left out, so that later pushes could not be applied.
    is_behind: bool,
    /// Bytes that the neighbour gets beyond a frame if it accepts an offer. None once it has got
    /// them.
    offered: Option<usize>,
    /// The time before which the neighbour gets no further offer.
    next_offer: Time,
    /// Number of writes that the neighbour had when it last accepted an offer.
    accepted_with: Option<u64>,
    /// The queue is empty unless the neighbour wants a stream.
    stream: StreamQueue,
}

impl Feed {
    fn has_queue(&self) -> bool {
        !self.stream.writes.is_empty()
    }

    /// Drops the writes that wait for the stream. Returns whether there were any.
    fn drop_queue(&mut self) -> bool {
        let had_queue = self.has_queue();
        self.is_behind |= had_queue;
        self.stream = StreamQueue::default();
        had_queue
    }
}

#[derive(Debug, Default)]
pub(super) struct Feeds {
    links: SortedMap<Conn, Feed>,
    /// The links that need an offer.
    owing: SortedSet<Conn>,
    /// The links with writes that wait for their stream.
    streams: SortedSet<Conn>,
}

impl Feeds {
    /// Notes that a link needs an offer of writes. Returns false if the neighbour knows no offers.
    pub fn owe(&mut self, conn: Conn) -> bool {
        let knows_offers = self.links.contains_key(&conn);
        if knows_offers {
            self.owing.insert(conn);
        }
        knows_offers
    }

    /// Drops the writes that wait for streams. Their neighbours get offers instead.
    pub fn drop_queues(&mut self) {
        for (conn, feed) in self.links.iter_mut() {
            let had_queue = feed.drop_queue();
            if had_queue {
                self.owing.insert(*conn);
            }
        }
    }

    /// Decides how each neighbour gets new writes, except the one that they came `from`. Neighbours
    /// whose software is too old for offers are not in `links`, and only get the caller's pushes.
    ///
    /// - A distant neighbour may want a *stream*: all writes in order. They are queued for it here.
    /// - A neighbour on the broadcast tree gets a push from the caller, unless it `is_behind`.
    /// - A neighbour in `owing` later gets an offer, which it may accept or decline.
    /// - Any other neighbour gets nothing now. Small writes reach it over its own links of the
    ///   tree.
    fn route(
        &mut self,
        uplink: &Uplink,
        from: Option<Conn>,
        writes: &[Arc<Write>],
        paths: &OpenPaths,
    ) {
        let is_large = writes.iter().map(|write| write.size()).sum::<usize>() >= LARGE;
        for (conn, feed) in self.links.iter_mut().filter(|(conn, _)| Some(**conn) != from) {
            // A queue that grows too long is dropped. The neighbour is then behind, and gets an
            // offer below.
            let is_stream = uplink.is_stream(*conn);
            if is_stream && !feed.is_behind {
                feed.stream.extend(writes);
                self.streams.insert(*conn);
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
            if is_large || misses_push {
                self.owing.insert(*conn);
            }
        }
    }

    /// Whether new writes may be pushed over an eager link. A neighbour that knows no offers gets
    /// all pushes.
    fn takes_push(&self, uplink: &Uplink, conn: Conn) -> bool {
        self.links.get(&conn).is_none_or(|feed| !feed.is_behind && !uplink.is_stream(conn))
    }

    pub fn link_down(&mut self, conn: Conn) {
        self.links.remove(&conn);
        self.owing.remove(&conn);
        self.streams.remove(&conn);
    }
}

impl Replication {
    /// Notes that a neighbour understands offers. It gets this replica's context, unless it has it.
    pub(crate) fn offer_to(&mut self, turn: &mut PeerTurn<'_>, sources: &mut Sources, conn: Conn) {
        self.feeds.links.entry(conn).or_default();
        sources.link_up(conn);
        if !self.neighbours.was_ever_asked(conn) {
            self.begin_sync(turn, conn);
        }
    }

    /// Whether a neighbour lacks earlier writes, so that no new one is pushed to it.
    pub(crate) fn needs_offers(&self, conn: Conn) -> bool {
        self.feeds.links.get(&conn).is_some_and(|feed| feed.is_behind)
    }

    /// Handles the end of a neighbour's stream. The writes that were waiting for it are offered
    /// instead.
    pub(crate) fn end_stream(&mut self, conn: Conn) {
        let had_queue = self.feeds.links.get_mut(&conn).is_some_and(Feed::drop_queue);
        if had_queue {
            self.feeds.owing.insert(conn);
        }
    }

    /// Passes on writes that are on the disk of their writer: as a push, in a stream, or by a later
    /// offer. `from` is the link over which they have arrived.
    pub(super) fn push(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &Uplink,
        from: Option<Conn>,
        writes: Vec<Arc<Write>>,
        paths: &OpenPaths,
    ) {
        self.feeds.route(uplink, from, &writes, paths);

        let eager = paths.eager.iter().copied().filter(|conn| Some(*conn) != from);
        let onward: Vec<Conn> = eager.filter(|conn| self.feeds.takes_push(uplink, *conn)).collect();
        if !onward.is_empty() {
            for message in StoreSync::of(writes) {
                self.disk.send(turn, onward.clone(), message);
            }
        }
    }

    /// Sends data over distant links ahead of requests, as far as they have room, so that they do
    /// not idle for a round trip after each part. The data is the queued writes of *streams* (links
    /// that get all writes in order), and the parts of snapshots.
    pub(crate) fn feed_streams(&mut self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink) {
        // Queued writes leave only once they are on disk. `end_part` counts each part against the
        // link's room. `streams` keeps the links that still have writes queued.
        let Feeds { links, streams, .. } = &mut self.feeds;
        streams.retain(|conn| {
            let Some(queue) = links.get_mut(conn).map(|feed| &mut feed.stream) else {
                return false;
            };
            while !queue.writes.is_empty()
                && self.disk.is_durable(queue.batch)
                && uplink.can_stream(*conn)
            {
                for message in StoreSync::of(queue.take_part()) {
                    self.disk.send(turn, vec![*conn], message);
                }
                uplink.end_part(turn, &mut self.disk.sent);
            }
            !queue.writes.is_empty()
        });

        // The next part of a snapshot is begun without a request, unless a message for that link
        // still waits for the disk.
        let has_room = |conn| uplink.has_room_for(conn, FRAME) && !self.disk.has_messages_for(conn);
        if self.transfers.request_ahead(has_room) {
            self.schedule_step(turn.now);
        }
    }

    /// The links that need an offer.
    pub(crate) fn owing_links(&self) -> impl Iterator<Item = Candidate> {
        self.feeds.owing.iter().filter_map(|conn| {
            // The answer to an offer would request the writes of the stream again.
            let feed = self.feeds.links.get(conn).filter(|feed| !feed.has_queue())?;
            Some(Candidate { lane: Traffic::Writes, conn: *conn, not_before: feed.next_offer })
        })
    }

    /// Makes an offer over a link, which has room for `cwnd` bytes because of its length.
    pub(crate) fn make_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &mut Uplink,
        conn: Conn,
        cwnd: usize,
    ) {
        self.feeds.owing.remove(&conn);
        self.feeds.links.entry(conn).or_default().offered = Some(cwnd);
        uplink.begin_offer(turn, Traffic::Writes, conn, FRAME, false);
        turn.send(conn, Exchange::Offer(self.disk.deliverable(self.store.context())));
    }

    /// Handles a message of the exchange by which replicas fetch writes. One side sends `Offer`,
    /// and the other answers `Accept` or `Decline`, each with its context. After `Accept` come the
    /// writes, and `End`. This replica may be either side. Returns a breach if a context is
    /// invalid.
    pub(super) fn on_exchange(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        conn: Conn,
        step: &Exchange,
    ) -> Result<(), Breach> {
        if !step.context().is_none_or(VersionVector::is_sane) {
            return Err(Breach);
        }

        match step {
            Exchange::Offer(theirs) => {
                // An entry in `links` records that the neighbour's release understands offers.
                self.feeds.links.entry(conn).or_default();
                self.answer_offer(turn, &mut flow.sources, conn, theirs);
            }
            Exchange::End => self.end_offer(turn.now, &mut flow.sources, conn),
            Exchange::Accept(theirs) => self.serve_offer(turn, &flow.uplink, conn, theirs),
            Exchange::Decline(theirs) => self.on_declined(turn.now, conn, theirs),
            // The neighbour has declined the snapshot that this replica has requested.
            Exchange::NoSnapshot(round) => {
                if self.transfers.is_fetching(conn, *round) {
                    self.end_fetch(turn.now);
                }
            }
        }
        Ok(())
    }

    /// Handles the refusal of an offer by a neighbour with the context `theirs`.
    fn on_declined(&mut self, now: Time, conn: Conn, theirs: &VersionVector) {
        let Some(feed) = self.feeds.links.get_mut(&conn) else { return };

        // A neighbour that has all writes can apply pushes again.
        if self.store.is_covered_by(theirs) {
            feed.is_behind = false;
        }

        // `offered` stays set, because an offer that was repeated over a slow link may still be
        // accepted.
        feed.next_offer = now + DECLINED_PAUSE;
    }

    /// Declines a request for a snapshot. The neighbour requests it again after the next offer,
    /// which is not delayed as fruitless.
    pub(super) fn decline_snapshot(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, round: u64) {
        turn.send(conn, Exchange::NoSnapshot(round));
        if let Some(feed) = self.feeds.links.get_mut(&conn) {
            feed.accepted_with = None;
            feed.next_offer = turn.now + ANNOUNCE_DELAY;
        }
        self.timers.invite_offers(turn.now);
    }

    /// Sends missing writes to a neighbour that has accepted this replica's offer of them with its
    /// context `theirs`. Then signals the end, so that the neighbour may accept other offers.
    fn serve_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &Uplink,
        conn: Conn,
        theirs: &VersionVector,
    ) {
        // Taking `offered` lets each offer be served once. `cwnd` is the bytes that a distant link
        // needs in flight beyond one frame.
        let Some(feed) = self.feeds.links.get_mut(&conn) else { return };
        let Some(cwnd) = feed.offered.take() else { return };

        // Only a whole frame is applied, and all else on the link waits behind it. So it is fitted
        // to the link's rate, which may have become known while the offer waited behind payloads.
        // If this peer's own connection is slow, its slow links carry writes one at a time. There
        // is no frame if such a transfer has begun since the offer. The neighbour then gets a new
        // offer later.
        let Some(frame) = uplink.frame_bytes(turn.now, conn).map(|bytes| FRAME.min(bytes)) else {
            self.feeds.owing.insert(conn);
            return self.disk.when_durable(turn, DeferredAction::EndOffer(conn));
        };

        // The last offer was fruitless if the neighbour has no more writes than it had then. Its
        // disk may be full.
        let is_fruitless = feed.accepted_with == Some(theirs.total());
        feed.accepted_with = Some(theirs.total());

        // A neighbour that keeps nothing gets only one frame. If a neighbour wants a stream (all
        // writes in order, without offers), `queue_lacking` queues them all and returns true. That
        // queue waits for this replica's disk, so it is not used while the disk is stalled.
        let repaired = if is_fruitless {
            self.send_lacking(turn, conn, theirs, None, frame)
        } else if uplink.is_stream(conn)
            && !self.disk.is_stalled()
            && self.queue_lacking(turn.now, conn, theirs)
        {
            Repaired::All
        } else {
            self.send_lacking(turn, conn, theirs, None, frame + cwnd)
        };

        // Pushes resume once the neighbour has been sent all writes. If the log has more for it, it
        // gets another offer.
        let feed = self.feeds.links.entry(conn).or_default();
        feed.is_behind = repaired != Repaired::All;
        if is_fruitless {
            feed.next_offer = turn.now + FRUITLESS_PAUSE;
        }
        if repaired == Repaired::Partly {
            self.feeds.owing.insert(conn);
        }
        self.disk.when_durable(turn, DeferredAction::EndOffer(conn));
    }

    /// Begins a stream anew with the writes beyond `theirs`. Returns false if the log lacks some of
    /// them.
    fn queue_lacking(&mut self, now: Time, conn: Conn, theirs: &VersionVector) -> bool {
        let Some(Feed { stream: queue, .. }) = self.feeds.links.get_mut(&conn) else {
            return false;
        };

        // The log may have writes that are not on disk yet, so the stream waits for the last batch.
        *queue = StreamQueue { batch: self.disk.last_batch(), ..StreamQueue::default() };
        let Some(writes) = self.store.since(theirs) else { return false };
        self.counters.repaired += writes.len() as u64;
        queue.extend(&expiry::exported(writes, now));
        self.feeds.streams.insert(conn);
        true
    }
}
