//! The receiving sides of all links: the messages that are on their way to this peer, the rate at
//! which they arrive, and the answers to its pings.
//!
//! A *fetch* is the transfer of the messages that one answer to an offer has requested. It is under
//! way until the sender's mark arrives, or its link falls silent. A neighbour *limps* if it works,
//! but far more slowly than the others.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Flow, LARGE, LEAST_RATE, LONG_TRANSFER, MAX_DELAY, SLOW_FACTOR, duration_of, rate_of};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::message::{Runs, Tag};

/// Silence of a link after which its fetches are given up, in addition to half the time for which
/// they have made progress. TCP pauses for a while after it has lost several packets.
const FETCH_SILENCE: Duration = Duration::from_secs(1);
/// Maximum duration of a fetch. It allows for the largest message at 70 kbit/s.
const MAX_FETCH: Duration = Duration::from_secs(120);
/// Time of fetching over which the rate is averaged.
const RATE_SPAN: Duration = Duration::from_secs(2);
/// Least time by which the fetched bytes are divided.
const MIN_RATE_SPAN: Duration = Duration::from_millis(5);
/// Number of links with long fetches at which offers are deferred. Many transfers over a slow
/// downlink would lose most of their packets. One alone may be limited by its sender.
const MAX_LONG_FETCHES: usize = 2;
/// Maximum number of fetches under way over one link.
const MAX_FETCHES_OF_LINK: usize = 16;

/// Bytes a second of a fetch that has taken this long.
pub(super) fn fetch_rate(bytes: u64, time: Duration) -> u64 {
    rate_of(bytes, time.max(MIN_RATE_SPAN))
}

/// The requested messages of one offer.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    /// The serial of the answer that requested them.
    pub serial: u64,
    pub since: Time,
    pub tag: Tag,
    pub runs: Runs,
    /// Their cost in the list.
    pub bytes: usize,
    /// Whether they are several, and together as long as a large payload. They are passed on like
    /// one.
    pub is_bulk: bool,
}

/// The receiving side of one link.
#[derive(Debug, Default)]
pub(crate) struct Inflow {
    fetches: VecDeque<Fetch>,
    /// Number of answers that were sent.
    answers: u64,
    /// Time at which a part of a message last arrived.
    arriving: Time,
    /// Time at which the last fetch has ended.
    ended: Time,
    /// Bytes a second of the last fetch.
    last_rate: Option<u64>,
    /// The end of the last long fetch that was much faster than `LEAST_RATE`.
    last_fast: Time,
    /// Whether this peer has requested a stream.
    pub is_stream: bool,
    /// Time at which a whole message last arrived.
    pub last_message: Time,
    /// The smoothed time between a ping and its answer, with all queues.
    pub round_trip: Option<Duration>,
    /// Time of the last answer to a ping, and of that ping.
    pub answered: Time,
    pub answered_ping: Time,
}

impl Inflow {
    /// Whether an arriving message of this origin is part of a large batch.
    pub fn is_bulk(&self, tag: &Tag) -> bool {
        self.fetches.front().is_some_and(|fetch| fetch.is_bulk && fetch.tag == *tag)
    }

    /// Takes the oldest fetch if the sender has served it, and measures its rate. `served` is the
    /// serial of the last answer that the sender has served.
    fn end_fetch(&mut self, now: Time, served: u64) -> Option<Fetch> {
        if self.fetches.front()?.serial > served {
            return None;
        }
        let fetch = self.fetches.pop_front()?;
        self.ended = now;

        // If the sender had no room for any message, the fetch has no bytes, and shows no rate.
        if self.last_message < fetch.since {
            return Some(Fetch { bytes: 0, ..fetch });
        }

        let rate = fetch_rate(fetch.bytes as u64, now.since(fetch.since));
        self.last_rate = Some(rate);
        if fetch.bytes as u64 >= LONG_TRANSFER && rate >= LEAST_RATE * u64::from(SLOW_FACTOR) {
            self.last_fast = now;
        }
        Some(fetch)
    }

    /// Whether a part of a long message has arrived lately.
    fn is_arriving(&self, now: Time) -> bool {
        now < self.arriving + FETCH_SILENCE
    }

    /// Whether this link is so much slower than another one that its sender must be the limit.
    fn is_much_slower_than(&self, now: Time, other: &Self) -> bool {
        let was_slower = match (self.last_rate, other.last_rate) {
            (Some(own_rate), Some(other_rate)) => own_rate < other_rate / u64::from(SLOW_FACTOR),
            _ => false,
        };
        was_slower || self.is_behind(now, other)
    }

    /// Whether the oldest fetch is much slower than a recent one over another link. An earlier one
    /// would not show whether this peer's own link has become slow since.
    fn is_behind(&self, now: Time, other: &Self) -> bool {
        let Some(fetch) = self.fetches.front() else { return false };
        let Some(other_rate) = other.last_rate else { return false };

        let is_other_recent = fetch.since <= other.ended + RATE_SPAN;
        let best_possible_rate = fetch_rate(fetch.bytes as u64, now.since(fetch.since));
        is_other_recent && best_possible_rate < other_rate / u64::from(SLOW_FACTOR)
    }

    /// Whether the oldest fetch is slow by any measure.
    fn is_overdue(&self, now: Time) -> bool {
        let Some(fetch) = self.fetches.front() else { return false };
        let slow_rate = LEAST_RATE / u64::from(SLOW_FACTOR);
        now > fetch.since + FETCH_SILENCE + duration_of(fetch.bytes as u64, slow_rate)
    }

    /// Whether offered or streamed payloads are on their way. Those of a stream may be if large
    /// ones have arrived lately.
    pub fn is_receiving(&self, now: Time) -> bool {
        let round_trip = self.round_trip.unwrap_or_default();
        let is_streaming = self.is_stream && now < self.arriving + FETCH_SILENCE + round_trip;
        is_streaming || self.is_fetching(now)
    }

    /// Whether the fetches are under way.
    fn is_fetching(&self, now: Time) -> bool {
        let Some(&Fetch { since, .. }) = self.fetches.front() else { return false };

        // The longer a fetch has made progress, the longer it may be silent.
        let progress = self.arriving.max(self.last_message).max(since);
        let round_trip = self.round_trip.unwrap_or_default();
        let silence = FETCH_SILENCE + round_trip.saturating_mul(2) + progress.since(since) / 2;
        now < (progress + silence).min(since + MAX_FETCH)
    }
}

/// The rate of all fetches together, while there are any.
#[derive(Debug, Default)]
struct DownlinkRate {
    bytes: u64,
    time: Duration,
    /// The time up to which `time` is counted.
    counted: Time,
}

impl DownlinkRate {
    /// Counts a fetch that ends now. This peer has been fetching without a pause `since` then.
    fn add(&mut self, now: Time, since: Time, bytes: usize) {
        // Earlier fetches lose half of their weight.
        if self.time > RATE_SPAN {
            self.bytes /= 2;
            self.time /= 2;
        }

        // Fetches overlap, and their common time counts once.
        self.bytes += bytes as u64;
        self.time += now.since(since.max(self.counted));
        self.counted = now;
    }

    /// Bytes a second. None before the first fetch.
    fn get(&self) -> Option<u64> {
        (self.bytes > 0).then(|| fetch_rate(self.bytes, self.time))
    }
}

/// The receiving sides of all links.
#[derive(Debug, Default)]
pub(crate) struct Downlink {
    pub(super) links: SortedMap<Conn, Inflow>,
    rate: DownlinkRate,
    /// Whether this peer lags (`peer::lag`).
    pub is_lagging: bool,
}

impl Downlink {
    pub fn link(&self, conn: Conn) -> Option<&Inflow> {
        self.links.get(&conn)
    }

    /// Bytes a second at which this peer has lately fetched messages. None before the first fetch.
    pub fn rate(&self) -> Option<u64> {
        self.rate.get()
    }

    /// Sets whether this peer wants a stream over a link. Returns whether that is a change.
    pub fn set_stream(&mut self, conn: Conn, is_wanted: bool) -> bool {
        let Some(link) = self.links.get_mut(&conn) else { return false };
        std::mem::replace(&mut link.is_stream, is_wanted) != is_wanted
    }

    /// Notes that a part of a message has arrived over a link.
    pub fn part_arrived(&mut self, now: Time, conn: Conn) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.arriving = now;
        }
    }

    /// Notes that a whole message has arrived. Any message shows that the link works, even a
    /// duplicate.
    pub fn message_arrived(&mut self, now: Time, conn: Conn, is_large: bool) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.last_message = now;

        // A neighbour in another region may send large messages without offers (a *stream*). While
        // they keep arriving, the link counts as busy with a transfer.
        if link.is_stream && is_large {
            link.arriving = now;
        }
    }

    /// Notes the answer to a ping, which has taken this long.
    pub fn ping_answered(&mut self, now: Time, conn: Conn, took: Duration) {
        if let Some(link) = self.links.get_mut(&conn) {
            let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            link.answered = now;
            link.answered_ping = Time::from_micros(now.micros().saturating_sub(micros));
        }
    }

    /// The serial for the answer to an offer, by which the neighbour signals that it has served it.
    /// Earlier fetches over the link are given up if they have fallen silent.
    pub fn begin_answer(&mut self, now: Time, conn: Conn) -> Option<u64> {
        let link = self.links.get_mut(&conn)?;
        if !link.is_fetching(now) {
            link.fetches.clear();
        }
        link.answers += 1;
        Some(link.answers)
    }

    pub fn begin_fetch(&mut self, conn: Conn, fetch: Fetch) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.fetches.push_back(fetch);
        }
    }

    /// Whether offered or streamed payloads are on their way.
    pub fn is_receiving(&self, now: Time) -> bool {
        self.links.values().any(|link| link.is_receiving(now))
    }

    /// The last time at which messages have shown that a link is fast.
    pub fn last_fast(&self, conn: Conn) -> Time {
        self.links.get(&conn).map_or(Time::default(), |link| link.last_fast)
    }

    pub fn slowest_round_trip(&self) -> Option<Duration> {
        self.links.values().filter_map(|link| link.round_trip).max()
    }

    /// The longest round trip that a distance or a queue at this peer explains. A queue on all
    /// links is this peer's own. A long one on a single link shows a neighbour that limps.
    pub fn healthy_round_trip(&self, distance: Duration) -> Duration {
        let quickest = self.links.values().filter_map(|link| link.round_trip).min();
        quickest.unwrap_or_default().max(distance) + MAX_DELAY
    }

    /// Whether the fetches over a link are small, and another link has answered a later ping
    /// promptly. A second copy of them costs little. So that ping is proof enough, however far this
    /// link seems.
    fn is_small_and_outrun(&self, conn: Conn, link: &Inflow) -> bool {
        let fetches = &link.fetches;
        let Some(oldest) = fetches.front() else { return false };
        let is_small = fetches.iter().map(|fetch| fetch.bytes).sum::<usize>() < LARGE;

        let mut others = self.links.iter().filter(|(other, _)| **other != conn);
        is_small
            && others.any(|(_, other)| {
                let is_later = oldest.since < other.answered_ping;
                is_later && other.answered.since(other.answered_ping) <= MAX_DELAY
            })
    }
}

/// The methods that also need the distance of a link, which the uplink has.
impl Flow {
    /// Ends the fetches that a neighbour has served, and calls `on_ended` with each. Their
    /// durations update the rate of the downlink.
    ///
    /// A neighbour offers messages, and this peer requests those that it wants in a numbered
    /// answer. Their transfer is a *fetch*. `served` is the number of the last answer whose
    /// messages the neighbour has sent.
    pub fn end_fetches(
        &mut self,
        now: Time,
        conn: Conn,
        served: u64,
        mut on_ended: impl FnMut(&Fetch),
    ) {
        // All links share the downlink, so it has been busy since the oldest fetch over any of them
        // began.
        let Downlink { links, rate, .. } = &mut self.downlink;
        let fetching = links.values().filter(|link| link.is_fetching(now));
        let busy_since = fetching.filter_map(|link| Some(link.fetches.front()?.since)).min();

        let Some(link) = links.get_mut(&conn) else { return };
        while let Some(fetch) = link.end_fetch(now, served) {
            on_ended(&fetch);

            // The time of a fetch from another region shows the distance, and not the downlink.
            if fetch.bytes > 0 && !self.uplink.is_far(conn) {
                rate.add(now, busy_since.unwrap_or(now).min(fetch.since), fetch.bytes);
            }
        }
    }

    /// The fetches of an origin's messages that are under way, each with its link. Those from a
    /// neighbour that limps do not count, so the messages are also requested from the next one that
    /// has them.
    pub fn fetches_of(&self, now: Time, tag: &Tag) -> impl Iterator<Item = (Conn, &Fetch)> {
        let links =
            self.downlink.links.iter().filter(move |(conn, link)| {
                link.is_fetching(now) && !self.limps(now, **conn, link)
            });
        let fetches =
            links.flat_map(|(conn, link)| link.fetches.iter().map(|fetch| (*conn, fetch)));
        fetches.filter(move |(_, fetch)| fetch.tag == *tag)
    }

    /// The numbers of an origin that are on their way, over any link but `except`. The runs ascend,
    /// and may overlap.
    pub fn under_way(&self, now: Time, tag: &Tag, except: Option<Conn>) -> Runs {
        let fetches = self.fetches_of(now, tag).filter(|(conn, _)| Some(*conn) != except);
        let mut runs: Runs = fetches.flat_map(|(_, fetch)| &fetch.runs).copied().collect();
        runs.sort_unstable();
        runs
    }

    /// Whether the fetches over a link are slow by any measure, and the other links show that the
    /// cause is not here.
    fn limps(&self, now: Time, conn: Conn, link: &Inflow) -> bool {
        if link.is_overdue(now) && self.downlink.is_small_and_outrun(conn, link) {
            return true;
        }

        // A large fetch gets the time for its distance too.
        let now = now.saturating_sub(self.uplink.round_trips(conn));
        if !link.is_overdue(now) {
            return false;
        }

        // Either nothing arrives, and this link's pings wait in a queue that the other links do not
        // have. Or another link has just been much faster.
        let is_request_queued = !link.is_arriving(now)
            && link.round_trip > Some(self.downlink.healthy_round_trip(self.uplink.distance(conn)));
        let mut others = self.downlink.links.iter().filter(|(other, _)| **other != conn);
        is_request_queued || others.any(|(_, other)| link.is_behind(now, other))
    }

    /// Whether a further fetch over this link would only slow down those that are under way.
    pub fn is_downlink_busy(&self, now: Time, conn: Conn) -> bool {
        let Some(offering) = self.downlink.links.get(&conn) else { return true };

        // A fetch counts if it takes long, unless its sender is the limit: it is much slower than
        // the offering neighbour.
        let long = self.downlink.links.iter().filter(|(other, link)| {
            let limit = MAX_DELAY + self.uplink.round_trips(**other);
            let is_long = link.fetches.front().is_some_and(|fetch| now.since(fetch.since) > limit);
            is_long && link.is_fetching(now) && !link.is_much_slower_than(now, offering)
        });
        offering.fetches.len() >= MAX_FETCHES_OF_LINK || long.count() >= MAX_LONG_FETCHES
    }
}
