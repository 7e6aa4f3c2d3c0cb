//! The time source for state machines. It is monotonic, even if the wall clock is set back.

use std::future::pending;
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, Sleep};

use crate::os;
use crate::proto::base::time::Time;

/// The wall-clock time at startup plus the monotonic time since then. This includes system
/// suspend, so a process notices that it was suspended.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The wall-clock time at the start.
    wall: Time,
    start: Start,
}

/// The reading of a stopwatch at the start of a clock.
#[derive(Clone, Copy, Debug)]
enum Start {
    System(Duration),
    /// The reading of tokio's clock, which a test can pause and advance.
    Virtual(Instant),
}

impl Clock {
    /// Reads the wall clock, and starts the stopwatch.
    pub fn start() -> Self {
        Self { wall: wall_clock(), start: Start::System(stopwatch()) }
    }

    /// A clock that shows `wall` now, and then follows tokio's time alone.
    pub(crate) fn start_virtual(wall: Time) -> Self {
        Self { wall, start: Start::Virtual(Instant::now()) }
    }

    pub(crate) fn is_virtual(&self) -> bool {
        matches!(self.start, Start::Virtual(_))
    }

    pub fn now(&self) -> Time {
        match self.start {
            Start::System(start) => self.wall + stopwatch().saturating_sub(start),
            Start::Virtual(start) => self.wall + start.elapsed(),
        }
    }

    /// The wall clock. Unlike [`Clock::now`] it may jump.
    pub(crate) fn wall(&self) -> Time {
        if self.is_virtual() { self.now() } else { wall_clock() }
    }

    /// Microseconds by which the wall clock was set forward since the start.
    pub(crate) fn ahead(&self) -> i64 {
        let wall = self.wall().micros();
        let now = self.now().micros();
        wall.cast_signed().saturating_sub(now.cast_signed())
    }

    /// Converts a `Time` to an `Instant` for a timer. `Instant` does not advance during system
    /// suspend, so the timer then fires late. The state machine detects the delay.
    pub(crate) fn instant(&self, time: Time) -> Instant {
        Instant::now() + time.since(self.now())
    }
}

pub(crate) fn wall_clock() -> Time {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time::from_micros(u64::try_from(now.as_micros()).unwrap_or(u64::MAX))
}

/// Sleeps on a timer with a thread of its own, which no blocked runtime holds up. The thread starts
/// with the first call. If the system refuses it, the current runtime's timer is used.
pub(crate) fn sleep_apart(duration: Duration) -> Sleep {
    static TIMER: LazyLock<Option<Handle>> = LazyLock::new(|| {
        let runtime = Builder::new_current_thread().enable_time().build().ok()?;
        let handle = runtime.handle().clone();

        // The thread runs no task. It only drives the timers of that runtime.
        let builder = thread::Builder::new().name("lease timer".to_owned());
        builder.spawn(move || runtime.block_on(pending::<()>())).ok()?;
        Some(handle)
    });

    // A sleep belongs to the runtime within which it is created.
    let _within = TIMER.as_ref().map(Handle::enter);
    tokio::time::sleep(duration)
}

/// Returns the time since a fixed moment.
fn stopwatch() -> Duration {
    static FIRST: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    os::stopwatch().unwrap_or_else(|| FIRST.elapsed())
}
