//! The metadata that comes with a value replaces it, however many values an answer has.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};

use crate::harness::ask_json;
use crate::order::cluster::{Cluster, put, request};

/// Number of jobs, which is more than metadata can list.
const JOBS: usize = 1_500;

/// Starts a peer with jobs. Other keys between them keep the metadata from naming them as one run of writes.
fn peer_with_jobs() -> (Cluster, SocketAddr) {
    let mut cluster = Cluster::on_loopback();
    let peer = cluster.start_process_with(&[], &["--ephemeral"]);
    for key in (0..2 * JOBS).map(|key| format!("{}/{key}", ["jobs", "other"][key % 2])) {
        assert_eq!(
            ask_json(peer, &format!("PUT /kvs/{key}"), r#"{"value": 1, "causal-metadata": {}}"#).0,
            201
        );
    }
    (cluster, peer)
}

/// Deletes a key with the metadata of this answer or event. Returns the status.
fn delete(peer: SocketAddr, key: &str, shown: &Value) -> u16 {
    let metadata = json!({ "causal-metadata": shown["causal-metadata"] });
    ask_json(peer, &format!("DELETE /kvs/{key}"), &metadata.to_string()).0
}

#[test]
fn each_initial_event_has_the_metadata_of_its_key() {
    let (_cluster, peer) = peer_with_jobs();
    let mut stream = TcpStream::connect(peer).unwrap();
    write!(
        stream,
        "GET /kvs?watch=true&initial=true&prefix=jobs/ HTTP/1.0\r\nHost: localhost\r\n\r\n"
    )
    .unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    let events = lines.filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok());
    for event in events.take(JOBS).collect::<Vec<Value>>() {
        assert_eq!(delete(peer, event["key"].as_str().unwrap(), &event), 200, "{event}");
    }
}

#[test]
fn the_metadata_of_a_list_replaces_all_its_values_and_no_others() {
    let (_cluster, peer) = peer_with_jobs();
    let (_, list) = request(peer, "GET /kvs?prefix=jobs/&values=true", &Value::Null);
    let keys: Vec<&String> = list["values"].as_object().unwrap().keys().collect();
    assert_eq!(keys.len(), JOBS);
    put(peer, keys[0], "later");
    assert_eq!(delete(peer, keys[0], &list), 409);
    assert_eq!(delete(peer, "other/1", &list), 409);
    assert!(keys[1..].iter().all(|key| delete(peer, key, &list) == 200));
}
