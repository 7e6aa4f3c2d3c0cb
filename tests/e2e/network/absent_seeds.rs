//! Seeds that are down, stopped, or restarted with an empty disk.

use std::net::SocketAddr;

use super::joining::assert_each_committed_once;
use crate::harness::Network;
use crate::support::http;
use crate::support::wait::{NEVER, TIMEOUT};

const QUIET: [&str; 2] = ["--gossip-count", "0"];
/// The time limits of requests and votes follow from this one. So a peer or seed that waits for an
/// absent seed never goes on.
const NO_TIME_LIMIT: [(&str, &str); 1] = [("RUMORMILL_PROBE_TIMEOUT", NEVER)];

#[test]
fn registration_does_not_wait_for_one_of_three_seeds_that_is_down() {
    let mut network = Network::with_three_seeds_and(&NO_TIME_LIMIT);
    let seeds = network.seeds();
    network.kill(seeds[1]);
    let peers = network.start_peers(6, &QUIET);
    network.wait_for("registered peers", |log| {
        peers.iter().all(|peer| log.is_registered(*peer)).then_some(())
    });
    let up = [seeds[0], seeds[2]];
    network
        .wait_for("full lists", |log| up.iter().all(|seed| log.size_at(*seed) == 6).then_some(()));
    for seed in up {
        for line in network.log.of_node(seed, "registration committed") {
            assert_eq!(line.fraction("votes"), (2, 3), "of all three seeds: {:?}", line.raw);
        }
    }
    network.wait_for_overlay(&peers);
}

#[test]
fn a_peer_with_one_seed_of_three_names_the_missing_quorum_and_the_seeds_to_start() {
    let mut network = Network::of_seeds(3);
    let seeds = network.seeds();
    network.start_seed(seeds[0]);
    network.start_peer(&QUIET);

    let line = network.wait_for("the advice", |log| {
        log.events("not registered yet").next().map(|line| line.raw.clone())
    });
    let (cause, step) = line.split_once("start the seeds").unwrap();
    assert!(cause.contains("a quorum is missing"), "{line}");
    let is_named = Vec::from_iter(seeds.iter().map(|seed| step.contains(&seed.to_string())));
    assert_eq!(is_named, [false, true, true], "{line}");
}

#[test]
fn a_peer_reaches_a_seed_although_another_program_holds_its_first_dial() {
    let mut network = Network::of_seeds(1);
    let seed = network.seeds()[0];
    let other_program = std::net::TcpListener::bind(seed).unwrap();
    let peer = network.start_peer(&["--gossip-count", "0", "--probe-timeout", NEVER]);
    let _held = other_program.accept().unwrap();
    drop(other_program);
    network.start_seed(seed);
    network.wait_for_members(&[peer]);
}

/// The metrics of a process, or `None` while it does not answer.
fn metrics(http: SocketAddr) -> Option<String> {
    let response = http::send(http, "GET /metrics", &["Host: localhost"], b"", TIMEOUT).ok()?;
    response.is_complete.then_some(response.body)
}

#[test]
fn a_peer_that_dies_while_all_seeds_lose_their_data_is_removed() {
    let options = [&QUIET[..], &["--http", "127.0.0.1:0"]].concat();
    let (mut network, peers) = Network::with_peers(4, &options);
    network.wait_for_overlay(&peers);
    // Links carry no membership data, so the peers must have got the members from the seeds.
    network.wait_for("peers that know all others", |log| {
        let knows_all = |peer| {
            let listening = log.of_node(peer, "http listening").next()?;
            let metrics = metrics(listening.value("http").parse().ok()?)?;
            metrics.lines().any(|line| line == "rumormill_members 4").then_some(())
        };
        peers.iter().try_for_each(|peer| knows_all(*peer))
    });
    let seeds = network.seeds();
    for seed in &seeds {
        network.kill(*seed);
    }
    network.kill(peers[0]);
    network.wait_for("somebody who suspects it", |log| {
        log.about(peers[0], "suspected").next().map(drop)
    });
    for entry in std::fs::read_dir(network.path("data")).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_string_lossy().starts_with("seed-") {
            std::fs::remove_dir_all(path).unwrap();
        }
    }
    for seed in &seeds {
        network.start_seed(*seed);
    }
    let left = &peers[1..];
    network.wait_for("the survivors at every seed, and nobody else", |log| {
        let forgotten = |peer| log.of_node(peer, "member forgotten").any(|l| l.peer() == peers[0]);
        let all = left.iter().all(|peer| forgotten(*peer));
        (all && seeds.iter().all(|seed| log.size_at(*seed) == 3)).then_some(())
    });
}

#[test]
fn registration_succeeds_despite_a_hung_seed() {
    let mut network = Network::with_three_seeds_and(&NO_TIME_LIMIT);
    let seeds = network.seeds();
    network.signal(seeds[0], "STOP");
    let peers = network.start_peers(6, &QUIET);
    network.wait_for("registered peers", |log| {
        peers.iter().all(|peer| log.is_registered(*peer)).then_some(())
    });
    network.wait_for_overlay(&peers);
    // The stopped seed also learns of all changes.
    network.signal(seeds[0], "CONT");
    network.wait_for_members(&peers);
    assert_each_committed_once(&network.log, &seeds, &peers);
}

#[test]
fn registration_waits_for_a_quorum_of_seeds() {
    let mut network = Network::with_three_seeds();
    let seeds = network.seeds();
    network.kill(seeds[0]);
    network.kill(seeds[2]);
    let peer = network.start_peer(&QUIET);
    // The peer keeps trying, and logs the same reason only once.
    let reason = network.wait_for("a rejection", |log| {
        let reasons =
            log.about(peer, "registration rejected").map(|l| l.value("reason").to_owned());
        reasons.last()
    });
    let silent = format!("{},{}", seeds[0].min(seeds[2]), seeds[0].max(seeds[2]));
    for part in ["no quorum", "1 of 3 seeds answered", "2 accepts needed", &silent] {
        assert!(reason.contains(part), "{part:?} is not in {reason:?}");
    }
    for line in network.log.about(peer, "registration rejected") {
        assert_eq!(line.fraction("votes"), (1, 3), "{:?}", line.raw);
    }
    assert_eq!(network.log.events("registration committed").count(), 0);
    assert_eq!(network.log.of_node(peer, "registered").count(), 0);

    network.start_seed(seeds[2]);
    network.wait_for("registration", |log| log.is_registered(peer).then_some(()));
    network.start_seed(seeds[0]);
    network.wait_for_members(&[peer]);
    assert_each_committed_once(&network.log, &seeds, &[peer]);
}

#[test]
fn a_seed_that_comes_back_empty_catches_up() {
    let (mut network, peers) = Network::with_peers(5, &QUIET);
    let seed = network.seeds()[1];
    network.kill(seed);
    let latecomer = network.start_peer(&QUIET);
    let others = [network.seeds()[0], network.seeds()[2]];
    network.wait_for("a sixth peer", |log| {
        others.iter().all(|seed| log.size_at(*seed) == 6).then_some(())
    });
    let so_far = network.log.len();
    // The seed loses its disk, too.
    let dir = network.sandbox.data("seed", seed);
    std::fs::remove_dir_all(dir).unwrap();
    network.start_seed(seed);
    network.wait_for("six peers at the seed that is back", |log| {
        let sizes = log.lines()[so_far..].iter().filter(|l| l.addr == seed);
        let sizes = sizes.filter(|l| l.event == "peer list").map(|l| l.number("size"));
        (sizes.max() == Some(6)).then_some(())
    });
    // The restarted seed has committed each member once.
    let log = &network.log;
    for peer in peers.iter().chain([&latecomer]) {
        let lines = log.lines()[so_far..].iter().filter(|line| line.addr == seed);
        let commits =
            lines.filter(|l| l.event == "registration committed" && l.peer() == *peer).count();
        assert_eq!(commits, 1, "{peer}");
    }
    // The restarted seed may get all six members from one seed, but does not vote before it has
    // read the registry of the other one too.
    network.wait_for("the vote of the seed that is back", |log| {
        let mut standings = log.lines()[so_far..].iter().filter(|l| l.addr == seed);
        standings.any(|l| l.event == "voting from now on").then_some(())
    });
    network.kill(others[0]);
    let last = network.start_peer(&QUIET);
    network.wait_for("a quorum with the seed that is back", |log| {
        log.is_registered(last).then_some(())
    });
}
