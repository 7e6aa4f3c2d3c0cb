//! The changes of members or tags that a subscriber has not read yet, and which of them it loses if
//! it falls behind.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use crate::proto::base::address::Addr;
use crate::proto::machine::commands::MemberEvent;
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::tags::{self, TagMap};

/// Maximum bytes queued for one subscriber to members or tags. It has room for the joins of the
/// largest network.
const MAX_UNTAKEN_BYTES: usize = 32 << 20;
/// Maximum number of unread changes of members or tags that are all kept. Beyond it, a change
/// replaces the previous one of its kind about the same member.
const MAX_UNMERGED: usize = 4_096;
/// Estimated bytes that a change takes in a backlog, without its tags.
const CHANGE_BYTES: usize = 192;
/// Estimated bytes that a tag takes in addition to its name and value.
const TAG_BYTES: usize = 96;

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
pub(crate) struct ChangeBacklog<C: Change> {
    changes: BTreeMap<u64, C>,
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
            changes: BTreeMap::new(),
            latest: HashMap::new(),
            numbers_used: 0,
            bytes: 0,
            missed: 0,
        }
    }
}

impl<C: Change> ChangeBacklog<C> {
    /// Queues a change of a member for a subscriber, which may be slow. Each change that has to be
    /// dropped is counted in `missed`.
    pub(crate) fn push(&mut self, change: C) {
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

    pub(crate) fn pop(&mut self) -> Option<C> {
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
