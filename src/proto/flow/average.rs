//! The mean rate of transfers, over the time in which there are any.

use std::time::Duration;

use super::rate_of;
use crate::proto::base::time::Time;

/// Time of transfers after which the earlier ones begin to fade.
const SPAN: Duration = Duration::from_secs(2);
/// Least time by which bytes are divided.
pub(super) const MIN_SPAN: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(super) struct Average {
    bytes: u64,
    time: Duration,
    /// The time up to which `time` is counted.
    counted: Time,
}

impl Average {
    /// Counts a transfer that ends now, and has been under way `since` then. Transfers may overlap,
    /// and their common time counts once.
    pub(super) fn add(&mut self, now: Time, since: Time, bytes: u64) {
        self.bytes += bytes;
        self.time += now.since(since.max(self.counted));
        self.counted = now;
    }

    /// Lets the transfers so far lose half of their weight, once they have taken long.
    pub(super) fn fade(&mut self) {
        if self.time > SPAN {
            self.bytes /= 2;
            self.time /= 2;
        }
    }

    pub(super) fn time(&self) -> Duration {
        self.time
    }

    /// Bytes a second. None before the first byte.
    pub(super) fn rate(&self) -> Option<u64> {
        (self.bytes > 0).then(|| rate_of(self.bytes, self.time.max(MIN_SPAN)))
    }
}
