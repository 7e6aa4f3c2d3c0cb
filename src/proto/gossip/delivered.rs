//! The messages that wait for their delivery, and the order of the deliveries for the clients that
//! read the list.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use super::list::{HeldMessage, MessageList};
use super::room::lowest_of;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Remote;
use crate::proto::machine::delivery::{Audience, Incomplete};
use crate::proto::message::id::MessageId;
use crate::proto::message::{Gossip, Tag};

/// A new message that is not delivered yet.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    pub id: MessageId,
    pub tag: Tag,
    pub gossip: Gossip,
    /// The writes that its delivery waits for. None if it is unordered.
    pub past: Option<VersionVector>,
    /// None for an own message.
    pub from: Option<Remote>,
    /// Its position in the list.
    pub position: u64,
    pub at: Time,
    /// Whether an earlier run of this peer has logged it.
    pub was_logged: bool,
}

impl Arrival {
    /// The time of its publication, counted back by its age.
    pub fn published(&self) -> Time {
        self.at.saturating_sub(Duration::from_millis(self.gossip.age))
    }
}

/// The messages of one origin that wait for their delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Undelivered {
    pub first: u64,
    /// Whether the origin's earlier messages are still being delivered. Only then do the senders
    /// wait too.
    pub makes_progress: bool,
}

/// A held message, with its flag `incomplete`.
pub type Marked<'a> = (HeldMessage<'a>, Option<Incomplete>);

/// The delivery of one message.
#[derive(Debug)]
struct DeliveredMessage {
    /// Its position in the list.
    position: u64,
    /// Its flag `incomplete`.
    mark: Option<Incomplete>,
}

/// The deliveries of the messages that the list still holds. They are numbered from 0.
#[derive(Debug, Default)]
pub struct Deliveries {
    /// The number of the first delivery in `messages`.
    first: u64,
    messages: VecDeque<DeliveredMessage>,
    /// The audience of each delivery that is not for all subscribers, by its number.
    audiences: SortedMap<u64, Audience>,
    /// The origins whose messages wait for their delivery.
    pub(super) undelivered: SortedMap<Tag, Undelivered>,
    /// The value of `undelivered` when the history was last trimmed.
    undelivered_at_trim: SortedMap<Tag, Undelivered>,
}

impl Deliveries {
    /// The numbers of the deliveries that are remembered.
    pub fn numbers(&self) -> Range<u64> {
        self.first..self.first + self.messages.len() as u64
    }

    /// Whether a delivery is for a subscriber that wants the messages which are published from
    /// `began` on.
    pub fn is_for(&self, number: u64, began: Time) -> bool {
        self.audiences.get(&number).is_none_or(|audience| audience.has(began))
    }

    /// A message with its flag `incomplete`. None if the list has dropped it.
    pub fn get<'a>(&self, list: &'a MessageList, number: u64) -> Option<Marked<'a>> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let delivered = self.messages.get(index)?;
        Some((list.entry(delivered.position)?, delivered.mark))
    }

    /// Each held message once, in the order for a subscriber that wants all.
    pub fn with_history<'a>(
        &'a self,
        list: &'a MessageList,
    ) -> impl DoubleEndedIterator<Item = Marked<'a>> {
        let numbers = self.numbers().filter(|number| self.is_for(*number, Audience::WITH_HISTORY));
        numbers.filter_map(|number| self.get(list, number))
    }

    /// Records the delivery of the message at a position in the list, under the next number.
    pub(super) fn add(
        &mut self,
        list: &MessageList,
        position: u64,
        mark: Option<Incomplete>,
        audience: Audience,
    ) {
        // The oldest deliveries are forgotten once the list has dropped their messages.
        while self.messages.front().is_some_and(|oldest| list.entry(oldest.position).is_none()) {
            self.messages.pop_front();
            self.audiences.remove(&self.first);
            self.first += 1;
        }

        if audience != Audience::All {
            self.audiences.insert(self.numbers().end, audience);
        }
        self.messages.push_back(DeliveredMessage { position, mark });
    }

    /// Each origin with the lowest number that waits for its delivery, or did so at the last call.
    /// Subscribers read delivered messages from the list, and may not have read the latest ones.
    pub(super) fn take_unread(&mut self) -> SortedMap<Tag, u64> {
        let then = std::mem::replace(&mut self.undelivered_at_trim, self.undelivered.clone());
        let waiting = then.iter().chain(&self.undelivered);
        lowest_of(waiting.map(|(tag, waiting)| (*tag, waiting.first)))
    }
}
