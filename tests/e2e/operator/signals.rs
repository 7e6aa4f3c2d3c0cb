//! One signal stops a process cleanly, and so do two at once.

use std::time::{Duration, Instant};

use crate::harness::{Sandbox, free_address};
use crate::support::wait::until;

#[test]
fn two_signals_at_once_are_one_leave() {
    let sandbox = Sandbox::new();
    let seed = sandbox.start_seed("--ephemeral");
    for signals in [["TERM", "INT"], ["INT", "TERM"], ["TERM", "TERM"]] {
        for _ in 0..4 {
            let at = free_address();
            let mut peer = sandbox.start_peer(at, "--ephemeral");
            signals.iter().for_each(|name| peer.signal(name));
            let (code, said, took) = peer.end();
            assert_eq!((code, said.as_str()), (Some(0), ""), "{signals:?}");
            assert!(took < Duration::from_millis(2_500), "{took:?}");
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
    let sandbox = Sandbox::new();
    let seed = sandbox.start_seed("--ephemeral");
    let (first, second) = (free_address(), free_address());
    let mut patient = sandbox.start_peer(first, "--ephemeral");
    let mut hasty = sandbox.start_peer(second, "--ephemeral");
    seed.signal("STOP");
    let start = Instant::now();
    patient.signal("TERM");
    hasty.signal("TERM");
    hasty.signal("INT");
    // This test needs a certain time between two signals.
    std::thread::sleep(Duration::from_millis(1_050));
    assert!(hasty.0.try_wait().unwrap().is_none(), "a leave waits longer than that");
    hasty.signal("TERM");
    let (code, said, took) = hasty.end();
    assert!(took < Duration::from_millis(200), "at once, not {took:?}");
    assert_eq!(code, Some(1));
    assert!(said.contains("second signal") && said.lines().count() == 1, "{said:?}");
    let (code, said, _) = patient.end();
    assert_eq!((code, said.as_str()), (Some(0), ""));
    let took = start.elapsed();
    assert!(took < Duration::from_millis(2_500), "2 s and the process around it, not {took:?}");
}
