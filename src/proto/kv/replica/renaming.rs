//! A replica takes a new name if others have seen more of its writes than it has, or have sealed
//! its name. Each change of the name or of its runs (`continuity`) goes to the disk.

use super::continuity::Runs;
use super::pasts::last_own_runs;
use super::{
    PeerTurn, Replica, Replication, Severity, StoreChange, StoreState, VersionVector, Write,
};
use crate::proto::kv::seal;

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
        if mine.is_empty() || !names_unmade_writes(&self.store, &known) {
            return;
        }
        if !self.renames.allows(turn.now, MAX_RENAMES_PER_MINUTE) {
            return;
        }

        // The new name has the same address, and the present time as its incarnation.
        let address = mine.rsplit_once('@').map_or(&*mine, |(address, _)| address);
        let name: Replica = format!("{address}@{}", turn.now.millis()).into();
        let keys = vec![("was", mine.to_string()), ("number", known(&mine).to_string())];
        turn.note(Severity::Warn, "replica renamed", keys);
        self.rename(turn, name);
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

/// Whether the counts that are `known` for its names credit this replica with more writes or seals
/// than it has made.
pub(super) fn names_unmade_writes(store: &StoreState, known: impl Fn(&str) -> u64) -> bool {
    let mine = store.name();
    let names = [mine.clone(), seal::seal_name(mine)];
    names.iter().any(|name| known(name) > store.count(name))
}
