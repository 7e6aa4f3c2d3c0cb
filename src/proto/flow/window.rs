//! The bytes that one link may have under way because of its length, and those of its next frame of
//! writes.
//!
//! As in BBR (Cardwell and others, 2016), the congestion window (cwnd) is twice the product of the
//! measured rate and the shortest round trip. So it doubles in each round trip until the link is
//! full. TCP does the congestion control; this only keeps TCP busy, and its queue short.

use std::time::Duration;

use super::rate_of;
use crate::proto::base::round_trip::is_longer;
use crate::proto::base::time::Time;

/// Bytes a second that a link is expected to carry before it is measured: 100 Mbit/s.
const FIRST_RATE: u64 = 12_500_000;
/// Maximum bytes before the first measurement. A slow link would take many seconds for more.
const MAX_FIRST: u64 = 1 << 20;
/// Maximum bytes. Linux buffers no more for a socket by default.
const MAX_CWND: u64 = 4 << 20;
/// The multiple of the measured product that may be under way.
const GAIN: u64 = 2;
/// Factor by which a frame of writes may exceed the longest transfer before it.
const FRAME_GROWTH: u64 = 4;
/// Time that a frame may take on a thin link.
const FRAME_TIME: Duration = Duration::from_secs(1);

/// A rate in bytes a second, and the time at which it was measured.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MeasuredRate {
    pub rate: u64,
    pub at: Time,
}

/// The congestion window of one link.
#[derive(Debug, Default)]
pub(super) struct Window {
    round_trip: Option<Duration>,
    /// None until the first measurement.
    cwnd: Option<u64>,
    /// The start of the present measurement.
    measuring_since: Time,
    /// The bytes that were confirmed by then.
    confirmed_before: u64,
    /// The last rate of the link while it was full.
    pub full_rate: Option<MeasuredRate>,
}

impl Window {
    pub(crate) fn set_round_trip(&mut self, least: Duration) {
        // A clearly different round trip shows another route, which has another rate.
        if self.round_trip.is_some_and(|old| is_longer(least, old) || is_longer(old, least)) {
            self.cwnd = None;
        }
        self.round_trip = Some(least);
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip.unwrap_or_default()
    }

    /// The bytes that the link carries in one round trip at this rate.
    fn in_a_round_trip(&self, rate: u64) -> u64 {
        let bytes = self.round_trip().as_micros() * u128::from(rate) / 1_000_000;
        u64::try_from(bytes).unwrap_or(u64::MAX).min(MAX_CWND)
    }

    /// The bytes under way that keep the link busy at this rate.
    pub(crate) fn needed_for(&self, rate: u64) -> u64 {
        (GAIN * self.in_a_round_trip(rate)).min(MAX_CWND)
    }

    pub(crate) fn cwnd(&self) -> u64 {
        self.cwnd.unwrap_or_else(|| self.in_a_round_trip(FIRST_RATE).min(MAX_FIRST))
    }

    /// Begins a measurement, because an idle link has got bytes to carry.
    pub(crate) fn begin(&mut self, now: Time, confirmed: u64) {
        self.measuring_since = now;
        self.confirmed_before = confirmed;
    }

    /// Handles a receipt, after which `confirmed` bytes have arrived in total. Adapts the window to
    /// the measured rate.
    pub(crate) fn confirm(&mut self, now: Time, confirmed: u64, was_late: bool) {
        // A measurement lasts for a round trip at least.
        let time = now.since(self.measuring_since);
        let bytes = confirmed - self.confirmed_before;
        if self.round_trip.is_none_or(|round_trip| time < round_trip) || time.is_zero() {
            return;
        }
        let rate = rate_of(bytes, time);
        self.begin(now, confirmed);

        // The window shrinks only if the receipt was late, and then by a quarter at most. Otherwise
        // a low rate shows only that there was little to send.
        let before = self.cwnd();
        let least = if was_late { before - before / 4 } else { before };
        self.cwnd = Some(self.needed_for(rate).max(least));
        self.full_rate = was_late.then_some(MeasuredRate { rate, at: now });
    }
}

/// The bytes of a link's next frame of writes, or burst of pushes. Like TCP's window they begin
/// small, and grow with each transfer. A late receipt cuts them to what the link carries in a
/// moment.
#[derive(Debug, Default)]
pub(super) struct FrameSize {
    bytes: u64,
    /// The time that the neighbour's last ping has spent in queues. Its receipts wait as long,
    /// however short a frame is.
    pub return_delay: Duration,
}

impl FrameSize {
    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(usize::MAX)
    }

    /// Handles the receipt for a transfer of `bytes`.
    pub(crate) fn confirm(&mut self, bytes: u64, took: Duration, is_late: bool) {
        self.bytes = self.bytes.max(FRAME_GROWTH * bytes);

        // A late receipt shrinks the frame, unless the queue on the way back explains it. The
        // margin allows for a queue that grows. With twice the delay, both directions would
        // lengthen each other's queue.
        let explained = self.return_delay * 3 / 2;
        if is_late && took > explained {
            let allowed = (FRAME_TIME + explained).as_secs_f64();
            self.bytes = self.bytes.min((rate_of(bytes, took) as f64 * allowed) as u64);
        }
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

    #[test]
    fn frames_shrink_on_a_thin_link_and_grow_if_only_their_receipts_are_delayed() {
        let after_transfers = |return_delay, time_of: fn(u64) -> u64| {
            let (mut frame, mut bytes) = (FrameSize { bytes: 0, return_delay }, 8_000);
            for _ in 0..3 {
                frame.confirm(bytes, Duration::from_millis(time_of(bytes)), true);
                bytes = (frame.bytes() as u64).min(250_000);
            }
            bytes
        };
        assert_eq!(after_transfers(Duration::ZERO, |bytes| bytes / 20), 20_000);
        assert_eq!(after_transfers(Duration::from_secs(2), |_| 2_000), 250_000);
    }
}
