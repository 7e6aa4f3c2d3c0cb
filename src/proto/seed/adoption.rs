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
    pub(crate) fn awaited_seeds(&self) -> &[Addr] {
        self.waiting.lists.last().map_or(&[], |list| &list.seeds)
    }

    /// Handles seed lists that this seed may have forgotten in a wipe or a restore. They come from
    /// a node that is neither a seed in force nor in CONFIG.
    ///
    /// Returns true if the lists are new and proved. They then wait until [`Self::advance`] adopts
    /// them.
    pub(crate) fn forgotten_received(&mut self, cx: &SeedContext<'_>, lists: &[SeedList]) -> bool {
        let network = cx.electorate.network();
        let ours = network.list();
        let waiting = self.waiting.lists.last();
        let Some(newest) = lists.last() else { return false };

        // A repetition only keeps the lists waiting.
        if waiting.is_some_and(|list| list.is_same(newest)) {
            *self.last_sent = cx.turn.now;
            return false;
        }

        // Only newer lists matter. They are overruled if the present seeds were chosen at a later
        // time: the operator has then decided against the seeds in these lists.
        let is_newer = newest.number > waiting.map_or(network.told_number(), |list| list.number);
        let is_overruled = newest.since < network.seeds_since() && newest.seeds != ours.seeds;
        if !is_newer || is_overruled {
            return false;
        }

        // Any member may send such lists, and checking their signatures is costly. So their size
        // and the rate of checks are limited.
        if !can_be_taught(lists) || !self.checks.allows(cx.turn.now, CHECKS_A_MINUTE) {
            return false;
        }

        // Over plain links nothing is signed, and each process is trusted. So the lists count if
        // one of them has the seeds in force here, or is the next step from them.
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

    /// Adopts the seed lists that this seed had lost in a wipe or a restore, and has received
    /// again. They wait until a quorum of the seeds in the newest one is connected. Otherwise this
    /// seed could retire in favour of seeds that are gone for good.
    pub(crate) fn advance(&mut self, cx: &mut SeedContext<'_>) {
        let Some(newest) = self.waiting.lists.last() else { return };
        if newest.number <= cx.electorate.network().told_number() {
            // This seed has received that list or a later one meanwhile.
            self.waiting = Checked::default();
            return;
        }

        let me = cx.electorate.me();
        let answering =
            newest.seeds.iter().filter(|seed| **seed == me || cx.connections.has_reported(seed));
        if answering.count() < newest.quorum() {
            return;
        }

        // If another seed in force has the list, this seed has only fallen behind. Otherwise the
        // others have lost it too, and are sent it. Their votes on locks may be lost as well, which
        // `LossNoticed` allows for.
        let only_lags =
            cx.connections.seeds().any(|seed| cx.connections.list_at(&seed) >= Some(newest.number));
        let checked = std::mem::take(&mut self.waiting);
        if !only_lags {
            cx.broadcast(ListNews::Forgotten(checked.lists.clone()));
            cx.events.push(SeedEvent::LossNoticed);
        }
        adopt(cx, checked);
    }

    /// Warns the operator while newer seed lists wait for a quorum of their seeds to answer. This
    /// seed had lost them in a wipe or a restore of its disk, and other nodes have sent them again.
    /// Without that quorum it does not adopt them, since it could retire in favour of seeds that
    /// are gone for good.
    ///
    /// Peers repeat such lists with each poll. Drops them and returns true once no node has sent
    /// them for [`WAITING_TIME`].
    pub(crate) fn check_waiting(&mut self, cx: &mut SeedContext<'_>) -> bool {
        let Some(newest) = self.waiting.lists.last() else { return false };

        let me = cx.electorate.me();
        let seeds = Addr::join(&newest.seeds);
        let reason = advice::LATER_LIST_SILENT.words(cx.electorate.reader());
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

    // Two different first lists mean two networks. One of the two seeds had no list when they
    // connected, and has got one since. Disconnect, because the handshake of the next connection
    // detects and handles that. `EmptyVoter` is a defect that only tests plant.
    //
    // A longer history is compared further below, but only with lists that are in force here.
    let own_first = if network.told_number() == 1 && lists.len() == 1 {
        Some(network.list())
    } else {
        cx.writes.lists().find(|list| list.number == 1)
    };
    if let Some(theirs) = lists.first()
        && theirs.number == 1
        && own_first.is_some_and(|ours| ours.seeds != theirs.seeds)
        && cx.electorate.flaw() != Flaw::EmptyVoter
    {
        return cx.connections.disconnect(&mut cx.turn, &seed);
    }

    // The lists have to continue this seed's own without a gap, or votes under a missing list could
    // not be checked. One exception: over encrypted links, a new seed that has only its CONFIG
    // (`is_assumed`) takes a history of several lists that begins late. There a seed drops the
    // lists before a break in their chain of hashes. So all other seeds may lack the first lists,
    // and the new one could never join.
    let is_first_history = cx.electorate.is_signing() && network.is_assumed() && lists.len() > 1;
    if !is_first_history && !network.is_continued_by(&lists) {
        return;
    }

    let newest = lists.last().map_or(0, |list| list.number);
    let checked = check(cx, seed, &lists);
    if network.is_disproved_by(&lists, &checked.lists) && bootstrap.is_young(cx) {
        // The hashes in the lists show that this seed has founded a network beside an existing one.
        // The two seeds could not check each other's records, so this one gives its network up, if
        // that is less than a day old or it does not vote yet.
        cx.events.push(SeedEvent::GiveUpNetwork { holder: seed, lists });
        // The seeds have lost data, perhaps with votes on locks that are still held.
        cx.events.push(SeedEvent::LossNoticed);
    } else if !checked.lists.is_empty() {
        adopt(cx, checked);
    } else if bootstrap.gives_way_to_forced(cx, &seed, &lists) {
        // An operator has forced a new list with `--force-new-network`, which no seed has signed.
        cx.events.push(SeedEvent::GiveUpNetwork { holder: seed, lists });
    } else if newest > network.told_number() {
        warn_of_unproved_list(cx, seed, newest);
    }
}

/// Warns that `seed` has sent a newer list which does not count here.
fn warn_of_unproved_list(cx: &mut SeedContext<'_>, seed: Addr, number: u64) {
    let is_new_seed = cx.electorate.network().is_assumed();
    let reason = if is_new_seed {
        advice::NEW_SEED_NOT_LISTED.words(cx.electorate.reader())
    } else {
        advice::LIST_NOT_SIGNED.words(cx.electorate.reader())
    };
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

/// Handles the report of the seed `holder` that it had a network before this seed founded one.
/// `founders` are numbers that identify and date that network's founding, and `lists` are its seed
/// lists.
///
/// This seed gives its own network up if that is the later one, and still new. Otherwise it warns
/// the operator, who has to choose one.
pub(super) fn earlier_received(
    cx: &mut SeedContext<'_>,
    bootstrap: &Bootstrap,
    holder: Addr,
    founders: &[u64],
    lists: Vec<SeedList>,
) {
    // The report could be forged. So it counts only from a seed of both networks that is also in
    // this seed's CONFIG.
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

/// Adopts seed lists that have passed the check. This seed expects the identities that come with
/// them from now on. The lists come into force once they are on disk.
pub(super) fn adopt(cx: &mut SeedContext<'_>, checked: Checked) {
    let Checked { mut lists, identities, has_trusted } = checked;
    for (seed, identity) in identities {
        cx.electorate.network_mut().meet(seed, identity);
    }

    // This seed adds its signature to the lists that include it. Peers keep the signatures, and can
    // later prove the lists to seeds that have lost them. The first list comes from CONFIG and not
    // from a vote, so it is not signed.
    //
    // A list also passes the check without a quorum (`has_trusted`) if CONFIG supports it, and this
    // seed has an empty disk or reaches no quorum of its own list. This seed then signs none.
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

    #[test]
    fn the_first_list_of_another_network_does_not_replace_one_that_is_being_written() {
        let mut fixture = Fixture::new(2);
        let seeds = fixture.electorate.seeds().to_vec();

        let ours = SeedList::first([seeds[0]]);
        let theirs = SeedList::first(seeds.clone());
        let their_next = SeedList { number: 2, ..SeedList::first([seeds[1]]) };

        for lists in [vec![ours], vec![theirs.clone()], vec![theirs, their_next]] {
            let mut cx = fixture.context(Time::default());
            lists_received(&mut cx, &Bootstrap::default(), seeds[1], lists);
        }

        let written: Vec<&[Addr]> = fixture.writes.lists().map(|list| &list.seeds[..]).collect();
        assert_eq!(written, [&seeds[..1]]);
    }
}
