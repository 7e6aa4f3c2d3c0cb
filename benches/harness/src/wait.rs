//! Polling, for conditions that no event announces: a line in a file, the end of a process.
//!
//! [`TIMEOUT`] is the only upper bound on wall time. Lower bounds are allowed, and a fixed wait is
//! used only where time itself is the subject.
//!
//! | to show that | the test |
//! | --- | --- |
//! | a process does not wait for a time limit | sets that limit to [`NEVER`], and waits for the event |
//! | a process gives up after a long fixed time | polls with [`poll_beyond`] |
//! | a crowd delays no client | checks that the crowd's connections are still open after the answer |
//! | the fast path was taken | checks the status of the answer, or the reason in the log |
//! | something works inside a short fixed window of a process | repeats the attempt with [`until`], and fails if none succeeds |

use std::time::{Duration, Instant};

/// The longest wait for an expected event before a test fails. It allows for a machine that
/// compiles at the same time. It is the only upper bound on wall time (docs/testing.md).
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The value for a time limit of a process that must not run out. It is far beyond [`TIMEOUT`], so
/// an event that a test sees was not caused by that limit.
pub const NEVER: &str = "1h";

/// The pause between two checks of a condition.
const INTERVAL: Duration = Duration::from_millis(5);

/// Calls `check` until it returns a value, or returns `None` after [`TIMEOUT`].
pub fn poll<T>(check: impl FnMut() -> Option<T>) -> Option<T> {
    poll_beyond(Duration::ZERO, check)
}

/// Like [`poll`], for an event that is only due after a fixed time limit of a process. [`TIMEOUT`]
/// counts from then.
pub fn poll_beyond<T>(limit: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + limit + TIMEOUT;
    loop {
        let found = check();
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        std::thread::sleep(INTERVAL);
    }
}

/// Like [`poll`], but fails the test after [`TIMEOUT`].
#[track_caller]
pub fn until<T>(what: &str, check: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll(check) else { panic!("{what}: not within {TIMEOUT:?}") };
    found
}

/// Repeats `query` until its answer is wanted, and returns that answer. Fails the test after
/// [`TIMEOUT`].
pub async fn until_async<T, F: Future<Output = T>>(
    what: &str,
    query: impl Fn() -> F,
    is_wanted: impl Fn(&T) -> bool,
) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let answer = query().await;
        if is_wanted(&answer) {
            return answer;
        }
        assert!(Instant::now() < deadline, "{what}: not within {TIMEOUT:?}");
        tokio::time::sleep(INTERVAL).await;
    }
}
