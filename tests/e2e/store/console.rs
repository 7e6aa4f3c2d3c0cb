//! The console through a pipe: each command prints one answer on stdout, and nothing else appears
//! there.

use std::io::Write;
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::replicas::{Replicas, ask, get, put};
use crate::harness::Piped;
use crate::support::process::PEER;
use crate::support::wait::until;

/// Starts a peer that gets its commands line by line.
fn start(replicas: &Replicas, named: SocketAddr, options: &[&str]) -> Piped {
    let own = ["127.0.0.1", "0", "--peers", &named.to_string(), "--ephemeral", "--gossip-count=0"];
    Piped::console(&mut replicas.network.sandbox.command(PEER, &[&own, options].concat()))
}

#[test]
fn each_command_gets_one_answer() {
    let mut network = Replicas::on_loopback(2);
    let addrs = network.addrs.clone();
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0, 1]);
    put(addrs[0], "there", json!({"a": [1, null]}));
    let mut console = start(&network, addrs[0], &["--console"]);
    // The first command waits until this replica has the data of the others.
    assert_eq!(console.ask_json("get there")[0]["value"], json!({"a": [1, null]}));
    assert_eq!(console.ask(r#"put k "blue""#), "created");
    assert_eq!(console.ask(r#"put k {"colour": "green"}"#), "replaced");
    assert_eq!(console.ask_json("get k")[0]["value"], json!({"colour": "green"}));
    assert_eq!(console.ask(r#"put "two words" 7"#), "created");
    assert_eq!(console.ask_json("keys"), json!(["k", "there", "two words"]));
    until("another one has it", || {
        let (status, body) = get(addrs[1], "/kvs/two%20words")?;
        (status == 200 && body["value"] == 7).then_some(())
    });
    let versions = console.ask_json(&format!("getpeer {} k", addrs[1]));
    let version = &versions[0];
    assert_eq!(versions.as_array().unwrap().len(), 1);
    assert_eq!(version["value"], json!({"colour": "green"}));
    // printf '{"colour":"green"}' | sha256sum
    let cid = "76f2be6330097b02f5560d70e669ca34a30b1c0d6a37ebd08daefecee19c068d";
    assert_eq!(version["cid"], cid);
    let written: u64 = version["ts"].as_str().unwrap().replace('.', "").parse().unwrap();
    assert!(version["lamport"].as_u64().unwrap() >= written, "{version}");
    let me = version["node_id"].as_str().unwrap().to_owned();
    assert_eq!(version["vc"][&me], 2, "{version}");
    assert!(version["ts"].as_str().unwrap().contains('.'));
    assert_eq!(
        console.ask_json(&format!("getpeer {}", addrs[1])),
        json!(["k", "there", "two words"])
    );
    assert_eq!(console.error_of(&format!("getpeer {} none", addrs[1])), "Key does not exist");
    let me: SocketAddr = me.split('@').next().unwrap().parse().unwrap();
    assert_eq!(console.ask_json(&format!("getpeer {me} k")), versions, "itself, too");
    let peers = console.ask_json("peers");
    let of = |addr: SocketAddr| {
        let all = peers.as_array().unwrap();
        all.iter().find(|peer| peer["address"] == json!(addr)).cloned().unwrap()
    };
    assert_eq!((&of(addrs[0])["status"], &of(me)["neighbour"]), (&json!("alive"), &json!(false)));
    assert_eq!(of(addrs[0])["neighbour"], true, "{peers}");
    let published = console.ask("publish hear, hear");
    console.read_stderr_until(" gossip sent message=\"hear, hear\"");
    let id = published.strip_prefix("published id=").unwrap();
    until("another one hears it", || {
        let messages = get(addrs[1], "/gossip")?.1["messages"].clone();
        messages
            .as_array()?
            .iter()
            .any(|m| m["id"] == id && m["message"] == "hear, hear")
            .then_some(())
    });
    assert_eq!(console.ask_json("messages")[0]["id"], id);
    assert_eq!(console.ask("sync"), "synced peers=2");
    assert_eq!(console.ask("delete k"), "deleted");
    assert_eq!(console.error_of("get k"), "Key does not exist");
    console.say("help");
    console.read_until("getpeer IP:PORT [KEY]");
    console.say("quit");
    assert_eq!(console.process.end().0, Some(1), "two lines have failed");
    network.wait_for_view(&[0, 1]);
}

#[test]
fn concurrent_values_are_siblings_and_control_characters_are_escaped() {
    let mut network = Replicas::on_loopback(1);
    let addr = network.addrs[0];
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    let nothing = json!({"value": "\u{1b}[2J one", "causal-metadata": {}});
    for value in ["\u{1b}[2J one", "\u{9b}31m two"] {
        let mut body = nothing.clone();
        body["value"] = json!(value);
        assert!(ask(addr, "PUT", "/kvs/k%1B", &body).unwrap().0 < 300);
    }
    let mut console = start(&network, addr, &["--console"]);
    let versions = console.ask_json(r#"get "k\u001b""#);
    let values: Vec<&Value> =
        versions.as_array().unwrap().iter().map(|version| &version["value"]).collect();
    assert_eq!(values.len(), 2, "{versions}");
    assert!(values.iter().any(|value| **value == "\u{1b}[2J one"), "{versions}");
    for command in ["keys", r#"get "k\u001b""#, "publish \u{1b}[31mred", "messages"] {
        let answer = console.ask(command);
        assert!(!answer.chars().any(char::is_control), "{command}: {answer:?}");
    }
    let error = console.error_of("\u{9b}31m");
    assert!(!error.chars().any(char::is_control), "{error:?}");
}

#[test]
fn an_invalid_command_gets_an_error_line() {
    let mut network = Replicas::on_loopback(1);
    let addr = network.addrs[0];
    network.start_all(&["--ephemeral"]);
    let nobody = "127.0.0.1:1";
    let mut console = start(&network, addr, &["--console"]);
    for (command, says) in [
        ("fly", "no command"),
        ("put", "<KEY>"),
        ("put k", "<VALUE>"),
        ("put k blue", "in quotes"),
        ("put k null", "null"),
        ("put \"k 1", "quotes"),
        (&format!("put {} 1", "k".repeat(1_025)), "Key is too long"),
        (&format!("put k {}1{}", "[".repeat(65), "]".repeat(65)), "deeper than 64"),
        ("get", "<KEY>"),
        ("get a b", "unexpected argument 'b'"),
        ("get k", "Key does not exist"),
        ("delete k", "Key does not exist"),
        ("getpeer", "IP:PORT"),
        ("getpeer here k", "IP:PORT"),
        (&format!("getpeer {nobody} k"), "connection refused"),
        ("publish", "<TEXT>"),
    ] {
        let error = console.error_of(command);
        assert!(error.contains(says), "{command}: {error}");
    }
    console.process.0.stdin.as_mut().unwrap().write_all(b"put \xff 1\n").unwrap();
    assert_eq!(console.read_stderr_until("error: "), "error: line 17: a command is UTF-8 text");
    console.say("");
    assert_eq!(console.ask("keys"), "[]", "an empty line asks for nothing");
}

#[test]
fn a_write_beyond_a_limit_gets_an_error_line() {
    let mut network = Replicas::on_loopback(1);
    let addr = network.addrs[0];
    network.start_all(&["--ephemeral"]);
    let limits = ["--console", "--max-store-bytes", "1", "--max-key-bytes", "3"];
    let mut console = start(&network, addr, &limits);
    let full = console.error_of("put k 1");
    assert!(full.starts_with("Store is full; ") && full.contains("delete"), "{full}");
    let long = "Key is too long: 4 characters, at most 3 (--max-key-bytes)";
    assert_eq!(console.error_of("put four 1"), long);
    assert_eq!(console.error_of("put sync 1"), "Key is reserved");
    assert_eq!(console.error_of("get four"), "Key does not exist", "another peer may write it");
    assert_eq!(console.ask("keys"), "[]");
}

#[test]
fn end_of_input_causes_a_leave_only_if_commands_are_read() {
    let mut network = Replicas::on_loopback(1);
    network.start_all(&["--ephemeral"]);
    network.wait_for_view(&[0]);
    let addr = network.addrs[0];
    let joined = |count: usize| {
        until("they are in the view", || {
            (get(addr, "/view")?.1["view"].as_array()?.len() == count).then_some(())
        });
    };
    let mut deaf = start(&network, addr, &[]);
    joined(2);
    deaf.say("quit");
    deaf.end_input();
    let mut console = start(&network, addr, &["--console"]);
    joined(3);
    console.say("put last 1"); // without waiting for the answer
    console.end_input();
    assert_eq!(console.process.end().0, Some(0));
    assert_eq!(console.hear(), "created");
    joined(2);
    assert_eq!(get(addr, "/kvs/last").unwrap().1["value"], 1, "what was answered is not lost");
    assert!(deaf.process.is_running(), "the other one does not listen to stdin");
}
