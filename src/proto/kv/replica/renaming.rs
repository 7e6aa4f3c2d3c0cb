//! A replica takes a new name after a sleep, and if others have seen writes under its name that it
//! has not made. Each change of the name or of its runs (`continuity`) goes to the disk.

use super::continuity::Runs;
use super::pasts::last_own_runs;
use super::{PeerTurn, Replica, Replication, Severity, StoreChange, VersionVector, Write};
use crate::proto::base::replica_name::{format_name, run_of};

/// Maximum number of new names that a replica takes in a minute. Among honest replicas one is
/// enough, because no other replica has seen writes under a new name yet. But a malicious peer
/// could fake writes under each new name, and make the replica take, persist and log names without
/// end.
const MAX_RENAMES_PER_MINUTE: u32 = 4;

impl Replication {
    /// Renames this replica if other replicas have seen more of its writes than it has itself. Then
    /// its disk is an old copy, and its next write would have a dot that was used before.
    pub(super) fn rename_if_behind(&mut self, turn: &mut PeerTurn<'_>, theirs: &VersionVector) {
        self.rename_if_known(turn, |name| theirs.get(name));
    }

    /// Renames this replica if another one knows of writes that it has not made. `known` gives the
    /// count that the other replica has for a name.
    fn rename_if_known(&mut self, turn: &mut PeerTurn<'_>, known: impl Fn(&str) -> u64) {
        let mine = self.store.name().clone();
        if !mine.is_empty() && known(&mine) > self.store.count(&mine) {
            self.leave_name(turn, &mine, known(&mine), &VersionVector::new());
        }
    }

    /// Takes a new name, because another replica has `number` writes under the name `was`, and this
    /// one has not made them all. `theirs` are writes of that replica. Returns the new name, or
    /// None beyond the limit of renames.
    pub(super) fn leave_name(
        &mut self,
        turn: &mut PeerTurn<'_>,
        was: &str,
        number: u64,
        theirs: &VersionVector,
    ) -> Option<Replica> {
        if !self.renames.allows(turn.now, MAX_RENAMES_PER_MINUTE) {
            return None;
        }

        let name = unused_name(turn, self.store.name(), theirs)?;
        let keys = vec![("was", was.to_owned()), ("number", number.to_string())];
        turn.note(Severity::Warn, "replica renamed", keys);
        self.update_runs(turn, Runs::mark_interrupted);
        self.rename(turn, name.clone());
        Some(name)
    }

    /// Takes a new name after this process has not run for a while. It may have been put back to a
    /// snapshot, and would then use dots again. A name without writes costs nothing.
    pub(crate) fn rename_after_sleep(&mut self, turn: &mut PeerTurn<'_>) {
        if let Some(name) = unused_name(turn, self.store.name(), self.store.context()) {
            self.rename(turn, name);
        }
    }

    /// Renames this replica if a received write shows that others have seen more of its writes.
    /// Either the write has a dot of this replica, or it is a seal that ends this replica's name.
    pub(super) fn rename_if_ended(&mut self, turn: &mut PeerTurn<'_>, write: &Write) {
        let ended = if write.is_seal() { &write.replaces[..] } else { &[] };
        let highest_count = |name: &str| {
            let named = ended.iter().chain([&write.dot]).filter(|dot| *dot.replica == *name);
            named.map(|dot| dot.count).max().unwrap_or(0)
        };
        self.rename_if_known(turn, highest_count);
    }

    /// Continues under another name. The last writes under the earlier names stay in this peer's
    /// own past.
    pub(super) fn rename(&mut self, turn: &mut PeerTurn<'_>, name: Replica) {
        if name != *self.store.name() {
            self.earlier_runs = last_own_runs(&self.store, &name);
        }

        let stored = self.runs.name_to_store(self.store.name());
        self.store.rename(name);
        self.persist_name(turn, stored);
    }

    /// Records a fact about the runs at this address. The name on the disk follows it.
    pub(crate) fn update_runs(&mut self, turn: &mut PeerTurn<'_>, change: impl FnOnce(&mut Runs)) {
        let stored = self.runs.name_to_store(self.store.name());
        change(&mut self.runs);
        self.persist_name(turn, stored);
    }

    /// Writes the name to the disk if it differs from the `stored` one.
    fn persist_name(&mut self, turn: &mut PeerTurn<'_>, stored: Option<Replica>) {
        let name = self.runs.name_to_store(self.store.name());
        if let Some(name) = name.filter(|name| stored.as_ref() != Some(name)) {
            self.disk.persist(turn, vec![StoreChange::Named(name)]);
        }
    }
}

/// A later name at the address of the `present` one, with the time as its incarnation. A process
/// that was put back may have read that time before, so the names in `known` are skipped. None if
/// `present` has no address.
fn unused_name(turn: &PeerTurn<'_>, present: &Replica, known: &VersionVector) -> Option<Replica> {
    let (address, time) = run_of(present)?;
    let earliest = turn.wall().millis().max(time + 1);
    let mut names = (earliest..).map(|time| format_name(address, time));
    names.find(|name| known.get(name) == 0).map(Replica::from)
}
