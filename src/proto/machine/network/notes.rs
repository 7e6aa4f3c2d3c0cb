//! What a node keeps about its seeds across a restart.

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
#[doc(hidden)]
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
}

impl Network {
    /// A number that rises whenever the notes may have changed.
    #[doc(hidden)]
    pub fn revision(&self) -> u64 {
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

    /// Continues from the `notes` of before a restart. `pins` are the identities of seeds, oldest
    /// first. Returns the seed lists of the notes that still apply.
    pub(crate) fn recall(
        &mut self,
        notes: Option<SeedNotes>,
        pins: impl IntoIterator<Item = (Addr, Identity)>,
    ) -> Vec<SeedList> {
        let present = std::mem::take(&mut self.config);
        for (seed, identity) in pins {
            self.meet(seed, identity);
        }

        // The notes of another network do not apply. Nor do their lists, if CONFIG was changed to
        // seeds that none of them has.
        let mut notes = notes.filter(|notes| notes.network == self.name).unwrap_or_default();
        let is_config_changed = notes.config.seeds != present.seeds;
        if is_config_changed && !notes.lists.iter().any(|list| list.seeds == present.seeds) {
            notes.lists.clear();
        }

        // The present CONFIG is read as the successor of the last run's. So an edit between the two
        // runs counts like any other.
        self.config = notes.config;
        self.hints.extend(notes.hints);
        self.configure(present.seeds, Some(present.identities));

        notes.lists.retain(SeedList::is_well_formed);
        notes.lists
    }

    /// Takes a CONFIG that was read. An identity that is new in it replaces the pin. Without
    /// `identities`, those of the last CONFIG stay.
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

        // An edit is a request from the list in force on. Unchanged seeds keep their number.
        let had_seeds = !last.seeds.is_empty();
        let before = had_seeds.then_some(LastConfig { seeds: &last.seeds, read_at: last.read_at });
        let read_at = course::decide(self.known_lists(), before, &seeds, None).read_at;

        self.config = Config { seeds, identities, read_at };
        if self.config != last {
            *self.revision += 1;
        }
    }
}
