//! Partial failures with the default timeouts: what a peer reports while some of its packets are
//! dropped, and that the others keep a member that works.

use std::time::Duration;

use rand::RngExt;
use rumormill::internals::proto::base::address::Incarnation;
use rumormill::internals::proto::machine::OpenError;

use super::chaos::{for_all, numbers};
use super::conditions::{Delay, Traffic, Unaccepting};
use super::heal::{bits, network};
use super::node::NodeId;
use super::workload::Workload;
use super::world::World;

const SECOND: Duration = Duration::from_secs(1);
const SUSPECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Six peers over TCP connections that no kernel gives up.
fn six_peers(number: u64) -> (World, Vec<NodeId>, Vec<NodeId>) {
    let (mut world, seeds, peers) = network(number, 6);
    (world.checks, world.conditions.is_orderly) = (None, true);
    world.run_for(SECOND * 20);
    world.trace.in_words();
    (world, seeds, peers)
}

fn drop_packets(world: &mut World, one: &[NodeId], other: &[NodeId]) {
    let traffic = Traffic::from_to(bits(one), bits(other));
    world.conditions.one_way.extend([traffic, traffic.reversed()]);
}

/// The reason, if a peer is not ready.
fn unready(world: &World, peer: NodeId) -> Option<String> {
    let readiness = world.nodes[peer].peer().unwrap().readiness();
    (!readiness.ready).then_some(readiness.reason)
}

fn stay_ready(world: &mut World, peers: &[NodeId], time: Duration) {
    let end = world.now + time;
    while world.now < end {
        world.run_for(Duration::from_millis(2));
        peers.iter().for_each(|peer| assert_eq!(unready(world, *peer), None, "peer {peer}"));
    }
}

#[test]
fn a_peer_whose_packets_are_all_dropped_is_not_ready_after_one_suspect_timeout() {
    for_all(numbers(2, 6), |number| {
        let (mut world, seeds, peers) = six_peers(number);
        let cut = peers[number as usize % peers.len()];
        drop_packets(&mut world, &[cut], &[seeds, peers].concat());
        world.run_for(SUSPECT_TIMEOUT);
        assert!(unready(&world, cut).is_some_and(|why| why.contains("no seed and no neighbour")));
        world.run_for(SECOND * 60);
        world.conditions.one_way.clear();
        world.run_for(SUSPECT_TIMEOUT);
        assert_eq!(unready(&world, cut), None);
    });
}

#[test]
fn a_member_that_only_the_seeds_reach_is_not_ready_and_names_the_reason() {
    for_all(numbers(2, 6), |number| {
        let (mut world, _, mut peers) = six_peers(number);
        let cut = peers.remove(number as usize % peers.len());
        drop_packets(&mut world, &[cut], &peers);
        world.run_for(SUSPECT_TIMEOUT + SECOND * 5);
        for _ in 0..60 {
            assert!(unready(&world, cut).is_some_and(|why| why.contains("only the seeds")));
            stay_ready(&mut world, &peers, SECOND);
        }
        assert!(world.trace.words().contains("cut off from the members"));
        world.conditions.one_way.clear();
        world.run_for(SUSPECT_TIMEOUT);
        assert_eq!(unready(&world, cut), None);
    });
}

#[test]
fn the_last_of_two_peers_stays_ready_while_the_other_one_is_voted_dead() {
    let (mut world, _, peers) = network(0, 2);
    world.hang(peers[0]);
    stay_ready(&mut world, &peers[1..], SECOND * 60);
}

#[test]
fn both_ends_of_a_broken_link_stay_ready_and_back_off_registration() {
    for_all(numbers(2, 4), |number| {
        let (mut world, _, peers) = six_peers(number);
        let other = world.places[&world.nodes[peers[5]].peer().unwrap().neighbours()[0]];
        drop_packets(&mut world, &[peers[5]], &[other]);
        stay_ready(&mut world, &peers, SECOND * 60);
        world.run_for(SECOND * 1_140);
        let refutations = world.trace.words().matches("refuting suspicion").count();
        assert!((1..=14).contains(&refutations), "{refutations} in 20 minutes");
        // Neither end has stopped watching the other.
        world.crash(other);
        world.run_for(SECOND * 5);
        assert_eq!(world.nodes[peers[5]].peer().unwrap().members().size(), 5);
    });
}

#[test]
fn a_member_that_accepts_no_connections_stays_while_its_open_ones_work() {
    for_all(numbers(2, 4), |number| {
        let (mut world, seeds, peers) = six_peers(number);
        let member = peers[number as usize % peers.len()];
        let error = if number % 2 == 0 { OpenError::Unreachable } else { OpenError::TimedOut };
        world.conditions.unaccepting = Some(Unaccepting { node: member, error });
        stay_ready(&mut world, &peers, SECOND * 120);
        let alive = |world: &World| -> Vec<Option<Incarnation>> {
            let record = |seed: &NodeId| {
                world.nodes[*seed].seed()?.registry().alive(&world.nodes[member].addr)
            };
            seeds.iter().map(|seed| Some(record(seed)?.incarnation)).collect()
        };
        assert!(alive(&world).iter().all(Option::is_some));
        world.hang(member);
        world.run_for(SECOND * 45);
        assert!(alive(&world).iter().all(Option::is_none));
    });
}

#[test]
fn a_peer_logs_an_unreachable_quorum_and_does_not_mistake_late_pings_for_skew() {
    let (mut world, seeds, peers) = six_peers(0);
    drop_packets(&mut world, &peers, &seeds[1..]);
    drop_packets(&mut world, &seeds, &seeds);
    drop_packets(&mut world, &peers[..3], &peers[3..]);
    world.run_for(SECOND * 40);
    world.conditions.one_way.clear();
    world.run_for(SECOND * 10);
    let (words, peer) = (world.trace.words(), world.nodes[peers[0]].addr.to_string());
    assert!(words.lines().any(|line| line.contains("no quorum of seeds") && line.contains(&peer)));
    assert!(!words.contains("clock skew"));
}

/// The number of members in the list of each of these nodes.
fn sizes(world: &World, ids: &[NodeId]) -> Vec<usize> {
    let size = |id: &NodeId| match &world.nodes[*id] {
        node if node.is_seed() => node.seed().unwrap().registry().size(),
        node => node.peer().unwrap().members().size(),
    };
    ids.iter().map(size).collect()
}

#[test]
fn silence_that_only_the_seeds_observe_removes_nobody() {
    for_all(numbers(8, 100), |number| {
        let (mut world, seeds, peers) = network(number, 1 + number as usize % 11);
        (world.checks, world.conditions.is_orderly) = (None, true);
        let wait = world.draw(Delay::between(Duration::ZERO, SECOND * 30));
        world.run_for(wait);
        let mut part_of = |ids: &[NodeId]| -> Vec<NodeId> {
            let share = [0.3, 0.7, 1.0][world.rng.random_range(0..3)];
            ids.iter().copied().filter(|_| world.rng.random_bool(share)).collect()
        };
        // The seeds may lose each other as well.
        let far =
            [part_of(&peers), if number % 3 == 0 { part_of(&seeds) } else { Vec::new() }].concat();
        let cut = if number % 4 == 3 { part_of(&seeds) } else { seeds.clone() };
        if world.rng.random() {
            drop_packets(&mut world, &cut, &far);
        } else {
            world.cut_between(bits(&cut), bits(&far));
        }
        let (all, heals_at) = ([&seeds[..], &peers[..]].concat(), world.rng.random_range(20..200));
        for second in 0..heals_at + 60 {
            if second == heals_at {
                world.conditions.one_way.clear();
                world.heal();
            }
            world.run_for(SECOND);
            assert_eq!(
                sizes(&world, &all),
                vec![peers.len(); all.len()],
                "number {number}, {second} s"
            );
        }
        peers.iter().for_each(|peer| assert_eq!(unready(&world, *peer), None, "number {number}"));
    });
}

#[test]
fn a_group_that_dies_with_all_its_neighbours_is_removed() {
    for_all(numbers(4, 40), |number| {
        let (mut world, seeds, mut dead) = network(number, 12);
        (world.checks, world.conditions.is_orderly) = (None, true);
        let left = dead.split_off(if number % 2 == 0 { 11 } else { 9 });
        if number % 4 < 2 {
            world.cut(bits(&dead));
        }
        dead.iter().for_each(|id| world.crash(*id));
        world.run_for(SECOND * 90);
        let all = [&seeds[..], &left[..]].concat();
        assert_eq!(sizes(&world, &all), vec![left.len(); all.len()], "number {number}");
    });
}

#[test]
fn members_stay_ready_when_a_firewall_forgets_all_connections() {
    for_all(numbers(4, 40), |number| {
        let (mut world, _, peers) = six_peers(number);
        (0..world.nodes.len()).for_each(|id| world.break_links_of(id));
        stay_ready(&mut world, &peers, SECOND * 5);
    });
}

#[test]
fn a_cut_off_peer_without_seeds_keeps_its_list_and_says_that_it_is_alone() {
    for_all(numbers(4, 40), |number| {
        let mut load = Workload::new(number, 0, 3 + number as usize % 4);
        let mut others = load.peers.clone();
        let cut = others.remove(number as usize / 4 % others.len());
        if number % 2 == 0 {
            drop_packets(&mut load.world, &[cut], &others);
        } else {
            load.world.cut(bits(&[cut]));
        }
        load.run_for(SECOND * 120);
        assert_eq!(sizes(&load.world, &[cut, others[0]]), [others.len() + 1, others.len()]);
        assert!(unready(&load.world, cut).is_some_and(|why| why.contains("alone")));
        assert!(load.logged("alone") > 0 && unready(&load.world, others[0]).is_none());
        load.world.conditions.one_way.clear();
        load.world.heal();
        load.run_for(SECOND * 30);
        assert_eq!(sizes(&load.world, &load.peers), vec![load.peers.len(); load.peers.len()]);
        assert_eq!(unready(&load.world, cut), None, "number {number}");
    });
}

#[test]
fn one_of_two_peers_without_seeds_removes_its_killed_partner() {
    let mut load = Workload::new(0, 0, 2);
    load.crash(load.peers[0]);
    load.run_for(SECOND);
    assert_eq!(
        (sizes(&load.world, &load.peers[1..]), unready(&load.world, load.peers[1])),
        (vec![1], None)
    );
}
