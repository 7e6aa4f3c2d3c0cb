//! `peer --attach ADDR on ...`.

use std::fs;

use serde_json::{Value, json};

use super::members::{Fleet, Member};
use crate::harness::{Running, free_address};
use crate::support::process::PEER;
use crate::support::require::{faketime, require};
use crate::support::wait::until;

#[test]
fn changes_during_a_run_lead_to_one_more_run_with_the_present_members() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let script =
        "echo $RUMORMILL_EVENT >> events; cat >> lists; until [ -e go ]; do sleep 0.01; done";
    let _handler = fleet.handler(&peer, "log", &format!("on members -- sh -c '{script}'"));
    fleet.until_file("lists", |text| text.ends_with('\n'));
    let mut stream = peer.follow("/members?watch=true", None);
    stream.event();
    for value in ["1", "2", "3"] {
        peer.ask("PATCH /tags", &json!({ "v": value }));
        stream.event();
    }
    assert_eq!(fleet.until_file("events", |_| true), "list\n", "one run at a time");
    fs::write(fleet.sandbox.path("go"), "").unwrap();
    let lists = fleet.until_file("lists", |text| text.lines().count() > 1 && text.ends_with('\n'));
    let second: Value = serde_json::from_str(lists.lines().nth(1).unwrap()).unwrap();
    assert_eq!(second["members"][0]["tags"]["v"], "3");
    let other = fleet.start("");
    let events = fleet.until_file("events", |text| text.ends_with("join\n"));
    // The handler may have read the last change only after the second run had begun.
    assert!(
        ["list\ntags\njoin\n", "list\ntags\ntags\njoin\n"].contains(&events.as_str()),
        "{events}"
    );
    fleet.until_file("lists", |text| text.contains(&other.addr.to_string()));
}

#[test]
fn a_payload_stays_text_and_a_failed_command_does_not_end_its_handler() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let nested = format!("{PEER} --attach {} ready > /dev/null", peer.addr);
    let script = format!(
        "{nested}; echo $RUMORMILL_EVENT_TOPIC $RUMORMILL_EVENT_ORIGIN >> got; cat >> got; exit 3"
    );
    let mut handler = fleet.handler(&peer, "log", &format!("on topic 'a b' -- sh -c '{script}'"));
    assert_eq!(fleet.attach(&peer, "publish --topic 'a b' -- '$(touch hacked);  --x'").0, 0);
    peer.publish("a b", "second");
    let head = format!("a b {}\n", peer.addr);
    let got = fleet.until_file("got", |text| text.ends_with("second"));
    assert_eq!(got, format!("{head}$(touch hacked);  --x{head}second"));
    let log =
        fleet.until_file("log", |text| text.matches("has failed (exit status: 3)").count() == 2);
    assert!(!log.contains("is no option") && !fleet.sandbox.path("hacked").exists(), "{log}");
    handler.signal("TERM");
    assert_eq!(handler.end().0, Some(0));
}

#[test]
fn a_handler_survives_a_restart_of_its_peer_and_runs_each_message_once() {
    require!(Faketime);
    let fleet = Fleet::new();
    let (publisher, peer) = (fleet.start(""), fleet.start(""));
    publisher.publish("deploy", "0");
    until("the old message is there", || peer.get("/gossip")["messages"].get(0).cloned());
    let _handler = fleet.handler(&peer, "log", "on topic deploy -- sh -c 'cat >> got'");
    // The message with the latest time comes first.
    let fast = free_address();
    let line = fleet.sandbox.node_line(PEER, fast, &format!("--gossip-count 0 --http {fast}"));
    let mut command = fleet.sandbox.sh(&line);
    command
        .env("LD_PRELOAD", faketime())
        .env("FAKETIME", "+10m")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    let fast = Member { addr: fast, process: Running::start(&mut command) };
    publisher.until_listed("", 3);
    fast.publish("deploy", "1");
    fleet.until_file("got", |text| text == "1");
    let addr = peer.addr;
    drop(peer);
    publisher.until_listed("former=false", 2);
    publisher.publish("deploy", "2");
    let _peer = fleet.start_at(addr, "");
    fleet.until_file("got", |text| text.contains('2'));
    publisher.publish("deploy", "3");
    assert_eq!(fleet.until_file("got", |text| text.contains('3')), "123");
}

#[test]
fn a_stopped_handler_ends_its_command_and_a_missing_command_is_a_mistake() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let script =
        "trap \"sleep 0.2; echo ended > state; exit\" TERM; echo runs > state; sleep 60 & wait";
    let mut handler = fleet.handler(&peer, "log", &format!("on members -- sh -c '{script}'"));
    fleet.until_file("state", |text| text == "runs\n");
    handler.signal("TERM");
    handler.end();
    assert_eq!(fleet.until_file("state", |_| true), "ended\n", "the handler waits for its command");
    let (code, _, error) = fleet.attach(&peer, "on members -- ./missing.sh");
    assert!(code == 2 && error.contains("cannot run ./missing.sh"), "{code} {error}");
}
