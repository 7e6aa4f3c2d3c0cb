//! Few dots that stand for many writes (docs/design/store.md).
//!
//! A replica applies a write only after the writes that it depends on. So to have a write is to
//! have its whole past. The [heads](StoreState::heads) of a replica therefore stand for its
//! context, and a [barrier](StoreState::barrier) takes their place. Anchors are barriers too, and
//! the oldest members make them now and then (`replica::upkeep`). Other replicas make a barrier
//! only when a client needs one.

use std::sync::Arc;

use super::metadata::Bounds;
use super::store::{NeighbourHeads, RESERVED_KEY, StoreState};
use super::write::Write;
use crate::proto::base::bound::Bound;
use crate::proto::base::planted::StoreFlaw;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{MAX_COUNT, Seen, VersionVector};

impl StoreState {
    /// Whether the context has more writers than a write or a client lists.
    pub(super) fn is_large(&self) -> bool {
        Bound::Writers.note(self.context.len() > self.bounds.entries)
    }

    /// Writes that stand for the whole context: the context itself if it is short, and otherwise
    /// its heads.
    pub(crate) fn cover(&self) -> &VersionVector {
        if self.is_large() || !self.bounds.fits_floor(&self.context) {
            &self.heads
        } else {
            &self.context
        }
    }

    /// Updates the heads, and the writes that stand for the deletes, after a write was applied.
    pub(super) fn advance_heads(&mut self, write: &Write) {
        // The writes on which the new one depends are heads no longer.
        let Seen { clock, extra, floor, .. } = &write.past;
        let singles = extra.iter().chain(&write.replaces).map(|dot| (&dot.replica, dot.count));
        for (replica, count) in clock.iter().chain(floor.iter()).chain(singles) {
            self.heads.remove_up_to(replica, count);
        }

        self.heads.add(&write.dot);
        self.shorten_covers();
    }

    /// Notes the heads of a neighbour's context. After a start or a snapshot, this replica does not
    /// know its own.
    pub(super) fn learn_heads(&mut self, context: VersionVector, heads: VersionVector) {
        self.neighbour_heads = Some(NeighbourHeads { context, heads });
        self.shorten_covers();
    }

    /// Shortens `heads` and `deletes`, which each stand for many writes, if fewer entries can stand
    /// for those writes.
    pub(super) fn shorten_covers(&mut self) {
        self.use_neighbour_heads();

        // The summary stands for the whole context too.
        if self.unanchored.len() < self.heads.len() {
            self.heads = self.unanchored.clone();
        }

        // The heads stand for all writes, and so for all deletes. Tests plant a flaw here, which
        // their checks have to find.
        let Bounds { entries, flaw, .. } = self.bounds;
        if self.deletes.len() > entries && self.heads.len() <= entries {
            let is_flawed = flaw == StoreFlaw::ForgetsDeletes;
            self.deletes = if is_flawed { VersionVector::new() } else { self.heads.clone() };
        }
    }

    /// Shortens this replica's [heads](StoreState::heads) with those that a neighbour has reported.
    /// After a start or a snapshot it does not know its true heads, and has one for each writer.
    /// The report is used only once its writes have arrived.
    fn use_neighbour_heads(&mut self) {
        let have_arrived =
            self.neighbour_heads.as_ref().is_some_and(|reported| self.covers(&reported.heads));
        if !have_arrived {
            return;
        }
        let Some(NeighbourHeads { context, mut heads }) = self.neighbour_heads.take() else {
            return;
        };

        // The reported heads imply only the neighbour's context, so own heads beyond that stay.
        let covered = self.seals.view(&context);
        for (replica, count) in self.heads.iter() {
            if covered.count(replica) < count {
                heads.raise(replica, count);
            }
        }

        if heads.len() < self.heads.len() {
            self.heads = heads;
        }
    }

    /// Makes a *barrier*: a write without an effect that depends on all heads, and so becomes the
    /// only head.
    pub fn barrier(&mut self, now: Time) -> Arc<Write> {
        self.write_keyless(now, self.me.clone(), self.heads.without(&self.me))
    }

    /// Makes the next write of `replica`, which depends on `floor` and has no effect. On the
    /// wire it is a delete that replaces nothing.
    pub(super) fn write_keyless(
        &mut self,
        now: Time,
        replica: Replica,
        floor: VersionVector,
    ) -> Arc<Write> {
        let write = Arc::new(Write {
            dot: self.next_dot(replica),
            past: Seen { floor, ..Seen::default() },
            own: 0,
            lamport: self.lamport.saturating_add(1).min(MAX_COUNT),
            at: now,
            key: RESERVED_KEY.into(),
            replaces: Vec::new(),
            value: None,
            more: false,
        });
        self.apply(&write);
        write
    }

    /// Puts the heads in place of the floor of a client's metadata, if that metadata does not fit a
    /// header. If the heads are too many as well, first makes a barrier, and returns it.
    pub fn barrier_for(&mut self, now: Time, seen: &mut Seen) -> Option<Arc<Write>> {
        if self.bounds.fits(seen) {
            return None;
        }

        let needs_barrier = !self.bounds.fits_floor(&self.heads) && self.has_room_to_write();
        let barrier = if needs_barrier { Some(self.barrier(now)) } else { None };
        seen.floor = self.heads.clone();
        barrier
    }
}
