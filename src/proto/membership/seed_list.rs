//! A seed list, and the rules for replacing it with the next.
//!
//! A list differs from the one before it by at most one seed, so that quorums of the two
//! always overlap (docs/design/seed-list.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::registry::hash_addr;
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signature, Statement};

/// A list imposed by `--force-new-network` is numbered with the next multiple of this: 1,000
/// follows 7. The gap exceeds the number of lists that the other seeds could have agreed on
/// meanwhile.
pub(crate) const FORCED_STEP: u64 = 1_000;

/// Greatest number of a list. It leaves room for all sums.
const MAX_NUMBER: u64 = 1 << 48;

/// One list of seeds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SeedList {
    /// Its number. The first list of a network has 1.
    pub number: u64,
    /// Time of its proposal, in Unix milliseconds. 0 for the first list.
    pub since: u64,
    /// Hash of the previous list (its `statement`), or all zeros for the first list. The hashes
    /// form a chain, so verifying this list also lets a process verify all earlier ones.
    pub before: [u8; 32],
    /// The seeds in sorted order. A vote identifies a seed by its index in this list.
    pub seeds: Vec<Addr>,
    /// The names of the seeds that are listed by host name.
    pub names: BTreeMap<Addr, String>,
    /// The seed identities known to the proposer. Empty over plain links.
    pub identities: BTreeMap<Addr, Identity>,
    /// Signatures from the quorum of the previous list that accepted this list, and from seeds that
    /// have adopted it. Empty for the first list, and over plain links.
    pub accepts: BTreeMap<Addr, Signature>,
}

/// The names of the seeds that are listed by host name.
pub(crate) fn names_of(seeds: &[Addr]) -> BTreeMap<Addr, String> {
    seeds.iter().filter_map(|seed| Some((*seed, seed.name()?.to_string()))).collect()
}

/// The difference between two seed lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// Seeds that only the other list has.
    pub added: Vec<Addr>,
    /// Seeds that only this one has.
    pub removed: Vec<Addr>,
}

impl Difference {
    /// Whether the lists are the same.
    pub fn is_none(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }
}

/// The smallest number of seeds that is more than half of these.
pub(crate) fn majority_of(seeds: usize) -> usize {
    seeds / 2 + 1
}

impl SeedList {
    /// The first list of a network.
    pub fn first(seeds: impl IntoIterator<Item = Addr>) -> Self {
        let distinct: BTreeSet<Addr> = seeds.into_iter().collect();
        let seeds: Vec<Addr> = distinct.into_iter().collect();
        let names = names_of(&seeds);

        Self {
            number: 1,
            since: 0,
            before: [0; 32],
            seeds,
            names,
            identities: BTreeMap::new(),
            accepts: BTreeMap::new(),
        }
    }

    /// ⌊n/2⌋+1 of its n seeds, reachable or not.
    pub fn quorum(&self) -> usize {
        majority_of(self.seeds.len())
    }

    pub fn contains(&self, seed: &Addr) -> bool {
        self.seeds.binary_search(seed).is_ok()
    }

    /// Whether both have the same number and the same seeds, even if signatures differ.
    pub fn is_same(&self, other: &SeedList) -> bool {
        self.number == other.number && self.seeds == other.seeds
    }

    /// The index of a seed, which identifies it in votes.
    pub(crate) fn index_of(&self, seed: &Addr) -> Option<u16> {
        self.seeds.binary_search(seed).ok().and_then(|index| u16::try_from(index).ok())
    }

    /// Builds a successor that an operator imposes without the seeds' consent. Its number exceeds
    /// that of any list the seeds may have agreed on meanwhile.
    pub(crate) fn forced(&self, network: &str, since: u64, seeds: &[Addr]) -> Self {
        let number = (self.number / FORCED_STEP + 1) * FORCED_STEP;
        let before = self.statement(network).0;
        Self { number, since, before, ..Self::first(seeds.iter().copied()) }
    }

    /// Whether this list or an earlier one was imposed by `--force-new-network`.
    pub(crate) fn is_forced(&self) -> bool {
        self.number >= FORCED_STEP
    }

    /// The seeds to add and to remove to get from this list to `other`.
    pub fn difference(&self, other: &[Addr]) -> Difference {
        Difference {
            added: other.iter().filter(|seed| !self.contains(seed)).copied().collect(),
            removed: self.seeds.iter().filter(|seed| !other.contains(seed)).copied().collect(),
        }
    }

    /// Whether `other` is this list with one seed more, one less, or one replaced. Lists without a
    /// common seed belong to two networks.
    pub(crate) fn is_near(&self, other: &[Addr]) -> bool {
        let Difference { added, removed } = self.difference(other);
        let has_common_seed = removed.len() < self.seeds.len();
        added.len() <= 1 && removed.len() <= 1 && has_common_seed
    }

    /// Whether a process that starts from `config` belongs to this network. It does if `is_near`
    /// holds or most seeds in `config` are in this list. Its CONFIG is then merely older or newer.
    pub(crate) fn admits(&self, config: &[Addr]) -> bool {
        let common = config.iter().filter(|seed| self.contains(seed)).count();
        self.is_near(config) || common > config.len() / 2
    }

    /// Whether this list may follow `before`. It must have the next number, be sorted, and add or
    /// remove exactly one seed.
    pub(crate) fn follows(&self, before: &SeedList) -> bool {
        let Difference { added, removed } = before.difference(&self.seeds);
        let changes_one_seed = added.len() + removed.len() == 1;
        self.number == before.number + 1 && self.is_well_formed() && changes_one_seed
    }

    /// Whether this list succeeds `before` with the same seeds, to give some of them a new
    /// identity.
    pub(crate) fn renews(&self, before: &SeedList) -> bool {
        self.number == before.number + 1 && self.seeds == before.seeds
    }

    /// Whether the number is within its limit, and the list has seeds, which are sorted and
    /// distinct.
    pub(crate) fn is_well_formed(&self) -> bool {
        self.number < MAX_NUMBER
            && !self.seeds.is_empty()
            && self.seeds.is_sorted_by(|one, other| one < other)
    }

    /// The identities that the acceptors of this list have verified, if it succeeds `before`. These
    /// are the identities of all its seeds if it renews `before`, and otherwise that of the seed
    /// which it adds.
    pub(crate) fn decided_identities(&self, before: &SeedList) -> Vec<(Addr, Identity)> {
        let is_renewal = self.renews(before);
        let follows = self.follows(before);

        let mut decided = Vec::new();
        for (seed, identity) in &self.identities {
            let is_added = follows && !before.contains(seed);
            if self.contains(seed) && (is_renewal || is_added) {
                decided.push((*seed, *identity));
            }
        }
        decided
    }

    /// SHA-256 over the seeds.
    pub fn digest(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        for seed in &self.seeds {
            hash_addr(&mut hash, seed);
        }
        hash.finalize().into()
    }

    /// The statement that a seed signs to accept this list.
    pub(crate) fn statement(&self, network: &str) -> Statement {
        Statement::new("seed list", network, |hash| {
            hash.update(self.number.to_le_bytes());
            hash.update(self.since.to_le_bytes());
            hash.update(self.before);
            hash.update(self.digest());
            for (seed, identity) in &self.identities {
                hash_addr(hash, seed);
                hash.update(identity.0);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn list(number: u64, ports: &[u16]) -> SeedList {
        SeedList { number, since: number, ..SeedList::first(ports.iter().copied().map(seed)) }
    }

    #[test]
    fn consecutive_seed_lists_differ_by_one_seed() {
        let before = list(3, &[1, 2, 3]);
        for (number, ports, follows) in [
            (4, &[1, 2, 3, 4][..], true),
            (4, &[1, 3], true),
            (4, &[1, 2, 3], false),
            (4, &[1, 2, 4], false), // two steps, since quorums of the two need not meet
            (4, &[1], false),
            (5, &[1, 2], false),
            (3, &[1, 2], false),
        ] {
            assert_eq!(list(number, ports).follows(&before), follows, "{number} {ports:?}");
        }
        assert!(!list(2, &[]).follows(&list(1, &[1])), "somebody has to be left");
        let backwards = SeedList { seeds: vec![seed(2), seed(1)], ..list(2, &[]) };
        assert!(!backwards.follows(&list(1, &[1])));
    }
}
