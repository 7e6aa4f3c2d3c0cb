//! How many further messages this peer takes, so that a receiver that makes progress sets the pace.
//!
//! A peer with a [backlog](Room) asks for offers instead of pushes, and accepts only those messages
//! that fit. Its neighbours then owe more, and so the wait reaches the publisher, which is `Busy`.
//!
//! A message waits only for lower numbers of its own origin, so waiting peers form no cycle. No
//! peer waits for a neighbour that is slow or stuck (docs/design/slow-links.md).
//!
//! A backlog is measured in bytes of the publisher's quota ([`share_of`]):
//!
//! | part of the quota | from there on |
//! | --- | --- |
//! | a quarter | the peer asks for offers. Another quarter may be under way as pushes |
//! | half | it defers offers, if the messages wait for their delivery |
//! | all but a margin | it defers offers, if they are owed |
//! | three quarters | it delivers waiting messages as incomplete (`peer::order`) |
//! | all | a publisher is `Busy`, and the list drops messages |

use std::collections::BTreeMap;
use std::time::Duration;

use super::MAX_PAYLOAD;
use super::delivered::Undelivered;
use super::link::owed::OwedRange;
use super::link::{Link, Links};
use super::list::{MAX_BYTES, MAX_BYTES_OF_PEER, MAX_MESSAGES_OF_PEER, MessageList, share_of};
use super::origins::{Amount, lowest_of};
use super::plumtree::Plumtree;
use super::timers::watch_backlogs;
use crate::proto::base::time::Time;
use crate::proto::flow::{Flow, LARGE};
use crate::proto::machine::Conn;
use crate::proto::message::Tag;

/// Bytes of the messages before the first owed one that are kept too. They may be on their way, and
/// are requested again if a link or a peer fails.
const MARGIN_BYTES: usize = 5 * MAX_PAYLOAD;
/// Time in which the comparison over a new link finds the earlier messages that the neighbour
/// lacks.
pub(super) const FIRST_COMPARISON: Duration = Duration::from_secs(2);

/// The backlogs of this peer at one time, from which its room follows. The *backlog* of an origin
/// is its held messages from the lowest one that is owed to a neighbour, or waits for its delivery
/// here.
pub(crate) struct Room<'a> {
    now: Time,
    /// This peer as an origin.
    own: Tag,
    list: &'a MessageList,
    links: &'a Links,
    undelivered: &'a BTreeMap<Tag, Undelivered>,
}

impl Plumtree {
    pub(crate) fn room(&self, now: Time) -> Room<'_> {
        let Self { author, list, links, deliveries, .. } = self;
        Room { now, own: author.tag(), list, links, undelivered: &deliveries.undelivered }
    }

    /// Sets the origins whose messages wait for their delivery. The list keeps those messages, and
    /// their senders are slowed.
    pub(crate) fn set_undelivered(&mut self, now: Time, undelivered: BTreeMap<Tag, Undelivered>) {
        if !undelivered.is_empty() {
            watch_backlogs(now, &mut self.timers);
        }
        self.deliveries.undelivered = undelivered;
    }

    /// Decides which neighbours are left behind, and passes to the list which messages are still
    /// needed. It runs regularly while there is a backlog.
    pub(super) fn review_backlogs(&mut self, now: Time, flow: &Flow) {
        self.links.review_pace(now, flow);

        let room = self.room(now);
        let waiting = room.undelivered.iter().map(|(tag, waiting)| (*tag, waiting.first));
        let needed = lowest_of(room.kept(None).chain(waiting));
        let spares_any = self.list.set_needed(needed);
        if spares_any || self.links.owes_any() {
            watch_backlogs(now, &mut self.timers);
        }
    }
}

impl Room<'_> {
    /// Each origin with the number from which it is kept, once for each link but `except`.
    fn kept(&self, except: Option<Conn>) -> impl Iterator<Item = (Tag, u64)> {
        let links = self.links.awaited(self.now).filter(move |link| Some(link.conn) != except);
        let ranges = links.flat_map(|link| link.owed.origins());
        ranges.filter_map(move |(tag, range)| Some((*tag, self.links.kept_from(self.now, range)?)))
    }

    /// The owed messages of an origin, once for each link for which this peer waits.
    fn owed_of(&self, tag: &Tag) -> impl Iterator<Item = &OwedRange> {
        self.links.awaited(self.now).filter_map(|link| link.owed.origins().get(tag))
    }

    /// Each origin whose waiting messages make progress, with the lowest number that waits.
    fn awaited_deliveries(&self) -> impl Iterator<Item = (Tag, u64)> {
        let moving = self.undelivered.iter().filter(|(_, waiting)| waiting.makes_progress);
        moving.map(|(tag, waiting)| (*tag, waiting.first))
    }

    /// Bytes that the backlog of one origin may have. Origins that are behind at the same time
    /// share half of the list.
    fn fair_share(&self) -> usize {
        let owed = self.links.awaited(self.now).map(|link| link.owed.origins().len());
        let origins_behind = owed.fold(self.undelivered.len().max(1), usize::max);
        MAX_BYTES / 2 / origins_behind
    }

    /// Bytes of an origin's messages from `number` on that this peer can take from its neighbours.
    ///
    /// The origin has two backlogs here: the messages that are owed to neighbours, and those that
    /// wait for their delivery. Each has a limit, and the result is the lesser of what they leave.
    pub(super) fn room_for(&self, tag: &Tag, number: u64) -> usize {
        let fair_share = self.fair_share();
        let left_of = |limit: usize, first: Option<u64>| {
            let backlog = self.list.share_between(tag, first.unwrap_or(number).min(number)..number);
            limit.min(fair_share).saturating_sub(backlog)
        };

        let owed = self.owed_of(tag).filter_map(|range| self.links.kept_from(self.now, range));
        let for_neighbours = left_of(MAX_BYTES_OF_PEER - MARGIN_BYTES, owed.min());

        let waiting = self.undelivered.get(tag).filter(|waiting| waiting.makes_progress);
        let for_deliveries = left_of(MAX_BYTES_OF_PEER / 2, waiting.map(|waiting| waiting.first));

        for_neighbours.min(for_deliveries)
    }

    /// Whether this peer has to choose the messages that it takes over a link. Its own messages do
    /// not count, and nor do those that it owes to the same neighbour, because that neighbour's
    /// pushes add to neither.
    pub(super) fn is_backlogged(&self, conn: Conn) -> bool {
        let mut backlogs = lowest_of(self.kept(Some(conn)).chain(self.awaited_deliveries()));
        backlogs.remove(&self.own);
        let shares =
            backlogs.iter().map(|(tag, first)| self.list.share_between(tag, *first..u64::MAX));
        shares.sum::<usize>() > MAX_BYTES_OF_PEER / 4
    }

    /// Whether this peer could keep this `amount` of further own messages until they are passed on.
    /// Otherwise the publisher is `Busy`. `is_urgent` for a small, unordered message. `is_alone` if
    /// there is no other member.
    pub(super) fn can_keep(
        &self,
        flow: &Flow,
        amount: Amount,
        is_urgent: bool,
        is_alone: bool,
    ) -> bool {
        // Part of this peer's quota in the list is a margin for sent messages that may be requested
        // again. A slow link takes long to free it. A small, unordered message, such as an alarm,
        // should not wait for that, and may use the margin. Their count is limited, so that
        // together they are no longer than one payload of the greatest length.
        let own = self.list.origin_of(&self.own);
        let may_use_margin = own.is_some_and(|own| own.unordered.len() < MAX_PAYLOAD / LARGE);
        let is_alarm = is_urgent && may_use_margin;

        // The message has to fit into the quota together with the own messages that are still
        // queued for a neighbour. Neighbours that are too slow to wait for do not count.
        if !self.owed_of(&self.own).all(|range| self.fits_behind(range, amount, is_alarm)) {
            return false;
        }

        // The list must not make room for it by dropping an own message that no other member may
        // have.
        let mut dropped = self.list.dropped_for(&self.own, amount);
        !dropped.any(|position| !is_alone && self.may_be_only_copy(flow, position))
    }

    /// Whether this `amount` of new messages fits into this peer's quota, together with the own
    /// messages that one link owes in `range`.
    fn fits_behind(&self, range: &OwedRange, amount: Amount, is_alarm: bool) -> bool {
        let Some(first) = self.links.kept_from(self.now, range) else { return true };
        let held = self.list.held_between(&self.own, first..u64::MAX);

        // Messages that have left the range may still be on their way, so a margin of them is kept
        // too. The margin of the count grows with the transfer, so that a burst of small messages
        // can fill the whole quota.
        let moved = if is_alarm { 0 } else { range.moved as usize };
        let margin_bytes = if moved > 0 { MARGIN_BYTES } else { 0 };
        let margin_count = (moved / 2).min(MARGIN_BYTES / share_of(0));
        let fits_count = held.count + margin_count + amount.count <= MAX_MESSAGES_OF_PEER;
        let fits_bytes = held.bytes + margin_bytes + amount.bytes <= MAX_BYTES_OF_PEER;
        if !fits_count || !fits_bytes {
            return false;
        }

        is_alarm || self.list.share_between(&self.own, first..u64::MAX) <= self.fair_share()
    }

    /// Whether dropping the own message at this log position might lose it, because no neighbour
    /// that could pass it on is known to have it.
    fn may_be_only_copy(&self, flow: &Flow, position: u64) -> bool {
        let Some(entry) = self.list.entry(position) else { return false };

        // A neighbour can have it only if its link is older than the message, or old enough for a
        // first comparison of lists to have brought it. A guest is linked for one comparison only,
        // and is no neighbour.
        let may_have_it = |link: &Link| {
            link.since <= entry.received() || self.now.since(link.since) > FIRST_COMPARISON
        };
        if !self.links.neighbours().any(may_have_it) {
            return true;
        }

        // A message that waits for a gathered push has not left yet.
        if self.links.iter().any(|link| link.gathered.binary_search(&position).is_ok()) {
            return true;
        }

        // The message is safe if it is queued for no link.
        if !self.links.iter().any(|link| link.owes(position)) {
            return false;
        }

        // Some neighbour lacks it. This peer does not normally wait for slow neighbours. But if its
        // own uplink is slow, they only seem so, and the message would reach nobody. So it is safe
        // only once a neighbour that is not slow has it, and can pass it on. A guest does not
        // count, because it may be gone before the message has arrived.
        let pace = flow.pace(self.now);
        let mut fast = self.links.neighbours().filter(|link| !pace.is_slow(link.conn));
        !fast.any(|link| link.known.get(position))
    }
}
