//! `--advertise auto` on a machine whose addresses change. Each test has a network namespace with one interface.

use std::fs;

use crate::harness::{Running, Sandbox};
use crate::support::process::{PEER, SEED};
use crate::support::require::require;
use crate::support::wait::until;

/// Runs a command line in a new namespace, whose interface `v0` has these addresses.
fn start(sandbox: &Sandbox, addresses: &[&str], line: &str) -> Running {
    let mut script = "set -e; ip link set lo up; ip link add v0 type veth peer name v1; ip link set v0 up; ip link set v1 up".to_owned();
    for address in addresses {
        script += &format!("; ip address add {address} dev v0");
    }
    sandbox.start(&format!("exec unshare -n sh -c '{script}; {line}'"))
}

/// Runs `ip address ...` in the namespace of a process.
fn change(sandbox: &Sandbox, process: &Running, words: &str) {
    let line = format!("nsenter -t {} -n ip address {words}", process.0.id());
    assert!(sandbox.sh(&line).status().unwrap().success(), "{line}");
}

fn wait_for_line(sandbox: &Sandbox, text: &str) {
    until(text, || sandbox.log().contains(text).then_some(()));
}

const OPTIONS: &str = "--advertise auto --insecure --ephemeral";

#[test]
fn nodes_on_all_ipv4_addresses_find_their_ipv6_address_and_leave_a_deprecated_one() {
    require!(Namespaces);
    let sandbox = Sandbox::new();
    fs::write(sandbox.path("c"), "[fd00::1]:5000\n").unwrap();
    let _seed =
        start(&sandbox, &["fd00::1/64 nodad"], &format!("exec {SEED} 0.0.0.0 5000 c {OPTIONS}"));
    wait_for_line(&sandbox, "seed [fd00::1]:5000 listening");

    let peer =
        start(&sandbox, &["fd00::2/64 nodad"], &format!("exec {PEER} 0.0.0.0 6000 c {OPTIONS}"));
    wait_for_line(&sandbox, "peer [fd00::2]:6000 listening");
    change(&sandbox, &peer, "add fd00::3/64 dev v0 nodad");
    change(&sandbox, &peer, "change fd00::2/64 dev v0 nodad preferred_lft 0");
    wait_for_line(&sandbox, "peer [fd00::3]:6000 listening");
}

#[test]
fn a_seed_finds_itself_under_the_second_address_of_a_subnet() {
    require!(Namespaces);
    let sandbox = Sandbox::new();
    fs::write(sandbox.path("c"), "10.9.0.7:5000\n10.9.0.2:5000\n10.9.0.8:5000\n").unwrap();
    let _seed = start(
        &sandbox,
        &["10.9.0.1/24", "10.9.0.2/24"],
        &format!("exec {SEED} 0.0.0.0 5000 c {OPTIONS}"),
    );
    wait_for_line(&sandbox, "seed 10.9.0.2:5000 listening");
}

#[test]
fn a_peer_that_waits_for_its_address_reads_its_key_again() {
    require!(Namespaces);
    let sandbox = Sandbox::new();
    let new_key = || {
        let line = format!("umask 077; exec {PEER} --generate-key > key");
        assert!(sandbox.sh(&line).status().unwrap().success());
    };
    new_key();
    let peer = start(
        &sandbox,
        &[],
        &format!("exec {PEER} 0.0.0.0 6000 --peers 10.9.0.7:6000 --key-file key --advertise auto"),
    );
    wait_for_line(&sandbox, "waiting for an address to advertise");
    new_key();
    peer.signal("HUP");
    wait_for_line(&sandbox, "keys reread");
    change(&sandbox, &peer, "add 10.9.0.1/24 dev v0");
    wait_for_line(&sandbox, "links encrypted");
    let log = sandbox.log();
    let fingerprints: Vec<&str> =
        log.split_whitespace().filter(|it| it.starts_with("fingerprints=")).collect();
    assert!(matches!(fingerprints[..], [reread, used] if reread == used), "{log}");
}
