//! Announces applied writes to the neighbours, so that they can request one whose push was lost.
//!
//! An announcement has only the entries that have changed, so its cost does not depend on the number of writers.
//! A neighbour before protocol version 12 gets the whole context instead.

use std::sync::Arc;

use super::{
    ANNOUNCE_DELAY, Conn, OpenPaths, PeerTurn, ReplicaTimer, Replication, Time, VersionVector,
    Write,
};
use crate::proto::base::sorted::SortedMap;
use crate::proto::message::progress::Progress;

#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// The entries that have changed since the last announcement.
    raised: VersionVector,
    /// The neighbours that understand `Progress`, each with the writes that it has announced and that are
    /// missing here: those that are requested at the next check, and the later ones.
    missing: SortedMap<Conn, (VersionVector, VersionVector)>,
}

impl Announcements {
    pub fn link_down(&mut self, conn: Conn) {
        self.missing.remove(&conn);
    }
}

impl Replication {
    /// Notes that a neighbour understands `Progress`, and sends it the heads of a large store.
    pub(crate) fn report_progress_to(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.announcements.missing.insert(conn, Default::default());
        let (context, heads) = (self.store.context(), self.store.cover());
        if heads.len() < context.len() {
            turn.send(conn, Progress::Heads { context: context.clone(), heads: heads.clone() });
        }
    }

    /// Sends a neighbour the anchors, if there are any.
    pub(crate) fn send_anchors(&self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if let chains @ [_, ..] = self.store.anchor_chains() {
            turn.send(conn, Progress::Anchors(chains.to_vec()));
        }
    }

    pub(super) fn announce_soon(&mut self, now: Time, applied: &[Arc<Write>]) {
        applied.iter().for_each(|write| self.announcements.raised.add(&write.dot));
        self.timers.set_if_unset(ReplicaTimer::Progress, now + ANNOUNCE_DELAY);
    }

    pub(super) fn announce_progress(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        let raised = std::mem::take(&mut self.announcements.raised);
        for conn in paths.all.iter().copied() {
            if self.announcements.missing.contains_key(&conn) {
                self.send_when_durable(turn, conn, Progress::Raised(raised.clone()).into());
            } else {
                self.send_context(turn, conn, false);
            }
        }
    }

    pub(super) fn on_progress(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, message: Progress) {
        match message {
            Progress::Heads { context, heads } => self.store.learn_heads(context, heads),
            Progress::Anchors(chains) => {
                self.store.learn_anchors(chains);
                self.schedule_anchor(turn.now);
            }
            Progress::Size { bytes, writes } => self.on_store_size(turn, conn, bytes, writes),
            Progress::AskSize => self.send_size(turn, conn),
            Progress::Raised(raised) if self.store.covers(&raised) => {}
            Progress::Raised(raised) => {
                self.rename_if_behind(turn, &raised);
                let (due, later) = self.announcements.missing.entry(conn).or_default();
                if self.timers.is_set(&ReplicaTimer::Missing(conn)) {
                    // Only a liar names more than a context can hold.
                    if later.is_sane() {
                        later.merge(&raised);
                    }
                    return;
                }
                *due = raised;
                // While pushes arrive, these writes are probably on their way too.
                let waits = self.sources.is_pushed(turn.now)
                    || self.neighbours.was_just_asked(turn.now, conn);
                match waits {
                    true => self.timers.set(ReplicaTimer::Missing(conn), turn.now + ANNOUNCE_DELAY),
                    false => self.request_missing(turn, conn),
                }
            }
        }
    }

    /// Sends a neighbour the context if writes that it has announced are still missing.
    pub(super) fn request_missing(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        let Some((due, later)) = self.announcements.missing.get_mut(&conn) else { return };
        let was_due = std::mem::replace(due, std::mem::take(later));
        if !self.store.covers(due) {
            self.timers.set(ReplicaTimer::Missing(conn), turn.now + ANNOUNCE_DELAY);
        }
        if !self.store.covers(&was_due) {
            self.ask_for_writes(turn, conn);
        }
    }
}
