//! The *backlog*: this peer's writes that still lack their second copy, although they were
//! confirmed or have waited for long. It sets the pace of the writers (`copy_waits`).
//!
//! The rule: **a backlog shrinks whenever a candidate takes data.** So writes skip their wait only
//! while no [candidate](super::copy_rule::CopyRule::candidates) takes any.
//!
//! For example, two clients write 10 kB values behind an uplink of 2 Mbit/s, which is cut for 3 s.
//! The first writes *stall*, and the later ones are confirmed at the speed of the disk. When the
//! link is back, the neighbour *catches up*. Each new write then waits for as long as it may, which
//! leaves nearly all of the link to the backlog. The first write that gets its copy quickly ends
//! that.

use std::time::Duration;

use crate::proto::base::time::Time;

/// Time without progress after which a candidate no longer counts as catching up. A transfer has
/// pauses, and writers that skipped their waits in one would undo minutes of progress.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);
/// Bytes a second that all throttled writers with one copy get together. It is a small part of the
/// slowest usual uplink, and delays a heartbeat of 100 bytes by 12 ms.
const THROTTLED_RATE: f64 = 8_192.0;

#[derive(Debug, Default)]
pub(super) struct CopyBacklog {
    /// Whether a write has waited in vain, and no candidate has taken data since.
    is_stalled: bool,
    /// The time until which a candidate counts as catching up.
    catching_up_until: Time,
}

impl CopyBacklog {
    /// Whether writes are confirmed without a wait for a candidate.
    pub(super) fn skips_waits(&self, now: Time) -> bool {
        self.is_stalled && !self.is_catching_up(now)
    }

    pub(super) fn is_catching_up(&self, now: Time) -> bool {
        now < self.catching_up_until
    }

    /// Notes that writes have waited, and no candidate has made progress.
    pub(super) fn mark_stalled(&mut self) {
        self.is_stalled = true;
    }

    /// Lets writes wait again, because there is a new candidate.
    pub(super) fn mark_new_candidate(&mut self) {
        self.is_stalled = false;
    }

    /// Notes that a candidate has taken data. `has_long_wait` is set if a write has waited for
    /// longer than it would without a backlog.
    pub(super) fn mark_taken(&mut self, now: Time, has_long_wait: bool) {
        if self.is_stalled || has_long_wait {
            self.catching_up_until = now + LONGEST_PAUSE;
        }
        self.is_stalled = false;
    }

    /// Notes that a write has got its second copy quickly, so no backlog is left.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The time for which the answer to a throttled write of this size is held. `writers` is the number
/// of throttled writes, this one included.
pub(super) fn throttle_time(bytes: usize, writers: usize) -> Duration {
    Duration::from_secs_f64(bytes.saturating_mul(writers) as f64 / THROTTLED_RATE)
}
