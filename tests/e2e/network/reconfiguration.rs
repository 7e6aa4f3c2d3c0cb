//! The seeds change while the network runs: one is added, one is removed, a dead one is replaced at
//! another address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Name};
use serde_json::Value;

use crate::harness::{CONFIG, Network, ask};
use crate::support::stub::{Failure, Line, Stub};
use crate::support::wait::{TIMEOUT, poll};

/// Default of RUMORMILL_CHANGES, the rounds of changes.
const ROUNDS: usize = 1;

/// The results of the registrations that a client requests all the time.
#[derive(Default)]
struct Load {
    members: Vec<Stub>,
    failed: Vec<String>,
    slowest: Duration,
}

/// Registers at one seed after another, as a peer does.
async fn register(name: &Name, seeds: &[SocketAddr]) -> Result<(Stub, Duration), String> {
    let began = Instant::now();
    let stub = Stub::start(name).await;
    let mut why = String::new();
    while began.elapsed() < TIMEOUT {
        for seed in seeds {
            let Ok(mut line) = stub.call(*seed).await else { continue };
            match line.register(stub.incarnation).await {
                Ok(()) => return Ok((stub, began.elapsed())),
                Err(Failure::Denied(reason)) => why = reason,
                Err(Failure::Gone) => {}
            }
        }
    }
    Err(why)
}

/// Registers one stub after another until it is stopped.
async fn load(name: Name, seeds: Vec<SocketAddr>, stop: Arc<AtomicBool>) -> Load {
    let mut load = Load::default();
    while !stop.load(Ordering::Relaxed) {
        match register(&name, &seeds).await {
            Ok((stub, took)) => {
                load.members.push(stub);
                load.slowest = load.slowest.max(took);
            }
            Err(reason) => load.failed.push(reason),
        }
    }
    load
}

/// The network with changing seeds, and the state of the test.
struct Stage {
    network: Network,
    seeds: Vec<SocketAddr>,
    peers: Vec<SocketAddr>,
    number: u64,
    slowest: Duration,
}

impl Stage {
    /// Writes CONFIG, sends SIGHUP to the seeds that stay, and waits until all seeds have the list
    /// that is `steps` versions later.
    fn change(&mut self, seeds: &[SocketAddr], steps: u64) {
        self.network.sandbox.write_config(seeds);
        let began = Instant::now();
        for seed in self.seeds.iter().filter(|seed| seeds.contains(seed)) {
            self.network.signal(*seed, "HUP");
        }
        self.number += steps;
        let everybody: Vec<SocketAddr> = seeds.iter().chain(&self.peers).copied().collect();
        let number = self.number;
        self.network.wait_for(&format!("list {number} at all"), |log| {
            let has = |addr: &SocketAddr| {
                let mut lists = log.events("seed list in force").filter(|line| line.addr == *addr);
                lists.any(|line| line.number("number") == number)
            };
            everybody.iter().all(has).then_some(())
        });
        println!("list {number} at all after {:?}", began.elapsed());
        self.slowest = self.slowest.max(began.elapsed());
        self.seeds = seeds.to_vec();
    }

    fn add(&mut self) {
        let new = self.network.one_more_seed();
        let mut seeds = self.seeds.clone();
        seeds.push(new);
        self.network.sandbox.write_config(&seeds);
        self.network.start_seed(new);
        self.change(&seeds, 1);
    }

    fn remove(&mut self) {
        let gone = self.seeds[0];
        let left = self.seeds[1..].to_vec();
        self.change(&left, 1);
        let ended = poll(|| (!self.network.is_running(gone)).then_some(()));
        assert!(ended.is_some(), "{gone} runs on");
    }

    fn replace_a_dead_one(&mut self) {
        let (dead, new) = (self.seeds[0], self.network.one_more_seed());
        self.network.kill(dead);
        let mut seeds = self.seeds[1..].to_vec();
        seeds.push(new);
        self.network.sandbox.write_config(&seeds);
        self.network.start_seed(new);
        self.change(&seeds, 2);
    }
}

/// The members according to a seed.
async fn members_at(stub: &Stub, seed: SocketAddr) -> Vec<SocketAddr> {
    let mut line: Line = stub.call(seed).await.expect("it is there");
    let list = line.list().await.expect("it has a list");
    list.iter().filter_map(|(peer, _)| peer.socket()).collect()
}

#[test]
fn seeds_are_added_removed_and_replaced_while_peers_register() {
    let rounds = std::env::var("RUMORMILL_CHANGES").map_or(ROUNDS, |text| text.parse().unwrap());
    let mut network = Network::with_three_seeds();
    let count = if rounds > ROUNDS { 20 } else { 5 };
    let peers = network.start_peers(count, &["--gossip-count", "0"]);
    network.wait_for_members(&peers);
    let (seeds, first) = (network.seeds(), network.seeds());
    let mut stage = Stage { network, seeds, peers, number: 1, slowest: Duration::ZERO };
    let name = Name::new(DEFAULT_NETWORK, first.iter().copied().map(Into::into));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let (mut registered, mut failed, mut slowest) = (Vec::new(), Vec::new(), Duration::ZERO);
    for _ in 0..rounds {
        // The client has the addresses of the seeds before and after each change.
        for change in
            [Stage::add, Stage::add, Stage::remove, Stage::remove, Stage::replace_a_dead_one]
        {
            let stop = Arc::new(AtomicBool::new(false));
            let loads = runtime.spawn(load(name.clone(), stage.seeds.clone(), stop.clone()));
            change(&mut stage);
            stop.store(true, Ordering::Relaxed);
            let load = runtime.block_on(loads).unwrap();
            registered.extend(load.members);
            failed.extend(load.failed);
            slowest = slowest.max(load.slowest);
        }
    }
    println!(
        "{rounds} rounds: {} registered, the slowest in {slowest:?}; a list at all within {:?}",
        registered.len(),
        stage.slowest
    );
    assert_eq!(failed, Vec::<String>::new(), "registrations fail");
    assert!(!registered.is_empty());
    for seed in stage.seeds.clone() {
        let mut missing = Vec::new();
        // A registration is answered when a quorum has it. This seed may get it later.
        let has_all = poll(|| {
            let known = runtime.block_on(members_at(&registered[0], seed));
            let all =
                registered.iter().filter_map(|stub| stub.addr.socket()).chain(stage.peers.clone());
            missing = all.filter(|peer| !known.contains(peer)).collect();
            missing.is_empty().then_some(())
        });
        assert!(has_all.is_some(), "{seed} has lost members: {missing:?}");
    }
    for event in ["suspected", "dead-node proposed", "dead-node committed"] {
        let lines: Vec<_> = stage.network.log.events(event).collect();
        assert!(lines.is_empty(), "{event}: {lines:?}");
    }
    stage.network.assert_no_errors();
}

#[test]
fn one_seed_can_force_a_new_list_after_the_quorum_is_lost() {
    let (mut network, peers) = Network::with_peers(2, &["--gossip-count", "0"]);
    let seeds = network.seeds();
    for seed in &seeds {
        network.kill(*seed);
    }
    let new = network.one_more_seed();
    network.sandbox.write_config(&[seeds[0], new]);
    network.env.push(("RUMORMILL_FORCE_NEW_NETWORK", "true".to_owned()));
    network.start_seed(seeds[0]);
    network.env.pop();
    network.start_seed(new);
    network.wait_for("the new list everywhere", |log| {
        let at = |addr: &SocketAddr| {
            let mut lists = log.events("seed list in force").filter(|line| line.addr == *addr);
            lists.any(|line| line.number("number") == 1_000)
        };
        peers.iter().chain([&new]).all(at).then_some(())
    });
    assert_eq!(network.log.events("new network forced").count(), 1);
    // One of the lost seeds starts again, but is no longer on the list.
    let config = network.path(CONFIG);
    let in_force = std::fs::read_to_string(&config).unwrap();
    network.sandbox.write_config(&seeds);
    network.start_seed(seeds[1]);
    let ended = poll(|| (!network.is_running(seeds[1])).then_some(()));
    assert!(ended.is_some(), "{} runs on", seeds[1]);
    std::fs::write(&config, in_force).unwrap();
    let newcomer = network.start_peer(&["--gossip-count", "0"]);
    network.wait_for("a newcomer", |log| log.is_registered(newcomer).then_some(()));
}

#[test]
fn every_node_reports_the_current_seed_list() {
    let mut network = Network::of_seeds(1);
    network.env.push(("RUMORMILL_HTTP", "127.0.0.1:0".to_owned()));
    let seed = network.seeds()[0];
    network.start_seed(seed);
    let peer = network.start_peer(&["--gossip-count", "0"]);
    network.wait_for("the peer", |log| log.is_registered(peer).then_some(()));
    for node in [seed, peer] {
        let http = network.http_of(node);
        let told = poll(|| {
            let (head, body) = ask(http, "GET /seeds", "");
            assert!(head.contains(" 200 "), "{head}");
            let body: Value = serde_json::from_str(&body).unwrap();
            (body["number"] == 1).then_some(body)
        });
        let seeds = &told.expect("the list is in force")["seeds"];
        let address = seed.to_string();
        let expected = serde_json::json!([
            { "address": address, "identity": null, "reachable": true, "number": 1 }
        ]);
        assert_eq!(*seeds, expected, "at {node}");
    }
}
