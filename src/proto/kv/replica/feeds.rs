//! Sends writes to the neighbours, so that each one gets a write about once.
//!
//! Small writes are pushed along the tree, to neighbours that have all earlier ones. Everything else is
//! offered when the uplink has room. A replica accepts one offer at a time, and gets a frame of the writes
//! beyond its context. So no write is on its way to it twice (docs/design/slow-links.md). A neighbour that stops cannot
//! wait for its turn, so its offer is accepted beside others if it has further writes. Nor does a neighbour wait for a
//! source that is much slower than itself. The cause may be this replica's own link, over which a second fetch would only
//! bring the same writes again. So that neighbour first has to answer a ping promptly.
//!
//! A link that carries a stream gets all writes in order, without offers (`gossip::crossing`).
//!
//! A neighbour of an earlier release knows no offers. It gets all pushes, and a repair for its context.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::{
    ANNOUNCE_DELAY, Conn, FETCH_TIMEOUT, FRAME, OpenPaths, PeerTurn, ReplicaTimer, Replication,
    StoreSync, Time, VersionVector, Write, expiry,
};
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::version_vector::Dot;
use crate::proto::gossip::crossing::STREAM_BYTES;
use crate::proto::gossip::downlink::fetch_rate;
use crate::proto::gossip::uplink::{LARGE, MAX_DELAY, SLOW_FACTOR, Traffic, Uplink, duration_of};
use crate::proto::kv::durability::DeferredAction;
use crate::proto::message::signal::Exchange;
use crate::proto::message::{Breach, Message};

/// Pause before the next offer to a neighbour that has declined one.
const DECLINED_PAUSE: Duration = Duration::from_millis(20);
/// Pause before the next offer to a neighbour that has kept nothing of the last one. Its disk may be full.
const FRUITLESS_PAUSE: Duration = Duration::from_secs(1);
/// Silence of the source after which another offer is accepted, in addition to half the time for which it
/// has made progress.
const SOURCE_SILENCE: Duration = Duration::from_secs(1);
/// Maximum time for which one source excludes the others. It allows for the largest write at 70 kbit/s.
const MAX_SOURCE_TIME: Duration = Duration::from_secs(120);
/// Time that a source has for its first bytes before it can count as slow. It covers a sync, or a lost packet.
const SOURCE_START: Duration = Duration::from_millis(250);
/// Time beyond the round trips within which the answer to a ping shows that no queue has formed before this peer. Two
/// packets take as long at 1 Mbit/s.
const PROMPT_ANSWER: Duration = Duration::from_millis(25);
/// Bytes a second that a neighbour is assumed to reach unless a fetch from it has taken long: 1 Mbit/s.
const LEAST_RATE: u64 = 125_000;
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
    /// Bytes that the neighbour gets if it accepts an offer. None once it has got them.
    offered: Option<usize>,
    next_offer: Time,
    /// Number of writes that the neighbour had when it last accepted an offer.
    accepted_with: Option<u64>,
    /// The context of its last offer, if that was declined because pushes were arriving.
    expected: Option<VersionVector>,
    /// Set while the neighbour wants a stream.
    stream: Option<StreamQueue>,
    /// How long its offers are declined in favour of the tree.
    patience: Option<Duration>,
    awaited: Option<Awaited>,
    is_stopping: bool,
    /// Bytes a second of the last fetch from it.
    rate: Option<u64>,
    /// The time that each wait for it has to allow for its distance.
    round_trips: Duration,
    /// When it was last pinged beside a slow source, and the time of the last ping that it has answered promptly.
    pinged: Time,
    prompt_ping: Time,
    /// The time that its last answer to a ping has taken, with all queues.
    ping_time: Duration,
}

/// The writes of an offer that was declined in favour of the tree.
#[derive(Debug)]
struct Awaited {
    context: VersionVector,
    /// Number of those that are missing, and when it last became smaller.
    missing: (u64, Time),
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

/// A neighbour from which this replica fetches writes.
#[derive(Debug)]
struct Source {
    /// The context of its offer.
    offered: VersionVector,
    since: Time,
    progress: Time,
    /// Bytes of the writes that have arrived, and of the message that is arriving.
    bytes: u64,
    arriving: u64,
    /// The time for which its bytes may wait in queues. Behind a thin link, all sources would seem silent without it.
    queueing: Duration,
}

impl Source {
    fn end(&self) -> Time {
        let end =
            self.progress + SOURCE_SILENCE + self.queueing + self.progress.since(self.since) / 2;
        end.min(self.since + MAX_SOURCE_TIME)
    }
}

#[derive(Debug, Default)]
pub(super) struct Feeds {
    links: SortedMap<Conn, Feed>,
    /// The links that need an offer.
    owing: SortedSet<Conn>,
    /// The links with writes that wait for their stream.
    streams: SortedSet<Conn>,
    sources: SortedMap<Conn, Source>,
    /// Time at which a pushed write was last applied.
    last_push: Time,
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

    /// Whether pushed writes have arrived a moment ago.
    pub fn is_pushed(&self, now: Time) -> bool {
        now.since(self.last_push) < ANNOUNCE_DELAY
    }

    /// Counts writes that have arrived over a link.
    pub fn count_received(&mut self, conn: Conn, writes: &[Arc<Write>]) {
        if let Some(source) = self.sources.get_mut(&conn) {
            source.arriving = 0;
            source.bytes += writes.iter().map(|write| write.size() as u64).sum::<u64>();
        }
    }

    /// Ends the fetch over a link, and remembers its rate. Returns false if there is none.
    fn end_source(&mut self, now: Time, conn: Conn) -> bool {
        let Some(Source { since, bytes, .. }) = self.sources.remove(&conn) else { return false };
        let (feed, took) = (self.links.entry(conn).or_default(), now.since(since));
        let rate = fetch_rate(bytes, took);
        // A short fetch shows only that the link is at least that fast.
        feed.rate =
            if took > MAX_DELAY { Some(rate) } else { feed.rate.max(Some(rate.max(LEAST_RATE))) };
        true
    }

    /// Whether the neighbour at `conn` has answered a ping promptly while all other sources were sending.
    fn is_prompt(&self, conn: Conn) -> bool {
        let pinged = self.links.get(&conn).map_or(Time::default(), |feed| feed.prompt_ping);
        self.sources
            .iter()
            .all(|(other, source)| *other == conn || source.since + SOURCE_START <= pinged)
    }

    /// The time from which all sources are much slower than the neighbour at `conn`, unless more of their bytes arrive.
    fn outrun_at(&self, conn: Conn) -> Option<Time> {
        let slow = self.links.get(&conn)?.rate.unwrap_or(LEAST_RATE) / u64::from(SLOW_FACTOR);
        let mut latest = Time::default();
        for (other, source) in self.sources.iter().filter(|(other, _)| **other != conn) {
            let start = source.since + SOURCE_START + self.links.get(other)?.round_trips;
            latest = latest.max(
                start + duration_of((source.bytes + source.arriving).max(LARGE as u64 / 2), slow),
            );
        }
        Some(latest)
    }

    /// Returns true if writes were being fetched over the link.
    pub fn link_down(&mut self, conn: Conn) -> bool {
        self.links.remove(&conn);
        self.owing.remove(&conn);
        self.streams.remove(&conn);
        self.sources.remove(&conn).is_some()
    }
}

impl Replication {
    /// Notes that a neighbour understands offers. It gets this replica's context, unless it has it.
    pub(crate) fn offer_to(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.feeds.links.entry(conn).or_default();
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

    /// Sets how long the offers of a neighbour are declined in favour of others, and the allowance for its distance.
    pub(crate) fn set_patience(
        &mut self,
        conn: Conn,
        patience: Option<Duration>,
        round_trips: Duration,
    ) {
        let feed = self.feeds.links.entry(conn).or_default();
        (feed.patience, feed.round_trips) = (patience, round_trips);
    }

    /// Passes on durable writes. `from` is the link over which they have arrived.
    pub(super) fn push(
        &mut self,
        turn: &mut PeerTurn<'_>,
        from: Option<Conn>,
        writes: Vec<Arc<Write>>,
        paths: &OpenPaths,
    ) {
        let Feeds { links, owing, streams, sources, last_push } = &mut self.feeds;
        match from.and_then(|conn| sources.get_mut(&conn)) {
            Some(source) => source.progress = turn.now,
            None if from.is_some() => *last_push = turn.now,
            None => {}
        }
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
        // Only a whole frame is applied, and all else on the link waits behind it.
        let bytes = FRAME.min(uplink.bytes_of_a_second(conn));
        self.feeds.links.entry(conn).or_default().offered = Some(bytes + cwnd);
        uplink.begin_offer(turn, Traffic::Writes, conn, bytes, false);
        turn.send(conn, Exchange::Offer(self.deliverable()));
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
                let accepts = self.accepts(turn, conn, theirs);
                if accepts {
                    let source = Source {
                        offered: theirs.clone(),
                        since: turn.now,
                        progress: turn.now,
                        bytes: 0,
                        arriving: 0,
                        queueing: self
                            .feeds
                            .links
                            .get(&conn)
                            .map_or(Duration::ZERO, |feed| 2 * feed.ping_time),
                    };
                    self.timers.set_earlier(ReplicaTimer::SourceSilent, source.end());
                    self.feeds.sources.insert(conn, source);
                    self.neighbours.record_context_sent(turn.now, conn);
                }
                let answer = if accepts { Exchange::Accept } else { Exchange::Decline };
                turn.send(conn, answer(self.store.context_for(theirs)));
            }
            Exchange::Accept(theirs) => self.serve_offer(turn, conn, theirs),
            Exchange::Decline(theirs) => {
                let Some(feed) = self.feeds.links.get_mut(&conn) else { return Ok(()) };
                feed.is_behind &= !self.store.is_covered_by(theirs);
                // An offer that was repeated over a slow link may still be accepted.
                feed.next_offer = turn.now + DECLINED_PAUSE;
            }
            Exchange::End => {
                if self.feeds.end_source(turn.now, conn) {
                    if self.feeds.sources.is_empty() {
                        self.timers.cancel(&ReplicaTimer::SourceSilent);
                        self.timers.cancel(&ReplicaTimer::SourceOutrun);
                    }
                    self.invite_offers(turn.now);
                }
            }
            Exchange::NoSnapshot(round) => {
                if self.transfers.is_fetching(conn, *round) {
                    self.end_fetch(turn.now);
                }
            }
        }
        Ok(())
    }

    /// Announces the context soon, so that neighbours repeat the offers that were declined.
    pub(super) fn invite_offers(&mut self, now: Time) {
        self.timers.set_if_unset(ReplicaTimer::Announce, now + ANNOUNCE_DELAY);
    }

    /// Declines a snapshot. The neighbour asks again after the next offer, which is not delayed as fruitless.
    pub(super) fn decline_snapshot(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, round: u64) {
        turn.send(conn, Exchange::NoSnapshot(round));
        if let Some(feed) = self.feeds.links.get_mut(&conn) {
            (feed.accepted_with, feed.next_offer) = (None, turn.now + ANNOUNCE_DELAY);
        }
        self.invite_offers(turn.now);
    }

    /// Handles the answer to a ping, which has taken this long.
    pub(crate) fn ping_answered(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, took: Duration) {
        let Some(feed) = self.feeds.links.get_mut(&conn) else { return };
        feed.ping_time = took;
        if feed.prompt_ping < feed.pinged && took <= PROMPT_ANSWER + feed.round_trips {
            feed.prompt_ping = turn.now.saturating_sub(took);
            // The neighbour then repeats its offer.
            self.send_context(turn, conn, false);
        }
    }

    fn accepts(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: &VersionVector) -> bool {
        let now = turn.now;
        let (is_pushed, awaits_room) = (self.feeds.is_pushed(now), self.awaits_room(now));
        let (outrun_at, is_prompt) = (self.feeds.outrun_at(conn), self.feeds.is_prompt(conn));
        let feed = self.feeds.links.entry(conn).or_default();
        let expected = feed.expected.take();
        feed.awaited.take_if(|awaited| self.store.covers(&awaited.context));
        if self.store.covers(theirs)
            || self.store.name().is_empty()
            || self.is_stopping
            || awaits_room
        {
            return false;
        }
        let mut others = self.feeds.sources.iter().filter(|(other, _)| **other != conn).peekable();
        let is_outrun = outrun_at.is_some_and(|at| at <= now);
        let mut has_source = others.peek().is_some() && !(is_outrun && is_prompt);
        if has_source && feed.is_stopping {
            let mut expected = self.store.context().clone();
            others.for_each(|(_, source)| expected.merge(&source.offered));
            has_source = self.store.is_as_far(&expected, theirs);
        }
        if has_source && let Some(at) = outrun_at {
            if !is_outrun {
                self.timers.set_earlier(ReplicaTimer::SourceOutrun, at);
            } else if feed.pinged + SOURCE_START <= now {
                feed.pinged = now;
                turn.send(conn, Message::Ping(turn.wall().micros()));
            }
        }
        if has_source || self.transfers.is_fetching_well(now) || self.jobs.is_merging() {
            return false;
        }
        // While pushes bring what the last offer had, they will bring these writes too.
        let is_pushed = is_pushed
            && self.blocked.is_empty()
            && expected.is_none_or(|expected| self.store.covers(&expected));
        if is_pushed {
            feed.expected = Some(theirs.clone());
        }
        let is_left_to_tree = feed.patience.is_some_and(|patience| {
            let new = || Awaited { context: theirs.clone(), missing: (u64::MAX, now) };
            let awaited = feed.awaited.get_or_insert_with(new);
            let missing = self.store.count_missing(&awaited.context);
            awaited.missing = awaited.missing.min((missing, now));
            now.since(awaited.missing.1) < patience
        });
        if is_pushed || is_left_to_tree || self.durability.is_far_behind() {
            self.invite_offers(now);
            return false;
        }
        true
    }

    fn serve_offer(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: &VersionVector) {
        let feed = self.feeds.links.get_mut(&conn);
        if let Some(feed) = feed
            && let Some(bytes) = feed.offered.take()
        {
            let is_fruitless = feed.accepted_with.replace(theirs.total()) == Some(theirs.total());
            // A neighbour that keeps nothing gets one frame, however much its link could carry.
            let has_more = if is_fruitless {
                self.send_lacking(turn, conn, theirs, None, FRAME)
            } else if !self.is_disk_stalled() && self.queue_lacking(turn.now, conn, theirs) {
                Some(false)
            } else {
                self.send_lacking(turn, conn, theirs, None, bytes)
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

    /// Gives up the sources that have fallen silent.
    pub(super) fn check_sources(&mut self, turn: &mut PeerTurn<'_>) {
        let now = turn.now;
        let silent = self.feeds.sources.iter().filter(|(_, source)| source.end() <= now);
        let silent: Vec<Conn> = silent.map(|(conn, _)| *conn).collect();
        for conn in &silent {
            self.feeds.end_source(now, *conn);
            turn.timed_out("offered writes");
        }
        if !silent.is_empty() || self.feeds.sources.is_empty() {
            self.invite_offers(now);
        }
        if let Some(end) = self.feeds.sources.values().map(Source::end).min() {
            self.timers.set(ReplicaTimer::SourceSilent, end);
        }
    }

    /// Notes that a neighbour has begun its stop.
    pub(crate) fn neighbour_stops(&mut self, conn: Conn) {
        self.feeds.links.entry(conn).and_modify(|feed| feed.is_stopping = true);
    }

    /// Whether a transfer under way may bring one of these writes. An accepted offer counts once bytes have arrived,
    /// because a replica with a stalled disk also offers writes that only a snapshot could carry.
    pub(crate) fn is_fetching(&self, writes: &VersionVector) -> bool {
        let mut sources =
            self.feeds.sources.values().filter(|source| source.since < source.progress);
        self.transfers.is_fetching_any()
            || self.jobs.is_merging()
            || sources.any(|source| self.store.lacks_common(writes, &source.offered))
    }

    /// The next missing writes of the transfers that have lasted for `time`, and have made progress within that time.
    pub(crate) fn slow_fetches(&self, now: Time, time: Duration) -> Vec<Dot> {
        let mut dots = Vec::new();
        for source in self.feeds.sources.values() {
            if now.since(source.since) < time || now.since(source.progress) >= time {
                continue;
            }
            for (replica, offered) in source.offered.iter() {
                let count = self.store.count(replica) + 1;
                if count <= offered {
                    dots.push(Dot { replica: replica.clone(), count });
                }
            }
        }
        dots
    }

    /// Notes that a part of a message has arrived over a link.
    pub(crate) fn arriving(&mut self, now: Time, conn: Conn, bytes: usize) {
        if let Some(source) = self.feeds.sources.get_mut(&conn) {
            (source.progress, source.arriving, self.last_part) = (now, bytes as u64, now);
        }
        if self.transfers.is_fetching_from(conn) {
            self.last_part = now;
            self.timers.set(ReplicaTimer::FetchTimeout, now + FETCH_TIMEOUT);
        }
    }
}
