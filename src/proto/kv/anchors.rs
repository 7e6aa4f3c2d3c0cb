//! Anchors let a few entries stand for the context of a large store (docs/design/store.md).
//!
//! An *anchor* is a write without a key that names the context of its replica. It lists only the entries that have
//! changed since that replica's last anchor. A client whose metadata has an anchor has seen all that the anchor names.
//! So the last anchor and the writes after it are the whole context: its *summary*.
//!
//! Anchors are kept in memory, and neighbours pass them to a replica that starts. A forgotten anchor costs only
//! siblings, because the replica then takes the client to have seen less.

use std::sync::Arc;

use super::metadata::Form;
use super::seal::ClockView;
use super::store::StoreState;
use super::write::Write;
use crate::proto::base::bound::Bound;
use crate::proto::base::replica_name::{Replica, anchor_name, is_anchor_name};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::message::progress::AnchorChain;

/// Maximum number of entries in all anchors, beyond two whole contexts. Each new link carries them, in about 40 kB.
const MAX_ENTRIES: usize = 2_048;

/// The anchors that a replica remembers.
#[derive(Clone, Debug, Default)]
pub(super) struct Anchors {
    /// One chain for each replica that has made anchors. The chain with the latest anchor is the last one.
    chains: Vec<AnchorChain>,
    /// The context that the last own anchor has named.
    last_own: VersionVector,
}

fn entries_of(chains: &[AnchorChain]) -> usize {
    chains.iter().flat_map(|chain| &chain.anchors).map(|(_, writes)| writes.len()).sum()
}

impl AnchorChain {
    fn insert(&mut self, number: u64, writes: &VersionVector) {
        match self.anchors.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(index) => self.anchors[index].1.merge(writes),
            Err(index) => self.anchors.insert(index, (number, writes.clone())),
        }
    }

    /// The entries of all anchors up to this number.
    fn up_to(&self, number: u64) -> impl Iterator<Item = &VersionVector> {
        self.anchors.iter().take_while(move |(of, _)| *of <= number).map(|(_, writes)| writes)
    }

    /// Merges every second anchor of the older half into the next one. Its clients then count as having seen the
    /// anchor before it, so the first one stays. Returns false if the chain is too short for that.
    fn thin_out(&mut self) -> bool {
        let (before, mut index) = (self.anchors.len(), 1);
        while index + 1 < self.anchors.len() && (index == 1 || index < before / 4) {
            let (_, merged) = self.anchors.remove(index);
            self.anchors[index].1.merge(&merged);
            index += 1;
        }
        self.anchors.len() < before
    }
}

impl Anchors {
    fn position(&self, maker: &str) -> Option<usize> {
        self.chains.iter().position(|chain| *chain.maker == *maker)
    }

    /// Forgets old anchors until the rest fits the limit. Former makers get at most half of the room.
    fn shorten(&mut self, context: &VersionVector) {
        let room = 2 * context.len() + Bound::AnchorEntries.of(MAX_ENTRIES);
        while Bound::AnchorEntries.note(entries_of(&self.chains) > room)
            && let Some((latest, former)) = self.chains.split_last_mut()
        {
            if entries_of(former) <= room / 2 && latest.thin_out() {
                continue;
            }
            let Some(oldest) = former.first_mut() else { return };
            if !oldest.thin_out() {
                self.chains.remove(0);
            }
        }
    }
}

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

    /// Makes an anchor. To a process before protocol version 13 it is a join. None if this replica cannot make one.
    #[doc(hidden)]
    pub fn anchor(&mut self, now: Time) -> Option<Arc<Write>> {
        let maker = anchor_name(&self.me).filter(|maker| self.context.has_room_for(maker))?;
        let mut changed = self.context.without(&maker);
        if self.count(&maker) > 0 && self.anchors.position(&maker).is_some() {
            changed.retain(|replica, count| self.anchors.last_own.get(replica) < count);
        }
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
