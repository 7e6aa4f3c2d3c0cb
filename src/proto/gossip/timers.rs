//! The timers of gossip.

use std::time::Duration;

use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::Conn;
use crate::proto::message::Tag;

/// Batching interval for announcements. A peer that misses a push waits up to this long for an
/// announcement. But pushes are usually missed because a link was lost, and grafts repair that at
/// once. So saving bytes matters more than this wait. At 100 messages a second, ten announcements
/// share one frame.
pub(super) const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PlumtreeTimer {
    /// Send the queued announcements.
    Announce,
    /// Request the missing messages of an origin.
    Request(Tag),
    /// Check for which neighbours and deliveries messages are kept.
    Backlogs,
    /// Turn temporarily eager links lazy again.
    EndGraft,
    /// Push the messages that were queued for batching.
    Push,
    /// Drop messages that are too old.
    Expire,
    /// Check again that both sides hold the same messages after a comparison.
    Confirm(Conn),
    /// Begin a comparison that was postponed.
    Compare(Conn),
    /// Check whether the parent still pushes.
    WatchParent,
    /// Report the missed messages of an origin.
    Missed(Tag),
    /// Report the messages that could not be checked.
    Unprovable,
}

/// The timers of all parts. They share one queue, which fixes the order in which they fire.
pub(super) type GossipTimers = Timers<PlumtreeTimer>;

/// Makes sure that `review_backlogs` runs soon.
pub(super) fn watch_backlogs(now: Time, timers: &mut GossipTimers) {
    timers.set_if_unset(PlumtreeTimer::Backlogs, now + ANNOUNCE_INTERVAL);
}
