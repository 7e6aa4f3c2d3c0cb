//! A stop warns of exactly what it has not passed on, and a change of settings loses nothing.

use std::fs;
use std::net::SocketAddr;

use serde_json::json;

use crate::harness::{Network, ask_json, fresh_key, metric, wait_until_ready};
use crate::support::ports::Reserved;
use crate::support::wait::until;

/// Three seeds with a key, and the addresses for this many peers.
fn with_key(peers: usize) -> (Network, Vec<Reserved>) {
    let network = Network::with_key(&fresh_key());
    let ports = (0..peers).map(|_| Reserved::on(network.host)).collect();
    (network, ports)
}

/// Starts a peer whose links and HTTP share a port.
fn start(network: &mut Network, peer: SocketAddr, options: &[&str]) {
    let http = peer.to_string();
    network.start_peer_on(peer, &[&["--http", &http, "--gossip-count", "0"], options].concat());
}

fn publish(peer: SocketAddr, text: &str) {
    let body = json!({ "payload": text }).to_string();
    assert_eq!(ask_json(peer, "POST /gossip", &body).0, 202);
}

fn messages_at(peer: SocketAddr) -> usize {
    ask_json(peer, "GET /gossip", "").1["messages"].as_array().map_or(0, Vec::len)
}

fn warnings(network: &mut Network) -> Vec<String> {
    let log = fs::read_to_string(network.path("outputfile.txt")).unwrap();
    log.lines().filter(|line| line.contains(" WARN ")).map(str::to_owned).collect()
}

#[test]
fn peers_that_stop_together_report_no_write_that_all_have() {
    let (mut network, ports) = with_key(3);
    let peers: Vec<SocketAddr> = ports.iter().map(|port| port.addr).collect();
    peers.iter().for_each(|peer| start(&mut network, *peer, &[]));
    network.wait_for_overlay(&peers);
    for peer in &peers {
        wait_until_ready(*peer);
        let request = format!("PUT /kvs/{}?copies=3&timeout=30s", peer.port());
        assert_eq!(ask_json(*peer, &request, r#"{"value": 1}"#).0, 201);
        publish(*peer, "last words");
    }
    // They are told at the same moment: none goes on before all have the signal.
    for signal in ["STOP", "TERM", "CONT"] {
        peers.iter().for_each(|peer| network.signal(*peer, signal));
    }
    peers.iter().for_each(|peer| assert_eq!(network.end(*peer).0, Some(0)));
    let mut found = warnings(&mut network);
    // A message that is still on its way may be reported, and a loaded machine stops the peers for long.
    found.retain(|line| !line.contains("gossip may be lost") && !line.contains("was asleep"));
    assert_eq!(found, Vec::<String>::new());
}

#[test]
fn unsigned_gossip_is_turned_on_one_peer_at_a_time_without_a_lost_message() {
    let (mut network, ports) = with_key(3);
    let peers: Vec<SocketAddr> = ports.iter().map(|port| port.addr).collect();
    peers.iter().for_each(|peer| start(&mut network, *peer, &[]));
    for (round, changed) in peers.iter().enumerate() {
        network.stop(*changed, "TERM");
        start(&mut network, *changed, &["--unsigned-gossip"]);
        for peer in &peers {
            wait_until_ready(*peer);
            publish(*peer, &format!("round {round}"));
        }
        for peer in &peers {
            until("all messages", || (messages_at(*peer) == 3 * (round + 1)).then_some(()));
        }
    }
    network.wait_for("the comparison", |log| log.events("settings differ").next().map(drop));
    assert!(peers.iter().all(|peer| metric(*peer, "gossip_missed_total") == 0));
}

#[test]
fn a_stop_counts_the_messages_that_its_only_neighbour_cannot_check() {
    let (mut network, ports) = with_key(2);
    let [publisher, neighbour] = [ports[0].addr, ports[1].addr];
    start(&mut network, publisher, &["--drain-timeout", "2s"]);
    start(&mut network, neighbour, &[]);
    network.wait_for_overlay(&[publisher, neighbour]);
    // The publisher only links to a member again, and the link may be up before the seeds' news.
    until("the publisher knows its neighbour", || {
        ask_json(publisher, "GET /members", "").1["members"]
            .to_string()
            .contains(&neighbour.to_string())
            .then_some(())
    });
    for seed in network.seeds() {
        network.kill(seed);
    }
    network.kill(neighbour);
    start(&mut network, neighbour, &[]);
    network.wait_for("the new link", |log| {
        (log.of_node(publisher, "neighbour up").count() >= 2).then_some(())
    });
    (0..600).for_each(|number| publish(publisher, &number.to_string()));
    network.signal(publisher, "TERM");
    assert_eq!(network.end(publisher).0, Some(1));
    let count = network.wait_for("the warning", |log| {
        Some(log.events("gossip may be lost").next()?.number("count"))
    });
    assert_eq!(count as usize + messages_at(neighbour), 600);
}
