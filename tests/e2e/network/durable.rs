//! Confirmed registrations survive the death of a seed.

use std::fs;

use crate::harness::{Network, output};
use crate::support::process::SEED;

const QUIET: [&str; 2] = ["--gossip-count", "0"];

#[test]
fn acknowledged_registrations_survive_kill_9_of_all_seeds() {
    let (mut network, peers) = Network::with_peers(5, &QUIET);
    let seeds = network.seeds();
    let so_far = network.log.len();
    for seed in &seeds {
        network.kill(*seed);
    }
    // No seed runs while this peer dies.
    network.kill(peers[0]);
    for seed in &seeds {
        network.start_seed(*seed);
    }
    network.wait_for("the death of the peer that died unseen, at all seeds", |log| {
        let deaths = log.about(peers[0], "dead-node committed").count();
        (deaths == seeds.len()).then_some(())
    });
    let last = network.start_peer(&QUIET);
    network.wait_for("a list of those that live", |log| {
        log.lines()[so_far..]
            .iter()
            .filter(|line| line.addr == last && line.event == "peer list received")
            .any(|line| {
                let list = line.list("peers");
                list.len() == 5 && peers[1..].iter().all(|peer| list.contains(peer))
            })
            .then_some(())
    });
    // A seed does not log changes that were on its disk already.
    let again = network.log.lines()[so_far..]
        .iter()
        .filter(|line| line.event == "registration committed" && line.peer() != last)
        .count();
    assert_eq!(again, 0, "registrations that were committed before are committed again");
}

#[test]
fn a_damaged_registry_is_refused_and_left_as_it_is() {
    let mut network = Network::with_three_seeds();
    let seed = network.seeds()[0];
    network.kill(seed);
    let dir = network.sandbox.data("seed", seed);
    let file = dir.join("registry.redb");
    let foreign = b"this is no registry ".repeat(1_000);
    fs::write(&file, &foreign).unwrap();
    let output = output(&mut network.sandbox.node(SEED, seed, &[]));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    assert!(stderr.contains("registry.redb") && stderr.contains("--data-dir"), "{stderr}");
    assert_eq!(fs::read(&file).unwrap(), foreign);
}
