//! A quorum of seeds is lost for good. An operator forces a new network at the remaining seed, and
//! starts two empty seeds beside it.
//!
//! `RUMORMILL_SIM_SEED=N` with `--nocapture` prints the log of run N.
//!
//! The order in which the seeds meet is random. The remaining seed may be unreachable for longer
//! than empty seeds wait before they found a network.

use std::time::Duration;

use rand::RngExt;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::machine::config::SeedConfig;
use rumormill::internals::proto::machine::network::Network;

use super::chaos::{fast_config, for_all, must_cover, numbers, peer_addr, with_seeds};
use super::conditions::{Conditions, Delay, Traffic};
use super::node::{Kind, NodeId, seed_addr};
use super::world::World;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn add_peer(world: &mut World, network: &Network, place: u8) -> NodeId {
    let config = fast_config(peer_addr(place), network).gossip_count(0);
    let id = world.add(peer_addr(place), Kind::Peer(config));
    world.start(id);
    id
}

/// Returns true if the empty seeds founded a network of their own.
fn forces(number: u64) -> bool {
    let (mut world, network, old) = with_seeds(number, 3, Flaw::None);
    (world.disks_survive, world.checks) = (true, None);
    (0..3).for_each(|place| _ = add_peer(&mut world, &network, place));
    world.run_for(ms(5_000));
    old.iter().for_each(|seed| world.crash(*seed));

    if std::env::var_os("RUMORMILL_SIM_SEED").is_some() {
        world.trace.in_words();
    }
    let seeds: Vec<Addr> = [0, 3, 4].map(seed_addr).to_vec();
    let network = Network::new("simulated", seeds.iter().copied());
    let written = world.now.millis();
    let config = |seed: Addr, forces: bool| {
        let mut config = SeedConfig::new(seed, network.clone());
        (config.written, config.forces_new_network) = (written, forces);
        Kind::Seed(config)
    };
    world.nodes[old[0]].kind = config(seeds[0], true);
    let new = [1, 2].map(|at| world.add(seeds[at], config(seeds[at], false)));
    let latency = ms(world.rng.random_range(1..200));
    world.conditions =
        Conditions { latency: Delay::between(ms(1), latency), ..Conditions::default() };
    // At first the remaining seed cannot be reached by one of the others, or by both.
    let apart = match world.rng.random_range(0..3) {
        0 => vec![new[0]],
        1 => vec![new[1]],
        _ => new.to_vec(),
    };
    let side = apart.iter().map(|id| 1 << id).sum();
    world.conditions.cuts = vec![Traffic::from_to(1 << old[0], side)];
    let mut all = [old[0], new[0], new[1]];
    all.rotate_left(world.rng.random_range(0..3));
    for id in all {
        world.start(id);
        let pause = ms(world.rng.random_range(0..2_500));
        world.run_for(pause);
    }
    let founded = new.iter().any(|id| {
        let seed = world.nodes[*id].seed();
        seed.is_some_and(|seed| seed.is_voting() && seed.seed_list().number == 1)
    });
    let longer = ms(world.rng.random_range(0..3_000));
    world.run_for(longer);
    world.conditions.cuts.clear();
    world.run_for(ms(30_000));

    let newcomer = add_peer(&mut world, &network, 5);
    world.run_for(ms(5_000));
    print!("{}", world.trace.words());
    for id in all {
        let seed = world.nodes[id].seed().unwrap();
        let list = seed.seed_list();
        assert_eq!((list.number, &list.seeds), (1_000, &seeds), "number {number}, at {id}");
        assert!(seed.is_voting(), "number {number}: {id} does not vote");
        for place in [0, 1, 2, 5] {
            let member = seed.registry().alive(&peer_addr(place));
            assert!(member.is_some(), "number {number}: {id} lacks peer {place}");
        }
    }
    assert!(world.nodes[newcomer].peer().unwrap().is_ready(), "number {number}");
    founded
}

#[test]
fn all_seeds_join_a_forced_network() {
    let numbers = numbers(12, 200);
    let founded = for_all(numbers.clone(), forces);
    let others = founded.iter().filter(|founded| **founded).count();
    println!("in {others} of {} runs empty seeds had founded another network", founded.len());
    assert!(others > 0 || !must_cover(&numbers, 12, 100));
}
