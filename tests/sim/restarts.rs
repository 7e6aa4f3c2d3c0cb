//! Replicas without a disk, which get a new replica name at each start. The version vectors must
//! stay small.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rumormill::internals::proto::base::version_vector::VersionVector;
use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::kv::store::StoreState;
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::config::Membership;
use rumormill::internals::proto::machine::network::Network;

use super::chaos::{fast_config, for_all, numbers, peer_addr};
use super::check::Checks;
use super::node::{Kind, NodeId};
use super::workload::{Workload, value};
use super::world::World;
use crate::support::depth::{from_env, quick_or_deep};

/// Peers that keep their disks.
const STAY: u8 = 4;
/// Slots for peers without a disk.
const PLACES: u8 = 8;
/// Keys that are written.
const KEYS: u64 = 200;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn network(number: u64, seal_from: usize) -> (World, Vec<NodeId>) {
    let mut world = World::new(number);
    let network = Network::without_seeds("simulated");
    let all: Vec<_> = (0..STAY + PLACES).map(peer_addr).collect();
    let ids = all.iter().map(|addr| {
        let membership = Membership::Fixed(all.clone());
        let config = fast_config(*addr, &network).membership(membership).seal_from(seal_from);
        world.add(*addr, Kind::Peer(config))
    });
    let ids: Vec<NodeId> = ids.collect();
    ids[..STAY as usize].iter().for_each(|id| world.start(*id));
    world.run_for(ms(3_000));
    (world, ids)
}

fn store(world: &World, id: NodeId) -> &StoreState {
    world.nodes[id].peer().unwrap().replica().store()
}

/// Ends the process in a slot and starts the next one there, which writes or deletes once. Some of
/// the earlier processes have received all writes, and some never reach another peer.
fn next_life(world: &mut World, id: NodeId, life: u64) {
    world.crash(id);
    world.lose_replica_disk(id);
    world.start(id);
    // The name contains the start time in milliseconds, so no process starts twice in one
    // millisecond.
    let young = world.rng.random_range(1..300);
    world.run_for(ms(young));
    let key: Arc<str> = format!("key {}", world.rng.random_range(0..KEYS)).into();
    let request = if world.rng.random_bool(0.2) {
        Request::delete(key.clone())
    } else {
        Request::put(key.clone(), Value::new(&life.into()).unwrap())
    };
    if let Some(checks) = &mut world.checks {
        checks.stores.asks(life, vec![key], None);
    }
    world.command(id, PeerCommand::store(life, request, None));
}

/// Runs that many processes. The last peer with a disk is away for a third of them. Returns the
/// largest size of any version vector.
fn live(number: u64, lives: u64, seal_from: usize, checked: bool) -> usize {
    let (mut world, ids) = network(number, seal_from);
    if checked {
        let mut checks = Checks::new(1);
        checks.open = true;
        world.checks = Some(Box::new(checks));
    }
    let (stay, places) = ids.split_at(STAY as usize);
    let away = stay[STAY as usize - 1];
    let mut longest = 0;
    for life in 0..lives {
        if life == lives / 3 {
            world.crash(away);
        }
        if life == lives / 3 * 2 {
            world.start(away);
        }
        let place = world.rng.random_range(0..places.len());
        next_life(&mut world, places[place], life);
        if life % 64 == 0 {
            longest = longest.max(store(&world, stay[0]).context().len());
        }
    }
    // Enough time for three searches for ended replicas.
    world.run_for(ms(40_000));
    places.iter().for_each(|place| world.start(*place));
    world.run_for(ms(20_000));
    let first = store(&world, stay[0]);
    let shown: BTreeSet<_> = first.iter().flat_map(|(_, of)| of).map(|v| v.dot.clone()).collect();
    let nothing = VersionVector::new();
    for id in &ids {
        let store = store(&world, *id);
        assert_eq!(store.context(), first.context(), "number {number}");
        let theirs: BTreeSet<_> =
            store.iter().flat_map(|(_, of)| of).map(|v| v.dot.clone()).collect();
        assert_eq!(theirs, shown, "number {number}");
        assert_eq!(store.seals().lives(), first.seals().lives(), "number {number}");
    }
    if checked {
        let checks = world.checks.as_ref().unwrap();
        let found: Vec<String> = checks.violations.iter().map(ToString::to_string).collect();
        assert!(found.is_empty(), "number {number}: {found:#?}");
        for id in &ids {
            assert_eq!(checks.stores.judge(store(&world, *id)), None, "number {number}");
            // The Lamport time of a replica also follows its own clock.
            let mut snapshots = [store(&world, *id), first].map(|store| store.snapshot(&nothing));
            snapshots.iter_mut().for_each(|snapshot| snapshot.lamport = 0);
            assert_eq!(snapshots[0], snapshots[1]);
        }
    }
    println!(
        "{lives} lives: {} names at the end, {longest} at most, {} seals of {} lives, {} keys",
        first.context().len(),
        first.seals().len(),
        first.seals().lives(),
        first.keys().count(),
    );
    longest
}

#[test]
fn version_vectors_stay_bounded_over_many_restarts() {
    let lives = from_env("RUMORMILL_LIVES").unwrap_or(quick_or_deep(450, 600));
    let longest = live(1, lives, 64, false);
    // The maximum number of entries: the replicas that run, those that ended since the search
    // before last, and one batch of ended ones.
    assert!(longest < 400, "{longest} names in one clock");
}

#[test]
fn writes_of_sealed_replicas_stay_causally_consistent() {
    for_all(numbers(2, 20), |number| live(number, 60, 3, true));
}

#[test]
fn the_metadata_of_a_client_stays_bounded_while_replicas_restart() {
    // The client writes one key or a new one each time, and another client may leave values that it
    // never sees.
    for_all(0..4, |number| {
        let (has_new_keys, has_company) = (number & 1 == 1, number & 2 == 2);
        let Workload { mut world, peers, .. } = Workload::new(number, 0, 2);
        world.checks = None;
        let ask = |world: &mut World, id, request, seen| {
            world.command(id, PeerCommand::store(1, request, seen));
            world.run_for(ms(1_200));
            world.sessions.remove(&1).expect("the request is served")
        };
        let (mut seen, mut longest) = (None, 0);
        for life in 0..120 {
            let id = peers[life % 2];
            world.crash(id);
            world.run_for(ms(2));
            world.start(id);
            if has_company {
                ask(
                    &mut world,
                    id,
                    Request::put(format!("other {life}"), value(1)),
                    Some(Default::default()),
                );
            }
            let key = format!("key {}", if has_new_keys { life } else { 0 });
            let after = ask(&mut world, id, Request::put(key.clone(), value(life)), seen);
            assert_eq!(store(&world, id).get(&key).len(), 1, "a sibling in run {life}");
            longest = longest.max(after.to_metadata().to_string().len());
            seen = Some(after);
        }
        assert!(
            longest <= if has_new_keys { 3_000 } else { 1_200 },
            "{longest} bytes in case {number}"
        );
    });
}
