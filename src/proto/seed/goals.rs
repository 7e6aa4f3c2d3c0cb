//! Chooses the list that this seed proposes next: a step towards its CONFIG, or one with new
//! identities.
//!
//! The seeds first compare their [intents](Intent), which cover both their CONFIG and their pins. A
//! seed proposes only what a quorum wants. Otherwise it would accept a list that no other seed
//! does, such as one with a typing error, and later rounds of Paxos would have to propose it again.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::SeedContext;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::network::Course;
use crate::proto::membership::seed_list::{Difference, majority_of};
use crate::proto::message::seed_lists::{Intent, ListNews};

/// Time for which an intent counts. A seed repeats it with each comparison.
const INTENT_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ReceivedIntent {
    at: Time,
    intent: Intent,
}

/// The last intent of each other seed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Goals {
    intents: BTreeMap<Addr, ReceivedIntent>,
}

/// How the seeds in this seed's CONFIG relate to the list in force.
pub(super) fn course_of(cx: &SeedContext<'_>) -> Course {
    cx.electorate.network().course(Some(cx.electorate.me()))
}

/// This seed's intent. None if no other seed can need it.
pub(super) fn own_intent(cx: &SeedContext<'_>) -> Option<ListNews> {
    let network = cx.electorate.network();
    let is_needed = cx.electorate.is_signing() || network.seeds() != network.configured();
    is_needed.then(|| ListNews::Intent(intent_of(cx)))
}

/// Sends this seed's intent to all other seeds, if they can need it.
pub(super) fn broadcast_intent(cx: &mut SeedContext<'_>) {
    if let Some(intent) = own_intent(cx) {
        cx.broadcast(intent);
    }
}

fn intent_of(cx: &SeedContext<'_>) -> Intent {
    let network = cx.electorate.network();
    Intent { config: network.configured().to_vec(), identities: network.pins_of(network.seeds()) }
}

impl Goals {
    /// Keeps the intent of another seed. That of a candidate counts as soon as it is added.
    pub(crate) fn received(&mut self, cx: &SeedContext<'_>, seed: Addr, intent: Intent) {
        self.intents.insert(seed, ReceivedIntent { at: cx.turn.now, intent });
        self.intents.retain(|seed, _| cx.connections.contains(seed));
    }

    /// The intent that a seed has sent within [`INTENT_TIME`].
    fn recent_intent(&self, now: Time, seed: &Addr) -> Option<&Intent> {
        let received = self.intents.get(seed)?;
        (now.since(received.at) < INTENT_TIME).then_some(&received.intent)
    }

    /// The seeds in force whose intent fits, this one included.
    fn sharing(&self, cx: &SeedContext<'_>, fits: impl Fn(&Intent) -> bool) -> Vec<Addr> {
        let seeds = cx.electorate.seeds().iter().copied();
        seeds
            .filter(|seed| {
                *seed == cx.electorate.me()
                    || self.recent_intent(cx.turn.now, seed).is_some_and(&fits)
            })
            .collect()
    }

    /// The seeds of the next step towards this seed's CONFIG, if enough seeds have that CONFIG to
    /// accept the step. That takes a quorum of the list in force, and one of the next list.
    pub(crate) fn shared_step(&self, cx: &SeedContext<'_>) -> Option<Vec<Addr>> {
        let network = cx.electorate.network();
        if !course_of(cx).is_reachable() {
            return None;
        }

        let sharing = self.sharing(cx, |intent| intent.config == network.configured());
        let next = next_step(cx, &sharing);

        // A new seed accepts its own addition.
        let would_accept = |seed: &&Addr| sharing.contains(seed) || !network.seeds().contains(seed);
        let has_next_quorum = next.iter().filter(would_accept).count() >= majority_of(next.len());
        (sharing.len() >= network.quorum() && has_next_quorum).then_some(next)
    }

    /// The seeds of the list to propose next, if there is one.
    pub(crate) fn next(&self, cx: &SeedContext<'_>) -> Option<Vec<Addr>> {
        // A list with the same seeds gives some of them new identities.
        if self.are_pins_shared(cx) {
            return Some(cx.electorate.seeds().to_vec());
        }

        self.shared_step(cx)
    }

    /// Whether this seed may propose a list that gives some seeds new identities, as after the loss
    /// of their disks. Those seeds have to run, and a quorum has to expect the same identities as
    /// this seed.
    ///
    /// Each seed reports its [pins](crate::proto::machine::network::Network::pin_of) in its
    /// [intent](Intent).
    fn are_pins_shared(&self, cx: &SeedContext<'_>) -> bool {
        let network = cx.electorate.network();
        let renewed = network.undecided_pins();
        let are_all_running = renewed.iter().all(|seed| cx.connections.is_voting(seed));
        if renewed.is_empty() || !cx.electorate.is_signing() || !are_all_running {
            return false;
        }

        // Each connected seed has to send intents. One that does not runs a protocol version before
        // 12, and could not follow such a list. `list_at` is `None` for a seed that is not
        // connected.
        let with_intent = self.sharing(cx, |_| true);
        let mut connected =
            cx.connections.seeds().filter(|seed| cx.connections.list_at(seed).is_some());
        if connected.any(|seed| !with_intent.contains(&seed)) {
            return false;
        }

        let own = intent_of(cx).identities;
        let mut sharing =
            self.sharing(cx, |intent| own.iter().all(|pin| intent.identities.contains(pin)));

        // Peers do not know the new identities yet, so they could not check signatures made with
        // them. Therefore only the unchanged seeds count. If those are too few for any quorum, the
        // others have to count too, although a peer cannot check their signatures until it knows
        // their new identities.
        if network.seeds().len() - renewed.len() >= network.quorum() {
            sharing.retain(|seed| !renewed.contains(seed));
        }
        sharing.len() >= network.quorum()
    }
}

/// Returns the seeds in force with one added or one removed, as a step towards CONFIG.
///
/// Seeds are added first, so that there are never too few. Absent seeds are added last and removed
/// first. The seeds that are `sharing` this CONFIG have to accept the later steps, so they are
/// removed after the others, and this one last.
fn next_step(cx: &SeedContext<'_>, sharing: &[Addr]) -> Vec<Addr> {
    let me = cx.electorate.me();
    let network = cx.electorate.network();
    let Difference { added, removed } = network.list().difference(network.configured());
    let runs = |seed: &Addr| *seed == me || cx.connections.is_voting(seed);

    // In these keys, `false` comes before `true`.
    let mut next = network.seeds().to_vec();
    match added.into_iter().min_by_key(|seed| !runs(seed)) {
        Some(seed) => next.push(seed),
        None => {
            let rank = |seed: &Addr| (*seed == me, runs(seed), sharing.contains(seed));
            let first = removed.into_iter().min_by_key(rank);
            next.retain(|seed| Some(*seed) != first);
        }
    }

    next.sort_unstable();
    next
}
