//! Exports and imports at their edges, and the memory of long answers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{Node, Nodes, ask, get, raw, raw_with};
use crate::support::cpu::heavy_load;
use crate::support::wait::TIMEOUT;

fn import(peer: &Node, headers: &[&str], lines: &str) -> (u16, Value) {
    let headers = [&["Host: localhost"], headers].concat();
    let (status, _, body) = raw_with(peer, ("POST", "/kvs/import"), &headers, lines.as_bytes());
    (status, serde_json::from_str(&body).unwrap())
}

fn lines(keys: std::ops::Range<usize>) -> String {
    keys.map(|key| format!("{{\"key\":\"k{key}\",\"value\":{key}}}\n")).collect()
}

/// A figure of the process's memory in MiB: `VmRSS`, or `VmHWM` for the peak.
fn memory(node: &Node, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid)).unwrap();
    let line = status.lines().find(|line| line.starts_with(name)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >> 10
}

#[test]
fn import_metadata_covers_the_import_and_the_clients_context() {
    let network = Nodes::with_peers(2);
    let [peer, other] = network.peers.as_slice() else { panic!("two peers") };
    let before =
        ask(other, "PUT", "/kvs/before", &json!({"value": 1})).1["causal-metadata"].clone();
    let body = lines(0..1_200) + r#"{"key":"both","siblings":[1,2]}"#;
    let (status, answer) = import(peer, &[&format!("Causal-Metadata: {before}")], &body);
    assert_eq!((status, &answer["written"]), (200, &json!(1_201)), "{answer}");
    let seen = &answer["causal-metadata"];
    for key in ["k0", "k1199", "both", "before"] {
        let put = json!({"value": "next", "causal-metadata": seen});
        let (status, answer) = ask(other, "PUT", &format!("/kvs/{key}"), &put);
        assert_eq!((status, answer.get("siblings")), (200, None), "{key}");
    }
    assert_eq!(ask(other, "DELETE", "/kvs/k600", &json!({ "causal-metadata": seen })).0, 200);
    // The keys before an error are written, so its metadata covers them.
    let (status, answer) = import(peer, &[], &(lines(2_000..2_500) + "wrong"));
    let seen = json!({"causal-metadata": answer["causal-metadata"]});
    assert!(status == 400 && seen["causal-metadata"].is_object(), "{answer}");
    assert_eq!(ask(other, "DELETE", "/kvs/k2499", &seen).0, 200);
    assert_eq!(raw(peer, "POST", "/kvs/import?causal-metadata=%7B%7D", b"").0, 200);
}

#[test]
fn the_later_line_of_a_key_wins() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    for between in [0, 10, 600] {
        let body = format!(
            "{{\"key\":\"a\",\"value\":1}}\n{}{{\"key\":\"a\",\"value\":{between}}}",
            lines(0..between)
        );
        let (status, answer) = import(peer, &[], &body);
        assert_eq!((status, &answer["written"]), (200, &json!(between + 2)), "{answer}");
        let (_, found) = get(peer, "/kvs/a");
        assert_eq!((&found["value"], found.get("siblings")), (&json!(between), None));
    }
}

#[test]
fn an_import_takes_json_lines_from_fetch_and_ignores_no_condition() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    for condition in ["If-None-Match: *", "If-Match: \"a\""] {
        assert_eq!(import(peer, &[condition], &lines(0..50_000)).0, 501);
    }
    let headers = ["Host: localhost", "If-None-Match: \"a\""];
    assert_eq!(raw_with(peer, ("GET", "/kvs/export"), &headers, b"").0, 200);
    assert_eq!(get(peer, "/kvs/k0").0, 404);
    for (kind, status) in [("application/x-ndjson; charset=utf-8", 200), ("text/plain", 415)] {
        let headers = ["Sec-Fetch-Mode: cors", &format!("Content-Type: {kind}")];
        assert_eq!(import(peer, &headers, &lines(0..1)).0, status, "{kind}");
    }
}

#[test]
fn accept_chooses_between_the_export_and_the_key_of_that_name() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let is_export = |accept: &str| {
        let headers = ["Host: localhost", &format!("Accept: {accept}")];
        raw_with(peer, ("GET", "/kvs/export"), &headers, b"").1.contains("application/x-ndjson")
    };
    for has_key in [false, true] {
        for (accept, expected) in [
            ("application/x-ndjson; charset=utf-8", true),
            ("Application/X-NDJSON", true),
            ("application/x-ndjson, */*", true),
            ("application/x-ndjson, application/json", true),
            ("application/json;q=0.5, application/x-ndjson", true),
            ("application/json;q=0, */*", true),
            ("text/html\r\nAccept: application/x-ndjson", true),
            ("text/plain, application/json", false),
            ("application/json, text/plain, */*", false),
            ("application/x-ndjson;q=0.1, application/*", false),
            ("application/x-ndjson;q=0", false),
            ("text/plain;a=\"b,application/x-ndjson,\"", !has_key),
            ("*/*", !has_key),
        ] {
            assert_eq!(is_export(accept), expected, "{accept}, with the key: {has_key}");
        }
        ask(peer, "PUT", "/kvs/export", &json!({"value": 1}));
    }
}

#[test]
fn a_truncated_framed_export_is_refused() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    import(peer, &[], &lines(0..3));
    let (_, head, plain) = raw(peer, "GET", "/kvs/export", b"");
    assert!(plain == lines(0..3) && head.contains("export-keys: 3"), "{head}{plain}");
    let framed = raw(peer, "GET", "/kvs/export?framed=true", b"").2;
    assert_eq!(
        framed,
        format!("{{\"begin\":{{\"keys\":3}}}}\n{plain}{{\"end\":{{\"keys\":3}}}}\n")
    );
    assert_eq!(import(peer, &[], &framed.repeat(2)).1["written"], 6);
    for length in 1..framed.len() - 1 {
        assert_eq!(import(peer, &[], &framed[..length]).0, 400, "{}", &framed[..length]);
    }
    assert_eq!(import(peer, &[], &framed.replace(&lines(1..2), "")).0, 400);
}

#[test]
fn a_long_line_is_refused_before_it_is_parsed() {
    let _load = heavy_load();
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let before = memory(peer, "VmHWM");
    for item in ["0", "[0]", r#"{"":0}"#] {
        let list = format!("[{}0]", format!("{item},").repeat(5_500_000 / (item.len() + 1)));
        for line in [
            format!(r#"{{"key":"k","value":{list}}}"#),
            format!(r#"{{"key":"k","siblings":{list}}}"#),
            format!(r#"{{"key":"k","value":1,"ttl":{list}}}"#),
            list,
        ] {
            assert_eq!(import(peer, &[], &line).0, 400);
        }
    }
    let grown = memory(peer, "VmHWM") - before;
    assert!(grown < 60, "{grown} MiB");
}

#[test]
fn open_exports_and_watches_share_the_memory_of_the_store() {
    let _load = heavy_load();
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let value = "x".repeat(200);
    let line = |key| format!("{{\"key\":\"k{key}\",\"value\":\"{value}\"}}\n");
    assert_eq!(import(peer, &[], &(0..50_000).map(line).collect::<String>()).0, 200);
    let before = memory(peer, "VmRSS");
    let paths = ["/kvs/export", "/kvs?watch=true&initial=true", "/kvs?values=true", "/kvs/sync"];
    let open = |path: &&str| {
        let mut stream = TcpStream::connect(peer.http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut reader = BufReader::new(stream);
        assert!(reader.fill_buf().unwrap().starts_with(b"HTTP/1.1 200"), "{path}");
        ask(peer, "PUT", "/kvs/k7", &json!({"value": 1}));
        reader
    };
    let streams: Vec<_> = paths.iter().cycle().take(12).map(open).collect();
    let grown = memory(peer, "VmRSS").saturating_sub(before);
    assert!(grown < 24, "{} answers take {grown} MiB", streams.len());
}

#[test]
fn long_metadata_is_the_same_in_header_and_body_and_replaces_what_it_has_listed() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    for number in 0..200 {
        let write = json!({"value": 1, "causal-metadata": {}});
        assert_eq!(ask(peer, "PUT", &format!("/kvs/{}-{number}", number % 2), &write).0, 201);
    }
    let ask = |method, path: &str, seen: &str| {
        let header = format!("Causal-Metadata: {seen}");
        let (status, head, _) =
            super::raw_with(peer, (method, path), &["Host: localhost", &header], b"");
        let seen = head.lines().find_map(|line| line.strip_prefix("causal-metadata: "));
        (status, seen.expect("each answer has the header").to_owned())
    };
    let (_, list) = get(peer, "/kvs?values=true&prefix=0-");
    let (_, seen) = ask("GET", "/kvs?values=true&prefix=0-", "{}");
    assert_eq!(list["causal-metadata"].to_string(), seen);
    assert!(seen.len() <= 3_000 && seen.contains("^\":200"), "it requires all writes: {seen}");
    for (key, status) in [("0-2", 200), ("0-100", 200), ("0-198", 200), ("1-101", 409)] {
        assert_eq!(ask("DELETE", &format!("/kvs/{key}"), &seen).0, status, "{key}");
    }
    assert_eq!(ask("GET", "/kvs/1-1", &seen.replace("p1.", "p1.*")).0, 400);
}

#[test]
fn a_client_replaces_only_the_values_that_it_has_listed() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    import(peer, &[], &(lines(0..3_000) + r#"{"key":"unlisted","value":1}"#));
    let (_, list) = get(peer, "/kvs?values=true&prefix=k");
    assert_eq!(
        (list["keys"].as_array().unwrap().len(), &list["values"]["k2999"]),
        (3_000, &json!(2_999))
    );
    assert_eq!(get(peer, "/kvs?limit=1500&after=k0").1["keys"].as_array().unwrap().len(), 1_500);
    let seen = json!({"causal-metadata": list["causal-metadata"]});
    for (key, status) in [("k0", 200), ("k2999", 200), ("unlisted", 409)] {
        assert_eq!(ask(peer, "DELETE", &format!("/kvs/{key}"), &seen).0, status, "{key}");
    }
}
