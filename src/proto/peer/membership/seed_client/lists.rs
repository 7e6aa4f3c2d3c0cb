//! Which list of seeds this peer follows, and what it does if the seeds have an earlier one or none answers.
//!
//! A peer keeps its newest list, and teaches it to seeds that have forgotten it. It gives that list up in
//! two cases: a quorum of its own seeds cannot be taught, or the seeds of its CONFIG serve it instead.

use std::sync::Arc;
use std::time::Duration;

use super::connections::SeedConnections;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signer, Signing};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::{Time, track_since};
use crate::proto::base::timers::{Alarm, earliest};
use crate::proto::machine::event::Severity;
use crate::proto::machine::network::Network;
use crate::proto::machine::network::chain::{Backing, Checked};
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::seed_lists::ListNews;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;

/// Time without a quorum of seeds after which this peer adopts the seed list of the seeds that
/// still answer. An operator may have removed the others.
pub(super) const LOST_AFTER: Duration = Duration::from_secs(600);
/// Time for which a quorum of seeds may contradict this peer's list. Each peer polls in that time, and one
/// of them may have the signatures that the seeds can check.
const TEACHING_TIME: Duration = Duration::from_secs(10);
/// Time for which a peer that no seeds serve tries those of its list, or those of its CONFIG.
const TRIAL_TIME: Duration = Duration::from_secs(5);

/// Time in which the seeds may adopt a CONFIG that this peer has just read again. Operators send SIGHUP to all
/// processes at once, so a difference is no reason for a warning before then.
const ADOPTION_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct SeedLists {
    /// The lists that each seed has sent last over its present connection.
    sent: SortedMap<Addr, Vec<SeedList>>,
    /// Whether a quorum of the present seeds has accepted this peer.
    pub(super) was_accepted: bool,
    /// Whether the seeds of CONFIG are worth a try if the present ones do not serve this peer.
    tries_config: bool,
    /// The end of the present trial.
    trial_ends: Time,
    /// Time since which a quorum of seeds contradicts this peer's list.
    contradicted_since: Option<Time>,
    /// The end of the [`ADOPTION_TIME`], while it lasts.
    adoption_ends: Option<Time>,
    pub(super) alarm: Alarm,
    /// Checks the signatures of seed lists. None over plain links.
    signing: Signing,
}

impl SeedLists {
    pub fn sign_with(&mut self, signer: Arc<dyn Signer>) {
        self.signing = Some(signer);
    }

    /// Begins with the lists from before a restart, if there are any.
    pub(super) fn start(&mut self, cx: &mut Context) {
        let network = &cx.config.network;
        if !network.is_assumed() {
            self.tries_config = network.seeds() != network.configured();
            self.trial_ends = cx.now() + TRIAL_TIME;
            self.log_list(cx);
        }
    }

    /// Number of the latest list that a seed has sent.
    pub fn last_list_of(&self, seed: &Addr) -> Option<u64> {
        Some(self.sent.get(seed)?.last()?.number)
    }

    /// The number after which a poll requests the lists of a seed. Only a seed's own lists show that it has
    /// forgotten some, and none can be behind the first.
    pub(super) fn known_of(&self, network: &Network, seed: &Addr, is_connected: bool) -> u64 {
        let own = network.told_number();
        match self.last_list_of(seed) {
            Some(theirs) if is_connected => theirs.min(own),
            _ if own == 1 => 1,
            _ => 0,
        }
    }

    /// Begins anew with a seed, because it may have started with other data.
    pub(super) fn connected(&mut self, seed: &Addr) {
        self.sent.remove(seed);
    }

    pub fn reached(&self, cx: &mut Context, seed: Addr, at: Addr) {
        cx.config.network_mut().add_reached(seed, at);
    }

    /// Handles a seed's report of where it reaches the others. Returns the seeds that have a new address.
    pub(super) fn addresses_received(
        &self,
        cx: &mut Context,
        addresses: &[(Addr, Addr)],
    ) -> Vec<Addr> {
        cx.config.network_mut().add_reported(addresses, self.signing.is_some())
    }

    /// Handles a seed that refuses this peer's list. A peer that was accepted ignores that, or one seed
    /// could make it trust the seeds that remain.
    pub(super) fn refused(&mut self, cx: &Context) {
        if !self.was_accepted && !cx.config.network.is_assumed() && !self.tries_config {
            (self.tries_config, self.trial_ends) = (true, cx.now());
        }
    }

    /// Handles a seed's history of seed lists. One seed's word is not enough, because a process that
    /// answers at a dead seed's address could name seeds of its own.
    pub(super) fn received(
        &mut self,
        cx: &mut Context,
        connections: &mut SeedConnections,
        seed: Addr,
        lists: Vec<SeedList>,
    ) {
        if !cx.config.network.seeds().contains(&seed) {
            return;
        }
        let newest = lists.last().map_or(0, |list| list.number);
        cx.config.network_mut().add_signatures(seed, &lists);
        self.sent.insert(seed, lists);
        teach(cx, connections, seed, newest);
        self.follow(cx, seed, None);
    }

    /// Adopts those lists of a seed that count, or those up to a `trusted` one.
    fn follow(&mut self, cx: &mut Context, seed: Addr, trusted: Option<u64>) {
        let has_sent = |by: &Addr, list: &SeedList| {
            let mut sent = self.sent.get(by).into_iter().flatten();
            sent.any(|theirs| theirs.is_same(list) && theirs.identities == list.identities)
        };
        let is_trusted = |list: &SeedList| trusted >= Some(list.number);
        let backing = Backing {
            signer: self.signing.as_deref(),
            has_sent: &has_sent,
            is_trusted: &is_trusted,
        };
        let lists = self.sent.get(&seed).map_or(&[][..], Vec::as_slice);
        let checked = cx.config.network.check(lists, &backing);
        // If CONFIG has the newest seeds, a part of the history would only lead to seeds that may be gone.
        let has_these_seeds = |list: &SeedList| list.seeds == cx.config.network.seeds();
        if cx.config.network.is_assumed()
            && lists.last().is_some_and(has_these_seeds)
            && !checked.lists.last().is_some_and(has_these_seeds)
        {
            return;
        }
        self.adopt(cx, checked);
    }

    /// Adopts those lists of another member that count. Over encrypted links each needs the signatures of a quorum.
    /// Over plain links nothing is signed, and it is enough that the lists continue the own one.
    pub(super) fn follow_member(&mut self, cx: &mut Context, lists: &[SeedList]) {
        let network = &cx.config.network;
        if network.is_assumed() {
            return;
        }
        let is_trusted =
            self.signing.is_none() && lists.iter().any(|list| list.is_same(network.list()));
        let backing = Backing {
            signer: self.signing.as_deref(),
            has_sent: &|_, _| false,
            is_trusted: &|_| is_trusted,
        };
        let checked = network.check(lists, &backing);
        self.adopt(cx, checked);
        if let Some(newest) = lists.last()
            && newest.number > cx.config.network.told_number()
        {
            let advice = advice::LIST_UNVERIFIED;
            let keys = vec![
                ("number", newest.number.to_string()),
                ("seeds", Addr::join(&newest.seeds)),
                ("advice", advice.to_owned()),
            ];
            cx.warn_once("seed list refused", keys);
        }
    }

    /// Puts the last of these lists in force.
    fn adopt(&mut self, cx: &mut Context, checked: Checked) {
        let network = cx.config.network_mut();
        let (before, aside) = (network.seeds().to_vec(), network.latest_lists().pop());
        checked.identities.into_iter().for_each(|(seed, identity)| network.meet(seed, identity));
        if !network.follow(checked.lists) {
            return;
        }
        self.sent.iter().for_each(|(seed, lists)| network.add_signatures(*seed, lists));
        self.sent.retain(|seed, _| network.seeds().contains(seed));
        if network.has_lists_aside() && aside.is_some_and(|last| last.is_same(network.list())) {
            // The seeds of CONFIG have led back to the same list.
            network.forget_lists_aside();
            self.tries_config = false;
        }
        self.log_list(cx);
        // Each newcomer gets the list in force. Usually that has the same seeds as its CONFIG, and
        // nothing changes.
        if before != cx.config.network.seeds() {
            cx.report(PeerEvent::SeedsReplaced);
        }
    }

    /// Without a quorum, adopts the list that all seeds have that still answer. An old CONFIG may
    /// list only a few seeds that still exist. Over encrypted links, a peer that was accepted
    /// before waits for [`LOST_AFTER`]: the other seeds may be back soon, and the remaining one may
    /// lie.
    pub(super) fn follow_remaining(&mut self, cx: &mut Context, connections: &SeedConnections) {
        let last_of = |seed: &Addr| self.sent.get(seed)?.last();
        if let Some(seed) = connections.first_connected()
            && let Some(list) = last_of(&seed)
            && connections
                .all_connected()
                .all(|seed| last_of(seed).is_some_and(|last| last.is_same(list)))
            && (self.signing.is_none() || self.are_seeds_lost(cx.now(), connections))
        {
            self.follow(cx, seed, Some(list.number));
        }
    }

    /// Whether the present seeds may be gone for good: no quorum of them has ever accepted this peer, or
    /// none was connected for [`LOST_AFTER`].
    pub(super) fn are_seeds_lost(&self, now: Time, connections: &SeedConnections) -> bool {
        !self.was_accepted || connections.without_quorum_for(now) >= LOST_AFTER
    }

    /// Handles a CONFIG that was read again.
    pub(super) fn configure(
        &mut self,
        cx: &mut Context,
        seeds: Vec<Addr>,
        identities: Option<Vec<(Addr, Identity)>>,
    ) {
        let network = cx.config.network_mut();
        network.configure(seeds, identities);
        if network.has_lists_aside() {
            network.return_to_lists();
            cx.report(PeerEvent::SeedsReplaced);
        }
        let network = &cx.config.network;
        (self.tries_config, self.trial_ends) = (network.seeds() != network.configured(), cx.now());
        self.adoption_ends = Some(cx.now() + ADOPTION_TIME);
        self.log_list(cx);
    }

    /// Decides whether this peer stays with its list.
    pub(super) fn reconsider(&mut self, cx: &mut Context, connections: &SeedConnections) {
        self.yield_to_quorum(cx, connections);
        if self.adoption_ends.take_if(|end| *end <= cx.now()).is_some() {
            warn_if_config_is_behind(cx);
        }
        let (now, network) = (cx.now(), &cx.config.network);
        let is_request = network.course(None).is_request();
        let is_served = connections.connected() >= cx.quorum()
            && (cx.own.is_registered() || !is_request && !network.is_assumed());
        if is_served {
            self.tries_config &= is_request;
            cx.config.network_mut().forget_lists_aside();
        } else if self.tries_config && now >= self.trial_ends {
            // The last word of a seed that is gone would lead back to its list.
            self.sent
                .retain(|seed, _| connections.all_connected().any(|connected| connected == seed));
            match cx.config.network_mut() {
                network if network.has_lists_aside() => network.return_to_lists(),
                network => {
                    network.try_config();
                    self.tries_config = network.has_lists_aside();
                }
            }
            (self.was_accepted, self.trial_ends) = (false, now + TRIAL_TIME);
            cx.report(PeerEvent::SeedsReplaced);
        }
        let trial = (self.tries_config && !is_served).then_some(self.trial_ends);
        self.alarm.cancel();
        let teaching_ends = self.contradicted_since.map(|since| since + TEACHING_TIME);
        if let Some(at) = earliest([trial, teaching_ends, self.adoption_ends]) {
            self.alarm.set(at);
        }
    }

    /// Logs the list in force, and a warning if CONFIG has another one that the seeds are not about to adopt.
    fn log_list(&self, cx: &mut Context) {
        let is_first = cx.config.network.list().number == 1;
        let severity = if is_first { Severity::Debug } else { Severity::Info };
        let keys = keys_of_list(cx);
        cx.turn().note(severity, "seed list in force", keys);
        if self.adoption_ends.is_none() {
            warn_if_config_is_behind(cx);
        }
    }

    /// Gives up the lists if a quorum of their own seeds has others, and has not learned these.
    fn yield_to_quorum(&mut self, cx: &mut Context, connections: &SeedConnections) {
        let (now, network) = (cx.now(), &cx.config.network);
        let contradicts = |seed: &&Addr| {
            let last = self.sent.get(*seed).and_then(|lists| lists.last());
            last.is_some_and(|last| {
                last.number <= network.told_number() && !last.is_same(network.list())
            })
        };
        let is_contradicted =
            connections.all_connected().filter(contradicts).count() >= cx.quorum();
        track_since(&mut self.contradicted_since, is_contradicted, now);
        if self.contradicted_since.take_if(|since| now.since(*since) >= TEACHING_TIME).is_some() {
            let seeds = network.seeds().to_vec();
            let keys = vec![("number", network.told_number().to_string())];
            cx.turn().note(Severity::Warn, "seed list given up", keys);
            cx.config.network_mut().assume(seeds);
            cx.report(PeerEvent::SeedsReplaced);
        }
    }
}

/// Sends this peer's lists to a seed whose `newest` one is earlier.
pub(super) fn teach(cx: &mut Context, connections: &mut SeedConnections, seed: Addr, newest: u64) {
    let lists = cx.config.network.latest_lists();
    if lists.last().is_some_and(|list| list.number > newest.max(1)) {
        connections.send(cx, seed, ListNews::Forgotten(lists));
    }
}

fn keys_of_list(cx: &Context) -> Vec<(&'static str, String)> {
    let network = &cx.config.network;
    vec![("number", network.list().number.to_string()), ("in-force", Addr::join(network.seeds()))]
}

fn warn_if_config_is_behind(cx: &mut Context) {
    if cx.config.network.seeds() != cx.config.network.configured() {
        let mut keys = keys_of_list(cx);
        let advice = format!("{}: {}", advice::LIST_MAY_BE_ADOPTED, advice::LIST_BEHIND);
        keys.push(("advice", advice::or_begin_afresh(&advice)));
        cx.turn().note(Severity::Warn, "CONFIG is behind", keys);
    }
}
