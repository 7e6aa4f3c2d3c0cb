//! Recovers from a *revert*: this process was put back to an earlier state, as by the snapshot of a
//! virtual machine (docs/design/store.md).
//!
//! It has forgotten the writes that it made after that state, and gives their dots to new writes.
//! Its links are dead, so the new writes cannot leave. The first messages of a new link reveal the
//! revert: the neighbour has more writes of this replica than it has made, or other ones. The
//! replica then continues under a new name, and moves the new writes to that name.

use super::{
    BTreeMap, Dot, PeerTurn, Replica, Replication, Seen, StoreChange, VersionVector, versions_of,
};
use crate::proto::base::replica_name::{address_prefix, is_anchor_name, is_usual};
use crate::proto::kv::recap::Checksums;
use crate::proto::kv::renumbering::Renumbering;
use crate::proto::message::custody::Checksum;

#[derive(Debug, Default)]
pub(super) struct Reverts {
    /// The writes of this address that neighbours have reported. They keep their dots.
    copied: VersionVector,
    /// The last renumbering, because clients may have metadata from before it.
    last: Option<PastRenumbering>,
}

#[derive(Debug)]
struct PastRenumbering {
    renumbering: Renumbering,
    /// Number of the writes that the neighbour had under the old name.
    at_neighbour: u64,
}

/// The place at which this replica's writes under one name part from those that a neighbour has.
struct Parting {
    /// The last write that both are known to have. Its count is 0 if there is none.
    last_shared: Dot,
    /// Number of the writes that the neighbour has under that name.
    at_neighbour: u64,
}

impl Replication {
    /// Compares this replica's own writes with a new neighbour's `recap` of them. Returns the
    /// renumbering if that has revealed writes with used dots.
    pub(crate) fn check_recap(
        &mut self,
        turn: &mut PeerTurn<'_>,
        recap: &[(Dot, Checksum)],
    ) -> Option<Renumbering> {
        let mut by_name: BTreeMap<Replica, Checksums> = BTreeMap::new();
        let mut theirs = VersionVector::new();
        for (dot, checksum) in recap.iter().filter(|(dot, _)| self.is_own_name(&dot.replica)) {
            by_name.entry(dot.replica.clone()).or_default().insert(dot.count, *checksum);
            theirs.add(dot);
        }

        let parting = by_name.iter().find_map(|(name, checksums)| self.parting(name, checksums));
        match parting {
            Some(parting) => self.recover(turn, parting, &theirs),
            None => self.check_report(turn, &theirs),
        }
    }

    /// Notes the writes that a neighbour reports. It has to come before these count as copies.
    /// Returns the renumbering if the report has revealed writes with used dots.
    pub(crate) fn check_report(
        &mut self,
        turn: &mut PeerTurn<'_>,
        theirs: &VersionVector,
    ) -> Option<Renumbering> {
        let name = self.store.name().clone();
        let at_neighbour = theirs.get(&name);
        if at_neighbour > self.store.count(&name) && is_usual(&name) {
            let last_shared = Dot { count: self.last_copied(&name), replica: name };
            return self.recover(turn, Parting { last_shared, at_neighbour }, theirs);
        }

        for (name, count) in theirs.iter() {
            // Only a name with writes here gets an entry, so a neighbour cannot fill the vector.
            if self.is_own_name(name) {
                self.reverts.copied.raise(name, count.min(self.store.count(name)));
            }
        }
        None
    }

    /// Whether this peer has written for clients under this name, in any run at its address.
    fn is_own_name(&self, name: &str) -> bool {
        let prefix = address_prefix(self.store.name());
        prefix.is_some_and(|prefix| name.starts_with(prefix))
            && is_usual(name)
            && !is_anchor_name(name)
    }

    /// The last write under an own name that another replica is known to have.
    fn last_copied(&self, name: &str) -> u64 {
        let prefix = address_prefix(name).unwrap_or(name);
        self.reverts.copied.get(name).max(self.store.last_known_to_others(name, prefix))
    }

    /// Finds where the writes under an own name part from those of a neighbour, whose last ones
    /// have the checksums `theirs`. None if nothing shows that they do.
    fn parting(&self, name: &Replica, theirs: &Checksums) -> Option<Parting> {
        // If neighbours differ from each other, each new link would renumber the same writes again.
        if self.reverts.last.as_ref().is_some_and(|last| last.renumbering.from == *name) {
            return None;
        }

        // A write that another replica has keeps its dot in any case. An audit repairs that one.
        let at_neighbour = *theirs.keys().next_back()?;
        let copied = self.reverts.copied.get(name);
        let uncopied = theirs.iter().filter(|(count, _)| **count > copied);
        let theirs: Checksums = uncopied.map(|(count, checksum)| (*count, *checksum)).collect();
        let first_listed = *theirs.keys().next()?;
        let ours = self.store.checksums_like(name, &theirs);

        let mut last_equal = 0;
        let mut differs = false;
        for (count, checksum) in &theirs {
            match ours.get(count) {
                Some(own) if own == checksum => last_equal = *count,
                Some(_) => {
                    differs = true;
                    break;
                }
                None => {}
            }
        }

        // Under an earlier name, further writes show only that the disk is an old copy.
        let is_present = name == self.store.name();
        let has_unmade_writes = is_present && at_neighbour > self.store.count(name);
        if !differs && !has_unmade_writes {
            return None;
        }

        // In doubt a write is made twice, and not lost. But a restart has forgotten which writes
        // had copies, and must not repeat all writes of the last run.
        let mut shared = last_equal.max(self.last_copied(name));
        if shared == 0 && !is_present {
            shared = first_listed - 1;
        }
        Some(Parting { last_shared: Dot { replica: name.clone(), count: shared }, at_neighbour })
    }

    /// Takes a new name, and moves the writes after the `parting` to it. `theirs` are the writes
    /// that the neighbour has reported. Returns None if no write has moved.
    fn recover(
        &mut self,
        turn: &mut PeerTurn<'_>,
        Parting { last_shared, at_neighbour }: Parting,
        theirs: &VersionVector,
    ) -> Option<Renumbering> {
        let Dot { replica: from, count: kept } = last_shared;
        let to = self.leave_name(turn, &from, at_neighbour, theirs)?;

        // A seal cannot be taken back, and so neither can the writes that it covers.
        let is_sealed = self.store.seals.count(&from) > kept;
        if self.store.count(&from) <= kept || is_sealed {
            return None;
        }

        let renumbering = Renumbering { from, kept, to };
        self.renumber(turn, &renumbering);
        self.reverts.last =
            Some(PastRenumbering { renumbering: renumbering.clone(), at_neighbour });
        Some(renumbering)
    }

    /// Changes the dots in the store, on the disk, and in all that waits for the disk.
    fn renumber(&mut self, turn: &mut PeerTurn<'_>, renumbering: &Renumbering) {
        // A merge works on a copy of the store, which has the old dots.
        if let Some(merging) = self.merging.take() {
            merging.abandon(turn, &mut self.disk, &mut self.transfers.garbage);
        }

        let keys = self.store.renumber(renumbering);
        self.revision += 1;
        self.disk.renumber(renumbering);
        self.announcements.take_raised();
        self.reverts.copied.set_all(vec![renumbering.last_kept()]);
        renumbering.change_vector(&mut self.earlier_runs);

        // One batch has it all, so a crash leaves each write under one of its two dots.
        let mut changes = vec![StoreChange::CutBack(renumbering.last_kept())];
        changes.extend(keys.iter().map(|key| versions_of(&self.store, key)));
        changes.push(StoreChange::Seen(self.store.context().clone(), self.store.lamport()));
        self.disk.persist(turn, changes);

        self.notify_follower(turn, keys.into_iter().collect(), 0);
        self.expiries.schedule(&mut self.timers, &self.store);
    }

    /// Changes a client's metadata if it names a renumbered write by a dot that no replica has.
    /// That client would be refused for ever.
    pub(super) fn renumber_metadata(&self, seen: &mut Seen) {
        let Some(PastRenumbering { renumbering, at_neighbour }) = &self.reverts.last else {
            return;
        };

        let known = self.store.count(&renumbering.from).max(*at_neighbour);
        if seen.bound().get(&renumbering.from) > known {
            let mut changed = seen.clone();
            renumbering.change_seen(&mut changed);
            if self.store.is_as_far_as(&changed) {
                *seen = changed;
            }
        }
    }
}
