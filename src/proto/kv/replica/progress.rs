//! Announces applied writes to the neighbours, so that they can request one whose push was lost.
//!
//! An announcement has only the entries that have changed, so its cost does not depend on the
//! number of writers.

use std::sync::Arc;

use super::{
    ANNOUNCE_DELAY, BTreeMap, Conn, ReplicaTimer, ReplicaTimers, StoreState, Time, VersionVector,
    Write,
};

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
    missing: BTreeMap<Conn, Missing>,
}

impl Announcements {
    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.missing.remove(&conn);
    }

    /// Adds applied writes to the next announcement, and schedules it.
    pub(crate) fn add(&mut self, now: Time, timers: &mut ReplicaTimers, applied: &[Arc<Write>]) {
        for write in applied {
            self.raised.add(&write.dot);
        }
        timers.set_if_unset(ReplicaTimer::Progress, now + ANNOUNCE_DELAY);
    }

    /// Takes the entries that have changed since the last announcement.
    pub(crate) fn take_raised(&mut self) -> VersionVector {
        std::mem::take(&mut self.raised)
    }

    /// Notes writes that a neighbour has `announced`, of which some are missing here. If a check is
    /// pending already, they wait for the one after it, so that they get a full wait.
    pub(crate) fn note_missing(
        &mut self,
        conn: Conn,
        announced: VersionVector,
        is_check_pending: bool,
    ) {
        let missing = self.missing.entry(conn).or_default();
        if !is_check_pending {
            missing.due = announced;
        } else if missing.later.is_sane() {
            // `later` stops growing at the size limit of a context, against a malicious neighbour.
            missing.later.merge(&announced);
        }
    }

    /// Takes the writes that a neighbour has announced, and that should have arrived by now. Sets
    /// the timer for the next check, if later ones are missing.
    pub(crate) fn take_due(
        &mut self,
        now: Time,
        timers: &mut ReplicaTimers,
        store: &StoreState,
        conn: Conn,
    ) -> Option<VersionVector> {
        let missing = self.missing.get_mut(&conn)?;
        let was_due = std::mem::take(&mut missing.due);
        missing.due = std::mem::take(&mut missing.later);
        if !store.covers(&missing.due) {
            timers.set(ReplicaTimer::Missing(conn), now + ANNOUNCE_DELAY);
        }
        Some(was_due)
    }
}
