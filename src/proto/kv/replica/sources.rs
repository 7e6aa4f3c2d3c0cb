//! Answers the offers of writes (`feeds`), so that no write is on its way to this replica twice.
//!
//! A replica accepts one offer at a time, and that neighbour is its *source*. A neighbour that stops cannot wait for its
//! turn, so its offer is accepted beside others if it has further writes. Nor does a neighbour wait for a source that is
//! much slower than itself. The cause may be this replica's own link, over which a second fetch would only bring the same
//! writes again. So that neighbour first has to answer a ping promptly (docs/design/slow-links.md).

use std::sync::Arc;
use std::time::Duration;

use super::{
    ANNOUNCE_DELAY, Conn, FETCH_TIMEOUT, PeerTurn, ReplicaTimer, Replication, Time, VersionVector,
    Write,
};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::version_vector::Dot;
use crate::proto::gossip::downlink::{LEAST_RATE, fetch_rate};
use crate::proto::gossip::uplink::{LARGE, MAX_DELAY, SLOW_FACTOR, duration_of};
use crate::proto::message::Message;
use crate::proto::message::signal::Exchange;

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

/// A neighbour that offers writes.
#[derive(Debug, Default)]
struct Supplier {
    /// The context of its last offer, if that was declined because pushes were arriving.
    expected: Option<VersionVector>,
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
    /// When this replica has asked it for writes, unless an offer has come since.
    asked: Option<Time>,
    /// The time that its last answer to a ping has taken, with all queues.
    ping_time: Duration,
}

impl Supplier {
    /// The time for which a request and its answer may wait in queues.
    fn queueing(&self) -> Duration {
        2 * self.ping_time
    }
}

/// The writes of an offer that was declined in favour of the tree.
#[derive(Debug)]
struct Awaited {
    context: VersionVector,
    /// Number of those that are missing, and when it last became smaller.
    missing: (u64, Time),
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
pub(super) struct Sources {
    suppliers: SortedMap<Conn, Supplier>,
    active: SortedMap<Conn, Source>,
    /// Time at which a pushed write was last applied.
    last_push: Time,
    /// Since when one fetch has followed the other, and when the last one has ended.
    busy: (Time, Time),
}

impl Sources {
    /// Whether pushed writes have arrived a moment ago.
    pub fn is_pushed(&self, now: Time) -> bool {
        now.since(self.last_push) < ANNOUNCE_DELAY
    }

    /// Whether a request for writes may still be on its way to a neighbour. The offer will name all that the neighbour
    /// has by then, so further requests would only fill a thin link.
    pub fn awaits_offer(&self, now: Time, conn: Conn) -> bool {
        self.suppliers.get(&conn).is_some_and(|supplier| {
            supplier.asked.is_some_and(|at| now.since(at) < SOURCE_SILENCE + supplier.queueing())
        })
    }

    /// Counts writes that have arrived over a link.
    pub fn count_received(&mut self, conn: Conn, writes: &[Arc<Write>]) {
        if let Some(source) = self.active.get_mut(&conn) {
            source.arriving = 0;
            source.bytes += writes.iter().map(|write| write.size() as u64).sum::<u64>();
        }
    }

    /// Begins a fetch, and returns the time at which it ends unless bytes arrive.
    fn begin_source(&mut self, now: Time, conn: Conn, offered: &VersionVector) -> Time {
        if self.active.is_empty() && now.since(self.busy.1) >= ANNOUNCE_DELAY {
            self.busy.0 = now;
        }
        let queueing = self.suppliers.entry(conn).or_default().queueing();
        let source = Source {
            offered: offered.clone(),
            since: now,
            progress: now,
            bytes: 0,
            arriving: 0,
            queueing,
        };
        let end = source.end();
        self.active.insert(conn, source);
        end
    }

    /// Ends the fetch over a link, and remembers its rate. Returns false if there is none.
    fn end_source(&mut self, now: Time, conn: Conn) -> bool {
        let Some(Source { since, bytes, .. }) = self.active.remove(&conn) else { return false };
        let (supplier, took) = (self.suppliers.entry(conn).or_default(), now.since(since));
        let rate = fetch_rate(bytes, took);
        self.busy.1 = now;
        // A short fetch shows only that the link is at least that fast.
        supplier.rate = if took > MAX_DELAY {
            Some(rate)
        } else {
            supplier.rate.max(Some(rate.max(LEAST_RATE)))
        };
        true
    }

    /// Whether the neighbour at `conn` has answered a ping promptly while all other sources were sending.
    fn is_prompt(&self, conn: Conn) -> bool {
        let pinged =
            self.suppliers.get(&conn).map_or(Time::default(), |supplier| supplier.prompt_ping);
        self.active
            .iter()
            .all(|(other, source)| *other == conn || source.since + SOURCE_START <= pinged)
    }

    /// The time from which all sources are much slower than the neighbour at `conn`, unless more of their bytes arrive.
    ///
    /// Only a fetch shows the rate of a neighbour. So one that `has_several` missing writes gets a trial.
    fn outrun_at(&self, conn: Conn, has_several: bool) -> Option<Time> {
        let Supplier { rate, round_trips, .. } = *self.suppliers.get(&conn)?;
        let slow = rate.unwrap_or(LEAST_RATE) / u64::from(SLOW_FACTOR);
        let trial = (rate.is_none() && has_several).then(|| self.busy.0 + SOURCE_SILENCE);
        let mut latest = Time::default();
        for (other, source) in self.active.iter().filter(|(other, _)| **other != conn) {
            // A source may seem far only because it limps. It gets no more time than this neighbour would need.
            let start = source.since
                + SOURCE_START
                + self.suppliers.get(other)?.round_trips.min(round_trips);
            let outrun =
                start + duration_of((source.bytes + source.arriving).max(LARGE as u64 / 2), slow);
            latest = latest.max(trial.map_or(outrun, |trial| outrun.min(trial.max(start))));
        }
        Some(latest)
    }

    /// Notes that writes from a link have been applied.
    pub fn mark_applied(&mut self, now: Time, conn: Conn) {
        match self.active.get_mut(&conn) {
            Some(source) => source.progress = now,
            None => self.last_push = now,
        }
    }

    pub fn link_up(&mut self, conn: Conn) {
        self.suppliers.entry(conn).or_default();
    }

    /// Returns true if writes were being fetched over the link.
    pub fn link_down(&mut self, conn: Conn) -> bool {
        self.suppliers.remove(&conn);
        self.active.remove(&conn).is_some()
    }
}

impl Replication {
    /// Whether the writes of an accepted offer are on their way over a link.
    pub(crate) fn is_source(&self, conn: Conn) -> bool {
        self.sources.active.contains_key(&conn)
    }

    /// Whether a fetch has shown the rate of a neighbour.
    pub(crate) fn knows_rate(&self, conn: Conn) -> bool {
        self.sources.suppliers.get(&conn).is_some_and(|supplier| supplier.rate.is_some())
    }

    /// Notes when a link has last been fast.
    pub(crate) fn note_fast(&mut self, conn: Conn, at: Time) {
        self.transfers.note_fast(conn, at);
    }

    /// Sets how long the offers of a neighbour are declined in favour of others, and the allowance for its distance.
    pub(crate) fn set_patience(
        &mut self,
        conn: Conn,
        patience: Option<Duration>,
        round_trips: Duration,
    ) {
        let supplier = self.sources.suppliers.entry(conn).or_default();
        (supplier.patience, supplier.round_trips) = (patience, round_trips);
    }

    pub(super) fn answer_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        theirs: &VersionVector,
    ) {
        let accepts = self.accepts(turn, conn, theirs);
        if accepts {
            let end = self.sources.begin_source(turn.now, conn, theirs);
            self.timers.set_earlier(ReplicaTimer::SourceSilent, end);
            self.neighbours.record_context_sent(turn.now, conn);
        }
        let answer = if accepts { Exchange::Accept } else { Exchange::Decline };
        turn.send(conn, answer(self.store.context_for(theirs)));
    }

    /// Handles the end of the writes of an accepted offer.
    pub(super) fn end_offer(&mut self, now: Time, conn: Conn) {
        if self.sources.end_source(now, conn) {
            if self.sources.active.is_empty() {
                self.timers.cancel(&ReplicaTimer::SourceSilent);
                self.timers.cancel(&ReplicaTimer::SourceOutrun);
            }
            self.invite_offers(now);
        }
    }

    /// Sends the context to a neighbour that has missing writes, so that it offers them.
    pub(super) fn ask_for_writes(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.neighbours.record_asked(turn.now, conn);
        if !self.sources.awaits_offer(turn.now, conn) {
            if self.backlog.is_empty()
                && let Some(supplier) = self.sources.suppliers.get_mut(&conn)
            {
                supplier.asked = Some(turn.now);
            }
            self.send_context(turn, conn, false);
        }
    }

    /// Announces the context soon, so that neighbours repeat the offers that were declined.
    pub(super) fn invite_offers(&mut self, now: Time) {
        self.timers.set_if_unset(ReplicaTimer::Announce, now + ANNOUNCE_DELAY);
    }

    /// Handles the answer to a ping, which has taken this long.
    pub(crate) fn ping_answered(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, took: Duration) {
        let Some(supplier) = self.sources.suppliers.get_mut(&conn) else { return };
        supplier.ping_time = took;
        if supplier.prompt_ping < supplier.pinged && took <= PROMPT_ANSWER + supplier.round_trips {
            supplier.prompt_ping = turn.now.saturating_sub(took);
            // The neighbour then repeats its offer.
            self.send_context(turn, conn, false);
        }
    }

    fn accepts(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: &VersionVector) -> bool {
        let now = turn.now;
        let (is_pushed, awaits_room) = (self.sources.is_pushed(now), self.awaits_room(now));
        let (outrun_at, is_prompt) = (
            self.sources.outrun_at(conn, self.store.count_missing(theirs) > 1),
            self.sources.is_prompt(conn),
        );
        let supplier = self.sources.suppliers.entry(conn).or_default();
        let expected = supplier.expected.take();
        supplier.asked = None;
        supplier.awaited.take_if(|awaited| self.store.covers(&awaited.context));
        if self.store.covers(theirs)
            || self.store.name().is_empty()
            || self.is_stopping
            || awaits_room
        {
            return false;
        }
        let mut others = self.sources.active.iter().filter(|(other, _)| **other != conn).peekable();
        let is_outrun = outrun_at.is_some_and(|at| at <= now);
        let mut has_source = others.peek().is_some() && !(is_outrun && is_prompt);
        if has_source && supplier.is_stopping {
            let mut expected = self.store.context().clone();
            others.for_each(|(_, source)| expected.merge(&source.offered));
            has_source = self.store.is_as_far(&expected, theirs);
        }
        if has_source && let Some(at) = outrun_at {
            if !is_outrun {
                self.timers.set_earlier(ReplicaTimer::SourceOutrun, at);
            } else if supplier.pinged + SOURCE_START <= now {
                supplier.pinged = now;
                turn.send(conn, Message::Ping(turn.wall().micros()));
            }
        }
        if has_source || self.transfers.is_fetching_well(now, conn) || self.jobs.is_merging() {
            return false;
        }
        // While pushes bring what the last offer had, they will bring these writes too.
        let is_pushed = is_pushed
            && self.blocked.is_empty()
            && expected.is_none_or(|expected| self.store.covers(&expected));
        if is_pushed {
            supplier.expected = Some(theirs.clone());
        }
        let is_left_to_tree = supplier.patience.is_some_and(|patience| {
            let new = || Awaited { context: theirs.clone(), missing: (u64::MAX, now) };
            let awaited = supplier.awaited.get_or_insert_with(new);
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

    /// Gives up the sources that have fallen silent.
    pub(super) fn check_sources(&mut self, turn: &mut PeerTurn<'_>) {
        let now = turn.now;
        let silent = self.sources.active.iter().filter(|(_, source)| source.end() <= now);
        let silent: Vec<Conn> = silent.map(|(conn, _)| *conn).collect();
        for conn in &silent {
            self.sources.end_source(now, *conn);
            turn.timed_out("offered writes");
        }
        if !silent.is_empty() || self.sources.active.is_empty() {
            self.invite_offers(now);
        }
        if let Some(end) = self.sources.active.values().map(Source::end).min() {
            self.timers.set(ReplicaTimer::SourceSilent, end);
        }
    }

    /// Notes that a neighbour has begun its stop.
    pub(crate) fn neighbour_stops(&mut self, conn: Conn) {
        self.sources.suppliers.entry(conn).and_modify(|supplier| supplier.is_stopping = true);
    }

    /// Whether a transfer under way may bring one of these writes. An accepted offer counts once bytes have arrived,
    /// because a replica with a stalled disk also offers writes that only a snapshot could carry.
    pub(crate) fn is_fetching(&self, writes: &VersionVector) -> bool {
        let mut sources =
            self.sources.active.values().filter(|source| source.since < source.progress);
        self.transfers.is_fetching_any()
            || self.jobs.is_merging()
            || sources.any(|source| self.store.lacks_common(writes, &source.offered))
    }

    /// The next missing writes of the transfers that have lasted for `time`, and have made progress within that time.
    pub(crate) fn slow_fetches(&self, now: Time, time: Duration) -> Vec<Dot> {
        let mut dots = Vec::new();
        for source in self.sources.active.values() {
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
        if let Some(source) = self.sources.active.get_mut(&conn) {
            (source.progress, source.arriving, self.last_part) = (now, bytes as u64, now);
        }
        if self.transfers.is_fetching_from(conn) {
            self.last_part = now;
            self.timers.set(ReplicaTimer::FetchTimeout, now + FETCH_TIMEOUT);
        }
    }
}
