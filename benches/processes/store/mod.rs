//! Measures the cost of the replicated store with real processes over HTTP.
//!
//! [`measure`] covers the latency of a write at its replica and at another one, writes a second,
//! bytes on the wire, repair, memory, and restart. Beside the latency stands that of `/health` of
//! the same process in the same run, which is the cost of HTTP alone. If allowed, everything runs
//! in its own network namespace, so that no other traffic is counted.

pub mod clients;
mod replicas;
pub mod writers;

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::client::{self, Client, value, wait_for_answer};
use harness::figures::{millis, show, show_head};
use harness::usage::{loopback_bytes, resident};
use harness::{Cluster, Servers, free_addresses};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::common::on_one_thread;

/// Keys of a full store.
const KEYS: usize = 100_000;
/// Number of connections over which a rate is measured.
const CONNECTIONS: usize = 16;
/// Duration of one measurement of a rate.
const LOAD_TIME: Duration = Duration::from_secs(2);

/// Moves this process into its own network namespace, so that its loopback device carries only the
/// measured traffic.
fn be_alone() -> bool {
    let alone = nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).is_ok();
    alone
        && Command::new("ip").args(["link", "set", "lo", "up"]).status().is_ok_and(|s| s.success())
}

pub fn measure() {
    if !be_alone() {
        println!("no network namespace of its own: bytes of others are counted as well");
    }
    let runtime = Runtime::new().unwrap();
    show_head();
    runtime.block_on(latency());
    runtime.block_on(rates());
    runtime.block_on(bytes());
    runtime.block_on(full_store());
}

pub fn measure_rates() {
    Runtime::new().unwrap().block_on(rates());
}

/// Makes one write after another on three replicas, and waits for each until another replica shows
/// it.
async fn latency() {
    let replicas = replicas::start(3, false).await;
    let mut clients = Vec::new();
    for addr in &replicas.peer_addresses() {
        clients.push(Client::connect(*addr).await);
    }
    let (mut writes, mut health, mut seen) = (Vec::new(), Vec::new(), Value::Null);
    for round in 0..3_000 {
        let start = Instant::now();
        clients[0].ask("GET", "/health", "").await;
        health.push(millis(start.elapsed()));
        let start = Instant::now();
        seen = clients[0].put(&format!("k{}", round % 100), &value(100), &seen).await;
        writes.push(millis(start.elapsed()));
    }
    show("GET /health, for comparison", "ms", health);
    show("sequential PUTs, 3 replicas, --ephemeral", "ms", writes);
    let (mut hopping, mut visible) = (Vec::new(), Vec::new());
    for round in 0..3_000 {
        let start = Instant::now();
        seen = clients[round % 3].put(&format!("h{}", round % 100), &value(100), &seen).await;
        hopping.push(millis(start.elapsed()));
    }
    show("the same, each at the next replica with its metadata", "ms", hopping);
    for round in 0..1_000 {
        let (path, key) = (format!("/kvs/new{round}"), format!("new{round}"));
        let start = Instant::now();
        clients[0].put(&key, &value(100), &Value::Null).await;
        while clients[1].ask("GET", &path, "").await.0 != 200 {}
        visible.push(millis(start.elapsed()));
    }
    show("PUT here until a GET shows it there", "ms", visible);
}

/// Runs this program as a client in a process of its own. Returns writes a second.
fn load(server: &str, addr: SocketAddr) -> f64 {
    let me = std::env::current_exe().unwrap();
    let args = ["store", "load", server, &addr.to_string()];
    let output = Command::new(me).args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
}

/// The child process of [`load`]. It prints writes a second.
pub fn be_client(server: &str, addr: SocketAddr) {
    let writing = client::load(server.to_owned().leak(), addr, CONNECTIONS, LOAD_TIME);
    println!("{}", on_one_thread(writing));
}

/// Runs a Redis that has a write on disk before it answers. None if it is not installed.
fn start_redis() -> Option<(Servers, SocketAddr)> {
    if Command::new("redis-server").arg("--version").output().is_err() {
        println!("Redis is not installed");
        return None;
    }
    let (addr, began) = (free_addresses(1)[0], Instant::now());
    let arguments =
        format!("--bind 127.0.0.1 --port {} --appendonly yes --appendfsync always", addr.port());
    let redis = Servers::start(env!("CARGO_TARGET_TMPDIR").as_ref(), "redis-server", [arguments]);
    while std::net::TcpStream::connect(addr).is_err() {
        assert!(began.elapsed() < Duration::from_secs(30), "Redis does not start");
        std::thread::sleep(Duration::from_millis(10));
    }
    Some((redis, addr))
}

/// Measures writes a second at one replica, in turns with Redis.
async fn rates() {
    let (durable, ephemeral) = (replicas::start(1, true).await, replicas::start(1, false).await);
    let redis = start_redis();
    let mut servers =
        vec![("durable", durable.peers[0].addr), ("--ephemeral", ephemeral.peers[0].addr)];
    servers.extend(redis.as_ref().map(|(_, addr)| ("Redis", *addr)));
    let round = || servers.iter().map(|(name, addr)| load(name, *addr)).collect::<Vec<_>>();
    // The first round is the warm-up.
    round();
    let rounds = [(); 5].map(|()| round());
    for (place, (name, _)) in servers.iter().enumerate() {
        let rates = rounds.iter().map(|rates| rates[place]).collect();
        show(&format!("PUTs a second, one replica, 16 clients, {name}"), "/s", rates);
        if place > 0 {
            let ratios = rounds.iter().map(|rates| rates[0] / rates[place]).collect();
            show(&format!("durable against {name}"), "times", ratios);
        }
    }
}

/// Measures the bytes that a write costs for each further replica, without those of HTTP.
async fn bytes() {
    const WRITES: usize = 2_000;
    /// The time in which new replicas find the shortest paths. Until then some writes are sent
    /// twice.
    const CALM: Duration = Duration::from_secs(4);
    let (mut one_writer, mut all_write) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let mut used = Vec::new();
        for (count, writers) in [(1, 1), (3, 1), (3, 3)] {
            let replicas = replicas::start(count, false).await;
            let mut clients = Vec::new();
            for addr in &replicas.peer_addresses()[..writers] {
                clients.push(Client::connect(*addr).await);
            }
            for (place, client) in clients.iter_mut().enumerate() {
                client.put(&format!("mine{place}"), "x", &Value::Null).await;
            }
            tokio::time::sleep(CALM).await;
            // The number of HTTP exchanges is the same each time, but metadata is longer when more
            // replicas have written.
            let http = |clients: &[Client]| clients.iter().map(|client| client.bytes).sum::<u64>();
            let before = loopback_bytes() - http(&clients);
            for round in 0..WRITES {
                let key = format!("k{}", round % 100);
                clients[round % writers].put(&key, &value(100), &Value::Null).await;
            }
            used.push((loopback_bytes() - http(&clients) - before) as f64);
        }
        let further = (WRITES * 2) as f64;
        one_writer.push((used[1] - used[0]) / further);
        all_write.push((used[2] - used[0]) / further);
    }
    show("bytes of one 100-byte write to each further replica", "B", one_writer);
    show("the same, all three replicas writing in turn", "B", all_write);
}

/// Measures memory, restart, and the repair of ten writes with a store of 100,000 keys.
async fn full_store() {
    let mut replicas = replicas::start(2, true).await;
    let memory = |replicas: &Cluster| replicas.pids().into_iter().map(resident).collect();
    client::fill(replicas.peers[0].addr, KEYS, 100).await;
    until_equal(&replicas).await;
    show("resident memory, 100,000 keys of 100 bytes", "MiB", memory(&replicas));
    let (mut restarts, mut loads, mut repairs) = (Vec::new(), Vec::new(), Vec::new());
    for both in [false, false, false, true] {
        replicas.peers[1].process.kill();
        let mut client = Client::connect(replicas.peers[0].addr).await;
        for round in 0..10 {
            client.put(&format!("key-{round}"), &value(100), &Value::Null).await;
        }
        drop(client);
        if both {
            // After a restart the recent writes are not in memory any more, so the replicas have to
            // compare.
            replicas.peers[0].restart();
            replicas::wait_until_ready(replicas.peers[0].addr, 1).await;
        }
        let (start, before) = (Instant::now(), loopback_bytes());
        replicas.peers[1].restart();
        wait_for_answer(replicas.peers[1].addr, "/kvs/key-99999").await;
        restarts.push(start.elapsed().as_secs_f64());
        until_equal(&replicas).await;
        let used = (loopback_bytes() - before) as f64 / 1e3;
        if both {
            loads.push(used)
        } else {
            repairs.push(used)
        };
    }
    show("restart with 100,000 keys until one is read", "s", restarts);
    show("10 writes apart: all bytes until equal, HTTP polls included", "kB", repairs);
    show("the same, after the other one was restarted, too", "kB", loads);
    show("resident memory after a restart", "MiB", memory(&replicas));
}

/// Waits until both replicas have the same version vector.
async fn until_equal(replicas: &Cluster) {
    let start = Instant::now();
    let mut clients = Vec::new();
    for addr in &replicas.peer_addresses() {
        clients.push(Client::connect(*addr).await);
    }
    loop {
        let mut seen = Vec::new();
        for client in &mut clients {
            // The metadata of any read is the replica's whole version vector. So one read of the
            // last key shows whether all writes have arrived.
            let (_, body) = client.ask("GET", "/kvs/key-9", "").await;
            let body: Value = serde_json::from_slice(&body).unwrap();
            seen.push(body["causal-metadata"].clone());
        }
        if seen[0] == seen[1] && !seen[0].is_null() {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "not equal: {seen:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
