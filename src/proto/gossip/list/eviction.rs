//! Keeps the list within its limits, and records which messages it has dropped for that.
//!
//! A publisher that is over its quota loses its own oldest messages. A full list loses the oldest
//! ones of all, with two exceptions: each publisher's newest few, and those that a neighbour or a
//! delivery still waits for.

use std::collections::BTreeMap;

use super::{
    HeldMessage, MAX_BYTES, MAX_BYTES_OF_PEER, MAX_MESSAGES, MAX_MESSAGES_OF_PEER, MessageList,
    OVERHEAD, share_of,
};
use crate::proto::base::time::Time;
use crate::proto::gossip::origins::{Amount, OriginState};
use crate::proto::message::Tag;
use crate::proto::message::signal::Evicted;

/// Maximum distance between the log positions of the oldest and the newest message. Each dropped
/// message within that span still costs a little memory here and a few bits per link. An oldest
/// message that is still needed may be four times as far.
const MAX_POSITIONS: u64 = 4 * MAX_MESSAGES as u64;
/// Number of each origin's newest messages that a full list spares.
const SPARED_MESSAGES: usize = 8;
/// Bytes of all spared messages. Each origin has an equal share of them.
const SPARED_BYTES: usize = MAX_BYTES / 4;

/// The origin whose messages a full list drops in place of needed ones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Substitute {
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

impl MessageList {
    /// Evicts messages until all limits hold. `index` is the origin of the message that has just
    /// been added.
    pub(super) fn evict(&mut self, now: Time, index: usize) {
        // If the new message's publisher is over its quota, its own messages go first. The cheap
        // check comes first: no publisher is over its quota while the whole list is under it.
        while is_over_quota(Amount { count: self.held, bytes: self.bytes + self.held * OVERHEAD })
            && is_over_quota(self.origins.held_of_peer(index))
        {
            let Some(oldest) = self.origins.oldest_of_peer(index) else { break };
            self.evict_out_of_order(now, self.log.full_position(oldest));
        }

        // A full list drops its oldest message that is not spared. But neighbours or deliveries may
        // still wait for messages of that one's origin (its backlog). Then a message that nothing
        // waits for goes in its place, if there is one.
        while self.held > MAX_MESSAGES || self.bytes > MAX_BYTES {
            let oldest = self.oldest_unspared();
            let has_backlog = |held: HeldMessage<'_>| self.needed.contains_key(&held.origin.tag);
            if self.entry(oldest).is_some_and(has_backlog)
                && let Some(position) = self.next_substitute()
            {
                self.evict_out_of_order(now, position);
            } else {
                self.evict_old(now, oldest);
            }
        }

        // Dropped messages between the oldest and the newest one still cost memory, so that span is
        // limited too. It may be longer while the oldest message is needed.
        while let span = self.next_position() - self.first_position()
            && span > MAX_POSITIONS
            && (span > 4 * MAX_POSITIONS || !self.is_oldest_needed())
        {
            self.evict_old(now, self.first_position());
        }
    }

    /// Whether a full list spares the messages of an origin, because they are only its newest few.
    pub(crate) fn is_spared(&self, origin: &OriginState) -> bool {
        let share = origin.bytes.max(origin.held.len() * share_of(0));
        origin.held.len() <= SPARED_MESSAGES && share * self.origins.len() <= SPARED_BYTES
    }

    /// The log position of the message that a full list drops next: the lowest one of the origin
    /// that has the oldest message, unless that origin is spared.
    fn oldest_unspared(&mut self) -> u64 {
        for position in self.spared_before.max(self.first_position())..self.next_position() {
            let unspared = self.entry(position).filter(|held| !self.is_spared(held.origin));
            if let Some(lowest) = unspared.and_then(|held| held.origin.held.front().copied()) {
                self.spared_before = position;
                return self.log.full_position(lowest);
            }
        }

        // The search begins anew, because origins that were spared may have more messages by now.
        self.spared_before = 0;
        self.first_position()
    }

    /// Sets the lowest number of each origin that is still needed. Returns whether some origin is
    /// spared.
    pub(crate) fn set_needed(&mut self, needed: BTreeMap<Tag, u64>) -> bool {
        self.needed = needed;
        self.substitute = Substitute::default();
        !self.needed.is_empty()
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

    /// Evicts a message that need not be the oldest one, and moves `quota_cutoff` up to it.
    pub(super) fn evict_out_of_order(&mut self, now: Time, position: u64) {
        let published = self.entry(position).map(|entry| entry.published_here().min(now));
        self.quota_cutoff = self.quota_cutoff.max(published);
        self.dropped += self.count_at([position]);
        self.evict_at(position);
    }

    /// Evicts one of the oldest messages, and moves `cutoff` up to it.
    fn evict_old(&mut self, now: Time, position: u64) {
        let published = self.entry(position).map(|entry| entry.published_here().min(now));
        self.cutoff = self.cutoff.max(published);
        self.dropped += self.count_at([position]);
        self.evict_at(position);
    }

    /// Whether all held messages of an origin have arrived after `since`, and have replaced earlier
    /// ones. No two peers then hold the same ones.
    pub(crate) fn has_turned_over(&self, index: usize, since: Time) -> bool {
        self.lowest_held(index) > 0
            && self.held_of(index).next().is_some_and(|oldest| oldest.received() > since)
    }

    /// Drops a message that a neighbour may still miss, and records that for
    /// [`MessageList::evicted`].
    pub(crate) fn evict_at(&mut self, position: u64) {
        if let Some(entry) = self.entry(position) {
            let number = entry.number();
            let published = entry.published_by_age();
            if let Some(origin) = self.origins.get_mut(entry.origin_index()) {
                origin.evictions.add(number, published);
            }
        }
        self.drop(position);
    }

    /// [`Self::evicted_of`] for each origin.
    pub(crate) fn evicted(
        &self,
        now: Time,
        is_withheld: &dyn Fn(&HeldMessage<'_>) -> bool,
    ) -> impl Iterator<Item = Evicted> {
        self.origins.iter().filter_map(move |(index, _)| self.evicted_of(now, index, is_withheld))
    }

    /// Describes the messages of the origin with this index that a neighbour cannot get from this
    /// peer, so that it can report those that it has missed. They are the evicted ones, in groups
    /// by their time of publication. None if there are none, or all would be too old by now.
    ///
    /// The lowest held messages count as evicted too, as far as `is_withheld` is true of them.
    pub(crate) fn evicted_of(
        &self,
        now: Time,
        index: usize,
        is_withheld: &dyn Fn(&HeldMessage<'_>) -> bool,
    ) -> Option<Evicted> {
        let origin = self.origin(index)?;
        let mut evictions = origin.evictions.clone();
        let mut held_from = self.lowest_held(index);

        for message in self.held_of(index).take_while(is_withheld) {
            evictions.add(message.number(), message.published_by_age());
            held_from = message.end();
        }

        let groups = evictions.groups(now);
        if groups.is_empty() {
            return None;
        }
        Some(Evicted { origin: origin.addr, life: origin.life, held_from, groups })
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

    /// Log positions of an origin's messages that its publisher's quota would drop for this
    /// amount of further ones.
    pub(crate) fn dropped_for(&self, tag: &Tag, added: Amount) -> impl Iterator<Item = u64> {
        // Only this origin counts, because the messages of earlier incarnations are dropped first.
        let index = self.by_tag(tag).unwrap_or(usize::MAX);
        let origin = self.origin(index);
        let mut count = origin.map_or(0, |origin| origin.held.len()) + added.count;
        let mut bytes = origin.map_or(0, |origin| origin.bytes) + added.bytes;

        self.positions_in(index, 0, u64::MAX).map_while(move |position| {
            if count <= MAX_MESSAGES_OF_PEER && bytes <= MAX_BYTES_OF_PEER {
                return None;
            }
            bytes -= self.entry(position)?.cost();
            count -= 1;
            Some(position)
        })
    }

    /// Returns how many messages were dropped for lack of room since the last call.
    pub(crate) fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// The *cutoff*: the latest time of publication among the messages dropped for lack of room, by
    /// this peer's clock. Anti-entropy must not bring back messages of that time or earlier. None
    /// if none was dropped.
    pub fn floor(&self) -> Option<Time> {
        self.cutoff
    }

    /// Like [`MessageList::floor`], but also for the quotas of publishers. Other publishers'
    /// messages from before that time may still be missing.
    pub(crate) fn cutoff_with_quotas(&self) -> Option<Time> {
        self.cutoff.max(self.quota_cutoff)
    }
}

/// Whether these messages are more than one publisher may have in the list. One message is always
/// kept, even over the byte quota. Otherwise that message could not be forwarded.
fn is_over_quota(held: Amount) -> bool {
    held.count > MAX_MESSAGES_OF_PEER || (held.bytes > MAX_BYTES_OF_PEER && held.count > 1)
}
