//! The *summary* of a context: its last anchor, and the entries that have changed since (`anchors`).

use std::sync::Arc;

use super::metadata::Form;
use super::seal::ClockView;
use super::store::StoreState;
use super::write::Write;
use crate::proto::base::replica_name::{Replica, anchor_name, is_anchor_name};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::message::progress::AnchorChain;

impl StoreState {
    /// Entries that stand for the whole context, in the metadata of a client.
    pub(super) fn summary(&self) -> &VersionVector {
        if self.is_large() && self.form == Form::Anchored {
            &self.unanchored
        } else {
            &self.context
        }
    }

    /// Whether so many replicas have written since the last anchor that a write could soon no longer list them.
    pub(super) fn needs_anchor(&self) -> bool {
        let writers = self.unanchored.iter().filter(|(name, _)| !is_anchor_name(name));
        self.is_large()
            && (writers.count() > self.bounds.entries / 2 || self.heads.len() > self.bounds.entries)
    }

    /// Makes an anchor. To a process before protocol version 13 it is a barrier. None if this replica cannot make one.
    #[doc(hidden)]
    pub fn anchor(&mut self, now: Time) -> Option<Arc<Write>> {
        let maker = anchor_name(&self.me).filter(|maker| self.context.has_room_for(maker))?;
        let mut changed = self.context.without(&maker);
        if self.count(&maker) > 0 && self.anchors.position(&maker).is_some() {
            changed.retain(|replica, count| self.anchors.last_own.get(replica) < count);
        }
        // After a snapshot, the summary may also have entries that have not changed.
        changed.merge(&self.unanchored.without(&maker));
        Arc::make_mut(&mut self.anchors).last_own = self.context.clone();
        Some(self.write_keyless(now, maker, changed))
    }

    /// Updates the summary after a write was applied, and remembers an anchor.
    pub(super) fn advance_summary(&mut self, write: &Write) {
        let Dot { replica: maker, count } = &write.dot;
        self.unanchored.add(&write.dot);
        if write.is_seal() {
            self.seals.compact(&mut self.unanchored);
        } else if !write.has_key() && is_anchor_name(maker) {
            let mut writes = write.past.floor.clone();
            self.context.intern_all(&mut writes);
            self.unanchored.retain(|replica, count| writes.get(replica) < count);
            let anchors = Arc::make_mut(&mut self.anchors);
            let mut chain = match anchors.position(maker) {
                Some(index) => anchors.chains.remove(index),
                None => AnchorChain { maker: maker.clone(), anchors: Vec::new() },
            };
            chain.insert(*count, &writes);
            anchors.chains.push(chain);
            anchors.shorten(&self.context);
        }
    }

    /// The anchors that this replica remembers.
    #[doc(hidden)]
    pub fn anchor_chains(&self) -> &[AnchorChain] {
        &self.anchors.chains
    }

    /// Adds the anchors of a neighbour. They take effect as this replica gets their writes.
    #[doc(hidden)]
    pub fn learn_anchors(&mut self, chains: Vec<AnchorChain>) {
        let anchors = Arc::make_mut(&mut self.anchors);
        // A replica that starts has no context yet, and the first anchor of a chain is a whole one.
        let mut largest = self.context.clone();
        for mut chain in chains.into_iter().rev() {
            chain.anchors.iter_mut().for_each(|(_, writes)| self.context.intern_all(writes));
            if let Some((_, first)) =
                chain.anchors.first().filter(|(_, first)| first.len() > largest.len())
            {
                largest = first.clone();
            }
            match anchors.position(&chain.maker) {
                Some(index) => {
                    for (number, writes) in &chain.anchors {
                        anchors.chains[index].insert(*number, writes);
                    }
                }
                None => anchors.chains.insert(0, chain),
            }
        }
        anchors.shorten(&largest);
        self.shorten_summary();
    }

    /// Removes the entries of the summary that the latest anchors name. After a start or a snapshot it has all.
    pub(super) fn shorten_summary(&mut self) {
        let chains = self.anchors.chains.iter().rev();
        let mut applied = chains.map(|chain| (chain, self.count(&chain.maker)));
        let Some((chain, number)) = applied.find(|(_, number)| *number > 0) else { return };
        for writes in chain.up_to(number) {
            writes.iter().for_each(|(replica, count)| self.unanchored.remove_up_to(replica, count));
        }
        self.unanchored.raise(&chain.maker, number);
    }

    /// The replicas that have made the remembered anchors, the latest first.
    pub(super) fn anchor_makers(&self) -> impl Iterator<Item = &Replica> {
        self.anchors.chains.iter().rev().map(|chain| &chain.maker)
    }

    /// The entries of all anchors that a version vector has.
    pub(super) fn anchored_in(&self, clock: &ClockView<'_>) -> Vec<&VersionVector> {
        let chains = self.anchors.chains.iter();
        chains.flat_map(|chain| chain.up_to(clock.count(&chain.maker))).collect()
    }

    /// Whether these entries of anchors name a write, by themselves or through a seal.
    pub(super) fn is_named_by(&self, anchored: &[&VersionVector], dot: &Dot) -> bool {
        anchored.iter().any(|writes| writes.contains(dot))
            || self.seals.count(&dot.replica) >= dot.count
                && anchored.iter().any(|writes| self.seals.view(writes).contains(dot))
    }
}
