//! A network without seeds is sure of its members: lost links and clean stops cause no death, and
//! the address of a former member gets few connections. Each machine is a network namespace.

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::moving::at;
use crate::harness::{Network, ask_json, wait_until_ready};
use crate::support::namespaces::Namespaces;
use crate::support::require::require;
use crate::support::wait::until;

/// Hosts without processes. This thread becomes a client in their network.
fn machines(hosts: u8) -> Network {
    let network = Network::on(Namespaces::make(hosts).unwrap(), &[]);
    network.hosts().unwrap().entry()();
    network
}

fn on_host(host: usize, ports: Range<u16>) -> Vec<SocketAddr> {
    ports.map(|port| at(host, port)).collect()
}

/// Starts these peers one after another, and waits until each lists all. All name the first one.
fn start(network: &mut Network, peers: &[SocketAddr]) {
    for peer in peers {
        let line = format!(
            "--peers {} --http {peer} --insecure --ephemeral --gossip-count 0 --suspect-timeout 4s",
            peers[0]
        );
        network.start_peer_on(*peer, &line.split(' ').collect::<Vec<_>>());
        wait_until_ready(*peer);
    }
    wait_for_view(peers);
}

/// Waits until each of these peers lists exactly them, and is ready.
fn wait_for_view(peers: &[SocketAddr]) {
    for peer in peers {
        until("it lists the running peers", || {
            let view = ask_json(*peer, "GET /view", "").1;
            (view["view"].as_array()?.len() == peers.len()).then_some(())
        });
        wait_until_ready(*peer);
    }
}

/// Runs a line of the shell on host 0.
fn run(network: &Network, line: &str) {
    let status = network.sandbox.command_on(Some(0), "sh", &["-c", line]).status().unwrap();
    assert!(status.success(), "{line}");
}

fn assert_never_logged(network: &mut Network, event: &str) {
    network.log.read_more();
    let lines: Vec<_> = network.log.events(event).collect();
    assert!(lines.is_empty(), "{lines:?}");
}

#[test]
fn a_firewall_that_forgets_its_connections_costs_no_member() {
    require!(Namespaces);
    let mut network = machines(1);
    let peers = on_host(0, 6_000..6_006);
    run(&network, "echo 40000 44999 > /proc/sys/net/ipv4/ip_local_port_range");
    start(&mut network, &peers);
    network.wait_for_overlay(&peers);

    // New connections get other ports, and the packets of the old ones are dropped. The rules have
    // to come before the one for local addresses.
    let lines_before = network.log.len();
    let block = "for end in sport dport; do \
                 ip rule add pref 1 iif lo to 10.77.0.1 ipproto tcp $end 40000-44999 blackhole; done";
    run(&network, "echo 45000 49999 > /proc/sys/net/ipv4/ip_local_port_range");
    run(&network, "ip rule add pref 2 lookup local && ip rule del pref 0");
    run(&network, block);

    network.wait_for("each peer has a new link", |log| {
        let has_new_link = |peer: &SocketAddr| {
            let mut later = log.lines()[lines_before..].iter();
            later.any(|line| line.addr == *peer && line.event == "neighbour up")
        };
        peers.iter().all(has_new_link).then_some(())
    });
    wait_for_view(&peers);
    assert_never_logged(&mut network, "suspected");
}

#[test]
fn survivors_know_the_leaves_of_a_group_whose_machine_then_vanishes() {
    require!(Namespaces);
    for survivors in [1, 3] {
        let mut network = machines(2);
        let group = on_host(1, 6_000..6_020 - survivors);
        let survivors = on_host(0, 6_000..6_000 + survivors);
        start(&mut network, &[&group[..], &survivors[..]].concat());

        let pids: Vec<String> = group.iter().map(|peer| network.pid(*peer).to_string()).collect();
        run(&network, &format!("kill {}", pids.join(" ")));
        group.iter().for_each(|peer| assert_eq!(network.end(*peer).0, Some(0)));
        network.hosts().unwrap().unplug(1);

        wait_for_view(&survivors);
        assert_never_logged(&mut network, "member dropped");
    }
}

#[test]
fn a_foreign_program_at_a_former_address_gets_few_connections() {
    require!(Namespaces);
    let mut network = machines(1);
    let peers = on_host(0, 6_000..6_005);
    start(&mut network, &peers);
    network.stop(peers[4], "TERM");

    network.hosts().unwrap().entry_to(0)();
    let foreign = TcpListener::bind(peers[4]).unwrap();
    let began = Instant::now();
    foreign.incoming().take(60).for_each(drop);

    // A closed port gets about 15 dials a second from these four peers. A busy machine only makes
    // them fewer.
    assert!(began.elapsed() > Duration::from_secs(3), "{:?}", began.elapsed());
}
