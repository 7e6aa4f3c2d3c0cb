//! The timers of gossip.

use std::time::Duration;

use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::Conn;
use crate::proto::message::Tag;

/// Batching interval for announcements. Grafts repair the loss of a link at once, and standbys
/// bridge a hung peer (`link::standby`). So a peer rarely waits for these announcements, and saving
/// bytes matters more. At 100 messages a second, ten announcements share one frame.
pub(super) const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PlumtreeTimer {
    /// Send the queued announcements.
    Announce,
    /// Send the announcements that leave early.
    Standby,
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
    /// End the wait for the parent's answer to a ping.
    ParentAnswer,
    /// Report the missed messages of an origin.
    Missed(Tag),
    /// Name an origin's batches to the neighbours that cannot get them.
    Withheld(Tag),
    /// Report the messages that could not be checked.
    Unprovable,
}

/// The timers of all parts. They share one queue, which fixes the order in which they fire.
pub(super) type GossipTimers = Timers<PlumtreeTimer>;

/// Makes sure that `review_backlogs` runs soon.
pub(super) fn watch_backlogs(now: Time, timers: &mut GossipTimers) {
    timers.set_if_unset(PlumtreeTimer::Backlogs, now + ANNOUNCE_INTERVAL);
}
