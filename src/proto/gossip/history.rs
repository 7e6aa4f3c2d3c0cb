//! Limits how long a peer keeps messages, and how far back it fetches them (`PeerConfig::history`).
//!
//! Each link has the shorter history of its two peers. Comparisons over it cover only the messages
//! of that time, so they match although one side keeps more. To the other side, older messages are
//! like those for which the list had no room: it is told of them, and reports those that it should
//! have got. Messages that are published while the link is up are passed on whatever their age is.

use std::time::Duration;

use super::MAX_AGE;
use super::link::Link;
use super::list::HeldMessage;
use super::missed::MAX_UNKNOWN_ORIGINS;
use super::plumtree::Plumtree;
use super::room::FIRST_COMPARISON;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::custody::Custody;
use crate::proto::message::signal::Signal;

/// Time beyond the history for which a message is held, so that it can be delivered, read and
/// requested.
const KEPT_LONGER: Duration = Duration::from_secs(30);

impl Plumtree {
    /// Sends the history over a new link, unless it has the full length.
    pub(crate) fn send_history(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if self.history < MAX_AGE {
            turn.send(conn, Custody::History(self.history));
        }
    }

    /// Handles the history of the other side of a link.
    pub(crate) fn on_history(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, history: Duration) {
        // Only the first one counts, because each costs a walk through the list.
        let is_news = |link: &&mut Link| link.history == self.history && history < self.history;
        if let Some(link) = self.links.get_mut(&conn).filter(is_news) {
            link.history = history;
            self.send_evicted(turn, conn);
        }
    }

    /// The neighbour with the longest history, if that is longer than the one of this link.
    pub(crate) fn link_with_longer_history(&self, conn: Conn) -> Option<Conn> {
        let history = self.links.get(&conn)?.history;
        let longer = self.links.iter().filter(|(_, link)| !link.guest && link.history > history);
        longer.max_by_key(|(_, link)| link.history).map(|(conn, _)| *conn)
    }

    /// Tells a new neighbour which messages it cannot get from this peer.
    pub(crate) fn send_evicted(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        let Some(link) = self.links.get(&conn).filter(|link| !link.guest) else { return };
        // Messages that leave the history before the first comparison are not sent.
        let from = (link.history < MAX_AGE)
            .then(|| turn.now.saturating_sub(link.history) + FIRST_COMPARISON);
        for evicted in self.list.evicted(turn.now, from).take(MAX_UNKNOWN_ORIGINS) {
            turn.send(conn, Signal::Evicted(evicted));
        }
    }

    /// Drops the messages from before the history, unless a neighbour or a subscriber waits for
    /// them. An own message stays until another member has it, so that a stop can pass it on or
    /// warn.
    pub(super) fn trim_history(&mut self, turn: &PeerTurn<'_>) {
        if self.history >= MAX_AGE {
            return;
        }
        // Streams may still read the messages that were delivered since the last time.
        let lately = std::mem::replace(&mut self.undelivered_at_trim, self.undelivered.clone());
        let before = turn.now.saturating_sub(self.history + KEPT_LONGER);
        let old = self.list.iter().take_while(|(_, message)| message.received() < before);
        let present = self.links.keys().filter_map(|conn| self.evidence(*conn)).collect::<Vec<_>>();
        let is_free = |(position, message): &(u64, HeldMessage<'_>)| {
            let mut holders = present.iter().chain(&self.custody.former);
            let is_elsewhere = message.origin.tag != self.author.tag()
                || holders.any(|holder| holder.shows(*position, message.received()));
            let mut lines = [&lately, &self.undelivered]
                .into_iter()
                .filter_map(|all| all.get(&message.origin.tag));
            is_elsewhere
                && lines.all(|line| message.number() < line.first)
                && !self.links.values().any(|link| link.owes(*position))
        };
        for position in old.filter(is_free).map(|(position, _)| position).collect::<Vec<_>>() {
            self.list.evict_at(position);
        }
    }
}
