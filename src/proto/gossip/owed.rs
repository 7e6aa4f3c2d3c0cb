//! The queue of one link: the messages that this peer owes to the neighbour, and the next batch of them.
//!
//! A message is owed until it is sent, or the neighbour is known to have it. Origins take turns, and the messages of
//! each leave in the order of their numbers. The exception is a neighbour with subscribers that want only new messages:
//! while it lacks old ones too, every second batch has the new ones.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use super::list::MessageList;
use super::runs::{BitWindow, count_of, gather, is_sane};
use super::uplink::{GOSSIP_BYTES, LARGE};
use crate::proto::base::bound::Bound;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::message::signal::{Answer, Offer};
use crate::proto::message::{Runs, Tag};

/// Maximum number of messages in one offer. A link carries one offer in each round trip.
pub(super) const MAX_OFFERED: usize = 2_048;
/// The same before protocol version 16.
pub(super) const MAX_OFFERED_EARLIER: usize = 256;
/// Initial and maximum pause after a neighbour has deferred an offer.
const PAUSE: Backoff =
    Backoff { first: Duration::from_millis(5), longest: Duration::from_millis(500) };

/// Why a message is owed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Debt {
    /// Its push waits for room.
    Push,
    /// The neighbour may choose it from an offer.
    Offer,
    /// A comparison has found it missing. It is offered too, but this peer refuses no new message for it.
    Repair,
}

/// The limits of one batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchSize {
    pub count: usize,
    /// Bytes up to which a large message is added, and a small one.
    pub large_bytes: usize,
    pub small_bytes: usize,
}

/// The owed messages of one origin.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OwedRange {
    /// All owed numbers are in `next..end`.
    next: u64,
    end: u64,
    /// The lower numbers need an offer.
    offered_below: u64,
    /// The lowest number that is no mere repair. This peer keeps the messages from there on (`room`).
    pub kept_from: Option<u64>,
    /// Number of messages by which `kept_from` has advanced. They may still be on their way to the neighbour.
    pub moved: u64,
    /// Whether one of them arrived while the link was up. The neighbour has not missed earlier ones if they are dropped.
    is_due: bool,
    /// The last number that the neighbour was told to be that of the first new message.
    first_new: u64,
    /// Whether the last batch had new messages, although older ones were owed.
    has_passed_history: bool,
    /// Number of offers in a row that were deferred, and the time of the first.
    pub deferred: Option<(u32, Time)>,
    /// The time before which no batch leaves.
    paused_until: Time,
}

impl OwedRange {
    pub fn numbers(&self) -> std::ops::Range<u64> {
        self.next..self.end
    }

    pub fn needs_offer(&self) -> bool {
        self.next < self.offered_below
    }
}

#[derive(Debug)]
pub(super) struct Owed {
    /// Log positions of the messages. Those that the neighbour is known to have no longer count.
    positions: BitWindow,
    origins: SortedMap<Tag, OwedRange>,
    /// The origin of the last batch.
    last_origin: Tag,
    /// The first log position after the link came up.
    first_due: u64,
    /// The time from which some subscribers of the neighbour want messages.
    pub new_since: Option<Time>,
    /// Whether a comparison goes on once nothing is owed.
    pub resumes_sync: bool,
}

impl Owed {
    pub fn new(list: &MessageList) -> Self {
        Self {
            positions: BitWindow::starting(list.first_position()),
            origins: SortedMap::new(),
            last_origin: Tag::default(),
            first_due: list.next_position(),
            new_since: None,
            resumes_sync: false,
        }
    }

    /// Owes a message. If it is the only one of its origin, it waits until `not_before` for more.
    pub fn add(&mut self, (tag, number): (Tag, u64), position: u64, debt: Debt, not_before: Time) {
        let new = OwedRange { next: number, paused_until: not_before, ..OwedRange::default() };
        let range = self.origins.entry(tag).or_insert(new);
        (range.next, range.end) = (range.next.min(number), range.end.max(number + 1));
        if debt != Debt::Push {
            range.offered_below = range.offered_below.max(number + 1);
        }
        if position >= self.first_due {
            range.is_due = true;
            if debt != Debt::Repair {
                range.kept_from = Some(range.kept_from.map_or(number, |kept| kept.min(number)));
            }
        }
        self.positions.set(position);
    }

    pub fn contains(&self, position: u64) -> bool {
        self.positions.get(position)
    }

    pub fn is_due(&self, position: u64) -> bool {
        position >= self.first_due && self.positions.get(position)
    }

    pub fn origins(&self) -> &SortedMap<Tag, OwedRange> {
        &self.origins
    }

    /// The span of owed numbers that a message must not pass. A neighbour's new messages may pass its history.
    pub fn ahead_of(&self, tag: &Tag, number: u64) -> u64 {
        let Some(range) = self.origins.get(tag) else { return 0 };
        let may_pass = self.new_since.is_some() && !range.is_due;
        if may_pass { 0 } else { range.end.min(number).saturating_sub(range.next) }
    }

    pub fn forget_before(&mut self, position: u64) {
        self.positions.forget_before(position);
    }

    /// Sets the time of an origin's next batch, unless the neighbour has deferred the last one.
    pub fn pause(&mut self, tag: &Tag, until: Time) {
        if let Some(range) = self.origins.get_mut(tag).filter(|range| range.deferred.is_none()) {
            range.paused_until = until;
        }
    }

    /// The time from which a batch may leave. None if nothing is owed.
    pub fn ready_at(&self) -> Option<Time> {
        self.origins.values().map(|range| range.paused_until).min()
    }

    /// The origins in the order of their next turns.
    pub fn in_turn(&self) -> impl Iterator<Item = (&Tag, &OwedRange)> {
        let later = self.origins.range((Excluded(self.last_origin), Unbounded));
        later.chain(self.origins.range((Unbounded, Included(self.last_origin))))
    }

    /// The origin whose turn it is. Without `may_offer`, only one whose messages need no offer.
    pub fn next_origin(&mut self, now: Time, may_offer: bool) -> Option<(Tag, OwedRange)> {
        let (&tag, &range) = self
            .in_turn()
            .find(|(_, range)| range.paused_until <= now && (may_offer || !range.needs_offer()))?;
        // Pushes do not take the turn of an origin that waits for its offer.
        if may_offer || self.origins.values().all(|range| !range.needs_offer()) {
            self.last_origin = tag;
        }
        Some((tag, range))
    }

    /// The next batch of an origin. None if nothing of it is owed any more.
    ///
    /// If old messages are owed, the number of the first new one comes with the batch once.
    pub fn next_batch(
        &mut self,
        list: &MessageList,
        known: &BitWindow,
        tag: Tag,
        size: BatchSize,
    ) -> Option<(Offer, Option<u64>)> {
        let (before, index) = (*self.origins.get(&tag)?, list.by_tag(&tag).unwrap_or(usize::MAX));
        let batch_from =
            |first| batch_of(list, self.owed_in(list, known, index, first..before.end), size);
        let (mut numbers, mut bytes) = batch_from(before.next);
        let lowest = numbers.first().copied();
        let first_new = self
            .new_since
            .zip(lowest)
            .and_then(|(since, lowest)| list.first_new_after(index, lowest, since));
        let mut has_passed_history = false;
        if !before.has_passed_history
            && let Some(new) = first_new.map(batch_from).filter(|(numbers, _)| !numbers.is_empty())
        {
            ((numbers, bytes), has_passed_history) = (new, true);
        }
        self.origins.insert(
            tag,
            OwedRange { first_new: first_new.unwrap_or(0), has_passed_history, ..before },
        );
        self.advance_to(tag, lowest);
        let held_from = list.lowest_held(index);
        let dropped_from = if before.is_due { before.next.min(held_from) } else { held_from };
        (bytes > 0 || dropped_from < held_from).then(|| {
            let offer =
                Offer { tag, held_from, dropped_from, bytes: bytes as u64, runs: gather(numbers) };
            (offer, first_new.filter(|number| *number != before.first_new))
        })
    }

    /// Log positions of the owed messages with these numbers, of the origin with this index.
    fn owed_in(
        &self,
        list: &MessageList,
        known: &BitWindow,
        index: usize,
        numbers: std::ops::Range<u64>,
    ) -> impl Iterator<Item = u64> {
        let held =
            list.positions_in(index, numbers.start, numbers.end.saturating_sub(numbers.start));
        held.filter(|position| self.positions.get(*position) && !known.get(*position))
    }

    /// Moves on to the lowest number of an origin that is still owed.
    pub fn skip_known(&mut self, list: &MessageList, known: &BitWindow, tag: Tag) {
        if let Some((index, range)) = list.by_tag(&tag).zip(self.origins.get(&tag))
            // The next offer has to report the owed messages that were dropped.
            && list.lowest_held(index) <= range.next
        {
            let lowest = self.owed_in(list, known, index, range.next..range.end).next();
            self.advance_to(tag, lowest.and_then(|position| Some(list.entry(position)?.number())));
        }
    }

    fn advance_to(&mut self, tag: Tag, lowest: Option<u64>) {
        let Some((next, range)) = lowest.zip(self.origins.get_mut(&tag)) else {
            self.origins.remove(&tag);
            return;
        };
        range.next = next;
        if let Some(kept) = range.kept_from.filter(|kept| *kept < next) {
            (range.kept_from, range.moved) = (Some(next), range.moved.saturating_add(next - kept));
        }
    }

    /// Sets the time of an origin's next offer by the answer to the last one.
    pub fn answered(&mut self, now: Time, Answer { tag, wanted, declined, intake, .. }: &Answer) {
        let Some(range) = self.origins.get_mut(tag) else { return };
        let (times, since) = range.deferred.take().unwrap_or((0, now));
        if wanted.is_empty() && declined.is_empty() {
            range.deferred = Some((times.saturating_add(1), since));
            range.paused_until = now + PAUSE.after(times);
            range.offered_below = range.offered_below.max(range.next + 1);
            // New messages keep their turn, unless the neighbour needs the old ones to make room.
            range.has_passed_history &= intake.is_backlogged;
        }
    }
}

/// The numbers of as many of these messages as fit into a batch, and their cost in bytes.
fn batch_of(
    list: &MessageList,
    positions: impl Iterator<Item = u64>,
    size: BatchSize,
) -> (Vec<u64>, usize) {
    let (mut numbers, mut bytes, mut length) = (Vec::new(), 0, 0);
    for entry in positions.filter_map(|position| list.entry(position)) {
        // Most of a small message's cost is memory, and takes no room on the link.
        let (added, most) = match entry.bytes() {
            small @ ..LARGE => (GOSSIP_BYTES + small, size.small_bytes),
            _ => (entry.cost(), size.large_bytes),
        };
        length += added;
        if bytes > 0 && length > most || Bound::Offered.is_reached(numbers.len(), size.count) {
            break;
        }
        bytes += entry.cost();
        numbers.push(entry.number());
    }
    (numbers, bytes)
}

/// Whether an offer has small messages, which would have been pushed over a link with room.
pub(super) fn is_batch(offer: &Offer) -> bool {
    offer.bytes < count_of(&offer.runs) * LARGE as u64
}

/// Whether received runs are valid, and name no more messages than an offer has.
pub(super) fn fits_offer(runs: &Runs) -> bool {
    is_sane(runs) && count_of(runs) <= MAX_OFFERED as u64
}
