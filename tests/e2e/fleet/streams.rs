//! The streams of members, messages and keys.

use serde_json::{Value, json};

use super::members::{Fleet, Stream};
use crate::harness::{ask_json, free_address};
use crate::order::cluster::{Cluster, put};
use crate::support::wait::until;

/// Reads up to the next change of this kind, and returns it.
fn next_change(stream: &mut Stream, kind: &str) -> Value {
    std::iter::repeat_with(|| stream.event().1).find(|event| event["change"] == kind).unwrap()
}

/// `Stream` checks each event against the description. Other tests have the events of members.
#[test]
fn the_events_of_keys_locks_queries_and_the_log_are_described() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let expect = |stream: &mut Stream, kinds: &[&str]| {
        for kind in kinds {
            assert_eq!(stream.event().0, *kind);
        }
    };
    expect(&mut peer.follow("/events?last=3", None), &["", "", ""]);
    expect(&mut peer.follow("/gossip?watch=true&clock=true", None), &["synced"]);

    peer.ask("PUT /kvs/k", &json!({"value": 1}));
    let mut keys = peer.follow("/kvs?watch=true&initial=true", Some("0"));
    expect(&mut keys, &["missed", "", "synced"]);
    peer.ask("PUT /kvs/k", &json!({"value": 2, "ttl": "1h", "causal-metadata": {}}));
    peer.ask("DELETE /kvs/k", &Value::Null);
    expect(&mut keys, &["", ""]);

    let mut holders = peer.follow("/claims/job?watch=true", None);
    let claim = "PUT /claims/job?hold=connection&wait=1m".to_owned();
    let mut grant = Stream::of_request(peer.addr, claim, None);
    expect(&mut grant, &["granted", "renewed"]);
    expect(&mut holders, &["", ""]);

    let mut queries = peer.follow("/queries/load", None);
    expect(&mut queries, &["serving"]);
    peer.ask("POST /queries/load?timeout=1s", &Value::Null);
    expect(&mut queries, &[""]);
}

#[test]
fn every_peer_streams_joins_tags_leaves_and_deaths() {
    let fleet = Fleet::new();
    let peers: Vec<_> = (0..6).map(|_| fleet.start("--links 1")).collect();
    let mut streams = Vec::new();
    for peer in &peers {
        peer.until_listed("", 6);
        let mut stream = peer.follow("/members?watch=true", None);
        let (kind, list) = stream.event();
        assert_eq!((kind.as_str(), list["members"].as_array().unwrap().len()), ("list", 6));
        streams.push(stream);
    }
    let mut expect = |kind, addr: std::net::SocketAddr, tags: Value| {
        for stream in &mut streams {
            let change = next_change(stream, kind);
            assert_eq!((&change["address"], &change["tags"]), (&json!(addr), &tags), "{kind}");
        }
    };
    let (dying, web) = (fleet.start(""), json!({ "role": "web" }));
    expect("join", dying.addr, Value::Null);
    peers.iter().for_each(|peer| peer.until_listed("", 7));
    dying.ask("PATCH /tags", &web);
    expect("tags", dying.addr, web.clone());
    dying.process.signal("KILL");
    expect("death", dying.addr, web);
    let leaving = fleet.start("");
    expect("join", leaving.addr, Value::Null);
    leaving.process.signal("TERM");
    expect("leave", leaving.addr, Value::Null);
}

#[test]
fn a_stream_of_members_resumes_and_shows_a_member_that_stops_matching() {
    let fleet = Fleet::new();
    let (peer, path) = (fleet.start("--tag role=web"), "/members?watch=true&tag=role=web");
    let mut stream = peer.follow(path, None);
    stream.event();
    for tags in [json!({ "role": "db" }), json!({ "role": "cache" }), json!({ "role": "web" })] {
        peer.ask("PUT /tags", &tags);
    }
    let mut resumed = peer.follow(path, Some(&stream.last_id));
    assert_ne!(resumed.event().1["tags"]["role"], "web");
    assert_eq!(resumed.event().1["tags"]["role"], "web");
    let mut stranger = peer.follow(path, Some("7"));
    assert_eq!(stranger.event(), ("missed".to_owned(), json!({ "missed": null })));
    assert_eq!(stranger.event().0, "list");
}

#[test]
fn a_stream_has_whole_new_messages_also_at_a_peer_that_fetches_old_ones() {
    let fleet = Fleet::new();
    let first = fleet.start("");
    first.publish("deploy", "old");
    // The newcomer can fetch the old message only after its stream has begun.
    first.process.signal("STOP");
    let second = fleet.start_until("GET /health", free_address(), "");
    let mut stream = second.follow("/gossip?watch=true&topic=deploy", None);
    let mut with_old = second.follow("/gossip?watch=true&old=true", None);
    first.process.signal("CONT");
    assert_eq!(with_old.event().1["message"], "old");
    let long = "line\n".repeat(100_000);
    first.publish("other", "not wanted");
    first.publish("deploy", &long);
    let message = stream.event().1;
    assert!(message["message"] == long, "the old message and the other topic are left out");
    assert_eq!((&message["origin"], &message["topic"]), (&json!(first.addr), &json!("deploy")));
    assert!(message["published"].is_string() && message["id"].is_string());
    first.publish("deploy", "while away");
    let mut resumed = second.follow("/gossip?watch=true&topic=deploy", Some(&stream.last_id));
    assert_eq!(resumed.event().1["message"], "while away");
}

#[test]
fn a_message_that_may_be_behind_a_later_one_is_flagged_at_another_peer() {
    let fleet = Fleet::new();
    let first = fleet.start("");
    let path = "/gossip?watch=true&repeats=true&topic=news";
    let mut stream = first.follow(path, None);
    for payload in ["1", "2"] {
        first.publish("news", payload);
        assert_eq!(stream.event().1.get("incomplete"), None);
    }

    let second = fleet.start("");
    first.publish("news", "3");
    let mut resumed = second.follow(path, Some(&stream.last_id));
    assert_eq!(resumed.event().0, "missed");
    for (payload, reason) in [("1", Some("turn")), ("2", Some("turn")), ("3", None)] {
        let message = resumed.event().1;
        assert_eq!(message["message"], payload);
        assert_eq!(message["reason"].as_str(), reason);
    }
}

#[test]
fn a_stream_goes_on_inside_a_list_at_another_peer() {
    let fleet = Fleet::new();
    let (first, second) = (fleet.start(""), fleet.start(""));
    let path = "/gossip?watch=true&topic=news";
    let mut stream = first.follow(path, None);

    // Many messages of a list are published in one millisecond.
    let payloads: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    let list = json!({ "topic": "news", "payloads": payloads });
    assert_eq!(first.ask("POST /gossip", &list).0, 202);
    for (payload, next) in payloads.iter().zip(&payloads[1..]).take(20) {
        assert_eq!(stream.event().1["message"], *payload);

        let mut resumed = second.follow(path, Some(&stream.last_id));
        assert_eq!(resumed.event().0, "missed");
        let message = resumed.event().1;
        assert_eq!((&message["message"], message.get("incomplete")), (&json!(next), None));
    }
}

#[test]
fn topics_and_prefixes_select_each_message_once() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let filter = "topic=news&topic=room/1&topic=job/*&topic-prefix=room/&topic-prefix=x";
    let mut stream = peer.follow(&format!("/gossip?watch=true&{filter}"), None);
    for (other, wanted) in [("newsletter", "room/1"), ("room", "room/2"), ("job/1", "news")] {
        peer.publish(other, "text");
        peer.publish(wanted, "text");
        assert_eq!(stream.event().1["topic"], wanted);
    }
    assert_eq!(peer.get(&format!("/gossip?{filter}"))["messages"].as_array().unwrap().len(), 3);
}

#[test]
fn synced_separates_the_messages_before_a_resumption_from_later_ones() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut first = peer.follow("/gossip?watch=true&topic=a", None);
    peer.publish("a", "text");
    assert_eq!(first.event().1.get("clock"), None);
    // Each of these fills a batch.
    peer.publish("b", &"x".repeat(100_000));
    peer.publish("b", &"y".repeat(100_000));
    let mut resumed = peer.follow("/gossip?watch=true&topic=b&clock=true", Some(&first.last_id));
    let mut events = vec![resumed.event(), resumed.event(), resumed.event()];
    peer.publish("b", "later");
    events.push(resumed.event());
    assert_eq!(events[2].0, "synced");
    assert!(events.is_sorted_by_key(|(_, data)| data["clock"].as_u64().unwrap()));
}

#[test]
fn a_filtered_stream_of_members_carries_its_position() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let mut stream = peer.follow("/members?watch=true&tag=role=web", None);
    stream.event();
    let listed = stream.last_id.clone();
    peer.ask("PUT /tags", &json!({ "role": "db" }));
    assert_eq!(stream.any_event(), (String::new(), Value::Null));
    assert_ne!(stream.last_id, listed);
}

#[test]
fn a_watch_of_changed_values_gets_no_renewal() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    let put = |value: u8| peer.ask("PUT /kvs/service", &json!({ "value": value, "ttl": "1h" }));
    put(1);
    let path = "/kvs?watch=true&changed=true";
    let [mut plain, mut initial] =
        [path, &format!("{path}&initial=true")].map(|path| peer.follow(path, None));
    assert_eq!(
        (initial.event().1["value"].take(), initial.event().0),
        (json!(1), "synced".to_owned())
    );
    for value in [1, 1, 1, 2, 2, 1] {
        put(value);
    }
    peer.ask("DELETE /kvs/service", &Value::Null);
    put(1);
    assert_eq!(plain.event().1["value"], 2);
    // The present value is 1, which the resuming client has not had since it got the 2.
    let mut resumed = peer.follow(path, Some(&plain.last_id));
    let values = |stream: &mut Stream, count| {
        (0..count).map(|_| stream.event().1["value"].take()).collect::<Value>()
    };
    assert_eq!(values(&mut plain, 3), json!([1, null, 1]));
    assert_eq!(values(&mut initial, 4), json!([2, 1, null, 1]));
    assert_eq!(values(&mut resumed, 4), json!([2, 1, null, 1]));
}

#[test]
fn a_replica_that_has_never_been_synced_sends_synced_only_once_it_is() {
    let mut cluster = Cluster::on_loopback();
    let old = cluster.start_processes(0..1)[0];
    (0..20).for_each(|number| put(old, &format!("key/{number}"), number));
    for seed in cluster.network.seeds() {
        cluster.network.kill(seed);
    }
    let new = cluster.network.start_peer(&["--http", "127.0.0.1:0"]);
    let new = cluster.network.http_of(new);
    until("it serves", || (ask_json(new, "PUT /kvs/own", r#"{"value":1}"#).0 == 201).then_some(()));
    let mut stream = Stream::open(new, "/kvs?watch=true&initial=true", None);
    let (kind, change) = stream.event();
    assert_eq!((kind.as_str(), &change["key"], stream.last_id.as_str()), ("", &json!("own"), "0"));

    for seed in cluster.network.seeds() {
        cluster.network.start_seed(seed);
    }
    let mut keys = 0;
    loop {
        match stream.event().0.as_str() {
            "synced" => break,
            "missed" => keys = 0,
            _ => keys += 1,
        }
    }
    assert_eq!(keys, 21);
}
