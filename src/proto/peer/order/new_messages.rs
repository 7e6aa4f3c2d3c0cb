//! Where the history of each publisher ends for the subscribers that want only new messages.

use std::collections::BTreeMap;

use crate::proto::base::time::Time;
use crate::proto::gossip::delivered::Arrival;
use crate::proto::machine::delivery::Audience;
use crate::proto::message::Tag;

#[derive(Debug, Default)]
pub(super) struct NewMessages {
    /// The earliest start of such a subscriber.
    pub since: Option<Time>,
    /// The publishers whose history is on its way.
    pub origins: BTreeMap<Tag, HistoryEnd>,
}

/// The border between the old and the new messages of one publisher. The old ones, which were
/// published before this peer's start, are its *history*.
#[derive(Debug, Default)]
pub(super) struct HistoryEnd {
    /// The number of the first new message. The lower numbers are old.
    pub first_new: u64,
    /// The number after that of the last new message that has passed the history.
    pub passed: u64,
}

impl NewMessages {
    /// The subscribers that get a message whose turn it is. An old message goes only to those that
    /// want the history.
    ///
    /// The age of the message cannot decide that, because it leaves out the time on slow links.
    pub(crate) fn audience_of(&self, message: &Arrival) -> Audience {
        if let Some(since) = self.since
            && let Some(end) = self.origins.get(&message.tag)
            && message.gossip.number < end.first_new
        {
            return Audience::Before(since);
        }
        Audience::All
    }
}
