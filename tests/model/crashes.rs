//! Seeds that crash, with their disks or with one disk lost.

use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::membership::change::BootstrapStage;

use super::runner::{breaks, holds};
use super::scenario::{Fault, SEEDS, Scenario, Step, faults, line, unregistered};
use super::seed_model::{KEPT, LINEARIZABLE};
use super::world::World;

fn registration() -> Scenario {
    Scenario {
        peers: [unregistered(7), None],
        script: vec![line(Step::Register { peer: 0, incarnation: 7, seed: 0 })],
        slow_probes: false,
        ..Scenario::default()
    }
}

/// The proposer or a voter crashes. Afterwards all, some or none of its pending writes are on its
/// disk.
#[test]
fn a_granted_registration_survives_a_crash() {
    let crash = faults(1, &[(Fault::Crash, 1)]);
    let crash = Scenario { faults: crash, slow_disks: true, ..registration() };
    holds(Scenario { name: "proposer crashes", may_crash: &[0], ..crash.clone() }, 10_000);
    holds(Scenario { name: "voter crashes", may_crash: &[1], ..crash }, 40_000);
}

/// Seeds 0 and 1 have granted a registration while seed 2 was cut off.
fn granted_by_two() -> Scenario {
    Scenario {
        name: "lost disk of the proposer",
        before: |world, scenario| {
            world.break_link(scenario, (2, 0));
            world.break_link(scenario, (2, 1));
            world.perform(scenario, 0);
            for _ in 0..4 {
                world.deliver(scenario, (1, 0), 0);
                world.deliver(scenario, (0, 1), 0);
            }
        },
        lists: 1,
        may_crash: &[0],
        faults: faults(1, &[(Fault::DiskLost, 1)]),
        ..registration()
    }
}

#[test]
fn a_granted_registration_survives_the_loss_of_a_disk() {
    holds(granted_by_two(), 100_000);
    holds(Scenario { name: "lost disk of a voter", may_crash: &[1], ..granted_by_two() }, 50_000);
}

/// Makes a new network: all disks are empty, and two seeds have begun to found it. The third one
/// starts at any later time. With all three free from the start there are more than 7 million
/// states.
fn begin_founding(world: &mut World, scenario: &Scenario, [first, second]: [usize; 2]) {
    for seed in 0..SEEDS {
        world.process(seed).crash(0);
        world.process(seed).lose_disk();
        world.end(scenario, seed);
    }
    world.start(scenario, first);
    world.start(scenario, second);
    world.redial(scenario, (first, second));
    world.deliver(scenario, (first, second), 0);
    world.deliver(scenario, (second, first), 0);
    let stages = [first, second].map(|seed| world.processes[seed].disk.standing);
    assert_eq!(stages, [BootstrapStage::Founding; 2]);
}

#[test]
fn a_registration_granted_during_founding_is_kept() {
    let voter = Scenario {
        name: "founding, a voter is last",
        before: |world, scenario| begin_founding(world, scenario, [0, 1]),
        ..registration()
    };
    let proposer = Scenario {
        name: "founding, the proposer is last",
        before: |world, scenario| begin_founding(world, scenario, [1, 2]),
        ..registration()
    };
    holds(voter, 1_200_000);
    holds(proposer, 400_000);
}

#[test]
fn checker_finds_vote_with_an_empty_disk() {
    breaks(granted_by_two().with(Flaw::EmptyVoter), &[KEPT, LINEARIZABLE]);
}
