//! A member may refuse this peer because of its version, or of a CONFIG that no seed has confirmed.
//! Such a member is alive, so it must not be reported as dead.

use super::*;

const STRANGERS: [Refused; 2] = [Refused::Version, Refused::SeedList];

impl Stage {
    /// Lets seconds pass in which all neighbours send messages, so that none is suspected.
    fn chat(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.pass(Duration::from_secs(1));
            for conn in self.peer.cx.links() {
                self.hear(conn, Message::Ping(1));
            }
        }
    }

    /// Waits until a member is probed, and lets that probe fail.
    fn fail_next_probe(&mut self, number: u16, error: OpenFailure) {
        while self.probing(number).is_none() {
            self.chat(1);
        }
        let conn = self.probing(number).unwrap();
        self.effects.clear();
        self.give(Input::OpenFailed { conn, error });
    }
}

#[test]
fn a_refusal_as_a_stranger_is_no_evidence_of_a_failure() {
    for (reason, evidence) in STRANGERS.map(|reason| (reason, 0)).into_iter().chain([
        // Another process now listens at that address.
        (Refused::WrongRole, 1),
        (Refused::Network, 1),
    ]) {
        let mut stage = Stage::new(5, 3);
        let conn = stage.link(4);
        stage.give(Input::Closed { conn });
        let probe = stage.probing(4).expect("a probe");
        stage.give(Input::OpenFailed { conn: probe, error: refused(reason, Vec::new()) });
        assert_eq!(stage.events(suspected), evidence, "{reason:?}");

        let mut stage = Stage::with(1, |config| config);
        let call = stage.opened(|to, why| to == addr(0) && why == Purpose::Link);
        let error = refused(reason, Vec::new());
        stage.give(Input::OpenFailed { conn: call.expect("a newcomer links"), error });
        assert!(stage.probing(0).is_none(), "{reason:?}: it has answered");
        let told = |e: &Event| matches!(e, Event::Note { what: "peer refused the link", .. });
        assert_eq!(stage.events(told), usize::from(reason.is_of_a_stranger()), "{reason:?}");
    }
}

#[test]
fn a_member_that_refuses_an_errand_to_a_stranger_is_not_probed() {
    let refusals = STRANGERS.map(|reason| (refused(reason, Vec::new()), false));
    for (error, expected) in refusals.into_iter().chain([(OpenError::TimedOut.into(), true)]) {
        let mut stage = Stage::new(5, 2);
        let conn = stage.link(4);
        stage.give(Input::Closed { conn });
        let probe = stage.probing(4).expect("a probe");
        stage.give(Input::OpenFailed { conn: probe, error: OpenError::Unreachable.into() });
        let asked = |to: Addr, why| why == Purpose::Errand && to != addr(4);
        let errand = stage.opened(asked).expect("others are asked to look at the suspect");
        let to = stage.peer.cx.connections.dials()[&errand].address();
        stage.give(Input::OpenFailed { conn: errand, error: error.clone() });
        let looked = stage.opened(|at, why| at == to && why == Purpose::Probe).is_some();
        assert_eq!(looked, expected, "{error:?}");
    }
}

#[test]
fn a_refusal_as_a_stranger_resets_the_time_of_silence() {
    for reason in STRANGERS {
        // Member 3 is the only one that is not a neighbour, so it is probed now and then.
        let mut stage = Stage::new(4, 3);
        stage.fail_next_probe(3, OpenError::TimedOut.into());
        stage.fail_next_probe(3, refused(reason, Vec::new()));
        stage.chat(15);
        stage.fail_next_probe(3, OpenError::TimedOut.into());
        assert!(!stage.peer.suspects(&addr(3)), "{reason:?}");
    }
}
