//! The round trip of one link (docs/design/distance.md).
//!
//! Its least value is the distance. A route can get longer, but a queue delays answers too. So the least value
//! rises only after all answers have been late for a while, and some of them were given while no payloads moved.

use std::time::Duration;

use super::time::Time;

/// Round trip below which a process counts as local. Shorter ones mostly show how busy the two machines are.
pub(crate) const LOCAL: Duration = Duration::from_millis(10);
/// Number of slow answers that show a distance. A single one may come from a busy machine.
const SAMPLES: u8 = 4;
/// Time for which all answers have to be late before the least value rises.
const LATE_FOR: Duration = Duration::from_secs(9);
/// Number of those late answers that must have been given while no payloads moved.
const QUIET_ANSWERS: u8 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoundTrip {
    least: Option<Duration>,
    smoothed: Option<Duration>,
    samples: u8,
    /// Set while all answers are late: since when, the quickest one, and the number of quiet ones.
    doubt: Option<(Time, Duration, u8)>,
}

/// Whether a round trip is longer than another one by more than noise.
pub(crate) fn is_longer(one: Duration, other: Duration) -> bool {
    one > other + other / 4 + LOCAL / 5
}

impl RoundTrip {
    /// Adds an answer. It `is_quiet` if it cannot have waited behind payloads at either end. Returns the new
    /// least value if that has risen.
    pub fn add(&mut self, now: Time, sample: Duration, is_quiet: bool) -> Option<Duration> {
        // As in RFC 6298, section 2.
        self.smoothed = Some(self.smoothed.map_or(sample, |old| (old * 7 + sample) / 8));
        self.samples = self.samples.saturating_add(1);
        let least = *self.least.insert(self.least.map_or(sample, |least| least.min(sample)));
        let (since, quickest, quiet) = self.doubt.take().unwrap_or((now, sample, 0));
        let (quickest, quiet) = (quickest.min(sample), quiet.saturating_add(is_quiet.into()));
        if now.since(since) >= LATE_FOR && quiet >= QUIET_ANSWERS && is_longer(quickest, least) {
            self.set(quickest);
            return Some(quickest);
        }
        self.doubt = is_longer(quickest, least).then_some((since, quickest, quiet));
        None
    }

    /// Begins anew after a change of the route.
    pub fn set(&mut self, least: Duration) {
        *self = Self { least: Some(least), smoothed: Some(least), samples: SAMPLES, doubt: None };
    }

    pub fn least(&self) -> Option<Duration> {
        self.least
    }

    /// The least value, once it can be relied on.
    pub fn distance(&self) -> Option<Duration> {
        self.least.filter(|least| *least < LOCAL || self.samples >= SAMPLES)
    }

    /// The usual time of an answer, with its waits.
    pub fn smoothed(&self) -> Option<Duration> {
        self.smoothed
    }

    /// Whether answers usually take longer than the distance and busy machines explain.
    pub fn has_queue(&self) -> bool {
        self.smoothed.zip(self.least).is_some_and(|(usual, least)| is_longer(usual, least + LOCAL))
    }

    /// The quickest of the last answers, if all were late. Quiet ones are needed then.
    pub fn doubt(&self) -> Option<Duration> {
        self.doubt.map(|(_, quickest, _)| quickest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The least value after answers at intervals of 5 s, each in milliseconds and quiet or not.
    fn least(answers: &[(u64, bool)]) -> u128 {
        let mut link = RoundTrip::default();
        for (place, (millis, is_quiet)) in (0..).zip(answers) {
            link.add(Time::from_millis(5_000 * place), Duration::from_millis(*millis), *is_quiet);
        }
        link.least().unwrap().as_millis()
    }

    #[test]
    fn a_longer_route_counts_and_a_queue_does_not() {
        assert_eq!(least(&[(1, true), (120, false), (100, true), (110, true)]), 100);
        assert_eq!(least(&[(1, true), (100, true), (100, true)]), 1, "not yet");
        assert_eq!(least(&[(1, true), (100, true), (100, true), (2, false), (100, true)]), 1);
        assert_eq!(least(&[[(1, true)].as_slice(), &[(300, false); 99]].concat()), 1);
        assert_eq!(least(&[(100, true), (1, false)]), 1);
    }
}
