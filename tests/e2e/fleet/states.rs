//! `on key`, repeated runs, tags that end, and `--wait`.

use std::fs;

use serde_json::json;

use super::members::{Fleet, Member};
use crate::harness::free_address;
use crate::support::process::PEER;
use crate::support::wait::until;

#[test]
fn on_key_runs_at_its_start_and_for_each_other_value() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let script = "echo $RUMORMILL_EVENT_KEY $RUMORMILL_EVENT $(cat) >> runs";
    let _handler = fleet.handler(&peer, "log", &format!("on key v -- sh -c '{script}'"));
    let mut runs = String::new();
    for (words, run) in [
        ("ready", "v absent\n"),
        ("put v '\"a b\"'", "v value a b\n"),
        ("put v '\"a b\"'", ""),
        ("put v2 1", ""),
        ("put v '{\"a\": 1}'", "v value {\"a\":1}\n"),
        ("delete v", "v absent\n"),
    ] {
        assert_eq!(fleet.attach(&peer, words).0, 0);
        runs += run;
        assert_eq!(fleet.until_file("runs", |text| text.len() >= runs.len()), runs);
    }
}

#[test]
fn a_failed_run_is_repeated_with_growing_pauses_until_one_succeeds() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let start = |(log, subject)| {
        fleet.handler(
            &peer,
            log,
            &format!("on {subject} -- sh -c 'test -e go && echo > {log}.done'"),
        )
    };
    let _handlers = [("key", "key v"), ("members", "members")].map(start);
    for log in ["key", "members"] {
        fleet.until_file(log, |text| {
            text.contains("again in 250ms") && text.contains("again in 500ms")
        });
    }
    fs::write(fleet.sandbox.path("go"), "").unwrap();
    for done in ["key.done", "members.done"] {
        fleet.until_file(done, |_| true);
    }
}

#[test]
fn a_key_is_not_absent_for_a_peer_that_has_not_heard_from_the_others() {
    let fleet = Fleet::new();
    let holder = fleet.start("");
    holder.ask("PUT /kvs/v", &json!({ "value": 1 }));
    let others = [&fleet.seed, &holder.process];
    others.iter().for_each(|other| other.signal("STOP"));
    let addr = free_address();
    let line = fleet.sandbox.node_line(PEER, addr, &format!("--http {addr}"));
    let new = Member { addr, process: fleet.sandbox.start(&line) };
    let _handler = fleet.handler(&new, "log", "on key v -- sh -c 'echo $RUMORMILL_EVENT >> runs'");
    until("it takes writes", || {
        (new.ask("PUT /kvs/other", &json!({ "value": 1 })).0 == 201).then_some(())
    });
    std::thread::sleep(std::time::Duration::from_millis(300));
    others.iter().for_each(|other| other.signal("CONT"));
    assert_eq!(fleet.until_file("runs", |text| text.ends_with('\n')), "value\n");
}

#[test]
fn a_quiet_period_gathers_changes() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    peer.ask("PUT /kvs/v", &json!({ "value": 0 }));
    let _handler = fleet.handler(&peer, "log", "on key v --quiet-period 2s -- sh -c 'cat >> runs'");
    fleet.until_file("runs", |text| text == "0");
    for value in 1..=3 {
        assert_eq!(fleet.attach(&peer, &format!("put v {value}")).0, 0);
    }
    assert_eq!(fleet.until_file("runs", |text| text.len() > 1), "03");
}

#[test]
fn a_tag_with_a_time_to_live_ends_and_is_not_stored() {
    let fleet = Fleet::new();
    let (other, peer) = (fleet.start(""), fleet.start(""));
    assert_eq!(fleet.attach(&peer, "tag set role=web").0, 0);
    assert_eq!(fleet.attach(&peer, "tag set health=ok --ttl 1h").0, 0);
    assert_eq!(peer.ask("PATCH /tags?ttl=200ms", &json!({ "a": "b" })).1["tags"]["a"], "b");
    assert_eq!(peer.ask("PATCH /tags?ttl=0s", &json!({ "a": "b" })).0, 400);
    other.until_listed("tag=health=ok", 1);
    peer.until_listed("tag=a=b", 0);
    other.until_listed("tag=a=b", 0);
    let addr = peer.addr;
    drop(peer);
    assert_eq!(fleet.start_at(addr, "").get("/tags")["tags"], json!({ "role": "web" }));
}

#[test]
fn a_write_or_message_that_no_other_peer_has_is_named_and_fails_with_wait() {
    let fleet = Fleet::new();
    let (peer, commands) = (fleet.start(""), ["put v 1", "publish a", "publish --topic t a"]);
    for words in commands {
        let (code, _, error) = fleet.attach(&peer, words);
        assert!(code == 0 && error.contains("no other peer has it yet"), "{words}: {error}");
        let (code, _, error) = fleet.attach(&peer, &format!("{words} --wait 100ms"));
        assert!(code == 1 && error.contains("no other peer has it after"), "{words}: {error}");
    }
    let other = fleet.start("");
    for words in commands {
        let (code, _, error) = fleet.attach(&peer, &format!("{words} --wait 1m"));
        assert_eq!((code, error.as_str()), (0, ""), "{words}");
    }
    other.process.signal("STOP");
    for words in commands {
        assert_eq!(fleet.attach(&peer, &format!("{words} --wait 200ms")).0, 1, "{words}");
    }
    assert_eq!(fleet.attach(&peer, "members --wait 1s").0, 2);
    assert_eq!(fleet.attach(&peer, "get v > /dev/full").0, 1, "an answer that is lost");
}

#[test]
fn only_a_held_name_gives_the_conflict_exit_code() {
    let fleet = Fleet::new();
    let (peer, words) = (fleet.start(""), "lock job --conflict-exit-code 75 -- true");
    assert_eq!(peer.ask("PUT /claims/job?wait=1m&ttl=10m", &json!(null)).0, 200);
    assert_eq!(fleet.attach(&peer, words).0, 75);
    let without_peer = format!("{PEER} --attach {} {words}", free_address());
    assert_eq!(fleet.sandbox.sh(&without_peer).status().unwrap().code(), Some(1));
}
