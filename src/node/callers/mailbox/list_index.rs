//! Finds deliveries in the message list by their topic or their time, without a walk for each
//! stream.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use super::selector::Selector;
use crate::proto::base::time::Time;
use crate::proto::gossip::list::MAX_MESSAGES;
use crate::proto::machine::delivery::{Audience, Delivered};
use crate::proto::message::topic::split_topic;

/// Maximum number of positions in an index that the list has forgotten. Beyond it the index is made
/// anew, so that it does not grow in a flood.
const MAX_FORGOTTEN: u64 = MAX_MESSAGES as u64;
/// The key of the messages without a topic. No topic is empty.
const NO_TOPIC: &str = "";

/// The deliveries whose messages the message list may still have.
pub struct Listed<'a> {
    pub positions: Range<u64>,
    /// Returns the outline of the message at a position, if the list has it. Unlike `get`, it
    /// copies nothing.
    pub outline: &'a dyn Fn(u64) -> Option<Outline<'a>>,
    /// Returns the delivery at a position, if the list has its message.
    pub get: &'a dyn Fn(u64) -> Option<Delivered>,
    /// Returns the subscribers that the delivery at a position is for, also if its message is gone.
    pub audience: &'a dyn Fn(u64) -> Audience,
}

/// The facts by which a listed message is searched.
pub struct Outline<'a> {
    /// The payload with its topic in front.
    pub whole_payload: &'a [u8],
    /// The time of its publication, counted back from the arrival by its age.
    pub published: Time,
}

/// A message that was published later than all that were delivered before it.
struct Latest {
    published: Time,
    position: u64,
}

/// An index of some consecutive deliveries in the message list.
///
/// Streams resume in crowds: when a peer fails, thousands of its clients come to another one. Each
/// has to find its messages in a list that mostly has those of other topics. So the first stream
/// walks the list and leaves this index. Each later one adds only the deliveries since then.
///
/// The list drops messages without notice to the index. So the index may name a position whose
/// message is gone, but it never lacks one that the list has.
#[derive(Default)]
pub(super) struct ListIndex {
    /// The positions that were visited.
    covered: Range<u64>,
    /// The positions of each topic's messages, in ascending order.
    by_topic: BTreeMap<Box<str>, Vec<u64>>,
    /// In ascending order of both time and position.
    latest: Vec<Latest>,
    /// The deliveries for all subscribers whose messages were gone at the visit, in ascending order.
    gone: Vec<u64>,
    /// Likewise those that were only for some subscribers.
    gone_for_some: Vec<u64>,
}

impl ListIndex {
    /// A position before which the list has no message that was published at this time or later.
    pub(crate) fn first_since(&mut self, time: Time, listed: &Listed<'_>) -> u64 {
        let Range { start, end } = self.cover(listed.positions.clone(), listed);
        let earlier = self.latest.partition_point(|latest| latest.published < time);
        self.latest.get(earlier).map_or(end, |latest| latest.position.max(start))
    }

    /// Those of these positions at which the list may have a message of a selector, in any order.
    pub(crate) fn find(
        &mut self,
        selector: &Selector,
        positions: Range<u64>,
        listed: &Listed<'_>,
    ) -> Vec<u64> {
        let positions = self.cover(positions, listed);
        if positions.is_empty() {
            return Vec::new();
        }

        // The topics of a selector are consecutive keys.
        let first = match selector {
            Selector::All | Selector::WithoutTopic => Bound::Included(NO_TOPIC),
            Selector::Prefix(prefix) if prefix.is_empty() => Bound::Excluded(NO_TOPIC),
            Selector::Topic(text) | Selector::Prefix(text) => Bound::Included(&**text),
        };
        let topics = self.by_topic.range::<str, _>((first, Bound::Unbounded));
        let topics = topics.take_while(|(topic, _)| has_key(selector, topic));
        topics.flat_map(|(_, of_topic)| within(of_topic, &positions)).copied().collect()
    }

    /// Counts the deliveries at these positions that are gone, and that a subscriber with these
    /// selectors may have wanted. It wants the messages that were published from `began` on.
    pub(crate) fn count_gone(
        &mut self,
        selectors: &[&Selector],
        began: Time,
        positions: Range<u64>,
        listed: &Listed<'_>,
    ) -> u64 {
        let forgotten = listed.positions.start.min(positions.end).saturating_sub(positions.start);
        let positions = self.cover(positions, listed);
        let is_for_it = |position: &&u64| (listed.audience)(**position).has(began);

        // The topics of the messages that were gone at the visit are unknown, so all of them count.
        let mut count = within(&self.gone, &positions).len();
        count += within(&self.gone_for_some, &positions).iter().filter(is_for_it).count();

        for selector in selectors {
            let mut gone_since = self.find(selector, positions.clone(), listed);
            gone_since.retain(|position| (listed.outline)(*position).is_none());
            count += gone_since.iter().filter(is_for_it).count();
        }
        forgotten + count as u64
    }

    /// Extends the index to those of these positions that the list remembers, and returns them.
    fn cover(&mut self, positions: Range<u64>, listed: &Listed<'_>) -> Range<u64> {
        let start = positions.start.max(listed.positions.start);
        let end = positions.end.min(listed.positions.end);
        if start >= end {
            return end..end;
        }

        // A lone client that was away for a moment needs only the end of the list. The index grows
        // only forwards, so a client that needs more has it begin at the start of the list.
        let is_stale = self.covered.start + MAX_FORGOTTEN < listed.positions.start;
        if self.covered.is_empty() || is_stale {
            *self = Self::beginning_at(start);
        } else if start < self.covered.start {
            *self = Self::beginning_at(listed.positions.start);
        }

        while self.covered.end < end {
            self.add(self.covered.end, listed);
            self.covered.end += 1;
        }
        start..end
    }

    fn beginning_at(position: u64) -> Self {
        Self { covered: position..position, ..Self::default() }
    }

    fn add(&mut self, position: u64, listed: &Listed<'_>) {
        let Some(Outline { whole_payload, published }) = (listed.outline)(position) else {
            match (listed.audience)(position) {
                Audience::All => self.gone.push(position),
                Audience::Since(_) | Audience::Before(_) => self.gone_for_some.push(position),
            }
            return;
        };

        let topic = split_topic(whole_payload).map_or(NO_TOPIC, |(topic, _)| topic);
        match self.by_topic.get_mut(topic) {
            Some(positions) => positions.push(position),
            None => _ = self.by_topic.insert(topic.into(), vec![position]),
        }

        if self.latest.last().is_none_or(|latest| latest.published < published) {
            self.latest.push(Latest { published, position });
        }
    }
}

/// Whether a selector wants the messages with this key of [`ListIndex::by_topic`].
fn has_key(selector: &Selector, key: &str) -> bool {
    match selector {
        Selector::All => true,
        Selector::WithoutTopic => key == NO_TOPIC,
        Selector::Topic(topic) => key == &**topic,
        Selector::Prefix(prefix) => key != NO_TOPIC && key.starts_with(&**prefix),
    }
}

/// The part of an ascending list of positions that is in a range.
fn within<'a>(positions: &'a [u64], range: &Range<u64>) -> &'a [u64] {
    let before_end = &positions[..positions.partition_point(|position| *position < range.end)];
    &before_end[before_end.partition_point(|position| *position < range.start)..]
}
