//! Adopts the seed lists that are in force at other nodes (docs/design/seed-list.md).
//!
//! A seed that merely lags gets them from the seeds that it knows. After a wipe or a restore they come
//! from peers, or from seeds that it has forgotten. Those lists wait until a quorum of the newest one
//! answers. Otherwise the restored seeds could retire in favour of seeds that are lost for good.

use std::time::Duration;

use super::bootstrap::Bootstrap;
use super::context::SeedContext;
use super::event::SeedEvent;
use super::pending_writes::PendingWrite;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::planted::Flaw;
use crate::proto::base::time::Time;
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::network::chain::{Backing, Checked};
use crate::proto::machine::network::notes::can_be_taught;
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::seed_lists::ListNews;
use crate::proto::message::{Hello, Purpose, Role};

/// Time for which forgotten lists wait after they were last sent. A peer repeats them with each poll.
const WAITING_TIME: Duration = Duration::from_secs(30);
/// Maximum number of times in one minute that the signatures of forgotten lists are checked. Any member may
/// send such lists.
const CHECKS_A_MINUTE: u32 = 120;

/// The forgotten lists that wait for a quorum of their seeds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Adoption {
    waiting: Checked,
    last_sent: IgnoredInEq<Time>,
    checks: IgnoredInEq<RateLimit>,
}

impl Adoption {
    /// The seeds of the newest list that waits.
    pub fn awaited_seeds(&self) -> &[Addr] {
        self.waiting.lists.last().map_or(&[], |list| &list.seeds)
    }

    /// Takes lists from a node that is neither a seed in force nor in CONFIG. Returns whether they wait now.
    pub fn forgotten_received(&mut self, cx: &SeedContext<'_>, lists: &[SeedList]) -> bool {
        let (network, signer) = (cx.electorate.network(), cx.electorate.signer());
        let (ours, waiting) = (network.list(), self.waiting.lists.last());
        let Some(newest) = lists.last() else { return false };
        if waiting.is_some_and(|list| list.is_same(newest)) {
            *self.last_sent = cx.turn.now;
            return false;
        }
        // The operator may have decided against these lists, and changed the seeds since.
        let is_newer = newest.number > waiting.map_or(network.told_number(), |list| list.number)
            && (newest.since >= network.seeds_since() || newest.seeds == ours.seeds);
        if !is_newer || !can_be_taught(lists) || !self.checks.allows(cx.turn.now, CHECKS_A_MINUTE) {
            return false;
        }
        // Over plain links nothing is signed, and any process may propose a list.
        let is_related = |list: &SeedList| list.seeds == ours.seeds || list.follows(ours);
        let is_trusted = signer.is_none() && lists.iter().any(is_related);
        let backing = Backing { signer, has_sent: &|_, _| false, is_trusted: &|_| is_trusted };
        let checked = network.check(lists, &backing);
        let is_proved = checked.lists.last() == Some(newest);
        if is_proved {
            (self.waiting, *self.last_sent) = (checked, cx.turn.now);
        }
        is_proved
    }

    /// Adopts the lists that wait, once a quorum of the newest one answers.
    pub fn advance(&mut self, cx: &mut SeedContext<'_>) {
        let Some(newest) = self.waiting.lists.last() else { return };
        let answers =
            |seed: &&Addr| **seed == cx.electorate.me() || cx.connections.has_reported(seed);
        if newest.number <= cx.electorate.network().told_number() {
            self.waiting = Checked::default();
        } else if newest.seeds.iter().filter(answers).count() >= newest.quorum() {
            let has_it = |seed: Addr| cx.connections.list_at(&seed) >= Some(newest.number);
            let only_lags = cx.connections.seeds().any(has_it);
            let checked = std::mem::take(&mut self.waiting);
            if !only_lags {
                cx.broadcast(ListNews::Forgotten(checked.lists.clone()));
                cx.events.push(SeedEvent::LossNoticed);
            }
            adopt(cx, checked);
        }
    }

    /// Warns of lists that wait. Returns true if they are given up, because nobody sends them any more.
    pub fn check_waiting(&mut self, cx: &mut SeedContext<'_>) -> bool {
        let Some(newest) = self.waiting.lists.last() else { return false };
        let reason = advice::LATER_LIST_SILENT;
        let (me, seeds) = (cx.electorate.me(), Addr::join(&newest.seeds));
        cx.warn_once("seed list waits", me, &seeds, |_| {
            vec![
                ("number", newest.number.to_string()),
                ("seeds", seeds.clone()),
                ("by", me.to_string()),
                ("reason", reason.to_owned()),
            ]
        });
        let is_over = cx.turn.now.since(*self.last_sent) > WAITING_TIME;
        if is_over {
            self.waiting = Checked::default();
        }
        is_over
    }
}

/// Handles the lists that are or were in force at a seed that this one knows.
pub(super) fn lists_received(
    cx: &mut SeedContext<'_>,
    bootstrap: &Bootstrap,
    seed: Addr,
    lists: Vec<SeedList>,
) {
    let network = cx.electorate.network();
    // That seed was empty when it connected, and has joined a second founding. The next hellos find that out.
    if let [theirs] = &lists[..]
        && (theirs.number, network.told_number()) == (1, 1)
        && theirs.seeds != network.seeds()
        && cx.electorate.flaw() != Flaw::EmptyVoter
    {
        return cx.connections.disconnect(&mut cx.turn, &seed);
    }
    // Over encrypted links the history of all seeds may begin late, at a list that was trusted.
    let is_history = cx.electorate.is_signing() && network.is_assumed() && lists.len() > 1;
    if !is_history && !network.is_continued_by(&lists) {
        return;
    }
    let newest = lists.last().map_or(0, |list| list.number);
    let checked = check(cx, seed, &lists);
    if network.is_disproved_by(&lists, &checked.lists) && bootstrap.is_young(cx) {
        // The two seeds could not check each other's records.
        cx.events
            .extend([SeedEvent::GiveUpNetwork { holder: seed, lists }, SeedEvent::LossNoticed]);
    } else if !checked.lists.is_empty() {
        adopt(cx, checked);
    } else if bootstrap.gives_way_to_forced(cx, &seed, &lists) {
        cx.events.push(SeedEvent::GiveUpNetwork { holder: seed, lists });
    } else if newest > network.told_number() {
        let reason = if network.is_assumed() {
            advice::NEW_SEED_NOT_LISTED
        } else {
            advice::LIST_NOT_SIGNED
        };
        cx.warn_once("seed list refused", seed, reason, |_| {
            vec![
                ("from", seed.to_string()),
                ("number", newest.to_string()),
                ("reason", reason.to_owned()),
            ]
        });
    }
}

/// Whether a caller has founded a network although this seed had one: with this seed's CONFIG, or as one
/// of the seeds in force here.
pub(super) fn is_rival(cx: &SeedContext<'_>, hello: &Hello) -> bool {
    let network = cx.electorate.network();
    (hello.purpose, hello.role, hello.list) == (Purpose::Council, Role::Seed, 1)
        && cx.electorate.is_listed()
        && network.objection(hello).is_some()
        && (hello.seeds == SeedList::first(network.configured().iter().copied()).digest()
            || !network.is_assumed() && network.list().contains(&hello.from))
}

/// Handles the report of a listed seed that it had a network before this one was founded.
pub(super) fn earlier_received(
    cx: &mut SeedContext<'_>,
    bootstrap: &Bootstrap,
    holder: Addr,
    (founders, lists): (Vec<u64>, Vec<SeedList>),
) {
    let Some(theirs) = lists.last().filter(|list| list.is_well_formed() && list.contains(&holder))
    else {
        return;
    };
    let is_named =
        cx.electorate.is_seed(&holder) && cx.electorate.network().configured().contains(&holder);
    if is_named && bootstrap.gives_way_to_earlier(cx, &holder, &founders) {
        cx.events.push(SeedEvent::GiveUpNetwork { holder, lists });
    } else if is_named {
        let advice = "a listed seed has another network: stop the seeds of the one to give up, remove \
                      their data directories, and start them again";
        cx.warn_once("seed list refused", holder, advice, |_| {
            vec![
                ("from", holder.to_string()),
                ("in-force", Addr::join(&theirs.seeds)),
                ("advice", advice.to_owned()),
            ]
        });
    }
}

/// Selects the lists of a known seed that count. Over plain links all do.
pub(super) fn check(cx: &SeedContext<'_>, sender: Addr, lists: &[SeedList]) -> Checked {
    let (network, signer) = (cx.electorate.network(), cx.electorate.signer());
    let config = network.configured();
    let is_configured = |list: &&SeedList| {
        if network.is_assumed() || cx.voting.stage == BootstrapStage::Fresh {
            // Without its disk, this seed cannot verify the signatures of seeds that were removed since.
            list.is_near(config)
                || network.is_assumed() && list.contains(&sender) && config.contains(&sender)
        } else {
            // No quorum is left under this seed's list, so the operator decides.
            cx.connections.connected_up_to(network.told_number()) < network.quorum()
                && network.course(None).is_request()
                && list.seeds == config
        }
    };
    let trusted = lists.iter().rfind(is_configured).map(|list| list.number);
    let is_trusted = |list: &SeedList| signer.is_none() || trusted == Some(list.number);
    let backing = Backing { signer, has_sent: &|by, _| *by == sender, is_trusted: &is_trusted };
    network.check(lists, &backing)
}

/// Pins the identities that come with these lists, and writes the lists to disk.
pub(super) fn adopt(cx: &mut SeedContext<'_>, checked: Checked) {
    let Checked { mut lists, identities, has_trusted } = checked;
    for (seed, identity) in identities {
        cx.electorate.network_mut().meet(seed, identity);
    }
    // With this signature the peers can prove the lists to seeds that have forgotten them.
    let me = cx.electorate.me();
    for list in lists.iter_mut().filter(|list| list.number > 1 && !has_trusted) {
        if list.contains(&me)
            && let Some(signature) = cx.electorate.sign_list(list)
        {
            list.accepts.entry(me).or_insert(signature);
        }
    }
    cx.persist(vec![PendingWrite::Lists(lists)]);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::proto::base::signature::toy::Toy;
    use crate::proto::machine::interface::Effect;
    use crate::proto::seed::tests::fixture::Fixture;

    /// The other seeds may lack the first lists, too.
    #[test]
    fn a_new_seed_with_a_key_accepts_a_truncated_history() {
        let mut fixture = Fixture::new(2);
        fixture.electorate.sign_with(Arc::new(Toy(0)));
        let seeds = fixture.electorate.seeds().to_vec();
        let list = |number| SeedList { number, ..SeedList::first(seeds.clone()) };
        for (lists, is_stored) in [(vec![list(5)], false), (vec![list(4), list(5)], true)] {
            let mut cx = fixture.context(Time::default());
            lists_received(&mut cx, &Bootstrap::default(), seeds[1], lists);
            let is_write = |effect: &_| matches!(effect, Effect::Persist { .. });
            assert_eq!(fixture.effects.iter().any(is_write), is_stored);
        }
    }
}
