//! Which list of seeds this peer follows: the one that the seeds have in force, or that of CONFIG.

use std::sync::Arc;
use std::time::Duration;

use super::connections::SeedConnections;
use crate::proto::base::address::Addr;
use crate::proto::base::signature::{Signer, Signing};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::{BEHIND_ADVICE, Network};
use crate::proto::membership::seed_list::SeedList;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;

/// Time without a quorum of seeds after which this peer adopts the seed list of the seeds that
/// still answer. An operator may have removed the others.
pub(super) const LOST_AFTER: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub struct SeedLists {
    /// Seed lists received from each seed that this peer has not adopted yet.
    lists: SortedMap<Addr, Vec<SeedList>>,
    /// The seeds in CONFIG, which may differ from the seeds in force.
    configured: Vec<Addr>,
    /// Whether CONFIG was read again and differs from the seeds in force.
    is_config_new: bool,
    /// Checks the signatures of seed lists. None over plain links.
    signing: Signing,
}

impl SeedLists {
    pub(super) fn new(network: &Network) -> Self {
        Self { configured: network.seeds().to_vec(), ..Self::default() }
    }

    pub fn sign_with(&mut self, signer: Arc<dyn Signer>) {
        self.signing = Some(signer);
    }

    /// Number of the latest list of seeds that a seed has sent, if this peer has not adopted that
    /// list.
    pub fn last_list_of(&self, seed: &Addr) -> Option<u64> {
        Some(self.lists.get(seed)?.last()?.number)
    }

    /// Forgets the lists that seeds have sent, because another list is in force.
    pub(super) fn clear(&mut self) {
        self.lists.clear();
    }

    /// Handles a seed's history of seed lists. Over encrypted links, a list is adopted if a quorum
    /// of the previous list signed it. Over plain links, a quorum of seeds must send it. Otherwise
    /// a process that answers at a dead seed's address could name seeds of its own.
    pub(super) fn received(&mut self, cx: &mut Context, seed: Addr, lists: Vec<SeedList>) {
        let network = &cx.config.network;
        if !network.seeds().contains(&seed) {
            return;
        }
        let signer = self.signing.as_ref();
        let proven = signer.map_or(0, |signer| network.proven(&lists, signer.as_ref()));
        let accepted = if proven > 0 {
            lists.into_iter().take(proven).collect()
        } else {
            self.lists.insert(seed, lists);
            self.agreed_lists(network)
        };
        self.follow(cx, accepted);
    }

    /// The history up to the newest list that a quorum of the current seeds has sent. Empty if this
    /// peer already has that list.
    fn agreed_lists(&self, network: &Network) -> Vec<SeedList> {
        let known = network.told_number();
        let sent = self.lists.values().flatten().filter(|list| list.number > known);
        let is_agreed = |list: &&SeedList| {
            self.lists.values().filter(|sent| has_list(sent, list)).count() >= network.quorum()
        };
        let latest = sent.filter(is_agreed).max_by_key(|list| list.number);
        latest.map_or_else(Vec::new, |list| self.lists_up_to(list))
    }

    /// The lists that all connected seeds have in force. Empty if they differ.
    fn lists_of_all_connected(&self, connections: &SeedConnections) -> Vec<SeedList> {
        let mut sent = connections
            .all_connected()
            .map(|seed| self.lists.get(seed).and_then(|sent| sent.last()));
        let Some(Some(first)) = sent.next() else { return Vec::new() };
        let all = sent.all(|other| other.is_some_and(|other| other.is_same(first)));
        if all { self.lists_up_to(first) } else { Vec::new() }
    }

    fn lists_up_to(&self, list: &SeedList) -> Vec<SeedList> {
        let sent = self.lists.values().find(|sent| has_list(sent, list)).into_iter().flatten();
        sent.take_while(|sent| sent.number <= list.number).cloned().collect()
    }

    /// Without a quorum, adopts the seed list of the seeds that still answer. An old CONFIG may
    /// list only a few seeds that still exist. Over encrypted links, a peer that was accepted
    /// before waits for [`LOST_AFTER`]: the other seeds may be back soon, and the remaining one may
    /// lie.
    pub(super) fn follow_remaining(
        &mut self,
        cx: &mut Context,
        connections: &SeedConnections,
        was_accepted: bool,
    ) {
        if self.signing.is_none() || are_seeds_lost(cx.now(), connections, was_accepted) {
            let lists = self.lists_of_all_connected(connections);
            self.follow(cx, lists);
        }
    }

    fn follow(&mut self, cx: &mut Context, lists: Vec<SeedList>) {
        let before = cx.config.network.seeds().to_vec();
        if !cx.config.network_mut().follow(lists) {
            return;
        }
        self.compare_config(cx);
        // Each newcomer gets the list in force. Usually that has the same seeds as its CONFIG, and
        // nothing changes.
        if before != cx.config.network.seeds() {
            cx.report(PeerEvent::SeedsReplaced);
        }
    }

    /// Logs the list in force. Logs a warning if CONFIG has another one.
    fn compare_config(&self, cx: &mut Context) {
        let network = &cx.config.network;
        let in_force = Addr::join(network.seeds());
        let mut keys = vec![("number", network.list().number.to_string()), ("in-force", in_force)];
        let is_first = network.list().number == 1;
        let severity = if is_first { Severity::Debug } else { Severity::Info };
        let is_behind = network.seeds() != self.configured;
        cx.turn().note(severity, "seed list in force", keys.clone());
        if is_behind {
            keys.push(("advice", BEHIND_ADVICE.to_owned()));
            cx.turn().note(Severity::Warn, "CONFIG is behind", keys);
        }
    }

    /// Handles a CONFIG that was read again.
    pub(super) fn configure(&mut self, cx: &mut Context, seeds: Vec<Addr>) {
        self.is_config_new = seeds != cx.config.network.seeds();
        self.configured = seeds;
        self.compare_config(cx);
    }

    /// Starts again with the seeds in CONFIG, if that was changed and the present seeds do not serve this
    /// peer. Returns whether it has done so.
    pub(super) fn fall_back_on_config(
        &mut self,
        cx: &mut Context,
        connections: &SeedConnections,
    ) -> bool {
        let is_served = connections.connected() >= cx.quorum() && cx.own.is_registered();
        if is_served || !std::mem::take(&mut self.is_config_new) {
            return false;
        }
        cx.config.network_mut().assume(self.configured.clone());
        cx.report(PeerEvent::SeedsReplaced);
        true
    }
}

/// Whether the present seeds may be gone for good: no quorum of them has ever accepted this peer, or
/// none was connected for [`LOST_AFTER`].
pub(super) fn are_seeds_lost(now: Time, connections: &SeedConnections, was_accepted: bool) -> bool {
    !was_accepted || connections.without_quorum_for(now) >= LOST_AFTER
}

fn has_list(sent: &[SeedList], list: &SeedList) -> bool {
    sent.iter().any(|sent| sent.is_same(list))
}
