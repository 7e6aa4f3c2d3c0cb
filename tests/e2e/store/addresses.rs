//! Networks without seeds in which an address passes to another network, or stops leading to its
//! member.

use std::fs;
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::replicas::{Replicas, ask, get, put};
use crate::harness::fresh_key;
use crate::support::namespaces::Namespaces;
use crate::support::require::require;
use crate::support::wait::until;

const FAST_TIMERS: [&str; 6] =
    ["--ping-interval", "300ms", "--suspect-timeout", "1s", "--probe-timeout", "300ms"];

fn keys(addr: SocketAddr) -> Option<Value> {
    Some(get(addr, "/kvs")?.1["keys"].clone())
}

/// Waits until the replica at `by` has logged `times` times that another network runs at `taken`.
fn wait_for_warning(replicas: &Replicas, by: SocketAddr, taken: SocketAddr, times: usize) {
    let line = format!("{by} address taken by another network peer={taken}");
    until(&line, || (replicas.log().matches(&line).count() >= times).then_some(()));
}

/// Replicas 0 to 2 are network A, and replica 3 is network B, which then takes the address of 2.
fn reuse_an_address(mut replicas: Replicas, options: &[&str]) {
    let addrs = replicas.addrs.clone();
    let options = [&FAST_TIMERS[..], options].concat();
    let ephemeral = [&options[..], &["--ephemeral"]].concat();
    (0..3).for_each(|place| replicas.start(place, &addrs[..3], &options));
    replicas.start(3, &addrs[3..], &ephemeral);
    replicas.wait_for_view(&[0, 1, 2]);
    replicas.wait_for_view(&[3]);
    put(addrs[0], "a", json!(1));
    put(addrs[3], "b", json!(1));
    let assert_apart = |replicas: &Replicas| {
        replicas.wait_for_view(&[0, 1]);
        replicas.wait_for_view(&[2, 3]);
        for (addr, key) in addrs.iter().zip(["a", "a", "b", "b"]) {
            until("it has only its own key", || (keys(*addr)? == json!([key])).then_some(()));
        }
    };
    replicas.kill(2);
    replicas.start(2, &addrs[3..], &ephemeral);
    wait_for_warning(&replicas, addrs[0], addrs[2], 1);
    assert_apart(&replicas);

    // A restart with data is no first contact, although `--peers` still names the address.
    assert_eq!(replicas.stop(0, "TERM"), Some(0));
    replicas.start(0, &addrs[..3], &options);
    wait_for_warning(&replicas, addrs[0], addrs[2], 2);
    assert_apart(&replicas);

    let named = json!({ "socket-address": addrs[2].to_string() });
    assert_eq!(ask(addrs[1], "PUT", "/view", &named).unwrap().0, 201);
    replicas.wait_for_view(&[0, 1, 2, 3]);
    for addr in &addrs {
        until("it has both keys", || (keys(*addr)? == json!(["a", "b"])).then_some(()));
    }
    until("the join is logged", || {
        let log = replicas.log();
        let line = log.lines().find(|line| line.contains("stores with different pasts joined"))?;
        (line.contains("WARN") && line.contains("--network")).then_some(())
    });
}

#[test]
fn a_reused_address_joins_two_networks_only_on_request() {
    reuse_an_address(Replicas::on_loopback(4), &[]);
}

#[test]
fn a_reused_address_joins_two_networks_with_one_key_only_on_request() {
    let replicas = Replicas::on_loopback(4);
    replicas.network.sandbox.write_as("key", &fresh_key(), 0o600);
    reuse_an_address(replicas, &["--key-file", "key"]);
}

#[test]
fn the_lineage_is_stored_once_the_disk_allows_it() {
    let mut replicas = Replicas::on_loopback(1);
    let addrs = replicas.addrs.clone();
    let dir = replicas.network.sandbox.data("peer", addrs[0]);
    // A directory in place of the unfinished file makes each write fail.
    fs::create_dir_all(dir.join("lineage.new")).unwrap();
    replicas.start(0, &addrs, &[]);
    replicas.wait_for_view(&[0]);
    put(addrs[0], "a", json!(1));
    assert!(!dir.join("lineage").exists());
    fs::remove_dir(dir.join("lineage.new")).unwrap();
    let text = until("the file is written", || fs::read_to_string(dir.join("lineage")).ok());
    assert!(text.starts_with(&format!("founded {} ", addrs[0])), "{text}");
}

#[test]
fn a_member_whose_ip_has_changed_is_dropped_and_names_the_fix() {
    require!(Namespaces);
    let mut replicas = Replicas::apart(3);
    let (addrs, options) = (replicas.addrs.clone(), [&FAST_TIMERS[..], &["--ephemeral"]].concat());
    replicas.network.hosts().unwrap().entry()();
    (0..2).for_each(|place| replicas.start(place, &addrs, &options));
    replicas.start_on_any_ip(2, &addrs, &options);
    replicas.wait_for_view(&[0, 1, 2]);

    let moved = SocketAddr::new(Namespaces::host(8), addrs[2].port());
    replicas.network.hosts().unwrap().renumber(2, moved.ip());
    let is_out = || {
        let (status, body) = get(moved, "/ready")?;
        (status == 503 && body.to_string().contains("--advertise")).then_some(())
    };
    until("it names the reason", is_out);
    replicas.wait_for_view(&[0, 1]);
    assert!(replicas.log().contains(&format!("{} address unreachable", addrs[2])));
    put(addrs[0], "meanwhile", json!(1));
    assert!(is_out().is_some(), "requests at the new address do not bring it back");

    replicas.network.hosts().unwrap().renumber(2, addrs[2].ip());
    replicas.wait_for_view(&[0, 1, 2]);
    until("it has the key", || (keys(addrs[2])? == json!(["meanwhile"])).then_some(()));
}
