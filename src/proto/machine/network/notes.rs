//! What a node keeps about its seeds across a restart.

#[cfg(feature = "durable")]
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::course::LastConfig;
use super::{Config, Hint, Network, course};
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::membership::seed_list::SeedList;

/// Maximum number of seeds in all lists that a peer keeps or teaches. That is about 80 changes of
/// three seeds. It bounds the signatures that one message makes a seed check.
const MAX_TAUGHT: usize = 256;

/// Whether these lists are within [`MAX_TAUGHT`]. An empty list counts as one seed.
pub(crate) fn can_be_taught(lists: &[SeedList]) -> bool {
    lists.iter().map(|list| list.seeds.len().max(1)).sum::<usize>() <= MAX_TAUGHT
}

/// What a host keeps on disk for [`Network::notes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedNotes {
    network: String,
    config: Config,
    /// The latest lists. A seed uses those in its registry instead.
    lists: Vec<SeedList>,
    hints: Vec<(Addr, Hint)>,
    /// The present identities of the seeds, which have a file of their own.
    #[serde(skip)]
    pub identities: Vec<(Addr, Identity)>,
}

#[cfg(feature = "durable")]
impl SeedNotes {
    /// The seeds of the last list.
    pub(crate) fn seeds(&self) -> &[Addr] {
        self.lists.last().map_or(&[], |list| &list.seeds)
    }

    /// The name of the network.
    pub(crate) fn network(&self) -> &str {
        &self.network
    }

    /// The seeds of CONFIG and of all lists, in sorted order.
    pub(crate) fn all_seeds(&self) -> Vec<Addr> {
        let listed = self.lists.iter().flat_map(|list| &list.seeds);
        let seeds: BTreeSet<Addr> = listed.chain(&self.config.seeds).copied().collect();
        seeds.into_iter().collect()
    }
}

/// The condition under which a peer may use its data with seeds that it has never had. Those may
/// have replaced its former seeds one by one, or belong to another network.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Descent {
    /// One of these seeds has to be in an earlier list of the present ones.
    pub former_seeds: Vec<Addr>,
    /// The error with which the peer ends otherwise.
    pub refusal: String,
    /// Whether the seeds have turned out to be those of another network.
    pub is_refuted: bool,
}

impl Network {
    /// Makes a peer serve no client and no other peer until the lists of its seeds show this
    /// descent.
    #[cfg(feature = "durable")]
    pub(crate) fn require_descent(&mut self, descent: Descent) {
        self.descent = Some(Box::new(descent));
    }

    pub(crate) fn needs_descent(&self) -> bool {
        self.descent.is_some()
    }

    /// Decides the required descent by the history that a seed has sent. Returns whether the data
    /// is of this network.
    pub(crate) fn check_descent(&mut self, lists: &[SeedList]) -> bool {
        let Some(descent) = &mut self.descent else { return true };

        let mut seeds = lists.iter().flat_map(|list| &list.seeds);
        descent.is_refuted |= !seeds.any(|seed| descent.former_seeds.contains(seed));
        self.descent.take_if(|descent| !descent.is_refuted).is_some()
    }

    /// The error of a peer that has stopped itself, because its data is of another network.
    pub(crate) fn refusal(&self) -> Option<&str> {
        let descent = self.descent.as_ref()?;
        descent.is_refuted.then_some(&descent.refusal)
    }
}

impl Network {
    /// A number that rises whenever the notes may have changed.
    pub(crate) fn revision(&self) -> u64 {
        *self.revision
    }

    /// What the host has to keep on disk, so that `Network::recall` can continue after a restart.
    #[doc(hidden)]
    pub fn notes(&self) -> SeedNotes {
        let others =
            self.identities.keys().filter(|seed| self.own.is_none_or(|own| own.addr != **seed));
        SeedNotes {
            network: self.name.clone(),
            config: self.config.clone(),
            lists: self.latest_lists(),
            hints: self.hints.iter().map(|(seed, hint)| (*seed, *hint)).collect(),
            identities: self.pins_of(&others.copied().collect::<Vec<_>>()),
        }
    }

    /// The latest lists of this process, oldest first. Those that are set aside count.
    pub(crate) fn latest_lists(&self) -> Vec<SeedList> {
        let mut lists = if self.aside.is_empty() {
            self.known_lists().cloned().collect()
        } else {
            self.aside.clone()
        };

        // The oldest lists are dropped until the rest are within `MAX_TAUGHT`.
        let mut seeds_from_here: usize = lists.iter().map(|list| list.seeds.len()).sum();
        lists.retain(|list| {
            let fits = seeds_from_here <= MAX_TAUGHT;
            seeds_from_here -= list.seeds.len();
            fits
        });
        lists
    }

    /// Restores what this process knew about its seeds before a restart. `notes` has the CONFIG of
    /// the last run, its seed lists, and the IP addresses of seeds with host names. `pins` are the
    /// identities that it expected of the seeds, oldest first.
    ///
    /// Returns the stored seed lists that still apply, for the caller to put in force.
    pub(crate) fn recall(
        &mut self,
        notes: Option<SeedNotes>,
        pins: impl IntoIterator<Item = (Addr, Identity)>,
    ) -> Vec<SeedList> {
        let present = std::mem::take(&mut self.config);
        for (seed, identity) in pins {
            self.meet(seed, identity);
        }

        // The notes of another network do not apply. Nor do the stored lists if CONFIG was edited
        // between the runs, unless one of them has exactly the new seeds. Even one added seed can
        // thus make this process begin again from CONFIG.
        let mut notes = notes.filter(|notes| notes.network == self.name).unwrap_or_default();
        let is_config_changed = notes.config.seeds != present.seeds;
        if is_config_changed && !notes.lists.iter().any(|list| list.seeds == present.seeds) {
            notes.lists.clear();
        }

        // Restore the CONFIG of the last run, and then apply the present one as if it had just been
        // read. So an edit between the two runs is still recognised as an edit.
        self.config = notes.config;
        self.hints.extend(notes.hints);
        self.configure(present.seeds, Some(present.identities));

        notes.lists.retain(SeedList::is_well_formed);
        notes.lists
    }

    /// Applies a CONFIG that was just read. If it gives a seed an identity that the last CONFIG did
    /// not have, that identity is expected of the seed from now on. Without `identities`, those of
    /// the last CONFIG stay.
    pub(crate) fn configure(
        &mut self,
        seeds: Vec<Addr>,
        identities: Option<Vec<(Addr, Identity)>>,
    ) {
        let last = std::mem::take(&mut self.config);
        let identities = identities.unwrap_or_else(|| last.identities.clone());
        for (seed, identity) in identities.iter().filter(|pin| !last.identities.contains(pin)) {
            self.meet(*seed, *identity);
        }

        // `read_at` is the number of the list that was in force when CONFIG got these seeds. It
        // later shows whether the edit is still a request, or was fulfilled since.
        let had_seeds = !last.seeds.is_empty();
        let before = had_seeds.then_some(LastConfig { seeds: &last.seeds, read_at: last.read_at });
        let read_at = course::decide(self.known_lists(), before, &seeds, None).read_at;

        self.config = Config { seeds, identities, read_at };
        if self.config != last {
            *self.revision += 1;
        }
    }
}
