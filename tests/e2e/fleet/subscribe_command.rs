//! `peer --attach ADDR subscribe`.

use std::fs::File;
use std::io::{BufRead, BufReader};

use nix::pty::openpty;
use serde_json::{Value, json};

use super::members::{Fleet, Member};
use crate::harness::{Piped, Running};
use crate::support::process::PEER;

/// Starts `subscribe` with a pipe as its stdout, and waits until its stream is open.
fn subscribe(fleet: &Fleet, peer: &Member, words: &str) -> Piped {
    let line = format!("exec {PEER} --attach {} subscribe {words}", peer.addr);
    let mut subscriber = Piped::start(&mut fleet.sandbox.sh(&line));
    subscriber.read_stderr_until("following");
    subscriber
}

#[test]
fn subscribe_prints_the_new_messages_of_its_topics_and_prefixes() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    peer.publish("news", "too early");
    let mut some = subscribe(&fleet, &peer, "news 'a b' --prefix log/ --prefix x");
    let mut all = subscribe(&fleet, &peer, "");

    // Each line is read before the next message is published, so none may wait in a buffer.
    for (topic, is_selected) in [
        ("newsletter", false),
        ("news", true),
        ("", false),
        ("a b", true),
        ("log", false),
        ("log/web", true),
        ("x", true),
    ] {
        let payload = format!("on {topic}");
        peer.publish(topic, &payload);
        assert_eq!(all.hear(), payload);
        if is_selected {
            assert_eq!(some.hear(), payload);
        }
    }
    assert_eq!(some.process.stop("INT").0, Some(0));
}

#[test]
fn a_json_line_of_subscribe_equals_the_event_of_a_plain_stream() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut subscriber = subscribe(&fleet, &peer, "t --json");
    let mut stream = peer.follow("/gossip?watch=true&topic=t", None);

    // These are "two\nlines", the bytes 08 96 01 ff, and an empty payload.
    let payloads = ["dHdvCmxpbmVz", "CJYB/w==", ""];
    peer.ask("POST /gossip", &json!({ "topic": "t", "encoding": "base64", "payloads": payloads }));
    let lines = payloads.map(|_| serde_json::from_str::<Value>(&subscriber.hear()).unwrap());
    assert_eq!(lines, payloads.map(|_| stream.event().1));
    assert_eq!(lines[0]["message"], "two\nlines");
    assert_eq!(lines[1]["base64"], "CJYB/w==");
}

#[test]
fn subscribe_escapes_control_characters_and_invalid_bytes_at_a_terminal() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let terminal = openpty(None, None).unwrap();
    let line = format!("exec {PEER} --attach {} subscribe t 2> log", peer.addr);
    let _subscriber = Running::start(fleet.sandbox.sh(&line).stdout(terminal.slave));
    fleet.until_file("log", |text| text.contains("following"));

    std::fs::write(fleet.sandbox.path("payload"), b"\x1b[2J\xc3\xbc\n\xff").unwrap();
    assert_eq!(fleet.attach(&peer, "publish --topic t - < payload").0, 0);
    let mut shown = String::new();
    BufReader::new(File::from(terminal.master)).read_line(&mut shown).unwrap();
    assert_eq!(shown, "\\u001b[2Jü\\u000a\\xff\r\n");
}

#[test]
fn subscribe_ends_quietly_when_its_reader_has_gone() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for has_further_message in [false, true] {
        let Piped { mut process, out, .. } = subscribe(&fleet, &peer, "t");
        drop(out);
        if has_further_message {
            peer.publish("t", "for nobody");
        }
        let (code, error, _) = process.end();
        assert_eq!((code, error.as_str()), (Some(0), ""));
    }
}

#[test]
fn subscribe_reports_a_restart_of_its_peer_and_prints_each_message_once() {
    let fleet = Fleet::new();
    let (publisher, peer) = (fleet.start(""), fleet.start(""));
    let _subscriber = fleet.handler(&peer, "log", "subscribe t --json > lines");
    let publish = |payloads: [&str; 2]| {
        let body = json!({ "topic": "t", "payloads": payloads });
        assert_eq!(publisher.ask("POST /gossip", &body).0, 202);
    };
    let until_printed = |payload: &str| {
        let field = format!("\"message\":\"{payload}\"");
        fleet.until_file("lines", |text| text.contains(&field) && text.ends_with('\n'))
    };

    publish(["1", "2"]);
    until_printed("2");
    let addr = peer.addr;
    drop(peer);
    publisher.until_listed("former=false", 1);
    publish(["3", "4"]);
    let _peer = fleet.start_at(addr, "");
    until_printed("4");
    publish(["5", "6"]);

    let lines: Vec<Value> =
        until_printed("6").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let payloads: String = lines.iter().filter_map(|line| line["message"].as_str()).collect();
    assert_eq!(payloads, "123456");
    assert_eq!(lines[2], json!({ "missed": null }));
    fleet.until_file("log", |text| text.contains("messages may be lost"));
}

#[test]
fn subscribe_works_in_a_script_and_fails_without_a_peer() {
    let fleet = Fleet::new();
    let mut peer = fleet.start("");
    let line = format!("exec {PEER} --attach {}", peer.addr);
    let mut console = Piped::console(&mut fleet.sandbox.sh(&line));
    console.say(r#"subscribe "a b" --prefix c"#);
    console.read_stderr_until("following");
    peer.publish("a b", "hello");
    assert_eq!(console.hear(), "hello");

    assert_eq!(fleet.attach(&peer, "subscribe ''").0, 2);
    peer.process.kill();
    let (code, _, error) = fleet.attach(&peer, "subscribe t");
    assert!(code == 1 && error.contains("no answer from"), "{error}");
}
