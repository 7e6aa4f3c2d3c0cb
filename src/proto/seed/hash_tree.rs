//! The hash tree by which two seeds find the records in which their registries differ.
//! `registry_sync.rs` has the messages of such a comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sha2::{Digest, Sha256};

use crate::proto::base::address::Addr;
use crate::proto::base::frames::{frames, with_more};
use crate::proto::membership::change::Fingerprint;
use crate::proto::membership::registry::{Record, Registry, hash_addr};
use crate::proto::message::Breach;

/// Number of branches, and of leaves in a branch. In a registry of 100,000 a leaf has about 24
/// records. If ten records differ, the walk sends ten branches of 768 bytes and ten leaves of 288
/// bytes.
pub(super) const FAN: u16 = 64;
const LEAVES: u16 = FAN * FAN;
/// Fingerprint of a leaf or branch without records.
pub(super) const EMPTY: Fingerprint = [0; 12];

/// Fingerprints by the number of a branch or leaf.
pub(super) type Fingerprints = Vec<(u16, Vec<Fingerprint>)>;

/// The difference between this seed's records and those of another seed.
pub(super) struct RecordDifference {
    /// The records that the other seed lacks.
    pub lacking: Vec<(Addr, Record)>,
    /// The fingerprints of the records that this seed lacks, by leaf.
    pub wanted: Fingerprints,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Leaf {
    /// Members in this leaf, in the order of their addresses.
    peers: Vec<Addr>,
    fingerprint: Option<Fingerprint>,
}

/// A hash tree over the registry (Merkle, CRYPTO '87). The SHA-256 of its address puts each member
/// into one of 64 × 64 leaves. Equal registries have equal trees, whatever the order of their
/// changes.
///
/// Fingerprints are computed on demand, and cached until a record below them changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct HashTree {
    leaves: BTreeMap<u16, Leaf>,
    branches: BTreeMap<u16, Fingerprint>,
    root: Option<[u8; 32]>,
}

/// The number of the leaf that holds a peer's record.
fn leaf_of(peer: &Addr) -> u16 {
    let mut hash = Sha256::new();
    hash_addr(&mut hash, peer);
    let whole: [u8; 32] = hash.finalize().into();
    u16::from_le_bytes([whole[0], whole[1]]) % LEAVES
}

/// The numbers of the leaves below a branch.
fn leaves_of(branch: u16) -> Range<u16> {
    let first = (branch % FAN) * FAN;
    first..first + FAN
}

fn shorten(hash: Sha256) -> Fingerprint {
    let whole: [u8; 32] = hash.finalize().into();
    let mut fingerprint = EMPTY;
    fingerprint.copy_from_slice(&whole[..EMPTY.len()]);
    fingerprint
}

impl HashTree {
    /// Updates the tree after a peer's record was added to the registry, changed or removed.
    pub(crate) fn record_changed(&mut self, registry: &Registry, peer: &Addr) {
        let index = leaf_of(peer);
        let leaf = self.leaves.entry(index).or_default();

        match (leaf.peers.binary_search(peer), registry.get(peer).is_some()) {
            (Err(at), true) => {
                // In a small registry most leaves have one peer, but a vector allocates room for
                // four by default.
                if leaf.peers.is_empty() {
                    leaf.peers.reserve_exact(1);
                }
                leaf.peers.insert(at, *peer);
            }
            (Ok(at), false) => {
                leaf.peers.remove(at);
            }
            (Ok(_), true) | (Err(_), false) => {}
        }

        // The fingerprints from this leaf up to the root are computed again when they are needed.
        leaf.fingerprint = None;
        if leaf.peers.is_empty() {
            self.leaves.remove(&index);
        }
        self.branches.remove(&(index / FAN));
        self.root = None;
    }

    fn leaf(&mut self, registry: &Registry, index: u16) -> Fingerprint {
        let Some(leaf) = self.leaves.get_mut(&index) else { return EMPTY };
        *leaf.fingerprint.get_or_insert_with(|| {
            let mut hash = Sha256::new();
            for peer in &leaf.peers {
                if let Some(record) = registry.get(peer) {
                    record.hash_into(&mut hash, peer);
                }
            }
            shorten(hash)
        })
    }

    fn branch(&mut self, registry: &Registry, branch: u16) -> Fingerprint {
        if let Some(known) = self.branches.get(&branch) {
            return *known;
        }
        if self.leaves.range(leaves_of(branch)).next().is_none() {
            return EMPTY;
        }

        let mut hash = Sha256::new();
        for leaf in self.leaves(registry, branch) {
            hash.update(leaf);
        }
        *self.branches.entry(branch).or_insert(shorten(hash))
    }

    fn leaves(&mut self, registry: &Registry, branch: u16) -> Vec<Fingerprint> {
        leaves_of(branch).map(|index| self.leaf(registry, index)).collect()
    }

    pub(crate) fn branches(&mut self, registry: &Registry) -> Vec<Fingerprint> {
        (0..FAN).map(|branch| self.branch(registry, branch)).collect()
    }

    pub(crate) fn root(&mut self, registry: &Registry) -> [u8; 32] {
        if let Some(root) = self.root {
            return root;
        }

        let mut hash = Sha256::new();
        for branch in self.branches(registry) {
            hash.update(branch);
        }
        let root = hash.finalize().into();
        self.root = Some(root);
        root
    }

    /// The records in a leaf, with their fingerprints.
    fn records<'a>(
        &'a self,
        registry: &'a Registry,
        index: u16,
    ) -> impl Iterator<Item = (Fingerprint, Addr, &'a Record)> {
        let peers = self.leaves.get(&index).map(|leaf| leaf.peers.iter());
        peers.into_iter().flatten().filter_map(|peer| {
            let record = registry.get(peer)?;
            let mut hash = Sha256::new();
            record.hash_into(&mut hash, peer);
            Some((shorten(hash), *peer, record))
        })
    }

    /// Returns the leaves below the branches that differ from those of another seed.
    ///
    /// # Errors
    ///
    /// If `theirs` does not have exactly `FAN` branches.
    pub(crate) fn compare_branches(
        &mut self,
        registry: &Registry,
        theirs: &[Fingerprint],
    ) -> Result<Fingerprints, Breach> {
        if theirs.len() != usize::from(FAN) {
            return Err(Breach);
        }

        let ours = self.branches(registry);
        let mut differing = Fingerprints::new();
        for (branch, (ours, theirs)) in (0..FAN).zip(ours.iter().zip(theirs)) {
            if ours != theirs {
                differing.push((branch, self.leaves(registry, branch)));
            }
        }
        Ok(differing)
    }

    /// Returns the fingerprints of all records in the leaves that differ from those of another
    /// seed. `theirs` has that seed's leaves by branch.
    ///
    /// The result is split into frames of about `a_frame` fingerprints, each with a "more follow"
    /// flag.
    ///
    /// # Errors
    ///
    /// If `theirs` has too many branches, an invalid branch number, or a wrong number of leaves.
    pub(crate) fn compare_leaves(
        &mut self,
        registry: &Registry,
        theirs: &Fingerprints,
        a_frame: usize,
    ) -> Result<Vec<(Fingerprints, bool)>, Breach> {
        let fits_tree = theirs.len() <= usize::from(FAN)
            && theirs
                .iter()
                .all(|(branch, leaves)| *branch < FAN && leaves.len() == usize::from(FAN));
        if !fits_tree {
            return Err(Breach);
        }

        let mut records: Fingerprints = Vec::new();
        for (branch, theirs) in theirs {
            let ours = self.leaves(registry, *branch);
            for (index, (ours, theirs)) in leaves_of(*branch).zip(ours.iter().zip(theirs)) {
                if ours != theirs {
                    let prints = self.records(registry, index).map(|(print, ..)| print);
                    records.push((index, prints.collect()));
                }
            }
        }

        Ok(with_more(frames(records, a_frame, |(_, prints)| 1 + prints.len())).collect())
    }

    /// Compares the records in some leaves with another seed's. `theirs` has the fingerprints of
    /// that seed's records by leaf.
    pub(crate) fn compare_records(
        &self,
        registry: &Registry,
        theirs: Fingerprints,
    ) -> RecordDifference {
        let mut lacking = Vec::new();
        let mut wanted: Fingerprints = Vec::new();
        for (index, theirs) in theirs {
            let mut unmatched: BTreeSet<Fingerprint> = theirs.into_iter().collect();
            for (print, peer, record) in self.records(registry, index) {
                let is_shared = unmatched.remove(&print);
                if !is_shared {
                    lacking.push((peer, record.clone()));
                }
            }

            if !unmatched.is_empty() {
                wanted.push((index, unmatched.into_iter().collect()));
            }
        }
        RecordDifference { lacking, wanted }
    }

    /// Returns the records with these fingerprints.
    pub(crate) fn find(&self, registry: &Registry, wanted: &Fingerprints) -> Vec<(Addr, Record)> {
        let mut found = Vec::new();
        for (index, prints) in wanted {
            let prints: BTreeSet<&Fingerprint> = prints.iter().collect();
            let records = self.records(registry, *index);
            let records = records.filter(|(print, ..)| prints.contains(print));
            found.extend(records.map(|(_, peer, record)| (peer, record.clone())));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::Status;
    use crate::proto::seed::tests::fixture::peer;
    use proptest::prelude::*;

    fn record(incarnation: u64) -> Record {
        Record::plain(incarnation, Status::Alive, 5, vec![0, 1])
    }

    fn tree_of(registry: &Registry) -> HashTree {
        let mut tree = HashTree::default();
        registry.iter().for_each(|(peer, _)| tree.record_changed(registry, peer));
        tree
    }

    proptest! {
        /// The root depends on the records alone, not on the steps that led to them.
        #[test]
        fn equal_records_have_equal_roots(
            steps in proptest::collection::vec((1u16..40, 0u64..4, any::<bool>()), 0..60)
        ) {
            let (mut registry, mut tree) = (Registry::new(), HashTree::default());
            for (number, incarnation, computes) in steps {
                if incarnation == 0 {
                    registry.remove(&peer(number));
                } else {
                    registry.replace(peer(number), record(incarnation));
                }
                tree.record_changed(&registry, &peer(number));
                if computes {
                    tree.root(&registry);
                }
            }
            prop_assert_eq!(tree.root(&registry), tree_of(&registry).root(&registry));
            let mut fresh = tree_of(&registry);
            fresh.root(&registry);
            prop_assert_eq!(tree, fresh);
        }
    }

    #[test]
    fn a_walk_finds_the_records_that_either_seed_lacks() {
        let (mut one, mut other) = (Registry::new(), Registry::new());
        for number in 0..5_000 {
            if number != 7 {
                one.replace(peer(number), record(1));
            }
            if number != 8 {
                other.replace(peer(number), record(1));
            }
        }
        let (mut tree, mut theirs) = (tree_of(&one), tree_of(&other));
        assert_ne!(tree.root(&one), theirs.root(&other));
        let leaves = theirs.compare_branches(&other, &tree.branches(&one)).unwrap();
        assert!(leaves.len() <= 2, "{leaves:?}");
        let mut frames = tree.compare_leaves(&one, &leaves, 1_000).unwrap();
        let (held, more) = frames.pop().unwrap();
        assert!(!more && frames.is_empty());
        let RecordDifference { lacking, wanted } = theirs.compare_records(&other, held);
        assert_eq!(lacking, [(peer(7), record(1))]);
        assert_eq!(tree.find(&one, &wanted), [(peer(8), record(1))]);
        assert!(theirs.compare_branches(&other, &[]).is_err());
        assert!(tree.compare_leaves(&one, &vec![(FAN, Vec::new())], 1_000).is_err());
    }
}
