//! Networks and keys just beyond a threshold behave as small ones do.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::replicas::{Replicas, ask, get, put};
use crate::support::cpu::heavy_load;
use crate::support::http;
use crate::support::wait::{TIMEOUT, until};

/// Starts replicas that all name the first one, as README does.
fn around_first(count: usize, options: &[&str]) -> Replicas {
    let mut replicas = Replicas::on_loopback(count);
    let (first, places) = (replicas.addrs[0], Vec::from_iter(0..count));
    places.iter().for_each(|place| replicas.start(*place, &[first], options));
    replicas.wait_for_view(&places);
    replicas
}

/// Gives a key this many siblings. The replicas take turns, and each write is followed by one that stays unread.
fn add_siblings(replicas: &[SocketAddr], key: &str, values: std::ops::Range<usize>) {
    for (value, at) in values.zip(replicas.iter().cycle()) {
        let writes = json!([{ "key": key, "value": value }, { "key": format!("other-{value}"), "value": 0 }]);
        let answer = ask(*at, "POST", "/kvs", &json!({ "writes": writes, "causal-metadata": {} }));
        assert_eq!(answer.as_ref().map(|(status, _)| *status), Some(200), "{answer:?}");
    }
}

fn wait_for_siblings(at: SocketAddr, key: &str, count: usize) -> Value {
    until(&format!("{count} siblings"), || {
        let (_, found) = get(at, &format!("/kvs/{key}"))?;
        (found["siblings"].as_array()?.len() == count).then_some(found)
    })
}

fn export(from: SocketAddr) -> String {
    get(from, "/kvs/export?framed=true").unwrap().1.as_str().unwrap().to_owned()
}

fn import(to: SocketAddr, lines: &str) -> (u16, Value) {
    let answer =
        http::send(to, "POST /kvs/import", &["Host: localhost"], lines.as_bytes(), TIMEOUT)
            .unwrap();
    (answer.status, serde_json::from_str(&answer.body).unwrap())
}

#[test]
fn peers_join_through_a_contact_that_has_no_link_free() {
    let _load = heavy_load();
    let replicas = around_first(16, &["--ephemeral", "--max-links", "6"]);
    put(replicas.addrs[15], "key", json!(1));
    until("the write", || get(replicas.addrs[0], "/kvs/key").filter(|(status, _)| *status == 200));
}

#[test]
fn a_script_that_begins_without_metadata_leaves_no_siblings_among_twenty_writers() {
    let _load = heavy_load();
    let replicas = around_first(20, &["--ephemeral"]);
    let keys = ["a", "b", "c", "gone"];
    for (round, at) in replicas.addrs.iter().enumerate() {
        put(*at, &format!("writer-{round}"), json!(round));
    }
    for (round, pair) in replicas.addrs.windows(2).enumerate().skip(14) {
        keys.iter().for_each(|key| drop(put(pair[0], key, json!(round))));
        until("the old values", || {
            get(pair[1], "/kvs/gone").filter(|(_, found)| found["value"] == round)
        });
        let mut seen = Value::Null;
        for key in keys {
            let (method, body) = match key {
                "gone" => ("DELETE", json!({ "causal-metadata": seen })),
                _ => ("PUT", json!({ "value": "new", "causal-metadata": seen })),
            };
            let (status, mut answer) = ask(pair[1], method, &format!("/kvs/{key}"), &body).unwrap();
            assert_eq!((status, answer.get("siblings")), (200, None), "{key} in round {round}");
            seen = answer["causal-metadata"].take();
        }
    }
}

#[test]
fn a_delete_removes_all_of_two_hundred_siblings_that_its_client_has_read() {
    let replicas = around_first(3, &["--ephemeral"]);
    add_siblings(&replicas.addrs, "key", 0..200);
    let found = wait_for_siblings(replicas.addrs[0], "key", 200);
    let seen = json!({ "causal-metadata": found["causal-metadata"] });
    let (status, answer) = ask(replicas.addrs[1], "DELETE", "/kvs/key", &seen).unwrap();
    assert_eq!((status, answer.get("siblings")), (200, None));
    for at in &replicas.addrs {
        until("the delete", || get(*at, "/kvs/key").filter(|(status, _)| *status == 404));
    }
}

#[test]
fn a_backup_restores_more_siblings_than_one_replica_accepts() {
    // Two networks that are joined later stand for clients that write at the same time.
    let mut replicas = Replicas::on_loopback(3);
    let [one, other, restored] = replicas.addrs[..] else { panic!("three replicas") };
    for (place, addr) in [one, other, restored].into_iter().enumerate() {
        replicas.start(place, &[addr], &["--ephemeral"]);
        replicas.wait_for_view(&[place]);
    }
    add_siblings(&[one], "key", 0..150);
    add_siblings(&[other], "key", 150..300);
    ask(one, "PUT", "/view", &json!({ "socket-address": other.to_string() }));
    wait_for_siblings(one, "key", 300);
    let lines =
        until("all keys", || Some(export(one)).filter(|lines| lines.lines().count() == 303));
    let (status, answer) = import(restored, &lines);
    assert_eq!((status, &answer["written"]), (200, &json!(301)), "{answer}");
    assert_eq!(export(restored), lines);
}

#[test]
fn an_import_keeps_each_deadline_and_goes_on_after_a_refused_line() {
    let replicas = around_first(1, &["--ephemeral"]);
    let peer = replicas.addrs[0];
    ask(peer, "PUT", "/kvs/token", &json!({ "value": 1, "ttl": "1s" }));
    let lines = export(peer);
    until("the token's end", || get(peer, "/kvs/token").filter(|(status, _)| *status == 404));
    let (status, answer) = import(peer, &lines);
    assert_eq!((status, &answer["written"]), (200, &json!(0)), "{answer}");
    assert_eq!(get(peer, "/kvs/token").unwrap().0, 404);

    let lines = [
        json!({ "key": "late", "value": 1, "ttl": "1h", "expires": "2020-01-01T00:00:00Z" }),
        json!({ "key": "k".repeat(1_025), "value": 1 }),
        json!({ "key": "of 0.1.2", "value": 1, "ttl": "1h" }),
        json!({ "key": "no value" }),
        json!({ "key": "last", "value": 1 }),
    ];
    let (status, answer) = import(peer, &lines.map(|line| line.to_string()).join("\n"));
    let refused: Vec<&Value> =
        answer["refused"].as_array().unwrap().iter().map(|it| &it["line"]).collect();
    assert_eq!(
        (status, &answer["written"], json!(refused)),
        (400, &json!(2), json!([2, 4])),
        "{answer}"
    );
    assert_eq!(get(peer, "/kvs").unwrap().1["keys"], json!(["last", "of 0.1.2"]));
}

#[test]
fn a_client_whose_metadata_has_forgotten_its_keys_gets_advice_that_works() {
    let replicas = around_first(1, &["--ephemeral"]);
    let peer = replicas.addrs[0];
    let batch = |keys: std::ops::Range<usize>, seen: &Value| {
        // The write of another client keeps this one's writes from forming a run.
        let mut answer = json!({ "causal-metadata": seen });
        for key in keys {
            ask(peer, "PUT", &format!("/kvs/other-{key}"), &json!({ "value": 1 }));
            let body = json!({ "value": 1, "causal-metadata": answer["causal-metadata"] });
            answer = ask(peer, "PUT", &format!("/kvs/own-{key}"), &body).unwrap().1;
        }
        answer
    };
    let first = batch(0..1_100, &json!({}));
    let again = batch(0..1, &first["causal-metadata"]);
    assert!(
        again["siblings"] == true && again["advice"].as_str().unwrap().contains("without"),
        "{again}"
    );
    put(peer, "own-0", json!(2));
    assert_eq!(get(peer, "/kvs/own-0").unwrap().1.get("siblings"), None);
}

#[test]
fn a_value_and_a_payload_of_the_greatest_size_fit_into_a_body() {
    let mut cluster = crate::order::cluster::Cluster::on_loopback();
    let peer = cluster.start_process_with(&[], &["--ephemeral"]);
    let status =
        |line, body: serde_json::Value| crate::harness::ask_json(peer, line, &body.to_string()).0;
    for (more, statuses) in [(0, [201, 202]), (1, [413, 413])] {
        let (value, payload) = ("x".repeat((1 << 20) - 2 + more), "x".repeat((1 << 20) + more));
        let written = status("PUT /kvs/k", json!({ "value": value }));
        assert_eq!([written, status("POST /gossip", json!({ "payload": payload }))], statuses);
    }
}
