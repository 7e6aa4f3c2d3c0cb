//! The writes that a replica has applied, and that still wait for its disk.

use crate::proto::base::version_vector::{Dot, VersionVector};

/// For each replica name, the range of its writes that wait. Writes reach the disk in their order.
#[derive(Debug, Default)]
pub(super) struct UnwrittenWrites {
    first: VersionVector,
    last: VersionVector,
}

impl UnwrittenWrites {
    /// The first write that waits, for each name that has one.
    pub(super) fn first(&self) -> &VersionVector {
        &self.first
    }

    pub(super) fn add(&mut self, dot: &Dot) {
        if self.first.get(&dot.replica) == 0 {
            self.first.add(dot);
        }
        self.last.add(dot);
    }

    /// Removes the writes that have reached the disk.
    pub(super) fn remove(&mut self, written: &VersionVector) {
        for (name, count) in written.iter() {
            if count < self.last.get(name) {
                self.first.raise(name, count + 1);
            } else {
                self.first.remove_up_to(name, count);
                self.last.remove_up_to(name, count);
            }
        }
    }
}
