//! The time source for state machines. It is monotonic, even if the wall clock is set back.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::os;
use crate::proto::base::time::Time;

/// The wall-clock time at startup plus the monotonic time since then. This includes system
/// suspend, so a process notices that it was suspended.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    wall: Time,
    start: Duration,
}

impl Clock {
    /// Reads the wall clock, and starts the stopwatch.
    pub fn start() -> Self {
        Self { wall: wall_clock(), start: stopwatch() }
    }

    pub fn now(&self) -> Time {
        self.wall + stopwatch().saturating_sub(self.start)
    }

    /// Microseconds by which the wall clock was set forward since the start.
    pub fn ahead(&self) -> i64 {
        let (wall, now) = (wall_clock().micros(), self.now().micros());
        wall.cast_signed().saturating_sub(now.cast_signed())
    }

    /// Converts a `Time` to an `Instant` for a timer. `Instant` does not advance during system
    /// suspend, so the timer then fires late. The state machine detects the delay.
    pub fn instant(&self, time: Time) -> Instant {
        Instant::now() + time.since(self.now())
    }
}

pub(crate) fn wall_clock() -> Time {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time::from_micros(u64::try_from(now.as_micros()).unwrap_or(u64::MAX))
}

/// Returns the time since a fixed moment.
fn stopwatch() -> Duration {
    static FIRST: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    os::stopwatch().unwrap_or_else(|| FIRST.get_or_init(Instant::now).elapsed())
}
