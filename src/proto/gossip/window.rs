//! The bytes that one link may have under way because of its length.
//!
//! As in BBR (Cardwell and others, 2016), this congestion window (*cwnd*) is
//! twice the product of the measured rate and the shortest
//! round trip. So it doubles in each round trip until the link is full. TCP does the congestion control;
//! this only keeps TCP busy, and its queue short.

use std::time::Duration;

use crate::proto::base::round_trip::is_longer;
use crate::proto::base::time::Time;

/// Bytes a second that a link is expected to carry before it is measured: 100 Mbit/s.
const FIRST_RATE: u64 = 12_500_000;
/// Maximum bytes before the first measurement. A slow link would take many seconds for more.
const MAX_FIRST: u64 = 1 << 20;
/// Maximum bytes. Linux buffers no more for a socket by default.
pub(super) const MAX_CWND: u64 = 4 << 20;
/// The multiple of the measured product that may be under way.
const GAIN: u64 = 2;

/// Bytes a second.
pub(super) fn rate_of(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000_000 / time.as_micros().max(1)).unwrap_or(u64::MAX)
}

#[derive(Debug, Default)]
pub(super) struct Window {
    round_trip: Option<Duration>,
    /// None until the first measurement.
    cwnd: Option<u64>,
    /// The start of the present measurement, and the bytes that were confirmed by then.
    measuring: (Time, u64),
    /// The last rate of the link while it was full, in bytes a second, and its time.
    pub full_rate: Option<(u64, Time)>,
}

impl Window {
    pub fn set_round_trip(&mut self, least: Duration) {
        // Another route has another rate.
        if self
            .round_trip
            .replace(least)
            .is_some_and(|old| is_longer(least, old) || is_longer(old, least))
        {
            self.cwnd = None;
        }
    }

    pub fn round_trip(&self) -> Duration {
        self.round_trip.unwrap_or_default()
    }

    fn in_a_round_trip(&self, rate: u64) -> u64 {
        let bytes = self.round_trip().as_micros() * u128::from(rate) / 1_000_000;
        u64::try_from(bytes).unwrap_or(u64::MAX).min(MAX_CWND)
    }

    /// The bytes under way that keep the link busy at this rate.
    pub fn needed_for(&self, rate: u64) -> u64 {
        (GAIN * self.in_a_round_trip(rate)).min(MAX_CWND)
    }

    pub fn cwnd(&self) -> u64 {
        self.cwnd.unwrap_or_else(|| self.in_a_round_trip(FIRST_RATE).min(MAX_FIRST))
    }

    /// Begins a measurement, because an idle link has got bytes to carry.
    pub fn begin(&mut self, now: Time, confirmed: u64) {
        self.measuring = (now, confirmed);
    }

    /// Handles a receipt. The window shrinks only if that `was_late`. Otherwise a low rate shows only that
    /// there was little to send.
    pub fn confirm(&mut self, now: Time, confirmed: u64, was_late: bool) {
        let (time, bytes) = (now.since(self.measuring.0), confirmed - self.measuring.1);
        if self.round_trip.is_none_or(|round_trip| time < round_trip) || time.is_zero() {
            return;
        }
        self.measuring = (now, confirmed);
        let rate = rate_of(bytes, time);
        let (before, needed) = (self.cwnd(), self.needed_for(rate));
        self.cwnd =
            Some(if was_late { needed.max(before - before / 4) } else { needed.max(before) });
        self.full_rate = was_late.then_some((rate, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(100);

    /// The window after each of some round trips over a link that carries this many bytes in each.
    fn cwnds(capacity: u64, count: usize) -> Vec<u64> {
        let (mut window, mut now, mut confirmed) = (Window::default(), Time::default(), 0);
        window.set_round_trip(ROUND_TRIP);
        let step = |_| {
            (now, confirmed) = (now + ROUND_TRIP, confirmed + window.cwnd().min(capacity));
            window.confirm(now, confirmed, window.cwnd() > 4 * capacity);
            window.cwnd()
        };
        (0..count).map(step).collect()
    }

    #[test]
    fn the_window_doubles_on_a_fast_link_and_shrinks_on_a_slow_one() {
        assert_eq!(cwnds(100 << 20, 3), [2 << 20, MAX_CWND, MAX_CWND]);
        assert_eq!(cwnds(600_000, 3), [1_200_000; 3]);
        assert!((20_000..=40_000).contains(&cwnds(10_000, 20)[19]));
    }
}
