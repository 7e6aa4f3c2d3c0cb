//! Announces applied writes to the neighbours, so that they can request one whose push was lost.
//!
//! An announcement has only the entries that have changed, so its cost does not depend on the
//! number of writers. A neighbour before protocol version 12 gets the whole context instead.

use std::sync::Arc;

use super::{
    ANNOUNCE_DELAY, Conn, DeferredAction, OpenPaths, PeerTurn, ReplicaTimer, Replication, Time,
    VersionVector, Write, shortage,
};
use crate::proto::base::sorted::SortedMap;
use crate::proto::flow::sources::Sources;
use crate::proto::message::progress::Progress;

/// The writes that one neighbour has announced, and that were missing here.
#[derive(Debug, Default)]
struct Missing {
    /// Those that are requested at the next check, unless they have arrived by then.
    due: VersionVector,
    /// Those that were announced after them, and wait for the check after the next.
    later: VersionVector,
}

#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// The entries that have changed since the last announcement.
    raised: VersionVector,
    /// It has an entry for each neighbour that understands `Progress`.
    missing: SortedMap<Conn, Missing>,
}

impl Announcements {
    pub fn link_down(&mut self, conn: Conn) {
        self.missing.remove(&conn);
    }
}

impl Replication {
    /// Notes that a neighbour understands `Progress`, and sends it the heads of a large store.
    pub(crate) fn report_progress_to(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.announcements.missing.insert(conn, Missing::default());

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

    /// Adds applied writes to the next announcement, and schedules it.
    pub(super) fn announce_soon(&mut self, now: Time, applied: &[Arc<Write>]) {
        for write in applied {
            self.announcements.raised.add(&write.dot);
        }
        self.timers.set_if_unset(ReplicaTimer::Progress, now + ANNOUNCE_DELAY);
    }

    /// Announces the writes since the last announcement. A neighbour that does not understand
    /// `Progress` gets the whole context.
    pub(super) fn announce_progress(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        let raised = std::mem::take(&mut self.announcements.raised);
        for conn in paths.all.iter().copied() {
            if self.announcements.missing.contains_key(&conn) {
                let message = Progress::Raised(raised.clone());
                self.disk.when_durable(turn, DeferredAction::Show(conn, message.into()));
            } else {
                self.send_context(turn, conn, false);
            }
        }
    }

    /// Handles a neighbour's report about its store, or its request for the size of this one.
    pub(super) fn on_progress(
        &mut self,
        turn: &mut PeerTurn<'_>,
        sources: &mut Sources,
        conn: Conn,
        message: Progress,
    ) {
        match message {
            Progress::Heads { context, heads } => self.store.learn_heads(context, heads),
            Progress::Anchors(chains) => {
                self.store.learn_anchors(chains);
                self.schedule_anchor(turn.now);
            }
            Progress::Size { bytes, writes } => self.on_store_size(turn, conn, bytes, writes),
            Progress::AskSize => shortage::send_size(turn, &self.store, conn),
            Progress::Raised(raised) => self.on_announced(turn, sources, conn, raised),
        }
    }

    /// Handles a neighbour's announcement of the writes that it has applied, which reveals writes
    /// whose push to this replica was lost. Those are requested, at once or after a short wait.
    fn on_announced(
        &mut self,
        turn: &mut PeerTurn<'_>,
        sources: &mut Sources,
        conn: Conn,
        announced: VersionVector,
    ) {
        if self.store.covers(&announced) {
            return;
        }

        // Unknown writes under this replica's own name mean that its disk is an old copy.
        self.rename_if_behind(turn, &announced);

        // The timer requests the writes in `due` that are still missing then. If it is running
        // already, these writes go to `later`, so that they get a full wait in its next round.
        let missing = self.announcements.missing.entry(conn).or_default();
        if self.timers.is_set(&ReplicaTimer::Missing(conn)) {
            // `later` stops growing at the size limit of a context, against a malicious neighbour.
            if missing.later.is_sane() {
                missing.later.merge(&announced);
            }
            return;
        }
        missing.due = announced;

        // While pushes arrive, these writes are probably on their way too. And a neighbour that was
        // just asked is not asked again at once.
        if sources.is_pushed(turn.now) || self.neighbours.was_just_asked(turn.now, conn) {
            self.timers.set(ReplicaTimer::Missing(conn), turn.now + ANNOUNCE_DELAY);
        } else {
            self.request_missing(turn, sources, conn);
        }
    }

    /// Sends a neighbour the context if writes that it has announced are still missing.
    pub(super) fn request_missing(
        &mut self,
        turn: &mut PeerTurn<'_>,
        sources: &mut Sources,
        conn: Conn,
    ) {
        let Some(missing) = self.announcements.missing.get_mut(&conn) else { return };

        // The writes that were announced later are due at the next check.
        let was_due = std::mem::take(&mut missing.due);
        missing.due = std::mem::take(&mut missing.later);
        if !self.store.covers(&missing.due) {
            self.timers.set(ReplicaTimer::Missing(conn), turn.now + ANNOUNCE_DELAY);
        }

        if !self.store.covers(&was_due) {
            self.ask_for_writes(turn, sources, conn);
        }
    }
}
