//! The message list (ML): all gossip messages that this peer holds, by their ids.
//!
//! The list is bounded by age, count and bytes, in total and for each peer. A peer that floods the
//! network evicts only its own messages. A message is held once, and a dropped message is never
//! accepted again, even if clocks are wrong. To avoid relying on wall clocks, a message's age is
//! the sum of the times that peers have held it. The list also estimates each origin's clock
//! offset.
//!
//! Messages are kept in a log, in order of arrival. A message's position is its sequence number in
//! that order. Each link tracks the messages that crossed it in a bitmap indexed by log position.
//! This takes one bit for each message instead of an entry in a hash set.
//!
//! Anti-entropy compares an index of these messages, without those that are too fresh or too old
//! ([`MessageList::settle`]). The index is updated only when a comparison needs it, so that
//! deliveries do not pay for it.

mod compared;
mod eviction;
mod held;
mod recent;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

pub(super) use self::compared::MAX_COMPARED_AGE;
use self::eviction::Substitute;
pub(crate) use self::held::HeldMessage;
use self::recent::RecentIndex;
use super::index::IdIndex;
use super::message_log::{Header, LoggedMessage, MessageLog};
use super::origins::{Amount, CHECK_COST, OfferedNumber, OriginState, OriginTable, clock_ahead};
use super::{MAX_AGE, MAX_PAYLOAD};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::runs::{MAX_RUNS, RunSet};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::MAX_UNCONFIRMED;
use crate::proto::message::batch::{MAX_BATCH, MESSAGE_BYTES, count_in};
use crate::proto::message::id::{MessageId, message_id};
use crate::proto::message::{Gossip, Runs, Tag};

/// Maximum number of messages held: an hour at 18 messages a second.
pub(crate) const MAX_MESSAGES: usize = 65_536;
/// Maximum total payload bytes stored. This is a peer's memory budget for gossip.
pub(super) const MAX_BYTES: usize = 64 << 20;
/// Maximum number of messages stored per publisher. It is a quarter of the total, so a flooding
/// publisher evicts only its own messages. Eviction goes by lowest incarnation and number, so all
/// peers keep the same messages.
pub(super) const MAX_MESSAGES_OF_PEER: usize = MAX_MESSAGES / 4;
const _: () = assert!(MAX_MESSAGES_OF_PEER <= 2 * MAX_RUNS);
const _: () = assert!(MAX_MESSAGES_OF_PEER == 4 * MAX_UNCONFIRMED);
/// Maximum bytes stored per publisher, overhead included. One flooding publisher costs each
/// receiver under 20 MB.
pub(super) const MAX_BYTES_OF_PEER: usize = MAX_BYTES / 4;
/// Maximum number of a publisher's stored messages, if each one in a batch counts.
pub(crate) const MAX_NUMBERS_OF_PEER: u64 = (MAX_BYTES_OF_PEER / MESSAGE_BYTES) as u64;
/// Approximate bytes that a message takes in addition to its payload.
const OVERHEAD: usize = 512;

/// Bytes that a message with a payload of this length takes of its publisher's quota.
pub(super) fn cost_of(payload: usize) -> usize {
    OVERHEAD + payload
}

/// As [`cost_of`], but a small message counts as much as it takes of the limit on their number.
pub(crate) fn share_of(payload: usize) -> usize {
    cost_of(payload).max(MAX_BYTES / MAX_MESSAGES)
}

/// Why a message was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Older than [`MAX_AGE`].
    Old,
    /// Longer than [`MAX_PAYLOAD`].
    Long,
    /// Its number is 0 or `u64::MAX`, which no message can have.
    Nonsense,
    /// It was held before and has been dropped.
    Dropped,
    /// Too many origins, or too many gaps in an origin's numbers.
    Crowded,
    /// The identity of its origin is not known yet.
    Unknown,
    /// Its origin did not sign it.
    Forged,
    /// It is from an earlier incarnation of its origin, and its signature matches no known
    /// identity.
    Former,
    /// Its origin publishes faster than the limit allows.
    Flood,
}

/// The result of offering a message to the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// New, and now held at this log position.
    New(u64),
    /// Already held, at this log position.
    Known(u64),
    /// Not accepted.
    Refused(Rejection),
}

/// The messages held, and the numbers of all messages that were ever accepted.
#[derive(Clone, Debug, Default)]
pub struct MessageList {
    log: MessageLog,
    /// Number of the entries of the log, of their messages, and their bytes without `OVERHEAD`.
    held: usize,
    messages: u64,
    bytes: usize,
    /// IDs that anti-entropy compares. Covers the log positions before `indexed`, except those in
    /// `fresh` and messages published before their origin's `compared_from`.
    index: IdIndex,
    /// IDs that are in `index` although their messages are not stored.
    placeholders: BTreeSet<MessageId>,
    indexed: u64,
    fresh: Vec<u64>,
    /// Latest time of publication among the messages dropped for lack of room, by this peer's
    /// clock.
    cutoff: Option<Time>,
    /// The same for the messages that were dropped for their publisher's quota.
    quota_cutoff: Option<Time>,
    /// Messages dropped for lack of room since the last [`MessageList::take_dropped`].
    dropped: u64,
    /// For each origin with a [backlog](crate::proto::gossip::room::Room), the lowest number that
    /// is still needed.
    needed: BTreeMap<Tag, u64>,
    substitute: Substitute,
    /// The messages before this log position were spared by an eviction.
    spared_before: u64,
    /// The indexes for links with a shorter history, the most recently used one first.
    recent: Vec<RecentIndex>,
    origins: OriginTable,
}

impl MessageList {
    /// Offers a message that arrived at `now`. For a new origin, `is_member` is called. It returns
    /// whether a peer is known as a member in this incarnation or a later one.
    pub fn offer(
        &mut self,
        now: Time,
        gossip: &Gossip,
        is_member: impl Fn(&Addr, Incarnation) -> bool,
    ) -> Offer {
        self.offer_checked(now, gossip, is_member, |_, _| Ok(None))
    }

    /// Adds to the age of an arriving message the time that it is known to have waited on links.
    /// The origin's own clock shows that: the message was published that long after a prompter one.
    pub(super) fn add_delay(&self, now: Time, gossip: &mut Gossip) {
        let index = self.origins.by_name(gossip.origin, gossip.life);
        if let Some(origin) = index.and_then(|index| self.origin(index)) {
            gossip.age = origin.age_with_delay(now, gossip);
        }
    }

    /// Like [`MessageList::offer`], but `check` has to verify the origin of the message. `check`
    /// gets the message ID and the origin's identity, if that is known. It returns the identity
    /// that has signed.
    pub(super) fn offer_checked(
        &mut self,
        now: Time,
        gossip: &Gossip,
        is_member: impl Fn(&Addr, Incarnation) -> bool,
        check: impl FnOnce(&MessageId, Option<Identity>) -> Result<Option<Identity>, Rejection>,
    ) -> Offer {
        // The cheap checks come first, so that duplicates and old messages cost no hash and no
        // check of a signature.
        let known = self.origins.by_name(gossip.origin, gossip.life);
        if let Some(offer) = known.and_then(|index| self.check_number(index, gossip)) {
            return offer;
        }
        if let Some(refusal) = self.check_limits(now, known, gossip) {
            return Offer::Refused(refusal);
        }

        let id = message_id(gossip);
        let identity = match check(&id, known.and_then(|index| self.origin(index)?.identity)) {
            Ok(identity) => identity,
            Err(refusal) => return Offer::Refused(refusal),
        };

        let Some(index) = known.or_else(|| self.add_origin(now, gossip, is_member)) else {
            return Offer::Refused(Rejection::Crowded);
        };
        Offer::New(self.insert(now, gossip, index, identity, id))
    }

    /// Adds the origin of a first message, and returns its index. If the table of origins is full,
    /// an old origin may be removed with all its messages. None if there is no room even so.
    fn add_origin(
        &mut self,
        now: Time,
        gossip: &Gossip,
        is_member: impl Fn(&Addr, Incarnation) -> bool,
    ) -> Option<usize> {
        while let Some(former) = self.origins.give_way(now, gossip.origin, gossip.life, &is_member)
        {
            for position in self.positions_in(former, 0, u64::MAX).collect::<Vec<_>>() {
                self.evict_out_of_order(now, position);
            }
            self.origins.remove(former);
        }

        self.origins.add(gossip.origin, gossip.life, clock_ahead(now, gossip), is_member)
    }

    /// The index of this peer as the origin of `gossip`. None if the table of origins has no room.
    pub(super) fn own_origin(&mut self, now: Time, gossip: &Gossip) -> Option<usize> {
        let known = self.origins.by_name(gossip.origin, gossip.life);
        known.or_else(|| self.add_origin(now, gossip, |_, _| true))
    }

    /// Counts the check of a signature against the origin of a held message.
    pub(super) fn count_check(&mut self, now: Time, gossip: &Gossip) {
        if let Some(index) = self.origins.by_name(gossip.origin, gossip.life) {
            self.origins.charge(now, gossip, index, CHECK_COST);
        }
    }

    /// Keeps the past of the message at a position: the writes that its delivery waits for. None
    /// for an unordered message.
    pub(super) fn add_past(&mut self, position: u64, past: Option<&VersionVector>) {
        if past.is_some_and(VersionVector::is_empty) {
            return;
        }

        let Some(entry) = self.entry(position) else { return };
        let number = entry.number();
        if let Some(origin) = self.origins.get_mut(entry.origin_index()) {
            origin.add_past(number, past);
        }
    }

    /// Notes the lowest missing number of an offer.
    pub(super) fn note_offered(&mut self, now: Time, tag: &Tag, number: u64) {
        if let Some(origin) = self.origins.by_tag(tag).and_then(|index| self.origins.get_mut(index))
        {
            origin.offered = OfferedNumber { number, at: now };
        }
    }

    /// The lowest number of an origin that is held, not too old for a comparison, and published
    /// after the time `from`.
    pub(crate) fn lowest_after(&self, tag: &Tag, from: Time) -> Option<u64> {
        let compared = |short_position: &u32| {
            let message = self.entry(self.log.full_position(*short_position))?;
            let is_compared = message.published() >= message.origin.compared_from
                && message.published_here() > from;
            is_compared.then_some(message)
        };

        // Higher numbers were published later, so a binary search finds the first one.
        let held = &self.origin_of(tag)?.held;
        let place = held.partition_point(|short_position| compared(short_position).is_none());
        Some(compared(held.get(place)?)?.number())
    }

    /// The incarnations at an address whose messages were accepted, each with its highest number.
    pub(crate) fn last_numbers_at(&self, addr: Addr) -> BTreeMap<Incarnation, u64> {
        let origins = self.origins.iter().filter(|(_, origin)| origin.addr == addr);
        origins.filter_map(|(_, origin)| Some((origin.life, origin.seen.last()?))).collect()
    }

    /// The numbers of all messages that were ever accepted, by origin.
    pub(super) fn numbers(&self) -> impl Iterator<Item = (Tag, Runs)> {
        self.origins.iter().map(|(_, origin)| (origin.tag, origin.seen.to_wire()))
    }

    /// Adds a message that has passed all checks, and returns its log position. Other messages are
    /// evicted if the list is then over a limit. `index` is that of its origin, and `identity` has
    /// signed it.
    pub(super) fn insert(
        &mut self,
        now: Time,
        gossip: &Gossip,
        index: usize,
        identity: Option<Identity>,
        id: MessageId,
    ) -> u64 {
        // Comparisons may have had the bare ID of this message, which the message now replaces. Its
        // ID is only stored here, and enters the set that they compare with the next `settle`.
        self.remove_placeholder(&id);
        let slot = self.index.hold(id, self.log.next_position());
        // Always fits: `MAX_ORIGINS` is far below `u16::MAX`.
        let short_index = u16::try_from(index).unwrap_or(u16::MAX);
        let position = self.log.push(Header::new(gossip, now, short_index, slot), gossip);

        if let Some(origin) = self.origins.get_mut(index) {
            origin.identity = origin.identity.or(identity);
            origin.seen.insert(gossip.number..gossip.end());
            if gossip.batch.is_some() {
                origin.batched_below = origin.batched_below.max(gossip.end());
            }
            // `began` is when message 1 was published. Neighbours are sent the number at which
            // their deliveries of this origin start (`start_for`). That is 1 if their link was up
            // by then, even if the message has been dropped here since.
            if gossip.number == 1 {
                origin.began = Some(now.saturating_sub(Duration::from_millis(gossip.age)));
            }

            // The origin's messages are sorted by number. `in_order` is the run of consecutive
            // numbers at their end, in which lookups need no search. A message with the highest
            // number is appended. Any other one needs a search for its place, and that run then has
            // to begin above it. A batch leaves a gap behind its number, so it begins a new run.
            let number = gossip.number;
            let next = origin.in_order.end;
            let at = if number < next {
                origin.in_order.start = origin.in_order.start.max(number + 1);
                let order = order_by_number(&self.log, &self.index, number, &id);
                origin.held.partition_point(|held| order(held) == Ordering::Less)
            } else {
                let start = if number == next { origin.in_order.start } else { number };
                origin.in_order = start..number + 1;
                origin.held.len()
            };
            origin.hold(at, MessageLog::short_position(position), cost_of(gossip.weight()));
            origin.observe_clock(now, gossip);
        }

        self.origins.count_held(now, gossip, index, cost_of(gossip.weight()));
        self.held += 1;
        self.messages += gossip.count();
        self.bytes += gossip.weight();

        self.evict(now, index);
        debug_assert!(
            self.held <= MAX_MESSAGES && self.bytes <= MAX_BYTES,
            "the list is over its limits"
        );
        position
    }

    /// Looks a message up by its number, among those of the origin with this index. Returns a
    /// verdict for a duplicate, an already dropped message, or a number that would add too many
    /// gaps. None if the message may be new.
    ///
    /// A forger may have used the number too. So a message with a held number is a duplicate only
    /// if it is the same.
    fn check_number(&self, index: usize, gossip: &Gossip) -> Option<Offer> {
        let origin = self.origin(index)?;
        let mut positions = self.positions_in(index, gossip.number, 1);
        match (positions.next(), positions.next()) {
            // One message has this number. Comparing the bytes is cheaper than hashing each
            // duplicate.
            (Some(position), None) => {
                let arrival = self.log.get(position)?;
                let same = arrival.header.offset == gossip.offset
                    && arrival.header.batch == gossip.batch
                    && arrival.has_payload(&gossip.payload);
                same.then_some(Offer::Known(position))
            }

            // Several messages have this number. They are sorted by ID.
            (Some(_), Some(_)) => {
                let id = message_id(gossip);
                let order = order_by_number(&self.log, &self.index, gossip.number, &id);
                let at = origin.held.binary_search_by(order).ok()?;
                origin.held.get(at).map(|held| Offer::Known(self.log.full_position(*held)))
            }

            // No held message has this number. If a held batch includes it, one of the two is forged.
            (None, _) if origin.seen.contains(gossip.number) => {
                let first = gossip.number.saturating_sub(MAX_BATCH as u64);
                let mut earlier = self.positions_in(index, first, gossip.number - first);
                let includes_it =
                    |at| self.entry(at).is_some_and(|held| held.end() > gossip.number);
                (!earlier.any(includes_it)).then_some(Offer::Refused(Rejection::Dropped))
            }
            (None, _) if !origin.seen.has_room_for(gossip.number) => {
                Some(Offer::Refused(Rejection::Crowded))
            }
            (None, _) => None,
        }
    }

    /// Rejects a message because of its length, number, age or rate. None if there is no objection.
    fn check_limits(&self, now: Time, origin: Option<usize>, gossip: &Gossip) -> Option<Rejection> {
        if gossip.payload.len() > MAX_PAYLOAD {
            return Some(Rejection::Long);
        }
        if gossip.number == 0 || gossip.number.checked_add(gossip.count()).is_none() {
            return Some(Rejection::Nonsense);
        }
        if Duration::from_millis(gossip.age) > MAX_AGE {
            return Some(Rejection::Old);
        }
        if self.origins.is_forgotten(now, gossip) {
            return Some(Rejection::Dropped);
        }

        // Do not also check the age against the origin's clock. That clock is only an estimate,
        // based on the ages that neighbours report.
        self.origins.is_over_rate(now, gossip, origin).then_some(Rejection::Flood)
    }

    /// Removes the message at a log position from the log, from its origin and from the indexes.
    /// Its number stays in the origin's `seen`, so it is not accepted again.
    fn drop(&mut self, position: u64) {
        let Some(arrival) = self.log.get(position) else { return };
        let Header { number, id, origin, batch, .. } = *arrival.header;
        let weight = arrival.header.weight();
        self.held -= 1;
        self.messages -= count_in(batch) as u64;
        self.bytes -= weight;

        if let Some(origin) = self.origins.get_mut(origin.into()) {
            // Find its place among the origin's messages. Under load each new message drops the
            // lowest one, which needs no search.
            let order = order_by_number(&self.log, &self.index, number, self.index.id(id));
            let is_lowest = origin.held.front() == Some(&MessageLog::short_position(position));
            let place = if is_lowest { Ok(0) } else { origin.held.binary_search_by(order) };

            if let Ok(at) = place {
                origin.release(at, cost_of(weight));
                // The run of consecutive held numbers at the end cannot include this one any more.
                origin.in_order.start = origin.in_order.start.max(number + 1);

                // A past (the writes that deliveries wait for) covers a range of numbers. So it ends
                // only when the lowest message goes. The oldest pasts are also forgotten if there
                // are more than the held messages can need.
                origin.forget_pasts(if at == 0 { number + 1 } else { 0 });
                origin.unordered.remove(&number);
            }
        }
        self.origins.count_dropped(origin.into(), cost_of(weight));

        let whole_id = *self.index.id(id);
        self.remove_from_recent(&whole_id);
        self.index.release(id);
        self.log.remove(position);
    }

    /// Drops messages that are too old. Then forgets the origins whose messages would all be
    /// refused for their age, and returns the number of these origins.
    pub(crate) fn expire(&mut self, now: Time) -> usize {
        let old = self.iter().filter(|(_, entry)| entry.is_too_old(now));
        let old: Vec<u64> = old.map(|(position, _)| position).collect();
        for position in old {
            self.drop(position);
        }

        // Further origins may have shrunk the share of those that were spared.
        self.spared_before = 0;
        self.origins.remove_old(now)
    }

    /// The message at a log position, if it is held.
    pub fn entry(&self, position: u64) -> Option<HeldMessage<'_>> {
        self.entry_of(self.log.get(position)?)
    }

    fn entry_of<'a>(&'a self, arrival: LoggedMessage<'a>) -> Option<HeldMessage<'a>> {
        let origin = self.origins.get(arrival.header.origin.into())?;
        Some(HeldMessage { id: self.index.id(arrival.header.id), origin, arrival })
    }

    /// The message with this id, or the batch that has it, and its index there. The search begins
    /// with the newest messages, because callers usually look for a recent one.
    pub fn find(&self, id: &MessageId) -> Option<(HeldMessage<'_>, usize)> {
        self.iter().rev().find_map(|(_, entry)| Some((entry, entry.index_of(id)?)))
    }

    /// Counts the messages at these log positions, with all those of each batch.
    pub(crate) fn count_at(&self, positions: impl IntoIterator<Item = u64>) -> u64 {
        positions.into_iter().filter_map(|position| Some(self.entry(position)?.count())).sum()
    }

    /// The messages in order of arrival, with their log positions.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, HeldMessage<'_>)> {
        self.log.iter().filter_map(|(position, arrival)| Some((position, self.entry_of(arrival)?)))
    }

    /// Log positions of an origin's stored messages with numbers in `first..first + many`.
    pub(crate) fn positions_in(
        &self,
        index: usize,
        first: u64,
        many: u64,
    ) -> impl Iterator<Item = u64> {
        let held = self.origin(index).into_iter().flat_map(move |origin| {
            let end = first.saturating_add(many);
            origin.held.range(self.held_below(origin, first)..self.held_below(origin, end))
        });
        held.map(|held| self.log.full_position(*held))
    }

    /// The held messages of an origin, in the order of their numbers.
    pub(super) fn held_of(&self, index: usize) -> impl DoubleEndedIterator<Item = HeldMessage<'_>> {
        let held = self.origin(index).into_iter().flat_map(|origin| &origin.held);
        held.filter_map(|held| self.entry(self.log.full_position(*held)))
    }

    /// Where the new messages of an origin begin: the number after that of its last message from
    /// before `since`. None unless the message with the number `old` is held, and is from before
    /// `since`.
    pub(super) fn first_new_after(&self, index: usize, old: u64, since: Time) -> Option<u64> {
        let as_old = |position| self.entry(position).filter(|held| held.published_by_age() < since);
        let position_of_old = self.positions_in(index, old, 1).next()?;
        as_old(position_of_old)?;

        // Higher numbers were published later, so a binary search finds the last old message.
        let held = &self.origin(index)?.held;
        let old_count =
            held.partition_point(|held| as_old(self.log.full_position(*held)).is_some());
        let last_old = held.get(old_count.checked_sub(1)?)?;
        Some(as_old(self.log.full_position(*last_old))?.end())
    }

    /// The number below which no message of an origin is held any more. 0 if none was dropped
    /// there.
    pub(super) fn lowest_held(&self, index: usize) -> u64 {
        let Some(origin) = self.origin(index) else { return 0 };
        let lowest = self.held_of(index).next().map(|entry| entry.number());
        match lowest.or(origin.seen.last().map(|last| last + 1)) {
            // Without a dropped message, lower numbers may still arrive.
            Some(first) if origin.seen.first() < Some(first) => first,
            _ => 0,
        }
    }

    /// Count and cost in bytes of an origin's held messages with these numbers.
    pub(super) fn held_between(&self, tag: &Tag, numbers: Range<u64>) -> Amount {
        let Some(origin) = self.origin_of(tag) else { return Amount::default() };
        let places = self.held_below(origin, numbers.start)..self.held_below(origin, numbers.end);
        Amount { count: places.len(), bytes: origin.cost_of(places) }
    }

    /// The bytes that an origin's held messages with these numbers take of their publisher's quota,
    /// by the tighter one of its two limits.
    pub(crate) fn share_between(&self, tag: &Tag, numbers: Range<u64>) -> usize {
        let held = self.held_between(tag, numbers);
        held.bytes.max(held.count * share_of(0))
    }

    /// Counts the held messages of an origin whose numbers are lower than this one.
    fn held_below(&self, origin: &OriginState, number: u64) -> usize {
        // The numbers at the end are consecutive, so a recent one needs no search.
        if number >= origin.in_order.start {
            let later = usize::try_from(origin.in_order.end.saturating_sub(number));
            return origin.held.len().saturating_sub(later.unwrap_or(usize::MAX));
        }
        if number == 0 {
            return 0;
        }

        origin.held.partition_point(|held| {
            self.log
                .get(self.log.full_position(*held))
                .is_none_or(|logged| logged.header.number < number)
        })
    }

    /// Log position of the oldest held message, or of the next message if none is held.
    pub(crate) fn first_position(&self) -> u64 {
        self.log.first_position()
    }

    pub(crate) fn next_position(&self) -> u64 {
        self.log.next_position()
    }

    pub(crate) fn origin(&self, index: usize) -> Option<&OriginState> {
        self.origins.get(index)
    }

    pub(super) fn origin_of(&self, tag: &Tag) -> Option<&OriginState> {
        self.origin(self.by_tag(tag)?)
    }

    /// The numbers of all messages of an origin that were ever accepted.
    pub(super) fn seen(&self, tag: &Tag) -> &RunSet {
        self.origin_of(tag).map_or(RunSet::EMPTY, |origin| &origin.seen)
    }

    /// Number of an origin's messages that can arrive at once without being refused for their rate.
    pub(super) fn within_rate(&self, now: Time, tag: &Tag) -> u64 {
        self.origins.within_rate(now, self.by_tag(tag))
    }

    /// By how much the clock of an origin is ahead of this peer's, in microseconds. 0 if no
    /// difference is known.
    pub(crate) fn ahead(&self, origin: &Addr, incarnation: Incarnation) -> i64 {
        let index = self.origins.by_name(*origin, incarnation);
        index.and_then(|index| self.origin(index)).map_or(0, OriginState::ahead)
    }

    /// Index of the origin with this tag.
    pub(crate) fn by_tag(&self, tag: &Tag) -> Option<usize> {
        self.origins.by_tag(tag)
    }

    /// Number of the held messages, of which a batch is one.
    pub fn len(&self) -> usize {
        self.held
    }

    /// Number of the held messages as programs see them, with all those of each batch.
    pub fn message_count(&self) -> usize {
        self.messages as usize
    }

    pub fn is_empty(&self) -> bool {
        self.held == 0
    }

    /// Whether this peer has reached its publish rate limit. `me` is its address and incarnation.
    pub(crate) fn is_over_publish_rate(&self, now: Time, me: &(Addr, Incarnation)) -> bool {
        let (addr, incarnation) = me;
        self.origins.is_over_publish_rate(now, addr, *incarnation)
    }

    /// Log positions of an origin's held messages with these numbers.
    pub(super) fn positions_of(&self, tag: &Tag, runs: &Runs) -> impl Iterator<Item = u64> {
        let index = self.by_tag(tag).unwrap_or(usize::MAX);
        runs.iter().flat_map(move |(first, many)| self.positions_in(index, *first, *many))
    }

    /// The first number from `number` on that is not that of a held, unordered message.
    pub(crate) fn skip_unordered(&self, tag: &Tag, mut number: u64) -> u64 {
        let Some(origin) = self.origin_of(tag) else {
            return number;
        };
        while origin.unordered.contains(&number) {
            number += 1;
        }
        number
    }
}

/// A binary-search comparator: compares a stored message with `(number, id)`.
fn order_by_number<'a>(
    arrivals: &'a MessageLog,
    index: &'a IdIndex,
    number: u64,
    id: &'a MessageId,
) -> impl Fn(&u32) -> Ordering {
    move |held| {
        let header = arrivals.get(arrivals.full_position(*held)).map(|arrival| arrival.header);
        header.map_or(Ordering::Less, |header| {
            header.number.cmp(&number).then_with(|| index.id(header.id).cmp(id))
        })
    }
}

#[cfg(test)]
mod tests;
