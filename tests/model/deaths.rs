//! Death and leaving: reported to two seeds at once, reported falsely, and while the peer comes
//! back.

use super::runner::holds;
use super::scenario::{SHUFFLED, Scenario, Step, faults, line, registered, then};

const fn report(seed: usize) -> Step {
    Step::Report { accused: 0, incarnation: 7, seed }
}

fn members() -> Scenario {
    Scenario { peers: [registered(7), registered(5)], slow_probes: false, ..Scenario::default() }
}

#[test]
fn two_seeds_that_propose_a_death_agree() {
    let death = Scenario {
        name: "death, two proposers",
        script: vec![line(Step::Dies { peer: 0 }), then(&[0], report(0)), then(&[0], report(1))],
        ..members()
    };
    holds(Scenario { lists: 1, ..death.clone() }, 20_000);
    holds(Scenario { faults: faults(1, &SHUFFLED), ..death }, 50_000);
}

/// The death of the old incarnation is reported at one seed, and the next one registers at another.
pub fn two_incarnations() -> Scenario {
    Scenario {
        name: "two lives and a death",
        script: vec![
            line(Step::Dies { peer: 0 }),
            then(&[0], report(1)),
            then(&[0], Step::Starts { peer: 0, incarnation: 8 }),
            then(&[2], Step::Register { peer: 0, incarnation: 8, seed: 0 }),
        ],
        ..members()
    }
}

#[test]
fn the_death_of_an_incarnation_does_not_affect_the_next() {
    holds(Scenario { lists: 1, ..two_incarnations() }, 50_000);
    holds(Scenario { slow_probes: true, ..two_incarnations() }, 50_000);
}

#[test]
fn a_peer_that_left_stays_gone() {
    let leaving = Scenario {
        name: "leave",
        script: vec![
            line(Step::Departs { peer: 0 }),
            then(&[0], Step::Leave { peer: 0, incarnation: 7, seed: 0 }),
            then(&[0], Step::Dies { peer: 0 }),
            then(&[2], report(1)),
        ],
        ..members()
    };
    holds(Scenario { lists: 1, ..leaving.clone() }, 50_000);
    holds(Scenario { slow_probes: true, ..leaving }, 50_000);
}
