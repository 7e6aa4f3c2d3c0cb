//! Two peers that want the same name, while seeds crash and lose their disks.

use rumormill::proto::planted::Flaw;

use super::council::ONE_HOLDER;
use super::scenario::{Deed, Fault, Line, Scenario, faults, line};
use super::verdict::{breaks, holds};

/// A peer claims the name at these seeds, and confirms that at each of them.
fn claims(peer: usize, seeds: &[usize], list: u64) -> Vec<Line> {
    let of = |seed: &usize| {
        let seed = *seed;
        [Deed::Claim { peer, seed, list }, Deed::Confirm { peer, seed, list }].map(line)
    };
    seeds.iter().flat_map(of).collect()
}

/// The first peer reaches seeds 0 and 2, the second one seeds 0 and 1. Seed 0 decides.
fn rivals() -> Scenario {
    Scenario {
        name: "two peers want a name",
        peers: [Some((7, true)), Some((5, true))],
        script: [claims(0, &[0, 2], 1), claims(1, &[0, 1], 1)].concat(),
        frail: &[0],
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
fn a_name_has_one_holder_whatever_crashes() {
    let (name, crash) = ("a seed crashes", faults(1, &[(Fault::Crash, 1)]));
    holds(Scenario { name, faults: crash, slow_disks: true, ..with_a_lost_disk() }, 10_000);
    holds(with_a_lost_disk(), 50_000);
}

/// The first peer claims the name of the only seed, and the second one of both seeds of the next list.
#[test]
fn a_name_has_one_holder_while_the_seed_list_changes() {
    let growth = Scenario {
        name: "a claim, and one seed more",
        script: [claims(0, &[0], 1), claims(1, &[0, 1], 2)].concat(),
        configs: [&[0], &[0, 1], &[]],
        faults: faults(2, &[(Fault::Tick, 2)]),
        ..rivals()
    };
    holds(growth, 1_000);
}

#[test]
fn a_seed_that_votes_for_two_holders_is_seen() {
    breaks(rivals().with(Flaw::TwoHolders), &[ONE_HOLDER]);
}

/// Seed 0 votes, loses its disk, and reads the votes of seed 2 before that one has voted.
#[test]
fn a_holder_that_does_not_wait_for_a_confirmation_is_seen() {
    breaks(Scenario { hasty_holders: true, ..with_a_lost_disk() }, &[ONE_HOLDER]);
}
