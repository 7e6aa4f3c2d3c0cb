//! Bugs planted on purpose, to prove that the checkers work.
//!
//! For each bug the right checker reports it, in random runs and in a scenario made for it, and
//! reports nothing in the same runs without the bug.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::machine::network::Network;

use super::chaos::{
    Outcome, Rule, fast_config, finish, for_all, peer_addr, run_checked, with_seeds,
};
use super::conditions::{Conditions, Delay};
use super::forged::{ClaimedIdentity, run_with_false_reports};
use super::node::{Kind, NodeId};
use super::world::World;
use crate::support::depth::quick_or_deep;

/// The number of runs within which a bug must be found.
const WITHIN: u64 = 60;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Runs `scenario` with one number after another until one of these invariants is reported as
/// broken. Without the bug the same numbers must be clean.
fn assert_found(flaw: Flaw, invariants: &[u8], scenario: impl Fn(u64, Flaw) -> Outcome + Sync) {
    let mut others: Vec<String> = Vec::new();
    // A quick run begins near a number that has found the defect before.
    let known = match flaw {
        Flaw::EmptyVoter => 52,
        Flaw::ReachableQuorum => 8,
        Flaw::UnversionedRegistry => 6,
        _ => 0,
    };
    for first in quick_or_deep(Some(known), None).into_iter().chain((0..WITHIN).step_by(2)) {
        let numbers = first..first + 2;
        let bugged = for_all(numbers.clone(), |number| scenario(number, flaw));
        for outcome in for_all(numbers, |number| scenario(number, Flaw::None)) {
            let number = outcome.number;
            let seen = &outcome.violations;
            assert!(seen.is_empty(), "{flaw:?}: number {number} is not clean without it: {seen:?}");
        }
        for outcome in &bugged {
            if let Some(seen) =
                outcome.violations.iter().find(|seen| invariants.contains(&seen.invariant))
            {
                println!("{flaw:?}: number {}: {seen}", outcome.number);
                return;
            }
            others.extend(outcome.violations.iter().map(ToString::to_string));
        }
    }
    panic!("{flaw:?} was not seen by {invariants:?} in {WITHIN} runs, only: {others:?}");
}

fn peers(world: &mut World, network: &Network, count: u8) -> Vec<NodeId> {
    let add = |place| {
        let id = world.add(peer_addr(place), Kind::Peer(fast_config(peer_addr(place), network)));
        world.start(id);
        id
    };
    (0..count).map(add).collect()
}

/// One seed and a new peer are cut off from all others. One seed alone may decide nothing.
fn isolated_seed(number: u64, flaw: Flaw) -> Outcome {
    let (mut world, network, seeds) = with_seeds(number, 3, flaw);
    peers(&mut world, &network, 4);
    let newcomer = world.add(peer_addr(9), Kind::Peer(fast_config(peer_addr(9), &network)));
    world.run_for(ms(4_000));
    world.cut((1 << seeds[0]) | (1 << newcomer));
    world.run_for(ms(14_000));
    world.start(newcomer);
    world.run_for(ms(8_000));
    world.heal();
    world.run_for(ms(20_000));
    finish(world, number, None)
}

/// Peers on a slow network crash and restart before, while or after they are voted dead. The seeds
/// learn of a peer's death and of its return in different orders.
fn quick_restarts(number: u64, flaw: Flaw) -> Outcome {
    let mut rng = SmallRng::seed_from_u64(number);
    let (mut world, network, _) = with_seeds(number, 3, flaw);
    let peers = peers(&mut world, &network, 5);
    world.run_for(ms(4_000));
    world.conditions.latency = Delay::between(ms(1), ms(200));
    for _ in 0..20 {
        let id = peers[rng.random_range(0..peers.len())];
        world.crash(id);
        world.run_for(ms(rng.random_range(1..1_500)));
        world.start(id);
        world.run_for(ms(rng.random_range(1..500)));
    }
    world.conditions = Conditions::default();
    world.run_for(ms(30_000));
    finish(world, number, None)
}

#[test]
fn checker_finds_seed_that_accepts_everything() {
    assert_found(Flaw::AlwaysYes, &[1], |number, flaw| {
        run_checked(number, Rule::Seeds, flaw, false)
    });
    let liars = [ClaimedIdentity::Member, ClaimedIdentity::Member];
    assert_found(Flaw::AlwaysYes, &[4], |number, flaw| {
        run_with_false_reports(number, flaw, &liars).0
    });
}

#[test]
fn checker_finds_quorum_of_only_reachable_seeds() {
    assert_found(Flaw::ReachableQuorum, &[1], |number, flaw| {
        run_checked(number, Rule::Seeds, flaw, false)
    });
    assert_found(Flaw::ReachableQuorum, &[1], isolated_seed);
}

#[test]
fn checker_finds_unversioned_registry() {
    assert_found(Flaw::UnversionedRegistry, &[3], |number, flaw| {
        run_checked(number, Rule::Seeds, flaw, false)
    });
    assert_found(Flaw::UnversionedRegistry, &[3], quick_restarts);
}

#[test]
fn checker_finds_vote_with_an_empty_disk() {
    assert_found(Flaw::EmptyVoter, &[2], |number, flaw| {
        run_checked(number, Rule::Seeds, flaw, false)
    });
}

#[test]
fn checker_finds_double_forwarding() {
    assert_found(Flaw::ForwardTwice, &[6], |number, flaw| {
        run_checked(number, Rule::Seeds, flaw, false)
    });
}
