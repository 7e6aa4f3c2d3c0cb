//! Access control of the HTTP API: the token, pages of other sites, names of this machine, content
//! types.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

use super::{Node, Nodes, empty_network, raw_with, start};
use crate::harness::{Network, Sandbox};
use crate::support::process::{PEER, SEED};
use crate::support::wait::{TIMEOUT, until};

const TOKEN: &str = "0123456789abcdef-a-token-for-tests";

/// A peer with HTTP on loopback, and with a token if one is given. It answers without any seed.
fn peer(token: Option<&str>) -> (Node, Network) {
    match token {
        Some(token) => peer_of(Some(token), &["--http-token-file", "token"]),
        None => peer_of(None, &[]),
    }
}

/// A peer with HTTP on loopback, and with these options.
fn peer_with(options: &[&str]) -> (Node, Network) {
    peer_of(None, options)
}

fn peer_of(token: Option<&str>, options: &[&str]) -> (Node, Network) {
    let mut network = empty_network();
    if let Some(token) = token {
        write_token(&network.sandbox, token);
    }
    let options = [&["--gossip-count", "0", "--ephemeral"], options].concat();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    (start(&mut network, PEER, any, &options), network)
}

fn write_token(sandbox: &Sandbox, token: &str) {
    sandbox.write_as("token", &format!("{token}\n"), 0o600);
}

/// The status of an answer. 0 if it is an error without a reason in JSON.
fn status(answer: (u16, String, String)) -> u16 {
    let (status, head, body) = answer;
    let told = serde_json::from_str::<Value>(&body).is_ok_and(|body| body["error"].is_string());
    let is_json = head.contains("content-type: application/json");
    if status < 400 || (told && is_json) { status } else { 0 }
}

#[test]
fn a_token_is_required_for_everything_except_health() {
    let mut network = Nodes::with_peers(0);
    write_token(&network.processes.sandbox, TOKEN);
    network.processes.kill(network.seed.addr);
    let addr = network.seed.addr;
    let options = ["--http-token-file", "token"];
    network.seed = start(&mut network.processes, SEED, addr, &options);
    network.start_peer(&options);
    let right = format!("Authorization: Bearer {TOKEN}");
    let other_case = format!("authorization: bEARER   {TOKEN}");
    let wrong = format!("{right}x");
    let shorter = format!("Authorization: Bearer {}", &TOKEN[1..]);
    let basic = format!("Authorization: Basic {TOKEN}");
    let bare = format!("Authorization: {TOKEN}");
    // "operator:" and the token, as a browser encodes the user's input.
    let typed = "Authorization: Basic b3BlcmF0b3I6MDEyMzQ1Njc4OWFiY2RlZi1hLXRva2VuLWZvci10ZXN0cw==";
    for node in [&network.seed, &network.peers[0]] {
        let ask = |headers: &[&str], method: &str, path: &str| {
            let headers = [&["Host: localhost"], headers].concat();
            raw_with(node, (method, path), &headers, b"")
        };
        for path in ["/ready", "/metrics", "/seeds", "/events", "/kvs", "/kvs/k", "/", "/nothing"] {
            let twice = [right.as_str(), right.as_str()];
            let none: [&[&str]; 6] = [&[], &[&wrong], &[&shorter], &[&basic], &[&bare], &twice];
            for headers in none {
                let (status_was, head, body) = ask(headers, "GET", path);
                assert!(
                    head.contains("www-authenticate: bearer realm=\"rumormill\"\r"),
                    "{path} {headers:?}: {head}"
                );
                assert_eq!(status((status_was, head, body)), 401, "{path} {headers:?}");
            }
        }
        for method in ["PUT", "POST", "DELETE", "OPTIONS"] {
            assert_eq!(status(ask(&[], method, "/health")), 401, "{method} /health");
        }
        assert_eq!(ask(&[], "GET", "/health").2, "OK");
        let page = ask(&["Accept: text/html,*/*"], "GET", "/");
        assert!(page.1.contains("www-authenticate: basic realm="), "{}", page.1);
        assert_eq!(page.0, 401);
        for header in [&right, &other_case, typed] {
            assert_eq!(ask(&[header], "GET", "/seeds").0, 200, "{header}");
            assert_eq!(ask(&[header], "GET", "/nothing").0, 404, "{header}");
        }
    }
}

#[test]
fn a_body_that_does_not_come_gets_408_also_at_a_key_that_ends_like_the_import() {
    let (peer, _network) = peer(None);
    let streams = ["PUT /kvs/k", "POST /kvs/a/kvs/import"].map(|request| {
        let mut stream = TcpStream::connect(peer.http).unwrap();
        write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n")
            .unwrap();
        (request, stream)
    });
    for (request, mut stream) in streams {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).expect(request);
        assert_eq!(&answer, b"HTTP/1.1 408", "{request}");
    }
}

#[test]
fn the_token_is_checked_before_the_body_is_read() {
    let (peer, _network) = peer(Some(TOKEN));
    // The body never comes. A server that reads it would answer 408, or `100 Continue` first.
    for expect in ["", "Expect: 100-continue\r\n"] {
        let mut stream = TcpStream::connect(peer.http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(
            stream,
            "PUT /kvs/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n{expect}\r\n"
        )
        .unwrap();
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        assert!(answer.starts_with("HTTP/1.1 401 "), "{answer}");
    }
    // A client that sends its whole body first, in pieces, can do so and sees the answer. The server
    // hangs up if a busy machine lets the client pause for long, and then the test tries again.
    let mut stream = until("the server takes the whole body", || {
        let mut stream = TcpStream::connect(peer.http).unwrap();
        write!(
            stream,
            "PUT /kvs/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
            1 << 20
        )
        .unwrap();
        for _ in 0..64 {
            stream.write_all(&[b'x'; 1 << 14]).ok()?;
            // The test is about a slow client.
            std::thread::sleep(Duration::from_millis(2));
        }
        Some(stream)
    });
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"HTTP/1.1 401");
}

/// Headers that browsers add to a request, and whether the request is accepted.
const OF_BROWSERS: [(&[&str], bool); 21] = [
    (&["Host: localhost:8000"], true),
    (&["Host: localhost:8000", "Origin: http://localhost:8000"], true),
    (&["Host: LOCALHOST:8000", "Origin: http://localhost:8000"], true),
    (&["Host: localhost", "Origin: http://localhost:80"], true),
    (&["Host: localhost", "Origin: https://localhost"], true),
    (&["Host: [::1]:8000", "Origin: http://[::1]:8000"], true),
    (&["Host: localhost:8000", "Origin: http://localhost:8001"], false),
    (&["Host: localhost:8000", "Origin: http://127.0.0.1:8000"], false),
    (&["Host: localhost:8000", "Origin: http://localhost"], false),
    (&["Host: localhost:443", "Origin: http://localhost"], false),
    (&["Host: localhost:8000", "Origin: http://evil.example"], false),
    (&["Host: localhost:8000", "Origin: http://evil.example/localhost:8000"], false),
    (&["Host: localhost:8000", "Origin: null"], false),
    (&["Host: localhost:8000", "Origin: file://localhost:8000"], false),
    (&["Host: localhost:8000", "Origin:"], false),
    (&["Origin: http://localhost:8000"], false),
    (&["Host: localhost", "Sec-Fetch-Site: cross-site"], false),
    (&["Host: localhost", "Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: cors"], false),
    (&["Host: localhost", "Sec-Fetch-Site: same-origin", "Sec-Fetch-Mode: cors"], true),
    (&["Host: localhost", "Sec-Fetch-Site: none", "Sec-Fetch-Mode: navigate"], true),
    (&["Host: localhost", "Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: no-cors"], false),
];

#[test]
fn a_page_of_another_site_can_neither_read_nor_write() {
    let (peer, _network) = peer(None);
    for (headers, passes) in OF_BROWSERS {
        for (method, path, body, done) in [
            ("GET", "/seeds", "", 200),
            ("GET", "/health", "", 200),
            ("POST", "/gossip", r#"{"payload": "x"}"#, 202),
            ("PUT", "/view", "", 409),
            ("DELETE", "/claims/job?token=1", "", 412),
            ("OPTIONS", "/kvs/k", "", 405),
        ] {
            let expected = if passes { done } else { 403 };
            let answer = raw_with(&peer, (method, path), headers, body.as_bytes());
            let allowed = answer.1.contains("access-control-");
            assert!(!allowed, "{method} {path} {headers:?}: {}", answer.1);
            assert_eq!(status(answer), expected, "{method} {path} {headers:?}");
        }
    }
}

#[test]
fn cross_site_requests_are_refused_except_navigation() {
    let (peer, _network) = peer(None);
    let elsewhere = ["Host: localhost", "Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate"];
    let ask = |method: &str, dest: &[&str]| {
        let headers = [&elsewhere[..], dest].concat();
        status(raw_with(&peer, (method, "/"), &headers, b""))
    };
    assert_eq!(ask("GET", &["Sec-Fetch-Dest: document"]), 200);
    assert_eq!(ask("GET", &[]), 200);
    // The dashboard inside a page of another site, which could cover parts of it.
    for within in ["iframe", "frame", "object", "embed"] {
        assert_eq!(ask("GET", &[&format!("Sec-Fetch-Dest: {within}")]), 403, "{within}");
    }
    // A form of another site that the user submits.
    assert_eq!(ask("POST", &["Sec-Fetch-Dest: document"]), 403);
    assert_eq!(ask("GET", &["Origin: http://evil.example"]), 403);
}

#[test]
fn a_browser_body_with_a_non_json_content_type_is_refused() {
    let (peer, _network) = peer(None);
    let body = br#"{"payload": "x"}"#;
    for (kind, expected) in [
        ("application/json", 202),
        ("Application/JSON; charset=utf-8", 202),
        ("application/json;charset=utf-8", 202),
        ("text/plain", 415),
        ("text/plain;charset=UTF-8", 415),
        ("text/plain; application/json", 415),
        ("application/x-www-form-urlencoded", 415),
        ("multipart/form-data; boundary=x", 415),
        ("application/jsonp", 415),
        ("application/octet-stream", 415),
        ("", 415),
    ] {
        let kind = format!("Content-Type: {kind}");
        for browser in [
            "User-Agent: Mozilla/5.0 (X11; Linux x86_64)",
            "Origin: http://localhost",
            "Referer: http://localhost/",
            "Sec-Fetch-Site: same-origin",
        ] {
            let headers = ["Host: localhost", &kind, browser];
            let answer = raw_with(&peer, ("POST", "/gossip"), &headers, body);
            assert_eq!(status(answer), expected, "{kind:?} {browser:?}");
            let empty = raw_with(&peer, ("GET", "/seeds"), &headers, b"");
            assert_eq!(status(empty), 200, "{kind:?} of no body");
        }
        // The type of content that `curl -d` and many libraries declare by default.
        let headers = ["Host: localhost", &kind, "User-Agent: curl/8.5.0"];
        assert_eq!(status(raw_with(&peer, ("POST", "/gossip"), &headers, body)), 202, "{kind:?}");
    }
    let browser = "User-Agent: Mozilla/5.0";
    let twice = ["Content-Type: application/json", "Content-Type: text/plain", browser];
    let twice = [&["Host: localhost"], &twice[..]].concat();
    assert_eq!(status(raw_with(&peer, ("POST", "/gossip"), &twice, body)), 415);
    assert_eq!(status(raw_with(&peer, ("POST", "/gossip"), &["Host: localhost"], body)), 202);
}

#[test]
fn foreign_host_names_are_refused_on_loopback_without_a_token() {
    let ((open, _network), (closed, _other)) = (peer(None), peer(Some(TOKEN)));
    let right = format!("Authorization: Bearer {TOKEN}");
    for (host, is_local) in [
        ("127.0.0.1", true),
        ("127.0.0.1:8000", true),
        ("[::1]:8000", true),
        ("10.1.2.3:1", true),
        ("localhost", true),
        ("LocalHost:8000", true),
        ("evil.example", false),
        ("evil.example:8000", false),
        ("127.0.0.1.evil.example", false),
        ("localhost.evil.example", false),
        ("[evil.example]", false),
        ("", false),
        ("a b", false),
    ] {
        let host = format!("Host: {host}");
        for (method, path) in [("GET", "/health"), ("GET", "/seeds"), ("PUT", "/kvs/k")] {
            let was = status(raw_with(&open, (method, path), &[&host], b""));
            assert_eq!(was != 403, is_local, "{method} {path} {host:?}: {was}");
        }
        // A page of another site cannot send the token, because it does not have it.
        assert_eq!(status(raw_with(&closed, ("GET", "/seeds"), &[&host, &right], b"")), 200);
    }
    assert_eq!(status(raw_with(&open, ("GET", "/seeds"), &[], b"")), 400);
    let twice = ["Host: localhost", "Host: evil.example"];
    assert_eq!(status(raw_with(&open, ("GET", "/seeds"), &twice, b"")), 403);
}

#[test]
fn requests_from_configured_origins_are_allowed() {
    let allow = ["--http-allow-origin", "https://one.example,http://localhost:3000"];
    let (node, _network) = peer_with(&allow);
    let ask = |request, headers: &[&str]| {
        let headers = [&["Host: localhost"], headers].concat();
        raw_with(&node, request, &headers, b"")
    };
    for origin in ["https://one.example", "http://localhost:3000"] {
        let from = format!("Origin: {origin}");
        let (status, head, _) = ask(("GET", "/seeds"), &[&from, "Sec-Fetch-Site: cross-site"]);
        assert_eq!(status, 200, "{head}");
        assert!(head.contains(&format!("access-control-allow-origin: {origin}")), "{head}");
        assert!(head.contains("vary: origin"), "{head}");
        let wish =
            ["Access-Control-Request-Method: PUT", "Access-Control-Request-Headers: if-match"];
        let (status, head, _) = ask(("OPTIONS", "/kvs/k"), &[&from, wish[0], wish[1]]);
        assert!(status == 200 && head.contains("access-control-allow-methods: get,put"), "{head}");
        assert!(head.contains("if-match") && head.contains(origin), "{head}");
        // A page cannot send a GET with a body, so the metadata goes into a header.
        assert!(head.contains("causal-metadata"), "{head}");
        let (_, head, _) = ask(("GET", "/kvs/k"), &[&from, "Causal-Metadata: {}"]);
        let shown =
            head.lines().find_map(|line| line.strip_prefix("access-control-expose-headers: "));
        assert!(shown.is_some_and(|names| names.contains("causal-metadata")), "{head}");
    }
    for other in ["https://two.example", "https://one.example.two", "http://one.example", "null"] {
        let from = format!("Origin: {other}");
        for request in [("GET", "/seeds"), ("OPTIONS", "/kvs/k")] {
            let wish = "Access-Control-Request-Method: PUT";
            let (status, head, _) = ask(request, &[&from, wish]);
            let is_allowed = head.contains("access-control-allow");
            assert!(status == 403 && !is_allowed, "{other}: {status} {head}");
        }
    }
    // A request for an image or a script has no origin, and is refused.
    assert_eq!(ask(("GET", "/seeds"), &["Sec-Fetch-Site: cross-site"]).0, 403);
    let (any, mut network) = peer(Some(TOKEN));
    network.kill(any.addr);
    let options = ["--http-allow-origin=*", "--http-token-file", "token", "--ephemeral"];
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let any = start(&mut network, PEER, any, &options);
    let from = "Origin: https://two.example";
    let (status, head, _) = raw_with(&any, ("GET", "/seeds"), &["Host: localhost", from], b"");
    // Without the token a page gets an error that it can read.
    let is_readable = head.contains("access-control-allow-origin: https://two.example");
    assert!(status == 401 && is_readable, "{status} {head}");
    let preflight = ["Host: localhost", from, "Access-Control-Request-Method: GET"];
    assert_eq!(raw_with(&any, ("OPTIONS", "/seeds"), &preflight, b"").0, 200);
}
