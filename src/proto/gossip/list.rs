//! The message list (ML): all gossip messages that this peer holds, by SHA-256 identity.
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

mod recent;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::recent::RecentIndex;
use super::index::{IdIndex, PLACEHOLDER};
use super::message_log::{Header, LoggedMessage, MessageLog};
use super::origins::{Amount, CHECK_COST, OfferedNumber, OriginState, OriginTable, clock_ahead};
use super::{AGE_ERROR, MAX_AGE, MAX_PAYLOAD};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::runs::{MAX_RUNS, RunSet};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::MAX_UNCONFIRMED;
use crate::proto::message::burst::Burst;
use crate::proto::message::id::{MessageId, message_id, published};
use crate::proto::message::signal::Evicted;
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
/// Approximate bytes that a message takes in addition to its payload.
const OVERHEAD: usize = 512;
/// Maximum distance between the log positions of the oldest and the newest message. Each dropped
/// message within that span still costs a little memory here and a few bits per link. An oldest
/// message that is still needed may be four times as far.
const MAX_POSITIONS: u64 = 4 * MAX_MESSAGES as u64;
/// Age up to which a message is *fresh*: it is not compared, because gossip is still spreading it.
/// Comparing it would find a difference in every busy network. All peers round the cutoff down to a
/// whole second. Two peers that compare at the same time then mostly compare the same messages.
const FRESH_AGE: Duration = Duration::from_secs(1);
/// A message held this long is always compared, even if its origin's clock makes it look fresh.
const MAX_FRESH_HERE: Duration = Duration::from_secs(2);
/// Age at which a message is no longer compared. Another peer may already refuse it as too old.
pub(super) const MAX_COMPARED_AGE: Duration = MAX_AGE.saturating_sub(AGE_ERROR);
/// Granularity of the age cutoff. Rounding to it makes all peers stop comparing an old message at
/// the same time.
const AGE_STEP: Duration = Duration::from_secs(60);
/// How far apart two peers may cross an `AGE_STEP` boundary. Each has its own estimate of the
/// origin's clock.
const STEP_SKEW: Duration = Duration::from_secs(2);

/// A message in the list.
#[derive(Clone, Copy, Debug)]
pub struct HeldMessage<'a> {
    pub id: &'a MessageId,
    pub origin: &'a OriginState,
    arrival: LoggedMessage<'a>,
}

impl<'a> HeldMessage<'a> {
    pub(super) fn is_signed(&self) -> bool {
        self.arrival.signature().is_some()
    }

    pub(super) fn is_checked_only_by_burst(&self) -> bool {
        self.arrival.header.is_checked_only_by_burst()
    }

    pub fn payload(&self) -> Bytes {
        self.arrival.payload()
    }

    /// The payload without a copy.
    #[cfg(feature = "http")]
    pub(crate) fn borrowed_payload(&self) -> &'a [u8] {
        self.arrival.borrowed_payload()
    }

    /// Length of the payload in bytes.
    pub fn bytes(&self) -> usize {
        self.arrival.header.length as usize
    }

    /// Bytes that it takes of its publisher's quota.
    pub(super) fn cost(&self) -> usize {
        cost_of(self.bytes())
    }

    pub(super) fn number(&self) -> u64 {
        self.arrival.header.number
    }

    /// Time of arrival.
    pub fn received(&self) -> Time {
        self.arrival.header.received
    }

    /// Time of publication by the origin's wall clock. It is the same at every peer.
    pub(crate) fn published(&self) -> Time {
        published(self.origin.life, self.arrival.header.offset)
    }

    /// Time of publication, counted back from the arrival by the message's age. No other clock
    /// influences it. It is late by the time on links that the age lacks.
    pub(crate) fn published_by_age(&self) -> Time {
        let header = self.arrival.header;
        Time::from_micros(header.received.micros().saturating_sub(u64::from(header.age) * 1_000))
    }

    /// Time of publication by this peer's clock.
    pub(crate) fn published_here(&self) -> Time {
        self.origin.published_here(self.arrival.header.offset)
    }

    pub(super) fn origin_index(&self) -> usize {
        self.arrival.header.origin.into()
    }

    /// Whether it has passed `MAX_AGE`.
    fn is_too_old(&self, now: Time) -> bool {
        let held_for = now.since(self.received());
        let reported_age = Duration::from_millis(self.arrival.header.age.into());

        // A neighbour may have reported a wrong age. The origin's clock is more reliable,
        // because it is estimated from many reports.
        let is_old_by_report = held_for + reported_age > MAX_AGE;
        held_for > MAX_AGE || (is_old_by_report && now.since(self.published_here()) > MAX_AGE)
    }

    /// The message as it is forwarded. Its age includes the time for which this peer held it.
    pub fn outgoing(&self, now: Time) -> Gossip {
        let header = self.arrival.header;
        let held = u64::try_from(now.since(header.received).as_millis()).unwrap_or(u64::MAX);
        Gossip {
            origin: self.origin.addr,
            life: self.origin.life,
            number: header.number,
            offset: header.offset,
            age: u64::from(header.age).saturating_add(held),
            payload: self.payload(),
            signature: self.arrival.signature(),
        }
    }
}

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

/// The origin whose messages a full list drops in place of needed ones.
#[derive(Clone, Copy, Debug, Default)]
struct Substitute {
    origin_index: usize,
    /// Number of further messages that it gives before another origin is chosen.
    remaining: usize,
}

/// The messages of an origin that are below its backlog. The derived order compares `weight` first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Spare {
    /// Their count or their bytes, whichever the list has too much of.
    weight: usize,
    origin_index: usize,
    count: usize,
}

/// The messages held, and the numbers of all messages that were ever accepted.
#[derive(Clone, Debug, Default)]
pub struct MessageList {
    log: MessageLog,
    held: usize,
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
        self.offer_checked(now, gossip, None, is_member, |_, _| Ok(None))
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
    /// gets the message ID and the origin, if that is known. It returns the identity that has
    /// signed. A caller that has the `id` saves a hash.
    pub(super) fn offer_checked(
        &mut self,
        now: Time,
        gossip: &Gossip,
        id: Option<MessageId>,
        is_member: impl Fn(&Addr, Incarnation) -> bool,
        check: impl FnOnce(&MessageId, Option<&OriginState>) -> Result<Option<Identity>, Rejection>,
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

        let id = id.unwrap_or_else(|| message_id(gossip));
        let identity = match check(&id, known.and_then(|index| self.origin(index))) {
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

    /// Counts the check of a signature against the origin of a held message, and keeps the burst
    /// that was checked.
    pub(super) fn count_check(&mut self, now: Time, gossip: &Gossip, burst: Option<Arc<Burst>>) {
        let Some(index) = self.origins.by_name(gossip.origin, gossip.life) else { return };
        self.origins.charge(now, gossip, index, CHECK_COST);
        if let Some(burst) = burst
            && let Some(origin) = self.origins.get_mut(index)
        {
            origin.add_burst(burst);
        }
    }

    pub(super) fn mark_checked_only_by_burst(&mut self, position: u64) {
        self.log.mark_checked_only_by_burst(position);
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
    fn insert(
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
            origin.seen.insert(gossip.number);
            // `began` is when message 1 was published. Neighbours are sent the number at which
            // their deliveries of this origin start (`start_for`). That is 1 if their link was up
            // by then, even if the message has been dropped here since.
            if gossip.number == 1 {
                origin.began = Some(now.saturating_sub(Duration::from_millis(gossip.age)));
            }

            // The origin's messages are sorted by number. `in_order` is the run of consecutive
            // numbers at their end, in which lookups need no search. A message with the highest
            // number is appended. Any other one needs a search for its place, and that run then has
            // to begin above it.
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
            origin.hold(at, MessageLog::short_position(position), cost_of(gossip.payload.len()));
            origin.observe_clock(now, gossip);
        }

        self.origins.count_held(now, gossip, index, cost_of(gossip.payload.len()));
        self.held += 1;
        self.bytes += gossip.payload.len();

        self.evict(now, index);
        debug_assert!(
            self.held <= MAX_MESSAGES && self.bytes <= MAX_BYTES,
            "the list is over its limits"
        );
        position
    }

    /// Evicts messages until all limits hold. `index` is the origin of the message that has just
    /// been added.
    fn evict(&mut self, now: Time, index: usize) {
        // If the new message's publisher is over its quota, its own messages go first. The cheap
        // check comes first: no publisher is over its quota while the whole list is under it.
        while is_over_quota(Amount { count: self.held, bytes: self.bytes + self.held * OVERHEAD })
            && is_over_quota(self.origins.held_of_peer(index))
        {
            let Some(oldest) = self.origins.oldest_of_peer(index) else { break };
            self.evict_out_of_order(now, self.log.full_position(oldest));
        }

        // A full list drops its oldest message. But neighbours or deliveries may still wait for
        // messages of that one's origin (its backlog). Then a message that nothing waits for goes
        // in its place, if there is one.
        while self.held > MAX_MESSAGES || self.bytes > MAX_BYTES {
            if self.oldest_has_backlog()
                && let Some(position) = self.next_substitute()
            {
                self.evict_out_of_order(now, position);
            } else {
                self.evict_oldest(now);
            }
        }

        // Dropped messages between the oldest and the newest one still cost memory, so that span is
        // limited too. It may be longer while the oldest message is needed.
        while let span = self.next_position() - self.first_position()
            && span > MAX_POSITIONS
            && (span > 4 * MAX_POSITIONS || !self.is_oldest_needed())
        {
            self.evict_oldest(now);
        }
    }

    /// Sets the lowest number of each origin that is still needed. Returns whether some origin is
    /// spared.
    pub(super) fn set_needed(&mut self, needed: BTreeMap<Tag, u64>) -> bool {
        self.needed = needed;
        self.substitute = Substitute::default();
        !self.needed.is_empty()
    }

    /// Whether the origin of the oldest message has a backlog.
    fn oldest_has_backlog(&self) -> bool {
        let oldest = self.entry(self.first_position());
        oldest.is_some_and(|oldest| self.needed.contains_key(&oldest.origin.tag))
    }

    /// Whether the oldest message is part of a backlog.
    fn is_oldest_needed(&self) -> bool {
        let Some(oldest) = self.entry(self.first_position()) else { return false };
        self.needed.get(&oldest.origin.tag).is_some_and(|first| *first <= oldest.number())
    }

    /// The log position of a message that a full list can drop in place of a needed one. It is the
    /// lowest message of the origin that has most to spare. None if all messages are needed.
    fn next_substitute(&mut self) -> Option<u64> {
        let is_used_up = self.substitute.remaining == 0
            || self
                .origin(self.substitute.origin_index)
                .is_none_or(|origin| origin.held.is_empty());
        if is_used_up {
            // One search serves many evictions.
            let most =
                self.origins.iter().map(|(index, origin)| self.spare_of(index, origin)).max()?;
            self.substitute =
                Substitute { origin_index: most.origin_index, remaining: most.count.div_ceil(16) };
        }

        self.substitute.remaining = self.substitute.remaining.checked_sub(1)?;
        self.positions_in(self.substitute.origin_index, 0, u64::MAX).next()
    }

    /// Measures the messages of an origin that are not needed.
    fn spare_of(&self, origin_index: usize, origin: &OriginState) -> Spare {
        let first_needed = self.needed.get(&origin.tag).copied().unwrap_or(u64::MAX);
        let count = self.held_below(origin, first_needed);
        let weight = if self.held > MAX_MESSAGES { count } else { origin.cost_of(0..count) };
        Spare { weight, origin_index, count }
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
                let same =
                    arrival.header.offset == gossip.offset && arrival.has_payload(&gossip.payload);
                same.then_some(Offer::Known(position))
            }

            // Several messages have this number. They are sorted by ID.
            (Some(_), Some(_)) => {
                let id = message_id(gossip);
                let order = order_by_number(&self.log, &self.index, gossip.number, &id);
                let at = origin.held.binary_search_by(order).ok()?;
                origin.held.get(at).map(|held| Offer::Known(self.log.full_position(*held)))
            }

            // No held message has this number.
            (None, _) if origin.seen.contains(gossip.number) => {
                Some(Offer::Refused(Rejection::Dropped))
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
        if gossip.number == 0 || gossip.number == u64::MAX {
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

    /// Evicts a message that need not be the oldest one, and moves `quota_cutoff` up to it.
    fn evict_out_of_order(&mut self, now: Time, position: u64) {
        let published = self.entry(position).map(|entry| entry.published_here().min(now));
        self.quota_cutoff = self.quota_cutoff.max(published);
        self.dropped += 1;
        self.evict_at(position);
    }

    /// Evicts the message that has arrived first, and moves `cutoff` up to it.
    fn evict_oldest(&mut self, now: Time) {
        let first = self.first_position();
        let Some(entry) = self.entry(first) else { return };
        let published = entry.published_here().min(now);
        self.cutoff = self.cutoff.max(Some(published));
        self.dropped += 1;
        self.evict_at(first);
    }

    /// Whether all held messages of an origin have arrived after `since`, and have replaced earlier
    /// ones. No two peers then hold the same ones.
    pub(super) fn has_turned_over(&self, index: usize, since: Time) -> bool {
        self.lowest_held(index) > 0
            && self.held_of(index).next().is_some_and(|oldest| oldest.received() > since)
    }

    /// Drops a message that a neighbour may still miss, and records that for
    /// [`MessageList::evicted`].
    pub(super) fn evict_at(&mut self, position: u64) {
        if let Some(entry) = self.entry(position) {
            let number = entry.number();
            let published = entry.published_by_age();
            if let Some(origin) = self.origins.get_mut(entry.origin_index()) {
                origin.evictions.add(number, published);
            }
        }
        self.drop(position);
    }

    /// The messages that were evicted, and would not be too old yet. Held ones count too if they
    /// were published before `from`.
    pub(super) fn evicted(&self, now: Time, from: Option<Time>) -> impl Iterator<Item = Evicted> {
        self.origins.iter().filter_map(move |(index, _)| self.evicted_of(now, index, from))
    }

    /// Describes the messages of the origin with this index that a neighbour cannot get from this
    /// peer, so that it can report those that it has missed. They are the evicted ones, in groups
    /// by their time of publication. None if there are none, or all would be too old by now.
    ///
    /// `from` is set if the link carries only messages that were published from then on. Earlier
    /// ones count as evicted even if they are held.
    pub(super) fn evicted_of(
        &self,
        now: Time,
        index: usize,
        from: Option<Time>,
    ) -> Option<Evicted> {
        let origin = self.origin(index)?;
        let mut evictions = origin.evictions.clone();
        let mut held_from = self.lowest_held(index);

        for message in self.held_of(index) {
            let published = message.published_by_age();
            if from.is_none_or(|from| published >= from) {
                break;
            }
            evictions.add(message.number(), published);
            held_from = message.number() + 1;
        }

        let groups = evictions.groups(now);
        if groups.is_empty() {
            return None;
        }
        Some(Evicted { origin: origin.addr, life: origin.life, held_from, groups })
    }

    /// Removes the message at a log position from the log, from its origin and from the indexes.
    /// Its number stays in the origin's `seen`, so it is not accepted again.
    fn drop(&mut self, position: u64) {
        let Some(arrival) = self.log.get(position) else { return };
        let Header { number, id, length, origin, .. } = *arrival.header;
        let length = length as usize;
        self.held -= 1;
        self.bytes -= length;

        if let Some(origin) = self.origins.get_mut(origin.into()) {
            // Find its place among the origin's messages. Under load each new message drops the
            // lowest one, which needs no search.
            let order = order_by_number(&self.log, &self.index, number, self.index.id(id));
            let is_lowest = origin.held.front() == Some(&MessageLog::short_position(position));
            let place = if is_lowest { Ok(0) } else { origin.held.binary_search_by(order) };

            if let Ok(at) = place {
                origin.release(at, cost_of(length));
                // The run of consecutive held numbers at the end cannot include this one any more.
                origin.in_order.start = origin.in_order.start.max(number + 1);

                // A burst (a common signature) and a past (the writes that deliveries wait for)
                // each cover a range of numbers. So they end only when the lowest message goes
                // (`at == 0`). Otherwise `below` is 0, which ends none. In both cases the oldest
                // ones are also forgotten if there are more than the held messages can need.
                let below = if at == 0 { number + 1 } else { 0 };
                origin.forget_bursts(below);
                origin.forget_pasts(below);
                origin.unordered.remove(&number);
            }
        }
        self.origins.count_dropped(origin.into(), cost_of(length));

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

    /// The message with this identity, if it is held. The search begins with the newest messages,
    /// because callers usually look for a recent one.
    pub fn find(&self, id: &MessageId) -> Option<HeldMessage<'_>> {
        self.iter().rev().map(|(_, entry)| entry).find(|entry| entry.id == id)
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

    /// Whether a needed message may be dropped soon, because later ones take three quarters of a
    /// limit. `needed` is the share of all needed messages.
    pub(crate) fn is_at_risk(&self, tag: &Tag, number: u64, position: u64, needed: usize) -> bool {
        let Some(origin) = self.origin_of(tag) else { return false };
        let later = self.share_between(tag, number..u64::MAX) + self.origins.bytes_of_later(origin);
        later > MAX_BYTES_OF_PEER / 4 * 3
            || needed > MAX_BYTES / 4 * 3
            || self.next_position() - position > 3 * MAX_POSITIONS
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
        Some(as_old(self.log.full_position(*last_old))?.number() + 1)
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

    /// Log positions of an origin's messages that its publisher's quota would drop for a further
    /// one of this cost.
    pub(super) fn dropped_for(&self, tag: &Tag, cost: usize) -> impl Iterator<Item = u64> {
        // Only this origin counts, because the messages of earlier incarnations are dropped first.
        let index = self.by_tag(tag).unwrap_or(usize::MAX);
        let origin = self.origin(index);
        let mut count = origin.map_or(0, |origin| origin.held.len()) + 1;
        let mut bytes = origin.map_or(0, |origin| origin.bytes) + cost;

        self.positions_in(index, 0, u64::MAX).map_while(move |position| {
            if count <= MAX_MESSAGES_OF_PEER && bytes <= MAX_BYTES_OF_PEER {
                return None;
            }
            bytes -= self.entry(position)?.cost();
            count -= 1;
            Some(position)
        })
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

    pub fn len(&self) -> usize {
        self.held
    }

    pub fn is_empty(&self) -> bool {
        self.held == 0
    }

    /// Brings the index that anti-entropy compares up to date with the held messages. Fresh
    /// messages (`FRESH_AGE`) are left out, because each comparison would find a difference in
    /// them. With `all` they are included.
    pub fn settle(&mut self, now: Time, all: bool) {
        self.exclude_old(now);

        // Examine the messages that were too fresh at the last call, and those that have arrived
        // since.
        let end = self.next_position();
        let mut fresh = Vec::new();
        let were_fresh = std::mem::take(&mut self.fresh);
        for position in were_fresh.into_iter().chain(self.indexed.max(self.first_position())..end) {
            let Some(entry) = self.entry(position) else { continue };
            let published = entry.published();

            // `published` is by the origin's clock, which this peer estimates. Delayed messages
            // make that estimate too early, and messages would stay fresh for too long. So it is at
            // least the local time. The limit is rounded down, so that peers agree on it.
            let clock = entry.origin.clock(now).max(now);
            let fresh_from = step_before(clock, FRESH_AGE, FRESH_AGE);
            let is_fresh = published >= fresh_from && now.since(entry.received()) < MAX_FRESH_HERE;
            if is_fresh && !all {
                fresh.push(position);
            } else if published >= entry.origin.compared_from {
                self.index.include(entry.arrival.header.id);
            }
        }

        self.fresh = fresh;
        self.indexed = end;
    }

    /// Removes the messages from the index that are now too old to be compared. Each origin has its
    /// own limit, `compared_from`, which follows the estimate of its clock.
    fn exclude_old(&mut self, now: Time) {
        let mut has_advanced = false;
        let mut has_moved_back = false;
        for origin in self.origins.iter_mut() {
            let limit = oldest_compared(origin, now);
            if limit > origin.compared_from {
                origin.compared_from = limit;
                has_advanced = true;
            } else if limit + AGE_ERROR < origin.compared_from {
                // The origin's clock is estimated from the ages that its messages carry, which may
                // be off by `AGE_ERROR`. So a smaller step back is ignored. One this large shows
                // that the clock was estimated too far ahead.
                origin.compared_from = limit;
                has_moved_back = true;
            }
        }

        // Messages may have been excluded too early, so `settle` indexes all of them again. The
        // indexes for links with a shorter history (`recent`) are rebuilt on their next use.
        if has_moved_back {
            self.indexed = self.first_position();
            self.fresh.clear();
            self.recent.clear();
        }

        // A limit moves in whole steps of `AGE_STEP`, so most calls need no walk through the log.
        if has_advanced {
            let old = self.iter().filter(|(_, held)| held.published() < held.origin.compared_from);
            for slot in old.map(|(_, held)| held.arrival.header.id).collect::<Vec<_>>() {
                self.index.exclude(slot);
            }
        }
    }

    /// Whether other peers may have stopped comparing this message, or are about to. Such a peer
    /// would appear to lack the message even though it has it.
    pub(super) fn is_near_age_limit(now: Time, entry: &HeldMessage<'_>) -> bool {
        entry.published() < oldest_compared(entry.origin, now + STEP_SKEW)
    }

    /// Indexes `id` without storing its message, so anti-entropy does not fetch it again. Returns
    /// false if `id` is already indexed.
    pub(super) fn add_placeholder(&mut self, id: MessageId) -> bool {
        let is_new = self.index.insert(id, PLACEHOLDER) && self.placeholders.insert(id);
        if is_new {
            for recent in &mut self.recent {
                recent.index.insert(id, PLACEHOLDER);
            }
        }
        is_new
    }

    /// Removes an ID indexed by `add_placeholder`, when its message is accepted or discarded.
    pub(super) fn remove_placeholder(&mut self, id: &MessageId) {
        if self.placeholders.remove(id) {
            self.index.remove(id);
            self.remove_from_recent(id);
        }
    }

    /// First log position that the last [`MessageList::settle`] may have left out of the index as
    /// too fresh.
    pub(crate) fn settled_before(&self) -> u64 {
        self.fresh.first().copied().unwrap_or(self.indexed)
    }

    /// Whether this peer has reached its publish rate limit. `me` is its address and incarnation.
    pub(crate) fn is_over_publish_rate(&self, now: Time, me: &(Addr, Incarnation)) -> bool {
        let (addr, incarnation) = me;
        self.origins.is_over_publish_rate(now, addr, *incarnation)
    }

    /// Returns how many messages were dropped for lack of room since the last call.
    pub(crate) fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// The index for anti-entropy, as of the last [`MessageList::settle`].
    pub fn index(&mut self) -> &mut IdIndex {
        &mut self.index
    }

    /// The *cutoff*: the latest time of publication among the messages dropped for lack of room, by
    /// this peer's clock. Anti-entropy must not bring back messages of that time or earlier. None
    /// if none was dropped.
    pub fn floor(&self) -> Option<Time> {
        self.cutoff
    }

    /// Like [`MessageList::floor`], but also for the quotas of publishers. Other publishers'
    /// messages from before that time may still be missing.
    pub(super) fn cutoff_with_quotas(&self) -> Option<Time> {
        self.cutoff.max(self.quota_cutoff)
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

/// Whether these messages are more than one publisher may have in the list. One message is always
/// kept, even over the byte quota. Otherwise that message could not be forwarded.
fn is_over_quota(held: Amount) -> bool {
    held.count > MAX_MESSAGES_OF_PEER || (held.bytes > MAX_BYTES_OF_PEER && held.count > 1)
}

/// The oldest publication time that is still compared at `now`, by the origin's clock.
fn oldest_compared(origin: &OriginState, now: Time) -> Time {
    step_before(origin.clock(now), MAX_COMPARED_AGE, AGE_STEP)
}

/// `now - by`, rounded down to a multiple of `step`.
fn step_before(now: Time, by: Duration, step: Duration) -> Time {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let at = now.millis().saturating_sub(millis(by));
    Time::from_millis(at - at % millis(step).max(1))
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
