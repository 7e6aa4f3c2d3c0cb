//! Knows whether this replica's disk has served every run at its address.
//!
//! A write leaves only once it is on that disk. So no other member then has further writes of this address, and this
//! peer alone can answer for a lock that it has lost (`peer::order::grants`).
//!
//! The stored name has the incarnation of the disk's last run, and the seeds name the last one that has registered. If
//! the two differ, the disk may be new or a backup. A further restart would hide that, so the stored name records it.

use super::{PeerTurn, Replication, StoreChange};
use crate::proto::base::address::Incarnation;
use crate::proto::base::replica_name::{format_name, run_of};

/// The incarnation in the stored name of a disk that may have missed a run. No write has it, because each start takes a
/// new name.
const INTERRUPTED: Incarnation = 0;

/// The incarnations of some runs at this address.
#[derive(Debug, Default)]
pub(super) struct Runs {
    present: Incarnation,
    on_disk: Option<Incarnation>,
    /// The latest one before the present run that a seed has named.
    registered: Option<Incarnation>,
}

impl Runs {
    pub fn new(stored_name: &str, fresh_name: &str) -> Self {
        let Some((address, present)) = run_of(fresh_name) else { return Self::default() };
        let on_disk = run_of(stored_name).filter(|(at, _)| *at == address).map(|(_, run)| run);
        Self { present, on_disk, registered: None }
    }

    fn is_interrupted(&self) -> bool {
        self.on_disk == Some(INTERRUPTED)
            || self.registered.is_some() && self.registered != self.on_disk
    }
}

impl Replication {
    /// Notes an incarnation that a seed has known when this peer registered.
    pub(crate) fn note_earlier_incarnation(
        &mut self,
        turn: &mut PeerTurn<'_>,
        earlier: Incarnation,
    ) {
        let was_interrupted = self.runs.is_interrupted();
        if earlier < self.runs.present {
            self.runs.registered = self.runs.registered.max(Some(earlier));
        }
        if self.runs.is_interrupted() != was_interrupted {
            self.persist_name(turn);
        }
    }

    /// Whether this replica has restarted with all writes of its address.
    pub(crate) fn is_recovered(&self) -> bool {
        self.runs.registered.is_some() && !self.runs.is_interrupted()
    }

    /// Writes the name to the disk, once this replica has been synced.
    pub(super) fn persist_name(&mut self, turn: &mut PeerTurn<'_>) {
        if self.is_name_kept {
            let name = match run_of(self.store.name()) {
                Some((address, _)) if self.runs.is_interrupted() => {
                    format_name(address, INTERRUPTED).into()
                }
                _ => self.store.name().clone(),
            };
            self.durability.persist(turn, vec![StoreChange::Named(name)]);
        }
    }
}
