//! The properties of every state: invariants 1 to 4 of docs/design/invariants.md.

use std::sync::Arc;

use rumormill::proto::base::address::Addr;
use rumormill::proto::machine::commands::SeedChange;
use rumormill::proto::membership::registry::{Record, Status};
use rumormill::proto::membership::seed_list::SeedList;
use rumormill::proto::message::seed_lists::ListNews;

use super::ledger::entry;
use super::scenario::{Fault, PEERS, SEEDS, Scenario};
use super::seed_process::{SeedProcess, peer_addr, peer_at, seed_addr, seed_at};
use super::world::{PeerProcess, World};

/// Each record names a quorum of distinct seeds, and each of them accepted it after a probe of its
/// own (invariant 1).
pub fn each_record_was_voted_for(world: &World) -> bool {
    let voted = |(addr, record): (&Addr, &Record)| {
        let Some(peer) = peer_at(*addr) else { return false };
        let Some(list) = world.list(record.list) else { return false };
        let distinct = record.voters.windows(2).all(|pair| pair[0] < pair[1]);
        let looked = world.ledger.voted_for(peer, record);
        let voted = |voter: &u16| {
            list.seeds.get(usize::from(*voter)).copied().and_then(seed_at).is_some_and(&looked)
        };
        distinct && record.voters.len() >= list.quorum() && record.voters.iter().all(voted)
    };
    world
        .processes
        .iter()
        .filter_map(|process| process.registry())
        .all(|registry| registry.iter().all(voted))
}

/// Every quorum of the seeds with a voting standing has each granted change. That still holds after
/// all of them restart (invariant 2).
pub fn granted_records_are_kept(world: &World) -> bool {
    (0..PEERS).all(|peer| {
        let granted = world.ledger.granted(peer);
        let knows = |process: &SeedProcess| {
            let kept = entry(&process.disk.records(), peer_addr(peer)) >= granted;
            let holds = process.registry().is_none_or(|registry| {
                let record = registry.get(&peer_addr(peer));
                record.map(|record| (record.incarnation, record.status)) >= granted
            });
            kept && holds
        };
        let Some(list) = world.latest_list() else { return granted.is_none() };
        let processes =
            list.seeds.iter().filter_map(|seed| Some(&world.processes[seed_at(*seed)?]));
        let ignorant =
            processes.filter(|process| process.is_relied_on() && !knows(process)).count();
        ignorant < list.quorum() && world.processes.iter().any(|process| knows(process))
    })
}

/// Before a seed list is in force anywhere, a quorum of its seeds and one of the list before have
/// it on disk (docs/design/membership.md). A removed seed has dropped all its lists.
pub fn the_current_list_is_agreed_on(scenario: &Scenario, world: &World) -> bool {
    // Without a list on disk, a voting seed would start as a new one after a restart.
    let has_any = |process: &Arc<SeedProcess>| {
        !process.is_relied_on() || !process.disk.lists.lists.is_empty()
    };
    if !world.processes.iter().all(has_any) {
        return false;
    }
    world.processes.iter().filter_map(|process| process.machine.as_ref()).all(|machine| {
        let list = machine.seed_list();
        let agreed = |of: &SeedList| {
            let has = |seed: &&Addr| {
                let process = seed_at(**seed).map(|process| &world.processes[process]);
                world.latest_list().is_some_and(|latest| !latest.contains(seed))
                    || process.is_some_and(|process| process.has_list(list.number))
            };
            of.seeds.iter().filter(has).count() >= of.quorum()
        };
        list.number <= scenario.remembered.len().max(1) as u64
            || agreed(list) && world.list(list.number - 1).is_none_or(agreed)
    })
}

/// Whether a quorum of the newest list that peers remember still exists.
pub fn can_come_back(scenario: &Scenario) -> bool {
    let exists = |seed: &&usize| !scenario.configs[**seed].is_empty();
    scenario.remembered.last().is_some_and(|it| it.iter().filter(exists).count() > it.len() / 2)
}

/// Once a peer has polled all seeds, the newest list that it remembers is in force, and removed seeds have
/// stopped. Without a quorum of that list, the seeds keep theirs.
pub fn forgotten_lists_come_back(scenario: &Scenario, world: &World) -> bool {
    let lists = scenario.remembered_lists();
    let Some(newest) = lists.last() else { return true };
    if !can_come_back(scenario) {
        return world.latest_list().is_some_and(|list| list.number == 1);
    }
    if !world.is_quiet() {
        return true;
    }
    let mut world = world.clone();
    (0..SEEDS).for_each(|seed| world.say(scenario, seed, 0, ListNews::Forgotten(lists.clone())));
    for seed in (0..SEEDS).filter(|seed| newest.contains(&seed_addr(*seed))) {
        if world.processes[seed].machine.is_none() {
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
    // The seed has dropped these records from memory, and they are still on its disk.
    let begins_anew = |process: &&SeedProcess| {
        process.disk.unsynced.iter().any(|(_, changes)| changes.contains(&SeedChange::Retire))
    };
    let processes = world.processes.iter().map(AsRef::as_ref);
    let running: Vec<&SeedProcess> =
        processes.filter(|process| process.machine.is_some() && !begins_anew(process)).collect();
    running.iter().enumerate().all(|(place, one)| {
        let others = running.iter().skip(place + 1);
        others
            .filter(|other| other.heard == one.heard)
            .all(|other| other.registry() == one.registry())
    })
}

/// Once nothing is under way and nothing is broken, comparisons make all registries equal, with
/// every granted change (invariant 3).
pub fn registries_converge(scenario: &Scenario, world: &World) -> bool {
    if !world.is_quiet() {
        return true;
    }
    let mut world = world.clone();
    world.settle(scenario);
    let running = || (0..SEEDS).filter(|place| world.processes[*place].machine.is_some());
    let Some(first) = running().next() else { return false };
    let granted = |peer| world.listed(first, peer) >= world.ledger.granted(peer);
    let of = |place: usize| {
        let machine = world.processes[place].machine.as_ref();
        machine.map(|machine| (machine.registry(), machine.seed_list()))
    };
    running().all(|place| of(place) == of(first)) && (0..PEERS).all(granted)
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
