//! Keeps the [summary](StoreState::summary) of the context short, by means of
//! [anchors](super::anchors::Anchors).

use std::sync::Arc;

use super::seal::ClockView;
use super::store::StoreState;
use super::write::Write;
use crate::proto::base::replica_name::{Replica, anchor_name, is_anchor_name};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::message::progress::AnchorChain;

impl StoreState {
    /// The *summary*: entries that stand for the whole context in the metadata of a client. In a
    /// large store they are the last anchor, and the entries that have changed since.
    pub(super) fn summary(&self) -> &VersionVector {
        if self.is_large() { &self.unanchored } else { &self.context }
    }

    /// Whether so many replicas have written since the last anchor that a write could soon no
    /// longer list them.
    pub(super) fn needs_anchor(&self) -> bool {
        let writers = self.unanchored.iter().filter(|(name, _)| !is_anchor_name(name));
        self.is_large()
            && (writers.count() > self.bounds.entries / 2 || self.heads.len() > self.bounds.entries)
    }

    /// Makes an anchor. None if this replica cannot make one.
    pub(crate) fn anchor(&mut self, now: Time) -> Option<Arc<Write>> {
        let maker = anchor_name(&self.me).filter(|maker| self.context.has_room_for(maker))?;

        // The first anchor of a chain names the whole context. Later ones name only the entries
        // that have changed.
        let mut changed = self.context.without(&maker);
        let continues_chain = self.count(&maker) > 0 && self.anchors.position(&maker).is_some();
        if continues_chain {
            changed.retain(|replica, count| self.anchors.last_own.get(replica) < count);
        }

        // After a snapshot, the summary may also have entries that have not changed.
        changed.merge(&self.unanchored.without(&maker));

        Arc::make_mut(&mut self.anchors).last_own = self.context.clone();
        Some(self.write_keyless(now, maker, changed))
    }

    /// Updates the summary after a write was applied, and remembers an anchor.
    pub(super) fn advance_summary(&mut self, write: &Write) {
        self.unanchored.add(&write.dot);
        if write.is_seal() {
            self.seals.compact(&mut self.unanchored);
        } else if !write.has_key() && is_anchor_name(&write.dot.replica) {
            self.apply_anchor(write);
        }
    }

    /// Removes the entries that an anchor names from the summary, and adds the anchor to the chain
    /// of its maker.
    fn apply_anchor(&mut self, anchor: &Write) {
        let Dot { replica: maker, count: number } = &anchor.dot;
        let mut named = anchor.past.floor.clone();
        self.context.intern_all(&mut named);
        self.unanchored.retain(|replica, count| named.get(replica) < count);

        // The chain with the latest anchor has to be the last one.
        let anchors = Arc::make_mut(&mut self.anchors);
        let mut chain = match anchors.position(maker) {
            Some(index) => anchors.chains.remove(index),
            None => AnchorChain { maker: maker.clone(), anchors: Vec::new() },
        };
        chain.insert(*number, &named);
        anchors.chains.push(chain);
        anchors.shorten(&self.context);
    }

    /// The anchors that this replica remembers.
    pub fn anchor_chains(&self) -> &[AnchorChain] {
        &self.anchors.chains
    }

    /// Adds the [anchors](super::anchors::Anchors) that a neighbour has sent, since they are in no
    /// snapshot and on no disk.
    ///
    /// In each [chain](AnchorChain) the first anchor lists a whole vector, and later ones only the
    /// changes. An anchor counts once its write is applied.
    pub(crate) fn learn_anchors(&mut self, chains: Vec<AnchorChain>) {
        let anchors = Arc::make_mut(&mut self.anchors);

        // `shorten` below keeps more anchors for a larger context. A replica that starts has no
        // context yet, and would keep too few. So it uses the vector of a chain's first anchor
        // instead, if that is larger.
        let mut largest = self.context.clone();
        for mut chain in chains.into_iter().rev() {
            for (_, writes) in &mut chain.anchors {
                self.context.intern_all(writes);
            }
            if let Some((_, first)) = chain.anchors.first()
                && first.len() > largest.len()
            {
                largest = first.clone();
            }

            // The last chain has to be the one whose anchor was applied here last, because the
            // steps below prefer it. So unknown chains go to the front. The loop runs backwards, so
            // they keep their order.
            match anchors.position(&chain.maker) {
                Some(index) => {
                    for (number, writes) in &chain.anchors {
                        anchors.chains[index].insert(*number, writes);
                    }
                }
                None => anchors.chains.insert(0, chain),
            }
        }

        // Drop old anchors beyond the limit. Then shorten the summary by the entries that the
        // anchors now stand for.
        anchors.shorten(&largest);
        self.shorten_summary();
    }

    /// Removes the entries of the summary that the latest anchors name. After a start or a
    /// snapshot, the summary has all entries of the context.
    pub(super) fn shorten_summary(&mut self) {
        // An anchor counts only once this replica has applied its write. The latest chain with such
        // an anchor is used.
        let chains = self.anchors.chains.iter().rev();
        let mut applied = chains.map(|chain| (chain, self.count(&chain.maker)));
        let Some((chain, number)) = applied.find(|(_, number)| *number > 0) else { return };

        for writes in chain.up_to(number) {
            for (replica, count) in writes.iter() {
                self.unanchored.remove_up_to(replica, count);
            }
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
        if anchored.iter().any(|writes| writes.contains(dot)) {
            return true;
        }
        let is_sealed = self.seals.count(&dot.replica) >= dot.count;
        is_sealed && anchored.iter().any(|writes| self.seals.view(writes).contains(dot))
    }
}
