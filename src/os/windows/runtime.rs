//! The clock, limits and standard streams of this process.

use std::fs::File;
use std::io;
use std::os::windows::io::AsHandle;
use std::time::Duration;

/// `Instant` reads the performance counter, which keeps running while the machine sleeps.
pub(crate) fn stopwatch() -> Option<Duration> {
    None
}

/// Sockets have no such limit.
pub(crate) fn allow_files() {}

pub(crate) fn file_limit() -> usize {
    usize::MAX
}

pub(crate) fn resident_bytes() -> Option<u64> {
    None
}

pub(crate) fn file_of(stream: &impl AsHandle) -> io::Result<File> {
    stream.as_handle().try_clone_to_owned().map(File::from)
}

pub(crate) fn enable_colours() -> bool {
    anstyle_query::windows::enable_ansi_colors() == Some(true)
}
