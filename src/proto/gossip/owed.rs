//! The messages that this peer owes to one neighbour, and the next offer to it.
//!
//! A large message is owed to every neighbour that is not known to have it. A small one is owed if its
//! push had to be left out. Owed messages are offered by origin and in order of their numbers, until the
//! neighbour requests or declines them. If it has subscribers that want only new messages, every second offer has those.

use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::list::{HeldMessage, MessageList};
use super::runs::{BitWindow, gather, is_sane};
use super::uplink::{GOSSIP_BYTES, LARGE};
use crate::proto::base::bound::Bound;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::message::signal::{Answer, Offer};
use crate::proto::message::{Runs, Tag};

/// Maximum number of messages in one offer. It is below the burst that a peer accepts of one origin.
pub(super) const MAX_OFFERED: usize = 256;
/// Bytes after which an offer ends, in addition to those that a distant link needs.
const OFFER_BYTES: usize = 32 << 10;
/// Initial and maximum pause after a neighbour has put off an offer.
const PAUSE: Backoff =
    Backoff { first: Duration::from_millis(5), longest: Duration::from_millis(500) };

/// The owed messages of one origin.
#[derive(Clone, Copy, Debug)]
struct OwedRange {
    /// No lower number is owed.
    next: u64,
    /// Whether one of them is due: it arrived while the link was up. Earlier messages hold nobody up, and
    /// the neighbour has not missed them if they are dropped.
    is_due: bool,
    /// Whether the neighbour has requested or declined some. They may still be on their way to it.
    has_moved: bool,
    /// The last number that the neighbour was told to be that of the first new message.
    first_new: u64,
}

#[derive(Debug)]
pub(super) struct Owed {
    /// Log positions of the messages. Messages that the neighbour already has are left out.
    positions: BitWindow,
    origins: SortedMap<Tag, OwedRange>,
    /// The origin of the last offer. Origins take turns.
    last_origin: Tag,
    /// The first log position after the link came up.
    first_due: u64,
    /// The time from which some subscribers of the neighbour want messages.
    pub new_since: Option<Time>,
    /// Whether the last offer had new messages, although older ones of their origin were owed.
    has_passed_history: bool,
    /// Number of offers in a row that were put off, and the time of the first.
    put_off: Option<(u32, Time)>,
    /// The time before which the neighbour gets no offer.
    pub paused_until: Time,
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
            has_passed_history: false,
            put_off: None,
            paused_until: Time::default(),
            resumes_sync: false,
        }
    }

    pub fn add(&mut self, name: (Tag, u64), position: u64) {
        let (tag, number) = name;
        let range = self.origins.entry(tag).or_insert(OwedRange {
            next: number,
            is_due: false,
            has_moved: false,
            first_new: 0,
        });
        range.next = range.next.min(number);
        range.is_due |= position >= self.first_due;
        self.positions.set(position);
    }

    pub fn contains(&self, position: u64) -> bool {
        self.positions.get(position)
    }

    pub fn is_due(&self, position: u64) -> bool {
        position >= self.first_due && self.positions.get(position)
    }

    /// Whether messages of an origin that are no longer owed may still be on their way to the neighbour.
    pub fn has_moved(&self, tag: &Tag) -> bool {
        self.origins.get(tag).is_some_and(|range| range.has_moved)
    }

    /// The origins with due messages, each with its lowest owed number.
    pub fn due_origins(&self) -> impl Iterator<Item = (Tag, u64)> {
        self.origins.iter().filter(|(_, range)| range.is_due).map(|(tag, range)| (*tag, range.next))
    }

    pub fn forget_before(&mut self, position: u64) {
        self.positions.forget_before(position);
    }

    /// The time since which the neighbour has put off every offer.
    pub fn put_off_since(&self) -> Option<Time> {
        self.put_off.map(|(_, since)| since)
    }

    /// The next offer, which may be longer by `pipe` bytes. None if nothing is owed.
    ///
    /// If old messages are owed, the number of the first new one comes with the offer once.
    pub fn next_offer(
        &mut self,
        list: &MessageList,
        known: &BitWindow,
        pipe: usize,
    ) -> Option<(Offer, Option<u64>)> {
        // New messages that were put off keep their turn.
        let is_turn_of_new = !self.has_passed_history || self.put_off.is_some();
        while let Some((tag, range)) = self.next_origin() {
            self.last_origin = tag;
            let index = list.by_tag(&tag).unwrap_or(usize::MAX);
            let owed_from = |first| self.owed_from(list, known, (index, first), OFFER_BYTES + pipe);
            let (mut numbers, mut bytes) = owed_from(range.next);
            let lowest = numbers.first().copied();
            let first_new = self
                .new_since
                .zip(lowest)
                .and_then(|(since, lowest)| first_new_after(list, index, lowest, since));
            let new = first_new
                .filter(|_| is_turn_of_new)
                .map(owed_from)
                .filter(|(numbers, _)| !numbers.is_empty());
            self.has_passed_history = new.is_some();
            if let Some(new) = new {
                (numbers, bytes) = new;
            }
            let held_from = list.lowest_held(index);
            let dropped_from = if range.is_due { range.next.min(held_from) } else { held_from };
            match lowest {
                Some(next) => self
                    .origins
                    .insert(tag, OwedRange { next, first_new: first_new.unwrap_or(0), ..range }),
                None => self.origins.remove(&tag),
            };
            if bytes > 0 || dropped_from < held_from {
                let runs = gather(numbers);
                let offer = Offer { tag, held_from, dropped_from, bytes: bytes as u64, runs };
                return Some((offer, first_new.filter(|number| *number != range.first_new)));
            }
        }
        self.put_off = None;
        None
    }

    /// The owed numbers of the origin with this index from `first` on, as many as fit into `most` bytes, and their bytes.
    fn owed_from(
        &self,
        list: &MessageList,
        known: &BitWindow,
        (index, first): (usize, u64),
        most: usize,
    ) -> (Vec<u64>, usize) {
        let (mut numbers, mut bytes, mut length) = (Vec::new(), 0, 0);
        let held = list.positions_in(index, first, u64::MAX);
        let owed = held.filter(|position| self.positions.get(*position) && !known.get(*position));
        for entry in owed.filter_map(|position| list.entry(position)) {
            // Most of a small message's cost is memory, and takes no room on the link.
            length +=
                if entry.bytes() < LARGE { GOSSIP_BYTES + entry.bytes() } else { entry.cost() };
            if bytes > 0 && length > most || Bound::Offered.is_reached(numbers.len(), MAX_OFFERED) {
                break;
            }
            bytes += entry.cost();
            numbers.push(entry.number());
        }
        (numbers, bytes)
    }

    /// Moves on to the lowest number of an origin that is still owed.
    pub fn skip_known(&mut self, list: &MessageList, known: &BitWindow, tag: Tag) {
        if let Some((index, range)) = list.by_tag(&tag).zip(self.origins.get(&tag).copied())
            // The next offer has to report the owed messages that were dropped.
            && list.lowest_held(index) <= range.next
            && let [next] = self.owed_from(list, known, (index, range.next), 0).0[..]
        {
            self.origins.insert(tag, OwedRange { next, ..range });
        }
    }

    /// Notes that messages of an origin were sent without an offer.
    pub fn mark_moved(&mut self, tag: &Tag) {
        if let Some(range) = self.origins.get_mut(tag) {
            range.has_moved = true;
        }
    }

    fn next_origin(&self) -> Option<(Tag, OwedRange)> {
        let after = self.origins.range((Excluded(self.last_origin), Unbounded));
        after.chain(&self.origins).next().map(|(tag, range)| (*tag, *range))
    }

    /// Sets the time of the next offer by the answer to the last one.
    pub fn answered(&mut self, now: Time, Answer { tag, wanted, declined, .. }: &Answer) {
        self.put_off = (wanted.is_empty() && declined.is_empty()).then(|| {
            let (times, since) = self.put_off.unwrap_or((0, now));
            self.paused_until = now + PAUSE.after(times);
            (times.saturating_add(1), since)
        });
        if let Some(range) = self.origins.get_mut(tag) {
            range.has_moved |= self.put_off.is_none();
        }
    }
}

/// The number after that of an origin's last message from before `since`, if message `old` is such a one.
fn first_new_after(list: &MessageList, index: usize, old: u64, since: Time) -> Option<u64> {
    let is_old = |message: &HeldMessage<'_>| message.published_by_age() < since;
    list.entry(list.positions_in(index, old, 1).next()?).filter(is_old)?;
    list.held_of(index).rev().find(is_old).map(|message| message.number() + 1)
}

/// Whether an offer has small messages, which would have been pushed over a link with room.
pub(super) fn is_batch(offer: &Offer) -> bool {
    offer.bytes < count_of(&offer.runs) * LARGE as u64
}

pub(super) fn count_of(runs: &Runs) -> u64 {
    runs.iter().map(|(_, many)| many).sum()
}

/// Whether received runs are valid, and name no more messages than an offer has.
pub(super) fn fits_offer(runs: &Runs) -> bool {
    is_sane(runs) && count_of(runs) <= MAX_OFFERED as u64
}
