//! The earlier formats of `store.redb`.
//!
//! | format | lacks |
//! | --- | --- |
//! | 2 | seals |
//! | 3 | a journal |
//! | 4 | the epoch of the journal, and the deadlines of values |
//! | 5 | the table of siblings |
//!
//! Each format also lacks all that the later ones lack. No row has changed its form, so a missing
//! table counts as empty. The first checkpoint of a run adds the tables, and stores the current
//! format. On a full volume that has to wait, and the peer runs on the earlier format meanwhile.

use std::time::Duration;

use crate::proto::base::time::Time;

pub(in crate::storage) const FORMATS: &[u64] = &[2, 3, 4, 5];

pub(in crate::storage) fn has_journal(format: u64) -> bool {
    format >= 4
}

/// Whether a stored epoch counts. Releases up to 0.1.8 leave format 4 after a clean stop, with an
/// epoch of 0 that means nothing.
pub(in crate::storage) fn has_epoch(format: u64) -> bool {
    format >= 5
}

/// The deadline of a value that was stored without one. Its time to live counts from the first
/// start with deadlines, or from its write if that is later.
pub(in crate::storage) fn deadline(first_start: Time, written: Time, ttl: Duration) -> Time {
    first_start.max(written) + ttl
}
