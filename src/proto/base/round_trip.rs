//! The round trip of one link (docs/design/distance.md).
//!
//! Its least value is the distance. A route can get longer, but a queue delays answers too. So the
//! least value rises only after all answers have been late for a while, and some of them were given
//! while no payloads moved.

use std::time::Duration;

use super::time::Time;

/// Round trip below which a process counts as local. Shorter ones mostly show how busy the two
/// machines are.
pub(crate) const LOCAL: Duration = Duration::from_millis(10);
/// Number of slow answers that show a distance. A single one may come from a busy machine.
const SAMPLES: u8 = 4;
/// Time for which all answers have to be late before the least value rises.
const LATE_FOR: Duration = Duration::from_secs(9);
/// Number of those late answers that must have been given while no payloads moved.
const QUIET_ANSWERS: u8 = 2;

/// The estimate of one link's round trip, from the answers to its pings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoundTrip {
    /// The quickest answer since the last change of the route.
    least: Option<Duration>,
    /// The moving average of the answers.
    smoothed: Option<Duration>,
    /// Number of answers so far.
    samples: u8,
    /// Set while all answers are late, so that the least value is in doubt.
    late_answers: Option<LateAnswers>,
}

/// Consecutive answers that all took clearly longer than the least round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LateAnswers {
    /// Time of the first one.
    since: Time,
    quickest: Duration,
    /// Number of those that cannot have waited behind payloads.
    quiet: u8,
}

/// Whether a round trip is longer than another one by more than noise.
pub(crate) fn is_longer(one: Duration, other: Duration) -> bool {
    one > other + other / 4 + LOCAL / 5
}

impl RoundTrip {
    /// Updates the estimate of a link's round trip with the `sample` of one answered ping. That
    /// `is_quiet` if it cannot have waited behind payloads at either end.
    ///
    /// The least round trip stands for the distance, and falls at once. It rises only on evidence
    /// of a longer route, because a queue delays answers too. Returns it if it has risen.
    pub(crate) fn add(&mut self, now: Time, sample: Duration, is_quiet: bool) -> Option<Duration> {
        // The moving average is that of RFC 6298, section 2.
        self.smoothed = Some(self.smoothed.map_or(sample, |old| (old * 7 + sample) / 8));
        self.samples = self.samples.saturating_add(1);
        let least = self.least.map_or(sample, |least| least.min(sample));
        self.least = Some(least);

        // A late answer, clearly slower than the least, begins or continues a series. One answer in
        // time ends the series, because the return below does not put it back.
        let mut late = self.late_answers.take().unwrap_or(LateAnswers {
            since: now,
            quickest: sample,
            quiet: 0,
        });
        late.quickest = late.quickest.min(sample);
        late.quiet = late.quiet.saturating_add(is_quiet.into());
        if !is_longer(late.quickest, least) {
            return None;
        }

        // Payloads cannot explain quiet answers that are late. If that lasts, the route has become
        // longer.
        let has_lasted = now.since(late.since) >= LATE_FOR;
        if has_lasted && late.quiet >= QUIET_ANSWERS {
            self.set(late.quickest);
            return Some(late.quickest);
        }

        self.late_answers = Some(late);
        None
    }

    /// Begins anew after a change of the route.
    pub(crate) fn set(&mut self, least: Duration) {
        *self = Self {
            least: Some(least),
            smoothed: Some(least),
            samples: SAMPLES,
            late_answers: None,
        };
    }

    pub(crate) fn least(&self) -> Option<Duration> {
        self.least
    }

    /// The least value, once it can be relied on: at once if it is local, and otherwise after
    /// several answers.
    pub(crate) fn distance(&self) -> Option<Duration> {
        self.least.filter(|least| *least < LOCAL || self.samples >= SAMPLES)
    }

    /// The usual time of an answer, with its waits.
    pub(crate) fn smoothed(&self) -> Option<Duration> {
        self.smoothed
    }

    /// The quickest of the last answers, if all were late. Quiet answers are needed then, to decide
    /// between a longer route and a queue.
    pub(crate) fn doubt(&self) -> Option<Duration> {
        self.late_answers.map(|late| late.quickest)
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
