//! What a node keeps about its seeds across a restart.

use serde::{Deserialize, Serialize};

use super::{Config, Hint, Network, course};
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::membership::seed_list::SeedList;

/// Maximum number of seeds in all lists that a peer keeps or teaches. That is about 80 changes of three
/// seeds. It bounds the signatures that one message makes a seed check.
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

    #[doc(hidden)]
    pub fn notes(&self) -> SeedNotes {
        let others =
            self.identities.keys().filter(|seed| self.own.is_none_or(|(me, _)| me != **seed));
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
        let mut seeds: usize = lists.iter().map(|list| list.seeds.len()).sum();
        lists.retain(|list| {
            let fits = seeds <= MAX_TAUGHT;
            seeds -= list.seeds.len();
            fits
        });
        lists
    }

    /// Continues from before a restart. `pins` are the identities of seeds, oldest first. Returns the lists
    /// of the notes, unless CONFIG was changed to seeds that none of them has.
    pub(crate) fn recall(
        &mut self,
        notes: Option<SeedNotes>,
        pins: impl IntoIterator<Item = (Addr, Identity)>,
    ) -> Vec<SeedList> {
        let present = std::mem::take(&mut self.config);
        pins.into_iter().for_each(|(seed, identity)| self.meet(seed, identity));
        let mut notes = notes.filter(|notes| notes.network == self.name).unwrap_or_default();
        let is_known = |seeds: &[Addr]| seeds == present.seeds;
        if !is_known(&notes.config.seeds) && !notes.lists.iter().any(|list| is_known(&list.seeds)) {
            notes.lists.clear();
        }
        self.config = notes.config;
        self.hints.extend(notes.hints);
        self.configure(present.seeds, Some(present.identities));
        notes.lists.retain(SeedList::is_well_formed);
        notes.lists
    }

    /// Takes a CONFIG that was read. An identity that is new in it replaces the pin. Without `identities`,
    /// those of the last CONFIG stay.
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
        let before = (!last.seeds.is_empty()).then_some((&last.seeds[..], last.read_at));
        let (_, read_at) = course::decide(self.known_lists(), before, &seeds, None);
        self.config = Config { seeds, identities, read_at };
        *self.revision += u64::from(self.config != last);
    }
}
