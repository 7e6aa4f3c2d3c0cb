//! Neighbours that are stopped for a while, or have thin links: the others stay fast and small.

use std::fs;
use std::net::SocketAddr;

use serde_json::Value;

use crate::harness::{Network, ask};
use crate::order::cluster::Cluster;
use crate::support::cpu::heavy_load;
use crate::support::wait::{poll, until};

/// Messages that are published while the neighbour is stopped, and the size of each in bytes.
/// Together they exceed the system's buffers.
const MESSAGES: usize = 160;
const BYTES: usize = 100_000;
/// The greatest growth of the publisher in bytes, without its message list, which holds all of the
/// messages.
const GROWTH: u64 = 12 << 20;

/// The peer that joined first. Of two peers that joined in the same millisecond, it is the one with
/// the lower port.
fn oldest(network: &mut Network, peers: &[SocketAddr]) -> SocketAddr {
    let http = network.http_of(peers[0]);
    let oldest = poll(|| {
        let (_, members) = ask(http, "GET /members", "");
        let members: Value = serde_json::from_str(&members).unwrap();
        let joined = |peer: &SocketAddr| {
            let mut all = members["members"].as_array()?.iter();
            let member = all.find(|member| member["address"] == peer.to_string())?;
            Some((member["joined"].as_str()?.to_owned(), peer.port(), *peer))
        };
        // A peer gets the records of the others one after another.
        let known = peers.iter().map(joined).collect::<Option<Vec<_>>>()?;
        known.into_iter().min()
    });
    oldest.expect("it knows all members").2
}

/// The value of a counter at a peer, by name and labels.
fn counter(http: SocketAddr, name: &str) -> usize {
    let (_, metrics) = ask(http, "GET /metrics", "");
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    metrics.lines().find_map(value).unwrap_or_else(|| panic!("no {name} in {metrics}"))
}

/// Publishes until a message reaches both others directly from its publisher, which happens once
/// round trips are known. Returns how many messages that took.
fn wait_for_short_ways(network: &mut Network, publisher: SocketAddr) -> usize {
    let http = network.http_of(publisher);
    let pushed = || counter(http, "rumormill_gossip_payloads_sent_total");
    let mut published = 0;
    let short = poll(|| {
        let before = pushed();
        published += 1;
        ask(http, "POST /gossip", &format!("{{\"payload\":\"trial {published}\"}}"));
        network.wait_for("a message at both neighbours", |log| {
            (log.events("gossip received").count() == 2 * published).then_some(())
        });
        (pushed() == before + 2).then_some(published)
    });
    short.expect("its messages go round about for good")
}

#[test]
fn a_stuck_neighbour_costs_others_no_time_or_memory_and_catches_up() {
    let options = [
        "--gossip-count",
        "0",
        "--suspect-timeout",
        "120s",
        "--ping-interval",
        "500ms",
        "--sync-interval",
        "1s",
        "--http",
        "127.0.0.1:0",
    ];
    let (mut network, peers) = Network::with_peers(3, &options);
    network.wait_for_overlay(&peers);
    // The oldest member is the root of the tree, and pushes to both others.
    let publisher = oldest(&mut network, &peers);
    let others: Vec<SocketAddr> = peers.into_iter().filter(|peer| *peer != publisher).collect();
    let (other, stuck) = (others[0], others[1]);
    let http = network.http_of(publisher);
    let all = MESSAGES + wait_for_short_ways(&mut network, publisher);
    let before = network.resident(publisher);
    network.signal(stuck, "STOP");
    for number in 0..MESSAGES {
        let payload = format!("{number:05} {}", "x".repeat(BYTES));
        let (head, _) = ask(http, "POST /gossip", &format!("{{\"payload\":\"{payload}\"}}"));
        assert!(head.starts_with("http/1.1 202"), "{head}");
    }
    network.wait_for("all messages at the other neighbour", |log| {
        let had = log.events("gossip received").filter(|line| line.addr == other);
        (had.count() == all).then_some(())
    });
    let grown = network.resident(publisher).saturating_sub(before);
    let list = (MESSAGES * BYTES) as u64;
    println!("{} KiB grown, {} KiB of them messages", grown >> 10, list >> 10);
    assert!(grown < list + GROWTH, "grown by {grown}, of which {list} are messages");

    let withheld = counter(http, "rumormill_dropped_total{limit=\"eager_own\"}");
    assert!(withheld > 10, "{withheld}");
    let told = |log: &crate::harness::log::Log| {
        let lines = log.events("over the limit").filter(|line| line.addr == publisher);
        lines.filter(|line| line.get("limit") == Some("eager_own")).count()
    };
    network.log.read_more();
    assert_eq!(told(&network.log), 1, "one line, however many were withheld");

    network.signal(stuck, "CONT");
    network.wait_for("all messages at the one that was stuck", |log| {
        let had = log.events("gossip received").filter(|line| line.addr == stuck);
        (had.count() == all).then_some(())
    });
    for event in ["suspected", "link closed", "neighbour down"] {
        let lines: Vec<_> = network.log.events(event).map(|line| &line.raw).collect();
        assert!(lines.is_empty(), "{lines:?}");
    }
    assert!(!fs::read_to_string(network.path("outputfile.txt")).unwrap().contains("own_unfetched"));
}

#[test]
fn two_members_with_thin_links_are_left_behind_by_the_two_others() {
    let _load = heavy_load();
    Cluster::on_hosts(4, |mut cluster| {
        let peers = cluster.start_processes(0..4);
        (2..4).for_each(|host| cluster.network.hosts().unwrap().limit(host, 1));

        // That is twice what a publisher keeps for the neighbours for which it waits.
        let (count, body) =
            (640, format!(r#"{{"topic":"load","payload":"{}"}}"#, "x".repeat(50_000)));
        for _ in 0..count {
            let is_accepted = || ask(peers[0], "POST /gossip", &body).0.contains(" 202 ");
            until("the message is accepted", || is_accepted().then_some(()));
        }

        let received = |place: usize| counter(peers[place], "rumormill_gossip_received_total");
        until("the healthy member has all", || (received(1) == count).then_some(()));
        let at_thin = [received(2), received(3)];
        assert!(at_thin.iter().all(|received| *received < count / 3), "{at_thin:?}");
    });
}
