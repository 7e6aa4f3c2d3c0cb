//! Adopts the seed lists that are in force at other nodes (docs/design/seed-list.md).
//!
//! A seed that merely lags gets them from the seeds that it knows. After a wipe or a restore they
//! come from peers, or from seeds that it has forgotten. Those lists wait until a quorum of the
//! newest one answers. Otherwise the restored seeds could retire in favour of seeds that are lost
//! for good.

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

/// Time for which forgotten lists wait after they were last sent. A peer repeats them with each
/// poll.
const WAITING_TIME: Duration = Duration::from_secs(30);
/// Maximum number of times in one minute that the signatures of forgotten lists are checked. Any
/// member may send such lists.
const CHECKS_A_MINUTE: u32 = 120;

/// The forgotten lists that wait for a quorum of their seeds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Adoption {
    waiting: Checked,
    /// Time at which a node last sent these lists.
    last_sent: IgnoredInEq<Time>,
    /// Enforces [`CHECKS_A_MINUTE`].
    checks: IgnoredInEq<RateLimit>,
}

impl Adoption {
    /// The seeds of the newest list that waits.
    pub fn awaited_seeds(&self) -> &[Addr] {
        self.waiting.lists.last().map_or(&[], |list| &list.seeds)
    }

    /// Handles seed lists that this seed may have forgotten in a wipe or a restore. They come from
    /// a node that is neither a seed in force nor in CONFIG.
    ///
    /// Returns true if the lists are new and proved. They then wait until [`Self::advance`] adopts
    /// them.
    pub fn forgotten_received(&mut self, cx: &SeedContext<'_>, lists: &[SeedList]) -> bool {
        let network = cx.electorate.network();
        let ours = network.list();
        let waiting = self.waiting.lists.last();
        let Some(newest) = lists.last() else { return false };

        // A repetition only keeps the lists waiting.
        if waiting.is_some_and(|list| list.is_same(newest)) {
            *self.last_sent = cx.turn.now;
            return false;
        }

        // The operator may have decided against these lists, and changed the seeds since.
        let is_newer = newest.number > waiting.map_or(network.told_number(), |list| list.number);
        let is_overruled = newest.since < network.seeds_since() && newest.seeds != ours.seeds;
        if !is_newer || is_overruled {
            return false;
        }

        // Any member may send such lists, so the work of checking their signatures is limited.
        if !can_be_taught(lists) || !self.checks.allows(cx.turn.now, CHECKS_A_MINUTE) {
            return false;
        }

        // Over plain links nothing is signed, and any process may propose a list. So the lists
        // count if they connect to the one in force here.
        let signer = cx.electorate.signer();
        let is_trusted = signer.is_none()
            && lists.iter().any(|list| list.seeds == ours.seeds || list.follows(ours));
        let backing = Backing { signer, has_sent: &|_, _| false, is_trusted: &|_| is_trusted };
        let checked = network.check(lists, &backing);

        let is_proved = checked.lists.last() == Some(newest);
        if is_proved {
            self.waiting = checked;
            *self.last_sent = cx.turn.now;
        }
        is_proved
    }

    /// Adopts the forgotten lists that wait, once a quorum of the newest one answers. Without that
    /// wait, this seed could retire in favour of seeds that are lost for good.
    pub fn advance(&mut self, cx: &mut SeedContext<'_>) {
        let Some(newest) = self.waiting.lists.last() else { return };
        if newest.number <= cx.electorate.network().told_number() {
            // This seed has got that far in another way.
            self.waiting = Checked::default();
            return;
        }

        let me = cx.electorate.me();
        let answering =
            newest.seeds.iter().filter(|seed| **seed == me || cx.connections.has_reported(seed));
        if answering.count() < newest.quorum() {
            return;
        }

        // If another seed in force has the list, this seed only lags. Otherwise the seeds have lost
        // data, and the others need the lists too.
        let only_lags =
            cx.connections.seeds().any(|seed| cx.connections.list_at(&seed) >= Some(newest.number));
        let checked = std::mem::take(&mut self.waiting);
        if !only_lags {
            cx.broadcast(ListNews::Forgotten(checked.lists.clone()));
            cx.events.push(SeedEvent::LossNoticed);
        }
        adopt(cx, checked);
    }

    /// Warns of forgotten lists that still wait for a quorum of their seeds. Returns true if they
    /// are given up, because no node sends them any more.
    pub fn check_waiting(&mut self, cx: &mut SeedContext<'_>) -> bool {
        let Some(newest) = self.waiting.lists.last() else { return false };

        let me = cx.electorate.me();
        let seeds = Addr::join(&newest.seeds);
        cx.warn_once("seed list waits", me, &seeds, |_| {
            vec![
                ("number", newest.number.to_string()),
                ("seeds", seeds.clone()),
                ("by", me.to_string()),
                ("reason", advice::LATER_LIST_SILENT.to_owned()),
            ]
        });

        let is_over = cx.turn.now.since(*self.last_sent) > WAITING_TIME;
        if is_over {
            self.waiting = Checked::default();
        }
        is_over
    }
}

/// Handles the seed lists that are or were in force at a seed that this one knows, oldest first.
///
/// This seed normally adopts those that are newer than its own, and proved. But the lists may also
/// show that this seed belongs to a second network, which it then gives up.
pub(super) fn lists_received(
    cx: &mut SeedContext<'_>,
    bootstrap: &Bootstrap,
    seed: Addr,
    lists: Vec<SeedList>,
) {
    let network = cx.electorate.network();

    // Two different first lists mean two networks. That seed was empty when it connected, and has
    // joined a second founding. The hellos of the next connections find that out.
    if let [theirs] = &lists[..]
        && theirs.number == 1
        && network.told_number() == 1
        && theirs.seeds != network.seeds()
        && cx.electorate.flaw() != Flaw::EmptyVoter
    {
        return cx.connections.disconnect(&mut cx.turn, &seed);
    }

    // The lists have to continue this seed's own without a gap, or votes under a missing list could
    // not be checked. But over encrypted links the history of all seeds may begin late, at a list
    // that was trusted.
    let is_history = cx.electorate.is_signing() && network.is_assumed() && lists.len() > 1;
    if !is_history && !network.is_continued_by(&lists) {
        return;
    }

    let newest = lists.last().map_or(0, |list| list.number);
    let checked = check(cx, seed, &lists);
    if network.is_disproved_by(&lists, &checked.lists) && bootstrap.is_young(cx) {
        // The hashes in the lists show that this seed's founding is a second one. The two seeds
        // could not check each other's records.
        cx.events.push(SeedEvent::GiveUpNetwork { holder: seed, lists });
        cx.events.push(SeedEvent::LossNoticed);
    } else if !checked.lists.is_empty() {
        adopt(cx, checked);
    } else if bootstrap.gives_way_to_forced(cx, &seed, &lists) {
        cx.events.push(SeedEvent::GiveUpNetwork { holder: seed, lists });
    } else if newest > network.told_number() {
        warn_of_unproved_list(cx, seed, newest);
    }
}

/// Warns that `seed` has sent a newer list which does not count here.
fn warn_of_unproved_list(cx: &mut SeedContext<'_>, seed: Addr, number: u64) {
    let is_new_seed = cx.electorate.network().is_assumed();
    let reason = if is_new_seed { advice::NEW_SEED_NOT_LISTED } else { advice::LIST_NOT_SIGNED };
    cx.warn_once("seed list refused", seed, reason, |_| {
        vec![
            ("from", seed.to_string()),
            ("number", number.to_string()),
            ("reason", reason.to_owned()),
        ]
    });
}

/// Whether a caller has founded a network although this seed had one: with this seed's CONFIG, or
/// as one of the seeds in force here.
pub(super) fn is_rival(cx: &SeedContext<'_>, hello: &Hello) -> bool {
    let network = cx.electorate.network();
    let is_seed_with_first_list =
        hello.purpose == Purpose::Council && hello.role == Role::Seed && hello.list == 1;
    if !is_seed_with_first_list || !cx.electorate.is_listed() || network.objection(hello).is_none()
    {
        return false;
    }

    let has_our_config =
        hello.seeds == SeedList::first(network.configured().iter().copied()).digest();
    let is_our_seed = !network.is_assumed() && network.list().contains(&hello.from);
    has_our_config || is_our_seed
}

/// Handles the report of the seed `holder` that it had a network, with these founder marks and seed
/// lists, before this seed's was founded. This seed gives its own network up if it may. Otherwise
/// the operator has to choose.
pub(super) fn earlier_received(
    cx: &mut SeedContext<'_>,
    bootstrap: &Bootstrap,
    holder: Addr,
    founders: &[u64],
    lists: Vec<SeedList>,
) {
    // The sender has to be a seed of both networks, and in this seed's CONFIG.
    let Some(theirs) = lists.last() else { return };
    let is_seed_there = theirs.is_well_formed() && theirs.contains(&holder);
    let is_seed_here =
        cx.electorate.is_seed(&holder) && cx.electorate.network().configured().contains(&holder);
    if !is_seed_there || !is_seed_here {
        return;
    }

    if bootstrap.gives_way_to_earlier(cx, &holder, founders) {
        cx.events.push(SeedEvent::GiveUpNetwork { holder, lists });
    } else {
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

/// Selects the lists of a known seed that count. Over plain links all do. Over encrypted links a
/// list needs the support of a quorum, unless it is the latest one for which CONFIG vouches.
pub(super) fn check(cx: &SeedContext<'_>, sender: Addr, lists: &[SeedList]) -> Checked {
    let signer = cx.electorate.signer();
    let trusted =
        lists.iter().rfind(|list| is_backed_by_config(cx, sender, list)).map(|list| list.number);
    let is_trusted = |list: &SeedList| signer.is_none() || trusted == Some(list.number);

    let backing = Backing { signer, has_sent: &|by, _| *by == sender, is_trusted: &is_trusted };
    cx.electorate.network().check(lists, &backing)
}

/// Whether a list from `sender` counts without a quorum of signatures, because of this seed's
/// CONFIG.
fn is_backed_by_config(cx: &SeedContext<'_>, sender: Addr, list: &SeedList) -> bool {
    let network = cx.electorate.network();
    let config = network.configured();

    // Without its disk, this seed cannot verify the signatures of seeds that were removed since.
    if network.is_assumed() || cx.voting.stage == BootstrapStage::Fresh {
        let is_from_listed_seed = list.contains(&sender) && config.contains(&sender);
        return list.is_near(config) || (network.is_assumed() && is_from_listed_seed);
    }

    // If no quorum is left under this seed's list, the operator decides.
    let lacks_quorum = cx.connections.connected_up_to(network.told_number()) < network.quorum();
    lacks_quorum && network.course(None).is_request() && list.seeds == config
}

/// Pins the identities that come with these lists, and writes the lists to disk.
pub(super) fn adopt(cx: &mut SeedContext<'_>, checked: Checked) {
    let Checked { mut lists, identities, has_trusted } = checked;
    for (seed, identity) in identities {
        cx.electorate.network_mut().meet(seed, identity);
    }

    // This seed signs the lists that include it, unless one counts without a quorum. With this
    // signature the peers can prove the lists to seeds that have forgotten them.
    if !has_trusted {
        let me = cx.electorate.me();
        for list in &mut lists {
            if list.number > 1
                && list.contains(&me)
                && let Some(signature) = cx.electorate.sign_list(list)
            {
                list.accepts.entry(me).or_insert(signature);
            }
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
