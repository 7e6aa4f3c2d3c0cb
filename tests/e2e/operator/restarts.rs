//! A process that has just restarted gives its clients the whole answer, or 503.

use std::net::SocketAddr;

use serde_json::Value;

use crate::harness::{Running, Sandbox, free_address};
use crate::support::http::{self, Response};
use crate::support::process::{PEER, SEED};
use crate::support::wait::{TIMEOUT, until};

/// The status and body of an answer. None if nothing listens. Each 503 has to have `Retry-After`.
fn ask(to: SocketAddr, request: &str, body: &str) -> Option<(u16, Value)> {
    let sent = http::send(to, request, &[&format!("Host: {to}")], body.as_bytes(), TIMEOUT);
    let Response { status, head, body, .. } = sent.ok().filter(|response| response.is_complete)?;
    assert!(status != 503 || head.contains("retry-after: 1"), "{head}");
    Some((status, serde_json::from_str(&body).ok()?))
}

/// The first answer that is not 503.
fn first_answer(to: SocketAddr, request: &str) -> (u16, Value) {
    until(request, || ask(to, request, "").filter(|(status, _)| *status != 503))
}

fn start(sandbox: &Sandbox, program: &str, at: SocketAddr, options: &str) -> Running {
    let line = format!("exec {program} {} {} --http {at} {options}", at.ip(), at.port());
    sandbox.start(&line)
}

fn start_without_seeds(sandbox: &Sandbox, at: SocketAddr, contact: SocketAddr) -> Running {
    start(sandbox, PEER, at, &format!("--peers {contact} --ephemeral --gossip-count 0"))
}

fn count(members: &Value, status: &str) -> usize {
    members["members"].as_array().unwrap().iter().filter(|it| it["status"] == status).count()
}

fn wait_for_members(at: SocketAddr, alive: usize, all: usize) {
    until("the members", || {
        let (_, members) = ask(at, "GET /members", "").filter(|(status, _)| *status == 200)?;
        let gone = count(&members, "dead") + count(&members, "left");
        (count(&members, "alive") == alive && alive + gone == all).then_some(())
    });
}

#[test]
fn a_first_peer_that_lost_its_data_is_found_and_answers_no_404() {
    let sandbox = Sandbox::new();
    let at: Vec<SocketAddr> = (0..14).map(|_| free_address()).collect();
    // The survivors 2 and 3 name only peer 1, which dies. Ten others name the first peer.
    let contact = |number| if matches!(number, 2 | 3) { at[1] } else { at[0] };
    let mut peers: Vec<Running> =
        (0..14).map(|number| start_without_seeds(&sandbox, at[number], contact(number))).collect();
    wait_for_members(at[2], 14, 14);
    until("a write", || {
        ask(at[2], "PUT /kvs/key", r#"{"value": 1}"#).filter(|(status, _)| *status == 201)
    });
    peers.truncate(4);
    let _ = peers[1].0.kill();
    wait_for_members(at[2], 3, 14);
    for signal in ["KILL", "TERM", "KILL"] {
        peers[0].signal(signal);
        peers[0].end();
        wait_for_members(at[2], 2, 14);
        peers[0] = start_without_seeds(&sandbox, at[0], at[0]);
        until("it listens", || ask(at[0], "GET /ready", ""));
        // A peer that is found too late founds a network, and lists only itself.
        let (_, members) = first_answer(at[0], "GET /members");
        assert_eq!(count(&members, "alive"), 3, "{signal}: {members}");
        assert_eq!(first_answer(at[0], "GET /kvs/key").0, 200, "{signal}");
        wait_for_members(at[2], 3, 14);
    }
}

#[test]
fn a_first_peer_that_is_new_holds_a_request_until_it_serves() {
    let (sandbox, at) = (Sandbox::new(), free_address());
    let _peer = start_without_seeds(&sandbox, at, at);
    until("it listens", || ask(at, "GET /ready", ""));
    // The answer would be 503 if the peer waited longer to be found than a request waits.
    assert_eq!(ask(at, "GET /kvs/key", "").unwrap().0, 404);
    assert_eq!(ask(at, "GET /ready", "").unwrap().0, 200, "it serves only once it is ready");
}

#[test]
fn members_are_503_until_the_whole_list_and_its_tags_are_known() {
    let sandbox = Sandbox::new();
    let seeds = [free_address(), free_address(), free_address()];
    std::fs::write(sandbox.path("c"), seeds.map(|seed| format!("{seed}\n")).concat()).unwrap();
    let seed = |number: usize| start(&sandbox, SEED, seeds[number], "c");
    let peer = |at, tag: &str| start(&sandbox, PEER, at, &format!("c --ephemeral {tag}"));
    let (_first, at) = (seed(0), free_address());
    let mut watched = peer(at, "");
    for (to, request) in [(seeds[0], "GET /members"), (at, "GET /members"), (at, "GET /view")] {
        assert_eq!(until("it listens", || ask(to, request, "")).0, 503, "{to} {request}");
    }
    let others = [seed(1), seed(2)];
    let _backends: Vec<Running> = (0..3).map(|_| peer(free_address(), "--tag role=web")).collect();
    let backends = "GET /members?tag=role=web";
    until("three backends", || {
        ask(at, backends, "").filter(|(status, it)| *status == 200 && count(it, "alive") == 3)
    });
    for _ in 0..10 {
        drop(watched);
        watched = peer(at, "");
        assert_eq!(count(&first_answer(at, backends).1, "alive"), 3);
    }
    drop(others);
    assert_eq!(ask(at, backends, "").unwrap().0, 200, "a known list stays known");
    drop(watched);
    let _watched = peer(at, "");
    until("it misses the quorum", || {
        let (_, ready) = ask(at, "GET /ready", "")?;
        (ready["seeds_reachable"] == 1).then_some(())
    });
    assert_eq!(ask(at, backends, "").unwrap().0, 503);
}

#[test]
fn a_peer_that_restarts_without_tags_does_not_show_its_old_ones() {
    let (sandbox, other, at) = (Sandbox::new(), free_address(), free_address());
    let seed = sandbox.start_seed("--ephemeral");
    let witness = start(&sandbox, PEER, other, "c --ephemeral");
    let mut running = None;
    let mut incarnation = Value::Null;
    for (options, tags) in [("--tag a=b", 1), ("--tag a=b", 1), ("", 0)] {
        // While the others are paused, the restart is no death.
        [&seed, &witness].iter().for_each(|process| process.signal("STOP"));
        drop(running.take());
        let _peer = running.insert(start(&sandbox, PEER, at, &format!("c --ephemeral {options}")));
        until("it listens", || ask(at, "GET /ready", ""));
        [&seed, &witness].iter().for_each(|process| process.signal("CONT"));
        let record = until("its new run", || {
            let (_, list) = ask(other, "GET /members", "")?;
            let is_new =
                |it: &&Value| it["address"] == at.to_string() && it["incarnation"] != incarnation;
            let record = list["members"].as_array()?.iter().find(is_new)?.clone();
            (tags == 0 || record["tags"]["a"] == "b").then_some(record)
        });
        assert_eq!(record["tags"].as_object().map_or(0, |tags| tags.len()), tags, "{record}");
        assert_eq!(first_answer(at, "GET /members").0, 200);
        incarnation = record["incarnation"].clone();
    }
    let log = sandbox.log();
    assert!(!log.contains("limit=links_brief"), "it had to wait for a link:\n{log}");
}
