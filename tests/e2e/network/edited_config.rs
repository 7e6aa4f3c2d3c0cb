//! A student stops all processes, edits CONFIG, and starts them again with their old data.

use std::fs::File;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use crate::harness::{CONFIG, Network};
use crate::support::process::SEED;

fn restart_with(network: &mut Network, seeds: &[SocketAddr]) {
    for seed in network.seeds() {
        if network.is_running(seed) {
            network.kill(seed);
        }
    }
    network.sandbox.write_config(seeds);
    // The times of files are coarse, and a person edits later than this test does.
    let config = File::options().write(true).open(network.path(CONFIG)).unwrap();
    config.set_modified(SystemTime::now() + Duration::from_secs(2)).unwrap();
    seeds.iter().for_each(|seed| network.start_seed(*seed));
}

fn wait_for_list(network: &mut Network, number: &str, seeds: &[SocketAddr]) {
    for seed in seeds {
        network.wait_for(&format!("list {number} at {seed}"), |log| {
            let mut lines = log.events("seed list in force");
            lines.find(|line| line.addr == *seed && line.get("number") == Some(number)).map(drop)
        });
    }
}

fn assert_names_fresh_start(network: &mut Network, node: SocketAddr, event: &'static str) {
    network.wait_for(&format!("{event}, with the way to begin afresh"), |log| {
        let mut lines = log.events(event).filter(|line| line.addr == node);
        lines
            .find(|line| line.raw.contains("to begin afresh") && line.raw.contains("./data"))
            .map(drop)
    });
}

#[test]
fn the_third_seed_returns_after_a_run_with_two() {
    let mut network = Network::with_three_seeds();
    let seeds = network.seeds();
    for (number, listed) in [("2", &seeds[..2]), ("3", &seeds[..])] {
        restart_with(&mut network, listed);
        wait_for_list(&mut network, number, listed);
    }
    // The quorum now needs the third seed.
    network.kill(seeds[0]);
    let peer = network.start_peer(&[]);
    network.wait_for("a registration", |log| log.is_registered(peer).then_some(()));
}

#[test]
fn one_seed_that_restarts_with_a_truncated_config_removes_no_seed() {
    let mut network = Network::with_three_seeds();
    let seeds = network.seeds();
    network.kill(seeds[0]);
    network.sandbox.write_config(&seeds[..2]);
    network.start_seed(seeds[0]);

    network
        .wait_for("the warning", |log| log.of_node(seeds[0], "seed list refused").next().map(drop));
    assert_eq!(network.log.events("seed list in force").count(), 0);
    assert!(network.is_running(seeds[2]));
}

#[test]
fn a_seed_whose_config_is_older_than_its_removal_stops_and_names_a_fresh_start() {
    let mut network = Network::with_three_seeds();
    let seeds = network.seeds();
    network.sandbox.write("old", &format!("{}\n{}\n{}\n", seeds[0], seeds[1], seeds[2]));
    restart_with(&mut network, &seeds[..2]);
    wait_for_list(&mut network, "2", &seeds[..2]);
    let (ip, port) = (seeds[2].ip().to_string(), seeds[2].port().to_string());
    network.launch(network.sandbox.command(SEED, &[&ip, &port, "old"]), seeds[2]);
    assert_eq!(network.end(seeds[2]).0, Some(0));
    assert_names_fresh_start(&mut network, seeds[2], "no seed any more");
}

#[cfg(unix)]
#[test]
fn a_peer_names_a_fresh_start_after_a_cut_to_one_seed() {
    let mut network = Network::with_three_seeds();
    let seeds = network.seeds();
    let peer = network.sandbox.reserve(network.host);
    network.start_peer_on(peer, &[]);
    network.wait_for_members(&[peer]);
    assert_eq!(network.stop(peer, "TERM").0, Some(0));
    restart_with(&mut network, &seeds[..1]);
    network.start_peer_on(peer, &[]);
    assert_names_fresh_start(&mut network, peer, "CONFIG is behind");
    assert_names_fresh_start(&mut network, peer, "not registered yet");
}
