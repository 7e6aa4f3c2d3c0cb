//! Once changes have stopped, each stream and handler has the state that a plain GET shows, or was told of
//! a gap.

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Value, json};

use super::members::{Fleet, Member, Stream, balancer};
use crate::harness::free_address;
use crate::support::process::PEER;
use crate::support::wait::until;

const MEMBERS: &str = "/members?watch=true";
const QUICK: &str = "--suspect-timeout 1s --ping-interval 100ms";

/// A client whose first connection breaks after some events.
struct Breaking<'a> {
    peer: &'a Member,
    path: &'a str,
    last_id: String,
    events: Vec<(String, Value)>,
}

impl<'a> Breaking<'a> {
    /// Reads `count` events, including those that have only an id.
    fn after(count: usize, peer: &'a Member, path: &'a str, last: &str) -> Self {
        let mut stream = peer.follow(path, Some(last));
        let events = (0..count).map(|_| stream.any_event()).collect();
        Self { peer, path, last_id: stream.last_id, events }
    }

    /// Resumes, and reads up to the event that has the text `end`. Returns all events with data.
    fn resume_until(mut self, end: &str) -> Vec<(String, Value)> {
        let mut stream = self.peer.follow(self.path, Some(&self.last_id));
        while !self.events.last().is_some_and(|(_, data)| data.to_string().contains(end)) {
            self.events.push(stream.event());
        }
        self.events.retain(|(_, data)| !data.is_null());
        self.events
    }
}

fn put(peer: &Member, key: &str, value: &str) {
    assert!(peer.ask(&format!("PUT /kvs/{key}"), &json!({ "value": value })).0 < 300);
}

/// The members as a client knows them from a stream without a filter.
#[derive(Default)]
struct Mirror(BTreeMap<String, Value>);

impl Mirror {
    fn of(list: &Value) -> Self {
        let members = list["members"].as_array().unwrap().iter();
        Self(members.map(|member| (member["address"].to_string(), member.clone())).collect())
    }

    fn apply(&mut self, (kind, mut event): (String, Value)) {
        match (kind.as_str(), event.as_object_mut().unwrap().remove("change")) {
            ("list", _) => *self = Self::of(&event),
            (_, Some(change)) if change == "forgotten" => {
                self.0.remove(&event["address"].to_string());
            }
            (_, Some(_)) => _ = self.0.insert(event["address"].to_string(), event),
            (_, None) => {}
        }
    }

    /// Reads the stream until this is what the peer lists.
    fn catch_up(&mut self, stream: &mut Stream, peer: &Member) {
        while self.0 != Self::of(&peer.get("/members")).0 {
            self.apply(stream.event());
        }
    }
}

#[test]
fn a_client_from_another_peer_is_told_of_its_gap_wherever_its_connection_breaks() {
    let fleet = Fleet::new();
    let (other, peer) = (fleet.start(""), fleet.start(""));
    let paths = ["/kvs?watch=true", "/gossip?watch=true", "/events", MEMBERS];
    let ids = paths.map(|path| {
        let mut stream = other.follow(path, None);
        other.ask("POST /gossip", &json!({ "payload": path }));
        stream.any_event();
        stream.last_id
    });
    let _recording = peer.follow(paths[0], None);
    ["a", "b"].iter().for_each(|key| put(&peer, key, "1"));
    // The events that each stream has at once.
    for ((path, id), most) in paths.iter().zip(&ids).zip([4, 4, 3, 2]) {
        for count in 0..=most {
            let client = Breaking::after(count, &peer, path, id);
            let end = format!("end-{count}-{}", path.len());
            put(&peer, "a", &end);
            peer.ask("POST /gossip", &json!({ "payload": end }));
            peer.ask("PATCH /tags", &json!({ "a": end }));
            let events = client.resume_until(&end);
            assert_eq!(events[0].0, "missed", "{path} after {count}");
            let mut ids: Vec<_> = events.iter().filter_map(|(_, it)| it["id"].as_str()).collect();
            ids.sort_unstable();
            assert!(ids.windows(2).all(|two| two[0] != two[1]), "a message twice: {events:?}");
            if *path == MEMBERS {
                let mut mirror = Mirror::default();
                events.into_iter().for_each(|event| mirror.apply(event));
                assert_eq!(mirror.0, Mirror::of(&peer.get("/members")).0, "after {count}");
            }
        }
    }
}

#[test]
fn a_copy_of_the_store_ends_right_wherever_its_connection_breaks() {
    let fleet = Fleet::new();
    let peer = fleet.start("");
    for count in 0..=4 {
        ["a", "b", "z"].iter().for_each(|key| put(&peer, key, "1"));
        let client = Breaking::after(count, &peer, "/kvs?watch=true&initial=true", "");
        peer.ask("DELETE /kvs/a", &Value::Null);
        put(&peer, "z", "end");
        let mut copy = json!({});
        for (kind, event) in client.resume_until("\"end\"") {
            match (event["key"].as_str(), &event["value"]) {
                _ if kind == "missed" => copy = json!({}),
                (Some(key), Value::Null) => _ = copy.as_object_mut().unwrap().remove(key),
                (Some(key), value) => copy[key] = value.clone(),
                (None, _) => {}
            }
        }
        assert_eq!(copy, peer.get("/kvs?values=true")["values"], "after {count}");
    }
}

#[test]
fn messages_of_one_millisecond_come_once_over_connections_that_break_after_each() {
    let fleet = Fleet::new();
    let (publisher, peer, path) = (fleet.start(""), fleet.start(""), "/gossip?watch=true");
    let mut stream = publisher.follow(path, None);
    stream.any_event();
    std::thread::scope(|scope| {
        for number in 0..30 {
            let publisher = &publisher;
            scope.spawn(move || publisher.publish("t", &number.to_string()));
        }
    });
    let mut numbers = Vec::new();
    while numbers.len() < 30 {
        stream = peer.follow(path, Some(&stream.last_id));
        let mut texts = std::iter::repeat_with(|| stream.event().1["message"].take());
        numbers.extend(texts.find_map(|text| text.as_str()?.parse::<u8>().ok()));
    }
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..30));
}

#[test]
fn a_copy_that_has_waited_in_a_connection_is_no_new_message_after_a_restart() {
    let fleet = Fleet::new();
    let [publisher, peer, late] = [(); 3].map(|()| fleet.start(""));
    until("it has both links", || late.get("/members")["neighbours"].get(1).cloned());
    let mut stream = peer.follow("/gossip?watch=true", None);
    late.process.signal("STOP");
    publisher.publish("t", "once");
    assert_eq!(stream.event().1["message"], "once");
    let addr = peer.addr;
    drop((publisher, peer));
    let peer = fleet.start_until("GET /health", addr, "").once_it_serves("GET /gossip");
    let mut stream = peer.follow("/gossip?watch=true", Some(&stream.last_id));
    late.process.signal("CONT");
    until("the copy arrives", || peer.get("/gossip")["messages"].get(0).cloned());
    late.publish("t", "new");
    assert_eq!(
        (stream.event().0, stream.event().1["message"].take()),
        ("missed".into(), "new".into())
    );
}

#[test]
fn a_restart_logs_only_the_messages_that_are_new_to_the_member() {
    let fleet = Fleet::new();
    let (publisher, mut peer) = (fleet.start(""), fleet.start("--log-file own.log"));
    let publish = |text: &str| publisher.ask("POST /gossip", &json!({ "payload": text }));
    for (round, signal) in ["TERM", "KILL", "TERM"].into_iter().enumerate() {
        publish(&format!("heard-{round}"));
        fleet.until_file("own.log", |log| log.contains(&format!("heard-{round}")));
        // After a crash, the messages of the last 500 ms may be logged again.
        std::thread::sleep(std::time::Duration::from_secs(u64::from(signal == "KILL") * 2));
        peer.process.signal(signal);
        peer.process.0.wait().unwrap();
        publish(&format!("absent-{round}"));
        peer = fleet.start_at(peer.addr, "--log-file own.log");
        until("it has all", || peer.get("/gossip")["messages"].get(2 * round + 1).cloned());
    }
    publish("last");
    let log = fleet.until_file("own.log", |log| log.contains("last"));
    assert_eq!(log.matches("gossip received").count(), 7, "{log}");
}

#[test]
fn the_end_of_a_burst_that_a_member_has_read_late_is_not_new_for_a_newcomer() {
    let fleet = Fleet::new();
    let [publisher, late] = [(); 2].map(|()| fleet.start(""));
    let mut arrivals = late.follow("/gossip?watch=true", None);
    for _ in 0..5 {
        publisher.publish("t", "prompt");
        arrivals.event();
    }
    late.process.signal("STOP");
    (0..20).for_each(|_| publisher.publish("t", "old"));
    drop(publisher);
    // A message may count as new if it is younger than the time that the promptest one has taken.
    std::thread::sleep(std::time::Duration::from_millis(300));
    let new = fleet.start_until("GET /gossip", free_address(), "");
    let mut stream = new.follow("/gossip?watch=true", None);
    late.process.signal("CONT");
    until("it has old messages", || new.get("/gossip")["messages"].get(5).cloned());
    late.publish("t", "new");
    assert_eq!(stream.event().1["message"], "new");
}

/// Waits until the last input of the handler has the members that the peer lists.
#[track_caller]
fn until_handled(fleet: &Fleet, peer: &Member, query: &str) {
    fleet.until_file("lists", |text| {
        let last = text.lines().last().and_then(|line| serde_json::from_str::<Value>(line).ok());
        last.is_some_and(|it| it["members"] == peer.get(&format!("/members?{query}"))["members"])
    });
}

fn follows_its_own_death_and_return(fleet: &Fleet, [peer, leaving, witness, _other]: [Member; 4]) {
    peer.until_listed("tag=role=web", 4);
    let _handler = fleet.handler(&peer, "log", "on members --tag role=web -- sh -c 'cat >> lists'");
    let (mut stream, mut mirror) = (peer.follow(MEMBERS, None), Mirror::default());
    mirror.catch_up(&mut stream, &peer);
    peer.process.signal("STOP");
    witness.until_listed("former=false", 3);
    leaving.process.signal("TERM");
    witness.until_listed("former=false", 2);
    peer.process.signal("CONT");
    witness.until_listed("tag=role=web", 3);
    let listed = |at: &Member| at.get("/members?tag=role=web")["members"].take();
    until("both list the same", || (listed(&peer) == listed(&witness)).then_some(()));
    mirror.catch_up(&mut stream, &peer);
    until_handled(fleet, &peer, "tag=role=web");
}

#[test]
fn a_peer_that_was_voted_dead_shows_its_own_return() {
    let fleet = Fleet::new();
    let options = format!("{QUICK} --tag role=web");
    follows_its_own_death_and_return(&fleet, [(); 4].map(|()| fleet.start(&options)));
}

#[test]
fn a_peer_without_seeds_that_was_found_dead_shows_its_own_return() {
    let fleet = Fleet::new();
    fleet.sandbox.sh(&format!("umask 077; {PEER} --generate-key > key")).status().unwrap();
    let options = format!("{QUICK} --tag role=web --key-file key");
    let first = fleet.start_seedless(None, &options);
    let [a, b, c] = [(); 3].map(|()| fleet.start_seedless(Some(&first), &options));
    follows_its_own_death_and_return(&fleet, [a, b, c, first]);
}

#[test]
fn a_suspicion_and_its_end_reach_streams_and_handlers() {
    let fleet = Fleet::new();
    let [peer, silent] = [(); 2].map(|()| fleet.start(QUICK));
    peer.until_listed("", 2);
    let _handler = fleet.handler(&peer, "log", "on members -- sh -c 'cat >> lists'");
    let (mut stream, mut mirror) = (peer.follow(MEMBERS, None), Mirror::default());
    // Without the seed no suspicion becomes a death.
    fleet.seed.signal("STOP");
    for (signal, is_suspected) in [("STOP", true), ("CONT", false)] {
        silent.process.signal(signal);
        let has_suspect = || peer.get("/members").to_string().contains("suspect");
        until(signal, || (has_suspect() == is_suspected).then_some(()));
        mirror.catch_up(&mut stream, &peer);
        until_handled(&fleet, &peer, "");
    }
}

#[test]
fn handlers_end_right_if_a_balancer_sends_their_reads_to_a_peer_that_lags() {
    let fleet = Fleet::new();
    // Two networks, until one peer is told of the other.
    let (ahead, behind) = (fleet.start_seedless(None, ""), fleet.start_seedless(None, ""));
    let ends = [ahead.addr, behind.addr];
    let via = balancer(move |request| ends[usize::from(!request.contains("watch=true"))]);
    put(&ahead, "before", "1");
    let _handlers = ["before", "after"].map(|key| {
        fleet.handler_at(
            via,
            &format!("{key}.log"),
            &format!("on key {key} -- sh -c 'cat > {key}'"),
        )
    });
    let _members = fleet.handler_at(via, "log", "on members -- sh -c 'cat >> lists'");
    put(&ahead, "after", "2");
    ahead.ask("PATCH /tags", &json!({ "a": "b" }));
    until_handled(&fleet, &ahead, "");
    behind.ask("PUT /view", &json!({ "socket-address": ahead.addr }));
    fleet.until_file("before", |text| text == "1");
    fleet.until_file("after", |text| text == "2");
}

#[test]
fn other_round_trips_are_no_other_input_for_on_members() {
    let fleet = Fleet::new();
    let [peer, _other] = [(); 2].map(|()| fleet.start(QUICK));
    peer.until_listed("", 2);
    let script = "cat >> lists; until [ -e go ]; do sleep 0.01; done; exit 1";
    let _handler = fleet.handler(&peer, "log", &format!("on members -- sh -c '{script}'"));
    let first = fleet.until_file("lists", |text| text.ends_with('\n'));
    let first = serde_json::from_str::<Value>(&first).unwrap()["round_trips_us"].take();
    assert!(first.is_object());
    until("a round trip differs", || {
        (peer.get("/members")["round_trips_us"] != first).then_some(())
    });
    fs::write(fleet.sandbox.path("go"), "").unwrap();
    let log = fleet.until_file("log", |text| text.matches("runs again").count() > 1);
    assert!(log.contains("again in 500ms"), "{log}");
}
