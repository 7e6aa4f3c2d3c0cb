//! The items that a subscriber has not read yet, and which of them it loses if it falls behind.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::commands::{Delivery, MemberEvent};
use crate::proto::machine::delivery::{Audience, Delivered, Incomplete};
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::tags::{self, TagMap};
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::TopicFilter;

/// Maximum number of messages queued for a subscriber. Further messages are dropped and counted.
const MAX_UNTAKEN: usize = 65_536;
/// Maximum bytes queued for one subscriber to messages, members or tags. It has room for the joins
/// of the largest network.
const MAX_UNTAKEN_BYTES: usize = 32 << 20;
/// Maximum number of unread changes of members or tags that are all kept. Beyond it, a change
/// replaces the previous one of its kind about the same member.
const MAX_UNMERGED: usize = 4_096;
/// Estimated bytes that a change takes in a backlog, without its tags.
const CHANGE_BYTES: usize = 192;
/// Estimated bytes that a tag takes in addition to its name and value.
const TAG_BYTES: usize = 96;

/// A bounded queue of items for one subscriber.
pub trait Backlog: Default {
    type In: Clone;
    type Out;

    fn push(&mut self, item: Self::In);
    fn pop(&mut self) -> Option<Self::Out>;
}

/// A message for a program, or the number of messages that it has missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// A message. Each one is delivered once, including those of the peer itself.
    Message(Delivery),
    /// This many messages were left out, because the program or the peer's link was too slow. The
    /// topics of messages that did not reach the peer are unknown, so each subscriber is sent their
    /// count.
    Missed(u64),
}

/// Unread messages. If it is full, new messages are only counted.
#[derive(Default)]
pub struct MessageBacklog {
    items: VecDeque<Received>,
    bytes: usize,
    /// If set, messages that were published before this time are left out.
    since: Option<Time>,
    /// The host counts this as a subscriber to new messages for as long as this value exists.
    _entry: Option<Arc<()>>,
    /// If set, messages of other topics are left out.
    pub(crate) filter: Option<TopicFilter>,
    /// The last messages that were incomplete, with their reasons.
    incomplete: HashMap<MessageId, Incomplete>,
    /// The keys of `incomplete`, oldest first.
    incomplete_order: VecDeque<MessageId>,
}

impl MessageBacklog {
    /// Leaves out the messages that were published before `now`. The host counts the subscriber
    /// while it keeps `entry`.
    pub fn skip_old(&mut self, now: Time, entry: Arc<()>) {
        self.since = Some(now);
        self._entry = Some(entry);
    }

    /// Why a message was incomplete. None if it was complete, or is forgotten.
    pub fn mark_of(&self, id: &MessageId) -> Option<Incomplete> {
        self.incomplete.get(id).copied()
    }

    /// Remembers why a message is incomplete for as long as it is unread, or among the last ones
    /// that were read.
    fn mark(&mut self, id: MessageId, mark: Incomplete) {
        self.incomplete.insert(id, mark);
        self.incomplete_order.push_back(id);
        if self.incomplete_order.len() > 2 * MAX_UNTAKEN
            && let Some(oldest) = self.incomplete_order.pop_front()
        {
            self.incomplete.remove(&oldest);
        }
    }

    /// Whether the subscriber wants this delivery, by its time of publication and its topic.
    fn wants(&self, delivered: &Delivered) -> bool {
        let gossip = &delivered.message.gossip;
        let began = self.since.unwrap_or(Audience::WITH_HISTORY);
        let published = delivered.at.saturating_sub(Duration::from_millis(gossip.age));

        // A message may be delivered twice, for subscribers that began at different times. Each
        // gets one of the two.
        if !delivered.audience.has(began) || published < began {
            return false;
        }
        self.filter.as_ref().is_none_or(|filter| filter.matches(&gossip.payload))
    }

    /// Counts messages that the subscriber does not get. Consecutive gaps become one item.
    pub fn add_missed(&mut self, more: u64) {
        match self.items.back_mut() {
            Some(Received::Missed(count)) => *count = count.saturating_add(more),
            _ => self.items.push_back(Received::Missed(more)),
        }
    }
}

impl Backlog for MessageBacklog {
    type In = Delivered;
    type Out = Received;

    fn push(&mut self, delivered: Delivered) {
        if !self.wants(&delivered) {
            return;
        }

        let Delivered { message, mark, .. } = delivered;
        let bytes = self.bytes + message.gossip.payload.len();
        let has_room = self.items.len() < MAX_UNTAKEN && bytes <= MAX_UNTAKEN_BYTES;
        if !has_room {
            self.add_missed(1);
            return;
        }

        self.bytes = bytes;
        if let Some(mark) = mark {
            self.mark(message.id, mark);
        }
        self.items.push_back(Received::Message(message));
    }

    fn pop(&mut self) -> Option<Received> {
        let item = self.items.pop_front()?;
        if let Received::Message(delivery) = &item {
            self.bytes -= delivery.gossip.payload.len();
        }
        Some(item)
    }
}

/// A change of some state, which a later change of the same subject makes obsolete.
pub trait Change: Clone {
    type Subject: Eq + Hash;

    fn subject(&self) -> Self::Subject;
    fn bytes(&self) -> usize;
}

/// The state of a member that an event changes.
#[derive(PartialEq, Eq, Hash)]
pub enum Aspect {
    Membership,
    Suspicion,
    Link,
}

impl Change for MemberEvent {
    type Subject = (Option<Addr>, Aspect);

    fn subject(&self) -> Self::Subject {
        use MemberEvent::*;
        let aspect = match self {
            Registered | Joined(..) | Left(_) | Dead(_) | Forgotten(_) => Aspect::Membership,
            Suspected(_) | Refuted(_) => Aspect::Suspicion,
            NeighbourUp(_) | NeighbourDown(_) => Aspect::Link,
        };
        (self.peer(), aspect)
    }

    fn bytes(&self) -> usize {
        CHANGE_BYTES
    }
}

/// A member and its new tags.
impl Change for (Addr, TagMap) {
    type Subject = Addr;

    fn subject(&self) -> Addr {
        let (member, _) = self;
        *member
    }

    fn bytes(&self) -> usize {
        let (_, tags) = self;
        CHANGE_BYTES + bytes_of(tags)
    }
}

impl Change for Arc<MemberDiff> {
    type Subject = Addr;

    fn subject(&self) -> Addr {
        self.address
    }

    fn bytes(&self) -> usize {
        let states = [&self.before, &self.after];
        states
            .map(|state| CHANGE_BYTES + bytes_of(&state.tags) + bytes_of(&state.former_tags))
            .iter()
            .sum()
    }
}

fn bytes_of(tags: &TagMap) -> usize {
    tags.len() * TAG_BYTES + tags::size_of(tags)
}

/// Unread changes. A long backlog drops obsolete changes, so its reader still arrives at the
/// present state. A full one drops the oldest.
pub struct ChangeBacklog<C: Change> {
    changes: SortedMap<u64, C>,
    /// The number of the latest unread change of each subject.
    latest: HashMap<C::Subject, u64>,
    numbers_used: u64,
    bytes: usize,
    /// Number of changes that were dropped.
    pub missed: u64,
}

impl<C: Change> Default for ChangeBacklog<C> {
    fn default() -> Self {
        Self {
            changes: SortedMap::new(),
            latest: HashMap::new(),
            numbers_used: 0,
            bytes: 0,
            missed: 0,
        }
    }
}

impl<C: Change> Backlog for ChangeBacklog<C> {
    type In = C;
    type Out = C;

    /// Queues a change of a member for a subscriber, which may be slow. Each change that has to be
    /// dropped is counted in `missed`.
    fn push(&mut self, change: C) {
        self.numbers_used += 1;
        let previous = self.latest.insert(change.subject(), self.numbers_used);

        // In a long backlog, this change replaces the unread one of the same subject, such as one
        // member's tags. The subscriber still arrives at the present state.
        if let Some(previous) = previous
            && self.changes.len() >= MAX_UNMERGED
            && let Some(obsolete) = self.changes.remove(&previous)
        {
            self.bytes -= obsolete.bytes();
            self.missed += 1;
        }

        self.bytes += change.bytes();
        self.changes.insert(self.numbers_used, change);

        // A full backlog drops its oldest changes.
        while self.bytes > MAX_UNTAKEN_BYTES && self.pop().is_some() {
            self.missed += 1;
        }
    }

    fn pop(&mut self) -> Option<C> {
        let (number, change) = self.changes.pop_first()?;
        self.bytes -= change.bytes();
        if self.latest.get(&change.subject()) == Some(&number) {
            self.latest.remove(&change.subject());
        }
        Some(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: u32) -> Addr {
        (number.to_be_bytes(), 1).into()
    }

    #[test]
    fn unread_member_events_are_bounded_and_end_with_the_present_state() {
        let mut backlog = ChangeBacklog::default();
        let last = [MemberEvent::NeighbourDown(member(1)), MemberEvent::Dead(member(1))];
        for incarnation in 0..50_000 {
            backlog.push(MemberEvent::Joined(member(1), incarnation));
            backlog.push(MemberEvent::NeighbourUp(member(1)));
            last.iter().for_each(|event| backlog.push(event.clone()));
        }
        let read: Vec<_> = std::iter::from_fn(|| backlog.pop()).collect();
        assert!(read.len() == MAX_UNMERGED && read.ends_with(&last));
        assert_eq!(backlog.missed + read.len() as u64, 200_000);
        assert!(backlog.latest.is_empty() && backlog.bytes == 0);
    }

    #[test]
    fn a_backlog_holds_the_joins_of_the_largest_network_and_drops_the_oldest_beyond_its_bytes() {
        let mut backlog = ChangeBacklog::default();
        let join = |number| MemberEvent::Joined(member(number), 1);
        (0..131_072).for_each(|number| backlog.push(join(number)));
        assert_eq!(backlog.missed, 0);
        (131_072..200_000).for_each(|number| backlog.push(join(number)));
        assert!(backlog.missed > 0 && backlog.bytes <= MAX_UNTAKEN_BYTES);
        assert_eq!(backlog.pop(), Some(join(u32::try_from(backlog.missed).unwrap())));
    }
}
