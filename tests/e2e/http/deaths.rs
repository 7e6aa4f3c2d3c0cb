//! A seed shows the reports of a death, and the votes on it.

use std::collections::BTreeSet;

use super::*;

/// Three seeds, and peers that all know each other.
struct Cluster {
    seeds: Vec<Node>,
    peers: Vec<Node>,
    network: Network,
}

impl Cluster {
    fn with_peers(count: usize) -> Self {
        let mut network = Network::of_seeds_on(Ipv4Addr::LOCALHOST, 3);
        let seeds = network.seeds().into_iter();
        let seeds = seeds.map(|seed| start(&mut network, SEED, seed, &[])).collect();
        network.wait_for_three_voters();

        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let peers: Vec<_> =
            (0..count).map(|_| start(&mut network, PEER, any, &["--gossip-count", "0"])).collect();
        let addresses: Vec<_> = peers.iter().map(|peer| peer.addr).collect();
        network.wait_for_members(&addresses);
        network.wait_for_overlay(&addresses);
        for peer in &peers {
            until(|| get(peer, "/view").1["view"].as_array().is_some_and(|it| it.len() == count));
        }
        Self { seeds, peers, network }
    }
}

fn member(seed: &Node, peer: SocketAddr) -> Value {
    get(seed, &format!("/members/{peer}")).1
}

/// The addresses in one field of the items of a list.
fn addresses(list: &Value, field: &str) -> BTreeSet<SocketAddr> {
    let items = list.as_array().into_iter().flatten();
    items.map(|item| item[field].as_str().unwrap().parse().unwrap()).collect()
}

/// The last decision on a member's death.
fn last_decision(member: &Value) -> Option<&Value> {
    member["history"].as_array()?.iter().rfind(|decision| decision["change"] == "dead-node")
}

#[test]
fn each_seed_shows_all_reporters_and_votes_of_the_log() {
    let Cluster { seeds, peers, mut network } = Cluster::with_peers(6);
    let dead = peers[0].addr;
    network.kill(dead);

    for seed in &seeds {
        network.wait_for("the reporters and votes of the log", |log| {
            let reports = log.lines().iter().filter(|line| line.raw.contains(" Dead Node:"));
            let reporters: BTreeSet<_> = reports.map(|line| line.addr).collect();
            let votes = log.about(dead, "vote").filter(|line| line.value("on") == "dead-node");
            let voters: BTreeSet<_> = votes.map(|line| line.addr).collect();

            let shown = member(seed, dead);
            let has_voters = addresses(&last_decision(&shown)?["votes"], "seed") == voters;
            let has_reporters = addresses(&shown["reports"], "reporter") == reporters;
            (shown["status"] == "dead" && has_voters && has_reporters).then_some(())
        });
    }
}

#[test]
fn a_seed_without_a_quorum_shows_a_suspect_and_the_reason() {
    let Cluster { seeds, peers, mut network } = Cluster::with_peers(3);
    let dead = peers[0].addr;
    for gone in [seeds[1].addr, seeds[2].addr, dead] {
        network.kill(gone);
    }

    let seed = &seeds[0];
    let reason = wait::until("a rejection", || {
        last_decision(&member(seed, dead))?["reason"].as_str().map(str::to_owned)
    });
    assert!(reason.starts_with("no quorum: 1 of 3 seeds answered"), "{reason}");
    for (path, list) in [("/members", "members"), ("/topology", "nodes")] {
        let mut members = get(seed, path).1[list].take();
        members.as_array_mut().unwrap().retain(|member| member["status"] == "suspect");
        assert_eq!(addresses(&members, "address"), BTreeSet::from([dead]), "{path}");
    }
}

#[test]
fn a_false_accusation_waits_for_a_second_one_and_is_then_voted_down() {
    let Cluster { seeds, peers, mut network } = Cluster::with_peers(4);
    let accused = peers[3].addr;
    let accuse = |by: &Node, member: &str| {
        ask(by, "POST", &format!("/members/{member}/accuse"), &Value::Null).0
    };
    assert_eq!(accuse(&peers[3], &accused.to_string()), 400);
    assert_eq!([accuse(&peers[0], "x"), accuse(&peers[0], "127.0.0.1:1")], [400, 404]);

    assert_eq!(accuse(&peers[0], &accused.to_string()), 202);
    network.wait_for("three seeds that wait", |log| {
        (log.about(accused, "dead-node report waits").count() == 3).then_some(())
    });
    assert_eq!(network.log.events("dead-node proposed").count(), 0);

    assert_eq!(accuse(&peers[1], &accused.to_string()), 202);
    network
        .wait_for("a rejection", |log| log.about(accused, "dead-node rejected").next().map(drop));
    let accusers = BTreeSet::from([peers[0].addr, peers[1].addr]);
    for seed in &seeds {
        until(|| {
            let shown = member(seed, accused);
            shown["status"] == "alive" && addresses(&shown["reports"], "reporter") == accusers
        });
    }

    // Each seed lists the rejection with all three votes, although two have decided it.
    let is_complete = |rejection: &Value| {
        rejection["undecided"] == false && addresses(&rejection["votes"], "seed").len() == 3
    };
    for seed in &seeds {
        until(|| last_decision(&member(seed, accused)).is_some_and(is_complete));
    }
    assert_eq!(network.log.events("dead-node committed").count(), 0);
}

#[test]
fn without_seeds_an_accusation_is_refused() {
    let mut network = empty_network();
    let contact = network.sandbox.seed().to_string();
    let options = ["127.0.0.1", "0", "--peers", &contact, "--http", "127.0.0.1:0"];
    let (addr, http) = network.start_with_http(network.sandbox.command(PEER, &options));
    let peer = Node { addr, http, pid: network.pid(addr) };
    assert_eq!(ask(&peer, "POST", &format!("/members/{contact}/accuse"), &Value::Null).0, 409);
}
