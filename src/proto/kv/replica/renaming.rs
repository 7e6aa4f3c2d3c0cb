//! A replica takes a new name if others have seen more of its writes than it has, or have sealed
//! its name.

use super::{PeerTurn, Replication, Severity, VersionVector, Write};
use crate::proto::base::replica_name::Replica;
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
        let mine = self.store.name().clone();
        let sealer = seal::seal_name(&mine);
        self.rename_if_known(turn, theirs.get(&mine), theirs.get(&sealer));
    }

    /// Renames this replica if `known` exceeds its own write count, or `seals` its own seal count.
    pub(super) fn rename_if_known(&mut self, turn: &mut PeerTurn<'_>, known: u64, seals: u64) {
        let mine = self.store.name().clone();
        let sealer = seal::seal_name(&mine);
        let is_behind = known > self.store.count(&mine) || seals > self.store.count(&sealer);
        if mine.is_empty() || !is_behind {
            return;
        }
        if !self.limits.names.allows(turn.now, MAX_RENAMES_PER_MINUTE) {
            return;
        }

        // The new name has the same address, and the present time as its incarnation.
        let address = mine.rsplit_once('@').map_or(&*mine, |(address, _)| address);
        let name: Replica = format!("{address}@{}", turn.now.millis()).into();
        let keys = vec![("was", mine.to_string()), ("number", known.to_string())];
        turn.note(Severity::Warn, "replica renamed", keys);
        self.rename(turn, name);
    }

    /// Whether `theirs` credits this replica with more writes or seals than it has made.
    pub(super) fn names_unmade_writes(&self, theirs: &VersionVector) -> bool {
        let mine = self.store.name();
        let names = [mine.clone(), seal::seal_name(mine)];
        names.iter().any(|name| theirs.get(name) > self.store.count(name))
    }

    /// Renames this replica if a received write shows that others have seen more of its writes.
    /// Either the write has a dot of this replica, or it is a seal that ends this replica's name.
    pub(super) fn rename_if_ended(&mut self, turn: &mut PeerTurn<'_>, write: &Write) {
        let ended = if write.is_seal() { &write.replaces[..] } else { &[] };
        let highest_count = |name: &str| {
            let named = ended.iter().chain([&write.dot]).filter(|dot| *dot.replica == *name);
            named.map(|dot| dot.count).max().unwrap_or(0)
        };

        let mine = self.store.name();
        let known = highest_count(mine);
        let seals = highest_count(&seal::seal_name(mine));
        self.rename_if_known(turn, known, seals);
    }

    /// Continues under another name. The last writes under the earlier names stay in this peer's
    /// own past.
    pub(super) fn rename(&mut self, turn: &mut PeerTurn<'_>, name: Replica) {
        if name != *self.store.name() {
            self.earlier_runs = self.last_own_runs(&name);
        }
        self.update_name(turn, |replica| replica.store.rename(name));
    }
}
