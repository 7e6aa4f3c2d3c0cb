//! Sends the messages that this peer owes (`owed`) as the windows of their links open (`uplink`).
//!
//! A short queue is pushed. A long one is offered, so that the neighbour takes only what it has
//! room for, and what it does not get elsewhere (docs/design/slow-links.md).

use std::time::Duration;

use super::crossing::STREAM_BYTES;
use super::link::Link;
use super::origins::rate_cost;
use super::owed::{Debt, MAX_OFFERED, fits_offer, is_batch};
use super::plumtree::Plumtree;
use super::runs::count_of;
use super::uplink::{LARGE, OfferRoom, Traffic, Transfer};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::order::{Cargo, MAX_HOPS, MAX_NOTICES, Notice, Ordered};
use crate::proto::message::signal::{Answer, Offer, Signal};
use crate::proto::message::{Breach, Runs, Tag};

/// Number of copies of a stream's message that leave without pacing. Two are enough for a tree that
/// doubles at each hop.
const PROMPT_COPIES: usize = 2;
/// Number of transfers between two messages below which a stream can fill the uplink. In the time
/// of this many, the holders of a message have doubled often enough to serve the other neighbours.
const FILLING_COPIES: u32 = 6;

impl Plumtree {
    /// The links that need an offer, each with the time before which it gets none.
    pub(crate) fn owing_links(&self) -> impl Iterator<Item = (Traffic, Conn, Time)> {
        let pacing = if self.owing.is_empty() { None } else { self.end_of_pacing() };
        self.owing.iter().filter_map(move |conn| {
            let link = self.links.get(conn)?;
            let ready = link.owed.ready_at()?;
            // A neighbour that still lacks the message before may have no other source.
            let not_before = match pacing {
                Some((end, before)) if !link.owes(before) && link.owes(before + 1) => {
                    ready.max(end)
                }
                _ => ready,
            };
            Some((Traffic::Messages, *conn, not_before))
        })
    }

    /// The time before which no further copy of the newest message is offered, if it is part of a
    /// stream. It comes with the log position of the message before.
    ///
    /// A hub that sends copies as fast as it can is still busy when the next message comes. That
    /// one then spreads later, so even more neighbours need the hub. A pause for the time of one
    /// transfer lets them find other sources. It ends with the next message, or when that is due.
    fn end_of_pacing(&self) -> Option<(Time, u64)> {
        let before = self.list.next_position().checked_sub(2)?;
        let position = before + 1;
        let newest = self.list.entry(position).filter(|newest| newest.bytes() >= LARGE)?;
        let interval = newest.received().since(self.list.entry(before)?.received());
        let copies = self.links.values().filter(|link| link.sent.get(position)).count();
        let Transfer { ended, took } = self.uplink.last_transfer();
        (copies >= PROMPT_COPIES && interval < took.saturating_mul(FILLING_COPIES))
            .then(|| ((ended + took).min(newest.received() + interval), before))
    }

    pub(crate) fn owes_any(&self) -> bool {
        !self.owing.is_empty()
    }

    /// Number of the messages that a link owes, and the bytes that are owed or unconfirmed.
    pub(crate) fn backlog_of(&self, conn: Conn) -> (usize, usize) {
        let ranges = self.links.get(&conn).into_iter().flat_map(|link| link.owed.origins());
        let owed = ranges.map(|(tag, range)| self.list.held_between(tag, range.numbers()));
        owed.fold((0, self.uplink.under_way(conn) as usize), |sum, owed| {
            (sum.0 + owed.count, sum.1 + owed.bytes)
        })
    }

    /// Age of the oldest own message that is owed, and has been sent to no neighbour.
    pub(crate) fn unsent_for(&self, now: Time) -> Duration {
        let tag = self.author.tag();
        let age = |link: &Link| {
            let first = link.owed.origins().get(&tag)?.kept_from?;
            let position =
                self.list.positions_in(self.list.by_tag(&tag)?, first, u64::MAX - first).next()?;
            let is_elsewhere = self.links.values().any(|other| other.known.get(position));
            (!is_elsewhere).then_some(now.since(self.list.entry(position)?.received()))
        };
        self.owing.iter().filter_map(|conn| age(self.links.get(conn)?)).max().unwrap_or_default()
    }

    /// Sends the owed messages that need no offer, over the links that have room.
    pub(crate) fn push_owed(&mut self, turn: &mut PeerTurn<'_>) {
        for conn in self.owing.iter().copied().collect::<Vec<_>>() {
            while self.uplink.can_stream(conn)
                && !self.uplink.needs_offers(turn.now, conn)
                && self.push_batch(turn, conn)
            {}
            self.end_if_paid(turn, conn);
        }
    }

    /// Sends the next batch that needs no offer. Over a stream large messages need none. Returns
    /// whether more may follow.
    fn push_batch(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) -> bool {
        let (now, is_stream) = (turn.now, self.uplink.is_stream(conn));
        let next = self.links.get_mut(&conn).and_then(|link| link.owed.next_origin(now, is_stream));
        let Some((tag, range)) = next else { return false };
        let mut room = self.uplink.offer_room(conn);
        if is_stream {
            room = OfferRoom { bytes: STREAM_BYTES, extra_for_small: room.bytes };
        }
        let Some(batch) = self.next_batch(turn, conn, tag, room) else { return true };
        let positions = self.positions_of(&tag, &batch.runs);
        let Some(link) = self.links.get(&conn) else { return false };
        // Only an offer reports a gap, and can be declined if a comparison has found a message that
        // the receiver has dropped.
        if batch.dropped_from < batch.held_from
            || positions.iter().any(|position| link.sent.get(*position))
            || range.needs_offer() && is_batch(&batch)
        {
            self.send_offer(turn, conn, batch);
            return false;
        }
        // Only a link without long offers pushes a long queue. Its receiver refuses what exceeds
        // the publisher's rate.
        let pause = (!link.takes_long_offers && is_batch(&batch))
            .then(|| rate_cost(positions.len() as u32, self.count_checks(&positions)));
        let sent = self.send_messages(turn, conn, &positions, false);
        self.uplink.end_part(turn, &mut self.sent);
        if let Some(link) = self.links.get_mut(&conn) {
            link.owed.skip_known(&self.list, &link.known, tag);
            link.owed.pause(&tag, now + pause.unwrap_or_default());
        }
        sent > 0
    }

    /// Number of signatures that the receiver of these messages checks.
    fn count_checks(&self, positions: &[u64]) -> u32 {
        let signed = positions
            .iter()
            .filter_map(|position| self.list.entry(*position))
            .filter(|held| held.is_signed());
        signed
            .filter(|held| {
                held.origin.burst_at(held.number()).is_none_or(|burst| burst.first == held.number())
            })
            .count() as u32
    }

    /// Makes the next offer over a link.
    pub(crate) fn make_offer(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        while let Some((tag, _)) =
            self.links.get_mut(&conn).and_then(|link| link.owed.next_origin(turn.now, true))
        {
            if let Some(offer) = self.next_batch(turn, conn, tag, self.uplink.offer_room(conn)) {
                return self.send_offer(turn, conn, offer);
            }
        }
        self.end_if_paid(turn, conn);
    }

    /// Stops serving a link to which nothing is owed any more.
    fn end_if_paid(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if let Some(link) = self.links.get_mut(&conn).filter(|link| link.owed.origins().is_empty())
        {
            self.owing.remove(&conn);
            if std::mem::take(&mut link.owed.resumes_sync) {
                self.next_round(turn, conn, false);
            }
        }
    }

    /// Takes the next batch of an origin, and tells the neighbour first where that origin's history
    /// ends.
    fn next_batch(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        tag: Tag,
        room: OfferRoom,
    ) -> Option<Offer> {
        let link = self.links.get_mut(&conn)?;
        let size = link.batch_size(room);
        let (offer, first_new) = link.owed.next_batch(&self.list, &link.known, tag, size)?;
        if let Some(number) = first_new {
            turn.send(conn, Ordered::FirstNew(tag, number));
        }
        Some(offer)
    }

    /// Notes the time from which some subscribers of a neighbour want messages.
    pub(crate) fn set_new_since(&mut self, conn: Conn, time: Time) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.owed.new_since = Some(time);
        }
    }

    fn send_offer(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, offer: Offer) {
        self.name_next_in_line(turn, conn, offer.tag);
        let bytes = offer.bytes as usize;
        self.uplink.begin_offer(turn, Traffic::Messages, conn, bytes, is_batch(&offer));
        self.counters.announced += count_of(&offer.runs);
        turn.send(conn, Signal::Offer(offer));
    }

    /// Tells a neighbour that rarely gets an offer which messages wait behind that of `offered`.
    /// Their turn may come later than a delivery waits without a sign of progress.
    fn name_next_in_line(&self, turn: &mut PeerTurn<'_>, conn: Conn, offered: Tag) {
        if let Some(link) = self.links.get(&conn).filter(|link| link.takes_long_offers)
            && self.uplink.is_passed_over(turn.now, conn)
        {
            let others = link.owed.in_turn().filter(|(tag, _)| **tag != offered);
            let cargoes = others.map(|(tag, range)| Cargo::Message(*tag, range.numbers().start));
            let notices: Vec<Notice> =
                cargoes.take(MAX_NOTICES).map(|cargo| Notice { cargo, hops: MAX_HOPS }).collect();
            if !notices.is_empty() {
                turn.send(conn, Ordered::Moving(notices));
            }
        }
    }

    /// Owes messages that the other side lacks according to its request or a comparison.
    pub(super) fn owe_lacking(&mut self, now: Time, conn: Conn, positions: &[u64], debt: Debt) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        let kept = |link: &Link| {
            link.owed
                .origins()
                .values()
                .filter_map(|range| range.kept_from)
                .fold(0, u64::wrapping_add)
        };
        let before = if cfg!(debug_assertions) { kept(link) } else { 0 };
        for position in positions {
            let Some(entry) = self.list.entry(*position) else { continue };
            link.known.clear(*position);
            link.owed.add((entry.origin.tag, entry.number()), *position, debt, now);
            self.owing.insert(conn);
        }
        debug_assert!(debt != Debt::Repair || kept(link) == before, "a repair adds to a backlog");
        if self.owes_any() {
            self.watch_backlogs(now);
        }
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
            self.uplink.end_offer(turn.now, conn);
        } else {
            // The mark ends the neighbour's wait in either case, and unsent messages are offered
            // again. An earlier release would take an empty transfer for a fast one.
            if !link.takes_long_offers
                || !self.uplink.awaits_turn(turn.now, Traffic::Messages, conn)
            {
                self.send_messages(turn, conn, &wanted_positions, true);
            }
            self.uplink.serve_offer(turn.now, Traffic::Messages, conn, Some(*serial));
        }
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
}
