//! Streams and long answers whose clients pause, vanish, or follow a quiet prefix.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};

use super::crowd::{Crowd, Manner, request};
use crate::harness::{Piped, ask_json, metric};
use crate::order::cluster::{Cluster, claim, put};
use crate::support::cpu::heavy_load;
use crate::support::wait::{TIMEOUT, until};

/// Sends a GET with further headers, and waits for the beginning of its answer.
fn open(peer: SocketAddr, path: &str, headers: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(peer).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n")
        .unwrap();
    let mut stream = BufReader::new(stream);
    assert!(stream.fill_buf().unwrap().starts_with(b"HTTP/1.1 200"));
    stream
}

fn lines(stream: BufReader<TcpStream>) -> impl Iterator<Item = String> {
    stream.lines().map(Result::unwrap)
}

#[test]
fn a_quiet_watch_resumes_without_a_gap_after_many_changes_of_other_keys() {
    let mut cluster = Cluster::on_loopback();
    let (peer, watch) = (cluster.start_processes(0..1)[0], "/kvs?watch=true&prefix=quiet");
    let id_of = |line: String| line.strip_prefix("id: ").map(|id| id.parse::<u64>().unwrap());
    let mut ids = lines(open(peer, watch, "")).filter_map(id_of);
    let first = ids.next().unwrap();
    let writes: Vec<Value> =
        (0..1_000).map(|key| json!({ "key": format!("busy/{key}"), "value": 1 })).collect();
    for _ in 0..20 {
        assert_eq!(ask_json(peer, "POST /kvs", &json!({ "writes": writes }).to_string()).0, 200);
    }
    // The last few changes are covered by a keep-alive.
    put(peer, "busy/last", 1);
    let last = ids.find(|id| *id == first + 20_001).unwrap();
    drop(ids);
    put(peer, "quiet", "news");
    let resumed = open(peer, watch, &format!("Last-Event-ID: {last}\r\n"));
    let data = lines(resumed).find(|line| line.starts_with("data: ")).unwrap();
    assert!(data.contains("news"), "{data}");
}

#[test]
fn a_client_that_does_not_read_gives_way_when_its_answer_keeps_too_many_replaced_values() {
    let _load = heavy_load();
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_process_with(&[], &["--ephemeral"]);
    let (budget, value) = (
        metric(peer, "client_memory_limit_bytes"),
        json!({ "value": "x".repeat(1 << 19) }).to_string(),
    );
    let write_all = |method: &str, body: &str| {
        for key in 0..(budget >> 19) {
            assert!(matches!(ask_json(peer, &format!("{method} /kvs/{key}"), body).0, 200 | 201));
        }
    };
    write_all("PUT", &value);
    let mut export = open(peer, "/kvs/export", "");
    let readers = Crowd::start(peer, 100, Manner::Pauses, request("GET /kvs/0", ""));
    until("all readers are served", || (readers.served() == 100).then_some(()));
    let used = metric(peer, "client_memory_bytes");
    // Each paused reader has its connection, and what the system holds for it.
    assert!(used < (8 << 20) + 100 * (96 << 10), "{used} bytes, although all share one value");
    write_all("DELETE", "");
    until("the export is ended", || {
        (metric(peer, "clients_refused_total{reason=\"stalled\"}") > 0).then_some(())
    });
    until("its values are freed", || (metric(peer, "client_memory_bytes") < 8 << 20).then_some(()));
    let mut rest = Vec::new();
    let _ = export.read_to_end(&mut rest);
    assert!(!rest.ends_with(b"\r\n0\r\n\r\n"), "its client can tell that it is cut off");
}

/// Linux would retransmit the renewals for many minutes.
#[test]
fn a_name_becomes_free_when_the_machine_of_its_lock_vanishes() {
    Cluster::on_hosts(2, |mut cluster| {
        let peer = cluster.start_processes(0..1)[0];
        let words = [
            "--attach",
            &peer.to_string(),
            "lock",
            "job",
            "--lease",
            "2s",
            "--",
            "sh",
            "-c",
            "echo working; exec cat",
        ];
        let mut lock =
            cluster.network.sandbox.command_on(Some(1), crate::support::process::PEER, &words);
        let mut job = Piped::console(&mut lock);
        assert_eq!(job.hear(), "working");
        cluster.cut(1, 0..1, true);
        assert_eq!(claim(peer, "")["last_holder"], "lost");
        assert_ne!(job.process.end().0, Some(0));
    });
}
