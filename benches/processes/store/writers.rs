//! The cost of the store in a fleet of real peers with a key, in which every member writes.
//!
//! `BENCH_PROGRAMS` names a folder with the `seed` and `peer` of another build, to measure those instead.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use harness::client::{Client, load, value, wait_for_answer};
use harness::figures::show;
use harness::{Cluster, Launch, this_build, usage};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::{CONNECTIONS, LOAD_TIME, be_alone};
use crate::common::metric;

/// Number of writes or messages in one measurement.
const ROUND: usize = 100;
/// The time between two members that take turns. Each write then has announcements of its own.
const TURN: Duration = Duration::from_millis(150);
/// Number of keys by which the size of a key is measured.
const KEYS: usize = 20_000;
/// Bytes of the TCP and IP headers of a request and its answer.
const HTTP_HEADERS: u64 = 3 * 52;

/// The client at one peer.
struct Member {
    addr: SocketAddr,
    client: Client,
    seen: Value,
}

struct Fleet {
    cluster: Cluster,
    /// They are in the order of the cluster's peers.
    members: Vec<Member>,
    next_port: u16,
    /// Bytes and processor time of all members in a second without work.
    idle: (f64, f64),
}

impl Fleet {
    async fn start(size: usize) -> Self {
        let launch = match std::env::var_os("BENCH_PROGRAMS") {
            Some(programs) => Launch::new(programs, env!("CARGO_TARGET_TMPDIR")),
            None => this_build!(),
        };
        let cluster = Cluster::of_seeds(&launch.with_key());
        let mut fleet = Self { cluster, members: Vec::new(), next_port: 6000, idle: (0.0, 0.0) };
        for _ in 0..size {
            fleet.add().await;
        }
        fleet
    }

    /// The ports are fixed, because the benchmark has a network namespace of its own.
    async fn add(&mut self) {
        self.next_port += 1;
        let addr = SocketAddr::from(([127, 0, 0, 1], self.next_port));
        self.cluster.add_http_peer(addr, &[]);
        wait_for_answer(addr, "/ready").await;
        let mut client = Client::connect(addr).await;
        // A connection without any request is closed soon.
        client.ask("GET", "/health", "").await;
        self.members.push(Member { addr, client, seen: Value::Null });
    }

    /// Replaces each member once. The new one writes its key.
    async fn replace_all(&mut self) {
        for _ in 0..self.members.len() {
            self.add().await;
            self.members
                .last_mut()
                .unwrap()
                .act(Act::Write { has_metadata: true, has_ttl: false })
                .await;
            self.members.remove(0);
            self.cluster.peers.remove(0).process.terminate();
        }
    }

    /// The bytes on the wire without those of HTTP, and the processor time of the members.
    fn used(&self) -> (f64, f64) {
        let http: u64 = self.members.iter().map(|member| member.client.bytes).sum();
        (
            (usage::loopback_bytes() - http) as f64,
            self.cluster.peers.iter().map(|peer| usage::processor_time(peer.process.pid())).sum(),
        )
    }

    /// A connection is closed a minute after its last request, and sooner if it has had none.
    async fn reconnect(&mut self) {
        for member in &mut self.members {
            member.client = Client::connect(member.addr).await;
            member.client.ask("GET", "/health", "").await;
        }
    }

    async fn measure_idle(&mut self) {
        sleep(Duration::from_secs(15)).await;
        let before = self.used();
        sleep(Duration::from_secs(20)).await;
        let after = self.used();
        self.idle = ((after.0 - before.0) / 20.0, (after.1 - before.1) / 20.0);
    }

    /// The bytes and the processor time of one act for each receiver.
    async fn cost(&mut self, act: Act, in_turns: bool) -> (f64, f64) {
        self.reconnect().await;
        let (start, before, size) = (Instant::now(), self.used(), self.members.len());
        for round in 0..ROUND.div_ceil(size) {
            if in_turns {
                for member in &mut self.members {
                    member.act(act).await;
                    sleep(TURN).await;
                }
            } else {
                let acts = self.members.drain(..).map(|mut member| async move {
                    member.act(act).await;
                    member
                });
                for task in acts.map(tokio::spawn).collect::<Vec<_>>() {
                    self.members.push(task.await.unwrap());
                }
                sleep(TURN * u32::from(round > 0)).await;
            }
        }
        sleep(Duration::from_secs(3)).await;
        let (after, time) = (self.used(), start.elapsed().as_secs_f64());
        let deliveries = (ROUND.div_ceil(size) * size * (size - 1)) as f64;
        (
            (after.0 - before.0 - self.idle.0 * time) / deliveries,
            (after.1 - before.1 - self.idle.1 * time) / deliveries,
        )
    }

    /// Bytes of the youngest member's store: as it counts them, in memory, and on disk.
    async fn sizes(&self) -> [f64; 3] {
        let member = self.cluster.peers.last().unwrap();
        let counted = metric(member.addr, "rumormill_store_bytes").await;
        let database = self.cluster.data("peer", member.addr).join("store.redb");
        let (memory, disk) =
            (usage::resident(member.process.pid()), database.metadata().unwrap().blocks());
        [counted, memory * f64::from(1 << 20), disk as f64 * 512.0]
    }

    /// The growth of [`sizes`](Self::sizes) for each key, while all members add keys.
    async fn size_of_key(&mut self) -> [f64; 3] {
        let (before, each) = (self.sizes().await, KEYS / self.members.len());
        for member in &self.members {
            let write =
                |key| json!({"key": format!("{}/{key}", member.addr.port()), "value": value(100)});
            let mut client = Client::connect(member.addr).await;
            for keys in (0..each).collect::<Vec<_>>().chunks(200) {
                let writes = json!({"writes": keys.iter().map(write).collect::<Vec<_>>()});
                assert_eq!(client.ask("POST", "/kvs", &writes.to_string()).await.0, 200);
                sleep(Duration::from_millis(4 * self.members.len() as u64)).await;
            }
        }
        sleep(Duration::from_secs(15)).await;
        let after = self.sizes().await;
        [0, 1, 2].map(|place| (after[place] - before[place]) / KEYS as f64)
    }

    async fn report(&mut self, age: &str) {
        let (size, plain) =
            (self.members.len(), Act::Write { has_metadata: false, has_ttl: false });
        self.cost(plain, false).await;
        self.measure_idle().await;
        println!(
            "{size} writers, {age}: an idle peer sends {:.0} B a second",
            self.idle.0 / size as f64
        );
        for (in_turns, pace) in [(true, "in turns"), (false, "at once")] {
            let message = self.cost(Act::Publish, in_turns).await;
            println!(
                "  {pace}: a message has {:.0} B and {:.0} µs for each receiver",
                message.0,
                message.1 * 1e6
            );
            for (has_metadata, has_ttl) in [(false, false), (true, false), (true, true)] {
                let (bytes, time) = self.cost(Act::Write { has_metadata, has_ttl }, in_turns).await;
                let ratios = format!(
                    "{:.2} of a message; processor time {:.2}",
                    bytes / message.0,
                    time / message.1
                );
                println!(
                    "    a write, metadata {has_metadata}, ttl {has_ttl}: {bytes:.0} B, {ratios}"
                );
            }
        }
        let path = format!("/kvs/member/{}", self.members[size / 2].addr.port());
        let mut client = Client::connect(self.members[0].addr).await;
        let (status, body) = client.ask("GET", &path, "").await;
        println!(
            "  the answer to a read: status {status}, {} B in its body, {} B with the request",
            body.len(),
            client.bytes
        );
    }
}

#[derive(Clone, Copy)]
enum Act {
    Publish,
    Write { has_metadata: bool, has_ttl: bool },
}

impl Member {
    async fn act(&mut self, act: Act) {
        self.client.bytes += HTTP_HEADERS;
        let Act::Write { has_metadata, has_ttl } = act else {
            let message = json!({"payload": value(100)}).to_string();
            return assert_eq!(self.client.ask("POST", "/gossip", &message).await.0, 202);
        };
        let mut write =
            json!({"value": value(100), "causal-metadata": has_metadata.then_some(&self.seen)});
        if has_ttl {
            write["ttl"] = "1h".into();
        }
        let (status, body) = self
            .client
            .ask("PUT", &format!("/kvs/member/{}", self.addr.port()), &write.to_string())
            .await;
        assert!(matches!(status, 200 | 201), "{status}: {}", String::from_utf8_lossy(&body));
        self.seen = serde_json::from_slice::<Value>(&body).unwrap()["causal-metadata"].take();
    }
}

/// A runtime in a network namespace of its own, in which a [`Fleet`] can use fixed ports.
fn isolated_runtime() -> Runtime {
    assert!(be_alone(), "this needs a network namespace, so run it as root");
    Runtime::new().unwrap()
}

pub fn measure(sizes: &[usize]) {
    let runtime = isolated_runtime();
    for size in sizes {
        runtime.block_on(measure_fleet(*size));
    }
}

pub fn measure_publishing() {
    isolated_runtime().block_on(publish());
}

async fn measure_fleet(size: usize) {
    let mut fleet = Fleet::start(size).await;
    fleet.report("young").await;
    for _ in 0..3 {
        fleet.replace_all().await;
    }
    fleet.report("replaced three times").await;
    let [counted, memory, disk] = fleet.size_of_key().await;
    println!("  a key: {counted:.0} B counted, {memory:.0} B in memory, {disk:.0} B on disk");
}

/// Publishes at the newest of six members over 16 connections, and checks that the others receive all messages.
async fn publish() {
    let fleet = Fleet::start(6).await;
    sleep(Duration::from_secs(1)).await;
    let mut rates = Vec::new();
    for _ in 0..5 {
        rates.push(load("gossip", fleet.members[5].addr, CONNECTIONS, LOAD_TIME).await);
    }
    show("messages a second over HTTP, one publisher and five peers", "/s", rates);
    sleep(Duration::from_secs(2)).await;
    for member in &fleet.members[..5] {
        let received = metric(member.addr, "rumormill_gossip_received_total").await;
        let missed = metric(member.addr, "rumormill_gossip_missed_total").await;
        println!("{}: {received} received, {missed} missed", member.addr);
    }
}
