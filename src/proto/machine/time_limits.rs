//! Time limits that follow the round trip to another process (docs/design/distance.md).
//!
//! A limit is its value for a local network, plus an allowance of [`ROUND_TRIPS`]. A probe timeout
//! that is not the default is a fixed limit, and turns all allowances off.

use std::collections::BTreeMap;
use std::time::Duration;

use super::config::PROBE_TIMEOUT;
use super::{Conn, OpenError};
use crate::proto::base::address::Addr;
use crate::proto::base::round_trip::LOCAL;
use crate::proto::base::time::Time;

/// Longest round trip that counts as distance. A later answer shows that a process has paused.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);
/// Number of round trips in an allowance. An encrypted handshake takes three.
pub(crate) const ROUND_TRIPS: u32 = 4;
/// Least number of round trips of a handshake: one of TCP, and one for the hello.
const HANDSHAKE: u32 = 2;
/// Time after which a longer round trip replaces the shortest one. The route may have changed.
const LIFETIME: Duration = Duration::from_secs(60);
/// Allowance of a dial that finds out whether a silent address is only far away. It covers a round
/// trip of 1.5 s.
const SEARCH_ALLOWANCE: Duration = Duration::from_secs(6);
/// Number of timeouts in a row of which one is followed by such a dial. The others stay short, so
/// that the end of a partition is noticed soon.
const SEARCH_EVERY: u32 = 4;
/// Time for a busy process to answer a dial that its machine has accepted, in probe timeouts.
const PATIENCE: u32 = 10;
/// The same time for a seed that a starting peer or another seed dials. A whole fleet may wait
/// before it in that seed's queue.
const QUEUE_PATIENCE: u32 = 180;
/// Maximum number of addresses that are remembered. The one that was used least recently gives way.
const MAX_ADDRESSES: usize = 1_024;

#[derive(Clone, Copy, Debug)]
struct Measurement {
    round_trip: Duration,
    at: Time,
}

/// What is known of the way to one address.
#[derive(Clone, Copy, Debug, Default)]
struct Path {
    /// The shortest recent round trip.
    shortest: Option<Measurement>,
    /// Number of dials in a row that have timed out.
    timeouts: u32,
    used: Time,
}

/// A dial that is under way.
#[derive(Clone, Copy, Debug)]
struct Dial {
    to: Addr,
    began: Time,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TimeLimits {
    probe_timeout: Duration,
    paths: BTreeMap<Addr, Path>,
    dials: BTreeMap<Conn, Dial>,
}

impl TimeLimits {
    pub(crate) fn new(probe_timeout: Duration) -> Self {
        Self { probe_timeout, ..Self::default() }
    }

    /// The entry of an address, which counts as used now. In a full table it replaces the one that
    /// was used least recently.
    fn path(&mut self, now: Time, to: Addr) -> &mut Path {
        let needs_room = self.paths.len() >= MAX_ADDRESSES && !self.paths.contains_key(&to);
        if needs_room
            && let Some((&oldest, _)) = self.paths.iter().min_by_key(|(_, path)| path.used)
        {
            self.paths.remove(&oldest);
        }

        let path = self.paths.entry(to).or_default();
        path.used = now;
        path
    }

    /// Records that an answer took this long, which is at least a round trip.
    pub(crate) fn add_round_trip(&mut self, now: Time, to: Addr, sample: Duration) {
        // A later answer shows that the process has paused, and not that it is far away.
        if sample > MAX_ROUND_TRIP {
            return;
        }
        let path = self.path(now, to);
        path.timeouts = 0;

        // A shorter round trip stays until it is old. The route may have changed by then.
        let has_shorter = path.shortest.is_some_and(|shortest| {
            shortest.round_trip < sample && now.since(shortest.at) < LIFETIME
        });
        if !has_shorter {
            path.shortest = Some(Measurement { round_trip: sample, at: now });
        }
    }

    /// Records that a handshake took this long.
    pub(crate) fn add_handshake(&mut self, now: Time, to: Addr, took: Duration) {
        self.add_round_trip(now, to, (took / HANDSHAKE).min(MAX_ROUND_TRIP));
    }

    /// Takes over the distance of a link, which is known better than by the dials.
    pub(crate) fn set_round_trip(&mut self, now: Time, to: Addr, least: Duration) {
        let path = self.path(now, to);
        if least <= MAX_ROUND_TRIP {
            path.shortest = None;
        }
        self.add_round_trip(now, to, least);
    }

    /// Whether the probe timeout was set. It is then a fixed limit, without any allowance.
    fn is_fixed(&self) -> bool {
        self.probe_timeout != PROBE_TIMEOUT
    }

    /// The allowance for a process at this distance. A local one gets none.
    fn allowance_of(&self, round_trip: Option<Duration>) -> Duration {
        match round_trip {
            Some(time) if time >= LOCAL && !self.is_fixed() => time * ROUND_TRIPS,
            _ => Duration::ZERO,
        }
    }

    fn round_trip(&self, to: &Addr) -> Option<Duration> {
        Some(self.paths.get(to)?.shortest?.round_trip)
    }

    /// The allowance for a process. Zero unless its round trip was measured.
    pub(crate) fn measured_allowance(&self, to: &Addr) -> Duration {
        self.allowance_of(self.round_trip(to))
    }

    /// Whether the handshake with a process has needed patience. That may have been a queue and no
    /// distance, so the caller sends a ping, whose shorter round trip replaces the measurement.
    pub(crate) fn was_slow(&self, to: &Addr) -> bool {
        self.round_trip(to).is_some_and(|time| time * HANDSHAKE > self.probe_timeout)
    }

    /// The allowance for the nearest process. It is large if this process is far from all others.
    pub(crate) fn least_allowance(&self) -> Duration {
        let round_trips = self.paths.values().filter_map(|path| Some(path.shortest?.round_trip));
        self.allowance_of(round_trips.min())
    }

    /// The allowance for a process. One that was never measured counts as the nearest one.
    pub(crate) fn allowance(&self, to: &Addr) -> Duration {
        match self.round_trip(to) {
            None => self.least_allowance(),
            known => self.allowance_of(known),
        }
    }

    /// The time limit of a dial. If a silent address has no recent round trip, every fourth dial
    /// gets 6 s more. The node may only be far away.
    pub(crate) fn of_dial(&self, now: Time, to: &Addr) -> Duration {
        let searches = self.paths.get(to).is_some_and(|path| {
            let is_unmeasured =
                path.shortest.is_none_or(|shortest| now.since(shortest.at) >= 2 * LIFETIME);
            is_unmeasured && path.timeouts % SEARCH_EVERY == 1
        });
        let least = if searches && !self.is_fixed() { SEARCH_ALLOWANCE } else { Duration::ZERO };
        self.probe_timeout + self.allowance(to).max(least)
    }

    /// The further time for a process whose machine has accepted a dial. It is for the dials of a
    /// start. A new dial would only repeat the handshake, and make a busy machine busier.
    pub(crate) fn patience(&self) -> Duration {
        self.probe_timeout.saturating_mul(PATIENCE)
    }

    /// As [`patience`](Self::patience), for a dial that may wait behind a fleet. A new dial would
    /// lose its place in the seed's queue.
    pub(crate) fn queue_patience(&self) -> Duration {
        self.probe_timeout.saturating_mul(QUEUE_PATIENCE)
    }

    /// Notes the start of a dial, so that its duration can give the distance.
    pub(crate) fn begin_dial(&mut self, now: Time, conn: Conn, to: Addr) {
        // `end_dial` is not called for a dial that was given up, so old ones are dropped here.
        while self.dials.first_key_value().is_some_and(|(_, dial)| now.since(dial.began) > LIFETIME)
        {
            self.dials.pop_first();
        }
        self.dials.insert(conn, Dial { to, began: now });
    }

    /// Learns from the end of a dial, if `begin_dial` was called for it. A refusal is an answer
    /// too, and so shows the distance.
    pub(crate) fn end_dial(&mut self, now: Time, conn: Conn, error: Option<&OpenError>) {
        let Some(Dial { to, began }) = self.dials.remove(&conn) else { return };
        match error {
            None | Some(OpenError::Refused(_)) => self.add_handshake(now, to, now.since(began)),
            Some(OpenError::TimedOut) => {
                let path = self.path(now, to);
                path.timeouts = path.timeouts.wrapping_add(1);
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_000);

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    /// The limits of dials that time out one after another, in seconds.
    fn silent_dials(limits: &mut TimeLimits, to: Addr) -> [u64; 6] {
        [2, 4, 6, 8, 10, 12].map(|conn| {
            let limit = limits.of_dial(NOW, &to);
            limits.begin_dial(NOW, conn, to);
            limits.end_dial(NOW, conn, Some(&OpenError::TimedOut));
            limit.as_secs()
        })
    }

    #[test]
    fn only_an_address_at_an_unknown_distance_gets_long_dials() {
        let mut limits = TimeLimits::new(PROBE_TIMEOUT);
        limits.add_round_trip(NOW, addr(1), Duration::from_millis(1));
        limits.add_round_trip(NOW, addr(2), Duration::from_millis(500));
        assert_eq!(silent_dials(&mut limits, addr(1)), [1; 6]);
        assert_eq!(silent_dials(&mut limits, addr(2)), [3; 6]);
        assert_eq!(silent_dials(&mut limits, addr(3)), [1, 7, 1, 1, 1, 7]);
    }

    #[test]
    fn a_probe_timeout_that_was_set_is_a_fixed_limit() {
        let mut limits = TimeLimits::new(Duration::from_secs(2));
        limits.add_round_trip(NOW, addr(2), Duration::from_millis(500));
        assert_eq!(silent_dials(&mut limits, addr(2)), [2; 6]);
        assert_eq!(silent_dials(&mut limits, addr(3)), [2; 6]);
    }

    #[test]
    fn a_late_answer_counts_only_once_the_shortest_is_old() {
        let (mut limits, ms) = (TimeLimits::new(PROBE_TIMEOUT), Duration::from_millis);
        let mut allowance = |now, sample| {
            limits.add_round_trip(now, addr(1), ms(sample));
            limits.allowance(&addr(1))
        };
        assert_eq!([allowance(NOW, 100), allowance(NOW, 900)], [ms(400); 2]);
        assert_eq!(allowance(NOW + LIFETIME, 9_000), ms(400), "a pause");
        assert_eq!(allowance(NOW + LIFETIME, 900), ms(3_600));
    }
}
