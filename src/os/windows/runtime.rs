//! The clock, limits and standard streams of this process.

use std::fs::File;
use std::io;
use std::os::windows::io::AsHandle;
use std::time::Duration;

/// `Instant` reads the performance counter, which keeps running while the machine sleeps.
pub fn stopwatch() -> Option<Duration> {
    None
}

/// Sockets have no such limit.
pub fn allow_files() {}

pub fn file_limit() -> usize {
    usize::MAX
}

pub fn resident_bytes() -> Option<u64> {
    None
}

pub fn file_of(stream: &impl AsHandle) -> io::Result<File> {
    stream.as_handle().try_clone_to_owned().map(File::from)
}

pub fn enable_colours() -> bool {
    anstyle_query::windows::enable_ansi_colors() == Some(true)
}
