//! Counts the entries that a machine visits or hashes, so that a simulation can let that work take
//! time.
//!
//! Only a build with the feature `planted` counts, for the calling thread. No machine reads the
//! count.

#[cfg(feature = "planted")]
thread_local! {
    static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Number of visits that take as long as hashing or indexing one entry.
const VISITS_OF_HASH: usize = 10;

/// Counts a pass over this many entries.
#[inline]
pub(crate) fn count_visits(_entries: usize) {
    #[cfg(feature = "planted")]
    VISITS.set(VISITS.get() + _entries as u64);
}

/// Counts the hashing or indexing of this many entries.
#[inline]
pub(crate) fn count_hashes(entries: usize) {
    count_visits(VISITS_OF_HASH * entries);
}

/// The work of this thread since the last call, as a number of visits.
#[cfg(feature = "planted")]
pub fn take_visits() -> u64 {
    VISITS.take()
}
