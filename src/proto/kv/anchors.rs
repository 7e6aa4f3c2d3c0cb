//! [Anchors] let a few entries stand for the context of a large store (docs/design/store.md).
//!
//! Anchors are kept in memory, and neighbours pass them to a replica that starts. A forgotten
//! anchor costs only siblings, because the replica then takes the client to have seen less.

use crate::proto::base::bound::Bound;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::message::progress::AnchorChain;

/// Maximum number of entries in all anchors, beyond two whole contexts. Each new link carries them,
/// in about 40 kB.
const MAX_ENTRIES: usize = 2_048;

/// The anchors that a replica remembers.
///
/// An *anchor* is a write without a key that names the context of its replica. It lists only the
/// entries that have changed since that replica's last anchor. A client whose metadata has an
/// anchor has seen all that the anchor names, so one entry stands for all of that. The last anchor
/// and the writes after it are the whole context (`summary`).
#[derive(Clone, Debug, Default)]
pub(super) struct Anchors {
    /// One chain for each replica that has made anchors. The chain with the latest anchor is the
    /// last one.
    pub chains: Vec<AnchorChain>,
    /// The context that the last own anchor has named.
    pub last_own: VersionVector,
}

/// Number of entries in all anchors of these chains.
fn entries_of(chains: &[AnchorChain]) -> usize {
    chains.iter().flat_map(|chain| &chain.anchors).map(|(_, writes)| writes.len()).sum()
}

impl AnchorChain {
    /// Adds the anchor with this number. If the chain has that anchor already, it gains the entries
    /// `writes`.
    pub(super) fn insert(&mut self, number: u64, writes: &VersionVector) {
        match self.anchors.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(index) => self.anchors[index].1.merge(writes),
            Err(index) => self.anchors.insert(index, (number, writes.clone())),
        }
    }

    /// The entries of all anchors up to this number.
    pub(super) fn up_to(&self, number: u64) -> impl Iterator<Item = &VersionVector> {
        self.anchors
            .iter()
            .take_while(move |(anchor, _)| *anchor <= number)
            .map(|(_, writes)| writes)
    }

    /// Merges every second anchor of the older half into the next one. The clients of a merged
    /// anchor then count as having seen the anchor before it, so the first anchor stays. Returns
    /// false if the chain is too short for that.
    fn thin_out(&mut self) -> bool {
        let length_before = self.anchors.len();

        // Each round passes two of the original anchors, so a quarter of the length reaches the
        // middle. A short chain gets one round.
        let mut index = 1;
        while index + 1 < self.anchors.len() && (index == 1 || index < length_before / 4) {
            let (_, merged) = self.anchors.remove(index);
            let (_, next) = &mut self.anchors[index];
            next.merge(&merged);
            index += 1;
        }

        self.anchors.len() < length_before
    }
}

impl Anchors {
    /// The index of the chain of this maker.
    pub(crate) fn position(&self, maker: &str) -> Option<usize> {
        self.chains.iter().position(|chain| *chain.maker == *maker)
    }

    /// Forgets old anchors until the rest fits the limit. Former makers get at most half of the
    /// room.
    pub(crate) fn shorten(&mut self, context: &VersionVector) {
        let room = 2 * context.len() + Bound::AnchorEntries.of(MAX_ENTRIES);
        while Bound::AnchorEntries.note(entries_of(&self.chains) > room)
            && let Some((latest, former)) = self.chains.split_last_mut()
        {
            if entries_of(former) <= room / 2 && latest.thin_out() {
                continue;
            }

            // The former makers take too much room, or the latest chain cannot get shorter. The
            // oldest chain then shrinks, and is dropped at last.
            let Some(oldest) = former.first_mut() else { return };
            if !oldest.thin_out() {
                self.chains.remove(0);
            }
        }
    }
}
