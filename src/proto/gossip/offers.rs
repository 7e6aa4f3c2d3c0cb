//! Sends the messages that this peer owes (`owed`) as the windows of their links open (`flow`).
//!
//! A short queue is pushed. A long one is offered, so that the neighbour takes only what it has
//! room for, and what it does not get elsewhere (docs/design/slow-links.md).

use std::time::Duration;

use super::link::owed::{Debt, MAX_OFFERED, fits_answer, is_small};
use super::link::{Link, Links};
use super::list::{MessageList, cost_of};
use super::origins::Amount;
use super::plumtree::Plumtree;
use super::timers::watch_backlogs;
use crate::proto::base::runs::count_of;
use crate::proto::base::time::Time;
use crate::proto::flow::outflow::{OfferRoom, Traffic};
use crate::proto::flow::scheduler::Candidate;
use crate::proto::flow::uplink::Uplink;
use crate::proto::flow::{GOSSIP_BYTES, LARGE, MAX_OFFERS, STREAM_BYTES, are_small};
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

/// A pause before further copies of the newest message are offered.
#[derive(Clone, Copy)]
struct Pacing {
    end: Time,
    /// The log position of that message.
    newest: u64,
}

impl Links {
    /// The links that need an offer.
    pub(crate) fn candidates(
        &self,
        list: &MessageList,
        uplink: &Uplink,
    ) -> impl Iterator<Item = Candidate> {
        let pacing = if self.owes_any() { self.pacing(list, uplink) } else { None };
        self.owing().filter_map(move |link| {
            let mut not_before = link.owed.ready_at()?;

            // The pause holds only for a neighbour that lacks just the newest message. One that
            // still lacks the message before may have no other source.
            if let Some(Pacing { end, newest }) = pacing
                && !link.owes(newest - 1)
                && link.owes(newest)
            {
                not_before = not_before.max(end);
            }
            Some(Candidate { class: Traffic::Messages, conn: link.conn, not_before })
        })
    }

    /// The pause in which no further copy of the newest message is offered. None unless that
    /// message is large, and part of a stream that could fill the uplink.
    ///
    /// A hub that sends copies as fast as it can is still busy when the next message comes. That
    /// one then spreads later, so even more neighbours need the hub. A pause for the time of one
    /// transfer lets them find other sources. It ends with the next message, or when that is due.
    fn pacing(&self, list: &MessageList, uplink: &Uplink) -> Option<Pacing> {
        let before = list.next_position().checked_sub(2)?;
        let position = before + 1;
        let newest = list.entry(position).filter(|newest| newest.bytes() >= LARGE)?;
        let interval = newest.received().since(list.entry(before)?.received());

        let copies = self.iter().filter(|link| link.sent.get(position)).count();
        let transfer = uplink.last_transfer();
        let can_fill_uplink = interval < transfer.took.saturating_mul(FILLING_COPIES);
        if copies < PROMPT_COPIES || !can_fill_uplink {
            return None;
        }

        let next_due = newest.received() + interval;
        Some(Pacing { end: (transfer.ended + transfer.took).min(next_due), newest: position })
    }

    /// Number of the messages that a link owes, and the bytes that are owed or unconfirmed.
    pub(crate) fn backlog_of(&self, list: &MessageList, uplink: &Uplink, conn: Conn) -> Amount {
        let mut backlog = Amount { count: 0, bytes: uplink.under_way(conn) as usize };
        for (tag, range) in self.get(conn).into_iter().flat_map(|link| link.owed.origins()) {
            let owed = list.held_between(tag, range.numbers());
            backlog.count += owed.count;
            backlog.bytes += owed.bytes;
        }
        backlog
    }

    /// Age of the oldest owed message that no neighbour has, of the origin `own`. Only the first
    /// owed message of each link counts.
    pub(crate) fn unsent_for(&self, now: Time, list: &MessageList, own: &Tag) -> Duration {
        let firsts = self.owing().filter_map(|link| {
            let first = link.owed.origins().get(own)?.kept_from?;
            list.positions_in(list.by_tag(own)?, first, u64::MAX - first).next()
        });
        let ages = firsts.filter_map(|position| {
            let age = now.since(list.entry(position)?.received());
            let is_elsewhere = self.iter().any(|link| link.known.get(position));
            if is_elsewhere { None } else { Some(age) }
        });
        ages.max().unwrap_or_default()
    }
}

impl Link {
    fn send_offer(&self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink, offer: Offer) {
        self.name_next_in_line(turn, uplink, offer.tag);
        let bytes = offer.bytes as usize;
        uplink.begin_offer(turn, Traffic::Messages, self.conn, bytes, is_small(&offer));

        turn.send(self.conn, Signal::Offer(offer));
    }

    /// Sends a neighbour that rarely gets an offer a [notice](crate::proto::message::order::Notice)
    /// for the next origins whose messages are queued behind those of the origin `offered`. A
    /// notice names one origin's next message, and shows that it is still coming. The neighbour's
    /// ordered deliveries wait for a missing message only for a limited time without such a sign,
    /// and the origin's turn may come later than that.
    fn name_next_in_line(&self, turn: &mut PeerTurn<'_>, uplink: &Uplink, offered: Tag) {
        if !uplink.is_passed_over(turn.now, self.conn) {
            return;
        }

        // `MAX_HOPS` marks a notice as having travelled its full way, so it is not passed on.
        let others = self.owed.in_turn().filter(|(tag, _)| **tag != offered);
        let cargoes = others.map(|(tag, range)| Cargo::Message(*tag, range.numbers().start));
        let notices: Vec<Notice> =
            cargoes.take(MAX_NOTICES).map(|cargo| Notice { cargo, hops: MAX_HOPS }).collect();
        if !notices.is_empty() {
            turn.send(self.conn, Ordered::Moving(notices));
        }
    }
}

impl Plumtree {
    /// Sends the owed messages that need no offer, over the links that have room.
    pub(crate) fn push_owed(&mut self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink) {
        for conn in self.links.owing().map(|link| link.conn).collect::<Vec<_>>() {
            while uplink.can_stream(conn) && !uplink.needs_offers(turn.now, conn) {
                let may_go_on = self.push_portion(turn, uplink, conn);
                if !may_go_on {
                    break;
                }
            }
            if self.links.end_if_paid(conn) {
                self.next_round(turn, conn, false);
            }
        }
    }

    /// Pushes the next portion of the messages that are
    /// [owed](crate::proto::gossip::link::owed::Owed) to a neighbour. If it turns out to need an
    /// offer, which the neighbour answers first, it is offered instead. Returns whether a further
    /// portion may follow in this turn.
    fn push_portion(&mut self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink, conn: Conn) -> bool {
        // A neighbour in another region may have requested a stream, and then takes large messages
        // without offers too.
        let now = turn.now;
        let is_stream = uplink.is_stream(conn);
        let Some(link) = self.links.get_mut(conn) else { return false };
        let Some((tag, range)) = link.owed.next_origin(now, is_stream) else { return false };

        // The portions of a stream have a fixed limit. Small messages may exceed it by the link's
        // window.
        let mut room = uplink.offer_room(conn);
        if is_stream {
            room = OfferRoom { bytes: STREAM_BYTES, extra_for_small: room.bytes };
        }
        // If nothing of this origin is owed any more, the next origin has its turn.
        let Some(offer) = link.next_offer(turn, &self.list, tag, room) else { return true };
        let positions = offered_positions(&self.list, &tag, &offer.runs);

        // Three cases need an offer. Owed messages were dropped here, which only an offer can
        // report. Or a message was sent before: the receiver may have had and dropped it, and can
        // decline only an offer. Or the messages are small, and were marked for an offer when they
        // were queued, as happens behind a long queue. A stream exempts only large ones from that.
        let has_gap = offer.dropped_from < offer.held_from;
        let was_sent_before = positions.iter().any(|position| link.sent.get(*position));
        if has_gap || was_sent_before || (range.needs_offer() && is_small(&offer)) {
            self.counters.announced += count_of(&offer.runs);
            link.send_offer(turn, uplink, offer);
            return false;
        }

        // The bytes count against the link's window at once, so that the caller sees whether a
        // further portion fits.
        let sent = self.send_messages(turn, uplink, conn, &positions, false);
        uplink.end_part(turn, &mut self.sent);
        if let Some(link) = self.links.get_mut(conn) {
            link.skip_known(&self.list, tag);
            link.owed.pause(&tag, now);
        }
        sent > 0
    }

    /// Makes the next offer over a link. Origins of which nothing is owed any more are skipped.
    pub(crate) fn make_offer(&mut self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink, conn: Conn) {
        while let Some(link) = self.links.get_mut(conn)
            && let Some((tag, _)) = link.owed.next_origin(turn.now, true)
        {
            let room = uplink.offer_room(conn);
            if let Some(offer) = link.next_offer(turn, &self.list, tag, room) {
                let left = link.offer_size(room).small_bytes.saturating_sub(length_of(&offer));
                self.counters.announced += count_of(&offer.runs);
                link.send_offer(turn, uplink, offer);
                return self.add_offers(turn, uplink, conn, tag, left);
            }
        }
        if self.links.end_if_paid(conn) {
            self.next_round(turn, conn, false);
        }
    }

    /// Fills the bytes that are `left` of a link's window, after an offer of the origin `first`,
    /// with offers of the next origins. So a neighbour that lacks a few messages of many publishers
    /// needs no round trip for each of them.
    fn add_offers(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &mut Uplink,
        conn: Conn,
        first: Tag,
        mut left: usize,
    ) {
        // A link that takes seconds for a few kilobytes has no window to fill.
        if uplink.crawls(turn.now, conn) {
            return;
        }

        let Some(link) = self.links.get_mut(conn) else { return };
        let ready =
            link.owed.in_turn().filter(|(tag, range)| **tag != first && range.is_ready(turn.now));
        let ready: Vec<_> = ready.take(MAX_OFFERS - 1).map(|(tag, range)| (*tag, *range)).collect();

        for (tag, range) in ready {
            // Large messages are offered to one neighbour after another, and so have their own turn.
            let owed = self.list.held_between(&tag, range.numbers());
            let length = length_on_link(owed);
            if length > left || !are_small(owed.count.max(1) as u64, length as u64) {
                return;
            }

            link.owed.pass_turn(tag);
            if let Some(offer) = link.next_offer(turn, &self.list, tag, uplink.offer_room(conn)) {
                left = left.saturating_sub(length_of(&offer));
                self.counters.announced += count_of(&offer.runs);
                uplink.extend_offer(conn, offer.bytes as usize);
                turn.send(conn, Signal::Offer(offer));
            }
        }
    }

    /// Queues messages for a link, because the other side lacks them according to its request or a
    /// comparison. They are offered when the uplink has room. `debt` is the reason: a `Repair`,
    /// which a comparison has found, must not add to the
    /// [backlog](crate::proto::gossip::room::Room), which this peer has to keep even if it must
    /// refuse new ones.
    pub(super) fn owe_lacking(&mut self, now: Time, conn: Conn, positions: &[u64], debt: Debt) {
        let Some(link) = self.links.get_mut(conn) else { return };

        for position in positions {
            let Some(entry) = self.list.entry(*position).filter(|entry| link.can_get(entry)) else {
                continue;
            };
            // A message that counts as known to the other side would not be offered.
            link.known.clear(*position);
            link.owed.add(entry.origin.tag, entry.number(), *position, debt, now);
        }
        self.links.begin_owing(conn);

        // The review of the backlogs decides which of the queued messages the list has to keep.
        if self.links.owes_any() {
            watch_backlogs(now, &mut self.timers);
        }
    }

    /// Handles the neighbour's answer to an offer: sends the messages that it wants, and stops
    /// owing those that it declines. An answer that names neither defers the offer. Returns a
    /// breach if it is malformed.
    pub(super) fn on_answer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &mut Uplink,
        conn: Conn,
        answer: &Answer,
    ) -> Result<(), Breach> {
        let Answer { tag, serial, intake, wanted, declined } = answer;
        if !fits_answer(wanted) || !fits_answer(declined) {
            return Err(Breach);
        }
        uplink.set_intake(turn.now, conn, *intake);

        let mut wanted_positions = offered_positions(&self.list, tag, wanted);
        let declined_positions = offered_positions(&self.list, tag, declined);
        let Some(link) = self.links.get_mut(conn) else { return Ok(()) };

        // The neighbour has the declined messages, or gets them elsewhere.
        for position in declined_positions {
            link.known.set(position);
            link.declined.set(position);
        }
        link.owed.answered(turn.now, answer);

        // A message is sent a second time only if it is owed again, because a comparison has shown
        // that it was lost.
        wanted_positions.retain(|position| link.owes(*position) || !link.sent.get(*position));
        if wanted.is_empty() {
            uplink.end_offer(turn.now, conn);
        } else {
            // If most links of this peer are very slow, they carry one transfer at a time. A link
            // that has to wait for its turn gets no payloads now, and they are offered again.
            // `serve_offer` signals the end of the transfer in either case, so that the neighbour
            // stops waiting.
            let has_to_wait = uplink.awaits_turn(turn.now, Traffic::Messages, conn);
            if !has_to_wait {
                self.send_messages(turn, uplink, conn, &wanted_positions, true);
            }
            uplink.serve_offer(turn.now, Traffic::Messages, conn, Some(*serial));
        }

        // The sent and declined messages leave the queue at once, so that a publisher that waits
        // for room can go on.
        if let Some(link) = self.links.get_mut(conn) {
            link.skip_known(&self.list, *tag);
        }
        Ok(())
    }
}

/// Approximate bytes that messages with this cost in the list take on a link.
fn length_on_link(Amount { count, bytes }: Amount) -> usize {
    bytes - count * (cost_of(0) - GOSSIP_BYTES)
}

fn length_of(offer: &Offer) -> usize {
    length_on_link(Amount { count: count_of(&offer.runs) as usize, bytes: offer.bytes as usize })
}

/// Log positions of the held messages that an offer or its answer names.
pub(super) fn offered_positions(list: &MessageList, tag: &Tag, runs: &Runs) -> Vec<u64> {
    list.positions_of(tag, runs).take(2 * MAX_OFFERED).collect()
}
