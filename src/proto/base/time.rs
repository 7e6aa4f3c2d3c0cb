//! Time as a value.
//!
//! The machines never read a clock. The host passes the time with every input
//! (docs/architecture.md). It is the wall clock at the start plus a monotonic clock, so it never
//! goes back while the process runs. An operator or a time service may set the wall clock later.
//! The host passes that difference, too
//! ([`Input::ClockSet`](crate::proto::machine::interface::Input::ClockSet)).

use std::fmt;
use std::ops::Add;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Microseconds since the Unix epoch. It never goes back while a process runs.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Time(u64);

impl Time {
    /// The time `micros` microseconds after the Unix epoch.
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// The time `millis` milliseconds after the Unix epoch.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1_000))
    }

    /// Microseconds since the Unix epoch.
    pub const fn micros(self) -> u64 {
        self.0
    }

    /// Whole milliseconds since the Unix epoch.
    pub const fn millis(self) -> u64 {
        self.0 / 1_000
    }

    /// Returns this time shifted by `by` microseconds.
    pub const fn shifted(self, by: i64) -> Time {
        Self(self.0.saturating_add_signed(by))
    }

    /// The time that is earlier by `duration`, or else the earliest one.
    pub(crate) fn saturating_sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Time elapsed since `earlier`. Zero if `earlier` is in the future.
    pub const fn since(self, earlier: Time) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Time;

    fn add(self, by: Duration) -> Time {
        Time(self.0.saturating_add(u64::try_from(by.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// Unix seconds with six decimals: the timestamp inside messages (docs/reference/log.md).
impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// A time that doubles with each failure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub first: Duration,
    pub longest: Duration,
}

impl Backoff {
    /// `first * 2^failures`, and at most `longest`.
    pub(crate) fn after(self, failures: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(failures)).min(self.longest)
    }
}

/// Keeps the time since which a condition holds without a break, and `None` while it does not hold.
pub(crate) fn track_since(since: &mut Option<Time>, holds: bool, now: Time) {
    *since = if holds { since.or(Some(now)) } else { None };
}

/// Formats a clock offset given in milliseconds, for example as "5 min behind".
pub(crate) fn offset_words(ahead: i64) -> String {
    let seconds = ahead.unsigned_abs() / 1_000;
    let size = match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7_199 => format!("{} min", seconds / 60),
        7_200..=172_799 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    };
    format!("{size} {}", if ahead < 0 { "behind" } else { "ahead" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backoff_doubles_until_it_reaches_its_maximum() {
        let backoff =
            Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(3_600) };
        let pauses = [0, 1, 11, 12, u32::MAX].map(|failures| backoff.after(failures).as_secs());
        assert_eq!(pauses, [1, 2, 2_048, 3_600, 3_600]);
    }

    #[test]
    fn a_timestamp_is_unix_seconds_with_six_decimals() {
        let time = Time::from_micros(1_795_206_851_004_417);
        assert_eq!(time.to_string(), "1795206851.004417");
    }

    #[test]
    fn time_saturates_instead_of_wrapping() {
        let late = Time::from_micros(u64::MAX) + Duration::from_secs(1);
        assert_eq!(late.micros(), u64::MAX);
        assert_eq!(Time::from_micros(1).since(late), Duration::ZERO);
    }

    #[test]
    fn an_offset_is_formatted_for_people() {
        assert_eq!(offset_words(600_000), "10 min ahead");
        assert_eq!(offset_words(-86_400_000), "24 h behind");
        assert_eq!(offset_words(-15_000), "15 s behind");
    }
}
