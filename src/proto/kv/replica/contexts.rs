//! Sends this replica's context to its neighbours. A neighbour compares it with its own, and sends
//! or offers the writes that are missing here (`repairs`).

use super::{Conn, OpenPaths, PeerTurn, Replication, StoreSync};
use crate::proto::flow::sources::Sources;

impl Replication {
    /// Begins a round of comparison with a neighbour.
    pub(crate) fn begin_sync(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.neighbours.record_asked(turn.now, conn);
        self.send_context(turn, conn, true);
    }

    /// Sends a neighbour this replica's context and requests the neighbour's, unless that was done
    /// just now.
    pub(super) fn exchange_contexts(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if self.neighbours.was_just_asked(turn.now, conn) {
            return;
        }
        self.neighbours.record_asked(turn.now, conn);
        self.send_context(turn, conn, true);
    }

    /// Sends a neighbour this replica's context.
    pub(crate) fn announce_to(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.send_context(turn, conn, false);
    }

    /// Sends the context to all neighbours, so that they offer the writes that it lacks. Neighbours
    /// whose offer may be on its way are left out.
    pub(super) fn announce_to_all(
        &mut self,
        turn: &mut PeerTurn<'_>,
        sources: &Sources,
        paths: &OpenPaths,
    ) {
        for &conn in &paths.all {
            if !sources.awaits_offer(turn.now, conn) {
                self.send_context(turn, conn, false);
            }
        }
    }

    /// Sends this replica's context to a neighbour, once all writes in that context are on disk.
    /// With `answer`, a neighbour that lacks writes has to reply with its own context.
    pub(super) fn send_context(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, answer: bool) {
        // A peer that holds no replica has no name.
        if self.store.name().is_empty() {
            return;
        }

        // The context lacks the writes in the backlog, so the neighbour would send them again. It
        // is sent later instead.
        if !self.backlog.is_empty() {
            return self.timers.invite_offers(turn.now);
        }

        self.neighbours.record_context_sent(turn.now, conn);
        let context = self.store.context_with_own();
        let message = StoreSync::Context { context, answer };
        self.disk.send_when_durable(turn, conn, message);
    }

    /// Notes that a neighbour understands offers. It gets this replica's context, unless it has it.
    pub(crate) fn offer_to(&mut self, turn: &mut PeerTurn<'_>, sources: &mut Sources, conn: Conn) {
        self.feeds.link_up(conn);
        sources.link_up(conn);
        if !self.neighbours.was_ever_asked(conn) {
            self.begin_sync(turn, conn);
        }
    }
}
