//! A peer keeps a delivered message until its subscribers have read it.

use std::ops::Range;

use serde_json::json;

use super::members::{Fleet, Member, Stream};
use crate::harness::metric;
use crate::support::cpu::heavy_load;
use crate::support::wait::until;

const ALERTS: &str = "/gossip?watch=true&topic=alerts";
const ALL: &str = "/gossip?watch=true";
/// The log would have each payload.
const QUIET: &str = "--log-level warn --gossip-count 0";
/// More than the 16 MiB that the message list keeps of one publisher.
const LONG_MESSAGES: Range<u64> = 0..20;
const LONG: usize = 1_000_000;

/// Publishes messages that begin with their numbers, and are about `bytes` long.
fn publish(peer: &Member, topic: &str, mut numbers: Range<u64>, bytes: usize) {
    let padding = "x".repeat(bytes);
    let most = (LONG / bytes.max(1_000)).max(1);
    while !numbers.is_empty() {
        let payloads = numbers.clone().take(most).map(|number| format!("{number} {padding}"));
        let body = json!({ "topic": topic, "payloads": payloads.collect::<Vec<_>>() });
        numbers.start += peer.ask("POST /gossip", &body).1["accepted"].as_u64().unwrap();
    }
}

/// Reads the messages with these numbers. No other event may come between them.
#[track_caller]
fn expect(stream: &mut Stream, numbers: Range<u64>) {
    for number in numbers {
        let (kind, event) = stream.event();
        assert_eq!(kind, "", "{event} in place of message {number}");
        let text = event["message"].as_str().unwrap();
        assert_eq!(text.split(' ').next().unwrap(), number.to_string());
    }
}

/// Opens a stream, and returns it once it has its first id.
fn follow(peer: &Member, path: &str) -> Stream {
    let mut stream = peer.follow(path, None);
    stream.any_event();
    stream
}

#[test]
fn a_client_that_pauses_gets_more_messages_than_the_list_keeps() {
    let _load = heavy_load();
    let fleet = Fleet::new();
    let peer = fleet.start(QUIET);
    let mut stream = follow(&peer, ALL);
    publish(&peer, "t", 0..20_000, 1_000);
    assert!(metric(peer.addr, "dropped_total{limit=\"messages\"}") > 0, "the list keeps them all");
    expect(&mut stream, 0..20_000);
}

#[test]
fn a_burst_that_turns_the_message_list_over_is_no_warning() {
    let _load = heavy_load();
    let fleet = Fleet::new();
    let peer = fleet.start("--gossip-count 0");
    publish(&peer, "t", LONG_MESSAGES, LONG);

    let line = until("the limit is logged", || {
        let log = fleet.sandbox.log();
        log.lines().find(|line| line.contains("over the limit limit=messages")).map(str::to_owned)
    });
    assert!(line.contains(" INFO ") && line.contains("subscribers"), "{line}");
    assert!(line.contains("a message was evicted from the message list: the list is full"));
}

#[test]
fn a_client_that_returns_loses_nothing_to_another_topic() {
    let _load = heavy_load();
    let fleet = Fleet::new();
    let peer = fleet.start(QUIET);

    // The first alert is lost with the connection.
    let mut broken = follow(&peer, ALERTS);
    let last_id = broken.last_id.clone();
    publish(&peer, "alerts", 0..1, 10);
    expect(&mut broken, 0..1);
    drop(broken);

    publish(&peer, "alerts", 1..3, 10);
    publish(&peer, "other", LONG_MESSAGES, LONG);
    publish(&peer, "alerts", 3..4, 10);
    assert!(metric(peer.addr, "subscriber_memory_bytes") < LONG, "the other topic is kept");
    expect(&mut peer.follow(ALERTS, Some(&last_id)), 0..4);

    // The client for Python resumes with a further topic for each new subscription.
    let wider = format!("{ALERTS}&topic=news");
    expect(&mut peer.follow(&format!("{wider}&clock=true"), Some(&last_id)), 0..4);

    // Any other client wants the past of that topic too, which may be among the dropped messages.
    let mut resumed = peer.follow(&wider, Some(&last_id));
    assert_eq!(resumed.event().0, "missed");
    expect(&mut resumed, 0..4);
}

#[test]
fn a_client_that_resumes_at_an_early_id_loses_nothing_to_the_read_messages_of_other_topics() {
    let _load = heavy_load();
    let fleet = Fleet::new();
    let peer = fleet.start(QUIET);

    // The client has received 3 MB of jobs, and has finished the first one.
    let jobs = "/gossip?watch=true&topic=jobs";
    let mut stream = follow(&peer, jobs);
    publish(&peer, "jobs", 0..30, LONG / 10 - 100);
    expect(&mut stream, 0..1);
    let last_finished = stream.last_id.clone();
    expect(&mut stream, 1..30);

    for topic in (0..20).map(|number| format!("other-{number}")) {
        let mut other = follow(&peer, &format!("/gossip?watch=true&topic={topic}"));
        publish(&peer, &topic, 0..2, LONG);
        expect(&mut other, 0..2);
    }

    drop(stream);
    expect(&mut peer.follow(jobs, Some(&last_finished)), 1..30);
}

#[test]
fn a_client_whose_messages_were_not_kept_gets_a_gap_and_then_those_of_the_list() {
    let _load = heavy_load();
    let fleet = Fleet::new();
    let peer = fleet.start(QUIET);

    // The peer keeps only the messages of the topic that the client has followed.
    let other = follow(&peer, ALERTS);
    let last_id = other.last_id.as_str();
    publish(&peer, "t", LONG_MESSAGES, LONG);
    assert!(metric(peer.addr, "subscriber_memory_bytes") < LONG);

    // No id may come before the gap, because the client could resume with it.
    let mut resumed = peer.follow(ALL, Some(last_id));
    let (kind, gap) = resumed.any_event();
    assert_eq!((kind.as_str(), resumed.last_id.as_str()), ("missed", last_id));
    expect(&mut resumed, gap["missed"].as_u64().unwrap()..LONG_MESSAGES.end);
}

#[test]
#[ignore = "deep suite"]
fn a_client_that_does_not_read_delays_nobody_and_learns_how_many_it_missed() {
    let _load = heavy_load();
    let fleet = Fleet::new();
    let peer = fleet.start(QUIET);
    let mut reading = follow(&peer, ALL);
    let mut stalled = follow(&peer, ALL);
    for number in 0..200 {
        publish(&peer, "t", number..number + 1, LONG);
        expect(&mut reading, number..number + 1);
    }
    assert!(metric(peer.addr, "subscriber_memory_bytes") <= 128 << 20);

    // The first messages have waited in its connection.
    let mut first = 0;
    let missed = loop {
        match stalled.event().1["missed"].as_u64() {
            Some(missed) => break missed,
            None => first += 1,
        }
    };
    assert!(200 - first - missed > 64, "{first} came, and {missed} were missed");
    expect(&mut stalled, first + missed..200);
}

#[test]
fn a_slow_handler_runs_for_more_messages_than_the_list_keeps() {
    let _load = heavy_load();
    let fleet = Fleet::new();
    let peer = fleet.start(QUIET);
    let script = "until [ -e go ]; do sleep 0.01; done; cut -d \" \" -f 1 >> numbers";
    let _handler = fleet.handler(&peer, "log", &format!("on topic t -- sh -c '{script}'"));

    let numbers = 0..2 * LONG_MESSAGES.end;
    publish(&peer, "t", numbers.clone(), LONG);
    std::fs::write(fleet.sandbox.path("go"), "").unwrap();

    let expected: String = numbers.clone().map(|number| format!("{number}\n")).collect();
    let last = format!("{}\n", numbers.end - 1);
    let read = || std::fs::read_to_string(fleet.sandbox.path("numbers")).ok();
    assert_eq!(until("the last run", || read().filter(|text| text.ends_with(&last))), expected);
}
