//! Requests that stay open: their limits, streams that wait, and who may open them.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::json;

use super::members::Fleet;
use crate::harness::{Sandbox, free_address, is_open};
use crate::support::http::send;
use crate::support::process::{PEER, allow_many_files};
use crate::support::wait::{TIMEOUT, until};

fn open(to: SocketAddr, request: &str, accept: &str) -> BufReader<TcpStream> {
    let mut socket = until("it listens", || TcpStream::connect(to).ok());
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let head = format!("{request} HTTP/1.0\r\nHost: localhost\r\nAccept: {accept}\r\n\r\n");
    socket.write_all(head.as_bytes()).unwrap();
    BufReader::new(socket)
}

#[test]
fn waiters_leave_room_for_the_health_check_and_the_renewal() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let token = &peer.ask("PUT /claims/job?ttl=1m&wait=1m", &json!(null)).1["token"];
    let wait = |_| open(peer.addr, "PUT /claims/job?wait=1m&hold=connection", "*/*");
    allow_many_files();
    let mut waiters: Vec<_> = (0..1_030).map(wait).collect();
    let one_more = || peer.ask("PUT /claims/other?wait=1s&ttl=1s", &json!(null)).0;
    // Only a refused waiter gets an answer. No other claim may come before that: it could overtake the last
    // waiters, have them refused, and then leave its place empty.
    let refused = until("a waiter is refused", || {
        waiters.iter().rposition(|waiter| !is_open(waiter.get_ref()))
    });
    let status = waiters.remove(refused).lines().next().unwrap().unwrap();
    assert!(status.contains(" 503 "), "{status}");
    assert_eq!(one_more(), 503);
    assert_eq!(peer.ask("POST /queries/any", &json!(null)).0, 200);
    assert_eq!(
        send(peer.addr, "GET /health", &["Host: localhost"], b"", TIMEOUT).unwrap().status,
        200
    );
    assert_eq!(peer.ask(&format!("PUT /claims/job?ttl=1m&token={token}"), &json!(null)).0, 200);
    drop(waiters);
    until("there is room again", || (one_more() == 200).then_some(()));
}

#[test]
fn simultaneous_queries_are_all_answered() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let _answer = fleet.handler(&peer, "log", "answer hi -- echo hello");
    let asked: Vec<_> =
        (0..48).map(|_| open(peer.addr, "POST /queries/hi?timeout=1m", "*/*")).collect();
    for answer in asked {
        let answer = std::io::read_to_string(answer).unwrap();
        assert!(answer.contains("hello"), "{answer}");
    }
}

#[test]
fn a_request_only_for_events_waits_in_an_open_stream() {
    let (sandbox, addr) = (Sandbox::new(), free_address());
    let line = sandbox.node_line(PEER, addr, &format!("--http {addr}"));
    let _peer = sandbox.start(&line);
    let lines = |path, accept| {
        open(addr, &format!("GET {path}?watch=true"), accept).lines().map(Result::unwrap)
    };
    assert!(lines("/members", "*/*").next().unwrap().contains(" 503 "));
    let mut streams = ["/members", "/claims/job"].map(|path| lines(path, "text/event-stream"));
    assert!(streams.iter_mut().all(|stream| stream.next().unwrap().contains(" 200 ")));
    let _seed = sandbox.start_seed("");
    assert!(streams[0].any(|line| line == "event: list"));
    assert!(streams[1].any(|line| line.contains("holder")));
}

#[test]
fn a_browser_opens_no_stream_by_a_link_and_uses_only_the_allowed_names() {
    let fleet = Fleet::new();
    let peer = fleet.start("--http-allow-host web1");
    let status = |request, headers: &[&str]| {
        send(peer.addr, request, headers, b"{}", TIMEOUT).unwrap().status
    };
    let link = [
        "Host: web1",
        "Sec-Fetch-Site: cross-site",
        "Sec-Fetch-Mode: navigate",
        "Sec-Fetch-Dest: document",
    ];
    let follow = |request| send(peer.addr, request, &link, b"", TIMEOUT).unwrap().status;
    assert_eq!(["GET /", "GET /queries/load", "GET /events"].map(follow), [200, 403, 403]);
    let patch =
        |host| [host, "User-Agent: Mozilla/5.0", "Content-Type: application/merge-patch+json"];
    assert_eq!(
        ["Host: web1:8000", "Host: other"].map(|host| status("PATCH /tags", &patch(host))),
        [200, 403]
    );
}
