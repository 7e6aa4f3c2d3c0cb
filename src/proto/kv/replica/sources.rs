//! Answers the offers of writes (`feeds`), so that no write is on its way to this replica twice.
//!
//! A replica accepts one offer at a time, and that neighbour is its *source*. A neighbour that
//! stops cannot wait for its turn, so its offer is accepted beside others if it has further writes.
//! Nor does a neighbour wait for a source that is much slower than itself. The cause may be this
//! replica's own link, over which a second fetch would only bring the same writes again. So that
//! neighbour first has to answer a ping promptly (docs/design/slow-links.md).

use std::sync::Arc;
use std::time::Duration;

use super::{
    ANNOUNCE_DELAY, Conn, FETCH_TIMEOUT, PeerTurn, ReplicaTimer, Replication, Time, VersionVector,
    Write,
};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::version_vector::Dot;
use crate::proto::flow::downlink::fetch_rate;
use crate::proto::flow::{LARGE, LEAST_RATE, MAX_DELAY, SLOW_FACTOR, duration_of};
use crate::proto::kv::store::StoreState;
use crate::proto::message::Message;
use crate::proto::message::signal::Exchange;

/// Silence of the source after which another offer is accepted, in addition to half the time for
/// which it has made progress.
const SOURCE_SILENCE: Duration = Duration::from_secs(1);
/// Maximum time for which one source excludes the others. It allows for the largest write at 70
/// kbit/s.
const MAX_SOURCE_TIME: Duration = Duration::from_secs(120);
/// Time that a source has for its first bytes before it can count as slow. It covers a sync, or a
/// lost packet.
const SOURCE_START: Duration = Duration::from_millis(250);
/// Time beyond the round trips within which the answer to a ping shows that no queue has formed
/// before this peer. Two packets take as long at 1 Mbit/s.
const PROMPT_ANSWER: Duration = Duration::from_millis(25);

/// A neighbour that offers writes.
#[derive(Debug, Default)]
struct Supplier {
    /// The context of its last offer, if that was declined because pushes were arriving.
    expected: Option<VersionVector>,
    /// How long its offers are declined in favour of the tree.
    patience: Option<Duration>,
    /// The writes that are left to the tree meanwhile.
    awaited: Option<Awaited>,
    is_stopping: bool,
    /// Bytes a second of the last fetch from it.
    rate: Option<u64>,
    /// The time that each wait for it has to allow for its distance.
    round_trips: Duration,
    /// When it was last pinged beside a slow source.
    pinged: Time,
    /// The time of the last ping that it has answered promptly.
    prompt_ping: Time,
    /// When this replica has requested writes from it, unless an offer has come since.
    asked: Option<Time>,
    /// The time that its last answer to a ping has taken, with all queues.
    ping_time: Duration,
}

impl Supplier {
    /// The time for which a request and its answer may wait in queues.
    fn queueing(&self) -> Duration {
        2 * self.ping_time
    }

    /// Whether an offer with the context `theirs` is declined, because the tree should bring its
    /// writes. That holds until none of the awaited writes has arrived for the time `patience`.
    /// Begins the wait if there is none.
    fn is_left_to_tree(&mut self, now: Time, store: &StoreState, theirs: &VersionVector) -> bool {
        let Some(patience) = self.patience else { return false };
        let awaited = self.awaited.get_or_insert_with(|| Awaited {
            context: theirs.clone(),
            missing: MissingCount { count: u64::MAX, since: now },
        });

        // The counts are compared first, so the time moves on only when the count falls.
        let present = MissingCount { count: store.count_missing(&awaited.context), since: now };
        awaited.missing = awaited.missing.min(present);
        now.since(awaited.missing.since) < patience
    }
}

/// The writes of an offer that was declined in favour of the tree.
#[derive(Debug)]
struct Awaited {
    context: VersionVector,
    missing: MissingCount,
}

/// The number of awaited writes that are missing, and when it last became smaller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MissingCount {
    count: u64,
    since: Time,
}

/// A neighbour from which this replica fetches writes.
#[derive(Debug)]
struct Source {
    /// The context of its offer.
    offered: VersionVector,
    /// When the offer was accepted.
    since: Time,
    /// When its bytes have last arrived.
    progress: Time,
    /// Bytes of the writes that have arrived.
    bytes: u64,
    /// Bytes so far of the message that is arriving.
    arriving: u64,
    /// The time for which its bytes may wait in queues. Behind a thin link, all sources would seem
    /// silent without it.
    queueing: Duration,
}

impl Source {
    /// The time at which this source is given up, unless more of its bytes arrive.
    fn end(&self) -> Time {
        let sending_for = self.progress.since(self.since);
        let end = self.progress + SOURCE_SILENCE + self.queueing + sending_for / 2;
        end.min(self.since + MAX_SOURCE_TIME)
    }
}

#[derive(Debug, Default)]
pub(super) struct Sources {
    suppliers: SortedMap<Conn, Supplier>,
    /// The neighbours whose offers are accepted, and whose writes have not all arrived.
    active: SortedMap<Conn, Source>,
    /// Time at which a pushed write was last applied.
    last_push: Time,
    /// Since when one fetch has followed the other.
    busy_since: Time,
    /// When the last fetch has ended.
    last_fetch_end: Time,
}

impl Sources {
    /// Whether pushed writes have arrived a moment ago.
    pub fn is_pushed(&self, now: Time) -> bool {
        now.since(self.last_push) < ANNOUNCE_DELAY
    }

    /// Whether a request for writes may still be on its way to a neighbour. The offer will name all
    /// that the neighbour has by then, so further requests would only fill a thin link.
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

    /// Records that this replica has accepted the `offered` writes, and now fetches them from the
    /// neighbour at `conn`. Returns the time at which the fetch is given up unless bytes arrive.
    fn begin_source(&mut self, now: Time, conn: Conn, offered: &VersionVector) -> Time {
        // Fetches without a pause between them are one busy period. If that lasts, `outrun_at` lets
        // an untried neighbour send too.
        let follows_last_fetch =
            !self.active.is_empty() || now.since(self.last_fetch_end) < ANNOUNCE_DELAY;
        if !follows_last_fetch {
            self.busy_since = now;
        }

        // The time that bytes wait in the link's queues must not count as silence.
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
        self.last_fetch_end = now;

        // A short fetch shows only that the link is at least that fast.
        let took = now.since(since);
        let rate = fetch_rate(bytes, took);
        let supplier = self.suppliers.entry(conn).or_default();
        supplier.rate = if took > MAX_DELAY {
            Some(rate)
        } else {
            supplier.rate.max(Some(rate.max(LEAST_RATE)))
        };
        true
    }

    /// Whether the neighbour at `conn` has answered a ping promptly while all other sources were
    /// sending.
    fn is_prompt(&self, conn: Conn) -> bool {
        let pinged =
            self.suppliers.get(&conn).map_or(Time::default(), |supplier| supplier.prompt_ping);
        self.active
            .iter()
            .all(|(other, source)| *other == conn || source.since + SOURCE_START <= pinged)
    }

    /// When the neighbour at `conn` may send writes beside the *sources*, the neighbours from which
    /// this replica is fetching. That is once each source has proved much slower than it (is
    /// *outrun*), so the time moves on as their bytes arrive. None if the neighbour is unknown.
    ///
    /// Only a fetch shows the rate of a neighbour. So one of unknown rate gets a *trial*, a fetch
    /// to measure it, if it `has_several` writes that are missing here.
    fn outrun_at(&self, conn: Conn, has_several: bool) -> Option<Time> {
        let Supplier { rate, round_trips, .. } = *self.suppliers.get(&conn)?;
        let slow_rate = rate.unwrap_or(LEAST_RATE) / u64::from(SLOW_FACTOR);

        // The trial is due once this replica has fetched from others for a while without a pause.
        let gets_trial = rate.is_none() && has_several;
        let trial_at = self.busy_since + SOURCE_SILENCE;

        let mut latest = Time::default();
        for (other, source) in self.active.iter().filter(|(other, _)| **other != conn) {
            // A source gets time for its round trips before it is judged. Its slowness may inflate
            // those, so it gets no more than this neighbour would need.
            let allowed_round_trips = self.suppliers.get(other)?.round_trips.min(round_trips);
            let start = source.since + SOURCE_START + allowed_round_trips;

            // The source is outrun once even `slow_rate` would have brought its bytes so far. These
            // count as at least half a large payload, so one that has sent nothing gets time too.
            let bytes = (source.bytes + source.arriving).max(LARGE as u64 / 2);
            let mut outrun = start + duration_of(bytes, slow_rate);
            if gets_trial {
                outrun = outrun.min(trial_at.max(start));
            }
            latest = latest.max(outrun);
        }
        Some(latest)
    }

    /// Notes that writes from a link have been applied. Unless that link is a source, they were
    /// pushed.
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

    /// Sets how long the offers of a neighbour are declined in favour of others, and the allowance
    /// for its distance.
    pub(crate) fn set_patience(
        &mut self,
        conn: Conn,
        patience: Option<Duration>,
        round_trips: Duration,
    ) {
        let supplier = self.sources.suppliers.entry(conn).or_default();
        supplier.patience = patience;
        supplier.round_trips = round_trips;
    }

    /// Answers a neighbour's offer of the writes in its context `theirs`. Either answer carries
    /// this replica's context.
    pub(super) fn answer_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        theirs: &VersionVector,
    ) {
        if !self.accepts(turn, conn, theirs) {
            return turn.send(conn, Exchange::Decline(self.store.context_for(theirs)));
        }

        let end = self.sources.begin_source(turn.now, conn, theirs);
        self.timers.set_earlier(ReplicaTimer::SourceSilent, end);

        // A neighbour whose log lacks the writes offers a snapshot instead, which is accepted only
        // in reply to a context.
        self.neighbours.record_context_sent(turn.now, conn);
        turn.send(conn, Exchange::Accept(self.store.context_for(theirs)));
    }

    /// Handles the end of the writes of an accepted offer.
    pub(super) fn end_offer(&mut self, now: Time, conn: Conn) {
        let was_source = self.sources.end_source(now, conn);
        if !was_source {
            return;
        }

        if self.sources.active.is_empty() {
            self.timers.cancel(&ReplicaTimer::SourceSilent);
            self.timers.cancel(&ReplicaTimer::SourceOutrun);
        }
        self.invite_offers(now);
    }

    /// Sends the context to a neighbour that has missing writes, so that it offers them.
    pub(super) fn ask_for_writes(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.neighbours.record_asked(turn.now, conn);
        if self.sources.awaits_offer(turn.now, conn) {
            return;
        }

        // While there is a backlog, `send_context` sends nothing, so no offer is awaited.
        if self.backlog.is_empty()
            && let Some(supplier) = self.sources.suppliers.get_mut(&conn)
        {
            supplier.asked = Some(turn.now);
        }
        self.send_context(turn, conn, false);
    }

    /// Announces the context soon, so that neighbours repeat the offers that were declined.
    pub(super) fn invite_offers(&mut self, now: Time) {
        self.timers.set_if_unset(ReplicaTimer::Announce, now + ANNOUNCE_DELAY);
    }

    /// Handles the answer to a ping, which has taken this long.
    pub(crate) fn ping_answered(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, took: Duration) {
        let Some(supplier) = self.sources.suppliers.get_mut(&conn) else { return };
        supplier.ping_time = took;

        // A prompt answer shows that this replica's own link is not what slows its source.
        let awaits_prompt_answer = supplier.prompt_ping < supplier.pinged;
        let is_prompt = took <= PROMPT_ANSWER + supplier.round_trips;
        if awaits_prompt_answer && is_prompt {
            supplier.prompt_ping = turn.now.saturating_sub(took);
            // The neighbour then repeats its offer.
            self.send_context(turn, conn, false);
        }
    }

    /// Decides whether this replica fetches the writes that a neighbour offers with its context
    /// `theirs`. It declines if it does not need them, cannot take them, or expects them in another
    /// way. So no write is on its way here twice.
    fn accepts(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: &VersionVector) -> bool {
        let now = turn.now;
        // The time from which this neighbour counts as much faster than the fetches under way.
        let has_several = self.store.count_missing(theirs) > 1;
        let outrun_at = self.sources.outrun_at(conn, has_several);

        // This offer answers any request for writes. `expected` and `awaited` are earlier offers
        // that were declined below, in the hope that their writes would arrive in another way.
        let supplier = self.sources.suppliers.entry(conn).or_default();
        let expected = supplier.expected.take();
        supplier.asked = None;
        supplier.awaited.take_if(|awaited| self.store.covers(&awaited.context));

        // A peer that holds no replica has no name. `awaits_room` means that the disk is full.
        let takes_no_writes =
            self.store.name().is_empty() || self.is_stopping || self.awaits_room(now);
        if takes_no_writes || self.store.covers(theirs) {
            return false;
        }

        // A replica fetches from one neighbour at a time. A much faster neighbour may get its turn
        // earlier.
        if self.has_to_wait_for_source(now, conn, theirs, outrun_at) {
            if let Some(at) = outrun_at {
                self.prepare_second_source(turn, conn, at);
            }
            return false;
        }
        // A snapshot that arrives fast enough, or is being merged, is finished first.
        if self.transfers.is_fetching_well(now, conn) || self.jobs.is_merging() {
            return false;
        }

        // Neighbours also push writes unasked, along the broadcast tree. If that has brought all of
        // the last offer, it will bring these too. A blocked client does not wait for that.
        let is_left_to_pushes = self.sources.is_pushed(now)
            && self.blocked.is_empty()
            && expected.is_none_or(|expected| self.store.covers(&expected));
        let supplier = self.sources.suppliers.entry(conn).or_default();
        if is_left_to_pushes {
            supplier.expected = Some(theirs.clone());
        }

        // The offers of some neighbours, such as distant ones, are declined for as long as the
        // writes keep arriving in another way.
        let is_left_to_tree = supplier.is_left_to_tree(now, &self.store, theirs);

        // These reasons, and a long queue for the disk, pass. So the offers are invited again.
        if is_left_to_pushes || is_left_to_tree || self.durability.is_far_behind() {
            self.invite_offers(now);
            return false;
        }
        true
    }

    /// Whether to decline the offer of the neighbour at `conn`, with its context `theirs`, because
    /// a fetch from another neighbour is under way and would bring the same writes. From
    /// `outrun_at` on, all such fetches count as much slower than this neighbour.
    fn has_to_wait_for_source(
        &self,
        now: Time,
        conn: Conn,
        theirs: &VersionVector,
        outrun_at: Option<Time>,
    ) -> bool {
        let mut others = self.sources.active.iter().filter(|(other, _)| **other != conn).peekable();
        if others.peek().is_none() {
            return false;
        }

        // A much faster neighbour does not wait, if it has answered a ping promptly during those
        // fetches. A late answer would mean that this replica's own link is what slows them.
        let is_outrun = outrun_at.is_some_and(|at| at <= now);
        if is_outrun && self.sources.is_prompt(conn) {
            return false;
        }

        // A neighbour that is shutting down cannot wait for its turn. It is declined only if the
        // other fetches bring all of its writes.
        let is_stopping =
            self.sources.suppliers.get(&conn).is_some_and(|supplier| supplier.is_stopping);
        if !is_stopping {
            return true;
        }
        let mut expected = self.store.context().clone();
        for (_, source) in others {
            expected.merge(&source.offered);
        }
        self.store.is_as_far(&expected, theirs)
    }

    /// Takes the next step towards fetching from the neighbour at `conn` beside the present
    /// sources, which are much slower from `outrun_at` on. Until then a timer waits to invite its
    /// offer. From then on the neighbour is pinged, since it first has to answer promptly.
    fn prepare_second_source(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, outrun_at: Time) {
        if turn.now < outrun_at {
            return self.timers.set_earlier(ReplicaTimer::SourceOutrun, outrun_at);
        }

        let supplier = self.sources.suppliers.entry(conn).or_default();
        if supplier.pinged + SOURCE_START <= turn.now {
            supplier.pinged = turn.now;
            turn.send(conn, Message::Ping(turn.wall().micros()));
        }
    }

    /// Gives up the sources that have fallen silent, invites other offers in their place, and sets
    /// the timer for the next check.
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

    /// Whether a transfer under way may bring one of these writes. An accepted offer counts once
    /// bytes have arrived, because a replica with a stalled disk also offers writes that only a
    /// snapshot could carry.
    pub(crate) fn is_fetching(&self, writes: &VersionVector) -> bool {
        let mut sources =
            self.sources.active.values().filter(|source| source.since < source.progress);
        self.transfers.is_fetching_any()
            || self.jobs.is_merging()
            || sources.any(|source| self.store.lacks_common(writes, &source.offered))
    }

    /// The next missing writes of the transfers that have lasted for `time`, and have made progress
    /// within that time.
    pub(crate) fn slow_fetches(&self, now: Time, time: Duration) -> Vec<Dot> {
        let mut dots = Vec::new();
        for source in self.sources.active.values() {
            let has_lasted = now.since(source.since) >= time;
            let makes_progress = now.since(source.progress) < time;
            if !has_lasted || !makes_progress {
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

    /// Notes that the first `bytes` of a message have arrived over a link. A transfer over that
    /// link is then not silent.
    pub(crate) fn arriving(&mut self, now: Time, conn: Conn, bytes: usize) {
        if let Some(source) = self.sources.active.get_mut(&conn) {
            source.progress = now;
            source.arriving = bytes as u64;
            self.transfer_progress_at = now;
        }
        if self.transfers.is_fetching_from(conn) {
            self.transfer_progress_at = now;
            self.timers.set(ReplicaTimer::FetchTimeout, now + FETCH_TIMEOUT);
        }
    }
}
