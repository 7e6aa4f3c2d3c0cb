//! A client of `/events` receives every line of the log.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

use crate::harness::{Sandbox, free_address};
use crate::support::http::{self, Response};
use crate::support::wait::{TIMEOUT, until};

/// The HTTP address of a process.
pub fn http_of(sandbox: &Sandbox, who: &str) -> SocketAddr {
    until("it says where HTTP is", || {
        let log = sandbox.log();
        let line = log.lines().find(|line| line.contains(who) && line.contains("http listening"));
        line.and_then(|line| line.rsplit_once("http=")?.1.parse().ok())
    })
}

/// All lines from the first one on, read as they arrive.
fn follow(http: SocketAddr) -> impl Iterator<Item = Value> {
    let mut stream = TcpStream::connect(http).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
        .write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\nLast-Event-ID: 1\r\n\r\n")
        .unwrap();
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    lines.filter_map(|line| {
        line.strip_prefix("data: ").map(|data| serde_json::from_str(data).unwrap())
    })
}

pub fn ask(http: SocketAddr, method: &str, path: &str, body: &str) -> Response {
    let request = format!("{method} {path}");
    http::send(http, &request, &["Host: localhost"], body.as_bytes(), TIMEOUT).unwrap()
}

#[test]
fn the_event_stream_includes_store_and_cli_lines() {
    let sandbox = Sandbox::new();
    let _seed = sandbox.start_seed("--ephemeral");
    let at = free_address();
    let peer = sandbox.start_peer(at, "--ephemeral --http 127.0.0.1:0");
    let http = http_of(&sandbox, &format!("peer {at}"));
    let relayed = r#"{"value": 1, "causal-metadata": {"r": 1}, "cid": "00"}"#;
    let answer = ask(http, "PUT", "/replica/kvs/a%1Bb", relayed);
    assert!(answer.status == 400, "{}", answer.body);
    // If the log cannot be opened again, the process prints that on stderr.
    std::fs::rename(sandbox.path("outputfile.txt"), sandbox.path("old")).unwrap();
    std::fs::create_dir(sandbox.path("outputfile.txt")).unwrap();
    peer.signal("USR1");
    let mut wanted = vec!["http listening", "write refused", "log not reopened"];
    let mut seen = Vec::new();
    for line in follow(http) {
        let event = line["event"].as_str().unwrap().to_owned();
        if event == "write refused" {
            assert_eq!(line["key"], "a\u{1b}b", "as it was: {line}");
        }
        wanted.retain(|words| *words != event);
        if wanted.is_empty() {
            return;
        }
        seen.push(event);
    }
    panic!("no {wanted:?} among {seen:?}");
}
