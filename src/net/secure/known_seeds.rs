//! The identities of the seeds, pinned by CONFIG or on first use.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::{fmt, io};

use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::mutex::lock;
use crate::proto::machine::network::Network;

/// The identity of a seed could not be written to disk.
///
/// Needs the feature `encryption`.
pub(crate) type NotKept = io::Error;

/// Persists a seed's identity when it is first seen.
type PersistFn = Box<dyn FnMut(Addr, &Identity) -> Result<(), NotKept> + Send>;

/// The identities of seeds, by address.
///
/// CONFIG may name the identity of a seed. Otherwise the first identity seen at the seed's address
/// is remembered, as with SSH host keys (trust on first use). Once the identity of a seed is
/// remembered, a process with another one is refused, until the seeds agree on that one.
///
/// Needs the feature `encryption`.
pub struct KnownSeeds(Mutex<KnownIdentities>);

struct KnownIdentities {
    /// The seeds, each with its identity if that is known. Seeds may be added, because they can be
    /// replaced.
    by_seed: BTreeMap<Addr, Option<Identity>>,
    /// The identities that were given or persisted, oldest first. A seed may have several.
    kept: Vec<(Addr, Identity)>,
    persist: PersistFn,
}

impl fmt::Debug for KnownSeeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KnownSeeds").field(&self.lock().by_seed).finish()
    }
}

impl KnownSeeds {
    /// The seeds of a network, with the identities that are known. `keep` persists those that are
    /// learned later.
    pub fn new(
        seeds: impl IntoIterator<Item = (Addr, Option<Identity>)>,
        keep: impl FnMut(Addr, &Identity) -> Result<(), NotKept> + Send + 'static,
    ) -> Self {
        let by_seed: BTreeMap<Addr, Option<Identity>> = seeds.into_iter().collect();
        let kept = by_seed
            .iter()
            .filter_map(|(seed, identity)| identity.map(|identity| (*seed, identity)))
            .collect();
        Self(Mutex::new(KnownIdentities { by_seed, kept, persist: Box::new(keep) }))
    }

    /// Sets the identities that are on disk, oldest first.
    #[cfg(feature = "durable")]
    pub(crate) fn having_kept(self, kept: Vec<(Addr, Identity)>) -> Self {
        self.lock().kept = kept;
        self
    }

    /// The seeds of a network, as its settings name them. Identities that are learned are forgotten
    /// when the process ends.
    pub fn of(network: &Network) -> Self {
        Self::new(network.seeds().iter().map(|seed| (*seed, network.identity(seed))), |_, _| Ok(()))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, KnownIdentities> {
        lock(&self.0)
    }

    /// The identity of the seed at this address, if it is known.
    pub fn known(&self, seed: &Addr) -> Option<Identity> {
        self.lock().by_seed.get(seed).copied().flatten()
    }

    /// The identities that were given or persisted, oldest first.
    pub(super) fn all(&self) -> Vec<(Addr, Identity)> {
        self.lock().kept.clone()
    }

    /// Persists the identity that a node has pinned, unless that is the last one of this seed.
    pub(super) fn keep(&self, seed: Addr, identity: Identity) -> Result<(), NotKept> {
        self.lock().keep(seed, identity)
    }

    /// Checks the identity that answered at a seed's address, and pins it if none is known yet.
    /// Returns false on a mismatch. Also returns false if a new identity cannot be persisted,
    /// because a restart could then accept a different one.
    pub fn answered(&self, seed: Addr, identity: &Identity) -> bool {
        let mut identities = self.lock();
        match identities.by_seed.get(&seed).copied().flatten() {
            Some(known) => known == *identity,
            None => identities.keep(seed, *identity).is_ok(),
        }
    }
}

impl KnownIdentities {
    /// Makes this the identity of a seed. It is persisted first, unless it is already the last one
    /// that was kept for that seed. After an error nothing has changed.
    fn keep(&mut self, seed: Addr, identity: Identity) -> Result<(), NotKept> {
        let last_kept = self.kept.iter().rfind(|(kept_seed, _)| *kept_seed == seed);
        if last_kept != Some(&(seed, identity)) {
            (self.persist)(seed, &identity)?;
            self.kept.push((seed, identity));
        }

        self.by_seed.insert(seed, Some(identity));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn the_first_identity_of_a_seed_is_pinned() {
        let addr = |port| Addr::from(([127, 0, 0, 1], port));
        let id = |byte| Identity([byte; 32]);
        let kept = Arc::new(Mutex::new(Vec::new()));
        let into = Arc::clone(&kept);
        let seeds = [(addr(5000), Some(id(1))), (addr(5001), None), (addr(5002), None)];
        let known = KnownSeeds::new(seeds, move |seed, identity| {
            if seed == addr(5002) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            into.lock().unwrap().push((seed, *identity));
            Ok(())
        });
        for (seed, by, expected) in [
            (5000, 2, false), // CONFIG names another
            (5000, 1, true),
            (5001, 3, true), // the first one seen
            (5001, 4, false),
            (5001, 3, true),
            (5002, 5, false), // cannot be written down
            (5003, 6, true),  // a seed that was not there before
            (5003, 7, false),
        ] {
            assert_eq!(known.answered(addr(seed), &id(by)), expected, "{seed} by {by}");
        }
        assert_eq!(*kept.lock().unwrap(), [(addr(5001), id(3)), (addr(5003), id(6))]);
        assert_eq!(known.known(&addr(5001)), Some(id(3)));
        assert_eq!(known.known(&addr(5002)), None);
        let all = [(addr(5000), id(1)), (addr(5001), id(3)), (addr(5003), id(6))];
        assert_eq!(known.all(), all);
    }
}
