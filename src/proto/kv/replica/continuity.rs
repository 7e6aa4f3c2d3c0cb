//! Knows whether this replica's disk has served every run at its address.
//!
//! A write leaves only once it is on that disk. So no other member then has further writes of this
//! address, and this peer alone can answer for a lock that it has lost (`peer::order::grants`).
//!
//! The stored name has the last incarnation that has registered with this disk, and the seeds name
//! the last one of this address. If the two differ, the disk may be new or a backup. A further
//! restart would hide that, so the stored name records it.

use super::{PeerTurn, Replication, StoreChange};
use crate::proto::base::address::Incarnation;
use crate::proto::base::replica_name::{Replica, format_name, run_of};

/// The incarnation in the stored name of a disk that may have missed a run. No write has it,
/// because each start takes a new name.
const INTERRUPTED: Incarnation = 0;

/// The incarnations of some runs at this address.
#[derive(Debug, Default)]
pub(super) struct Runs {
    present: Incarnation,
    /// The one in the name that was stored on the disk at the start.
    on_disk: Option<Incarnation>,
    /// The latest one before the present run that a seed has named.
    earlier: Option<Incarnation>,
    /// The latest one with which the present run has registered. A rejoin raises it.
    registered: Option<Incarnation>,
}

impl Runs {
    pub fn new(stored_name: &str, fresh_name: &str) -> Self {
        let Some((address, present)) = run_of(fresh_name) else { return Self::default() };
        let stored = run_of(stored_name).filter(|(stored_address, _)| *stored_address == address);
        let on_disk = stored.map(|(_, incarnation)| incarnation);
        Self { present, on_disk, ..Self::default() }
    }

    /// Whether the disk may have missed a run at this address.
    fn is_interrupted(&self) -> bool {
        let was_marked = self.on_disk == Some(INTERRUPTED);
        let seeds_know_other_run = self.earlier.is_some() && self.earlier != self.on_disk;
        was_marked || seeds_know_other_run
    }

    /// The incarnation for the stored name: the last one that has registered with this disk, or the
    /// mark of an interruption.
    fn incarnation_to_store(&self) -> Incarnation {
        if self.is_interrupted() {
            return INTERRUPTED;
        }
        self.registered.or(self.on_disk).unwrap_or(self.present)
    }
}

impl Replication {
    /// Notes an incarnation that a seed has known when this peer registered.
    pub(crate) fn note_earlier_incarnation(
        &mut self,
        turn: &mut PeerTurn<'_>,
        earlier: Incarnation,
    ) {
        if earlier < self.runs.present {
            self.update_name(turn, |Self { runs, .. }| {
                runs.earlier = runs.earlier.max(Some(earlier))
            });
        }
    }

    /// Notes the incarnation with which this run has registered.
    pub(crate) fn note_registration(&mut self, turn: &mut PeerTurn<'_>, incarnation: Incarnation) {
        self.update_name(turn, |Self { runs, .. }| runs.registered = Some(incarnation));
    }

    /// Whether this replica has restarted with all writes of its address.
    pub(crate) fn is_recovered(&self) -> bool {
        self.runs.earlier.is_some() && !self.runs.is_interrupted()
    }

    /// Makes a change, and writes the name to the disk if the change has altered the name to be
    /// stored.
    pub(super) fn update_name(&mut self, turn: &mut PeerTurn<'_>, change: impl FnOnce(&mut Self)) {
        let stored = self.name_to_store();
        change(self);
        if let Some(name) = self.name_to_store().filter(|name| stored.as_ref() != Some(name)) {
            self.disk.persist(turn, vec![StoreChange::Named(name)]);
        }
    }

    /// The name that belongs on the disk. The disk has no name until this replica has been synced.
    fn name_to_store(&self) -> Option<Replica> {
        if !self.is_name_kept {
            return None;
        }
        match run_of(self.store.name()) {
            Some((address, run)) if run == self.runs.present => {
                Some(format_name(address, self.runs.incarnation_to_store()).into())
            }
            // After `renaming` the disk may be an old copy. No seed names this incarnation.
            _ => Some(self.store.name().clone()),
        }
    }
}
