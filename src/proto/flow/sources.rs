//! The neighbours from which the replica fetches writes: their rates and delays, and when one is
//! silent or much slower than another.
//!
//! A neighbour that offers writes is a *supplier*. It is a *source* from the acceptance of its
//! offer until its writes have arrived. `kv::replica::sources` answers the offers.

use std::time::Duration;

use super::downlink::fetch_rate;
use super::{LARGE, LEAST_RATE, MAX_DELAY, SLOW_FACTOR, duration_of};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Conn;

/// Delay between a write and its announcement to all neighbours. The announcement lets a
/// neighbour request a write whose push was lost in a tree change.
pub(crate) const ANNOUNCE_DELAY: Duration = Duration::from_millis(100);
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
    /// How long its offers are declined in favour of the tree, as of its last offer.
    patience: Option<Duration>,
    is_stopping: bool,
    /// Bytes a second of the last fetch from it.
    rate: Option<u64>,
    /// The time that each wait for it has to allow for its distance, as of its last offer.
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
}

/// A neighbour from which this replica fetches writes.
#[derive(Debug)]
pub(crate) struct Source {
    /// The context of its offer.
    pub offered: VersionVector,
    /// When the offer was accepted.
    pub since: Time,
    /// When its bytes have last arrived.
    pub progress: Time,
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

/// The neighbours that offer writes to the replica, and the fetches from them.
#[derive(Debug, Default)]
pub(crate) struct Sources {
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

    /// Counts writes of these sizes, which have arrived over a link.
    pub fn count_received(&mut self, conn: Conn, sizes: impl Iterator<Item = usize>) {
        if let Some(source) = self.active.get_mut(&conn) {
            source.arriving = 0;
            source.bytes += sizes.map(|size| size as u64).sum::<u64>();
        }
    }

    /// Records that this replica has accepted the `offered` writes, and now fetches them from the
    /// neighbour at `conn`. Returns the time at which the fetch is given up unless bytes arrive.
    pub fn begin_source(&mut self, now: Time, conn: Conn, offered: &VersionVector) -> Time {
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
    pub fn end_source(&mut self, now: Time, conn: Conn) -> bool {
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
    pub fn is_prompt(&self, conn: Conn) -> bool {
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
    pub fn outrun_at(&self, conn: Conn, has_several: bool) -> Option<Time> {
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

    pub(super) fn link_down(&mut self, conn: Conn) {
        self.suppliers.remove(&conn);
        self.active.remove(&conn);
    }

    /// Whether the writes of an accepted offer are on their way over a link.
    pub fn is_source(&self, conn: Conn) -> bool {
        self.active.contains_key(&conn)
    }

    /// Notes that a neighbour has begun its stop.
    pub fn neighbour_stops(&mut self, conn: Conn) {
        self.suppliers.entry(conn).and_modify(|supplier| supplier.is_stopping = true);
    }

    /// The fetches that are under way.
    pub fn active(&self) -> &SortedMap<Conn, Source> {
        &self.active
    }

    /// The time at which the first source is given up, unless more of its bytes arrive.
    pub fn next_end(&self) -> Option<Time> {
        self.active.values().map(Source::end).min()
    }

    /// Gives up the sources that have fallen silent. Returns their number.
    pub fn end_silent(&mut self, now: Time) -> usize {
        let silent = self.active.iter().filter(|(_, source)| source.end() <= now);
        let silent: Vec<Conn> = silent.map(|(conn, _)| *conn).collect();
        for conn in &silent {
            self.end_source(now, *conn);
        }
        silent.len()
    }

    /// Notes that the first `bytes` of a message have arrived over a link.
    pub fn part_arrived(&mut self, now: Time, conn: Conn, bytes: usize) {
        if let Some(source) = self.active.get_mut(&conn) {
            source.progress = now;
            source.arriving = bytes as u64;
        }
    }

    /// Sets how long a neighbour's offers are declined in favour of others, and the allowance for
    /// its distance. Both hold from the arrival of one offer to that of the next.
    pub fn offer_arrived(&mut self, conn: Conn, patience: Option<Duration>, round_trips: Duration) {
        let supplier = self.suppliers.entry(conn).or_default();
        supplier.patience = patience;
        supplier.round_trips = round_trips;
    }

    pub fn patience(&self, conn: Conn) -> Option<Duration> {
        self.suppliers.get(&conn)?.patience
    }

    pub fn is_stopping(&self, conn: Conn) -> bool {
        self.suppliers.get(&conn).is_some_and(|supplier| supplier.is_stopping)
    }

    /// Sets when the replica has requested writes from a neighbour. None once an offer has come.
    pub fn set_asked(&mut self, conn: Conn, at: Option<Time>) {
        if let Some(supplier) = self.suppliers.get_mut(&conn) {
            supplier.asked = at;
        }
    }

    /// Notes that a neighbour is pinged beside a slow source. Returns false if its last such ping
    /// is too recent for another.
    pub fn begin_ping(&mut self, now: Time, conn: Conn) -> bool {
        let supplier = self.suppliers.entry(conn).or_default();
        let is_due = supplier.pinged + SOURCE_START <= now;
        if is_due {
            supplier.pinged = now;
        }
        is_due
    }

    /// Notes the answer to a ping, which has taken this long. Returns true if it is the prompt
    /// answer that was awaited. That shows that this peer's own link is not what slows its source.
    pub fn ping_answered(&mut self, now: Time, conn: Conn, took: Duration) -> bool {
        let Some(supplier) = self.suppliers.get_mut(&conn) else { return false };
        supplier.ping_time = took;

        let is_awaited = supplier.prompt_ping < supplier.pinged;
        let is_prompt = took <= PROMPT_ANSWER + supplier.round_trips;
        if !is_awaited || !is_prompt {
            return false;
        }
        supplier.prompt_ping = now.saturating_sub(took);
        true
    }
}
