//! A counter under a lock, at rumormill and at etcd in turns. In each step an HTTP client takes the lock, reads the
//! counter, writes it and releases the lock. No client passes causal metadata along, and each write is on disk before its
//! answer.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::contention::{Lock, PeerProcess, TIME, ask};
use crate::seeds::Seeds;
use crate::{etcd, show};

/// Number of clients, as in the benchmark of contention. Each has its own peer, or one of etcd's three members.
const CLIENTS: usize = 8;
/// The ratio to etcd's steps a second that rumormill aims at.
const GOAL: f64 = 3.0;
/// Time in which a peer has to become ready.
const START_TIME: Duration = Duration::from_secs(30);
const KEY: &str = "counter";

/// Reads the counter. It is 0 while its key is absent.
async fn read(lock: &mut Lock) -> u32 {
    if lock.is_etcd() {
        let body = json!({ "key": BASE64_STANDARD.encode(KEY) }).to_string();
        let answer = ask(&mut lock.client, "POST", "/v3/kv/range", &body).await;
        let Some(value) = answer["kvs"][0]["value"].as_str() else { return 0 };
        return serde_json::from_slice(&BASE64_STANDARD.decode(value).unwrap()).unwrap();
    }
    match lock.client.ask("GET", &format!("/kvs/{KEY}"), "").await {
        (404, _) => 0,
        (200, body) => {
            let mut answer: Value = serde_json::from_slice(&body).unwrap();
            serde_json::from_value(answer["value"].take()).unwrap()
        }
        (status, body) => panic!("{status}: {}", String::from_utf8_lossy(&body)),
    }
}

async fn write(lock: &mut Lock, count: u32) {
    let (method, path, body) = if lock.is_etcd() {
        let [key, value] = [KEY, &count.to_string()].map(|text| BASE64_STANDARD.encode(text));
        ("POST", "/v3/kv/put".to_owned(), json!({ "key": key, "value": value }))
    } else {
        ("PUT", format!("/kvs/{KEY}"), json!({ "value": count }))
    };
    let (status, body) = lock.client.ask(method, &path, &body.to_string()).await;
    assert!(matches!(status, 200 | 201), "{status}: {}", String::from_utf8_lossy(&body));
}

/// The steps of one client.
#[derive(Default)]
struct Steps {
    all: u32,
    /// The steps that have ended in the measured time.
    measured: u32,
}

/// Counts until the end of the measured time, which begins at `start`.
async fn client(server: SocketAddr, is_etcd: bool, start: Instant) -> Steps {
    let (mut lock, mut steps) = (Lock::connect(server, is_etcd).await, Steps::default());
    while Instant::now() < start + TIME {
        let grant = lock.take().await;
        let count = read(&mut lock).await;
        write(&mut lock, count + 1).await;
        lock.release(&grant).await;
        steps.all += 1;
        steps.measured += u32::from((start..start + TIME).contains(&Instant::now()));
    }
    steps
}

/// Lets a client count at each server, and checks the final count. Returns the steps a second.
async fn count(servers: &[SocketAddr], is_etcd: bool) -> f64 {
    // The first second lets all clients connect and enter the line.
    let start = Instant::now() + Duration::from_secs(1);
    let clients: JoinSet<Steps> =
        servers.iter().map(|&server| client(server, is_etcd, start)).collect();
    let steps = clients.join_all().await;
    let mut lock = Lock::connect(servers[0], is_etcd).await;
    let grant = lock.take().await;
    let all: u32 = steps.iter().map(|steps| steps.all).sum();
    let system = if is_etcd { "etcd" } else { "rumormill" };
    assert_eq!(read(&mut lock).await, all, "the counter at {system}, and the number of steps");
    lock.release(&grant).await;
    f64::from(steps.iter().map(|steps| steps.measured).sum::<u32>()) / TIME.as_secs_f64()
}

/// Waits until a peer is ready. Before that, its store may refuse requests.
async fn wait_until_ready(peer: SocketAddr) {
    let (mut client, deadline) = (Client::connect(peer).await, Instant::now() + START_TIME);
    while client.ask("GET", "/ready", "").await.0 != 200 {
        assert!(Instant::now() < deadline, "the peer at {peer} does not become ready");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub fn figures(runtime: &Runtime, rounds: usize) {
    let (mut rates, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let seeds = Seeds::start(3);
        let peers: Vec<PeerProcess> = (0..CLIENTS).map(|_| PeerProcess::start(&seeds)).collect();
        let servers: Vec<SocketAddr> = peers.iter().map(|peer| peer.1).collect();
        servers.iter().for_each(|&peer| runtime.block_on(wait_until_ready(peer)));
        let rate = runtime.block_on(count(&servers, false));
        rates.push(rate);
        drop((peers, seeds));
        if let Some(cluster) = etcd::start() {
            let servers: Vec<_> = cluster.clients.iter().copied().cycle().take(CLIENTS).collect();
            let of_etcd = runtime.block_on(count(&servers, true));
            theirs.push(of_etcd);
            ratios.push(rate / of_etcd);
        }
    }
    show(&format!("counter under a lock: steps a second, {CLIENTS} clients"), "/s", rates);
    if ratios.is_empty() {
        return println!("{:<58}not installed", "the counter at etcd, 3 members");
    }
    show("the same at etcd, 3 members, JSON gateway", "/s", theirs);
    show(&format!("rumormill against etcd; the goal is {GOAL}"), "times", ratios);
}
