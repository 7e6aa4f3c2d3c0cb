//! Sends this replica's context to its neighbours. A neighbour compares it with its own, and
//! offers the writes that are missing here (`repairs`).
//!
//! In between, the neighbours announce their new writes to each other (`progress`).

use super::{
    ANNOUNCE_DELAY, Conn, DeferredAction, Downlink, OpenPaths, PeerTurn, Progress, ReplicaTimer,
    Replication, StoreSync, VersionVector,
};
use crate::proto::base::protocol_version::ProtocolVersion;

impl Replication {
    /// Begins a round of comparison with a neighbour.
    pub(crate) fn begin_sync(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.neighbours.record_asked(turn.now, conn);
        self.send_context(turn, conn, true);
    }

    /// Sends a neighbour this replica's context and requests the neighbour's, unless that was done
    /// just now.
    pub(super) fn exchange_contexts(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if !self.neighbours.was_just_asked(turn.now, conn) {
            self.begin_sync(turn, conn);
        }
    }

    /// Sends the context to all neighbours, so that they offer the writes that it lacks. Neighbours
    /// whose offer may be on its way are left out.
    pub(super) fn announce_to_all(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        for &conn in &paths.all {
            if !self.sources.awaits_offer(turn.now, conn) {
                self.send_context(turn, conn, false);
            }
        }
    }

    /// Sends this replica's context to a neighbour, once all writes in that context are on disk.
    /// With `answer`, a neighbour that lacks writes has to reply with its own context.
    pub(crate) fn send_context(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, answer: bool) {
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

    /// Begins the offers to a new neighbour. It gets this replica's context, unless it has it.
    pub(crate) fn offer_to(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        version: ProtocolVersion,
    ) {
        self.feeds.link_up(conn, version);
        if !self.neighbours.was_ever_asked(conn) {
            self.begin_sync(turn, conn);
        }
    }

    /// Sends a new neighbour the heads of a large store.
    pub(crate) fn report_progress_to(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        let context = self.store.context();
        let heads = self.store.cover();
        if heads.len() < context.len() {
            turn.send(conn, Progress::Heads { context: context.clone(), heads: heads.clone() });
        }
    }

    /// Sends a neighbour the anchors, if there are any.
    pub(crate) fn send_anchors(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        let chains = self.store.anchor_chains();
        if !chains.is_empty() {
            turn.send(conn, Progress::Anchors(chains.to_vec()));
        }
    }

    /// Announces the writes since the last announcement.
    pub(super) fn announce_progress(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        let raised = self.announcements.take_raised();
        for conn in paths.all.iter().copied() {
            let message = Progress::Raised(raised.clone());
            self.disk.when_durable(turn, DeferredAction::Show(conn, message.into()));
        }
    }

    /// Handles a neighbour's announcement of the writes that it has applied, which reveals writes
    /// whose push to this replica was lost. Those are requested, at once or after a short wait.
    pub(super) fn on_announced(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &Downlink,
        conn: Conn,
        announced: VersionVector,
    ) {
        if self.store.covers(&announced) {
            return;
        }

        // Unknown writes under this replica's own name mean that its disk is an old copy.
        self.rename_if_behind(turn, &announced);

        let is_check_pending = self.timers.is_set(&ReplicaTimer::Missing(conn));
        self.announcements.note_missing(conn, announced, is_check_pending);
        if is_check_pending {
            return;
        }

        // While pushes arrive, these writes are probably on their way too. And a neighbour that was
        // just asked is not asked again at once.
        if self.sources.is_pushed(turn.now) || self.neighbours.was_just_asked(turn.now, conn) {
            self.timers.set(ReplicaTimer::Missing(conn), turn.now + ANNOUNCE_DELAY);
        } else {
            self.request_missing(turn, downlink, conn);
        }
    }

    /// Sends a neighbour the context if writes that it has announced are still missing.
    pub(super) fn request_missing(
        &mut self,
        turn: &mut PeerTurn<'_>,
        downlink: &Downlink,
        conn: Conn,
    ) {
        let due = self.announcements.take_due(turn.now, &mut self.timers, &self.store, conn);
        if due.is_some_and(|due| !self.store.covers(&due)) {
            self.ask_for_writes(turn, downlink, conn);
        }
    }
}
