//! Two peers that want the same name, while seeds crash and lose their disks.

use rumormill::internals::proto::base::planted::{ClaimFlaw, Flaw};

use super::runner::{breaks, holds};
use super::scenario::{
    Fault, Line, Scenario, Step, faults, is_exhaustive, line, registered, then, unregistered,
};
use super::seed_model::{IN_ORDER, ONE_HOLDER, UNBLOCKED};

/// A peer claims the name at these seeds, and confirms that at each of them.
fn claims(peer: usize, seeds: &[usize], list: u64) -> Vec<Line> {
    let of = |seed: &usize| {
        let seed = *seed;
        [Step::Claim { peer, seed, list }, Step::Confirm { peer, seed, list }].map(line)
    };
    seeds.iter().flat_map(of).collect()
}

/// The first peer reaches seeds 0 and 2, the second one seeds 0 and 1. Seed 0 decides.
fn rivals() -> Scenario {
    Scenario {
        name: "two peers want a name",
        peers: [registered(7), registered(5)],
        script: [claims(0, &[0, 2], 1), claims(1, &[0, 1], 1)].concat(),
        may_crash: &[0],
        slow_probes: false,
        ..Scenario::default()
    }
}

/// Seed 0 has voted for the first peer, and may lose that vote.
fn with_a_lost_disk() -> Scenario {
    Scenario {
        name: "a vote may be lost",
        before: |world, scenario| {
            world.perform(scenario, 0);
        },
        faults: faults(1, &[(Fault::DiskLost, 1)]),
        ..rivals()
    }
}

#[test]
fn a_name_has_one_holder_despite_any_crash() {
    let (name, crash) = ("a seed crashes", faults(1, &[(Fault::Crash, 1)]));
    holds(Scenario { name, faults: crash, slow_disks: true, ..with_a_lost_disk() }, 10_000);
    holds(with_a_lost_disk(), 50_000);
}

/// The first peer claims the name of the only seed, and the second one of both seeds of the next
/// list.
#[test]
fn a_name_has_one_holder_while_the_seed_list_changes() {
    let growth = Scenario {
        name: "a claim, and one seed more",
        script: [claims(0, &[0], 1), claims(1, &[0, 1], 2)].concat(),
        configs: [&[0], &[0, 1], &[]],
        before: |world, scenario| world.configure(scenario, 0, &[0, 1], 1),
        faults: faults(2, &[(Fault::Tick, 2)]),
        ..rivals()
    };
    holds(growth, 1_000);
}

#[test]
fn checker_finds_votes_for_two_holders() {
    breaks(rivals().with(Flaw::TwoHolders), &[ONE_HOLDER]);
}

/// Seed 0 votes, loses its disk, and reads the votes of seed 2 before that one has voted.
#[test]
fn checker_finds_holder_without_confirmation() {
    // A quick run starts after the first steps of the known counterexample.
    let disk_is_lost = Scenario {
        name: "a vote was lost",
        before: |world, scenario| {
            world.perform(scenario, 0);
            world.process(0).crash(0);
            world.process(0).lose_disk();
            world.end(scenario, 0);
            world.start(scenario, 0);
            world.perform(scenario, 2);
            world.perform(scenario, 6);
        },
        ..rivals()
    };
    holds(disk_is_lost.clone(), 100);
    let scenario = if is_exhaustive() { with_a_lost_disk() } else { disk_is_lost };
    breaks(Scenario { unconfirmed_holders: true, ..scenario }, &[ONE_HOLDER]);
}

#[test]
fn a_new_process_at_the_holders_address_is_no_second_holder() {
    let (name, faults) = ("two processes at one address", faults(1, &[(Fault::Crash, 1)]));
    let peers = [registered(7), unregistered(7)];
    let scenario = Scenario { name, peers, faults, same_address: true, ..rivals() };
    holds(scenario.clone(), 100);
    breaks(Scenario { claim_flaw: ClaimFlaw::TrustsAddress, ..scenario }, &[ONE_HOLDER]);
}

/// A peer takes a ticket from these seeds, and enters their lines.
fn waits(peer: usize, seeds: &[usize]) -> Vec<Line> {
    let of = |&seed: &usize| [Step::Read { peer, seed }, Step::Wait { peer, seed }].map(line);
    seeds.iter().flat_map(of).collect()
}

#[test]
fn waiters_get_their_turn_in_order() {
    let script = [waits(0, &[0, 2]), waits(1, &[0, 1, 2])].concat();
    let scenario = Scenario { name: "two peers wait", script, ..rivals() };
    holds(scenario.clone(), 100);
    breaks(Scenario { claim_flaw: ClaimFlaw::JumpsTheLine, ..scenario }, &[IN_ORDER]);
}

/// The first peer reaches only seed 0, which may restart before or after the withdrawal is on its
/// disk.
#[test]
fn a_candidate_blocks_only_its_own_seed_and_only_until_it_withdraws() {
    let candidate = [
        line(Step::Claim { peer: 0, seed: 0, list: 1 }),
        then(&[0], Step::Withdraw { peer: 0, seed: 0 }),
    ];
    let scenario = Scenario {
        name: "a candidate without a quorum",
        script: [candidate.to_vec(), waits(1, &[0, 1])].concat(),
        faults: faults(1, &[(Fault::Crash, 1)]),
        slow_disks: true,
        ..rivals()
    };
    holds(scenario.clone(), 1_000);
    breaks(Scenario { claim_flaw: ClaimFlaw::SpreadsVotes, ..scenario }, &[UNBLOCKED]);
}
