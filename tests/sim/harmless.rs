//! Events that must cause no death in a network without seeds: a firewall forgets its connections,
//! or a group of peers stops. Each random run without seeds draws them after it has healed.
//!
//! The checker of a calm network reports the death of any running member. This file adds that each
//! clean stop is a leave at every survivor.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::OpenError;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::config::{Membership, PeerConfig};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::membership::registry::Status;

use super::chaos::{for_all, numbers, peer_addr};
use super::check::Checks;
use super::conditions::{Delay, Traffic, Vacancy};
use super::node::{Kind, NodeId};
use super::settle::unsettled;
use super::world::LEAVE;
use super::world::World;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The longest that a network may take to settle after an event.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);

/// Draws what will be at the address of a node while it is down.
pub fn draw_vacancy(world: &mut World, id: NodeId) {
    let vacancy = match world.rng.random_range(0..4) {
        0 => Vacancy::Vanished,
        1 => Vacancy::Foreign(OpenError::Garbage),
        // This program closes each connection without an answer.
        2 => Vacancy::Foreign(OpenError::TimedOut),
        _ => {
            world.conditions.vacancies.remove(&id);
            return;
        }
    };
    world.conditions.vacancies.insert(id, vacancy);
}

/// Draws harmless events for a network that has settled, and lets it settle after each.
pub fn draw_events(world: &mut World) {
    if world.rng.random_bool(0.5) {
        world.forget_connections();
        settle(world);
    }

    let mut peers = world.peers_up();
    if peers.len() > 1 {
        peers.shuffle(&mut world.rng);
        peers.truncate(world.rng.random_range(1..peers.len()));
        peers.iter().for_each(|id| draw_vacancy(world, *id));

        let longest_pause = ms([0, 1, 10, 100][world.rng.random_range(0..4)]);
        stop_together(world, &peers, longest_pause);
    }
}

/// Runs until a silent link or member would have had its consequences, and then until the network
/// has settled or the time is up.
fn settle(world: &mut World) {
    let Some(Kind::Peer(config)) = world.nodes.first().map(|node| &node.kind) else { return };
    let detection = &config.detection;
    world.run_for(detection.suspect_timeout + 2 * detection.ping_interval);

    let limit = world.now + SETTLES_WITHIN;
    while world.now < limit && !unsettled(world).is_empty() {
        world.run_for(ms(500));
    }
}

/// Stops these peers, with at most this pause between two of them. Each must then have left at all
/// other peers.
fn stop_together(world: &mut World, group: &[NodeId], longest_pause: Duration) {
    world.tally.one("groups stopped");
    for id in group {
        world.command(*id, LEAVE);
        let pause = world.rng.random_range(Duration::ZERO..=longest_pause);
        world.run_for(pause);
    }
    settle(world);

    for survivor in world.peers_up() {
        let node = &world.nodes[survivor];
        for addr in group.iter().map(|id| world.nodes[*id].addr) {
            let status = node.peer().unwrap().members().get(&addr).map(|record| record.status);
            if status != Some(Status::Left) {
                let what = format!("lists {addr} as {status:?}, which has stopped cleanly");
                world.checks.as_mut().unwrap().violate(4, node.addr, what);
            }
        }
    }
}

/// A calm network with the default settings, whose peers have started one after another.
fn calm_network(number: u64, peers: u8) -> (World, Vec<NodeId>) {
    calm_network_in(World::new(number), peers, ms(15_000))
}

fn calm_network_in(mut world: World, peers: u8, suspect_timeout: Duration) -> (World, Vec<NodeId>) {
    world.old_nodes = 0;
    world.conditions.is_orderly = true;
    let mut checks = Checks::new(1);
    checks.open = true;
    checks.calm_since = Some(world.now);
    world.checks = Some(Box::new(checks));

    let mut ids = Vec::new();
    for place in 0..peers {
        let id = start_peer(&mut world, place, suspect_timeout);
        world.run_for(ms(200));
        ids.push(id);
    }
    world.run_for(ms(5_000));
    (world, ids)
}

/// Starts a peer that names the first one.
fn start_peer(world: &mut World, place: u8, suspect_timeout: Duration) -> NodeId {
    let config = PeerConfig::new(peer_addr(place), Network::without_seeds("simulated"))
        .membership(Membership::Open(vec![peer_addr(0)]))
        .suspect_timeout(suspect_timeout)
        .gossip_count(0);
    let id = world.add(peer_addr(place), Kind::Peer(config));
    world.start(id);
    id
}

fn write(world: &mut World, id: NodeId) {
    let request = Request::put("key", Value::new(&1.into()).unwrap());
    world.command(id, PeerCommand::store(1, request, None));
    world.run_for(ms(20));
}

fn assert_unharmed(world: &World, number: u64) {
    let mut violations = world.checks.as_ref().unwrap().violations.clone();
    violations.extend(unsettled(world));
    let violations: Vec<String> = violations.iter().map(ToString::to_string).collect();
    assert_eq!(violations, Vec::<String>::new(), "number {number}");
}

#[test]
fn a_firewall_that_forgets_its_connections_makes_no_suspect() {
    for_all(numbers(5, 50), |number| {
        let (mut world, _) = calm_network(number, 6);
        world.forget_connections();
        settle(&mut world);

        assert_unharmed(&world, number);
        assert_eq!(world.tally.get("suspicions"), 0, "number {number}");
    });
}

#[test]
fn a_newcomer_is_no_suspect_while_it_waits_for_the_list_of_its_contact() {
    for_all(numbers(5, 50), |number| {
        let (mut world, ids) = calm_network(number, 2);
        let newcomer = start_peer(&mut world, 2, ms(15_000));
        while world.nodes[newcomer].peer().unwrap().neighbours().is_empty() {
            world.run_for(Duration::from_micros(50));
        }

        // The other member learns of the newcomer meanwhile, and dials it.
        world.conditions.one_way.push(Traffic::from_to(1 << ids[0], 1 << newcomer));
        world.run_for(ms(500));
        world.conditions.one_way.clear();
        settle(&mut world);

        assert_unharmed(&world, number);
        assert_eq!(world.tally.get("suspicions"), 0, "number {number}");
    });
}

#[test]
fn a_hung_member_is_removed_at_the_end_of_the_suspect_timeout() {
    for_all(numbers(5, 50), |number| {
        let timeout = ms([15_000, 3_000, 1_000][number as usize % 3]);
        let (mut world, ids) = calm_network_in(World::new(number), 6, timeout);
        world.checks = None;

        // A message of the member begins its silence on all links at once.
        world.command(ids[0], PeerCommand::Publish { token: 1, payload: "last".into() });
        world.run_for(ms(20));
        world.hang(ids[0]);
        world.run_for(timeout + ms(200));

        let is_listed =
            |id: &NodeId| world.nodes[*id].peer().unwrap().members().alive(&peer_addr(0)).is_some();
        let neighbours = world.nodes[ids[0]].peer().unwrap().neighbours();
        let mut linked = ids.iter().filter(|id| neighbours.contains(&world.nodes[**id].addr));
        assert!(!linked.any(is_listed), "number {number}");
    });
}

#[test]
fn the_oldest_peers_stop_together_and_each_survivor_knows_their_leaves() {
    for_all(numbers(12, 120), |number| {
        let (mut world, ids) = calm_network(number, if number % 5 == 4 { 80 } else { 20 });
        let survivors = [1, 3, 6][number as usize % 3];
        let group = &ids[..ids.len() - survivors];

        // In half of the runs the machines linger.
        if number % 2 == 0 {
            world.conditions.vacancies.extend(group.iter().map(|id| (*id, Vacancy::Vanished)));
        }
        stop_together(&mut world, group, ms(number / 6 % 2));
        assert_unharmed(&world, number);
    });
}

#[test]
fn a_peer_that_stops_suspects_no_member() {
    for_all(numbers(2, 20), |number| {
        let (mut world, ids) = calm_network(number, 4);
        world.checks = None;

        // No other member confirms its write, so its hand-over takes a while.
        write(&mut world, ids[0]);
        ids[1..].iter().for_each(|id| world.hang(*id));
        world.command(ids[0], LEAVE);
        world.watch = Some(Box::default());
        world.crash(ids[3]);
        world.run_for(ms(100));

        assert!(world.nodes[ids[0]].is_up(), "number {number}");
        assert_eq!(world.logged("suspected"), 0, "number {number}");
    });
}

#[test]
fn a_group_stop_does_not_delay_the_removal_of_a_killed_member() {
    for_all(numbers(6, 60), |number| {
        // In the larger network most survivors have no link with the killed member.
        let (mut world, ids) = calm_network(number, if number % 2 == 0 { 6 } else { 20 });
        world.checks = None;
        let (group, killed) = (&ids[..2], ids[2 + number as usize % 4]);
        group.iter().for_each(|id| world.command(*id, LEAVE));
        world.run_for(ms(300));
        world.crash(killed);
        world.run_for(ms(100));

        for survivor in world.peers_up() {
            let members = world.nodes[survivor].peer().unwrap().members();
            assert!(members.alive(&world.nodes[killed].addr).is_none(), "number {number}");
        }
    });
}

#[test]
fn a_witness_still_counts_after_its_leave() {
    let (mut world, ids) = calm_network(1, 5);
    world.checks = None;

    // The suspicions of the hung member begin while the leaves of a group delay the verdict.
    world.command(ids[0], PeerCommand::Publish { token: 1, payload: "last".into() });
    world.run_for(ms(20));
    world.hang(ids[0]);
    world.run_for(ms(14_500));
    ids[1..3].iter().for_each(|id| world.command(*id, LEAVE));
    world.run_for(ms(800));
    world.command(ids[3], LEAVE);

    world.run_for(ms(5_000));
    assert_eq!(world.nodes[ids[4]].peer().unwrap().members().size(), 1);
}

#[test]
fn a_distant_member_answers_its_probe_although_the_suspect_timeout_is_short() {
    let mut world = World::new(1);
    world.conditions.latency = Delay::exactly(ms(280));
    let (mut world, _) = calm_network_in(world, 4, ms(1_000));
    world.run_for(ms(20_000));

    let suspicions_before = world.tally.get("suspicions");
    world.forget_connections();
    settle(&mut world);
    assert_unharmed(&world, 1);
    assert_eq!(world.tally.get("suspicions"), suspicions_before);
}

#[test]
fn peers_that_pass_their_leaves_on_leave_the_survivors_links_to_those_with_data() {
    for_all(numbers(2, 20), |number| {
        let (mut world, ids) = calm_network(number, 4);
        world.checks = None;

        // The hung member keeps the leave of the group from ending.
        world.hang(ids[2]);
        ids[..2].iter().for_each(|id| world.command(*id, LEAVE));
        world.run_for(ms(100));

        let neighbours = world.nodes[ids[3]].peer().unwrap().neighbours();
        assert!(neighbours.iter().all(|addr| *addr == peer_addr(2)), "number {number}");
    });
}

#[test]
fn a_stop_waits_for_its_leave_only_as_long_as_a_member_may_take_it() {
    let has_ended = |world: &World| world.peers_up().is_empty();
    for_all(numbers(3, 30), |number| {
        let (mut world, ids) = calm_network(number, 20);
        world.command(ids[0], LEAVE);
        world.run_for(ms(10));
        assert!(!world.nodes[ids[0]].is_up(), "number {number}: a single stop takes a round trip");

        ids[1..].iter().for_each(|id| world.command(*id, LEAVE));
        world.run_for(ms(300));
        assert!(has_ended(&world), "number {number}: all stop, and know that of each other");

        let (mut world, ids) = calm_network(number, 3);
        world.cut(1 << ids[0]);
        world.command(ids[0], LEAVE);
        world.run_for(ms(1_050));
        assert!(!world.nodes[ids[0]].is_up(), "number {number}: no member answers");

        world.hang(ids[2]);
        world.command(ids[1], LEAVE);
        world.run_for(ms(100));
        assert!(world.nodes[ids[1]].is_up(), "number {number}: it waits for the hung member");
        world.command(ids[1], PeerCommand::LeaveNow);
        assert!(!world.nodes[ids[1]].is_up(), "number {number}: a second signal ends it at once");
    });
}
