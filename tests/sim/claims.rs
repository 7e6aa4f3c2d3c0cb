//! Names of which each has at most one holder, in all kinds of trouble.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumormill::proto::claims::ClaimRequest;
use rumormill::proto::commands::PeerCommand;
use rumormill::proto::planted::Flaw;

use super::chaos::{brisk, for_all, numbers, peer_addr, rage, with_seeds};
use super::holders::Holders;
use super::lineup::Operator;
use super::node::{Kind, Node, NodeId};
use super::trouble::Trouble;
use super::world::World;

/// One run: the number of grants, and what went wrong.
fn run(number: u64, flaw: Flaw) -> (u64, Vec<String>) {
    let mut rng = SmallRng::seed_from_u64(number);
    let (mut world, network, seeds) = with_seeds(number, if rng.random() { 3 } else { 5 }, flaw);
    (world.checks, world.disks_survive) = (None, true);
    // A single run leaves its log.
    let logs = numbers(2).count() == 1;
    if logs {
        world.trace.in_words();
    }
    // A seed that has lost its disk relies on the order of the messages of another one.
    world.weather.is_orderly = true;
    // In a third of the runs an operator adds, removes and replaces seeds.
    let mut operator = (number % 3 == 2).then(|| Operator::new(&mut world, number, flaw));
    for place in 0..5 {
        let config = brisk(peer_addr(place), &network).with_flaw(flaw);
        let id = world.add(peer_addr(place), Kind::Peer(config));
        world.start(id);
    }
    for node in &mut world.nodes {
        node.fast = rng.random_range(-10..=10);
    }
    let mut trouble = Trouble::new(number, seeds);
    world.holders = Some(Holders::default());
    let claim_all = |world: &mut World, rng: &mut SmallRng| {
        let mut names = BTreeSet::new();
        for id in world.peers_up() {
            let name: Arc<str> = if rng.random_bool(0.7) { "leader" } else { "backup" }.into();
            names.insert(Arc::clone(&name));
            // A long lease outlasts several changes of the seeds.
            let longest = if rng.random_bool(0.2) { 15_000 } else { 5_000 };
            let lease = Duration::from_millis(rng.random_range(500..longest));
            let request = ClaimRequest { name, lease, wait: Duration::from_secs(20) };
            world.command(id, PeerCommand::Claim { token: 1, request });
        }
        names
    };
    for _ in 0..40 {
        claim_all(&mut world, &mut rng);
        let until = world.now + Duration::from_millis(rng.random_range(100..1_500));
        rage(&mut world, &mut trouble, &mut operator, until);
        release_one(&mut world, &mut rng);
    }
    if let Some(operator) = &mut operator {
        operator.put_in_order(&mut world, &mut trouble);
    }
    trouble.end(&mut world);
    world.run_for(Duration::from_secs(15));
    let wanted = claim_all(&mut world, &mut rng);
    world.run_for(Duration::from_secs(15));
    let held = |node: &Node| {
        let held = node.peer().into_iter().flat_map(|it| it.claims_held(node.clock(world.now)));
        held.map(|(name, _)| Arc::clone(name)).collect::<Vec<_>>()
    };
    let held: BTreeSet<Arc<str>> = world.nodes.iter().flat_map(held).collect();
    let Holders { grants, mut violations, .. } = world.holders.take().unwrap_or_default();
    if !held.is_superset(&wanted) {
        violations.push(format!("after the trouble only {held:?} of {wanted:?} have holders"));
    }
    if logs {
        let path = format!("{}/sim-claims-{number}.log", env!("CARGO_TARGET_TMPDIR"));
        std::fs::write(&path, world.trace.words()).unwrap();
        println!("log: {path}");
    }
    (grants, violations)
}

/// Lets a holder give a name up.
fn release_one(world: &mut World, rng: &mut SmallRng) {
    let held = |id: &usize| {
        let node = &world.nodes[*id];
        let (name, token) = node.peer()?.claims_held(node.clock(world.now)).next()?;
        Some((*id, Arc::clone(name), token))
    };
    let holder = world.peers_up().iter().find_map(held).filter(|_| rng.random_bool(0.3));
    if let Some((id, name, token)) = holder {
        world.command(id, PeerCommand::Release { name, token });
    }
}

#[test]
fn a_name_has_at_most_one_holder_in_any_trouble_and_soon_one_after_it() {
    let runs = for_all(numbers(100), |number| (number, run(number, Flaw::None)));
    let grants: u64 = runs.iter().map(|(_, (grants, _))| grants).sum();
    println!("{grants} grants in {} runs", runs.len());
    let wrong: Vec<_> = runs.iter().filter(|(_, (_, violations))| !violations.is_empty()).collect();
    let first: Vec<_> = wrong.iter().take(3).map(|(n, (_, v))| (n, v.first())).collect();
    assert!(wrong.is_empty(), "{} of {} runs: {first:#?}", wrong.len(), runs.len());
    assert!(grants >= runs.len() as u64 * 3, "{grants}");
}

#[test]
fn a_seed_that_votes_for_two_holders_is_seen() {
    let runs = for_all(0..20, |number| run(number, Flaw::TwoHolders).1);
    let is_double = |violation: &String| violation.contains(" with ");
    assert!(runs.iter().flatten().any(is_double), "a planted defect was not found");
}

/// Unused parts cost a network nothing.
#[test]
fn a_network_without_claims_and_tags_sends_no_messages_about_them() {
    let (mut world, network, _) = with_seeds(2, 3, Flaw::None);
    world.trace.in_words();
    for place in 0..5 {
        let id = world.add(peer_addr(place), Kind::Peer(brisk(peer_addr(place), &network)));
        world.start(id);
    }
    world.run_for(Duration::from_secs(60));
    let words = world.trace.words();
    assert!(words.contains("Council(Compare"), "the log has the messages");
    for kind in ["Claims(", "Tags(", "Calls("] {
        assert!(!words.contains(kind), "{kind}");
    }
}

const LEASE: Duration = Duration::from_secs(5);

/// Three seeds and some registered peers, without any trouble.
fn calm_network(number: u64, peers: usize) -> (World, Vec<NodeId>, Vec<NodeId>) {
    network_of(number, 3, peers)
}

fn network_of(number: u64, seeds: u8, peers: usize) -> (World, Vec<NodeId>, Vec<NodeId>) {
    let (mut world, network, seeds) = with_seeds(number, seeds, Flaw::None);
    (world.checks, world.disks_survive, world.weather.is_orderly) = (None, true, true);
    for me in (0..).map(peer_addr).take(peers) {
        let config = brisk(me, &network).sync_interval(Duration::from_secs(60)).tag("role", "web");
        let id = world.add(me, Kind::Peer(config));
        world.start(id);
    }
    world.run_for(LEASE);
    let peers = world.peers_up();
    (world, seeds, peers)
}

/// Lets these peers claim the same name at the same moment.
fn compete(world: &mut World, peers: &[NodeId]) {
    for id in peers {
        let request = ClaimRequest { name: "job".into(), lease: LEASE, wait: LEASE * 100 };
        world.command(*id, PeerCommand::Claim { token: 1, request });
    }
}

/// Lets time pass, and returns the token with which a peer then holds the name.
fn token_after(world: &mut World, time: Duration) -> Option<u64> {
    world.run_for(time);
    world.nodes.iter().find_map(|node| node.peer()?.claim_token("job"))
}

#[test]
fn the_winner_of_a_contest_keeps_the_name_when_any_one_seed_fails() {
    for number in 0..60 {
        let (mut world, seeds, peers) = calm_network(number, 3);
        compete(&mut world, &peers);
        let token = token_after(&mut world, LEASE).expect("a holder");
        world.crash(seeds[number as usize % 3]);
        assert_eq!(token_after(&mut world, LEASE * 2), Some(token), "number {number}");
    }
}

#[test]
fn rivals_that_split_the_votes_of_two_remaining_seeds_try_again() {
    for number in 0..60 {
        let (mut world, seeds, peers) = calm_network(number, 2);
        world.crash(seeds[0]);
        compete(&mut world, &peers);
        assert!(token_after(&mut world, LEASE / 2).is_some(), "number {number}");
    }
}

#[test]
fn a_holder_outlasts_an_outage_of_two_thirds_of_its_lease() {
    for number in 0..20 {
        let (mut world, seeds, peers) = calm_network(number, 1);
        compete(&mut world, &peers);
        let token = token_after(&mut world, LEASE + Duration::from_millis(70 * number));
        seeds.iter().for_each(|seed| world.hang(*seed));
        world.run_for(LEASE * 2 / 3);
        seeds.iter().for_each(|seed| world.resume(*seed));
        assert!(token.is_some() && token_after(&mut world, LEASE) == token, "number {number}");
    }
}

#[test]
fn an_expired_claim_does_not_return_when_the_seeds_restart() {
    let (mut world, seeds, peers) = calm_network(0, 2);
    compete(&mut world, &peers[..1]);
    assert!(token_after(&mut world, LEASE).is_some());
    world.crash(peers[0]);
    world.run_for(LEASE * 2);
    for seed in seeds {
        world.crash(seed);
        world.start(seed);
    }
    compete(&mut world, &peers[1..]);
    assert!(token_after(&mut world, LEASE * 4 / 5).is_some());
}

#[test]
fn the_tags_of_a_restarted_peer_arrive_with_its_join() {
    for number in 0..20 {
        let (mut world, _, peers) = calm_network(number, 6);
        world.crash(peers[0]);
        world.run_for(LEASE * 2);
        world.start(peers[0]);
        world.run_for(Duration::from_secs(2));
        let mut peers = world.nodes.iter().filter_map(Node::peer);
        assert!(peers.all(|peer| peer.tags_of(&peer_addr(0)).is_some()), "number {number}");
    }
}

/// Lets a peer take the name with a lease that outlasts the test. Returns the token.
fn take(world: &mut World, peer: NodeId) -> u64 {
    let request = ClaimRequest { name: "job".into(), lease: LEASE * 100, wait: LEASE };
    world.command(peer, PeerCommand::Claim { token: 1, request });
    token_after(world, LEASE).expect("the name is free")
}

#[test]
fn a_seed_that_has_missed_a_release_does_not_revive_the_claim() {
    let (mut world, seeds, peers) = calm_network(0, 2);
    let token = take(&mut world, peers[0]);
    world.crash(seeds[0]);
    world.command(peers[0], PeerCommand::Release { name: "job".into(), token });
    world.run_for(LEASE);
    world.start(seeds[0]);
    world.run_for(LEASE);
    world.crash(seeds[1]);
    assert!(take(&mut world, peers[1]) > token);
}

#[test]
fn a_release_also_ends_the_claim_from_before_the_holders_restart() {
    let (mut world, _, peers) = calm_network(0, 2);
    let token = take(&mut world, peers[0]);
    world.crash(peers[0]);
    world.start(peers[0]);
    let second = take(&mut world, peers[0]);
    world.command(peers[0], PeerCommand::Release { name: "job".into(), token: second });
    assert!(take(&mut world, peers[1]) > token);
}

/// With an even number of seeds, fewer refusals than a quorum already decide a claim.
#[test]
fn a_rival_waits_quietly_with_an_even_number_of_seeds() {
    let (mut world, _, peers) = network_of(0, 2, 2);
    take(&mut world, peers[0]);
    world.trace.in_words();
    compete(&mut world, &peers[1..]);
    world.run_for(LEASE);
    let requests = world.trace.words().matches("Claims(Request").count();
    assert!((1..50).contains(&requests), "{requests}");
}
