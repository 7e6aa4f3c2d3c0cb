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
/// Maximum bytes queued for one subscriber to messages, members or tags. It has room for the joins of
/// the largest network.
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
    /// topics of messages that did not reach the peer are unknown, so each subscriber is sent their count.
    Missed(u64),
}

/// Unread messages. If it is full, new messages are only counted.
#[derive(Default)]
pub struct MessageBacklog {
    items: VecDeque<Received>,
    bytes: usize,
    /// If set, messages that were published before this time are left out.
    since: Option<(Time, Arc<()>)>,
    /// If set, messages of other topics are left out.
    pub(crate) filter: Option<TopicFilter>,
    /// The last messages that were incomplete with their reasons, and the same in their order.
    incomplete: (HashMap<MessageId, Incomplete>, VecDeque<MessageId>),
}

impl MessageBacklog {
    /// Leaves out the messages that were published before `now`. The host counts the subscriber while it keeps `entry`.
    pub fn skip_old(&mut self, now: Time, entry: Arc<()>) {
        self.since = Some((now, entry));
    }

    pub fn mark_of(&self, id: &MessageId) -> Option<Incomplete> {
        self.incomplete.0.get(id).copied()
    }

    /// Remembers why a message is incomplete for as long as it is unread, or among the last ones that were read.
    fn mark(&mut self, id: MessageId, mark: Incomplete) {
        let (all, in_order) = &mut self.incomplete;
        all.insert(id, mark);
        in_order.push_back(id);
        if in_order.len() > 2 * MAX_UNTAKEN
            && let Some(oldest) = in_order.pop_front()
        {
            all.remove(&oldest);
        }
    }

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

    fn push(&mut self, Delivered { message: delivery, at, mark, audience }: Delivered) {
        let began = self.since.as_ref().map_or(Audience::WITH_HISTORY, |(since, _)| *since);
        if !audience.has(began)
            || at.saturating_sub(Duration::from_millis(delivery.gossip.age)) < began
            || self.filter.as_ref().is_some_and(|filter| !filter.matches(&delivery.gossip.payload))
        {
            return;
        }
        let bytes = self.bytes + delivery.gossip.payload.len();
        if self.items.len() < MAX_UNTAKEN && bytes <= MAX_UNTAKEN_BYTES {
            self.bytes = bytes;
            if let Some(mark) = mark {
                self.mark(delivery.id, mark);
            }
            self.items.push_back(Received::Message(delivery));
        } else {
            self.add_missed(1);
        }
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

impl Change for (Addr, TagMap) {
    type Subject = Addr;

    fn subject(&self) -> Addr {
        self.0
    }

    fn bytes(&self) -> usize {
        CHANGE_BYTES + bytes_of(&self.1)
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

/// Unread changes. A long backlog drops obsolete changes, so its reader still arrives at the present
/// state. A full one drops the oldest.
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
        let (changes, latest) = Default::default();
        Self { changes, latest, numbers_used: 0, bytes: 0, missed: 0 }
    }
}

impl<C: Change> Backlog for ChangeBacklog<C> {
    type In = C;
    type Out = C;

    fn push(&mut self, change: C) {
        self.numbers_used += 1;
        if let Some(previous) = self.latest.insert(change.subject(), self.numbers_used)
            && self.changes.len() >= MAX_UNMERGED
            && let Some(obsolete) = self.changes.remove(&previous)
        {
            self.bytes -= obsolete.bytes();
            self.missed += 1;
        }
        self.bytes += change.bytes();
        self.changes.insert(self.numbers_used, change);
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
