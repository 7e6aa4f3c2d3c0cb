//! Which list of seeds this peer follows, and what it does if the seeds have an earlier one or none
//! answers.
//!
//! A peer keeps its newest list, and teaches it to seeds that have forgotten it. It gives that list
//! up in two cases: a quorum of its own seeds cannot be taught, or the seeds of its CONFIG serve it
//! instead.
//!
//! The second case is found by [trials](SeedLists).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::connections::SeedConnections;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::{Signer, Signing};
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
/// Time for which a quorum of seeds may contradict this peer's list. Each peer polls in that time,
/// and one of them may have the signatures that the seeds can check.
const TEACHING_TIME: Duration = Duration::from_secs(10);
/// Time for which a peer that no seeds serve tries those of its list, or those of its CONFIG.
const TRIAL_TIME: Duration = Duration::from_secs(5);

/// Time in which the seeds may adopt a CONFIG that this peer has just read again. Operators send
/// SIGHUP to all processes at once, so a difference is no reason for a warning before then.
const ADOPTION_TIME: Duration = Duration::from_secs(10);

/// The seed lists that the seeds have sent, and the state of this peer's choice among them.
///
/// While no quorum of seeds serves this peer, it alternates between the seeds of its list and those
/// of its CONFIG. Each such period is a *trial*. During a trial of CONFIG this peer's lists are
/// *set aside*, and the seeds of CONFIG are only *assumed* to be in force, as at a first start.
///
/// This peer *teaches* seeds that have lost its lists, by sending them those lists.
#[derive(Debug, Default)]
pub(crate) struct SeedLists {
    /// The lists that each seed has sent last over its present connection.
    sent: BTreeMap<Addr, Vec<SeedList>>,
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
    /// The next time at which [`reconsider`](Self::reconsider) has to run.
    pub(super) alarm: Alarm,
    /// Checks the signatures of seed lists. None over plain links.
    signing: Signing,
}

impl SeedLists {
    pub(crate) fn sign_with(&mut self, signer: Arc<dyn Signer>) {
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
    pub(crate) fn last_list_of(&self, seed: &Addr) -> Option<u64> {
        Some(self.last_sent_by(seed)?.number)
    }

    /// The number after which a poll requests the lists of a seed. With 0 it requests all, because
    /// only a seed's own lists show that it has forgotten some. That is needless while the first
    /// list is in force, since no seed can be behind it.
    pub(super) fn known_of(&self, network: &Network, seed: &Addr, is_connected: bool) -> u64 {
        let own = network.told_number();
        match self.last_list_of(seed) {
            Some(theirs) if is_connected => theirs.min(own),
            _ if own == 1 => 1,
            _ => 0,
        }
    }

    /// Forgets the lists of a seed that has a new connection, because it may have started with
    /// other data.
    pub(super) fn connected(&mut self, seed: &Addr) {
        self.sent.remove(seed);
    }

    /// Notes the address at which a seed with a host name was reached.
    pub(crate) fn reached(&self, cx: &mut Context, seed: Addr, at: Addr) {
        cx.config.network_mut().add_reached(seed, at);
    }

    /// Handles a seed's report of where it reaches the others. Returns the seeds that have a new
    /// address.
    pub(super) fn addresses_received(
        &self,
        cx: &mut Context,
        addresses: &[(Addr, Addr)],
    ) -> Vec<Addr> {
        cx.config.network_mut().add_reported(addresses, self.signing.is_some())
    }

    /// Handles a seed that refuses this peer's list, by allowing a trial of CONFIG at once. A peer
    /// that was accepted ignores the refusal, or one seed could make it trust the seeds that
    /// remain.
    pub(super) fn refused(&mut self, cx: &Context) {
        if !self.was_accepted && !cx.config.network.is_assumed() && !self.tries_config {
            self.tries_config = true;
            self.trial_ends = cx.now();
        }
    }

    /// Handles a seed's history of seed lists. A seed that is behind gets this peer's lists. Newer
    /// lists are adopted if a quorum backs them. One seed is not enough, because a process that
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

    /// Moves on to a newer list of seeds, from the numbered history of lists that `seed` has sent.
    /// A list counts if a quorum of seeds has signed or sent it. If `trusted` is set, the lists up
    /// to that number count without a quorum.
    fn follow(&mut self, cx: &mut Context, seed: Addr, trusted: Option<u64>) {
        let has_sent = |sender: &Addr, list: &SeedList| self.has_sent(sender, list);
        let is_trusted = |list: &SeedList| trusted >= Some(list.number);
        let backing = Backing {
            signer: self.signing.as_deref(),
            has_sent: &has_sent,
            is_trusted: &is_trusted,
        };
        let lists = self.sent.get(&seed).map_or(&[][..], Vec::as_slice);
        let checked = cx.config.network.check(lists, &backing);

        // A peer that has only its CONFIG may have the newest seeds already. If only the older part
        // of the history counts so far, that would take it back to seeds that may be gone. So it
        // waits until the whole history counts.
        let network = &cx.config.network;
        let ends_with_present_seeds =
            |lists: &[SeedList]| lists.last().is_some_and(|last| last.seeds == network.seeds());
        let is_config_newest = network.is_assumed() && ends_with_present_seeds(lists);
        if is_config_newest && !ends_with_present_seeds(&checked.lists) {
            return;
        }

        self.adopt(cx, checked);
    }

    /// Whether a seed has sent this list, with the same identities.
    fn has_sent(&self, seed: &Addr, list: &SeedList) -> bool {
        let mut sent = self.sent.get(seed).into_iter().flatten();
        sent.any(|theirs| theirs.is_same(list) && theirs.identities == list.identities)
    }

    /// The latest list that a seed has sent.
    fn last_sent_by(&self, seed: &Addr) -> Option<&SeedList> {
        self.sent.get(seed)?.last()
    }

    /// Adopts the seed lists that another member has sent, as far as they can be verified. This
    /// peer requests them while it reaches no quorum of its seeds (`list_lookup`).
    pub(super) fn follow_member(&mut self, cx: &mut Context, lists: &[SeedList]) {
        // A peer that has only its CONFIG has no list that these could continue.
        let network = &cx.config.network;
        if network.is_assumed() {
            return;
        }

        // Over encrypted links each list needs the signatures of a quorum, since no seed has sent
        // it. Over plain links nothing is signed, and it is enough that the lists continue this
        // peer's own.
        let is_trusted =
            self.signing.is_none() && lists.iter().any(|list| list.is_same(network.list()));
        let backing = Backing {
            signer: self.signing.as_deref(),
            has_sent: &|_, _| false,
            is_trusted: &|_| is_trusted,
        };
        let checked = network.check(lists, &backing);
        self.adopt(cx, checked);

        // If the member's newest list is still ahead of the one in force, it could not be verified.
        if let Some(newest) = lists.last()
            && newest.number > cx.config.network.told_number()
        {
            let keys = vec![
                ("number", newest.number.to_string()),
                ("seeds", Addr::join(&newest.seeds)),
                ("advice", advice::LIST_UNVERIFIED.words(cx.config.reader).to_owned()),
            ];
            cx.warn_once("seed list refused", keys);
        }
    }

    /// Puts the last of these verified seed lists in force. Reports `SeedsReplaced` if it has other
    /// seeds than the list before.
    fn adopt(&mut self, cx: &mut Context, checked: Checked) {
        let network = cx.config.network_mut();
        let seeds_before = network.seeds().to_vec();
        // While the seeds of its stored list do not serve this peer, it sets that list aside at
        // times, and tries the seeds of its CONFIG file. This is then the list that was set aside.
        let latest_before = network.latest_lists().pop();

        for (seed, identity) in checked.identities {
            network.meet(seed, identity);
        }
        let has_changed = network.follow(checked.lists);
        if !has_changed {
            return;
        }

        // The seeds may have sent signatures for the new lists earlier. Those are kept, also if
        // their sender is no seed any more.
        for (seed, lists) in self.sent.iter() {
            network.add_signatures(*seed, lists);
        }
        self.sent.retain(|seed, _| network.seeds().contains(seed));

        // If the seeds of CONFIG have led this peer back to the list that it has set aside, CONFIG
        // is not worth another try.
        if network.has_lists_aside()
            && latest_before.is_some_and(|aside| aside.is_same(network.list()))
        {
            network.forget_lists_aside();
            self.tries_config = false;
        }

        self.log_list(cx);

        // A newcomer's first list usually has the same seeds as its CONFIG, and needs no event.
        if seeds_before != cx.config.network.seeds() {
            cx.report(PeerEvent::SeedsReplaced);
        }
    }

    /// Adopts the latest list of the seeds that still answer, if they all have the same one. It is
    /// called while no quorum is connected. An old CONFIG may list only a few seeds that still
    /// exist.
    pub(super) fn follow_remaining(&mut self, cx: &mut Context, connections: &SeedConnections) {
        let Some(first) = connections.first_connected() else { return };
        let Some(list) = self.last_sent_by(&first) else { return };
        let do_all_agree = connections
            .all_connected()
            .all(|seed| self.last_sent_by(seed).is_some_and(|last| last.is_same(list)));

        // Over encrypted links, a peer that was accepted before waits for `LOST_AFTER`: the other
        // seeds may be back soon, and the remaining one may lie.
        let may_trust = self.signing.is_none() || self.are_seeds_lost(cx.now(), connections);
        if do_all_agree && may_trust {
            self.follow(cx, first, Some(list.number));
        }
    }

    /// Whether the present seeds may be gone for good: no quorum of them has ever accepted this
    /// peer, or none was connected for [`LOST_AFTER`].
    pub(super) fn are_seeds_lost(&self, now: Time, connections: &SeedConnections) -> bool {
        !self.was_accepted || connections.without_quorum_for(now) >= LOST_AFTER
    }

    /// Takes the seeds of a CONFIG file that was read again. The seed list in force stays. But this
    /// peer tries those seeds as soon as the ones of the list do not serve it.
    pub(super) fn configure(
        &mut self,
        cx: &mut Context,
        seeds: Vec<Addr>,
        identities: Option<Vec<(Addr, Identity)>>,
    ) {
        let network = cx.config.network_mut();
        network.configure(seeds, identities);

        // This peer may have set its list aside to try the seeds of the previous CONFIG. That ends.
        if network.has_lists_aside() {
            network.return_to_lists();
            cx.report(PeerEvent::SeedsReplaced);
        }

        let network = &cx.config.network;
        self.tries_config = network.seeds() != network.configured();
        self.trial_ends = cx.now();

        // The seeds may be about to adopt the same CONFIG, so a difference causes no warning yet.
        self.adoption_ends = Some(cx.now() + ADOPTION_TIME);
        self.log_list(cx);
    }

    /// Decides whether this peer stays with its present seeds. While those do not serve it, it goes
    /// from one [trial](SeedLists) to the next.
    ///
    /// It is called after each change that bears on this, and by `alarm`, which it sets for the end
    /// of the next wait.
    pub(super) fn reconsider(&mut self, cx: &mut Context, connections: &SeedConnections) {
        let now = cx.now();

        // A quorum of seeds may have lost this peer's list, as after a restore, and report another
        // one. This peer then teaches them its own. If they have not adopted it after
        // `TEACHING_TIME`, this call gives the list up.
        self.yield_to_quorum(cx, connections);

        // The seeds have had their time to adopt an edited CONFIG.
        if self.adoption_ends.is_some_and(|end| end <= now) {
            self.adoption_ends = None;
            warn_if_config_is_behind(cx);
        }

        // The present seeds serve this peer if a quorum is connected and has registered it. The
        // connections alone are enough if the list is settled. It is not while this peer only
        // assumes it, because no seed has reported it yet. Nor is it if CONFIG was edited to
        // request other seeds, which `course` finds by comparing CONFIG with the known lists.
        let network = &cx.config.network;
        let config_requests_change = network.course(None).is_request();
        let is_list_settled = !config_requests_change && !network.is_assumed();
        let has_quorum = connections.connected() >= cx.quorum();
        let is_served = has_quorum && (cx.own.is_registered() || is_list_settled);

        if is_served {
            // A CONFIG that is only outdated is not tried again. Without a list of the seeds, this
            // peer cannot know that it is. A list that was kept for the return from a trial is no
            // longer needed.
            let may_be_newer = network.is_assumed() && network.seeds() != network.configured();
            self.tries_config &= config_requests_change || may_be_newer;
            cx.config.network_mut().forget_lists_aside();
        } else if self.tries_config && now >= self.trial_ends {
            self.begin_next_trial(cx, connections);
        }

        let trial_ends = (self.tries_config && !is_served).then_some(self.trial_ends);
        let teaching_ends = self.contradicted_since.map(|since| since + TEACHING_TIME);
        self.alarm.cancel();
        if let Some(at) = earliest([trial_ends, teaching_ends, self.adoption_ends]) {
            self.alarm.set(at);
        }
    }

    /// Changes from the seeds of this peer's list to those of its CONFIG, or back, because the
    /// present ones do not serve it.
    fn begin_next_trial(&mut self, cx: &mut Context, connections: &SeedConnections) {
        // The last lists of a seed that is gone would lead this peer back to them.
        self.sent.retain(|seed, _| connections.is_connected(seed));

        let network = cx.config.network_mut();
        if network.has_lists_aside() {
            network.return_to_lists();
        } else {
            network.try_config();
            // Without a list to return to, this trial is the last one.
            self.tries_config = network.has_lists_aside();
        }

        self.was_accepted = false;
        self.trial_ends = cx.now() + TRIAL_TIME;
        cx.report(PeerEvent::SeedsReplaced);
    }

    /// Logs the list in force, and a warning if CONFIG has another one that the seeds are not about
    /// to adopt.
    fn log_list(&self, cx: &mut Context) {
        let is_first = cx.config.network.list().number == 1;
        let severity = if is_first { Severity::Debug } else { Severity::Info };
        let keys = keys_of_list(cx);
        cx.turn().note(severity, "seed list in force", keys);

        if self.adoption_ends.is_none() {
            warn_if_config_is_behind(cx);
        }
    }

    /// Gives up this peer's history of seed lists if a quorum of its seeds keeps reporting another
    /// list that is no newer, as after a restore. This peer [teaches](SeedLists) such seeds its own
    /// lists, and they get [`TEACHING_TIME`] to adopt those. It then begins again with the same
    /// seeds, as if it had only their addresses.
    fn yield_to_quorum(&mut self, cx: &mut Context, connections: &SeedConnections) {
        let now = cx.now();
        let network = &cx.config.network;
        let contradicting =
            connections.all_connected().filter(|seed| self.contradicts(seed, network));
        let is_contradicted = contradicting.count() >= cx.quorum();
        track_since(&mut self.contradicted_since, is_contradicted, now);

        let has_teaching_failed =
            self.contradicted_since.is_some_and(|since| now.since(since) >= TEACHING_TIME);
        if !has_teaching_failed {
            return;
        }

        self.contradicted_since = None;
        let seeds = network.seeds().to_vec();
        let keys = vec![("number", network.told_number().to_string())];
        cx.turn().note(Severity::Warn, "seed list given up", keys);
        cx.config.network_mut().assume(seeds);
        cx.report(PeerEvent::SeedsReplaced);
    }

    /// Whether the latest list of a seed differs from this peer's list in force, and is no newer.
    fn contradicts(&self, seed: &Addr, network: &Network) -> bool {
        self.last_sent_by(seed).is_some_and(|last| {
            last.number <= network.told_number() && !last.is_same(network.list())
        })
    }
}

/// Sends this peer's lists to a seed that has forgotten some. `newest` is the number of that seed's
/// latest list, or 0. The first list alone is never sent.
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
        let advice = format!(
            "{}: {}",
            advice::LIST_MAY_BE_ADOPTED.words(cx.config.reader),
            advice::LIST_BEHIND.words(cx.config.reader)
        );
        keys.push(("advice", advice::or_begin_afresh(&advice, cx.config.reader)));
        cx.turn().note(Severity::Warn, "CONFIG is behind", keys);
    }
}
