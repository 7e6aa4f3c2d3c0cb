//! Gives freed memory back to the system while a node runs.
//!
//! A [trim](Allocator::trim) makes a system call for each hole in the heap, also for holes that it
//! has given back before. So it runs only after the [slack](Usage::slack) has changed. Neither the
//! resident memory nor the bytes in use would do alone. A delete leaves the resident memory as it
//! is, and a burst between two checks leaves the bytes in use as they were.

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use crate::http::wake_under_load;
use crate::os;

/// Least pause between two checks.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// Greatest pause between two checks.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The pause after a check with a trim, as a multiple of its duration. Other threads may wait for
/// the allocator meanwhile.
const PAUSE_FACTOR: u32 = 100;
/// Divisor of the resident memory: the slack has to change by more than that part before the next
/// trim. A trim of a larger heap takes longer.
const CHANGED_PART: u64 = 64;
/// Number of parts of a pause. While clients hold much memory, the pause may end early after each
/// part.
const PAUSE_PARTS: u32 = 10;
/// Divisor of the resident memory: a pause ends early if the process has grown by more than that
/// part.
const GROWN_PART: u64 = 8;
/// Size in bytes of the thread's stack. It needs little.
const STACK: usize = 64 * 1024;

static ALLOCATOR: OnceLock<Allocator> = OnceLock::new();

/// Hooks for an allocator that holds on to freed memory.
#[derive(Clone, Copy, Debug)]
pub struct Allocator {
    /// Returns the number of allocated bytes, modulo 4 GiB.
    pub bytes_in_use: fn() -> u32,
    /// Returns free memory to the operating system.
    pub trim: fn(),
}

/// Registers the hooks for this program's allocator.
pub fn give_memory_back_with(allocator: Allocator) {
    let _ = ALLOCATOR.set(allocator);
}

/// The memory of this process at one moment, in bytes.
#[derive(Clone, Copy, Debug)]
struct Usage {
    resident: u64,
    /// Modulo 4 GiB.
    in_use: u32,
}

impl Usage {
    /// None if the system does not report the resident memory.
    fn measure(allocator: &Allocator) -> Option<Self> {
        Some(Self { resident: os::resident_bytes()?, in_use: (allocator.bytes_in_use)() })
    }

    /// The *slack*: the resident bytes that are not in use, modulo 4 GiB.
    fn slack(self) -> u32 {
        (self.resident as u32).wrapping_sub(self.in_use)
    }

    /// Whether the slack has changed. A fall counts too, because a growth by 3 GiB looks like one.
    fn differs_from(self, earlier: Self) -> bool {
        let change = self.slack().wrapping_sub(earlier.slack()).cast_signed().unsigned_abs();
        u64::from(change) > self.resident / CHANGED_PART
    }
}

/// Trims, unless the usage is known to be as it was after the last trim. Returns whether it has
/// trimmed.
fn trim_if_changed(
    after_trim: &mut Option<Usage>,
    measure: impl Fn() -> Option<Usage>,
    trim: impl FnOnce(),
) -> bool {
    let is_due = match (measure(), *after_trim) {
        (Some(usage), Some(earlier)) => usage.differs_from(earlier),
        _ => true,
    };
    if is_due {
        trim();
        *after_trim = measure();
    }
    is_due
}

/// The pause after a check. `trim_took` is None if the check needed no trim.
fn next_pause(last: Duration, trim_took: Option<Duration>) -> Duration {
    let pause = match trim_took {
        Some(took) => took * PAUSE_FACTOR,
        // A check in each second would be a quarter of an idle peer's work.
        None => last * 2,
    };
    pause.clamp(MIN_PAUSE, MAX_PAUSE)
}

/// Waits for `pause`, or until the process `has_grown`. That is checked one `step` after the HTTP
/// server has unparked this thread, which it does while clients hold much memory.
///
/// The early end is needed because each thread keeps the memory that it has freed for itself. So
/// within one pause, the buffers of one crowd of clients would add to those of the crowd before.
fn rest(pause: Duration, step: Duration, mut has_grown: impl FnMut() -> bool) {
    let began = Instant::now();
    loop {
        thread::park_timeout(pause.saturating_sub(began.elapsed()));
        if began.elapsed() >= pause {
            return;
        }

        thread::sleep(step);
        if has_grown() {
            return;
        }
    }
}

/// Starts the thread that gives memory back, if the program has named its allocator.
pub(super) fn start() {
    let Some(allocator) = ALLOCATOR.get() else { return };
    let builder = thread::Builder::new().name("free-memory".to_owned()).stack_size(STACK);

    // Without the thread the process only stays larger, so a failure is ignored.
    let _ = builder.spawn(move || check_for_ever(allocator));
}

/// Checks the memory after each pause, and trims it if the slack has changed.
fn check_for_ever(allocator: &Allocator) {
    wake_under_load(thread::current());

    let mut pause = MIN_PAUSE;
    let mut after_trim: Option<Usage> = None;
    loop {
        // Before the first trim there is no limit, and any measured size counts as growth.
        let limit = after_trim.map(|usage| usage.resident + usage.resident / GROWN_PART);
        rest(pause, pause / PAUSE_PARTS, || os::resident_bytes() > limit);

        let began = Instant::now();
        let has_trimmed =
            trim_if_changed(&mut after_trim, || Usage::measure(allocator), allocator.trim);
        pause = next_pause(pause, has_trimmed.then(|| began.elapsed()));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn memory_is_trimmed_once_after_each_change() {
        // The resident MiB, those in use, and whether a trim is due. A trim leaves a slack of 100
        // MiB.
        let steps = [
            ("the start", 900, 800, true),
            ("an idle peer", 900, 800, false),
            ("half of the values are deleted", 900, 400, true),
            ("the holes are the same", 500, 400, false),
            ("a few more are deleted", 500, 395, false),
            ("such deletes add up", 500, 390, true),
            ("a burst has come and gone", 800, 390, true),
            ("the store grows beyond 4 GiB", 5_100, 5_000, false),
            ("3 GiB are deleted", 5_100, 1_928, true),
        ];
        let mut after_trim = None;
        for (step, resident, in_use, is_due) in steps {
            let (resident, in_use): (_, u64) = (Cell::new(resident << 20), in_use << 20);
            let measure = || Some(Usage { resident: resident.get(), in_use: in_use as u32 });
            let mut has_trimmed = false;
            trim_if_changed(&mut after_trim, measure, || {
                resident.set(in_use + (100 << 20));
                has_trimmed = true;
            });
            assert_eq!(has_trimmed, is_due, "{step}");
        }
    }

    #[test]
    fn an_idle_process_checks_rarely_until_its_memory_changes() {
        let mut pause = MIN_PAUSE;
        let pauses = [None, None, None, None, None, Some(1), Some(30)].map(|trim_millis| {
            pause = next_pause(pause, trim_millis.map(Duration::from_millis));
            pause.as_secs()
        });
        assert_eq!(pauses, [2, 4, 8, 10, 10, 1, 3]);
    }

    #[test]
    fn a_pause_ends_early_if_the_process_grows_under_load() {
        let mut checks = 0;
        thread::current().unpark();
        rest(10 * MAX_PAUSE, Duration::ZERO, || {
            thread::current().unpark();
            checks += 1;
            checks == 3
        });
        assert_eq!(checks, 3);
    }

    #[test]
    fn memory_that_cannot_be_measured_is_trimmed_each_time() {
        let (mut after_trim, mut trims) = (None, 0);
        (0..3).for_each(|_| _ = trim_if_changed(&mut after_trim, || None, || trims += 1));
        assert_eq!(trims, 3);
    }
}
