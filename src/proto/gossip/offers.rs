//! Offers the messages that this peer owes (`owed`), and refuses new ones while it owes too much.
//!
//! A peer takes no message for which it would have to drop an owed one. So a publisher is `Busy` while
//! any peer behind it has no room. A peer waits only for lower numbers of the same origin, so waiting
//! peers form no cycle. No peer waits for a slow neighbour (docs/design/slow-links.md).

use std::time::Duration;

use super::MAX_PAYLOAD;
use super::link::Link;
use super::list::{MAX_BYTES, MAX_BYTES_OF_PEER, MAX_MESSAGES, MAX_MESSAGES_OF_PEER, cost_of};
use super::owed::{MAX_OFFERED, count_of, fits_offer, is_batch};
use super::plumtree::Plumtree;
use super::uplink::{LARGE, Traffic};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::order::Ordered;
use crate::proto::message::signal::{Answer, Offer, Signal};
use crate::proto::message::{Breach, Runs, Tag};

/// Time after which this peer no longer waits for a neighbour that puts off every offer, in addition to
/// the time for `STALL_BYTES`. The neighbour may itself wait for that many.
const MAX_STALL: Duration = Duration::from_secs(10);
const STALL_BYTES: usize = 8 * MAX_PAYLOAD;
/// Number of the messages before the first owed one that are kept too. They may be on their way, and are requested
/// again if a link or a peer fails.
const MARGIN_MESSAGES: usize = 512;
/// Bytes of the messages before the first owed one that are kept too.
const MARGIN_BYTES: usize = 5 * MAX_PAYLOAD;
/// Time in which the comparison over a new link finds the earlier messages that the neighbour lacks.
const FIRST_COMPARISON: Duration = Duration::from_secs(2);
/// Number of copies of a stream's message that leave without a rest. Two are enough for a tree that doubles at each hop.
const PROMPT_COPIES: usize = 2;
/// Number of transfers between two messages below which a stream can fill the uplink. In the time of this many, the
/// holders of a message have doubled often enough to serve the other neighbours.
const FILLING_COPIES: u32 = 6;

impl Plumtree {
    /// The links that need an offer, each with the time before which it gets none.
    pub(crate) fn creditors(&self) -> impl Iterator<Item = (Traffic, Conn, Time)> {
        let rest = if self.creditors.is_empty() { None } else { self.end_of_rest() };
        self.creditors.iter().filter_map(move |conn| {
            let link = self.links.get(conn)?;
            // A neighbour that still lacks the message before may have no other source.
            let not_before = match rest {
                Some((end, before)) if !link.owes(before) && link.owes(before + 1) => {
                    link.owed.paused_until.max(end)
                }
                _ => link.owed.paused_until,
            };
            Some((Traffic::Messages, *conn, not_before))
        })
    }

    /// The time before which no further copy of the newest message is offered, if it is part of a stream. It comes with
    /// the log position of the message before.
    ///
    /// A hub that sends copies as fast as it can is still busy when the next message comes. That one then spreads later,
    /// so even more neighbours need the hub. A rest for the time of one transfer lets them find other sources. It ends
    /// with the next message, or when that is due.
    fn end_of_rest(&self) -> Option<(Time, u64)> {
        let before = self.list.next_position().checked_sub(2)?;
        let position = before + 1;
        let newest = self.list.entry(position).filter(|newest| newest.bytes() >= LARGE)?;
        let interval = newest.received().since(self.list.entry(before)?.received());
        let copies = self.links.values().filter(|link| link.sent.get(position)).count();
        let (ended, took) = self.uplink.last_transfer();
        (copies >= PROMPT_COPIES && interval < took.saturating_mul(FILLING_COPIES))
            .then(|| ((ended + took).min(newest.received() + interval), before))
    }

    /// Makes the next offer over a link, which has room for `pipe` bytes because of its length.
    pub(crate) fn make_offer(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, pipe: usize) {
        if let Some(offer) = self.next_offer(turn, conn, pipe) {
            return self.send_offer(turn, conn, offer);
        }
        let Some(link) = self.links.get_mut(&conn) else { return };
        self.creditors.remove(&conn);
        if std::mem::take(&mut link.owed.resumes_sync) {
            self.next_round(turn, conn, false);
        }
    }

    /// Takes the next offer for a link, and tells the neighbour first where the origin's history ends.
    pub(super) fn next_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        pipe: usize,
    ) -> Option<Offer> {
        let link = self.links.get_mut(&conn)?;
        let (offer, first_new) = link.owed.next_offer(&self.list, &link.known, pipe)?;
        if let Some(number) = first_new {
            turn.send(conn, Ordered::FirstNew(offer.tag, number));
        }
        Some(offer)
    }

    /// Notes the time from which some subscribers of a neighbour want messages.
    pub(crate) fn set_new_since(&mut self, conn: Conn, time: Time) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.owed.new_since = Some(time);
        }
    }

    pub(super) fn send_offer(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, offer: Offer) {
        let bytes = offer.bytes as usize;
        self.uplink.begin_offer(turn, Traffic::Messages, conn, bytes, is_batch(&offer));
        self.counters.announced += count_of(&offer.runs);
        turn.send(conn, Signal::Offer(offer));
    }

    /// Owes messages, unless the other side is known to have them.
    fn owe(&mut self, conn: Conn, positions: &[u64]) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        for position in positions {
            let Some(entry) = self.list.entry(*position) else { continue };
            link.owed.add((entry.origin.tag, entry.number()), *position);
            self.creditors.insert(conn);
        }
    }

    /// Owes messages that the other side lacks according to its request or a comparison. `has_more` if the
    /// comparison was cut short.
    pub(super) fn owe_lacking(&mut self, conn: Conn, positions: &[u64], has_more: bool) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        positions.iter().for_each(|position| link.known.clear(*position));
        link.owed.resumes_sync |= has_more;
        self.owe(conn, positions);
    }

    /// Handles the answer to an offer. Returns a breach if it is malformed.
    pub(super) fn on_answer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        answer: &Answer,
    ) -> Result<(), Breach> {
        let Answer { tag, serial, intake, wanted, declined } = answer;
        if !fits_offer(wanted) || !fits_offer(declined) {
            return Err(Breach);
        }
        self.uplink.set_intake(turn.now, conn, *intake);
        let (mut wanted_positions, declined_positions) =
            (self.positions_of(tag, wanted), self.positions_of(tag, declined));
        let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
        for position in declined_positions {
            link.known.set(position);
            link.declined.set(position);
        }
        link.owed.answered(turn.now, answer);
        // An owed message was sent before only if a comparison has shown that it was lost.
        wanted_positions.retain(|position| link.owes(*position) || !link.sent.get(*position));
        if wanted.is_empty() {
            self.uplink.end_offer(conn);
        } else {
            self.send_messages(turn, conn, &wanted_positions, true);
            self.uplink.serve_offer(conn, Some(*serial));
        }
        // A backlog that seems longer than it is would make `has_room` walk the margin for each message.
        if let Some(link) = self.links.get_mut(&conn) {
            link.owed.skip_known(&self.list, &link.known, *tag);
        }
        Ok(())
    }

    /// Log positions of the held messages with these numbers.
    pub(super) fn positions_of(&self, tag: &Tag, runs: &Runs) -> Vec<u64> {
        let Some(index) = self.list.by_tag(tag) else { return Vec::new() };
        let positions =
            runs.iter().flat_map(|(first, many)| self.list.positions_in(index, *first, *many));
        positions.take(2 * MAX_OFFERED).collect()
    }

    /// The links for which this peer keeps its owed messages.
    fn awaited_links(&self, now: Time) -> Vec<&Link> {
        if self.creditors.is_empty() {
            return Vec::new();
        }
        let pace = self.uplink.pace(now);
        let limit = MAX_STALL + pace.duration_of(STALL_BYTES);
        let has_stalled =
            |link: &Link| link.owed.put_off_since().is_some_and(|at| now.since(at) > limit);
        let links = self.creditors.iter().filter(|conn| !pace.is_slow(**conn));
        links.filter_map(|conn| self.links.get(conn)).filter(|link| !has_stalled(link)).collect()
    }

    /// For each origin with owed messages: the lowest number that is owed, and the approximate count and
    /// bytes of the messages from there on.
    fn backlogs(&self, links: &[&Link]) -> SortedMap<Tag, (u64, (usize, usize))> {
        let mut lowest: SortedMap<Tag, u64> = SortedMap::new();
        for (tag, next) in links.iter().flat_map(|link| link.owed.due_origins()) {
            lowest.entry(tag).and_modify(|known| *known = next.min(*known)).or_insert(next);
        }
        let sized = |(tag, next)| Some((tag, (next, self.list.held_from(&tag, next)?)));
        lowest.into_iter().filter_map(sized).collect()
    }

    /// Whether this peer can take `count` messages of an origin from `number` on, and still pass on all
    /// that it owes.
    pub(super) fn has_room(&self, now: Time, name: (Tag, u64), size: (usize, usize)) -> bool {
        let (tag, number) = name;
        let (count, bytes) = size;
        let links = self.awaited_links(now);
        if links.is_empty() {
            return true;
        }
        let drops_owed = |size, links: &[&Link]| {
            let mut dropped = self.list.dropped_for(&tag, size);
            dropped.any(|(position, lower)| {
                lower < number && links.iter().any(|other| other.is_due(position))
            })
        };
        if drops_owed(size, &links) {
            return false;
        }
        let backlogs = self.backlogs(&links);
        // The walk through the margin is long, so it is left out while the backlog is far from it.
        let with_margin = (count + MARGIN_MESSAGES, bytes + MARGIN_BYTES);
        let may_reach_margin = backlogs.get(&tag).is_some_and(|(_, (count, bytes))| {
            count + with_margin.0 > MAX_MESSAGES_OF_PEER
                || bytes + with_margin.1 > MAX_BYTES_OF_PEER
        });
        if may_reach_margin {
            let moving: Vec<&Link> =
                links.iter().copied().filter(|link| link.owed.has_moved(&tag)).collect();
            if !moving.is_empty() && drops_owed(with_margin, &moving) {
                return false;
            }
        }
        // Origins that are behind at the same time share half of the list.
        let shares = 2 * backlogs.len();
        backlogs.get(&tag).is_none_or(|(next, (count, bytes))| {
            number <= *next || *count <= MAX_MESSAGES / shares && *bytes <= MAX_BYTES / shares
        })
    }

    /// Whether this peer could keep an own payload of this length until it is passed on. `is_alone` if
    /// there is no other member.
    pub(crate) fn can_keep(&self, now: Time, bytes: usize, is_alone: bool) -> bool {
        let (tag, size) = (self.author.tag(), (1, cost_of(bytes)));
        let is_only_copy = |(position, _)| !is_alone && self.may_be_only_copy(now, position);
        bytes > MAX_PAYLOAD
            || self.has_room(now, (tag, u64::MAX), size)
                && !self.list.dropped_for(&tag, size).any(is_only_copy)
    }

    /// Whether no neighbour may be able to pass on an own message yet.
    fn may_be_only_copy(&self, now: Time, position: u64) -> bool {
        let Some(published) = self.list.entry(position).map(|entry| entry.received()) else {
            return false;
        };
        let mut links = self.links.values().filter(|link| !link.guest);
        if !links.any(|link| link.since <= published || now.since(link.since) > FIRST_COMPARISON) {
            return true;
        }
        // A new link gets no offers before its first signal, so the message may be withheld and not owed.
        self.links.values().any(|link| link.owes(position) || link.has_not_fetched(position)) && {
            // Neighbours may seem slow only because this peer's own uplink is.
            let pace = self.uplink.pace(now);
            // A guest may be gone before the message has arrived.
            let mut fast =
                self.links.iter().filter(|(conn, link)| !link.guest && !pace.is_slow(**conn));
            !fast.any(|(_, link)| link.known.get(position))
        }
    }

    /// Whether so much is owed that this peer has to choose the messages that it takes.
    pub(super) fn is_backlogged(&self, now: Time) -> bool {
        let backlogs = self.backlogs(&self.awaited_links(now));
        let sizes = backlogs.into_values().map(|(_, size)| size);
        let (count, bytes) = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
        count > MAX_MESSAGES_OF_PEER / 4 || bytes > MAX_BYTES_OF_PEER / 4
    }
}
