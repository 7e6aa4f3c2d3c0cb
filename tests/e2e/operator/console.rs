//! The output of the console through a pipe.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::harness::{Piped, Sandbox, free_address};
use crate::support::process::PEER;
use crate::support::wait::until;

/// Starts a peer that gets its commands line by line.
fn start(sandbox: &Sandbox, at: SocketAddr) -> Piped {
    let mut command = sandbox.node(PEER, at, &["--gossip-count=0", "--ephemeral", "--console"]);
    Piped::console(&mut command)
}

#[test]
fn get_prints_versions_as_getpeer_does() {
    let sandbox = Sandbox::new();
    let _seed = sandbox.start_seed("--ephemeral");
    let at = free_address();
    let mut one = start(&sandbox, at);
    assert_eq!(one.ask("put k \"blue\""), "created");
    let mut other = start(&sandbox, free_address());
    let shown = one.ask_json("get k");
    let versions = shown.as_array().expect("a list of versions");
    assert_eq!(versions.len(), 1, "{shown}");
    for key in ["value", "vc", "lamport", "node_id", "ts", "cid"] {
        assert!(versions[0].get(key).is_some(), "{key} is not in {shown}");
    }
    assert_eq!(versions[0]["value"], "blue");
    assert_eq!(other.ask_json(&format!("getpeer {at} k")), shown, "the same of another peer");
    assert_eq!(other.error_of("get nothing"), "Key does not exist");
}

#[test]
fn messages_takes_a_number_and_prints_the_newest_last() {
    let sandbox = Sandbox::new();
    let _seed = sandbox.start_seed("--ephemeral");
    let mut peer = start(&sandbox, free_address());
    for text in ["one", "two", "three"] {
        assert!(peer.ask(&format!("publish {text}")).starts_with("published id="));
    }
    let texts = |shown: Value| -> Vec<Value> {
        shown.as_array().unwrap().iter().map(|message| message["message"].clone()).collect()
    };
    assert_eq!(texts(peer.ask_json("messages")), ["one", "two", "three"]);
    assert_eq!(texts(peer.ask_json("messages 2")), ["two", "three"]);
    assert_eq!(texts(peer.ask_json("messages 9")), ["one", "two", "three"]);
    assert_eq!(peer.ask_json("messages 0"), json!([]));
    for wrong in ["messages -1", "messages all", "messages 1 2"] {
        assert!(peer.error_of(wrong).ends_with("try help"), "{wrong}");
    }
}

#[test]
fn members_is_an_alias_of_peers_and_shows_departure_times() {
    let sandbox = Sandbox::new();
    let _seed = sandbox.start_seed("--ephemeral");
    let mut peer = start(&sandbox, free_address());
    let at = free_address();
    let mut leaver = sandbox.start_peer(at, "--ephemeral");
    let find = |shown: Value| {
        let found = shown.as_array().unwrap().iter().find(|m| m["address"] == at.to_string());
        found.cloned()
    };
    let status = |member: &Value| member["status"].as_str().unwrap().to_owned();
    // The link opens a moment after the peer has become a member, and could open between the two
    // answers below.
    let _ = until("it is shown as a member and neighbour", || {
        find(peer.ask_json("members"))
            .filter(|member| status(member) == "alive" && member["neighbour"] == true)
    });
    assert_eq!(peer.ask_json("members"), peer.ask_json("peers"));
    leaver.signal("TERM");
    assert_eq!(leaver.end().0, Some(0));
    let gone = loop {
        if let Some(member) = find(peer.ask_json("members")).filter(|m| status(m) != "alive") {
            break member;
        }
        assert!(peer.process.is_running());
    };
    assert_eq!(gone["status"], "left");
    let went = gone["gone"].as_str().unwrap_or_else(|| panic!("no time in {gone}"));
    assert!(chrono::DateTime::parse_from_rfc3339(went).is_ok(), "{gone}");
}
