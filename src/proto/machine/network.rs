//! The network that a process belongs to: its name and its history of seed lists.
//!
//! The number of a list never changes. Each list has at most one seed more or less than the list
//! before it, so that quorums of the two always overlap (docs/design/seed-list.md). CONFIG is only
//! the starting point. Until seeds report the list in force, the process treats its CONFIG as list
//! number 1.

pub(crate) mod chain;
mod course;
mod hints;
pub(crate) mod listed;
pub mod notes;
mod pins;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use self::course::Course;
use self::course::LastConfig;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::membership::seed_list::{FORCED_STEP, SeedList};
use crate::proto::message::{Hello, Purpose, Refused, Role};

/// Maximum number of recent seed lists kept. Operators change lists by hand, so there are few. Old
/// lists are rarely needed, since a record refers only to the list of its latest vote.
pub(crate) const MAX_LISTS: usize = 1_024;

/// Maximum number of seed addresses in a hello. More would not fit the opening frame. A process
/// that has only its CONFIG sends them, so receivers can tell an upcoming seed list from another
/// network's.
pub(crate) const MAX_NAMED: usize = 32;

/// The network that this process belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Network {
    /// The network's name. Networks with different names reject each other.
    pub name: String,
    /// The lists by number. The last one is in force, unless this process lacks a later one.
    lists: BTreeMap<u64, DigestedList>,
    in_force: DigestedList,
    /// Whether `in_force` is only assumed from CONFIG, because no seed has reported a list yet.
    assumed: bool,
    /// The lists that a peer has set aside while it tries the seeds of its CONFIG.
    aside: Vec<SeedList>,
    /// CONFIG as it was read last.
    config: Config,
    /// The identities of each seed, the present one first.
    identities: BTreeMap<Addr, Vec<Identity>>,
    /// This process, if it is a seed with a key.
    own: Option<OwnPin>,
    /// Where each seed with a host name was last seen.
    hints: BTreeMap<Addr, Hint>,
    /// Set while it is unknown whether a peer's data is of this network.
    descent: Option<Box<notes::Descent>>,
    /// Rises with each change that the host has to write to disk.
    revision: IgnoredInEq<u64>,
}

/// A seed list, with the digest by which a hello names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct DigestedList {
    list: SeedList,
    digest: [u8; 32],
}

impl DigestedList {
    fn of(list: SeedList) -> Self {
        Self { digest: list.digest(), list }
    }
}

/// The address and the identity of a seed in its own process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct OwnPin {
    addr: Addr,
    identity: Identity,
}

/// The content of CONFIG.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Config {
    /// In sorted order.
    seeds: Vec<Addr>,
    identities: Vec<(Addr, Identity)>,
    /// The number of the list that was in force when these seeds were first read.
    read_at: u64,
}

/// The *hint* of a seed with a host name: the IP addresses at which it was last reached. They are
/// tried after those from DNS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Hint {
    /// The address at which this process has last reached the seed.
    reached: Option<Addr>,
    /// The address at which another seed has reached it.
    reported: Option<Addr>,
}

/// The name of a network if an embedding program gives no other.
pub const DEFAULT_NETWORK: &str = "rumormill";

impl Network {
    /// Creates a network with this name and these seeds, in any order.
    pub fn new(name: impl Into<String>, seeds: impl IntoIterator<Item = Addr>) -> Self {
        let first = DigestedList::of(SeedList::first(seeds));
        Self {
            name: name.into(),
            lists: BTreeMap::from([(first.list.number, first.clone())]),
            config: Config { seeds: first.list.seeds.clone(), ..Config::default() },
            in_force: first,
            assumed: true,
            aside: Vec::new(),
            identities: BTreeMap::new(),
            own: None,
            hints: BTreeMap::new(),
            descent: None,
            revision: IgnoredInEq(0),
        }
    }

    /// Creates a network without seeds. Its member list is either fixed or exchanged between peers
    /// ([`PeerConfig::membership`](super::config::PeerConfig::membership)).
    pub fn without_seeds(name: impl Into<String>) -> Self {
        Self::new(name, [])
    }

    /// Pins a seed's identity. A process with any other identity is rejected at that address.
    #[must_use]
    pub fn with_identity(mut self, seed: Addr, identity: Identity) -> Self {
        self.config.identities.retain(|(named, _)| *named != seed);
        self.config.identities.push((seed, identity));
        self.meet(seed, identity);
        self
    }

    /// Returns the identity of the seed at this address, if the settings or the active seed list
    /// contain it.
    pub fn identity(&self, seed: &Addr) -> Option<Identity> {
        self.pin_of(seed).or_else(|| self.list().identities.get(seed).copied())
    }

    /// Returns whether seeds decide on membership.
    pub fn has_seeds(&self) -> bool {
        !self.seeds().is_empty()
    }

    /// The seeds in sorted order. A vote identifies a seed by its index in this list.
    pub fn seeds(&self) -> &[Addr] {
        &self.list().seeds
    }

    /// Returns the quorum size: ⌊n/2⌋+1 of the n active seeds, reachable or not.
    pub fn quorum(&self) -> usize {
        self.list().quorum()
    }

    /// SHA-256 over the sorted seed list.
    #[doc(hidden)]
    pub fn digest(&self) -> [u8; 32] {
        self.in_force.digest
    }

    /// The latest list that this process has.
    #[doc(hidden)]
    pub fn list(&self) -> &SeedList {
        &self.in_force.list
    }

    /// The list with this number, if it is remembered.
    pub(crate) fn list_of(&self, number: u64) -> Option<&SeedList> {
        self.lists.get(&number).map(|kept| &kept.list)
    }

    /// Whether no seed has reported the list in force yet.
    pub(crate) fn is_assumed(&self) -> bool {
        self.assumed
    }

    /// The number of the list in force, as it is sent to others. 0 if this process has only its
    /// CONFIG.
    #[doc(hidden)]
    pub fn told_number(&self) -> u64 {
        if self.assumed { 0 } else { self.list().number }
    }

    /// Whether a list with these seeds is or was in force, according to the lists of this process.
    pub(crate) fn has_had(&self, seeds: &[Addr]) -> bool {
        self.lists.values().any(|kept| kept.list.seeds == seeds)
    }

    /// The lists that are or were in force, oldest first. A list that is only assumed is left out.
    fn known_lists(&self) -> impl DoubleEndedIterator<Item = &SeedList> {
        let lists = if self.assumed { None } else { Some(self.lists.values()) };
        lists.into_iter().flatten().map(|kept| &kept.list)
    }

    /// The time of the list that has brought the seeds in force. A new identity does not count.
    pub(crate) fn seeds_since(&self) -> u64 {
        let same = self.known_lists().rev().take_while(|list| list.seeds == self.seeds());
        same.last().map_or(0, |list| list.since)
    }

    /// The seeds in CONFIG, in sorted order.
    pub(crate) fn configured(&self) -> &[Addr] {
        &self.config.seeds
    }

    /// Whether the list in force or CONFIG has this seed.
    fn is_named(&self, seed: &Addr) -> bool {
        self.list().contains(seed) || self.config.seeds.contains(seed)
    }

    /// How CONFIG relates to the list in force, and so whether it requests a change. `seed` is this
    /// process, if it wants to be a seed.
    pub(crate) fn course(&self, seed: Option<Addr>) -> Course {
        let Config { seeds, read_at, .. } = &self.config;
        let last = LastConfig { seeds, read_at: *read_at };
        course::decide(self.known_lists(), Some(last), seeds, seed).course
    }

    /// The lists after this number, for a process that lacks them.
    pub(crate) fn lists_after(&self, number: u64) -> Vec<SeedList> {
        self.lists.range(number + 1..).map(|(_, kept)| kept.list.clone()).collect()
    }

    /// The lists to send to a seed that has those up to this number. It also gets the latest ones
    /// of those, which show whether its own are of a second founding.
    pub(crate) fn lists_for_seed(&self, number: u64) -> Vec<SeedList> {
        let before_latest = self.latest_lists().first().map_or(u64::MAX, |list| list.number - 1);
        self.lists_after(number.min(before_latest))
    }

    /// Whether the consecutive `lists` extend this process's history without a gap. Votes cast
    /// under a missing list could not be checked. Lists imposed by `--force-new-network` are
    /// exempt, because they skip numbers.
    pub(crate) fn is_continued_by(&self, lists: &[SeedList]) -> bool {
        let first = lists.first().map_or(u64::MAX, |list| list.number);
        let leaves_no_gap = first <= self.told_number() + 1;
        let is_forced = first.is_multiple_of(FORCED_STEP);
        let replaces_all = lists.len() >= MAX_LISTS;
        leaves_no_gap || is_forced || replaces_all
    }

    /// Adopts seed lists that are in force, or were. The one with the greatest number is in force
    /// afterwards. Returns whether the list in force has changed for this process.
    #[doc(hidden)]
    pub fn follow(&mut self, lists: Vec<SeedList>) -> bool {
        if lists.is_empty() {
            return false;
        }
        let before = self.told_number();

        // Until now the process may only have had the seeds of CONFIG. They were no agreed list.
        if self.assumed {
            self.lists.clear();
        }
        for list in lists {
            for (seed, name) in &list.names {
                // The name is remembered so that the seed can be dialled. If the name is invalid,
                // no process can reach that seed anyway.
                let _ = Addr::named(name, seed.port());
            }
            self.lists.insert(list.number, DigestedList::of(list));
        }
        while self.lists.len() > MAX_LISTS {
            self.lists.pop_first();
        }

        if let Some((_, last)) = self.lists.last_key_value() {
            self.in_force = last.clone();
            self.assumed = false;
        }

        // `read_at` is the number of the list that was in force when CONFIG was edited. If no list
        // was known then, it is `u64::MAX`, and this list takes that place.
        self.config.read_at = self.config.read_at.min(self.told_number());

        // The host has to write the new lists to disk.
        *self.revision += 1;
        before != self.told_number()
    }

    /// Starts again with the seeds in CONFIG.
    pub(crate) fn assume(&mut self, seeds: impl IntoIterator<Item = Addr>) {
        let fresh = Self::new("", seeds);
        self.lists = fresh.lists;
        self.in_force = fresh.in_force;
        self.assumed = fresh.assumed;
        *self.revision += 1;
    }

    /// Starts again with the seeds in CONFIG, and keeps the lists for [`Network::return_to_lists`].
    pub(crate) fn try_config(&mut self) {
        self.aside = self.latest_lists();
        self.assume(self.config.seeds.clone());
    }

    pub(crate) fn has_lists_aside(&self) -> bool {
        !self.aside.is_empty()
    }

    /// Puts the lists in force again that were set aside.
    pub(crate) fn return_to_lists(&mut self) {
        self.assume([]);
        let lists = std::mem::take(&mut self.aside);
        self.follow(lists);
    }

    pub(crate) fn forget_lists_aside(&mut self) {
        if self.has_lists_aside() {
            self.aside = Vec::new();
            *self.revision += 1;
        }
    }

    /// The first message of a connection that this process opens. The receiver checks by it that
    /// both belong to one network. The clock and the identity are filled in later.
    #[doc(hidden)]
    pub fn hello(
        &self,
        role: Role,
        from: Addr,
        incarnation: Incarnation,
        purpose: Purpose,
    ) -> Hello {
        // A process that has not received a seed list yet names the seeds in its CONFIG. By
        // comparing them with its own seeds, the receiver can tell a planned change of the list
        // from another network.
        let names_seeds = self.assumed && self.seeds().len() <= MAX_NAMED;
        Hello {
            network: self.name.clone(),
            list: self.told_number(),
            seeds: self.digest(),
            config: if names_seeds { self.seeds().to_vec() } else { Vec::new() },
            role,
            from,
            incarnation,
            purpose,
            clock: 0,
            introduction: None,
            identity: None,
        }
    }

    /// Refuses a caller whose seed list shows that it belongs to another network. A newer or older
    /// list of this network is accepted. So is a CONFIG that holds the next list, or equals this
    /// one's.
    pub(crate) fn objection(&self, hello: &Hello) -> Option<Refused> {
        if self.is_of_this_network(hello) { None } else { Some(Refused::SeedList) }
    }

    /// Whether the seed list in a caller's hello can be one of this network. `hello.list` is the
    /// number of that list, and `hello.seeds` its digest.
    fn is_of_this_network(&self, hello: &Hello) -> bool {
        // A list that this process has too is accepted. A network without seeds accepts no other.
        if self.lists.values().any(|kept| kept.digest == hello.seeds) {
            return true;
        }
        if !self.has_seeds() {
            return false;
        }

        // The caller has received no list yet, and names the seeds in its CONFIG. They may differ a
        // little from the list in force, because the file may be older or newer. But if this
        // process has no list either, and the caller is a seed, a network is being founded. That
        // needs exactly the same seeds.
        if hello.list == 0 {
            let is_founding = self.assumed && hello.role == Role::Seed;
            let is_near = !hello.config.is_empty() && self.list().admits(&hello.config);
            return !is_founding && (is_near || hello.config == self.config.seeds);
        }

        // The caller has a list that is unknown here. It is foreign only if this process has
        // another one with the same number.
        if self.assumed || !self.lists.contains_key(&hello.list) {
            return true;
        }

        // One exception: this process may have founded a network by mistake, and received the later
        // lists of the real one since. Then the hashes that link its lists do not fit, and its own
        // old list is the wrong one. So a seed of the list in force is accepted.
        let is_listed_seed = hello.role == Role::Seed && self.list().contains(&hello.from);
        is_listed_seed && self.is_broken_after(hello.list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::signature::Signer;
    use crate::proto::base::signature::toy::Toy;

    fn seed(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn list(number: u64, ports: &[u16]) -> SeedList {
        SeedList { number, since: number, ..SeedList::first(ports.iter().copied().map(seed)) }
    }

    fn network(lists: &[&[u16]]) -> Network {
        let mut network = Network::new("test", lists[0].iter().copied().map(seed));
        network.follow((1..).zip(lists).map(|(number, ports)| list(number, ports)).collect());
        network
    }

    #[test]
    fn a_caller_may_have_an_older_or_newer_seed_list_but_no_foreign_one() {
        let here = network(&[&[1, 2, 3], &[1, 2, 3, 4], &[2, 3, 4]]);
        let (seed_role, peer_role) = (Role::Seed, Role::Peer);
        let hello = |network: &Network, role| network.hello(role, seed(9), 1, Purpose::Link);
        let of = |ports: &[u16]| Network::new("test", ports.iter().copied().map(seed));
        for (what, other, welcome) in [
            ("the same", here.clone(), true),
            ("behind by one", network(&[&[1, 2, 3], &[1, 2, 3, 4]]), true),
            ("ahead", network(&[&[1, 2, 3], &[1, 2, 3, 4], &[2, 3, 4], &[2, 3]]), true),
            ("another network", network(&[&[5, 6]]), false),
            ("with the first CONFIG", of(&[1, 2, 3]), true),
            ("with the CONFIG that comes next", of(&[2, 3, 4, 5]), true),
            ("with one seed for another", of(&[2, 3, 5]), true),
            ("with two more", of(&[2, 3, 4, 5, 6]), true), // it hears that this is too much at once
            ("with two others", of(&[2, 5, 6]), false),
            ("without seeds", of(&[]), false),
        ] {
            for role in [seed_role, peer_role] {
                let refused = here.objection(&hello(&other, role));
                assert_eq!(refused.is_none(), welcome, "{what}: {refused:?}");
            }
        }
        let fresh = of(&[1, 2, 3]);
        assert_eq!(
            fresh.objection(&hello(&here, seed_role)),
            None,
            "it hears which list is in force"
        );
        let other = of(&[1, 2, 3, 4]);
        assert_eq!(fresh.objection(&hello(&other, seed_role)), Some(Refused::SeedList));
        assert_eq!(fresh.objection(&hello(&other, peer_role)), None);
        let open = of(&[]);
        assert_eq!(open.objection(&hello(&open, peer_role)), None);
        assert_eq!(open.objection(&hello(&here, peer_role)), Some(Refused::SeedList));
    }

    #[test]
    fn an_unsigned_seed_list_cannot_authorise_the_next() {
        let identities: std::collections::BTreeMap<Addr, Identity> =
            [1, 2, 3].map(|port| (seed(port), Toy(9).identity())).into();
        let told = SeedList { identities: identities.clone(), ..list(1, &[1, 2, 3]) };
        let mut next = SeedList { identities, ..list(2, &[1, 2]) };
        let statement = next.statement("test");
        next.accepts = [1, 2, 3].map(|port| (seed(port), Toy(9).sign(&statement))).into();
        let mut here = Network::new("test", [1, 2, 3].map(seed));
        here.follow(vec![told]);
        assert_eq!(here.proven(std::slice::from_ref(&next), &Toy(0)), 0);
        let known = [1, 2, 3]
            .into_iter()
            .fold(here, |network, port| network.with_identity(seed(port), Toy(9).identity()));
        assert_eq!(known.proven(&[next], &Toy(0)), 1, "the settings do");
    }
}
