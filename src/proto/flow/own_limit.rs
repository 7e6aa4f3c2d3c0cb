//! Finds out whether this peer's own link or processor limits the messages that it takes.
//!
//! A sender cannot tell that. Several neighbours with thin links look just like several behind one
//! shared bottleneck, or behind its own thin uplink. But those behind a shared bottleneck get quick
//! copies from each other. So a peer is *limited* if it fetches most of the time at a low rate,
//! and no neighbour serves it much faster. It reports that with `Signal::Limited`.
//!
//! Large messages are too few to bring such copies for certain. So a peer is not limited either
//! while one of its links is free of queues.

use std::collections::BTreeMap;
use std::time::Duration;

use super::average::Average;
use super::transfer::Transfer;
use super::{SILENCE, SLOW_FACTOR};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::message::signal::RateLimit;

/// Bytes a second from which a peer is not limited: 40 Mbit/s. A link of 100 Mbit/s stays above it,
/// so two peers on one host do not leave the rest of an ordinary network behind.
const FAIR_RATE: u64 = 5_000_000;
/// Least time of a sample.
const SHORTEST_SAMPLE: Duration = Duration::from_secs(1);
/// A sample goes on until it has this many fetches, or is as long as `LONGEST_SAMPLE`. A few large
/// messages may all come from one side by chance.
const ENOUGH_FETCHES: u32 = 8;
const LONGEST_SAMPLE: Duration = Duration::from_secs(4);
/// Number of samples after a quick source in which a peer is not limited. For a while, the members
/// behind one bottleneck may all fetch the same messages, and have none to give to each other.
const EXCUSED_SAMPLES: u32 = 5;
/// Time after which a limit is proven. Meanwhile the senders serve such peers in turns.
const PROVING_TIME: Duration = Duration::from_secs(3);

/// The fetches since the last verdict.
#[derive(Debug, Default)]
struct Sample {
    began: Time,
    fetches: u32,
    all: Average,
    by_link: BTreeMap<Conn, Average>,
}

/// The result of a sample.
#[derive(Clone, Copy, PartialEq)]
enum Finding {
    /// This peer has time to spare, or takes messages at a fair rate.
    KeepsUp,
    /// One neighbour is much quicker than all together, so the bottleneck lies before the others.
    QuickSource,
    /// All neighbours serve this peer slowly.
    Limit,
}

impl Sample {
    /// `rate` is that of all links together. A quick source is this `factor` faster.
    fn finding(&self, length: Duration, rate: u64, factor: u32) -> Finding {
        let quick = rate * u64::from(factor);
        let mut rates_of_links = self.by_link.values().filter_map(Average::rate);
        if 2 * self.all.time() < length || rate >= FAIR_RATE {
            Finding::KeepsUp
        } else if rates_of_links.any(|of_link| of_link > quick) {
            Finding::QuickSource
        } else {
            Finding::Limit
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct OwnLimit {
    sample: Option<Sample>,
    /// When the sample before has ended.
    sampled: Time,
    /// The rate of that sample, unless this peer has kept up in it.
    last_rate: Option<u64>,
    /// Number of further samples for which the last quick source counts.
    excused: u32,
    /// Since when each sample has shown a limit.
    limited_since: Time,
    /// The verdict of the last sample, and the time until which it holds.
    limit: Option<u64>,
    until: Time,
}

impl OwnLimit {
    /// Counts a fetch that ends now. This peer has been fetching without a pause `since` then.
    pub(super) fn add(
        &mut self,
        now: Time,
        since: Time,
        conn: Conn,
        fetch: &Transfer,
        has_free_link: bool,
    ) {
        // A limit that has lapsed in a pause has to be proven again.
        let limit = self.limit(now);
        self.limit = limit.map(|limit| limit.rate);
        let is_proven = limit.is_some_and(|limit| limit.is_proven);

        // A long fetch may have been under way during earlier samples too.
        let since = since.max(self.sampled);
        let sample =
            self.sample.get_or_insert_with(|| Sample { began: since, ..Sample::default() });
        sample.fetches += 1;
        sample.all.add(now, since, fetch.bytes);
        sample.by_link.entry(conn).or_default().add(now, fetch.since, fetch.bytes);

        // The verdict holds for as long as fetches go on ending at this pace.
        self.until = now + 2 * (now.since(fetch.since) + SILENCE);

        let length = now.since(sample.began);
        let has_enough = sample.fetches >= ENOUGH_FETCHES || length >= LONGEST_SAMPLE;
        if length < SHORTEST_SAMPLE || !has_enough {
            return;
        }

        // The bytes of a fetch count only at its end, so one sample alone may show far less than
        // the link carries.
        let measured = sample.all.rate().unwrap_or(0);
        let rate = measured.max(self.last_rate.unwrap_or(0));

        // A wrong limit loses messages, so a little evidence refutes a new one. A proven one needs
        // more, or the others would wait after each lucky fetch.
        let factor = if is_proven { SLOW_FACTOR } else { 2 };
        let finding = sample.finding(length, rate, factor);
        if self.limit.is_none() {
            self.limited_since = now;
        }
        let is_limited = finding == Finding::Limit && self.excused == 0 && !has_free_link;
        self.limit = is_limited.then_some(rate);

        // After a pause, a rate limiter lets the first fetches through at once. So a quick source
        // counts for later samples only if this peer was behind already.
        self.excused = match finding {
            Finding::QuickSource if self.last_rate.is_some() => EXCUSED_SAMPLES,
            _ => self.excused.saturating_sub(1),
        };
        self.last_rate = (finding != Finding::KeepsUp).then_some(measured);
        self.sampled = now;
        self.sample = None;
    }

    /// None if this peer is not limited.
    pub(super) fn limit(&self, now: Time) -> Option<RateLimit> {
        let rate = self.limit.filter(|_| now < self.until)?;
        Some(RateLimit { rate, is_proven: now.since(self.limited_since) >= PROVING_TIME })
    }
}
