//! A member moves to another machine: its disk is used again at a new address. Each machine is a
//! network namespace, so that no closed connection informs the others.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;

use crate::harness::{Network, ask, fresh_key};
use crate::support::namespaces::Namespaces;
use crate::support::process::PEER;
use crate::support::require::require;

/// The port of the peers on each machine.
const PORT: u16 = 6_000;

pub fn at(host: usize, port: u16) -> SocketAddr {
    SocketAddr::new(Namespaces::host(host), port)
}

/// Hosts without processes, with a key and these seeds in CONFIG.
pub fn machines(hosts: u8, seeds: &[SocketAddr]) -> Network {
    let mut network = Network::on(Namespaces::make(hosts).unwrap(), seeds);
    network.give_keys("key", &[&fresh_key()]);
    network
}

/// Starts a program that listens on all addresses of the host of `addr`.
pub fn start_on_any_ip(network: &mut Network, program: &str, addr: SocketAddr, options: &[&str]) {
    let (host, any) = (Namespaces::place_of(addr.ip()), (Ipv4Addr::UNSPECIFIED, addr.port()));
    network.launch(network.sandbox.node_on(host, program, any.into(), options), addr);
}

/// Writes a key at a peer. Returns the metadata of the answer.
fn put(network: &Network, peer: SocketAddr, key: &str) -> Value {
    let (enter, request) = (network.hosts().unwrap().entry(), format!("PUT /kvs/{key}"));
    let asking = std::thread::spawn(move || {
        enter();
        ask(SocketAddr::new(peer.ip(), 8_000), &request, r#"{"value": 1}"#)
    });
    let (head, body) = asking.join().unwrap();
    assert!(head.starts_with("http/1.1 201"), "{head}");
    serde_json::from_str::<Value>(&body).unwrap()["causal-metadata"].clone()
}

#[test]
fn a_member_keeps_its_identity_at_a_new_address_and_is_not_suspected() {
    require!(Namespaces);
    let mut network = machines(3, &[5_000, 5_001, 5_002].map(|port| at(0, port)));
    network.start_three_seeds();
    let options = ["--gossip-count", "0", "--suspect-timeout", "4s"];
    let others = [at(0, PORT + 1), at(0, PORT + 2)];
    others.iter().for_each(|other| network.start_peer_on(*other, &options));
    // The operator passes the new address; the disk does not contain it.
    let move_in = |network: &mut Network, addr: SocketAddr| {
        let own = ["--advertise", &addr.ip().to_string(), "--http", "0.0.0.0:8000", "--insecure"];
        start_on_any_ip(network, PEER, addr, &[&own, &options[..]].concat());
        network.wait_for("it is registered and linked", |log| {
            let linked =
                |other: &SocketAddr| log.of_node(*other, "neighbour up").any(|l| l.peer() == addr);
            (log.is_registered(addr) && others.iter().all(linked)).then_some(())
        });
    };
    let (former, present) = (at(1, PORT), at(2, PORT));
    move_in(&mut network, former);
    let before = put(&network, former, "before");
    network.hosts().unwrap().unplug(1);
    network.kill(former);
    move_in(&mut network, present);
    network.wait_for("its former address has left, and is nobody's neighbour", |log| {
        let down = |other: &SocketAddr| {
            log.of_node(*other, "neighbour down").any(|line| line.peer() == former)
        };
        (log.about(former, "leave committed").count() == 3 && others.iter().all(down)).then_some(())
    });
    for event in ["suspected", "dead-node proposed", "dead-node committed"] {
        assert_eq!(network.log.events(event).count(), 0, "{event}");
    }
    let after = put(&network, present, "after");
    let (name, count) = before.as_object().unwrap().iter().next().unwrap();
    assert!(name.starts_with(&former.to_string()), "{before}");
    assert_eq!(after[name], *count, "{before}, {after}");
    let life = after.as_object().unwrap().keys().find(|other| *other != name).unwrap();
    assert!(life.starts_with(&present.to_string()), "{after}");
}

#[test]
fn a_peer_that_finds_its_address_follows_a_new_one_with_its_store() {
    require!(Namespaces);
    let (seed, former, present) = (at(0, 5_000), at(1, PORT), at(8, PORT));
    let mut network = machines(2, &[seed]);
    network.start_seed(seed);
    let options = ["--advertise", "auto", "--http", "0.0.0.0:8000", "--insecure", "--ephemeral"];
    start_on_any_ip(&mut network, PEER, former, &options);
    network.wait_for_members(&[former]);
    let before = put(&network, former, "before");
    network.hosts().unwrap().renumber(1, present.ip());
    network.wait_for("it has moved", |log| {
        (log.about(former, "leave committed").count() == 1).then_some(())
    });
    let (name, count) = before.as_object().unwrap().iter().next().unwrap();
    assert_eq!(put(&network, present, "after")[name], *count);
}
