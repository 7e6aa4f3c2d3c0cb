//! A job keeps its lock while each kind of client overloads its peer in turn.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::crowd::Manner::{Listens, Pauses, Repeats, Waits};
use super::crowd::{Crowd, Manner, document, request};
use crate::harness::{Piped, ask, ask_json, metric};
use crate::order::cluster::{Cluster, claim, put, release};
use crate::support::cpu::without_heavy_load;
use crate::support::depth::{from_env, quick_or_deep};
use crate::support::wait::until;

/// Bytes that the peer may take beyond the budget of its clients and the allocator's overhead: its code, the data of
/// this test with the kept changes and messages, and the queues to its disk and its neighbour.
const OWN_BYTES: usize = 160 << 20;

/// A kind of client: its name, its usual number, its manner, and its request.
type Kind = (&'static str, usize, Manner, Vec<u8>);

fn kinds(other: SocketAddr) -> Vec<Kind> {
    let get = |path: &str| request(&format!("GET {path}"), "");
    let write = json!({ "value": document(0) }).to_string();
    let batch: Vec<Value> = (0..1_000)
        .map(|key| json!({ "key": format!("batch/{key}"), "value": key, "ttl": "2s" }))
        .collect();
    let message = json!({ "payload": "x".repeat(100_000) }).to_string();
    vec![
        ("readers", 400, Repeats, get("/kvs/document")),
        ("watchers", 300, Listens, get("/kvs?watch=true&prefix=document")),
        ("watchers that pause", 100, Pauses, get("/kvs?watch=true&prefix=document")),
        ("idle watchers", 500, Listens, get("/kvs?watch=true&prefix=quiet")),
        ("scrapers that never read", 100, Waits, get("/metrics").repeat(100)),
        ("readers of the other peer", 100, Pauses, get(&format!("/view/{other}/kvs/document"))),
        (
            "clients with long headers",
            100,
            Repeats,
            get(&format!("/health?{}", "x".repeat(60_000))),
        ),
        ("writers", 100, Repeats, request("PUT /kvs/written", &write)),
        (
            "writers of batches",
            20,
            Repeats,
            request("POST /kvs", &json!({ "writes": batch }).to_string()),
        ),
        ("readers of the whole store", 100, Repeats, get("/kvs/sync")),
        ("exports that pause", 100, Pauses, get("/kvs/export")),
        (
            "waiters for copies",
            500,
            Waits,
            request("PUT /kvs/copied?copies=3&timeout=1m", r#"{"value":1}"#),
        ),
        ("publishers", 40, Repeats, request("POST /gossip", &message)),
        ("readers of messages", 100, Repeats, get("/gossip")),
        ("followers of messages that pause", 100, Pauses, get("/gossip?watch=true&old=true")),
    ]
}

/// The peak of a process's resident memory in bytes.
fn peak_memory(pid: u32) -> usize {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
}

/// Checks that probes are answered and a further name is granted. Returns the time that took.
fn check_urgent_requests(peer: SocketAddr) -> Duration {
    let began = Instant::now();
    assert_eq!(ask(peer, "GET /health", "").1, "OK");
    assert_eq!(ask_json(peer, "GET /ready", "").0, 200);
    release(peer, &claim(peer, ""));
    began.elapsed()
}

/// A quick run has the usual numbers of clients, and the deep suite ten times as many. `RUMORMILL_OVERLOAD`
/// sets the seconds for each kind.
#[test]
fn a_job_keeps_its_lock_while_clients_overload_its_peer() {
    let _alone = without_heavy_load();
    let seconds = from_env("RUMORMILL_OVERLOAD");
    let times = if seconds.is_some() { 10 } else { quick_or_deep(1, 10) };
    let time = seconds.map_or(Duration::from_millis(500), Duration::from_secs);
    let mut cluster = Cluster::on_loopback();
    let peers = cluster.start_processes(0..2);
    let (peer, documents) =
        (peers[0], [0, 1].map(|edition| json!({ "value": document(edition) }).to_string()));
    put(peer, "document", document(0));
    let script = "echo working; read -r line; echo \"$line\"";
    let mut job =
        Piped::console(&mut cluster.attach(peer, &["lock", "nightly", "--", "sh", "-c", script]));
    assert_eq!(job.hear(), "working");
    let budget = metric(peer, "client_memory_limit_bytes");
    for (name, usual, manner, request) in kinds(peers[1]) {
        let (crowd, began) = (Crowd::start(peer, usual * times, manner, request), Instant::now());
        let (mut changes, mut slowest) = (0, Duration::ZERO);
        while changes < 3 || began.elapsed() < time {
            // The changes arrive from the other peer, so the crowd cannot hold them up.
            assert_eq!(ask_json(peers[1], "PUT /kvs/document", &documents[changes % 2]).0, 200);
            slowest = slowest.max(check_urgent_requests(peer));
            changes += 1;
        }
        if !matches!(manner, Waits) {
            // Clients that repeat their request have to make progress also now. That is counted in bytes, because they
            // share the peer evenly: of 1,000 long lists of messages, the first may end only after a minute.
            let before = if matches!(manner, Repeats) { crowd.served_bytes() } else { 0 };
            until(&format!("{name} are served"), || (crowd.served_bytes() > before).then_some(()));
        }
        let peak = peak_memory(cluster.network.pid(peer));
        println!(
            "{} {name}: {} served with {} MiB, {} refused, {changes} changes; urgent requests within {slowest:.0?}; peak {} MiB",
            usual * times,
            crowd.served(),
            crowd.served_bytes() >> 20,
            crowd.refused(),
            peak >> 20
        );
        assert_eq!(crowd.wrong(), 0, "{name}");
        assert!(job.process.is_running(), "{name} have ended the job: {:?}", job.process.end());
        assert!(peak <= budget * 3 / 2 + OWN_BYTES, "{name}: {} MiB", peak >> 20);
        drop(crowd);
        // Requests that wait go on for some seconds after their clients, and overlap with the next kind.
        if !matches!(manner, Waits) {
            until("the budget is free again", || {
                (metric(peer, "client_memory_bytes") < budget / 2).then_some(())
            });
        }
    }
    until("the clients hold nothing", || {
        (metric(peer, "client_memory_bytes") < 1 << 20).then_some(())
    });
    assert_eq!(job.ask("done"), "done");
    assert_eq!(job.process.end().0, Some(0));
    cluster.network.log.read_more();
    for event in ["suspected", "dead-node committed", "link closed"] {
        assert_eq!(cluster.network.log.events(event).count(), 0, "{event}");
    }
}

/// With few descriptors the limits are small: 96 connections, 66 long requests and 72 requests of one address.
#[test]
fn locks_and_probes_have_room_when_all_other_requests_are_refused() {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_process_with(&["prlimit", "--nofile=128:128"], &[]);
    let waiters =
        Crowd::start(peer, 60, Waits, request("PUT /kvs/k?copies=2&timeout=1h", r#"{"value":1}"#));
    until("all writes are made", || (metric(peer, "store_writes_total") == 60).then_some(()));
    let watchers = Crowd::start(peer, 20, Pauses, request("GET /kvs?watch=true", ""));
    until("all watchers have an answer", || {
        (watchers.served() + watchers.refused() == 20).then_some(())
    });
    assert_eq!(watchers.served(), 6, "a write that waits is a long request too");
    let unfinished =
        b"PUT /kvs/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n".to_vec();
    let senders = Crowd::start(peer, 20, Waits, unfinished);
    until("a read is refused", || (ask_json(peer, "GET /kvs/k", "").0 == 503).then_some(()));
    assert!(metric(peer, "clients_refused_total{reason=\"requests\"}") > 14);
    check_urgent_requests(peer);
    assert_eq!(cluster.lock(peer, &[], "echo held").1, "held\n");
    drop((waiters, watchers, senders));
    // Only 6 watchers fit beside the waits for copies, so 20 at once show that those have ended.
    let admitted_watcher = || {
        let watcher = Crowd::start(peer, 1, Pauses, request("GET /kvs?watch=true", ""));
        until("it has an answer", || (watcher.served() + watcher.refused() == 1).then_some(()));
        (watcher.served() == 1).then_some(watcher)
    };
    let _watchers: Vec<Crowd> =
        (0..20).map(|_| until("the waits end with their clients", admitted_watcher)).collect();
}
