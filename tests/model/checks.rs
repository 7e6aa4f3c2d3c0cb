//! The properties of every state: invariants 1 to 4 of docs/design/invariants.md.

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::commands::SeedChange;
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::internals::proto::membership::seed_list::SeedList;
use rumormill::internals::proto::message::seed_lists::ListNews;

use super::ledger::entry;
use super::scenario::{Fault, PEERS, SEEDS, Scenario};
use super::seed_process::{SeedProcess, peer_addr, peer_at, seed_addr, seed_at};
use super::world::{PeerProcess, World};
use crate::support::history::Entry;

/// Each record names a quorum of distinct seeds, and each of them accepted it after a probe of its
/// own (invariant 1).
pub fn each_record_was_voted_for(world: &World) -> bool {
    let mut registries = world.processes.iter().filter_map(|process| process.registry());
    registries
        .all(|registry| registry.iter().all(|(addr, record)| was_voted_for(world, *addr, record)))
}

/// Whether the voters that a record names are a quorum of its seed list, and the ledger has the
/// accept of each.
fn was_voted_for(world: &World, addr: Addr, record: &Record) -> bool {
    let Some(peer) = peer_at(addr) else { return false };
    let Some(list) = world.list(record.list) else { return false };

    // The voters are sorted indices into the seed list.
    let are_distinct = record.voters.windows(2).all(|pair| pair[0] < pair[1]);
    let are_quorum = record.voters.len() >= list.quorum();
    let have_all_accepted = record.voters.iter().all(|voter| {
        let seed = list.seeds.get(usize::from(*voter)).copied().and_then(seed_at);
        seed.is_some_and(|seed| world.ledger.has_accepted(seed, peer, record))
    });
    are_distinct && are_quorum && have_all_accepted
}

/// Every quorum of the seeds with a voting standing has each granted change. That still holds after
/// all of them restart (invariant 2).
pub fn granted_records_are_kept(world: &World) -> bool {
    (0..PEERS).all(|peer| is_granted_state_kept(world, peer))
}

/// Whether every quorum of voting seeds includes one that has the latest granted state of a peer.
fn is_granted_state_kept(world: &World, peer: usize) -> bool {
    let granted = world.ledger.granted(peer);
    let Some(list) = world.latest_list() else { return granted.is_none() };

    // The voting seeds that lack the state must be too few for a quorum of their own.
    let seeds = list.seeds.iter().filter_map(|seed| seed_at(*seed));
    let voting = seeds.map(|seed| &world.processes[seed]).filter(|process| process.is_relied_on());
    let lacking = voting.filter(|process| !has_state(process, peer, granted)).count();

    let is_kept_anywhere = world.processes.iter().any(|process| has_state(process, peer, granted));
    lacking < list.quorum() && is_kept_anywhere
}

/// Whether a seed has this state of a peer or a later one: on its disk, and in memory if it runs.
fn has_state(process: &SeedProcess, peer: usize, state: Entry) -> bool {
    let is_on_disk = entry(&process.disk.records(), peer_addr(peer)) >= state;
    let is_in_memory = process.registry().is_none_or(|registry| {
        let record = registry.get(&peer_addr(peer));
        record.map(|record| (record.incarnation, record.status)) >= state
    });
    is_on_disk && is_in_memory
}

/// Before a seed list is in force anywhere, a quorum of its seeds and a quorum of the list before
/// have it on disk (docs/CONTRACT.md).
pub fn the_current_list_is_agreed_on(scenario: &Scenario, world: &World) -> bool {
    // Without a list on disk, a voting seed would start as a new one after a restart.
    let mut voting = world.processes.iter().filter(|process| process.is_relied_on());
    if voting.any(|process| process.disk.lists.lists.is_empty()) {
        return false;
    }

    // The first list comes from CONFIG, and the remembered ones were agreed on before the run.
    // Those are not checked.
    let last_given = scenario.remembered.len().max(1) as u64;
    let machines = world.processes.iter().filter_map(|process| process.machine.as_ref());
    let mut new_lists =
        machines.map(|machine| machine.seed_list()).filter(|list| list.number > last_given);
    new_lists.all(|list| {
        let previous = world.list(list.number - 1);
        quorum_has_list(world, list, list.number)
            && previous.is_none_or(|previous| quorum_has_list(world, previous, list.number))
    })
}

/// Whether a quorum of `voters` has the seed list with this number on disk, or a later one.
fn quorum_has_list(world: &World, voters: &SeedList, number: u64) -> bool {
    let having = voters.seeds.iter().filter(|addr| {
        // A removed seed has dropped all its lists, so it counts without them.
        let is_removed = world.latest_list().is_some_and(|latest| !latest.contains(addr));
        is_removed || seed_at(**addr).is_some_and(|seed| world.processes[seed].has_list(number))
    });
    having.count() >= voters.quorum()
}

/// Whether a quorum of the newest list that peers remember still exists.
pub fn can_come_back(scenario: &Scenario) -> bool {
    let Some(newest) = scenario.remembered.last() else { return false };
    let existing = newest.iter().filter(|seed| !scenario.configs[**seed].is_empty()).count();
    existing > newest.len() / 2
}

/// Seeds that have lost their data take back the seed lists that peers remember.
///
/// Once a peer has polled all seeds, the newest list that it remembers is in force, and removed
/// seeds have stopped. Without a quorum of that list, the seeds keep their first one.
pub fn forgotten_lists_come_back(scenario: &Scenario, world: &World) -> bool {
    let lists = scenario.remembered_lists();
    let Some(newest) = lists.last() else { return true };
    if !can_come_back(scenario) {
        return world.latest_list().is_some_and(|list| list.number == 1);
    }
    if !world.is_quiet() {
        return true;
    }

    // In a copy of the state, a peer sends its lists to all seeds. Then the seeds of the newest
    // list run, and time passes without faults.
    let mut world = world.clone();
    for seed in 0..SEEDS {
        world.send_to_seed(scenario, seed, 0, ListNews::Forgotten(lists.clone()));
    }
    for seed in 0..SEEDS {
        if newest.contains(&seed_addr(seed)) && !world.is_running(seed) {
            world.start(scenario, seed);
        }
    }
    world.settle(scenario);

    (0..SEEDS).all(|seed| match &world.processes[seed].machine {
        Some(machine) => machine.seed_list().is_same(newest) && machine.is_voting(),
        None => !newest.contains(&seed_addr(seed)),
    })
}

/// Seeds that have received the same commits have the same registry, whatever the order (invariant
/// 3).
pub fn same_commits_make_same_registries(world: &World) -> bool {
    // A retiring seed is left out. It has dropped its records from memory, and they are still on
    // its disk.
    let processes = world.processes.iter().map(AsRef::as_ref);
    let running: Vec<&SeedProcess> =
        processes.filter(|process| process.machine.is_some() && !is_retiring(process)).collect();

    for (index, one) in running.iter().enumerate() {
        for other in &running[index + 1..] {
            if other.durable_records == one.durable_records && other.registry() != one.registry() {
                return false;
            }
        }
    }
    true
}

/// Whether a seed has a pending write that deletes all its data.
fn is_retiring(process: &SeedProcess) -> bool {
    process.disk.unsynced.iter().any(|batch| batch.changes.contains(&SeedChange::Retire))
}

/// Once nothing is under way and nothing is broken, comparisons make all registries equal, with
/// every granted change (invariant 3).
pub fn registries_converge(scenario: &Scenario, world: &World) -> bool {
    if !world.is_quiet() {
        return true;
    }

    // In a copy of the state, the seeds get the time to compare their registries.
    let mut world = world.clone();
    world.settle(scenario);

    let mut machines = world.processes.iter().filter_map(|process| process.machine.as_ref());
    let Some(first) = machines.next() else { return false };
    let are_equal = machines.all(|other| {
        other.registry() == first.registry() && other.seed_list() == first.seed_list()
    });
    let has_all_granted = (0..PEERS).all(|peer| {
        let record = first.registry().get(&peer_addr(peer));
        record.map(|record| (record.incarnation, record.status)) >= world.ledger.granted(peer)
    });
    are_equal && has_all_granted
}

/// No peer that answers is committed dead. That is the half of invariant 4 that a single state can
/// break. It does not hold in scenarios that lose probes of living peers.
pub fn responsive_peers_are_alive(scenario: &Scenario, world: &World) -> bool {
    if scenario.faults.each[Fault::Blind as usize] > 0 {
        return true;
    }

    (0..PEERS).all(|peer| {
        let Some(PeerProcess { incarnation, .. }) = world.peers[peer] else { return true };
        let dead = Some((incarnation, Status::Dead));
        (0..SEEDS).all(|seed| world.listed(seed, peer) != dead)
    })
}
