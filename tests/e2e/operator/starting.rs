//! The start of a process: its address, its data directory, and its answers before the node runs.

use std::io::copy;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::{fs, thread};

use super::follow::ask;
use crate::harness::{Running, Sandbox, free_address};
use crate::support::process::{PEER, SEED};
use crate::support::require::require;
use crate::support::wait::until;

fn start(sandbox: &Sandbox, line: &str) -> Running {
    sandbox.start(line)
}

fn run(sandbox: &Sandbox, line: &str) {
    assert!(sandbox.sh(line).status().unwrap().success(), "{line}");
}

fn line_with(sandbox: &Sandbox, text: &str) -> String {
    until(text, || sandbox.log().lines().find(|line| line.contains(text)).map(str::to_owned))
}

/// Starts a peer without arguments, and waits until it is ready.
fn replica(sandbox: &Sandbox, at: SocketAddr, variables: &str) -> Running {
    let peer = start(sandbox, &format!("SOCKET_ADDRESS={at} VIEW={at} {variables} exec {PEER}"));
    until("it listens", || TcpStream::connect(at).ok());
    until("it is ready", || (ask(at, "GET", "/ready", "").status == 200).then_some(()));
    peer
}

#[test]
fn a_peer_that_loads_its_data_is_healthy_and_holds_other_requests() {
    for shares_port in [false, true] {
        let (sandbox, at) = (Sandbox::new(), free_address());
        let http = if shares_port { at } else { free_address() };
        // Reading a pipe lasts until the test writes it.
        let tags = format!("data/peer-127.0.0.1-{}/tags.json", at.port());
        run(&sandbox, &format!("mkdir -p $(dirname {tags}) && mkfifo {tags}"));
        let line = format!("exec {PEER} 127.0.0.1 {} --peers {at} --http {http}", at.port());
        let _peer = start(&sandbox, &line);
        line_with(&sandbox, "http listening");
        assert_eq!(ask(http, "GET", "/health", "").body, "OK");
        let held = thread::spawn(move || ask(http, "PUT", "/kvs/a", r#"{"value": 1}"#).status);
        let ready = ask(http, "GET", "/ready", "");
        assert!(ready.status == 503 && ready.body.contains("loading its data"), "{}", ready.body);
        fs::write(sandbox.path(&tags), r#"{"settings":{},"tags":{}}"#).unwrap();
        assert_eq!(held.join().unwrap(), 201);
    }
}

/// Forwards each connection, as `docker run -p` does.
fn forward(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let outside = listener.local_addr().unwrap();
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let Ok(inside) = TcpStream::connect(to) else { continue };
            for (from, to) in [(&caller, &inside), (&inside, &caller)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || {
                    let _ = copy(&mut from, &mut to);
                    let _ = to.shutdown(std::net::Shutdown::Both);
                });
            }
        }
    });
    outside
}

#[test]
fn nodes_behind_forwarded_ports_are_known_by_those_ports() {
    let sandbox = Sandbox::new();
    let seed = forward(sandbox.seed());
    fs::write(sandbox.path("c"), format!("{seed}\n")).unwrap();
    let _seed = start(&sandbox, &sandbox.seed_line(&format!("--advertise {seed}")));
    let _peers = ["127.0.0.1", "localhost", "auto", ""].map(|host| {
        let at = free_address();
        let outside = forward(at);
        let advertise = format!("--advertise {host}:{}", outside.port());
        let peer = start(&sandbox, &format!("exec {PEER} 127.0.0.1 {} c {advertise}", at.port()));
        line_with(&sandbox, &format!("seed {seed} registration committed peer={outside} "));
        assert!(sandbox.path(&format!("data/peer-127.0.0.1-{}", at.port())).is_dir());
        peer
    });
}

#[test]
fn a_peer_without_arguments_keeps_its_data_only_on_request() {
    for (variables, status) in [("", 404), ("RUMORMILL_EPHEMERAL=false", 200)] {
        let (sandbox, at) = (Sandbox::new(), free_address());
        let peer = replica(&sandbox, at, variables);
        assert_eq!(ask(at, "PUT", "/kvs/a", r#"{"value": 1}"#).status, 201);
        drop(peer);
        let _peer = replica(&sandbox, at, variables);
        assert_eq!(ask(at, "GET", "/kvs/a", "").status, status, "{variables}");
    }
}

#[test]
fn a_node_at_a_new_address_logs_the_step_that_moves_its_data() {
    const KEEP: &str = "RUMORMILL_EPHEMERAL=false RUMORMILL_DATA_DIR='my data'";
    let (sandbox, old) = (Sandbox::new(), free_address());
    let at = |last| SocketAddr::from(([127, 0, 78, last], old.port()));
    let first = replica(&sandbox, old, KEEP);
    assert_eq!(ask(old, "PUT", "/kvs/a", r#"{"value": 1}"#).status, 201);
    let _beside = replica(&sandbox, at(1), KEEP);
    assert!(!sandbox.log().contains("data of another address"), "the other node runs");
    drop(first);
    let moved = replica(&sandbox, at(2), KEEP);
    let line = line_with(&sandbox, &format!("WARN peer {} data of another address", at(2)));
    drop(moved);
    let step = line.split_once("run ").and_then(|(_, rest)| rest.split_once(" and start"));
    run(&sandbox, step.unwrap().0);
    let _moved = replica(&sandbox, at(2), KEEP);
    assert_eq!(ask(at(2), "GET", "/kvs/a", "").status, 200);
    assert_eq!(sandbox.log().matches("data of another address").count(), 1);
}

#[test]
fn a_printed_identity_does_not_hide_the_data_of_another_address() {
    let sandbox = Sandbox::new();
    drop(sandbox.start_seed(""));
    let port = sandbox.seed().port();
    let line = format!("exec {SEED} 127.0.78.1 {port} c --advertise 127.0.0.2");
    fs::write(sandbox.path("c"), format!("127.0.0.2:{port}\n")).unwrap();
    let (_, said, _) = start(&sandbox, &format!("{line} --print-identity")).end();
    assert!(said.contains(&format!("put data/seed-127.0.0.1-{port} in its place")), "{said}");
    let _seed = start(&sandbox, &line);
    line_with(&sandbox, &format!("data of another address dir=data/seed-127.0.0.1-{port} "));
}

#[test]
fn a_service_can_use_what_root_has_prepared_or_names_the_owner() {
    require!(Root);
    let sandbox = Sandbox::new();
    run(&sandbox, "chmod 755 .; install -d -o 10001 -g 10001 data");
    run(&sandbox, "install -o 10001 /dev/null outputfile.txt");
    run(&sandbox, &format!("umask 077; {PEER} --generate-key > key"));
    run(&sandbox, &sandbox.seed_line("--print-identity > printed"));
    let dir = format!("data/seed-127.0.0.1-{}", sandbox.seed().port());
    assert_eq!(fs::metadata(sandbox.path(&dir)).unwrap().uid(), 10_001);
    let user = "setpriv --reuid 10001 --regid 10001 --clear-groups";
    let line = sandbox.seed_line("--key-file key").replace(SEED, &format!("{user} {SEED}"));
    let refusal = |code| {
        let (ended, said, _) = start(&sandbox, &line).end();
        assert!(ended == Some(code) && said.contains("belongs to uid 0"), "{ended:?} {said}");
        said
    };
    assert!(refusal(2).contains("chown 10001 it"));
    run(&sandbox, &format!("chown 10001 key; chown 0 {dir}"));
    assert!(refusal(1).contains("chown -R 10001 it"));
    run(&sandbox, &format!("chown 10001 {dir}"));
    let _seed = start(&sandbox, &line);
    let printed = fs::read_to_string(sandbox.path("printed")).unwrap();
    line_with(&sandbox, &format!("links encrypted identity={}", printed.trim()));
}
