//! Changes of the seed list while a peer registers and a seed crashes, and seeds that have
//! forgotten one.

use rumormill::internals::proto::base::planted::Flaw;

use super::runner::{breaks, holds};
use super::scenario::{Fault, Scenario, Step, faults, line, registered, unregistered};
use super::seed_model::{HEALED, KEPT, LISTED, VOTED};

/// A peer registers at the first seed.
const REGISTER: Step = Step::Register { peer: 0, incarnation: 7, seed: 0 };
/// An operator removes the first seed, in the CONFIG of both seeds.
const TAKE_OUT: [Step; 2] =
    [Step::Configure { seed: 0, seeds: &[1] }, Step::Configure { seed: 1, seeds: &[1] }];

/// A second seed joins the first. Two timers let it propose the list, and propose it again.
fn growth() -> Scenario {
    Scenario {
        name: "one seed more",
        peers: [registered(7), None],
        configs: [&[0], &[0, 1], &[]],
        before: |world, scenario| world.configure(scenario, 0, &[0, 1], 1),
        slow_probes: false,
        faults: faults(2, &[(Fault::Tick, 2)]),
        ..Scenario::default()
    }
}

/// One of two seeds is removed.
fn shrinkage() -> Scenario {
    Scenario {
        name: "one seed less",
        script: TAKE_OUT.map(line).into(),
        configs: [&[0, 1], &[0, 1], &[]],
        before: |_, _| (),
        ..growth()
    }
}

/// Adds the registration of a peer to a scenario.
fn registering(scenario: Scenario) -> Scenario {
    let script = [&scenario.script[..], &[line(REGISTER)]].concat();
    Scenario { peers: [unregistered(7), None], script, ..scenario }
}

/// Adds timers and one crash of a seed, at any moment.
fn crashing(scenario: Scenario, ticks: u8) -> Scenario {
    let faults = faults(ticks + 1, &[(Fault::Tick, ticks), (Fault::Crash, 1)]);
    Scenario { faults, ..scenario }
}

#[test]
fn a_seed_is_added_despite_any_crash() {
    holds(crashing(registering(growth()), 2), 100_000);
    let one_tick = faults(1, &[(Fault::Tick, 1)]);
    holds(Scenario { slow_disks: true, faults: one_tick, ..growth() }, 4_000);
}

#[test]
fn a_seed_is_removed_despite_any_crash() {
    holds(crashing(registering(shrinkage()), 2), 30_000);
    holds(Scenario { slow_disks: true, ..crashing(shrinkage(), 2) }, 10_000);
}

#[test]
fn a_seed_is_added_despite_a_crash_between_two_writes() {
    holds(Scenario { slow_disks: true, ..crashing(growth(), 2) }, 500_000);
}

/// The seeds are back at their first list. A peer remembers these, and teaches one seed.
fn forgetting(name: &'static str, remembered: &'static [&'static [usize]]) -> Scenario {
    let script = vec![line(Step::Teach { peer: 0, seed: 1 })];
    let faults = faults(1, &[(Fault::Crash, 1)]);
    let peers = [unregistered(7), None];
    Scenario { name, remembered, script, peers, faults, slow_probes: false, ..Scenario::default() }
}

#[test]
fn restored_seeds_learn_a_removal_again_despite_any_crash() {
    let restored = Scenario {
        configs: [&[0, 1], &[0, 1], &[]],
        ..forgetting("restored seeds", &[&[0, 1], &[1]])
    };
    holds(registering(restored.clone()), 100);
    holds(Scenario { slow_disks: true, ..restored }, 100);
    let three = forgetting("three restored seeds", &[&[0, 1, 2], &[0, 1]]);
    holds(Scenario { faults: faults(0, &[]), ..three }, 20);
}

#[test]
fn wiped_seeds_learn_their_lists_again_while_they_found_a_network() {
    let wiped = Scenario {
        configs: [&[0, 1], &[0, 1], &[]],
        before: |world, scenario| {
            for seed in 0..2 {
                world.process(seed).crash(0);
                world.process(seed).lose_disk();
                world.end(scenario, seed);
            }
            world.start(scenario, 1);
        },
        ..forgetting("wiped seeds", &[&[0, 1, 2], &[0, 1]])
    };
    holds(wiped, 100);
}

#[test]
fn no_seed_retires_for_a_forgotten_list_without_a_quorum() {
    let lost = forgetting("a list without a quorum", &[&[0, 1], &[0, 1, 2], &[1, 2]]);
    holds(registering(Scenario { configs: [&[0, 1], &[0, 1], &[]], ..lost }), 100);
}

#[test]
fn checker_finds_seed_list_accepted_by_the_old_quorum_alone() {
    breaks(growth().with(Flaw::OldQuorumAlone), &[LISTED]);
}

#[test]
fn checker_finds_new_seed_that_votes_before_catching_up() {
    let replaced = Scenario { script: TAKE_OUT.map(line).into(), ..growth() };
    breaks(replaced.with(Flaw::EmptyVoter), &[KEPT, HEALED]);
}

#[test]
fn checker_finds_stale_votes_under_the_next_seed_list() {
    let third = Scenario {
        name: "a third seed, and a ballot that is open",
        configs: [&[0, 1], &[0, 1], &[0, 1, 2]],
        before: |world, scenario| {
            (0..2).for_each(|seed| world.configure(scenario, seed, &[0, 1, 2], 1));
            world.start(scenario, 2);
            world.deliver_all(scenario);
        },
        faults: faults(1, &[(Fault::Tick, 1)]),
        ..registering(growth())
    };
    breaks(third.with(Flaw::StaleVotes), &[VOTED]);
}
