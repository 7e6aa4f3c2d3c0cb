//! The clock, limits and standard streams of this process.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use nix::time::{ClockId, clock_gettime};

/// The clock that keeps running while the machine sleeps. `Instant` uses CLOCK_MONOTONIC on Linux
/// and CLOCK_UPTIME_RAW on macOS, and both stop.
#[cfg(any(target_os = "linux", target_os = "android"))]
const WITH_SLEEP: ClockId = ClockId::CLOCK_BOOTTIME;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const WITH_SLEEP: ClockId = ClockId::CLOCK_MONOTONIC;

/// Descriptor limits to try if the hard limit is refused. macOS reports an unlimited one, but
/// accepts at most `kern.maxfilesperproc`. Its OPEN_MAX is the last number.
const LOWER_LIMITS: [rlim_t; 3] = [65_536, 24_576, 10_240];

/// The time since a fixed moment, including the time for which the machine has slept. None if
/// `Instant` has to be used, as in a sandbox that forbids the clock.
pub(crate) fn stopwatch() -> Option<Duration> {
    clock_gettime(WITH_SLEEP).ok().map(Duration::from)
}

/// Raises the descriptor limit as far as the system allows. HTTP clients could exhaust the usual
/// 256 or 1,024. This process would then fail to answer probes and be voted dead.
pub(crate) fn allow_files() {
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        raise(soft, hard, |limit| setrlimit(Resource::RLIMIT_NOFILE, limit, hard).is_ok());
    }
}

/// The number of descriptors that this process may open.
pub(crate) fn file_limit() -> usize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).ok().and_then(|(soft, _)| soft.try_into().ok());
    limit.unwrap_or(usize::MAX)
}

/// The resident memory of this process, without that of mapped files. Only Linux has this figure.
pub(crate) fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kibibytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}

/// Tries limits above `soft` with `set`, from `hard` downwards. Returns the first one that is
/// accepted.
fn raise(soft: rlim_t, hard: rlim_t, set: impl Fn(rlim_t) -> bool) -> Option<rlim_t> {
    let limits = [hard].into_iter().chain(LOWER_LIMITS);
    limits.filter(|limit| soft < *limit && *limit <= hard).find(|limit| set(*limit))
}

/// A second handle of stdout or stderr.
pub(crate) fn file_of(stream: &impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}

/// Prepares a terminal for the escape sequences of colours. Returns whether it shows them.
pub(crate) fn enable_colours() -> bool {
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_descriptor_limit_is_followed_by_lower_ones() {
        for (soft, hard, accepted, expected) in [
            (1_024, 524_288, rlim_t::MAX, Some(524_288)),
            (256, rlim_t::MAX, 122_880, Some(65_536)),
            (256, rlim_t::MAX, 10_240, Some(10_240)),
            (30_000, rlim_t::MAX, 30_000, None),
            (256, 256, rlim_t::MAX, None),
        ] {
            assert_eq!(raise(soft, hard, |limit| limit <= accepted), expected, "{soft} {hard}");
        }
    }
}
