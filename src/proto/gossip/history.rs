//! Limits how long a peer keeps messages, and how far back it fetches them (`PeerConfig::history`).
//!
//! Each link has the shorter history of its two peers. Comparisons over it cover only the messages
//! of that time, so they match although one side keeps more. To the other side, older messages are
//! like those for which the list had no room: it gets a notice of them, and reports those that it
//! should have got. Messages that are published while the link is up are passed on whatever their
//! age is.

use std::time::Duration;

use super::MAX_AGE;
use super::custody::Evidence;
use super::link::Links;
use super::list::{HeldMessage, MessageList};
use super::missed::MAX_UNKNOWN_ORIGINS;
use super::plumtree::Plumtree;
use super::room::FIRST_COMPARISON;
use crate::proto::base::time::Time;
use crate::proto::flow::Flow;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::Tag;
use crate::proto::message::custody::Custody;
use crate::proto::message::signal::Signal;

/// Time beyond the history for which a message is held, so that it can be delivered, read and
/// requested.
const KEPT_LONGER: Duration = Duration::from_secs(30);

impl Links {
    /// Sends the history over a new link, unless it has the full length.
    pub(crate) fn send_history(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if self.history < MAX_AGE {
            turn.send(conn, Custody::History(self.history));
        }
    }

    /// The neighbour with the longest history, if that is longer than the one of this link.
    pub(crate) fn with_longer_history(&self, conn: Conn) -> Option<Conn> {
        let history = self.get(conn)?.history;
        let longer = self.neighbours().filter(|link| link.history > history);
        longer.max_by_key(|link| link.history).map(|link| link.conn)
    }

    /// Sends a new neighbour notices of the messages that it cannot get from this peer.
    pub(crate) fn send_evicted(&self, turn: &mut PeerTurn<'_>, list: &MessageList, conn: Conn) {
        let Some(link) = self.get(conn).filter(|link| !link.guest) else { return };
        // Messages that leave the history before the first comparison are not sent.
        let from = (link.history < MAX_AGE)
            .then(|| turn.now.saturating_sub(link.history) + FIRST_COMPARISON);
        let is_withheld = |message: &HeldMessage<'_>| {
            from.is_some_and(|from| message.published_by_age() < from) || !link.can_get(message)
        };
        for evicted in list.evicted(turn.now, &is_withheld).take(MAX_UNKNOWN_ORIGINS) {
            turn.send(conn, Signal::Evicted(evicted));
        }
    }

    /// Sends a notice of an origin's batches to the neighbours that cannot get them. The publisher
    /// did not know of those neighbours yet.
    pub(super) fn report_batches(&self, turn: &mut PeerTurn<'_>, list: &MessageList, tag: &Tag) {
        let Some(origin) = list.by_tag(tag) else { return };
        for link in self.neighbours().filter(|link| !link.takes_batches) {
            if let Some(evicted) = list.evicted_of(turn.now, origin, &|held| !link.can_get(held)) {
                turn.send(link.conn, Signal::Evicted(evicted));
            }
        }
    }
}

impl Plumtree {
    /// Handles the history of the other side of a link.
    pub(crate) fn on_history(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, history: Duration) {
        let own = self.links.history;
        let Some(link) = self.links.get_mut(conn) else { return };

        // Only the first shorter one counts, because each costs a walk through the list.
        if link.history == own && history < own {
            link.history = history;
            self.links.send_evicted(turn, &self.list, conn);
        }
    }

    /// Drops the messages that are older than `history`, the time for which this peer is set to
    /// keep them, unless they are still needed. It runs regularly. With the full history it has
    /// nothing to do, because the list drops messages at `MAX_AGE` itself.
    pub(super) fn trim_history(&mut self, turn: &PeerTurn<'_>, flow: &Flow) {
        if self.links.history >= MAX_AGE {
            return;
        }

        let neighbours: Vec<Evidence> =
            self.links.iter().filter_map(|link| self.links.evidence(flow, link.conn)).collect();

        let before = turn.now.saturating_sub(self.links.history + KEPT_LONGER);
        let old = self.list.iter().take_while(|(_, message)| message.received() < before);
        let unneeded = old
            .filter(|(position, message)| !self.is_still_needed(*position, message, &neighbours));
        for position in unneeded.map(|(position, _)| position).collect::<Vec<_>>() {
            self.list.evict_at(position);
        }
    }

    /// Whether a message has to stay although it is older than the time for which this peer keeps
    /// messages. `neighbours` shows what the present neighbours hold.
    fn is_still_needed(
        &self,
        position: u64,
        message: &HeldMessage<'_>,
        neighbours: &[Evidence],
    ) -> bool {
        // An own message stays until a present or former neighbour is known to have it. Otherwise
        // this peer could neither pass it on when it stops, nor warn of its loss.
        let tag = message.origin.tag;
        let mut holders = self.custody.holders(neighbours);
        if tag == self.author.tag()
            && !holders.any(|holder| holder.shows(position, message.received()))
        {
            return true;
        }

        // Any message stays while it waits for its delivery, or a neighbour waits for it.
        let waiting = self.deliveries.undelivered.get(&tag);
        waiting.is_some_and(|waiting| message.number() >= waiting.first)
            || self.links.iter().any(|link| link.owes(position))
    }

    /// The lowest number of an origin that a neighbour has to expect. If the link is older than
    /// message 1, that is 1 although a flood may have dropped it here: the neighbour may be
    /// fetching it elsewhere. Otherwise it is the lowest one that a comparison brings.
    pub(crate) fn start_for(&self, now: Time, conn: Conn, tag: &Tag) -> Option<u64> {
        let link = self.links.get(conn);
        if link.is_some_and(|link| !link.takes_batches)
            && let Some(origin) = self.list.origin_of(tag).filter(|origin| origin.batched_below > 0)
        {
            return Some(origin.batched_below);
        }
        if let Some(link) = link
            && !link.guest
            && let Some(began) = self.list.origin_of(tag).and_then(|origin| origin.began)
            && link.since <= began
        {
            return Some(1);
        }

        let history = link.map_or(self.links.history, |link| link.history);
        self.list.lowest_after(tag, now.saturating_sub(history))
    }
}
