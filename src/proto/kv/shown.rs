//! The writes that the programs at this peer may depend on (docs/design/order.md).
//!
//! A replica also has writes of other peers that no program here has read. Those are in no past, so
//! no other program waits for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::renumbering::Renumbering;
use super::request::{KeyChange, Reply, seen_of};
use super::store::StoreState;
use super::write::Edited;
use crate::proto::base::prefixes::at_prefixes_of;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};
use crate::proto::message::order::SHORT_PAST;

/// The writes that this replica has confirmed or shown to its clients.
#[derive(Debug, Default)]
pub(crate) struct Shown {
    /// Dots that stand for the writes in all answers and watched changes so far.
    writes: VersionVector,
    /// The last write that was confirmed to a client. Barriers and deletes of expired values have
    /// no client.
    confirmed: Option<Dot>,
    accepted: Option<Dot>,
    /// The prefixes of the watched keys, each with its number of watchers.
    watched: BTreeMap<Arc<str>, usize>,
}

impl Shown {
    pub(crate) fn confirmed(&self) -> Option<&Dot> {
        self.confirmed.as_ref()
    }

    /// The last write that was accepted from a client. It may still wait for the disk.
    pub(crate) fn accepted(&self) -> Option<&Dot> {
        self.accepted.as_ref()
    }

    /// Dots that stand for all confirmed and shown writes. If they are many and the heads of the
    /// store are fewer, the heads take their place.
    pub(crate) fn writes(&mut self, store: &StoreState) -> &VersionVector {
        if self.writes.len() > SHORT_PAST && store.cover().len() + 1 < self.writes.len() {
            self.writes = store.cover().clone();
            // A head may never reach the disk, and the next holder of a lock then goes on without
            // that head. So the last confirmed write stays named.
            if let Some(confirmed) = &self.confirmed {
                self.writes.add(confirmed);
            }
        }
        &self.writes
    }

    pub(crate) fn add(&mut self, writes: &VersionVector) {
        self.writes.merge(writes);
    }

    fn add_seen(&mut self, Seen { clock, extra, floor, .. }: &Seen) {
        self.writes.merge(clock);
        self.writes.merge(floor);
        for dot in extra {
            self.writes.add(dot);
        }
    }

    /// Notes an answer of the replica `me` that has to wait for the disk. A grant may end
    /// meanwhile.
    ///
    /// The own writes that a read has found are left out, because they may never reach the disk.
    pub(crate) fn add_waiting_answer(&mut self, reply: &Reply, me: &str) {
        if let Some(dot) = last_write_of(reply) {
            self.accepted = Some(dot.clone());
        } else if let Some(seen) = seen_of(reply) {
            self.writes.merge(&seen.bound().without(me));
        }
    }

    /// Notes an answer that a client gets now.
    pub(crate) fn add_answer(&mut self, reply: &Reply) {
        if let Some(seen) = seen_of(reply) {
            self.add_seen(seen);
        }
        if let Some(dot) = last_write_of(reply) {
            self.confirmed = Some(dot.clone());
        }
    }

    /// Notes changes that the host gets now. It shows only those of watched keys.
    pub(crate) fn add_changes(&mut self, changes: &[KeyChange]) {
        for change in changes {
            if at_prefixes_of(&self.watched, &change.key).next().is_some() {
                self.add_seen(&change.seen);
            }
        }
    }

    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.change_vector(&mut self.writes);
        for dot in self.confirmed.iter_mut().chain(&mut self.accepted) {
            renumbering.change_dot(dot);
        }
    }

    pub(crate) fn watch(&mut self, prefix: Arc<str>) {
        *self.watched.entry(prefix).or_default() += 1;
    }

    pub(crate) fn unwatch(&mut self, prefix: &str) {
        match self.watched.get_mut(prefix) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.watched.remove(prefix);
            }
        }
    }
}

/// The last write that was made for the request with this reply. None for a read or an error.
pub(super) fn last_write_of(reply: &Reply) -> Option<&Dot> {
    let done = reply.as_ref().ok()?;
    done.edited.iter().rev().find_map(Edited::dot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_past_still_names_the_last_confirmed_write() {
        let confirmed = Dot { replica: "writer 0".into(), count: 1 };
        let writes =
            (0..=SHORT_PAST).map(|writer| (format!("writer {writer}").into(), 1)).collect();
        let mut shown = Shown { writes, confirmed: Some(confirmed.clone()), ..Shown::default() };
        let past = shown.writes(&StoreState::new("".into()));
        assert_eq!((past.len(), past.get(&confirmed.replica)), (1, 1));
    }
}
