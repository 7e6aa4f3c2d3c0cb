//! `--advertise auto` on a machine whose addresses change. Each test has a network namespace with one interface.

mod choosing;

use std::fs;
use std::process::Stdio;

use crate::harness::{Running, Sandbox};
use crate::support::process::{PEER, SEED};
use crate::support::require::require;
use crate::support::wait::{poll, until};

/// Runs a command line in a new namespace, whose interface `v0` has these addresses.
fn start(sandbox: &Sandbox, addresses: &[&str], line: &str) -> Running {
    let mut script = "set -e; ip link set lo up; ip link add v0 type veth peer name v1; ip link set v0 up; ip link set v1 up".to_owned();
    for address in addresses {
        script += &format!("; ip address add {address} dev v0");
    }
    sandbox.start(&format!("exec unshare -n sh -c '{script}; {line}'"))
}

/// Runs a command in the namespace of a process, and returns its output if it succeeds.
fn inside(sandbox: &Sandbox, process: &Running, command: &str) -> Option<String> {
    let mut command = sandbox.sh(&format!("nsenter -t {} -n {command}", process.0.id()));
    let output = command.stdout(Stdio::piped()).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// Runs `ip address ...` in the namespace of a process.
fn change(sandbox: &Sandbox, process: &Running, words: &str) {
    inside(sandbox, process, &format!("ip address {words}")).expect(words);
}

fn wait_for_line(sandbox: &Sandbox, text: &str) {
    let found = poll(|| sandbox.log().contains(text).then_some(()));
    assert!(found.is_some(), "no line with {text:?} in\n{}", sandbox.log());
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
fn a_peer_leaves_at_a_deprecated_address_and_takes_its_keys_and_tags_along() {
    require!(Namespaces);
    let sandbox = Sandbox::new();
    let options = format!("--peers [fd00::1]:6000 --http 127.0.0.1:8000 {OPTIONS}");
    let other =
        start(&sandbox, &["fd00::1/64 nodad"], &format!("exec {PEER} fd00::1 6000 {options}"));
    wait_for_line(&sandbox, "peer [fd00::1]:6000 listening");
    let peer = start(&sandbox, &[], &format!("exec {PEER} 0.0.0.0 6000 {options}"));
    wait_for_line(&sandbox, "waiting for an address to advertise");
    inside(&sandbox, &other, &format!("ip link set v1 netns {} name w1", peer.0.id())).unwrap();
    inside(&sandbox, &peer, "ip link set w1 up").unwrap();
    change(&sandbox, &peer, "add fd00::2/64 dev w1 nodad");
    let ask = |at, command: &str| {
        inside(&sandbox, at, &format!("{PEER} --attach 127.0.0.1:8000 {command}"))
    };
    until("the peer is ready", || ask(&peer, "ready"));
    ask(&peer, "tag set role=web").unwrap();
    ask(&peer, "tag set --ttl 10s state=up").unwrap();
    let handler = |words: &str| {
        sandbox.start(&format!(
            "exec nsenter -t {} -n {PEER} --attach 127.0.0.1:8000 {words}",
            peer.0.id()
        ))
    };
    let _handlers =
        [handler("on members -- sh -c 'cat > members'"), handler("answer load -- echo idle")];
    let has_listed = |address: &str| {
        fs::read_to_string(sandbox.path("members")).ok().filter(|members| members.contains(address))
    };
    until("the handler runs", || has_listed("[fd00::2]:6000"));

    change(&sandbox, &peer, "add fd00::3/64 dev w1 nodad");
    change(&sandbox, &peer, "change fd00::2/64 dev w1 nodad preferred_lft 0");
    let has_row = |address: &str, text: &str| {
        let members = ask(&other, "members")?;
        members.lines().any(|row| row.starts_with(address) && row.contains(text)).then_some(())
    };
    until("the tag has moved", || has_row("[fd00::3]:6000", "web"));
    until("the peer has left", || has_row("[fd00::2]:6000", "left"));
    assert!(!sandbox.log().contains("suspected"), "{}", sandbox.log());
    until("the handler goes on", || has_listed("[fd00::3]:6000"));
    until("queries are answered", || {
        ask(&other, "query load || true").filter(|answers| answers.contains("idle"))
    });
    until("the time to live has moved", || {
        has_row("[fd00::3]:6000", "state=up").is_none().then_some(())
    });

    // The other peer is frozen, so it cannot give the key back after the second move.
    other.signal("STOP");
    ask(&peer, "put colour 1").unwrap();
    change(&sandbox, &peer, "add fd00::4/64 dev w1 nodad");
    change(&sandbox, &peer, "change fd00::3/64 dev w1 nodad preferred_lft 0");
    wait_for_line(&sandbox, "peer [fd00::4]:6000 listening");
    until("the key has moved", || ask(&peer, "get colour"));
    for warning in ["writes may be lost", "link refused"] {
        assert!(!sandbox.log().contains(warning), "{}", sandbox.log());
    }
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
