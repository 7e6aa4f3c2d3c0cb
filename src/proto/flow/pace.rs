//! Compares the neighbours, and finds the *slow* ones, for which this peer does not wait.

use std::time::Duration;

use super::outflow::Outflow;
use super::{ASSUMED_RATE, Flow, duration_of};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;

/// The links whose neighbours are slow, and the median rate of all.
#[derive(Debug)]
pub(crate) struct Pace {
    pub(super) rate: u64,
    slow: Vec<Conn>,
}

impl Pace {
    pub(crate) fn is_slow(&self, conn: Conn) -> bool {
        self.slow.contains(&conn)
    }

    /// The time that this many bytes take to a neighbour that is not slow.
    pub(crate) fn duration_of(&self, bytes: usize) -> Duration {
        duration_of(bytes as u64, self.rate)
    }
}

impl Flow {
    /// A neighbour is slow if it is broken by its own evidence, or if it trails the others. This
    /// peer's own downlink is one of the rates with which they are compared.
    pub(crate) fn pace(&self, now: Time) -> Pace {
        let rate = self.median_rate(now);
        let mut slow = self.broken_links(now);
        slow.extend(self.trailing_links(now, rate));
        Pace { rate, slow }
    }

    /// Bytes a second that a typical link carries.
    pub(crate) fn median_rate(&self, now: Time) -> u64 {
        let reported = self.uplink.links.values().filter_map(|link| link.rate(now));
        let mut rates: Vec<u64> = reported.chain(self.downlink.rate()).collect();
        rates.sort_unstable();
        rates.get(rates.len() / 2).copied().unwrap_or(ASSUMED_RATE)
    }

    /// The links whose neighbours are silent, or are limited far below the best member here. Their
    /// number does not matter.
    fn broken_links(&self, now: Time) -> Vec<Conn> {
        let shown = self.uplink.links.values().filter_map(|link| link.shown_rate(now));
        let best = shown.chain(self.downlink.shown_rate(now)).max().unwrap_or(0);
        let broken = self.links_where(|conn, link| {
            link.is_limited(best) || link.is_silent(now, self.downlink.last_part(conn))
        });

        // If all neighbours seem broken, the cause is at this peer.
        if broken.len() == self.uplink.links.len() { Vec::new() } else { broken }
    }

    /// The links whose neighbours are much slower than the `median`.
    fn trailing_links(&self, now: Time, median: u64) -> Vec<Conn> {
        let trailing = self.links_where(|_, link| link.trails(now, median));

        // If most neighbours seem to trail, they share a bottleneck.
        if 2 * trailing.len() > self.uplink.links.len() { Vec::new() } else { trailing }
    }

    fn links_where(&self, holds: impl Fn(Conn, &Outflow) -> bool) -> Vec<Conn> {
        let links = self.uplink.links.iter().filter(|(conn, link)| holds(**conn, link));
        links.map(|(conn, _)| *conn).collect()
    }
}
