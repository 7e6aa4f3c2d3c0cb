//! Sends writes to the neighbours, so that each one gets a write about once.
//!
//! Small writes are pushed along the tree, to neighbours that have all earlier ones. Everything else is
//! offered when the uplink has room. A neighbour that accepts the offer (`sources`) gets a frame of the writes beyond its
//! context (docs/design/slow-links.md).
//!
//! A link that carries a stream gets all writes in order, without offers (`gossip::crossing`).
//!
//! A neighbour of an earlier release knows no offers. It gets all pushes, and a repair for its context.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::{
    ANNOUNCE_DELAY, Conn, FRAME, OpenPaths, PeerTurn, Replication, StoreSync, Time, VersionVector,
    Write, expiry,
};
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::gossip::crossing::STREAM_BYTES;
use crate::proto::gossip::uplink::{LARGE, Traffic, Uplink};
use crate::proto::kv::durability::DeferredAction;
use crate::proto::message::Breach;
use crate::proto::message::signal::Exchange;

/// Pause before the next offer to a neighbour that has declined one.
const DECLINED_PAUSE: Duration = Duration::from_millis(20);
/// Pause before the next offer to a neighbour that has kept nothing of the last one. Its disk may be full.
const FRUITLESS_PAUSE: Duration = Duration::from_secs(1);
/// Maximum bytes of writes that wait for one stream. Most share their memory with the store. A neighbour that
/// is further behind gets offers again.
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

    /// Takes the writes of the next part.
    fn take_part(&mut self) -> Vec<Arc<Write>> {
        let (mut part, end) = (Vec::new(), self.bytes.saturating_sub(STREAM_BYTES));
        while self.bytes > end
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
    /// Bytes that the neighbour gets beyond a frame if it accepts an offer. None once it has got them.
    offered: Option<usize>,
    /// Bytes of that frame. None if the uplink has no room for it any more.
    frame: Option<usize>,
    next_offer: Time,
    /// Number of writes that the neighbour had when it last accepted an offer.
    accepted_with: Option<u64>,
    /// Set while the neighbour wants a stream.
    stream: Option<StreamQueue>,
}

impl Feed {
    fn has_queue(&self) -> bool {
        self.stream.as_ref().is_some_and(|queue| !queue.writes.is_empty())
    }

    /// Drops the writes that wait for the stream. Returns whether there were any.
    fn drop_queue(&mut self) -> bool {
        let had_queue = self.has_queue();
        self.is_behind |= had_queue;
        self.stream.iter_mut().for_each(|queue| *queue = StreamQueue::default());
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
    /// Has writes offered over a link. Returns false if the neighbour knows no offers.
    pub fn owe(&mut self, conn: Conn) -> bool {
        let is_known = self.links.contains_key(&conn);
        self.owing.extend(is_known.then_some(conn));
        is_known
    }

    /// Drops the writes that wait for streams. Their neighbours get offers instead.
    pub fn drop_queues(&mut self) {
        for (conn, feed) in self.links.iter_mut() {
            self.owing.extend(feed.drop_queue().then_some(*conn));
        }
    }

    pub fn link_down(&mut self, conn: Conn) {
        self.links.remove(&conn);
        self.owing.remove(&conn);
        self.streams.remove(&conn);
    }
}

impl Replication {
    /// Notes that a neighbour understands offers. It gets this replica's context, unless it has it.
    pub(crate) fn offer_to(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.feeds.links.entry(conn).or_default();
        self.sources.link_up(conn);
        if !self.neighbours.was_ever_asked(conn) {
            self.begin_sync(turn, conn);
        }
    }

    /// Whether a neighbour lacks earlier writes, so that no new one is pushed to it.
    pub(crate) fn needs_offers(&self, conn: Conn) -> bool {
        self.feeds.links.get(&conn).is_some_and(|feed| feed.is_behind)
    }

    /// Notes whether a neighbour wants a stream.
    pub(crate) fn set_stream(&mut self, conn: Conn, is_wanted: bool) {
        let Some(feed) = self.feeds.links.get_mut(&conn) else { return };
        if is_wanted {
            feed.stream.get_or_insert_default();
        } else if feed.stream.is_some() {
            self.feeds.owing.extend(feed.drop_queue().then_some(conn));
            feed.stream = None;
        }
    }

    /// Passes on durable writes. `from` is the link over which they have arrived.
    pub(super) fn push(
        &mut self,
        turn: &mut PeerTurn<'_>,
        from: Option<Conn>,
        writes: Vec<Arc<Write>>,
        paths: &OpenPaths,
    ) {
        let Feeds { links, owing, streams } = &mut self.feeds;
        let is_large = writes.iter().map(|write| write.size()).sum::<usize>() >= LARGE;
        for (conn, feed) in links.iter_mut().filter(|(conn, _)| Some(**conn) != from) {
            if let Some(queue) = feed.stream.as_mut()
                && !feed.is_behind
            {
                queue.extend(&writes);
                streams.insert(*conn);
                if queue.bytes <= MAX_STREAM_QUEUE || !feed.drop_queue() {
                    continue;
                }
            }
            let is_eager = paths.eager.contains(conn) || feed.stream.is_some();
            feed.is_behind |= is_large || !is_eager;
            if is_large || is_eager && feed.is_behind {
                owing.insert(*conn);
            }
        }
        let takes_push = |conn: &Conn| {
            links.get(conn).is_none_or(|feed| !feed.is_behind && feed.stream.is_none())
        };
        let eager = paths.eager.iter().copied().filter(|conn| Some(*conn) != from);
        let onward: Vec<Conn> = eager.filter(takes_push).collect();
        if !onward.is_empty() {
            for message in StoreSync::of(writes) {
                self.durability.send(turn, onward.clone(), message);
            }
        }
    }

    /// Sends the writes and the parts of snapshots for which long links have room.
    pub(crate) fn feed_streams(&mut self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink) {
        let Feeds { links, streams, .. } = &mut self.feeds;
        streams.retain(|conn| {
            let Some(queue) = links.get_mut(conn).and_then(|feed| feed.stream.as_mut()) else {
                return false;
            };
            while !queue.writes.is_empty()
                && self.durability.is_durable(queue.batch)
                && uplink.can_stream(*conn)
            {
                for message in StoreSync::of(queue.take_part()) {
                    self.durability.send(turn, vec![*conn], message);
                }
                uplink.end_part(turn, &mut self.durability.sent);
            }
            !queue.writes.is_empty()
        });
        let has_room =
            |conn| uplink.has_room_for(conn, FRAME) && !self.durability.has_messages_for(conn);
        if self.transfers.request_ahead(has_room) {
            self.schedule_step(turn.now);
        }
    }

    /// The links that need an offer, each with the time before which it gets none.
    pub(crate) fn owing_links(&self) -> impl Iterator<Item = (Traffic, Conn, Time)> {
        self.feeds.owing.iter().filter_map(|conn| {
            // The answer to an offer would request the writes of the stream again.
            let feed = self.feeds.links.get(conn).filter(|feed| !feed.has_queue())?;
            Some((Traffic::Writes, *conn, feed.next_offer))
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
        turn.send(conn, Exchange::Offer(self.deliverable()));
    }

    /// Fits the next frame to the bytes that its link carries. Only a whole frame is applied, and all else on the link
    /// waits behind it.
    pub(crate) fn fit_frame(&mut self, conn: Conn, bytes: Option<usize>) {
        self.feeds
            .links
            .entry(conn)
            .and_modify(|feed| feed.frame = bytes.map(|bytes| FRAME.min(bytes)));
    }

    /// Handles a step of an offer. Returns a breach if its context is invalid.
    pub(super) fn on_exchange(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        step: &Exchange,
    ) -> Result<(), Breach> {
        if !step.context().is_none_or(VersionVector::is_sane) {
            return Err(Breach);
        }
        match step {
            Exchange::Offer(theirs) => {
                self.feeds.links.entry(conn).or_default();
                self.answer_offer(turn, conn, theirs);
            }
            Exchange::End => self.end_offer(turn.now, conn),
            Exchange::Accept(theirs) => self.serve_offer(turn, conn, theirs),
            Exchange::Decline(theirs) => {
                let Some(feed) = self.feeds.links.get_mut(&conn) else { return Ok(()) };
                feed.is_behind &= !self.store.is_covered_by(theirs);
                // An offer that was repeated over a slow link may still be accepted.
                feed.next_offer = turn.now + DECLINED_PAUSE;
            }
            Exchange::NoSnapshot(round) => {
                if self.transfers.is_fetching(conn, *round) {
                    self.end_fetch(turn.now);
                }
            }
        }
        Ok(())
    }

    /// Sets the links to the neighbours that lag.
    pub(crate) fn set_lagging(&mut self, conns: Vec<Conn>) {
        self.transfers.lagging = conns;
    }

    /// Declines a snapshot. The neighbour asks again after the next offer, which is not delayed as fruitless.
    pub(super) fn decline_snapshot(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, round: u64) {
        turn.send(conn, Exchange::NoSnapshot(round));
        if let Some(feed) = self.feeds.links.get_mut(&conn) {
            (feed.accepted_with, feed.next_offer) = (None, turn.now + ANNOUNCE_DELAY);
        }
        self.invite_offers(turn.now);
    }

    fn serve_offer(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: &VersionVector) {
        let feed = self.feeds.links.get_mut(&conn);
        if let Some(feed) = feed
            && let Some(cwnd) = feed.offered.take()
        {
            let Some(frame) = feed.frame else {
                self.feeds.owing.insert(conn);
                return self.durability.when_durable(turn, DeferredAction::EndOffer(conn));
            };
            let is_fruitless = feed.accepted_with.replace(theirs.total()) == Some(theirs.total());
            // A neighbour that keeps nothing gets one frame, however much its link could carry.
            let has_more = if is_fruitless {
                self.send_lacking(turn, conn, theirs, None, frame)
            } else if !self.is_disk_stalled() && self.queue_lacking(turn.now, conn, theirs) {
                Some(false)
            } else {
                self.send_lacking(turn, conn, theirs, None, frame + cwnd)
            };
            let feed = self.feeds.links.entry(conn).or_default();
            feed.is_behind = has_more != Some(false);
            if is_fruitless {
                feed.next_offer = turn.now + FRUITLESS_PAUSE;
            }
            self.feeds.owing.extend((has_more == Some(true)).then_some(conn));
            self.durability.when_durable(turn, DeferredAction::EndOffer(conn));
        }
    }

    /// Begins a stream anew with the writes beyond `theirs`. Returns false if the link carries no stream, or
    /// the log lacks some writes.
    fn queue_lacking(&mut self, now: Time, conn: Conn, theirs: &VersionVector) -> bool {
        let Some(queue) = self.feeds.links.get_mut(&conn).and_then(|feed| feed.stream.as_mut())
        else {
            return false;
        };
        *queue = StreamQueue { batch: self.durability.last_batch(), ..StreamQueue::default() };
        let Some(writes) = self.store.since(theirs) else { return false };
        self.counters.repaired += writes.len() as u64;
        queue.extend(&expiry::exported(writes, now));
        self.feeds.streams.insert(conn);
        true
    }
}
