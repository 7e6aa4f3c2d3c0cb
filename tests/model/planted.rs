//! Bugs that are planted on purpose. Each has a counterexample, and the same model has none without
//! the bug.

use rumormill::internals::proto::base::planted::Flaw;

use super::deaths::two_incarnations;
use super::runner::{breaks, holds};
use super::scenario::{Fault, Scenario, Step, faults, line, registered, unregistered};
use super::seed_model::{HEALED, KEPT, LINEARIZABLE, LIVING, SAME, VOTED};

#[test]
fn checker_finds_seed_that_accepts_everything() {
    let accused = Scenario {
        name: "false accusation",
        peers: [registered(7), registered(5)],
        script: vec![
            line(Step::Report { accused: 0, incarnation: 7, seed: 0 }),
            line(Step::Register { peer: 1, incarnation: 6, seed: 1 }),
            line(Step::Starts { peer: 1, incarnation: 6 }),
        ],
        slow_probes: false,
        ..Scenario::default()
    };
    breaks(accused.clone().with(Flaw::AlwaysYes), &[VOTED, LIVING]);
    holds(accused, 1_000);
}

#[test]
fn checker_finds_quorum_of_only_reachable_seeds() {
    let cut = Scenario {
        name: "cut off",
        peers: [unregistered(7), None],
        script: vec![line(Step::Register { peer: 0, incarnation: 7, seed: 0 })],
        slow_probes: false,
        faults: faults(2, &[(Fault::Cut, 2)]),
        ..Scenario::default()
    };
    breaks(cut.clone().with(Flaw::ReachableQuorum), &[VOTED, KEPT]);
    holds(Scenario { faults: faults(1, &[(Fault::Cut, 1)]), ..cut }, 5_000);
}

#[test]
fn checker_finds_unversioned_registry() {
    breaks(two_incarnations().with(Flaw::UnversionedRegistry), &[SAME, HEALED, LINEARIZABLE]);
    holds(two_incarnations(), 5_000);
}
