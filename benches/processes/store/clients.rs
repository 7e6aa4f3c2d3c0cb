//! Measures reads of one peer against nginx, and the cost of a long write. nginx and `wrk` have to be installed.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use harness::client::Client;
use harness::figures::show;
use harness::usage::processor_time;
use harness::{Running, free_addresses};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::replicas;

/// A list of small records with about this many bytes.
fn document(bytes: usize) -> String {
    let record = |id| json!({ "id": 100_000 + id, "name": format!("record {id:06}"), "ok": true });
    let count = bytes / (record(0).to_string().len() + 1);
    (0..count).map(record).collect::<Value>().to_string()
}

pub fn measure() {
    let runtime = Runtime::new().unwrap();
    runtime.block_on(reads());
    runtime.block_on(long_writes());
}

/// Requests a second over 32 connections.
fn wrk(addr: SocketAddr, path: &str) -> f64 {
    let args = ["-t1", "-c32", "-d2s", &format!("http://{addr}{path}")];
    let output = Command::new("wrk").args(args).output().expect("wrk is installed");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(!text.contains("Non-2xx") && !text.contains("Socket errors"), "{text}");
    text.lines()
        .find_map(|line| line.strip_prefix("Requests/sec:"))
        .unwrap()
        .trim()
        .parse()
        .unwrap()
}

async fn reads() {
    let replicas = replicas::start(1, true).await;
    let (peer, dir) = (replicas.peers[0].addr, tempfile::tempdir().unwrap());
    let nginx = free_addresses(1)[0];
    let root = dir.path().display();
    let config = format!(
        "daemon off; user root; worker_processes auto; pid {root}/pid; events {{}} \
         http {{ access_log off; sendfile on; keepalive_requests 1000000; server {{ listen {nginx}; root {root}; }} }}"
    );
    std::fs::write(dir.path().join("config"), config).unwrap();
    let mut command = Command::new("nginx");
    command.arg("-c").arg(dir.path().join("config")).stderr(Stdio::null());
    let mut server = Running::start(&mut command);
    for bytes in [100, 10_000, 900_000] {
        let (mut client, path) = (Client::connect(peer).await, format!("/kvs/{bytes}"));
        assert_eq!(
            client.ask("PUT", &path, &format!("{{\"value\":{}}}", document(bytes))).await.0,
            201
        );
        std::fs::write(dir.path().join(bytes.to_string()), client.ask("GET", &path, "").await.1)
            .unwrap();
        let rounds = [(); 5].map(|()| (wrk(peer, &path), wrk(nginx, &format!("/{bytes}"))));
        show(
            &format!("reads a second of {bytes} bytes"),
            "/s",
            rounds.map(|(ours, _)| ours).into(),
        );
        show(
            "against nginx with the same bytes",
            "times",
            rounds.map(|(ours, theirs)| ours / theirs).into(),
        );
    }
    server.terminate();
}

async fn long_writes() {
    const WRITES: usize = 20;
    let replicas = replicas::start(1, true).await;
    let (mut client, text) = (Client::connect(replicas.peers[0].addr).await, document(900_000));
    let (body, mut times, mut ratios) = (format!("{{\"value\":{text}}}"), Vec::new(), Vec::new());
    for _ in 0..5 {
        let before = processor_time(replicas.pids()[0]);
        for _ in 0..WRITES {
            assert!(matches!(client.ask("PUT", "/kvs/document", &body).await.0, 200 | 201));
        }
        let write = (processor_time(replicas.pids()[0]) - before) / WRITES as f64;
        let before = processor_time(std::process::id());
        for _ in 0..WRITES {
            std::hint::black_box(serde_json::from_str::<Value>(&text).unwrap());
        }
        let parse = (processor_time(std::process::id()) - before) / WRITES as f64;
        times.push(write * 1e3);
        ratios.push(write / parse);
    }
    show("processor time of a durable write of 900 kB", "ms", times);
    show("against parsing it once with serde_json", "times", ratios);
}
