//! The queue of one link: the messages that this peer owes to the neighbour, and the next offer
//! of them.
//!
//! A message is owed until it is sent, or the neighbour is known to have it. Origins take turns,
//! and the messages of each leave in the order of their numbers. The exception is a neighbour with
//! subscribers that want only new messages: while it lacks old ones too, every second offer has the
//! new ones.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use super::Link;
use crate::proto::base::bound::Bound;
use crate::proto::base::runs::{BitWindow, count_of, gather, is_sane};
use crate::proto::base::time::{Backoff, Time};
use crate::proto::flow::outflow::OfferRoom;
use crate::proto::flow::{GOSSIP_BYTES, LARGE, WINDOW, are_small};
use crate::proto::gossip::list::{MAX_NUMBERS_OF_PEER, MessageList};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::order::Ordered;
use crate::proto::message::signal::{Answer, Offer};
use crate::proto::message::{Runs, Tag};

/// Maximum number of messages in one offer.
pub(crate) const MAX_OFFERED: usize = 2_048;
/// Initial and maximum pause after a neighbour has deferred an offer.
const PAUSE: Backoff =
    Backoff { first: Duration::from_millis(5), longest: Duration::from_millis(500) };

/// Why a message is owed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Debt {
    /// Its push waits for room.
    Push,
    /// The neighbour may choose it from an offer.
    Offer,
    /// A comparison has found it missing. It is offered too, but this peer refuses no new message
    /// for it.
    Repair,
}

/// The limits of one offer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OfferSize {
    pub count: usize,
    /// Bytes up to which a large message is added, and a small one.
    pub large_bytes: usize,
    pub small_bytes: usize,
}

/// The messages that fit into an offer.
struct Selection {
    numbers: Vec<u64>,
    /// Their cost in the list, in bytes.
    cost: usize,
}

/// Offers in a row that a neighbour has deferred.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deferrals {
    count: u32,
    /// The time of the first one.
    pub since: Time,
}

/// The owed messages of one origin.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwedRange {
    /// All owed numbers are in `next..end`.
    next: u64,
    end: u64,
    /// The lower numbers need an offer.
    offered_below: u64,
    /// The lowest number that is no mere repair. This peer keeps the messages from there on
    /// (`room`).
    pub kept_from: Option<u64>,
    /// Number of messages by which `kept_from` has advanced. They may still be on their way to the
    /// neighbour.
    pub moved: u64,
    /// Whether one of them arrived while the link was up. The neighbour has not missed earlier ones
    /// if they are dropped.
    is_due: bool,
    /// The number that was last sent to the neighbour as that of the first new message.
    first_new: u64,
    /// Whether the last offer had new messages, although older ones were owed.
    has_skipped_old: bool,
    pub deferred: Option<Deferrals>,
    /// The time before which no offer leaves.
    paused_until: Time,
}

impl OwedRange {
    pub(crate) fn numbers(&self) -> std::ops::Range<u64> {
        self.next..self.end
    }

    /// Whether its next offer may leave.
    pub(crate) fn is_ready(&self, now: Time) -> bool {
        self.paused_until <= now
    }

    pub(crate) fn needs_offer(&self) -> bool {
        self.next < self.offered_below
    }
}

/// The messages that are *owed* to one neighbour: they are queued for its link.
#[derive(Debug)]
pub(crate) struct Owed {
    /// Log positions of the messages. Those that the neighbour is known to have no longer count.
    positions: BitWindow,
    origins: BTreeMap<Tag, OwedRange>,
    /// The origin of the last offer.
    last_origin: Tag,
    /// The first log position after the link came up.
    first_due: u64,
    /// The time from which some subscribers of the neighbour want messages.
    pub new_since: Option<Time>,
    /// Whether a comparison goes on once nothing is owed.
    pub resumes_sync: bool,
}

impl Owed {
    pub(crate) fn new(list: &MessageList) -> Self {
        Self {
            positions: BitWindow::starting(list.first_position()),
            origins: BTreeMap::new(),
            last_origin: Tag::default(),
            first_due: list.next_position(),
            new_since: None,
            resumes_sync: false,
        }
    }

    /// Queues a message for the neighbour. `debt` is why it waits: any but a `Push` is normally
    /// offered before it is sent. If it is the only one of its origin, it waits until `not_before`
    /// for more.
    pub(crate) fn add(
        &mut self,
        tag: Tag,
        number: u64,
        position: u64,
        debt: Debt,
        not_before: Time,
    ) {
        let new = OwedRange { next: number, paused_until: not_before, ..OwedRange::default() };
        let range = self.origins.entry(tag).or_insert(new);
        range.next = range.next.min(number);
        range.end = range.end.max(number + 1);
        if debt != Debt::Push {
            range.offered_below = range.offered_below.max(number + 1);
        }

        // The neighbour can expect (`is_due`) only the messages that arrived while the link was up.
        // This peer keeps those for it from `kept_from` on, and refuses new ones if it has no room.
        // A `Repair`, which a comparison has found, must never hold up new messages, and so is not
        // kept.
        if position >= self.first_due {
            range.is_due = true;
            if debt != Debt::Repair {
                range.kept_from = Some(range.kept_from.map_or(number, |kept| kept.min(number)));
            }
        }

        self.positions.set(position);
    }

    pub(crate) fn origins(&self) -> &BTreeMap<Tag, OwedRange> {
        &self.origins
    }

    /// The span of owed numbers that a message must not pass. A neighbour's new messages may pass
    /// its history.
    pub(crate) fn ahead_of(&self, tag: &Tag, number: u64) -> u64 {
        let Some(range) = self.origins.get(tag) else { return 0 };
        let may_pass = self.new_since.is_some() && !range.is_due;
        if may_pass { 0 } else { range.end.min(number).saturating_sub(range.next) }
    }

    pub(crate) fn forget_before(&mut self, position: u64) {
        self.positions.forget_before(position);
    }

    /// Sets the time of an origin's next offer, unless the neighbour has deferred the last one.
    pub(crate) fn pause(&mut self, tag: &Tag, until: Time) {
        if let Some(range) = self.origins.get_mut(tag).filter(|range| range.deferred.is_none()) {
            range.paused_until = until;
        }
    }

    /// The time from which an offer may leave. None if nothing is owed.
    pub(crate) fn ready_at(&self) -> Option<Time> {
        self.origins.values().map(|range| range.paused_until).min()
    }

    /// The origins in the order of their next turns.
    pub(crate) fn in_turn(&self) -> impl Iterator<Item = (&Tag, &OwedRange)> {
        let later = self.origins.range((Excluded(self.last_origin), Unbounded));
        later.chain(self.origins.range((Unbounded, Included(self.last_origin))))
    }

    /// The origin whose turn it is. Without `may_offer`, only one whose messages need no offer.
    pub(crate) fn next_origin(&mut self, now: Time, may_offer: bool) -> Option<(Tag, OwedRange)> {
        let (&tag, &range) = self
            .in_turn()
            .find(|(_, range)| range.is_ready(now) && (may_offer || !range.needs_offer()))?;

        // Pushes do not take the turn of an origin that waits for its offer.
        if may_offer || self.origins.values().all(|range| !range.needs_offer()) {
            self.last_origin = tag;
        }
        Some((tag, range))
    }

    /// Notes that an origin has had its turn.
    pub(crate) fn pass_turn(&mut self, tag: Tag) {
        self.last_origin = tag;
    }

    /// Sets the lowest owed number of an origin. With None, nothing of it is owed any more.
    fn advance_to(&mut self, tag: Tag, lowest: Option<u64>) {
        let Some(next) = lowest else {
            self.origins.remove(&tag);
            return;
        };
        let Some(range) = self.origins.get_mut(&tag) else { return };

        range.next = next;
        if let Some(kept) = range.kept_from
            && kept < next
        {
            range.kept_from = Some(next);
            range.moved = range.moved.saturating_add(next - kept);
        }
    }

    /// Sets the time of an origin's next offer by the answer to the last one.
    pub(crate) fn answered(&mut self, now: Time, answer: &Answer) {
        let Some(range) = self.origins.get_mut(&answer.tag) else { return };
        let is_deferred = answer.wanted.is_empty() && answer.declined.is_empty();
        if !is_deferred {
            range.deferred = None;
            return;
        }

        // The pause grows with each deferral. After it the messages are offered again, and not
        // pushed.
        let earlier = range.deferred.unwrap_or(Deferrals { count: 0, since: now });
        range.deferred = Some(Deferrals { count: earlier.count.saturating_add(1), ..earlier });
        range.paused_until = now + PAUSE.after(earlier.count);
        range.offered_below = range.offered_below.max(range.next + 1);

        // New messages keep their turn, unless the neighbour needs the old ones to make room.
        range.has_skipped_old &= answer.intake.is_backlogged;
    }
}

impl Link {
    /// Whether the other side lacks an owed message.
    pub(crate) fn owes(&self, position: u64) -> bool {
        self.owed.positions.get(position) && !self.known.get(position)
    }

    /// Whether the other side lacks an owed message that arrived while the link was up.
    pub(crate) fn is_due(&self, position: u64) -> bool {
        position >= self.owed.first_due && self.owes(position)
    }

    /// The limits of an offer over this link, which may exceed the usual window by `room`.
    pub(crate) fn offer_size(&self, room: OfferRoom) -> OfferSize {
        let large_bytes = WINDOW + room.bytes;
        OfferSize {
            count: MAX_OFFERED,
            large_bytes,
            small_bytes: large_bytes + room.extra_for_small,
        }
    }

    /// Chooses the next offer of an origin's messages that are [owed](Owed) to the neighbour. None
    /// if nothing of the origin is owed any more.
    ///
    /// The messages stay owed until they are sent or declined. An offer may be empty if it reports
    /// dropped messages. If the neighbour has subscribers that want only new messages, it is first
    /// sent the number at which those begin.
    pub(crate) fn next_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        tag: Tag,
        room: OfferRoom,
    ) -> Option<Offer> {
        let size = self.offer_size(room);
        let before = *self.owed.origins.get(&tag)?;
        let index = list.by_tag(&tag).unwrap_or(usize::MAX);
        let select_from = |first| select(list, self.owed_in(list, index, first..before.end), size);

        // Normally the offer has the lowest numbers.
        let mut selection = select_from(before.next);
        let lowest = selection.numbers.first().copied();

        // Subscribers of the neighbour may want only the messages from `new_since` on, and should
        // not wait for the older ones. So while old messages are owed, every second offer skips
        // them, and begins at the number `first_new`.
        let first_new = match (self.owed.new_since, lowest) {
            (Some(since), Some(lowest)) => list.first_new_after(index, lowest, since),
            _ => None,
        };
        let mut has_skipped_old = false;
        if !before.has_skipped_old
            && let Some(first_new) = first_new
        {
            let new = select_from(first_new);
            if !new.numbers.is_empty() {
                selection = new;
                has_skipped_old = true;
            }
        }

        self.owed.origins.insert(
            tag,
            OwedRange { first_new: first_new.unwrap_or(0), has_skipped_old, ..before },
        );
        self.owed.advance_to(tag, lowest);

        // The offer also names the owed messages that the list has dropped, so that the neighbour
        // can report them as missed. It can have missed them only if some arrived while the link
        // was up (`is_due`).
        let held_from = list.lowest_held(index);
        let dropped_from = if before.is_due { before.next.min(held_from) } else { held_from };
        let has_dropped = dropped_from < held_from;
        if selection.cost == 0 && !has_dropped {
            return None;
        }

        // The neighbour is sent this number only when it changes.
        if let Some(number) = first_new.filter(|number| *number != before.first_new) {
            turn.send(self.conn, Ordered::FirstNew(tag, number));
        }

        let runs = gather(selection.numbers);
        Some(Offer { tag, held_from, dropped_from, bytes: selection.cost as u64, runs })
    }

    /// Log positions of the owed messages with these numbers, of the origin with this index.
    fn owed_in(
        &self,
        list: &MessageList,
        index: usize,
        numbers: std::ops::Range<u64>,
    ) -> impl Iterator<Item = u64> {
        let held =
            list.positions_in(index, numbers.start, numbers.end.saturating_sub(numbers.start));
        held.filter(|position| self.owed.positions.get(*position) && !self.known.get(*position))
    }

    /// Moves on to the lowest number of an origin that is still owed.
    pub(crate) fn skip_known(&mut self, list: &MessageList, tag: Tag) {
        let Some(index) = list.by_tag(&tag) else { return };
        let Some(range) = self.owed.origins.get(&tag) else { return };

        // The next offer has to report the owed messages that were dropped, so those are not
        // skipped.
        if list.lowest_held(index) > range.next {
            return;
        }

        let lowest = self.owed_in(list, index, range.numbers()).next();
        self.owed.advance_to(tag, lowest.and_then(|position| Some(list.entry(position)?.number())));
    }
}

/// Selects as many of the messages at these log positions as fit into an offer. The first one fits
/// whatever its length.
fn select(list: &MessageList, positions: impl Iterator<Item = u64>, size: OfferSize) -> Selection {
    let mut selection = Selection { numbers: Vec::new(), cost: 0 };
    let mut length = 0;
    for entry in positions.filter_map(|position| list.entry(position)) {
        // Most of a small message's cost is memory, and takes no room on the link.
        let is_small = entry.bytes() < LARGE;
        length += if is_small { GOSSIP_BYTES + entry.bytes() } else { entry.cost() };

        // On a fast link, the receiver is the limit for batches as it is for small messages.
        let longest =
            if is_small || entry.count() > 1 { size.small_bytes } else { size.large_bytes };
        let is_too_long = selection.cost > 0 && length > longest;
        if is_too_long || Bound::Offered.is_reached(selection.numbers.len(), size.count) {
            break;
        }

        selection.cost += entry.cost();
        selection.numbers.push(entry.number());
    }
    selection
}

/// Whether an offer has small messages, which would have been pushed over a link with room.
pub(crate) fn is_small(offer: &Offer) -> bool {
    are_small(count_of(&offer.runs), offer.bytes)
}

/// Whether the runs of a received answer are valid. An answer may decline more numbers than were
/// offered, and a run may include all numbers of a batch.
pub(crate) fn fits_answer(runs: &Runs) -> bool {
    is_sane(runs) && runs.len() <= MAX_OFFERED && count_of(runs) <= MAX_NUMBERS_OF_PEER
}

/// Whether received runs are valid, and name no more messages than an offer has.
pub(crate) fn fits_offer(runs: &Runs) -> bool {
    is_sane(runs) && count_of(runs) <= MAX_OFFERED as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_kept_for_an_offer_but_not_for_a_repair() {
        let tag = Tag::default();
        let mut owed = Owed::new(&MessageList::default());
        let mut kept_after = |number, debt| {
            owed.add(tag, number, number, debt, Time::default());
            owed.origins().get(&tag).unwrap().kept_from
        };

        assert_eq!(kept_after(2, Debt::Repair), None);
        assert_eq!(kept_after(3, Debt::Offer), Some(3));
        assert_eq!(kept_after(1, Debt::Repair), Some(3));
    }
}
