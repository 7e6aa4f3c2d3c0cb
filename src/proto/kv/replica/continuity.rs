//! Knows whether this replica's disk has served every run at its address.
//!
//! While this peer holds a lock, a write leaves only once it is on that disk. So no other member
//! then has further writes of a holder at this address, and this peer alone can answer for a lock
//! that it has lost (`peer::order::grants`).
//!
//! The stored name has the last incarnation that has registered with this disk, and the seeds name
//! the last one of this address. If the two differ, the disk may be new or a backup. A further
//! restart would hide that, so the stored name records it.

use super::Replica;
use crate::proto::base::address::Incarnation;
use crate::proto::base::replica_name::{format_name, run_of};

/// The incarnation in the stored name of a disk that may have missed a run. No write has it,
/// because each start takes a new name.
const INTERRUPTED: Incarnation = 0;

/// The incarnations of some runs at this address. A *run* lasts from one start of a peer to its
/// end, and has a replica name of its own, `address@start`.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    present: Incarnation,
    /// The one in the name that was stored on the disk at the start.
    on_disk: Option<Incarnation>,
    /// The latest one before the present run that a seed has named.
    earlier: Option<Incarnation>,
    /// The latest one with which the present run has registered. A rejoin raises it.
    registered: Option<Incarnation>,
    /// Whether the disk has a name of this replica. That shows a later run that it was synced.
    is_name_kept: bool,
    /// Whether another replica has shown writes of this run that this one had not made.
    has_forgotten_writes: bool,
}

impl Runs {
    /// A store that has a name already counts as recovered from a disk with that name.
    pub(super) fn new(stored_name: &str) -> Self {
        Self { is_name_kept: !stored_name.is_empty(), ..Self::default() }
    }

    /// Begins the present run, which has the `fresh_name`.
    pub(super) fn start(&mut self, stored_name: &str, fresh_name: &str) {
        let Some((address, present)) = run_of(fresh_name) else { return };
        let stored = run_of(stored_name).filter(|(stored_address, _)| *stored_address == address);
        self.on_disk = stored.map(|(_, incarnation)| incarnation);
        self.present = present;
    }

    /// Notes an incarnation that a seed has known when this peer registered.
    pub(crate) fn note_earlier(&mut self, earlier: Incarnation) {
        if earlier < self.present {
            self.earlier = self.earlier.max(Some(earlier));
        }
    }

    /// Notes the incarnation with which this run has registered.
    pub(crate) fn note_registration(&mut self, incarnation: Incarnation) {
        self.registered = Some(incarnation);
    }

    /// Lets the disk have the name, now that this replica has the data of the network.
    pub(crate) fn keep_name(&mut self) {
        self.is_name_kept = true;
    }

    /// Notes that another replica has writes of this address that the disk lacks.
    pub(super) fn mark_interrupted(&mut self) {
        self.has_forgotten_writes = true;
    }

    /// Whether this replica has restarted with all writes of the holders at its address.
    pub(crate) fn is_recovered(&self) -> bool {
        self.earlier.is_some() && !self.is_interrupted()
    }

    /// Whether the disk may have missed a run at this address.
    fn is_interrupted(&self) -> bool {
        let was_marked = self.on_disk == Some(INTERRUPTED);
        let seeds_know_other_run = self.earlier.is_some() && self.earlier != self.on_disk;
        was_marked || seeds_know_other_run || self.has_forgotten_writes
    }

    /// The incarnation for the stored name: the last one that has registered with this disk, or the
    /// mark of an interruption.
    fn incarnation_to_store(&self) -> Incarnation {
        if self.is_interrupted() {
            return INTERRUPTED;
        }
        self.registered.or(self.on_disk).unwrap_or(self.present)
    }

    /// The form of this replica's `name` that belongs on the disk. The disk has no name until this
    /// replica has been synced.
    pub(super) fn name_to_store(&self, name: &Replica) -> Option<Replica> {
        if !self.is_name_kept || name.is_empty() {
            return None;
        }
        match run_of(name) {
            Some((address, _)) => Some(format_name(address, self.incarnation_to_store()).into()),
            None => Some(name.clone()),
        }
    }
}
