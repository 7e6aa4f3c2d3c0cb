//! A peer that leaves in order is not reported dead, and the log continues after it was renamed.

use std::collections::BTreeMap;
use std::fs;

use crate::harness::Network;
use crate::harness::log::Log;
use crate::support::wait::NEVER;

/// The other peers publish messages while one leaves. The messages show that enough time has passed
/// for all of them.
const OPTIONS: [&str; 4] = ["--gossip-interval", "150ms", "--gossip-count", "1000"];

#[test]
fn a_stopped_peer_leaves_without_being_suspected() {
    let options = [&OPTIONS[..], &["--drain-timeout", NEVER]].concat();
    let (mut network, mut peers) = Network::with_peers(6, &options);
    network.wait_for_overlay(&peers);
    let seeds = network.seeds();
    for signal in ["TERM", "INT"] {
        let leaver = peers.remove(2);
        assert_eq!(network.stop(leaver, signal).0, Some(0), "after SIG{signal}");
        network.wait_for("the leave in its own log", |log| {
            log.events("leaving").any(|line| line.addr == leaver).then_some(())
        });
        let size = u64::try_from(peers.len()).unwrap();
        network.wait_for("the leave at every seed", |log| {
            seeds.iter().all(|seed| log.size_at(*seed) == size).then_some(())
        });
        // A wrong suspicion would start before ten more messages have arrived.
        let so_far = network.log.len();
        let count = 10 * peers.len() * peers.len();
        network.wait_for("messages after the leave", |log| {
            let later = log.lines()[so_far..].iter().filter(|l| l.event.starts_with("gossip "));
            (later.count() >= count).then_some(())
        });
        for seed in &seeds {
            let lines: Vec<_> = network
                .log
                .about(leaver, "leave committed")
                .filter(|line| line.addr == *seed)
                .collect();
            assert_eq!(lines.len(), 1, "at {seed}: {lines:#?}");
            let (votes, of) = lines[0].fraction("votes");
            assert!(votes >= 2 && of == 3, "{:?}", lines[0].raw);
        }
        for event in ["suspected", "suspect notice", "dead-node proposed", "dead-node committed"] {
            let lines: Vec<_> = network.log.about(leaver, event).collect();
            assert!(lines.is_empty(), "{lines:#?}");
        }
        network.wait_for_overlay(&peers);
    }
}

#[test]
fn a_peer_that_leaves_without_a_quorum_is_not_suspected() {
    let (mut network, mut peers) = Network::with_peers(4, &OPTIONS);
    network.wait_for_overlay(&peers);
    let seeds = network.seeds();
    for seed in &seeds {
        network.kill(*seed);
    }
    let leaver = peers.remove(1);
    assert_eq!(network.stop(leaver, "TERM").0, Some(0));
    // 50 messages of each peer take longer than the seeds remember a leave.
    let said = network.wait_for("the log so far", |log| Some(log.messages_sent().len()));
    network.wait_for("messages after the leave", |log| {
        (log.messages_sent().len() >= said + 50 * peers.len()).then_some(())
    });
    for seed in &seeds {
        network.start_seed(*seed);
    }
    let size = u64::try_from(peers.len()).unwrap();
    network.wait_for("the seeds find that it is gone", |log| {
        seeds.iter().all(|seed| log.size_at(*seed) == size).then_some(())
    });
    let lines: Vec<_> = network.log.about(leaver, "suspected").collect();
    assert!(lines.is_empty(), "{lines:#?}");
}

#[test]
fn log_rotation_loses_no_line() {
    let options = ["--gossip-interval", "30ms", "--gossip-count", "80"];
    let (mut network, peers) = Network::with_peers(5, &options);
    let (name, moved) = (network.path("outputfile.txt"), network.path("outputfile.txt.1"));
    let everybody = [network.seeds(), peers.clone()].concat();
    network.wait_for("a message at each peer", |log| {
        peers.iter().all(|peer| !log.messages_at(*peer).is_empty()).then_some(())
    });
    fs::rename(&name, &moved).unwrap();
    let mut old = Log::of(moved);
    network.log = Log::of(name);
    for process in &everybody {
        network.signal(*process, "USR1");
    }
    // A peer joins, so that the seeds log something as well.
    let newcomer = network.start_peer(&["--gossip-count", "0"]);
    network.wait_for("everybody in the new file", |log| {
        let speaks = |addr| log.lines().iter().any(|line| line.addr == addr);
        everybody.iter().all(|addr| speaks(*addr)).then_some(())
    });
    assert!(network.is_running(newcomer));
    network.wait_for("all messages, in whichever file", |new| {
        old.read_more();
        let had = |log: &Log, peer| log.messages_at(peer).values().sum::<usize>();
        peers.iter().all(|peer| had(&old, *peer) + had(new, *peer) >= 5 * 80).then_some(())
    });
    let sent = both(old.messages_sent(), network.log.messages_sent());
    for peer in &peers {
        let (before, after) = (old.messages_at(*peer), network.log.messages_at(*peer));
        assert!(!before.is_empty() && !after.is_empty(), "{peer} gossips while the log moves");
        assert_eq!(both(before, after), sent, "each message once, at {peer}");
    }
}

/// The messages in both files.
fn both<'a>(
    mut one: BTreeMap<&'a str, usize>,
    other: BTreeMap<&'a str, usize>,
) -> BTreeMap<&'a str, usize> {
    for (message, count) in other {
        *one.entry(message).or_default() += count;
    }
    one
}
