//! Measures the processor time of a delivery while one peer publishes lists of payloads as fast as they are accepted.
//!
//! The four receivers share one core, so they lag and their lists of messages differ. The first figure is from before those
//! lists are full. The last one is that of a record of 128 bytes, if 62 of them share a payload.

use std::process::Command;
use std::time::{Duration, Instant};

use harness::client::Client;
use harness::figures::median;
use harness::load::PAYLOADS;
use harness::usage::processor_time;
use harness::{Cluster, Launch};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::common::metric;

const RECEIVERS: usize = 4;
/// The publisher of each round: the oldest peer, the newest, and one in the middle.
const PUBLISHERS: [usize; 3] = [0, RECEIVERS, RECEIVERS / 2];
const RECORD: usize = 128;
/// Number of records in a payload that is still pushed, and not offered.
const RECORDS: usize = 62;
/// Number of messages that fit into a list.
const FITTING: u64 = 16_000;
/// Time for which the lists stay full. It covers several rounds of anti-entropy.
const FULL_TIME: Duration = Duration::from_secs(40);
const RECORDS_TIME: Duration = Duration::from_secs(10);
/// Time without a delivery after which no more are expected.
const SILENCE: Duration = Duration::from_secs(5);

/// The sum of a metric over the receivers.
async fn total(cluster: &Cluster, name: &str) -> u64 {
    let mut sum = 0;
    for peer in &cluster.peers[1..] {
        sum += metric(peer.addr, name).await as u64;
    }
    sum
}

/// Publishes lists until `is_done` with the number of accepted messages, and waits for the deliveries. Returns the
/// microseconds of all peers for each delivery, and the number of messages that have not arrived.
async fn publish(
    cluster: &Cluster,
    (count, bytes): (usize, usize),
    is_done: impl Fn(u64) -> bool,
) -> (f64, u64) {
    let used = || cluster.peers.iter().map(|peer| processor_time(peer.process.pid())).sum::<f64>();
    let received = async || total(cluster, "rumormill_gossip_received_total").await;
    let mut client = Client::connect(cluster.peers[0].addr).await;
    let body = json!({ "payloads": vec!["p".repeat(bytes); count] }).to_string();
    let (received_before, used_before, mut accepted) = (received().await, used(), 0);
    while !is_done(accepted) {
        let (status, answer) = client.ask("POST", "/gossip", &body).await;
        let answer: Value = serde_json::from_slice(&answer).unwrap();
        accepted += answer["accepted"].as_u64().unwrap_or(0);
        if status != 202 {
            sleep(Duration::from_millis(10)).await;
        }
    }
    let (expected, mut delivered, mut progress) = (accepted * RECEIVERS as u64, 0, Instant::now());
    while delivered < expected && progress.elapsed() < SILENCE {
        sleep(Duration::from_millis(100)).await;
        let now = received().await - received_before;
        if now > delivered {
            (delivered, progress) = (now, Instant::now());
        }
    }
    ((used() - used_before) * 1e6 / delivered as f64, expected - delivered)
}

/// Lets all threads of a process run on one core only.
fn pin(pid: u32, core: usize) {
    let (core, pid) = (core.to_string(), pid.to_string());
    let output = Command::new("taskset").args(["-a", "-p", "-c", &core, &pid]).output();
    assert!(output.unwrap().status.success(), "this needs two cores");
}

async fn round(build: &Launch, publisher: usize) -> [f64; 7] {
    let launch = Launch { options: &["--log-level", "warn"], ..build.clone() }.with_key();
    let mut cluster = Cluster::start(&launch, 1 + RECEIVERS).await;
    cluster.peers.swap(0, publisher);
    for (place, peer) in cluster.peers.iter().enumerate() {
        pin(peer.process.pid(), usize::from(place > 0));
    }
    let messages = (PAYLOADS, RECORD);
    let (before, _) = publish(&cluster, messages, |accepted| accepted >= FITTING).await;
    let end = Instant::now() + FULL_TIME;
    let (full, lost) = publish(&cluster, messages, |_| Instant::now() > end).await;
    let incomplete =
        total(&cluster, r#"rumormill_deliveries_incomplete_total{kind="message"}"#).await;
    let end = Instant::now() + RECORDS_TIME;
    let (packed, _) = publish(&cluster, (100, RECORDS * RECORD), |_| Instant::now() > end).await;
    let record = packed / RECORDS as f64;
    [before, full, full / before, lost as f64, incomplete as f64, record, record / full]
}

pub async fn measure(builds: &[Launch]) {
    let mut rounds = vec![Vec::new(); builds.len()];
    for publisher in PUBLISHERS {
        for (build, figures) in builds.iter().zip(&mut rounds) {
            figures.push(round(build, publisher).await);
        }
    }
    let names = [
        "µs a delivery, lists not full",
        "µs a delivery, lists full",
        "the ratio; its goal is 1.7",
        "deliveries that were missed",
        "deliveries that were incomplete",
        "µs a record, 62 in a payload",
        "the ratio to a message",
    ];
    for (build, figures) in builds.iter().zip(&rounds) {
        println!("{}", build.programs.display());
        for (place, name) in names.iter().enumerate() {
            let each: Vec<f64> = figures.iter().map(|round| round[place]).collect();
            println!("  {name:<32}{:>10.2}  {each:.2?}", median(each.iter().copied()));
        }
    }
}
