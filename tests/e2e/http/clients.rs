//! Requests of clients of all kinds: `nc`, load balancers, proxies, programs on Windows, pages of browsers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};

use serde_json::{Value, json};

use super::{Node, Nodes, answered, ask, get, raw, raw_with, told, until};
use crate::support::wait::TIMEOUT;

/// The answer to a client that closes its sending side after its request.
fn half_closed(node: &Node, request: &str) -> String {
    let mut stream = TcpStream::connect(node.http).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer);
    answer
}

#[test]
fn a_client_that_closes_its_sending_side_gets_its_answer() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let unanswered = (0..100).filter(|number| {
        let body = json!({ "value": number }).to_string();
        let length = body.len();
        let head = format!("PUT /kvs/k{number} HTTP/1.1\r\nHost: localhost");
        let request = format!("{head}\r\nContent-Length: {length}\r\n\r\n{body}");
        !half_closed(peer, &request).starts_with("HTTP/1.1 201 ")
    });
    assert_eq!(unanswered.count(), 0);
    let (_, whole) = get(peer, "/kvs/sync");
    assert_eq!(whole["store"].as_object().unwrap().len(), 100);
}

/// The metadata in the header of an answer.
fn header(head: &str) -> String {
    let line = head.lines().find_map(|line| line.strip_prefix("causal-metadata: "));
    line.unwrap_or_else(|| panic!("{head}")).to_owned()
}

#[test]
fn causal_metadata_is_accepted_in_a_header_or_the_query() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    raw(peer, "PUT", "/kvs/theme", br#"{"value": "dark"}"#);
    let encoded = |seen: &str| seen.bytes().map(|byte| format!("%{byte:02X}")).collect::<String>();
    for (round, by_header) in [true, false].into_iter().enumerate() {
        let cart = format!("/kvs/cart{round}");
        let mut seen = "{}".to_owned();
        let mut page = |method: &str, path: &str, body: &str| {
            let brought = format!("Causal-Metadata: {seen}");
            let (status, head, body) = match by_header {
                true => {
                    raw_with(peer, (method, path), &["Host: localhost", &brought], body.as_bytes())
                }
                false => {
                    let path = format!("{path}?causal-metadata={}", encoded(&seen));
                    raw(peer, method, &path, body.as_bytes())
                }
            };
            let body: Value = serde_json::from_str(&body).unwrap_or_default();
            seen = header(&head);
            if let Some(field) = body.get("causal-metadata") {
                assert_eq!(serde_json::from_str::<Value>(&seen).unwrap(), *field);
            }
            (status, body)
        };
        assert_eq!(page("PUT", &cart, r#"{"value": 1}"#).0, 201);
        for path in ["/kvs/theme", "/kvs", "/kvs/nothing", "/kvs/sync"] {
            let expected = if path == "/kvs/nothing" { 404 } else { 200 };
            assert_eq!(page("GET", path, "").0, expected, "{path}");
        }
        let (status, body) = page("PUT", &cart, r#"{"value": 2}"#);
        assert_eq!((status, body.get("siblings")), (200, None), "{body}");
        assert_eq!(get(peer, &cart).1.get("siblings"), None);
        assert_eq!(page("POST", "/kvs", r#"{"writes": [{"key": "x", "value": 1}]}"#).0, 200);
        assert_eq!(page("DELETE", &cart, "").0, 200);
    }
    // An answer without a body also has the metadata header.
    let (_, head, _) = raw(peer, "GET", "/kvs/theme", b"");
    let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    let condition = format!("If-None-Match: {tag}");
    let unchanged = raw_with(peer, ("GET", "/kvs/theme"), &["Host: localhost", &condition], b"");
    assert_eq!((unchanged.0, header(&unchanged.1)), (304, header(&head)));
}

#[test]
fn metadata_that_is_given_twice_has_to_be_the_same() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let (_, head, _) = raw(peer, "PUT", "/kvs/k", br#"{"value": 1}"#);
    let seen = header(&head);
    let ask = |headers: &[&str], path: &str, body: String| {
        let headers = [&["Host: localhost"], headers].concat();
        let (status, _, body) = raw_with(peer, ("GET", path), &headers, body.as_bytes());
        (status, serde_json::from_str::<Value>(&body).unwrap())
    };
    let brought = format!("Causal-Metadata: {seen}");
    let body = |seen: &str| format!("{{\"causal-metadata\": {seen}}}");
    for (headers, path, body) in [
        (vec![brought.as_str()], "/kvs/k", body(&seen)),
        (vec![brought.as_str(), brought.as_str()], "/kvs/k", body("null")),
        (vec!["Causal-Metadata:"], "/kvs/k?causal-metadata=", body(&seen)),
        (vec!["Causal-Metadata: null"], "/kvs/k?causal-metadata=null", String::new()),
    ] {
        let (status, answer) = ask(&headers, path, body);
        assert_eq!(status, 200, "{headers:?} {path}: {answer}");
    }
    for (headers, path, body) in [
        (vec![brought.as_str()], "/kvs/k", body("{}")),
        (vec![brought.as_str()], "/kvs/k?causal-metadata={}", String::new()),
        (vec![brought.as_str(), "Causal-Metadata: {}"], "/kvs/k", String::new()),
        (vec!["Causal-Metadata: {"], "/kvs/k", String::new()),
        (vec!["Causal-Metadata: 7"], "/kvs/k", String::new()),
    ] {
        let (status, answer) = ask(&headers, path, body);
        let says = answer["error"].as_str().is_some_and(|what| what.contains("causal-metadata"));
        assert!(status == 400 && says, "{headers:?} {path}: {status} {answer}");
    }
    // A stream begins when the replica has all that its client has seen.
    let future = r#"/kvs?watch=true&causal-metadata={"127.0.0.1:1@5":1}"#.replace('"', "%22");
    assert_eq!(ask(&[], &future, String::new()).0, 503);
}

#[test]
fn a_request_needs_exactly_one_host_header() {
    let network = Nodes::with_peers(1);
    for node in [&network.seed, &network.peers[0]] {
        for (request, expected) in [
            ("GET /health HTTP/1.1\r\n", "HTTP/1.1 400 "),
            ("GET /health HTTP/1.1\r\nHost: localhost\r\nHost: localhost\r\n", "HTTP/1.1 400 "),
            ("GET /health HTTP/1.0\r\n", "HTTP/1.0 200 "),
            ("GET /health HTTP/1.1\r\nHost: localhost\r\n", "HTTP/1.1 200 "),
        ] {
            let answer = answered(node, format!("{request}Connection: close\r\n\r\n").as_bytes());
            let says = answer.contains("Host") || !expected.contains("400");
            assert!(answer.starts_with(expected) && says, "{request:?}: {answer}");
        }
        assert_eq!(raw(node, "GET", "/health?x=1", b"").2, "OK");
    }
}

#[test]
fn a_proxy_may_change_etags_and_send_date_conditions() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let put = |headers: &[&str]| {
        let headers = [&["Host: localhost"], headers].concat();
        let (status, head, _) = raw_with(peer, ("PUT", "/kvs/k"), &headers, br#"{"value": 1}"#);
        let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap_or_default();
        (status, tag.to_owned())
    };
    let (_, tag) = put(&[]);
    let (status, next) = put(&[&format!("If-Match: W/{tag}")]);
    assert_eq!(status, 200, "nginx");
    let (status, _) = put(&[&format!("If-Match: {}-gzip\"", next.trim_end_matches('"'))]);
    assert_eq!(status, 200, "Apache");
    assert_eq!(put(&[&format!("If-Match: W/{tag}")]).0, 412, "that is over");
    for name in ["If-Modified-Since", "If-Unmodified-Since"] {
        let condition = format!("{name}: Sat, 29 Oct 1994 19:43:31 GMT");
        assert_eq!(put(&[&condition]).0, 200, "{name}");
        let headers = ["Host: localhost", &condition];
        assert_eq!(raw_with(peer, ("GET", "/kvs"), &headers, b"").0, 200, "{name}");
    }
}

#[test]
fn a_body_with_a_byte_order_mark_is_read() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let (_, _, body) = raw(peer, "PUT", "/kvs/k", b"\xef\xbb\xbf{\"value\": 1}");
    let seen = serde_json::from_str::<Value>(&body).unwrap()["causal-metadata"].clone();
    assert!(seen.is_object(), "{body}");
    let bad = format!("\u{feff}{{\"casual\": 1, \"causal-metadata\": {seen}}}");
    let (status, _, body) = raw(peer, "PUT", "/kvs/k", bad.as_bytes());
    let ((_, body), given) = told((status, serde_json::from_str(&body).unwrap()));
    assert!(status == 400 && given == seen, "{body}");
    assert_eq!(raw(peer, "POST", "/gossip", b"\xef\xbb\xbf{\"payload\": \"x\"}").0, 202);
    assert_eq!(raw(peer, "GET", "/kvs/k", b"\xef\xbb\xbf").0, 200, "nothing but the mark");
}

#[test]
fn an_error_names_the_fix() {
    let mut network = Nodes::with_peers(0);
    network.start_peer(&["--max-key-bytes", "60"]);
    let peer = &network.peers[0];
    until(|| raw(peer, "GET", "/health", b"").0 == 200);
    let long = "k".repeat(63);
    let value = json!({"value": 1});
    let writes = json!({"writes": [{"key": long, "value": 1}]});
    for (method, path, body) in
        [("PUT", format!("/kvs/{long}"), &value), ("POST", "/kvs".to_owned(), &writes)]
    {
        let (status, body) = ask(peer, method, &path, body);
        let reason = body["reason"].as_str().unwrap_or_default();
        let says = ["63", "60", "--max-key-bytes"].iter().all(|part| reason.contains(part));
        assert!(status == 400 && says, "{method}: {status} {body}");
        assert!(body["error"].as_str().unwrap().starts_with("Key is too long"), "{body}");
    }
    let very_long = format!("/kvs/{}", "k".repeat(1_500));
    let (_, body) = ask(peer, "PUT", &very_long, &value);
    assert_eq!(body["error"], "Key is too long");
    assert!(body["reason"].as_str().unwrap().contains("1500"), "{body}");
    let (_, body) = ask(peer, "PUT", "/kvs/k", &Value::Null);
    assert_eq!(body["error"], "PUT request does not specify a value");
    assert!(body["reason"].as_str().unwrap().contains(r#"{"value": "blue"}"#), "{body}");
}

#[test]
fn an_empty_or_null_optional_field_counts_as_left_out() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let accepted = |method, path: &str, body: Value| {
        let (status, answer) = ask(peer, method, path, &body);
        assert!((200..300).contains(&status), "{method} {path} {body}: {answer}");
        answer
    };
    for unset in [json!(null), json!(""), json!([])] {
        for (body, text) in [
            (json!({"payload": "one", "payloads": unset, "topic": unset}), "one"),
            (json!({"payload": "", "payloads": unset}), ""),
            (json!({"payload": unset, "payloads": ["list"], "topic": unset}), "list"),
        ] {
            accepted("POST", "/gossip", body);
            let last = &get(peer, "/gossip?last=1").1["messages"][0];
            assert_eq!((&last["message"], last.get("topic")), (&json!(text), None));
        }
        accepted("PUT", "/kvs/k", json!({"value": "", "ttl": unset, "causal-metadata": unset}));
        accepted(
            "PUT",
            "/replica/kvs/k",
            json!({"value": 1, "cid": unset, "causal-metadata": unset}),
        );
        let line = json!({"key": "k", "value": 2, "siblings": unset, "add": unset, "ttl": unset, "expires": unset});
        accepted("POST", "/kvs/import", line);
        let found = accepted("GET", "/kvs/k", json!({"causal-metadata": unset}));
        assert_eq!(
            (&found["value"], found.get("siblings"), found.get("ttl")),
            (&json!(2), None, None)
        );
        let writes = json!([
            {"key": "k", "value": null, "delete": true, "ttl": unset, "if-match": null, "if-none-match": null},
            {"key": "other", "value": [], "delete": unset, "ttl": unset},
        ]);
        let done = accepted("POST", "/kvs", json!({"writes": writes, "causal-metadata": unset}));
        assert_eq!(done["results"], json!(["deleted", "created"]));
        accepted("DELETE", "/kvs/other", json!({"causal-metadata": unset}));
        accepted("PUT", "/claims/job?wait=1m&ttl=10m", json!({"causal-metadata": unset}));
        accepted("DELETE", "/claims/job?force=true", json!({"causal-metadata": unset}));
        accepted("POST", "/queries/q", json!({"payload": unset}));
    }
    assert_eq!(
        accepted("POST", "/gossip", json!({"payload": null, "payloads": []}))["accepted"],
        0
    );
    assert_eq!(ask(peer, "POST", "/gossip", &json!({"payload": null, "payloads": null})).0, 400);
    assert_eq!(accepted("PUT", "/tags", json!({"a": null, "b": ""}))["tags"], json!({"b": ""}));
}

#[test]
fn each_stream_names_its_charset() {
    let network = Nodes::with_peers(1);
    let (seed, peer) = (&network.seed, &network.peers[0]);
    for (node, request) in [
        (seed, "GET /events"),
        (seed, "GET /topology?format=dot"),
        (peer, "GET /events"),
        (peer, "GET /members?watch=true"),
        (peer, "GET /gossip?watch=true"),
        (peer, "GET /kvs?watch=true"),
        (peer, "GET /kvs/export"),
        (peer, "GET /queries/q"),
        (peer, "GET /claims/job?watch=true"),
        (peer, "PUT /claims/job?hold=connection&wait=1m"),
    ] {
        let mut stream = TcpStream::connect(node.http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        let kind = lines.find(|line| line.starts_with("content-type: ")).unwrap();
        assert!(kind.ends_with("; charset=utf-8"), "{request}: {kind}");
    }
}
