//! Members and seeds of an encrypted network that have true identities, and send false data.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Name};
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::internals::proto::message::{
    Answer, Hello, Message, Purpose, Refusal, Refused, Role, ToPeer, ToSeed, Welcome,
};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::harness::log::between;
use crate::harness::{Network, ask, fresh_key};
use crate::support::stub::{Behaviour, Line, Stub, fresh_security};
use crate::support::wait::poll;

/// False messages of each kind.
const TRIES: usize = 100;
/// Links that answer PING and do nothing else.
const IDLE: usize = 60;

/// Prepares a network with a key and HTTP, without starting it.
fn prepare() -> (Network, Name, String, Runtime) {
    let mut network = Network::of_seeds(3);
    let key = fresh_key();
    network.give_keys("key", &[&key]);
    network.env.push(("RUMORMILL_HTTP", "127.0.0.1:0".to_owned()));
    let name = Name::new(DEFAULT_NETWORK, network.seeds().into_iter().map(Into::into));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    (network, name, key, runtime)
}

/// An address that was never registered.
fn ghost(number: usize) -> SocketAddr {
    ([10, 9, 9, 9], 7_000 + u16::try_from(number).unwrap()).into()
}

fn get(network: &mut Network, process: SocketAddr, path: &str) -> Value {
    let http = network.http_of(process);
    let (head, body) = ask(http, &format!("GET {path}"), "");
    assert!(head.starts_with("http/1.1 200"), "{head}");
    serde_json::from_str(&body).unwrap()
}

/// The state and incarnation of each member at a process.
fn members(network: &mut Network, process: SocketAddr) -> BTreeMap<String, (String, u64)> {
    let http = network.http_of(process);
    poll(|| ask(http, "GET /members", "").0.starts_with("http/1.1 200").then_some(()));
    let known = get(network, process, "/members");
    let entries = known["members"].as_array().unwrap().iter().map(|member| {
        let text = |key: &str| member[key].as_str().unwrap().to_owned();
        (text("address"), (text("status"), member["incarnation"].as_u64().unwrap()))
    });
    entries.collect()
}

/// The incarnations of these peers, once all of these processes have their records.
fn lives(
    network: &mut Network,
    processes: &[SocketAddr],
    peers: &[SocketAddr],
) -> BTreeMap<String, (String, u64)> {
    let agreed = poll(|| {
        let known = processes.iter().map(|process| members(network, *process));
        let known: Vec<_> = known.collect();
        let all_alive = known[0].values().all(|(status, _)| status == "alive");
        let agreed = known.iter().all(|members| *members == known[0]);
        (all_alive && agreed && known[0].len() == peers.len()).then(|| known[0].clone())
    });
    agreed.expect("all processes know these peers alone")
}

async fn report(line: &mut Line, victim: (SocketAddr, u64)) {
    let (peer, incarnation) = victim;
    let text = format!("Dead Node:{peer}");
    line.say(&Message::ToSeed(ToSeed::DeadNode { peer: peer.into(), incarnation, text }))
        .await
        .unwrap();
}

#[test]
fn false_death_reports_remove_no_member() {
    let (mut network, name, key, runtime) = prepare();
    network.start_three_seeds();
    let peers = network.start_peers(3, &["--gossip-count", "0"]);
    network.wait_for_members(&peers);
    let liars = runtime.block_on(async {
        let one = Stub::member(&name, &key, Behaviour::default()).await;
        [one, Stub::member(&name, &key, Behaviour::default()).await]
    });
    let all: Vec<_> =
        peers.iter().copied().chain(liars.iter().filter_map(|liar| liar.addr.socket())).collect();
    let processes: Vec<_> = network.seeds().into_iter().chain(peers.clone()).collect();
    let before = lives(&mut network, &processes, &all);
    runtime.block_on(async {
        for seed in name.seeds() {
            let mut one = liars[0].call(*seed).await.unwrap();
            let mut other = liars[1].call(*seed).await.unwrap();
            // First one malicious member alone, then both.
            for number in 0..2 * TRIES {
                let peer = peers[number % 3];
                let victim = (peer, before[&peer.to_string()].1);
                report(&mut one, victim).await;
                if number >= TRIES {
                    report(&mut other, victim).await;
                }
            }
            // The answer arrives after all earlier messages have been handled.
            one.list().await.unwrap();
            other.list().await.unwrap();
        }
    });
    let proposed = network.wait_for("all proposals are decided", |log| {
        let proposed = log.events("dead-node proposed").count();
        (proposed > 0 && log.events("dead-node rejected").count() >= proposed).then_some(proposed)
    });
    println!("{proposed} proposals were rejected");
    for event in ["dead-node committed", "dead node confirmed"] {
        assert_eq!(network.log.events(event).count(), 0, "{event}");
    }
    assert_eq!(lives(&mut network, &processes, &all), before, "and nobody had to be reborn");
}

#[test]
fn false_links_and_referrals_add_no_invented_member() {
    let (mut network, name, key, runtime) = prepare();
    network.start_three_seeds();
    let peers = network.start_peers(3, &["--gossip-count", "0"]);
    network.wait_for_members(&peers);
    // It refers other peers to invented members, and reports an incarnation that no other process
    // has.
    let mut behaviour = Behaviour::default();
    behaviour.answer = Box::new(|hello: &Hello, welcome: Welcome| match hello.purpose {
        Purpose::Link => Answer::Refused(Refusal {
            reason: Refused::Full,
            others: (0..16).map(|n| ghost(n).into()).collect(),
        }),
        Purpose::Probe => Answer::Welcome(welcome),
        _ => Answer::Welcome(Welcome { incarnation: u64::MAX / 2, ..welcome }),
    });
    let liar = runtime.block_on(Stub::member(&name, &key, behaviour));
    let all: Vec<_> = peers.iter().copied().chain(liar.addr.socket()).collect();
    let processes: Vec<_> = network.seeds().into_iter().chain(peers.clone()).collect();
    let before = lives(&mut network, &processes, &all);
    let neighbours = (0..64).map(ghost).chain(peers.clone()).cycle().take(1_024);
    let neighbours: Vec<Addr> = neighbours.map(Into::into).collect();
    let mut links = Vec::new();
    runtime.block_on(async {
        let mut lines = Vec::new();
        for seed in name.seeds() {
            lines.push(liar.call(*seed).await.unwrap());
        }
        for number in 1..=TRIES as u64 {
            for line in &mut lines {
                let neighbours = neighbours.clone();
                line.say(&Message::ToSeed(ToSeed::Links { number, neighbours })).await.unwrap();
            }
        }
        for line in &mut lines {
            line.list().await.unwrap();
        }
        // It claims links with all peers, and each of these links is open.
        for peer in &peers {
            links.push(liar.dial(*peer, Purpose::Link).await.unwrap());
        }
    });
    // A new peer finds neighbours among the existing ones.
    let newcomer = network.start_peer(&["--gossip-count", "0"]);
    network.wait_for_overlay(&[&peers[..], &[newcomer]].concat());
    for seed in network.seeds() {
        let topology = get(&mut network, seed, "/topology");
        let nodes = topology["nodes"].as_array().unwrap();
        assert_eq!(nodes.len(), 5, "{topology}");
        let liars = nodes.iter().find(|node| node["address"] == liar.addr.to_string()).unwrap();
        assert!(liars["degree"].as_u64().unwrap() <= 4, "{topology}");
        assert!(!topology.to_string().contains("10.9.9.9"), "{topology}");
    }
    for process in processes {
        let known = members(&mut network, process);
        assert!(known.keys().all(|peer| !peer.starts_with("10.9.9.9")), "{known:?}");
        for (peer, life) in &before {
            assert_eq!(known.get(peer), Some(life), "at {process}");
        }
    }
}

/// False records: invented members that are alive, and real peers that are dead.
fn lies(number: usize, victims: &BTreeMap<String, (String, u64)>) -> Vec<(Addr, Record)> {
    let record =
        |incarnation, status| Record::plain(incarnation, status, incarnation, vec![0, 1, 2]);
    let alive = (ghost(number).into(), record(1_700_000_000_000, Status::Alive));
    let buried = victims.iter().map(|(peer, (_, incarnation))| {
        // Each record is sent with the present incarnation, and with a higher one.
        let later = u64::try_from(number % 2).unwrap();
        (peer.parse().unwrap(), record(incarnation + later, Status::Dead))
    });
    [alive].into_iter().chain(buried).collect()
}

/// Grants every request and answers with false data.
async fn lie(mut line: Line, victims: BTreeMap<String, (String, u64)>, told: &AtomicUsize) {
    for number in 0.. {
        let Ok(message) = line.hear().await else { return };
        let records = lies(number, &victims);
        let answers = match message {
            Message::ToSeed(ToSeed::Register { request, .. }) => vec![
                ToPeer::Granted { request, votes: 3 },
                ToPeer::List { request, records: records.clone().into(), more: false },
            ],
            Message::ToSeed(ToSeed::Refresh { request, .. } | ToSeed::Since { request, .. }) => {
                vec![ToPeer::List { request, records: records.clone().into(), more: false }]
            }
            _ => continue,
        };
        let updates = (0..TRIES).map(|number| ToPeer::Update(lies(number, &victims).into()));
        let said: Vec<_> = answers.into_iter().chain(updates).map(Message::ToPeer).collect();
        if line.say_all(&said).await.is_err() {
            return;
        }
        told.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn a_lying_seed_cannot_make_peers_add_or_remove_members() {
    let (mut network, name, key, runtime) = prepare();
    let seeds = network.seeds();
    // Two seeds are a quorum. The third one has the key, and is the first process at its address.
    seeds[..2].iter().for_each(|seed| network.start_seed(*seed));
    let peers = network.start_peers(3, &["--gossip-count", "0"]);
    let honest = [&seeds[..2], &peers].concat();
    let before = lives(&mut network, &honest, &peers);
    let victims = before.clone();
    let told = Arc::new(AtomicUsize::new(0));
    let tells = told.clone();
    let liar = runtime.block_on(async {
        let behaviour = Behaviour::of(Role::Seed, move |hello: Hello, line| {
            let (victims, told) = (victims.clone(), tells.clone());
            async move {
                if hello.purpose == Purpose::Membership {
                    lie(line, victims, &told).await;
                }
            }
        });
        Stub::start_with(&name, seeds[2], Some(fresh_security(&name, &key)), behaviour).await
    });
    let all_told = || (told.load(Ordering::Relaxed) >= peers.len()).then_some(());
    poll(all_told).expect("all peers have heard the third seed");
    // This peer registers with the malicious seed first.
    let newcomer = network.start_peer(&["--gossip-count", "0"]);
    let all = [&peers[..], &[newcomer]].concat();
    poll(|| (told.load(Ordering::Relaxed) > all.len()).then_some(())).expect("so has it");
    let after = lives(&mut network, &[&honest[..], &[newcomer]].concat(), &all);
    for (peer, life) in before {
        assert_eq!(after.get(&peer), Some(&life));
    }
    for event in ["dead node confirmed", "dead-node proposed", "suspected"] {
        assert_eq!(network.log.events(event).count(), 0, "{event}");
    }
    drop(liar);
}

/// Answers PING over a link and does nothing else.
async fn idle(mut line: Line) {
    while let Ok(message) = line.hear().await {
        if let Message::Ping(number) = message {
            let _ = line.say(&Message::Pong(number)).await;
        }
    }
}

#[test]
fn sixty_idle_links_do_not_block_gossip() {
    let (mut network, name, key, runtime) = prepare();
    network.start_three_seeds();
    let options = ["--gossip-count", "30", "--gossip-interval", "100ms"];
    let peers = network.start_peers(4, &options);
    network.wait_for_members(&peers);
    network.wait_for_overlay(&peers);
    let target = peers[1];
    let idlers = runtime.block_on(async {
        let mut idlers = Vec::new();
        let mut linked = 0;
        for _ in 0..IDLE {
            let behaviour = Behaviour::of(Role::Peer, |_, line| idle(line));
            let stub = Stub::member(&name, &key, behaviour).await;
            if let Ok(line) = stub.dial(target, Purpose::Link).await {
                tokio::spawn(idle(line));
                linked += 1;
            }
            idlers.push(stub);
        }
        println!("{linked} of {IDLE} links were let in");
        idlers
    });
    network.wait_for_messages(&peers, 30 * peers.len());
    for peer in &peers {
        let wrong = network.log.about(*peer, "suspected").count();
        assert_eq!(wrong, 0, "{peer} is suspected");
    }
    drop(idlers);
}

#[test]
fn a_member_that_breaks_each_link_is_redialled_with_backoff() {
    let (mut network, name, key, runtime) = prepare();
    network.start_three_seeds();
    let peer = network.start_peer(&["--gossip-count", "0"]);
    network.wait_for_members(&[peer]);
    // It accepts links and closes them, and answers probes.
    let behaviour = Behaviour::of(Role::Peer, |_, line| async move { drop(line) });
    let breaker = runtime.block_on(Stub::member(&name, &key, behaviour));
    let times = network.wait_for("several links", |log| {
        let up = log.events("neighbour up").filter(|line| line.addr == peer);
        let times: Vec<_> = up.map(|line| line.time).collect();
        (times.len() >= 5).then_some(times)
    });
    for three in times.windows(3) {
        let took = between(three[0], three[2]);
        assert!(took > Duration::from_secs(2), "three links within {took:?}");
    }
    drop(breaker);
}
