//! The alerts of `contrib/prometheus`, against the metrics of real processes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;

use serde_json::{Value, json};

use crate::harness::{ask, ask_json, metric};
use crate::order::cluster::{Cluster, put};
use crate::support::require::require;
use crate::support::wait::until;

/// The value of each series, whose name has the label `instance`.
fn scrape(peers: &[SocketAddr]) -> BTreeMap<String, f64> {
    let mut all = BTreeMap::new();
    for peer in peers {
        for line in ask(*peer, "GET /metrics", "").1.lines().filter(|line| !line.starts_with('#')) {
            let (series, value) = line.split_once(' ').unwrap();
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            all.insert(format!("{name}{{instance=\"{peer}\",{labels}"), value.parse().unwrap());
        }
    }
    all
}

#[test]
fn no_alert_fires_while_a_healthy_network_turns_its_messages_over() {
    require!(Program("promtool"));
    let mut cluster = Cluster::on_loopback();
    let peers = cluster.start_processes(0..2);
    let (before, list) =
        (scrape(&peers), json!({ "payloads": vec!["x".repeat(4_000); 100] }).to_string());
    while metric(peers[0], "dropped_total{limit=\"messages\"}") < 1_000 {
        ask_json(peers[0], "POST /gossip", &list);
        put(peers[1], "key", 1);
    }
    let published = metric(peers[0], "gossip_published_total");
    until("all have arrived", || {
        (metric(peers[1], "gossip_received_total") == published).then_some(())
    });
    until("no lag", || (metric(peers[1], "lag_seconds") == 0).then_some(()));
    assert!(
        metric(peers[1], "disk_sync_seconds_count") > 0
            && metric(peers[1], "request_seconds_count") > 0
    );
    // The same load repeats in each minute. The speed of this machine's disk is no part of the test.
    let series = scrape(&peers)
        .into_iter()
        .filter(|(series, _)| !series.contains("disk_sync"))
        .map(|(series, value)| {
            let rise = if series.contains("_total{") { value - before[&series] } else { 0.0 };
            json!({ "series": series, "values": format!("{value}+{rise}x30") })
        });
    let test = json!({
        "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/contrib/prometheus/alerts.yml")],
        "tests": [{
            "interval": "1m",
            "input_series": series.collect::<Value>(),
            "promql_expr_test": [{ "expr": "ALERTS", "eval_time": "25m", "exp_samples": [] }],
        }],
    });
    let file = cluster.network.path("alerts.test.yml");
    std::fs::write(&file, test.to_string()).unwrap();
    let result = Command::new("promtool").args(["test", "rules"]).arg(file).output().unwrap();
    assert!(result.status.success(), "{result:?}");
}
