//! The sending sides of all links.
//!
//! Only a neighbour that understands signals has an `Outflow`. Of other links, only their
//! congestion is known here.

use std::collections::BTreeMap;
use std::time::Duration;

use super::LARGE;
use super::outflow::{OfferRoom, Outflow, Served, Traffic};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::message::signal::{Intake, RateLimit};

/// The sending sides of all links, which gossip and the store share.
#[derive(Debug, Default)]
pub(crate) struct Uplink {
    pub(super) links: BTreeMap<Conn, Outflow>,
    /// The links whose queues in the host are full, also those without signals.
    congested: Vec<Conn>,
    /// The links that get no offer and no owed payload, so that their round trips can be measured.
    held_back: Vec<Conn>,
    /// Links that need a mark at the end of this turn.
    pub(super) unmarked: Vec<Conn>,
    /// When a neighbour that has had no offer for long next gets one, to show whether it is faster
    /// (a *trial*). None unless this peer is stopping.
    pub(super) next_trial: Option<Time>,
    /// The traffic class of the last offer. The two take turns.
    pub(super) last_class: Traffic,
    /// Number of offers that have been served since that of a link which was passed over.
    pub(super) served_in_order: u32,
    pub(super) last_transfer: Served,
}

impl Uplink {
    /// Adds a link over which a signal has arrived.
    pub(crate) fn add(&mut self, conn: Conn) {
        self.links.entry(conn).or_default();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.next_trial.is_some()
    }

    pub(super) fn remove(&mut self, conn: Conn) {
        self.links.remove(&conn);
        self.set_congested(conn, false);
    }

    /// Whether the other side of a link understands signals.
    pub(crate) fn has(&self, conn: Conn) -> bool {
        self.links.contains_key(&conn)
    }

    /// Whether new payloads have to wait in the queue of a link. Otherwise small ones are pushed,
    /// and large ones are offered or streamed. A link without signals has no such queue.
    pub(crate) fn is_backed_up(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.is_backed_up(now, self.is_congested(conn)))
    }

    pub(crate) fn set_return_delay(&mut self, conn: Conn, delay: Duration) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.set_return_delay(delay);
        }
    }

    /// Whether payloads are offered or under way, so that a ping may wait behind them.
    pub(super) fn is_busy(&self) -> bool {
        self.links.keys().any(|conn| self.is_link_busy(*conn))
    }

    /// Bytes that wait for their receipt.
    pub(crate) fn under_way(&self, conn: Conn) -> u64 {
        self.links.get(&conn).map_or(0, Outflow::under_way)
    }

    /// Bytes of the next frame of writes. None if another link has taken this one's turn since its
    /// offer.
    pub(crate) fn frame_bytes(&self, now: Time, conn: Conn) -> Option<usize> {
        let bytes = self.links.get(&conn).map_or(0, Outflow::frame_bytes).max(LARGE);
        (!self.awaits_turn(now, Traffic::Writes, conn)).then_some(bytes)
    }

    /// Whether a link has had no offer lately.
    pub(crate) fn is_passed_over(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.is_passed_over(now))
    }

    /// Whether a link takes seconds for a few kilobytes.
    pub(crate) fn crawls(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.crawls(now))
    }

    pub(crate) fn is_link_busy(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.under_way() > 0 || link.has_open_offer())
    }

    /// Sets the links that get no offer and no owed payload, so that their round trips can be
    /// measured.
    pub(crate) fn hold_back(&mut self, conns: Vec<Conn>) {
        self.held_back = conns;
    }

    pub(super) fn is_open(&self, conn: Conn) -> bool {
        !self.is_congested(conn) && !self.held_back.contains(&conn)
    }

    pub(crate) fn set_congested(&mut self, conn: Conn, is_congested: bool) {
        self.congested.retain(|other| *other != conn);
        if is_congested {
            self.congested.push(conn);
        }
    }

    pub(crate) fn congested(&self) -> &[Conn] {
        &self.congested
    }

    pub(crate) fn is_congested(&self, conn: Conn) -> bool {
        self.congested.contains(&conn)
    }

    /// Sets the links that lead to other regions.
    pub(crate) fn set_far(&mut self, far: &[Conn]) {
        for (conn, link) in &mut self.links {
            link.set_far(far.contains(conn));
        }
    }

    pub(crate) fn is_far(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(Outflow::is_far)
    }

    pub(crate) fn offer_room(&self, conn: Conn) -> OfferRoom {
        self.links.get(&conn).map(Outflow::offer_room).unwrap_or_default()
    }

    /// Takes some of the room that a link reserves for unordered messages, however full its window
    /// is. Returns false if that room is used up.
    pub(crate) fn reserve_passing(&mut self, conn: Conn, bytes: usize) -> bool {
        self.links.get_mut(&conn).is_some_and(|link| link.reserve_passing(bytes))
    }

    pub(crate) fn longest_round_trip(&self) -> Duration {
        self.links.values().map(Outflow::round_trip).max().unwrap_or_default()
    }

    pub(crate) fn set_stream(&mut self, conn: Conn, is_stream: bool) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.set_stream(is_stream);
        }
    }

    pub(crate) fn is_stream(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(Outflow::is_stream)
    }

    /// Whether a link has room for the next part of a stream.
    pub(crate) fn can_stream(&self, conn: Conn) -> bool {
        self.is_open(conn) && self.links.get(&conn).is_some_and(Outflow::has_room)
    }

    /// Whether the window of a link has room for this many further bytes. The caller may know of
    /// more `unconfirmed` bytes than the receipts show.
    pub(crate) fn has_room_for(&self, conn: Conn, unconfirmed: u64, bytes: usize) -> bool {
        let Some(link) = self.links.get(&conn) else { return false };
        self.is_open(conn) && link.has_room_for(unconfirmed, bytes)
    }

    /// Whether the neighbour has to choose the messages that it takes, or may be about to request
    /// some.
    pub(crate) fn needs_offers(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.needs_offers(now))
    }

    pub(crate) fn set_intake(&mut self, now: Time, conn: Conn, intake: Intake) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.set_intake(now, intake);
        }
    }

    pub(crate) fn set_limit(&mut self, now: Time, conn: Conn, limit: Option<RateLimit>) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.set_limit(now, limit);
        }
    }

    pub(crate) fn last_transfer(&self) -> Served {
        self.last_transfer
    }

    /// Whether this peer is *choked*: most of its links crawl, so its own connection is the cause.
    pub(super) fn is_choked(&self, now: Time) -> bool {
        2 * self.links.values().filter(|link| link.crawls(now)).count() > self.links.len()
    }

    /// Whether a link has to wait for the end of a transfer. The crawling links of a choked peer
    /// take turns. Otherwise each would carry the same payloads, and this peer's requests would
    /// wait behind them all. Each traffic class has its own turns, because the first answer takes
    /// the turn, and that could always be one of the other class.
    ///
    /// A turn has a time limit, because its link may be dead. A stop has its own order
    /// (`prefer_one_neighbour`).
    pub(crate) fn awaits_turn(&self, now: Time, class: Traffic, conn: Conn) -> bool {
        let crawls = self.links.get(&conn).is_some_and(|link| link.crawls(now));
        if !crawls || self.is_stopping() || !self.is_choked(now) {
            return false;
        }

        // The turn belongs to a crawling link whose offered payloads of this class wait for their
        // receipt.
        self.links.values().any(|link| link.crawls(now) && link.is_transferring(now, class))
    }
}
