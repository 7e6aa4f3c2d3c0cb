//! A peer that is stopped leaves the network, even moments after its start, and its last writes
//! stay.

use std::time::Duration;

use rand::RngExt;
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::kv::store::StoreState;
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::config::Membership;
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::membership::registry::Status;

use super::chaos::{fast_config, for_all, must_cover, numbers, peer_addr, with_seeds};
use super::conditions::{Conditions, Delay};
use super::node::{Kind, NodeId};
use super::world::LEAVE;
use super::world::World;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The status that the seeds have of a peer that was stopped in its first moments.
fn stop_after_start(number: u64) -> Option<Status> {
    let (mut world, network, seeds) = with_seeds(number, 3, Flaw::None);
    let ids: Vec<_> = (0..5)
        .map(|place| {
            let config = fast_config(peer_addr(place), &network).gossip_count(0);
            world.add(peer_addr(place), Kind::Peer(config))
        })
        .collect();
    ids[..4].iter().for_each(|id| world.start(*id));
    world.run_for(ms(4_000));
    world.conditions =
        Conditions { latency: Delay::between(ms(1), ms(40)), ..Conditions::default() };
    if number % 4 == 1 {
        world.hang(seeds[number as usize / 4 % 3]);
    }
    world.start(ids[4]);
    let young = world.rng.random_range(0..200);
    world.run_for(ms(young));
    world.command(ids[4], LEAVE);
    world.run_for(ms(2_000));
    assert!(!world.nodes[ids[4]].is_up(), "number {number}: it still runs after 2 s");
    seeds.iter().for_each(|seed| world.resume(*seed));
    world.run_for(ms(20_000));
    let status =
        world.nodes[seeds[0]].seed().unwrap().registry().get(&peer_addr(4)).map(|r| r.status);
    assert!(
        matches!(status, None | Some(Status::Left)),
        "number {number}: after {young} ms of life it was told to stop, and is {status:?}"
    );
    status
}

#[test]
fn a_peer_stopped_right_after_its_start_leaves() {
    let numbers = numbers(30, 300);
    let ended = for_all(numbers.clone(), stop_after_start);
    let left = ended.iter().filter(|status| status.is_some()).count();
    println!("{left} of {} had been registered when they left", ended.len());
    assert!(left > 0 || !must_cover(&numbers, 30, 100));
}

const PEERS: u8 = 5;

/// A settled network of replicas, with seeds or without.
fn at_rest(number: u64) -> (World, Vec<NodeId>) {
    let (mut world, network) = if number.is_multiple_of(2) {
        let (world, network, _) = with_seeds(number, 3, Flaw::None);
        (world, network)
    } else {
        (World::new(number), Network::without_seeds("simulated"))
    };
    let ids = (0..PEERS).map(|place| {
        let membership = match network.has_seeds() {
            true => Membership::Voted,
            false => Membership::Open(vec![peer_addr(0)]),
        };
        let config = fast_config(peer_addr(place), &network).gossip_count(0).membership(membership);
        let id = world.add(peer_addr(place), Kind::Peer(config));
        world.start(id);
        world.run_for(ms(200));
        id
    });
    let ids = ids.collect();
    world.run_for(ms(4_000));
    (world, ids)
}

fn store(world: &World, id: NodeId) -> &StoreState {
    world.nodes[id].peer().unwrap().replica().store()
}

/// One replica makes a durable write and is stopped. Its disk is never read again.
fn writes_and_leaves(number: u64) {
    let (mut world, ids) = at_rest(number);
    world.conditions =
        Conditions { latency: Delay::between(ms(1), ms(60)), ..Conditions::default() };
    let goes = ids[world.rng.random_range(0..ids.len())];
    // A replica that joined a moment ago has links that the others have not accepted yet.
    if world.rng.random_bool(0.5) {
        world.crash(goes);
        world.lose_replica_disk(goes);
        world.run_for(ms(3_000));
        world.start(goes);
        let young = world.rng.random_range(50..600);
        world.run_for(ms(young));
    }
    let hangs = ids.iter().copied().find(|id| *id != goes && world.rng.random_bool(0.1));
    let neighbours = world.nodes[goes].peer().unwrap().neighbours();
    if neighbours.iter().all(|addr| hangs.is_some_and(|id| world.nodes[id].addr == *addr)) {
        return; // nobody could have it
    }
    hangs.iter().for_each(|id| world.hang(*id));
    // A new replica first fetches the data of the others. If one of them hangs, it may refuse the
    // first request.
    for step in 0..150 {
        if !store(&world, goes).get("last").is_empty() {
            break;
        }
        if step % 75 == 0 {
            let request = Request::put("last", Value::new(&number.into()).unwrap());
            world.command(goes, PeerCommand::store(1 + step, request, None));
        }
        world.run_for(ms(20));
    }
    world.run_for(ms(20));
    assert_eq!(store(&world, goes).get("last").len(), 1, "number {number}: it was written");
    world.command(goes, LEAVE);
    world.run_for(ms(3_000));
    assert!(!world.nodes[goes].is_up(), "number {number}");
    world.run_for(ms(5_000));
    for id in ids.into_iter().filter(|id| *id != goes && Some(*id) != hangs) {
        assert_eq!(store(&world, id).get("last").len(), 1, "number {number}: {id:?} lacks it");
    }
}

#[test]
fn writes_survive_the_leave_of_their_replica() {
    for_all(numbers(20, 400), writes_and_leaves);
}
