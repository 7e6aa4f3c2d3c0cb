//! Where the seeds with host names were last seen. A host tries these addresses after those from
//! DNS, so a missing or late answer cuts nobody off. The handshake shows whether the seed is still
//! there.

use std::net::SocketAddr;

use super::{Hint, Network};
use crate::proto::base::address::Addr;

/// Number of hints from which those of former seeds and of candidates are dropped.
const MAX_HINTS: usize = 128;

impl Network {
    /// The addresses at which a seed may be found without DNS.
    #[doc(hidden)]
    pub fn hints(&self, seed: &Addr) -> Vec<SocketAddr> {
        let Hint { reached, reported } = self.hints.get(seed).copied().unwrap_or_default();
        let reported = reported.filter(|at| Some(*at) != reached);
        reached.into_iter().chain(reported).filter_map(|at| at.socket()).collect()
    }

    pub(crate) fn reached_at(&self, seed: &Addr) -> Option<Addr> {
        self.hints.get(seed)?.reached
    }

    /// Notes where this process has reached a seed. Returns whether that is news.
    pub(crate) fn add_reached(&mut self, seed: Addr, at: Addr) -> bool {
        let before = self.reached_at(&seed);
        self.change_hint(seed, |hint| *hint = Hint { reached: Some(at), reported: None });
        self.reached_at(&seed) != before
    }

    /// Stores the IP addresses at which another seed has reached the seeds with host names, as a
    /// fallback for DNS. `addresses` has pairs of such a seed and its IP address. Returns the seeds
    /// that have a new one.
    pub(crate) fn add_reported(
        &mut self,
        addresses: &[(Addr, Addr)],
        is_signing: bool,
    ) -> Vec<Addr> {
        let mut moved = Vec::new();
        for &(seed, at) in addresses {
            // Only the seeds in force and in CONFIG count. Over encrypted links the seed's identity
            // has to be known already. The first process that answers is trusted as that seed, so
            // the sender could otherwise direct this process to an impostor.
            let is_known = self.is_named(&seed) && (!is_signing || self.pin_of(&seed).is_some());
            if !is_known || !at.is_for_peers() {
                continue;
            }

            // An address at which this process has reached the seed itself is stored already.
            let reported = (self.reached_at(&seed) != Some(at)).then_some(at);
            let has_changed = self.change_hint(seed, |hint| hint.reported = reported);
            if has_changed && reported.is_some() {
                moved.push(seed);
            }
        }
        moved
    }

    /// Applies `change` to the [hint](Hint) of a seed with a host name. Returns whether the hint
    /// has changed. A seed that is listed by IP needs none.
    fn change_hint(&mut self, seed: Addr, change: impl FnOnce(&mut Hint)) -> bool {
        if !seed.is_of_name() {
            return false;
        }

        // A full table keeps only the seeds of the list in force and of CONFIG.
        if self.hints.len() >= MAX_HINTS {
            let hints = std::mem::take(&mut self.hints).into_iter();
            self.hints = hints.filter(|(seed, _)| self.is_named(seed)).collect();
        }

        let hint = self.hints.entry(seed).or_default();
        let before = *hint;
        change(hint);
        let has_changed = *hint != before;
        if has_changed {
            // The host has to write the hint to disk.
            *self.revision += 1;
        }
        has_changed
    }
}
