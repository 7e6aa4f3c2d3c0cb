//! How long this peer has recently had to wait for a processor, as its late timers show.
//!
//! On a busy machine each answer is late, which looks like distance or like a seed that hangs.
//! Probing, measuring or dialling anew would only make the machine busier. Many timers are on time
//! even then, so a delay is remembered.

use std::time::Duration;

use crate::proto::base::time::Time;

/// Time after which a delay counts half. Several rounds of pings fit into it.
const HALF_LIFE: Duration = Duration::from_secs(15);
/// Greatest delay that is remembered. So the longest pause of a process is forgotten after 75 s.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// Number of delays in a round trip: each side waits for a processor to read, and may wait again
/// before it has written.
const DELAYS_OF_ROUND_TRIP: u32 = 4;
/// A timer that fires this late means that the machine is busy. The timers of Windows alone may be
/// 16 ms late.
const BUSY: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct OwnDelay {
    delay: Duration,
    at: Time,
}

impl OwnDelay {
    /// Notes how late a timer was.
    pub(crate) fn add(&mut self, now: Time, late: Duration) {
        if late > BUSY && late >= self.recent(now) {
            self.delay = late.min(MAX_DELAY);
            self.at = now;
        }
    }

    pub(crate) fn is_busy(&self, now: Time) -> bool {
        !self.recent(now).is_zero()
    }

    /// Whether a round trip may take this long without any distance.
    pub(crate) fn explains(&self, now: Time, round_trip: Duration) -> bool {
        round_trip < self.recent(now) * DELAYS_OF_ROUND_TRIP
    }

    /// The longest recent delay, or zero if the machine is not busy.
    fn recent(&self, now: Time) -> Duration {
        let halvings = (now.since(self.at).as_secs() / HALF_LIFE.as_secs()).min(31);
        let delay = self.delay / (1 << halvings);
        if delay > BUSY { delay } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_fades_and_a_shorter_one_does_not_renew_it() {
        let (mut own, second) =
            (OwnDelay::default(), |number: u64| Time::from_millis(number * 1_000));
        own.add(second(0), Duration::from_secs(60));
        own.add(second(14), Duration::from_millis(30));
        let recent = [14, 15, 74, 75, 9_999].map(|number| own.recent(second(number)).as_millis());
        assert_eq!(recent, [500, 250, 31, 0, 0]);
        own.add(second(75), Duration::from_millis(30));
        assert_eq!(own.recent(second(80)).as_millis(), 30);
    }
}
