//! Finds deliveries in the message list by their topic or their time, without a walk for each
//! stream.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use super::selector::Selector;
use crate::proto::base::time::Time;
use crate::proto::machine::delivery::{Audience, Delivered};
use crate::proto::message::batch::Packed;
use crate::proto::message::topic::split_topic;

/// Bytes of an index beyond which it names no further topics. Each search then looks at the later
/// deliveries itself.
const MAX_INDEX_BYTES: usize = 16 << 20;
/// Approximate bytes that a topic takes in an index beside its text.
const TOPIC_BYTES: usize = 128;
/// The key of the messages without a topic. No topic is empty.
const NO_TOPIC: &str = "";

/// Ascending ranges of positions.
type Stretches = Vec<Range<u64>>;

/// The deliveries whose messages the message list may still have.
pub struct Listed<'a> {
    pub positions: Range<u64>,
    /// Returns the outline of the delivery that includes a position. Unlike `get`, it copies
    /// nothing.
    pub outline: &'a dyn Fn(u64) -> Option<Outline<'a>>,
    /// Returns the delivery that includes a position, if the list has its messages.
    pub get: &'a dyn Fn(u64) -> Option<Delivered>,
}

/// The facts by which the delivery of a message or a batch is searched.
pub struct Outline<'a> {
    /// The positions of its messages.
    pub positions: Range<u64>,
    pub audience: Audience,
    /// Its messages, and the time of their publication counted back from the arrival by their age.
    /// None if the list has dropped them.
    pub held: Option<(Packed<'a>, Time)>,
}

impl<'a> Listed<'a> {
    /// The deliveries that include these positions.
    pub(super) fn outlines(&self, positions: Range<u64>) -> impl Iterator<Item = Outline<'a>> {
        let at = move |position| (position < positions.end).then(|| (self.outline)(position))?;
        std::iter::successors(at(positions.start), move |last| at(last.positions.end))
    }
}

/// A delivery that was published later than all that were delivered before it.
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
    by_topic: BTreeMap<Box<str>, Stretches>,
    /// The deliveries whose topics are unknown: their messages were gone at the visit, or the index
    /// had no room.
    unknown: Stretches,
    /// In ascending order of both time and position.
    latest: Vec<Latest>,
    bytes: usize,
}

impl ListIndex {
    /// A position before which the list has no message that was published at this time or later.
    pub(crate) fn first_since(&mut self, time: Time, listed: &Listed<'_>) -> u64 {
        let Range { start, end } = self.cover(listed.positions.clone(), listed);
        let earlier = self.latest.partition_point(|latest| latest.published < time);
        self.latest.get(earlier).map_or(end, |latest| latest.position.max(start))
    }

    /// Those of these positions whose messages may match one of the selectors, in any order. No
    /// message may match two of them.
    pub(crate) fn find(
        &mut self,
        selectors: &[&Selector],
        positions: Range<u64>,
        listed: &Listed<'_>,
    ) -> Stretches {
        let positions = self.cover(positions, listed);
        let mut found = Vec::from_iter(within(&self.unknown, &positions));
        if positions.is_empty() {
            return found;
        }

        for selector in selectors {
            // The topics of a selector are consecutive keys.
            let first = match selector {
                Selector::All | Selector::WithoutTopic => Bound::Included(NO_TOPIC),
                Selector::Prefix(prefix) if prefix.is_empty() => Bound::Excluded(NO_TOPIC),
                Selector::Topic(text) | Selector::Prefix(text) => Bound::Included(&**text),
            };
            let topics = self.by_topic.range::<str, _>((first, Bound::Unbounded));
            let topics = topics.take_while(|(topic, _)| selector.matches(topic));
            found.extend(topics.flat_map(|(_, of_topic)| within(of_topic, &positions)));
        }
        found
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
        let mut count = listed.positions.start.min(positions.end).saturating_sub(positions.start);
        for stretch in self.find(selectors, positions, listed) {
            for Outline { positions, audience, held } in listed.outlines(stretch.clone()) {
                if held.is_none() && audience.has(began) {
                    count += positions.end.min(stretch.end) - positions.start.max(stretch.start);
                }
            }
        }
        count
    }

    /// Extends the index to those of these positions that the list remembers, and returns them.
    fn cover(&mut self, positions: Range<u64>, listed: &Listed<'_>) -> Range<u64> {
        let start = positions.start.max(listed.positions.start);
        let end = positions.end.min(listed.positions.end);
        if start >= end {
            return end..end;
        }

        // A lone client that was away for a moment needs only the end of the list. The index grows
        // only forwards, so a client that needs more has it begin at the start of the list. An
        // index that the list has left behind is made anew, so that it does not grow in a flood.
        if self.covered.end <= listed.positions.start {
            *self = Self::beginning_at(start);
        } else if start < self.covered.start || self.is_mostly_forgotten(listed) {
            *self = Self::beginning_at(listed.positions.start);
        }

        for outline in listed.outlines(self.covered.end..end) {
            self.covered.end = outline.positions.end;
            self.add(outline);
        }
        start..end
    }

    fn is_mostly_forgotten(&self, listed: &Listed<'_>) -> bool {
        self.covered.start.midpoint(self.covered.end) < listed.positions.start
    }

    fn beginning_at(position: u64) -> Self {
        Self { covered: position..position, ..Self::default() }
    }

    fn add(&mut self, Outline { positions, held, .. }: Outline<'_>) {
        let Some((messages, published)) = held else { return append(&mut self.unknown, positions) };
        if self.latest.last().is_none_or(|latest| latest.published < published) {
            self.latest.push(Latest { published, position: positions.start });
        }
        if self.bytes >= MAX_INDEX_BYTES {
            return append(&mut self.unknown, positions);
        }

        for (position, payload) in positions.zip(messages.iter()) {
            let topic = split_topic(payload).0.unwrap_or(NO_TOPIC);
            let Some(of_topic) = self.by_topic.get_mut(topic) else {
                self.by_topic.insert(topic.into(), Vec::from_iter(Some(position..position + 1)));
                self.bytes += TOPIC_BYTES + topic.len();
                continue;
            };

            let count_before = of_topic.len();
            append(of_topic, position..position + 1);
            self.bytes += (of_topic.len() - count_before) * size_of::<Range<u64>>();
        }
    }
}

/// Adds positions that follow all others.
fn append(stretches: &mut Stretches, positions: Range<u64>) {
    match stretches.last_mut() {
        Some(last) if last.end == positions.start => last.end = positions.end,
        _ => stretches.push(positions),
    }
}

/// The parts of some stretches that are in a range.
fn within(stretches: &[Range<u64>], range: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let later = &stretches[stretches.partition_point(|stretch| stretch.end <= range.start)..];
    let parts =
        later.iter().map(|stretch| stretch.start.max(range.start)..stretch.end.min(range.end));
    parts.take_while(|part| !part.is_empty())
}
