//! The offered messages that are on their way to this peer, and the rate at which they arrive.
//!
//! A fetch is under way until the sender's mark arrives, or its link falls silent.

use std::collections::VecDeque;
use std::time::Duration;

use super::{LEAST_RATE, LONG_TRANSFER, SLOW_FACTOR, duration_of, rate_of};
use crate::proto::base::time::Time;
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

/// Bytes a second of a fetch that has taken this long.
pub(crate) fn fetch_rate(bytes: u64, time: Duration) -> u64 {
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
    pub fetches: VecDeque<Fetch>,
    /// Number of answers that were sent.
    pub answers: u64,
    /// Time at which a part of a message last arrived.
    pub arriving: Time,
    /// Whether the replica was fetching writes over this link then.
    pub carries_writes: bool,
    /// Time at which the last fetch has ended.
    ended: Time,
    /// Bytes a second of the last fetch.
    last_rate: Option<u64>,
    /// The end of the last long fetch that was much faster than `LEAST_RATE`.
    pub last_fast: Time,
    /// Whether this peer has requested a stream.
    pub is_stream: bool,
}

impl Inflow {
    /// Whether an arriving message of this origin is part of a large batch.
    pub fn is_bulk(&self, tag: &Tag) -> bool {
        self.fetches.front().is_some_and(|fetch| fetch.is_bulk && fetch.tag == *tag)
    }

    /// Takes the oldest fetch if the sender has served it, and measures its rate. `served` is the
    /// serial of the last answer that the sender has served, and `last_message` is when a whole
    /// message last arrived.
    pub fn end_fetch(&mut self, now: Time, served: u64, last_message: Time) -> Option<Fetch> {
        if self.fetches.front()?.serial > served {
            return None;
        }
        let fetch = self.fetches.pop_front()?;
        self.ended = now;

        // If the sender had no room for any message, the fetch has no bytes, and shows no rate.
        if last_message < fetch.since {
            return Some(Fetch { bytes: 0, ..fetch });
        }

        let rate = fetch_rate(fetch.bytes as u64, now.since(fetch.since));
        self.last_rate = Some(rate);
        if fetch.bytes as u64 >= LONG_TRANSFER && rate >= LEAST_RATE * u64::from(SLOW_FACTOR) {
            self.last_fast = now;
        }
        Some(fetch)
    }

    /// Whether a long message is arriving that may answer a request, because no offer explains it.
    pub fn is_answering(&self, now: Time) -> bool {
        self.fetches.is_empty()
            && !self.carries_writes
            && self.ended < self.arriving
            && self.is_arriving(now)
    }

    /// Whether a part of a long message has arrived lately.
    pub fn is_arriving(&self, now: Time) -> bool {
        now < self.arriving + FETCH_SILENCE
    }

    /// Whether this link is so much slower than another one that its sender must be the limit.
    pub fn is_much_slower_than(&self, now: Time, other: &Self) -> bool {
        let was_slower = match (self.last_rate, other.last_rate) {
            (Some(own_rate), Some(other_rate)) => own_rate < other_rate / u64::from(SLOW_FACTOR),
            _ => false,
        };
        was_slower || self.is_behind(now, other)
    }

    /// Whether the oldest fetch is much slower than a recent one over another link. An earlier one
    /// would not show whether this peer's own link has become slow since.
    pub fn is_behind(&self, now: Time, other: &Self) -> bool {
        let Some(fetch) = self.fetches.front() else { return false };
        let Some(other_rate) = other.last_rate else { return false };

        let is_other_recent = fetch.since <= other.ended + RATE_SPAN;
        let best_possible_rate = fetch_rate(fetch.bytes as u64, now.since(fetch.since));
        is_other_recent && best_possible_rate < other_rate / u64::from(SLOW_FACTOR)
    }

    /// Whether the oldest fetch is slow by any measure.
    pub fn is_overdue(&self, now: Time) -> bool {
        let Some(fetch) = self.fetches.front() else { return false };
        let slow_rate = LEAST_RATE / u64::from(SLOW_FACTOR);
        now > fetch.since + FETCH_SILENCE + duration_of(fetch.bytes as u64, slow_rate)
    }

    /// Whether large payloads of a stream have arrived lately, so that further ones may be on their
    /// way.
    pub fn is_streaming(&self, now: Time, round_trip: Duration) -> bool {
        self.is_stream && now < self.arriving + FETCH_SILENCE + round_trip
    }

    /// Whether the fetches are under way. `last_message` is when a whole message last arrived.
    pub fn is_fetching(&self, now: Time, last_message: Time, round_trip: Duration) -> bool {
        let Some(&Fetch { since, .. }) = self.fetches.front() else { return false };

        // The longer a fetch has made progress, the longer it may be silent.
        let progress = self.arriving.max(last_message).max(since);
        let silence = FETCH_SILENCE + round_trip.saturating_mul(2) + progress.since(since) / 2;
        now < (progress + silence).min(since + MAX_FETCH)
    }
}

/// The rate of all fetches together, while there are any.
#[derive(Debug, Default)]
pub(crate) struct DownlinkRate {
    bytes: u64,
    time: Duration,
    /// The time up to which `time` is counted.
    counted: Time,
}

impl DownlinkRate {
    /// Counts a fetch that ends now. This peer has been fetching without a pause `since` then.
    pub fn add(&mut self, now: Time, since: Time, bytes: usize) {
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
    pub fn get(&self) -> Option<u64> {
        (self.bytes > 0).then(|| fetch_rate(self.bytes, self.time))
    }
}
