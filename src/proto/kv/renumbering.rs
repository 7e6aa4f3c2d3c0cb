//! Gives new dots to writes whose dots were used before (docs/design/store.md).

use std::sync::Arc;

use super::request::{Reply, seen_in};
use super::store::StoreState;
use super::write::{Edited, Version, sort_versions};
use crate::proto::base::replica_name::Replica;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};

/// A change of dots, as if a replica had taken a new name at an earlier time.
///
/// For example, replica A has made five writes when its machine is saved. It makes `A:6` and `A:7`,
/// is put back, and makes another `A:6`. That write becomes `B:1`. The replica then has only five
/// writes of A, and fetches the first `A:6` and `A:7` like any writes that it lacks.
#[derive(Clone, Debug)]
pub(crate) struct Renumbering {
    pub from: Replica,
    /// Number of the writes that keep their dots.
    pub kept: u64,
    pub to: Replica,
}

impl Renumbering {
    pub(super) fn change_dot(&self, dot: &mut Dot) {
        if dot.replica == self.from && dot.count > self.kept {
            *dot = Dot { replica: self.to.clone(), count: dot.count - self.kept };
        }
    }

    pub(crate) fn change_vector(&self, vector: &mut VersionVector) {
        let count = vector.get(&self.from);
        if count > self.kept {
            vector.set_all(vec![self.last_kept()]);
            vector.raise(&self.to, count - self.kept);
        }
    }

    pub(super) fn change_seen(&self, seen: &mut Seen) {
        self.change_vector(&mut seen.clock);
        self.change_vector(&mut seen.floor);
        for single in &mut seen.extra {
            self.change_dot(single);
        }
    }

    /// Changes the writes and the metadata in an answer that has not left yet.
    pub(crate) fn change_reply(&self, reply: &mut Reply) {
        if let Some(seen) = seen_in(reply) {
            self.change_seen(seen);
        }

        let Ok(done) = reply else { return };
        for edited in &mut done.edited {
            if let Edited::Created(dot) | Edited::Replaced(dot) | Edited::Deleted(dot) = edited {
                self.change_dot(dot);
            }
        }
    }

    /// The last write that keeps its dot. Its count is 0 if there is none.
    pub(super) fn last_kept(&self) -> Dot {
        Dot { replica: self.from.clone(), count: self.kept }
    }

    /// Whether a version is one of the renumbered writes, or names one in its past.
    fn concerns(&self, Version { dot, past, .. }: &Version) -> bool {
        let is_renumbered = |dot: &Dot| dot.replica == self.from && dot.count > self.kept;
        is_renumbered(dot)
            || past.extra.iter().any(is_renumbered)
            || past.clock.get(&self.from).max(past.floor.get(&self.from)) > self.kept
    }

    fn change_version(&self, version: &mut Version) {
        // `own` is the entry of the past for the version's replica, which may become another one.
        version.past.clock.raise(&version.dot.replica, version.own);
        self.change_dot(&mut version.dot);
        self.change_seen(&mut version.past);

        let replica = &version.dot.replica;
        version.own = version.past.clock.get(replica);
        version.past.clock = version.past.clock.without(replica);
        version.past.floor = version.past.floor.without(replica);
    }
}

impl StoreState {
    /// The last write of `replica` on which a logged write from another address depends. Other
    /// replicas have that write, so it keeps its dot.
    pub(super) fn last_known_to_others(&self, replica: &str, own_prefix: &str) -> u64 {
        let of_others = self.logged().filter(|write| !write.dot.replica.starts_with(own_prefix));
        of_others.map(|write| write.past.bound().get(replica)).max().unwrap_or(0)
    }

    /// Changes the dots in the context and in all versions. Returns the keys that it has changed.
    ///
    /// The log is emptied, so other replicas get these writes in a snapshot. This walks the whole
    /// store in one turn, because no request may see a part of the change.
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) -> Vec<Arc<str>> {
        self.last_writes.forget(&renumbering.from);

        // The loop reads a copy of the table, because it changes the store's.
        let mut changed = Vec::new();
        for (key, versions) in self.table.clone().iter() {
            if versions.iter().any(|version| renumbering.concerns(version)) {
                let mut versions = versions.to_vec();
                for version in &mut versions {
                    renumbering.change_version(version);
                }
                sort_versions(&mut versions);
                Arc::make_mut(&mut self.table).set(key, versions);
                changed.push(key.clone());
            }
            self.last_writes.note_versions(key, self.table.get(key));
        }

        renumbering.change_vector(&mut self.context);
        self.neighbour_heads = None;
        self.reset_deletes_and_heads();
        self.clear_log();
        changed
    }
}
