//! Registration: once, at two seeds at once, and repeated at the same seed.

use super::runner::holds;
use super::scenario::{
    ANY_ORDER, Fault, SHUFFLED, Scenario, Step, faults, line, then, unregistered,
};

fn register(seed: usize) -> Step {
    Step::Register { peer: 0, incarnation: 7, seed }
}

fn registration() -> Scenario {
    Scenario {
        name: "registration",
        peers: [unregistered(7), None],
        script: vec![line(register(0))],
        ..Scenario::default()
    }
}

#[test]
fn a_registration_that_was_granted_is_known_to_every_quorum() {
    holds(Scenario { lists: 2, slow_lists: true, slow_disks: true, ..registration() }, 10_000);
    let all = [ANY_ORDER.as_slice(), &[(Fault::Cut, 1), (Fault::Tick, 1)]].concat();
    holds(Scenario { faults: faults(1, &all), ..registration() }, 30_000);
    let twice = ANY_ORDER.map(|(kind, _)| (kind, 2));
    let fast = Scenario { slow_probes: false, ..registration() };
    holds(Scenario { slow_disks: true, faults: faults(2, &twice), ..fast }, 20_000);
}

#[test]
fn two_seeds_asked_at_once_agree() {
    let twice = Scenario {
        name: "registration at two seeds",
        script: vec![line(register(0)), line(register(1))],
        slow_probes: false,
        ..registration()
    };
    holds(Scenario { lists: 1, ..twice.clone() }, 30_000);
    holds(Scenario { faults: faults(1, &SHUFFLED), ..twice }, 50_000);
}

#[test]
fn a_repeated_request_gets_a_correct_answer() {
    let again = Scenario {
        name: "registration, asked again",
        script: vec![line(register(0)), then(&[0], register(0))],
        lists: 1,
        slow_disks: true,
        slow_probes: false,
        ..registration()
    };
    holds(again, 1_000);
}
