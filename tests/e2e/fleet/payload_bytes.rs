//! Payloads that are not UTF-8 pass through HTTP and the shell unchanged.

use std::fs;

use serde_json::{Value, json};

use super::members::Fleet;
use crate::support::wait::until;

/// The bytes 08 96 01 ff, which Protocol Buffers might write.
const BINARY: &str = "CJYB/w==";

/// Waits until a file has as many bytes as `wanted`, and compares them.
#[track_caller]
fn assert_file(fleet: &Fleet, name: &str, wanted: &[u8]) {
    let read = || fs::read(fleet.sandbox.path(name)).ok().filter(|got| got.len() >= wanted.len());
    let got = until(name, read);
    let difference = got.iter().zip(wanted).position(|(got, wanted)| got != wanted);
    assert_eq!((difference, got.len()), (None, wanted.len()));
}

#[test]
fn bytes_pass_through_each_request_and_both_streams() {
    let fleet = Fleet::new();
    let (peer, other) = (fleet.start(""), fleet.start(""));
    let mut plain = other.follow("/gossip?watch=true", None);
    let mut batched = other.follow("/gossip?watch=true&batches=true", None);

    for body in [
        json!({ "encoding": "base64", "payload": "no base64" }),
        json!({ "encoding": "base64", "payloads": [BINARY, "no base64"] }),
        json!({ "encoding": "hex", "payload": "ff" }),
    ] {
        assert_eq!(peer.ask("POST /gossip", &body).0, 400, "{body}");
    }
    let single = json!({ "encoding": "base64", "payload": BINARY });
    let list = json!({ "encoding": "base64", "topic": "t", "payloads": [BINARY, "dGV4dA=="] });
    assert_eq!([single, list].map(|body| peer.ask("POST /gossip", &body).0), [202, 202]);

    let streamed: Vec<Value> = (0..3).map(|_| plain.event().1).collect();
    let mut in_batches = Vec::new();
    while in_batches.len() < 3 {
        in_batches.extend(batched.event().1["messages"].as_array().unwrap().clone());
    }
    let listed = other.get("/gossip")["messages"].as_array().unwrap().clone();
    let by_id =
        |message: &Value| other.get(&format!("/gossip/{}", message["id"].as_str().unwrap()));
    let singly = streamed.iter().map(by_id).collect();

    for messages in [streamed, in_batches, listed, singly] {
        let bytes: Value = messages.iter().map(|message| message["base64"].clone()).collect();
        assert_eq!(bytes, json!([BINARY, BINARY, null]), "text needs no Base64");
        assert_eq!(messages[2]["message"], "text");
    }
}

#[test]
fn all_of_stdin_reaches_a_subscriber_and_a_handler_unchanged() {
    let fleet = Fleet::new();
    let (peer, other) = (fleet.start(""), fleet.start(""));
    let _subscriber = fleet.handler(&other, "log1", "subscribe t > printed");
    let _handler = fleet.handler(&other, "log2", "on topic t -- sh -c 'cat >> handled'");

    // It begins like UTF-16, and ends like a line.
    let payload: Vec<u8> = [0xff, 0xfe].into_iter().chain(0..=255).chain(*b"\r\n").collect();
    fs::write(fleet.sandbox.path("payload"), &payload).unwrap();
    assert_eq!(fleet.attach(&peer, "publish --topic t - < payload").0, 0);
    assert_file(&fleet, "handled", &payload);
    assert_file(&fleet, "printed", &[&payload[..], b"\n"].concat());

    let (code, _, warning) = fleet.attach(&other, "messages");
    assert!(code == 0 && warning.contains("--json has their bytes in base64"), "{warning}");
}

#[test]
fn blank_input_and_text_that_needs_many_escapes_are_published_unchanged() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let _subscriber = fleet.handler(&peer, "log", "subscribe t > printed");

    let zeros = "\0".repeat(1_000_000);
    for (input, form) in [("", "-"), (" \t", "-"), (&zeros, "-"), (&zeros, "--lines")] {
        fleet.sandbox.write("input", input);
        let (code, _, error) = fleet.attach(&peer, &format!("publish --topic t {form} < input"));
        assert_eq!(code, 0, "{error}");
    }
    assert_file(&fleet, "printed", format!("\n \t\n{zeros}\n{zeros}\n").as_bytes());
}

#[test]
fn lines_of_text_and_of_other_bytes_arrive_unchanged_and_in_order() {
    let fleet = Fleet::new();
    let (peer, other) = (fleet.start(""), fleet.start(""));
    let _subscriber = fleet.handler(&other, "log", "subscribe t > printed");

    // The input takes many reads and requests. Only some of them have lines that are not UTF-8.
    let mut lines = Vec::new();
    for number in 0..20_000 {
        lines.extend(format!("{number} \"ü\"\\\t").bytes());
        match number {
            0 | 9_000..9_100 | 19_999 => lines.extend(b"caf\xe9\0\r\xff"),
            15_000 => lines.extend([b'x'; 300_000]),
            _ => {}
        }
        lines.push(b'\n');
    }
    fs::write(fleet.sandbox.path("lines"), &lines).unwrap();

    let (code, said, error) = fleet.attach(&peer, "publish --topic t --lines < lines");
    assert_eq!((code, said.as_str()), (0, "published messages=20000\n"), "{error}");
    assert_file(&fleet, "printed", &lines);
}

#[test]
fn the_lines_before_one_that_is_too_long_are_published() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    fleet.sandbox.write("lines", &format!("good\n\n{}\nnever\n", "x".repeat((1 << 20) + 1)));
    let (code, _, error) = fleet.attach(&peer, "publish --topic t --lines < lines");
    assert!(code == 2 && error.contains("after 1 messages: line 3 is too long"), "{error}");
    assert_eq!(peer.get("/gossip?last=1")["messages"][0]["message"], "good");
}
