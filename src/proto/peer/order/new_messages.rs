//! Where the history of each publisher ends for the subscribers that want only new messages.

use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::gossip::delivered::Arrival;
use crate::proto::machine::delivery::Audience;
use crate::proto::message::Tag;

#[derive(Debug, Default)]
pub(super) struct NewMessages {
    /// The earliest start of such a subscriber.
    pub since: Option<Time>,
    /// The publishers whose history is on its way.
    pub origins: SortedMap<Tag, HistoryEnd>,
}

#[derive(Debug, Default)]
pub(super) struct HistoryEnd {
    /// The lower numbers are old.
    pub first_new: u64,
    /// The number after that of the last new message that has passed the history.
    pub passed: u64,
}

impl NewMessages {
    /// The subscribers of a message whose turn it is. Its age cannot decide that, because it lacks the time on slow links.
    pub fn audience_of(&self, message: &Arrival) -> Audience {
        match self.since.zip(self.origins.get(&message.tag)) {
            Some((since, end)) if message.gossip.number < end.first_new => Audience::Before(since),
            _ => Audience::All,
        }
    }
}
