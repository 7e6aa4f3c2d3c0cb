//! Tests of members whose address refuses this seed. A member with another version still runs. At
//! the address of any other one, another process listens.

use super::*;
use crate::proto::message::{Refusal, Refused};

fn refused(reason: Refused) -> OpenError {
    OpenError::Refused(Refusal { reason, others: Vec::new() })
}

/// Results of a probe, and whether the member counts as dead after it.
fn table() -> [(OpenError, bool); 5] {
    [
        (refused(Refused::Version), false),
        (refused(Refused::Network), true),
        (refused(Refused::SeedList), true),
        (refused(Refused::WrongRole), true),
        (OpenError::Unreachable, true),
    ]
}

#[test]
fn a_seed_votes_for_a_death_after_any_refusal_but_that_of_its_version() {
    for (found, accepts) in table() {
        let mut stage = Stage::new(3);
        (0..3).for_each(|number| stage.member(number));
        stage.report(1, 0);
        stage.report(2, 0);
        stage.probe(peer_addr(0), Err(found.clone()));
        let votes =
            |yes| stage.events(|e| matches!(e, Event::Vote { accept, .. } if *accept == yes));
        assert_eq!(
            (votes(true), votes(false)),
            (usize::from(accepts), usize::from(!accepts)),
            "{found:?}"
        );
    }
}

#[test]
fn a_seed_proposes_a_death_after_any_refusal_but_that_of_its_version() {
    for (found, dies) in table() {
        let network = Network::new("test", [seed_addr(0)]);
        let seed = SeedMachine::new(SeedConfig::new(seed_addr(0), network), 1);
        let record = Record::plain(1, Status::Alive, 1, vec![0]);
        let seed = seed.recovered(BootstrapStage::Voting, [], [(peer_addr(0), record)]);
        let mut stage = Stage { seed, now: NOW, effects: Vec::new(), next: 1 };
        stage.give(Input::Start);
        let mut probes = 0;
        // The seed probes its recovered members three times, and silent members later.
        for _ in 0..60 {
            while let Some(conn) = stage.dialled(peer_addr(0)) {
                probes += 1;
                stage.effects.clear();
                stage.give(Input::OpenFailed { conn, error: found.clone().into() });
            }
            stage.pass(Duration::from_secs(1));
        }
        let expected = if dies { Status::Dead } else { Status::Alive };
        assert_eq!(stage.status(0), Some(expected), "{found:?}, {probes} probes");
        assert!(probes > 1, "{found:?}: it was probed");
    }
}
