//! A peer without seeds beside, or in, the data directory of another address.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::json;

use super::replicas::{Replicas, get, put};
use crate::harness::{fresh_key, output};
use crate::support::wait::until;

fn dir_of(replicas: &Replicas, addr: SocketAddr) -> PathBuf {
    replicas.network.sandbox.data("peer", addr)
}

/// Starts a replica that names only itself.
fn start_alone(replicas: &mut Replicas, place: usize, options: &[&str]) {
    replicas.start(place, &[replicas.addrs[place]], options);
}

/// Waits for the end of a replica that refuses to start, and runs the command in its error.
fn follow_advice(replicas: &mut Replicas, place: usize, before: &str, after: &str) {
    let (code, error) = replicas.network.end(replicas.addrs[place]);
    assert_eq!(code, Some(1), "{error}");
    let command = error.split_once(before).and_then(|(_, rest)| rest.split_once(after));
    let (command, _) = command.unwrap_or_else(|| panic!("{error}"));
    assert!(output(&mut replicas.network.sandbox.sh(command)).status.success(), "{command}");
}

fn wait_for_key(addr: SocketAddr) {
    until("it has the key", || get(addr, "/kvs/k").filter(|(status, _)| *status == 200));
}

#[test]
fn a_lone_peer_whose_address_has_left_the_machine_exits_beside_its_keys() {
    let mut replicas = Replicas::on_loopback(1);
    let addr = replicas.addrs[0];
    let own = dir_of(&replicas, addr);

    // This address is reserved for documentation, so no machine has it.
    let gone = SocketAddr::from(([192, 0, 2, 7], addr.port()));
    let former = dir_of(&replicas, gone);

    start_alone(&mut replicas, 0, &[]);
    replicas.wait_for_view(&[0]);
    replicas.stop(0, "TERM");
    fs::rename(&own, &former).unwrap();
    start_alone(&mut replicas, 0, &[]);
    replicas.wait_for_view(&[0]);
    fs::remove_dir_all(&former).expect("a directory without keys has stopped nothing");

    put(addr, "k", json!(1));
    for signal in ["TERM", "KILL"] {
        replicas.stop(0, signal);
        fs::rename(&own, &former).unwrap();
        start_alone(&mut replicas, 0, &[]);
        follow_advice(&mut replicas, 0, "run ", " and start");
        start_alone(&mut replicas, 0, &[]);
        wait_for_key(addr);
    }
}

#[test]
fn a_directory_is_refused_only_if_its_key_and_its_addresses_are_all_foreign() {
    let mut replicas = Replicas::on_loopback(3);
    let addrs = replicas.addrs.clone();
    let options = ["--key-file", "key"];
    let change_key = |replicas: &Replicas| {
        replicas.network.sandbox.write_as("key", &fresh_key(), 0o600);
    };
    change_key(&replicas);
    start_alone(&mut replicas, 0, &options);
    replicas.wait_for_view(&[0]);
    put(addrs[0], "k", json!(1));

    // The key changes while the peer is down, and again while it runs.
    replicas.kill(0);
    change_key(&replicas);
    start_alone(&mut replicas, 0, &options);
    wait_for_key(addrs[0]);
    let file = dir_of(&replicas, addrs[0]).join("last-keys");
    let before = fs::read(&file).ok();
    change_key(&replicas);
    replicas.signal(0, "HUP");
    until("the new key is recorded", || (fs::read(&file).ok() != before).then_some(()));
    replicas.stop(0, "TERM");

    // Then the address changes.
    fs::rename(dir_of(&replicas, addrs[0]), dir_of(&replicas, addrs[1])).unwrap();
    start_alone(&mut replicas, 1, &options);
    wait_for_key(addrs[1]);
    replicas.stop(1, "TERM");

    change_key(&replicas);
    fs::rename(dir_of(&replicas, addrs[1]), dir_of(&replicas, addrs[2])).unwrap();
    start_alone(&mut replicas, 2, &options);
    follow_advice(&mut replicas, 2, "into this network: ", "\n");
    start_alone(&mut replicas, 2, &options);
    wait_for_key(addrs[2]);
}
