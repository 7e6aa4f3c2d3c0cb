//! One signal stops a process cleanly, and so do two at once.

use std::time::Duration;

use crate::harness::{Sandbox, free_address};
use crate::support::wait::{NEVER, until};

#[test]
fn two_signals_at_once_are_one_leave() {
    let sandbox = Sandbox::new();
    let seed = sandbox.start_seed("--ephemeral");
    for signals in [["TERM", "INT"], ["INT", "TERM"], ["TERM", "TERM"]] {
        for _ in 0..4 {
            let at = free_address();
            let mut peer = sandbox.start_peer(at, &format!("--ephemeral --drain-timeout {NEVER}"));
            signals.iter().for_each(|name| peer.signal(name));
            let (code, said, _) = peer.end();
            assert_eq!((code, said.as_str()), (Some(0), ""), "{signals:?}");
            let left = format!("leave committed peer={at} ");
            until("the seed has committed the leave", || {
                sandbox.log().contains(&left).then_some(())
            });
        }
    }
    assert!(!sandbox.log().contains("dead-node"), "and nobody was suspected");
    let mut seed = seed;
    seed.signal("TERM");
    seed.signal("INT");
    assert_eq!(seed.end().0, Some(0));
}

#[test]
fn a_later_second_signal_aborts_an_unanswered_leave() {
    // The leave gives up by itself 0.3 s after a second signal begins to count. A busy machine may
    // miss that moment, and then the test starts again.
    let said = until("a second signal comes before the end of the leave", || {
        let (sandbox, at) = (Sandbox::new(), free_address());
        let seed = sandbox.start_seed("--ephemeral");
        let mut peer = sandbox.start_peer(at, "--ephemeral");
        seed.signal("STOP");
        peer.signal("TERM");
        until("it leaves", || sandbox.log().contains(&format!("{at} leaving")).then_some(()));
        // This test needs a certain time between two signals.
        std::thread::sleep(Duration::from_secs(1));
        let (code, said, _) = peer.stop("TERM");
        assert!(matches!(code, Some(0 | 1)), "{code:?} {said}");
        (code == Some(1)).then_some(said)
    });
    assert!(said.contains("second signal") && said.lines().count() == 1, "{said:?}");
}

#[test]
fn two_signals_at_once_let_an_unanswered_leave_end_by_itself() {
    let sandbox = Sandbox::new();
    let seed = sandbox.start_seed("--ephemeral");
    let options = format!("--ephemeral --drain-timeout {NEVER} --probe-timeout {NEVER}");
    let mut peer = sandbox.start_peer(free_address(), &options);
    seed.signal("STOP");
    peer.signal("TERM");
    let (code, said, _) = peer.stop("INT");
    assert_eq!((code, said.as_str()), (Some(0), ""));
}
