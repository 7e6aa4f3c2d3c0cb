//! Many messages in one request, and from the lines of stdin.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};

use super::members::Fleet;
use crate::harness::{Piped, Sandbox, free_address};
use crate::support::http::send;
use crate::support::process::PEER;
use crate::support::wait::{NEVER, TIMEOUT, poll_beyond, until};

#[test]
fn a_list_of_payloads_arrives_in_order_with_the_ids_of_the_answer() {
    let fleet = Fleet::new();
    let (peer, other) = (fleet.start(""), fleet.start(""));
    let mut stream = other.follow("/gossip?watch=true&topic=t", None);
    for wrong in [json!(["a", 1]), json!("a"), json!(vec![""; 10_001])] {
        assert_eq!(peer.ask("POST /gossip", &json!({ "topic": "t", "payloads": wrong })).0, 400);
    }
    assert_eq!(peer.ask("POST /gossip", &json!({ "payload": "a", "payloads": ["b"] })).0, 400);
    let payloads: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    let (status, answer) = peer.ask("POST /gossip", &json!({ "topic": "t", "payloads": payloads }));
    assert_eq!((status, &answer["accepted"]), (202, &json!(200)));
    for (index, payload) in payloads.iter().enumerate() {
        let message = stream.event().1;
        assert_eq!((&message["message"], &message["id"]), (&json!(payload), &answer["ids"][index]));
    }
}

#[test]
fn a_list_that_finds_no_room_says_which_payloads_were_accepted() {
    let fleet = Fleet::new();
    let options = "--suspect-timeout 10m --log-level warn";
    let (peer, other) = (fleet.start(options), fleet.start(options));
    peer.until_listed("", 2);
    other.process.signal("STOP");
    let body = json!({ "payloads": vec!["x".repeat(10_000); 99] });
    let answers = std::iter::repeat_with(|| peer.ask("POST /gossip", &body));
    let (status, answer) = answers.take(100).find(|(status, _)| *status != 202).unwrap();
    let ids = answer["ids"].as_array().unwrap();
    assert_eq!((status, &answer["accepted"]), (504, &json!(ids.len())), "{}", answer["error"]);
    assert_eq!(Some(&peer.get("/gossip?last=1")["messages"][0]["id"]), ids.last());
}

#[test]
fn a_single_message_waits_for_room_and_an_unordered_one_passes_it() {
    let fleet = Fleet::new();
    let options = "--suspect-timeout 10m --log-level warn";
    let (peer, other) = (fleet.start(options), fleet.start(options));
    peer.until_listed("", 2);
    other.process.signal("STOP");

    // These messages leave no room for a further one of their size.
    let large = json!({ "payload": "x".repeat(1 << 20) });
    for _ in 0..15 {
        assert_eq!(peer.ask("POST /gossip", &large).0, 202);
    }

    let mut waiting = TcpStream::connect(peer.addr).unwrap();
    let body = large.to_string();
    let head = format!("Host: localhost\r\nContent-Length: {}", body.len());
    waiting.write_all(format!("POST /gossip HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()).unwrap();

    for _ in 0..50 {
        assert_eq!(peer.ask("POST /gossip?unordered=true", &json!({ "payload": "alarm" })).0, 202);
    }
    other.process.signal("CONT");
    let status = BufReader::new(waiting).lines().next().unwrap().unwrap();
    assert_eq!(status, "HTTP/1.1 202 Accepted");
}

#[test]
fn each_line_of_stdin_becomes_a_message() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut stream = peer.follow("/gossip?watch=true&topic=t", None);
    let numbers: Vec<String> = (0..2_500).map(|number| number.to_string()).collect();
    fleet.sandbox.write("lines", &format!("\u{feff} a \"b\"\r\n\n{}", numbers.join("\n")));
    let (code, said, _) = fleet.attach(&peer, "publish --lines --topic t < lines");
    assert_eq!((code, said.as_str()), (0, "published messages=2501\n"));
    for line in [" a \"b\""].into_iter().chain(numbers.iter().map(String::as_str)) {
        assert_eq!(stream.event().1["message"], Value::from(line));
    }

    // A byte order mark declares the input to be text.
    std::fs::write(fleet.sandbox.path("lines"), b"\xef\xbb\xbfgood\n\xff\nnever\n").unwrap();
    let (code, _, error) = fleet.attach(&peer, "publish --lines < lines");
    assert!(code == 2 && error.contains("after 1 messages: line 2 is not valid"), "{error}");
    assert_eq!(peer.get("/gossip?last=1")["messages"][0]["message"], "good");
}

#[test]
fn an_empty_topic_at_the_shell_is_a_mistake() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    fleet.sandbox.write("lines", "text\n");
    for words in ["publish --topic '' text", "publish --topic '' --lines < lines"] {
        let (code, _, error) = fleet.attach(&peer, words);
        assert!(code == 2 && error.contains("topic"), "{words}: {error}");
    }
    assert_eq!(peer.get("/gossip")["messages"], json!([]));
}

#[test]
fn lines_are_published_across_a_restart_of_the_peer() {
    let fleet = Fleet::new();
    let (mut peer, other) = (fleet.start(""), fleet.start(""));
    let mut stream = other.follow("/gossip?watch=true&topic=t", None);
    let line = format!("exec {PEER} --attach {} publish --lines --topic t 2> errors", peer.addr);
    let mut publisher = Piped::console(&mut fleet.sandbox.sh(&line));
    publisher.say("before");
    assert_eq!(stream.event().1["message"], "before");
    peer.process.stop("TERM");
    publisher.say("meanwhile");
    fleet.until_file("errors", |text| text.contains("waiting"));
    let _peer = fleet.start_at(peer.addr, "");
    publisher.end_input();
    assert_eq!(publisher.hear(), "published messages=2");
    assert_eq!(stream.event().1["message"], "meanwhile");
}

/// Publishes three lines at a server with these answers. Returns the payloads of each request, the exit code and stderr.
fn publish_against(answers: &[(&str, &str)]) -> (Value, Option<i32>, String) {
    let (sandbox, server) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    sandbox.write("lines", "a\nb\nc\n");
    let address = server.local_addr().unwrap();
    let mut publisher =
        sandbox.start(&format!("exec {PEER} --attach {address} publish --lines < lines"));
    server.set_nonblocking(true).unwrap();
    let serve = |(head, body): &(&str, &str)| {
        let mut stream = BufReader::new(until("a request", || server.accept().ok()).0);
        let lines = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
        let length =
            lines.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).last();
        let request: Value =
            serde_json::from_reader(stream.by_ref().take(length.unwrap())).unwrap();
        if !head.is_empty() {
            let rest = "Content-Type: application/json\r\nConnection: close";
            write!(stream.get_mut(), "HTTP/1.1 {head}\r\n{rest}\r\n\r\n{body}").unwrap();
        }
        request["payloads"].clone()
    };
    let requests = answers.iter().map(serve).collect();
    let (code, error, _) = publisher.end();
    assert!(server.accept().is_err(), "a further request after {answers:?}");
    (requests, code, error)
}

#[test]
fn only_lines_that_are_known_to_be_unpublished_are_sent_again() {
    let busy = ("503 Busy\r\nRetry-After: 1", r#"{"error": "no room", "accepted": 0}"#);
    let partly = ("504 Late", r#"{"error": "only one", "accepted": 1}"#);
    let (requests, code, _) = publish_against(&[busy, partly, ("202 Accepted", "{}")]);
    assert_eq!((requests, code), (json!([["a", "b", "c"], ["a", "b", "c"], ["b", "c"]]), Some(0)));
    let uncertain = ("503 Busy", r#"{"error": "begun", "uncertain": true}"#);
    for last in [("", ""), ("504 Late", "a proxy's page"), ("502 Bad", ""), uncertain] {
        let (_, code, error) = publish_against(&[partly, last]);
        assert!(
            code == Some(1) && error.contains("after 1 messages: the next 2 are in doubt"),
            "{error}"
        );
    }
    let (_, code, error) = publish_against(&[("400 Bad", r#"{"error": "wrong"}"#)]);
    assert!(code == Some(2) && error.contains("after 0 messages: wrong"), "{error}");
}

#[test]
fn publishing_lines_gives_up_on_a_peer_that_stays_away() {
    let sandbox = Sandbox::new();
    let mut publisher =
        sandbox.start(&format!("echo a | {PEER} --attach {} publish --lines", free_address()));
    poll_beyond(Duration::from_secs(30), || (!publisher.is_running()).then_some(()))
        .expect("the publisher gives up");
    let (code, error, _) = publisher.end();
    assert!(code == Some(1) && error.contains("after 0 messages: no answer from"), "{error}");
    assert!(error.contains("waiting up to 30s"), "{error}");
}

#[test]
fn a_stopping_peer_refuses_requests_at_its_shared_port_instead_of_dropping_them() {
    let fleet = Fleet::new();
    let options = format!("--suspect-timeout 10m --drain-timeout {NEVER}");
    let (mut peer, other) = (fleet.start(&options), fleet.start(&options));
    peer.ask("PUT /kvs/k?copies=2&timeout=1m", &json!({ "value": 1 }));
    // The stop lasts while the only other member lacks a write.
    other.process.signal("STOP");
    peer.ask("PUT /kvs/k", &json!({ "value": 2 }));
    peer.process.signal("TERM");
    for request in ["GET /health", "POST /gossip"] {
        let answer = || send(peer.addr, request, &["Host: localhost"], b"", TIMEOUT).ok();
        let refusal = until(request, || answer().filter(|answer| answer.status == 503));
        assert!(refusal.head.contains("retry-after: 1") && refusal.body.contains("is stopping"));
    }
    other.process.signal("CONT");
    assert_eq!(peer.process.end().0, Some(0));
}
