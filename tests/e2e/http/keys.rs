//! Many keys at once, conditional requests, and the stream of changes.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::StoreChange;
use rumormill::internals::storage::OpenReplica;
use serde_json::{Value, json};

use super::{Node, Nodes, ask, error, get, raw, raw_with, told, until};
use crate::support::process::PEER;
use crate::support::wait::TIMEOUT;

/// Status, body and entity tag of a conditional request.
fn ask_if(node: &Node, method: &str, condition: &str, body: &Value) -> (u16, Value, String) {
    let text = if body.is_null() { String::new() } else { body.to_string() };
    let headers = ["Host: localhost", condition];
    let (status, head, body) = raw_with(node, (method, "/kvs/k"), &headers, text.as_bytes());
    let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap_or_default();
    (status, serde_json::from_str(&body).unwrap_or_default(), tag.to_owned())
}

#[test]
fn a_conditional_write_succeeds_only_if_its_condition_holds() {
    let network = Nodes::with_peers(2);
    let [peer, other] = network.peers.as_slice() else { panic!("two peers") };
    // A client that never keeps metadata relies on entity tags alone.
    let put = |value: &str| json!({"value": value, "causal-metadata": {}});
    let (status, _, first) = ask_if(peer, "PUT", "If-None-Match: *", &put("mine"));
    assert_eq!((status, first.len()), (201, 34), "{first}");
    until(|| get(other, "/kvs/k").0 == 200);
    let (_, _, tag) = ask_if(other, "GET", "Accept: */*", &Value::Null);
    assert_eq!(tag, first, "the same versions have the same tag everywhere");
    let (status, body, tag) = ask_if(peer, "PUT", "If-None-Match: *", &put("too late"));
    assert_eq!((status, &body["value"], &tag), (412, &json!("mine"), &first), "{body}");
    assert!(body["error"].is_string() && body["causal-metadata"].is_object(), "{body}");
    let if_first = format!("If-Match: {first}");
    let (status, _, second) = ask_if(peer, "PUT", &if_first, &put("next"));
    assert_eq!((status, get(peer, "/kvs/k").1.get("siblings")), (200, None));
    assert_ne!(first, second);
    for method in ["PUT", "DELETE", "GET"] {
        let body = if method == "PUT" { put("late") } else { Value::Null };
        let (status, body, tag) = ask_if(peer, method, &if_first, &body);
        assert_eq!((status, &body["value"], &tag), (412, &json!("next"), &second), "{method}");
    }
    // A client that has the present value gets an answer without a body.
    let headers = ["Host: localhost", &format!("If-None-Match: W/{second}")];
    let (status, head, body) = raw_with(peer, ("GET", "/kvs/k"), &headers, b"");
    assert!(status == 304 && body.is_empty() && head.contains(&second), "{status} {head} {body}");
    let (status, body, _) = ask_if(peer, "DELETE", &format!("If-Match: {second}"), &Value::Null);
    assert_eq!((status, &body["result"]), (200, &json!("deleted")));
    let (status, body, _) = ask_if(peer, "DELETE", &format!("If-Match: {second}"), &Value::Null);
    assert!(status == 412 && body.get("value").is_none(), "there is none: {status} {body}");
    let (status, body, _) = ask_if(peer, "PUT", "If-Match: unquoted", &put("x"));
    assert!(status == 400 && body["error"].as_str().unwrap().contains("quotes"), "{body}");
}

#[test]
fn one_of_several_concurrent_conditional_writes_wins() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let (_, _, tag) = ask_if(peer, "PUT", "If-None-Match: *", &json!({"value": 0}));
    let condition = format!("If-Match: {tag}");
    let won = std::thread::scope(|scope| {
        let writers: Vec<_> = (1..=16)
            .map(|n| {
                scope.spawn({
                    let condition = &condition;
                    move || ask_if(peer, "PUT", condition, &json!({"value": n})).0
                })
            })
            .collect();
        let statuses = writers.into_iter().map(|writer| writer.join().unwrap());
        statuses.filter(|status| *status == 200).count()
    });
    assert_eq!(won, 1);
    assert_eq!(get(peer, "/kvs/k").1.get("siblings"), None);
}

#[test]
fn keys_are_listed_page_by_page() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let writes: Vec<Value> =
        ["b", "a/2", "a/1", "a/3", "ü"].map(|key| json!({"key": key, "value": key})).to_vec();
    let (status, body) = ask(peer, "POST", "/kvs", &json!({ "writes": writes }));
    assert_eq!((status, &body["results"]), (200, &json!(vec!["created"; 5])), "{body}");
    let list = |query: &str| get(peer, &format!("/kvs{query}"));
    let keys = |query: &str, keys: Value| assert_eq!(list(query), (200, json!({ "keys": keys })));
    keys("", json!(["a/1", "a/2", "a/3", "b", "ü"]));
    keys("?prefix=a/&limit=2", json!(["a/1", "a/2"]));
    keys("?prefix=a%2F&limit=2&after=a/2", json!(["a/3"]));
    keys("?prefix=%C3%BC&values=false", json!(["ü"]));
    keys("?prefix=c", json!([]));
    // A write without metadata adds a sibling to the existing value.
    ask(peer, "PUT", "/kvs/b", &json!({"value": 2, "causal-metadata": {}}));
    let (_, body) = list("?values=true&after=a/2");
    assert_eq!(body["keys"], json!(["a/3", "b", "ü"]));
    assert_eq!(body["values"], json!({"a/3": "a/3", "b": 2, "ü": "ü"}));
    assert_eq!(body["siblings"], json!({"b": [2, "b"]}));
    // A client that was shown both values replaces both.
    let put = json!({"value": 3, "causal-metadata": body["causal-metadata"]});
    assert_eq!(ask(peer, "PUT", "/kvs/b", &put).0, 200);
    assert_eq!(get(peer, "/kvs/b").1.get("siblings"), None);
    for (query, name) in [
        ("?limit=0", "limit"),
        ("?limit=x", "limit"),
        ("?values=yes", "values"),
        ("?watch=1", "watch"),
        ("?watch=true&limit=2", "limit"),
        ("?limit=1&limit=2", "limit"),
        ("?befor=x", "befor"),
    ] {
        let (status, body) = list(query);
        let says = body["error"].as_str().unwrap_or_default().contains(name);
        assert!(status == 400 && says, "{query}: {status} {body}");
    }
    let (status, body) = ask(peer, "POST", "/kvs?prefix=a", &json!({"writes": []}));
    assert!(status == 400 && body["error"].as_str().unwrap().contains("prefix"), "{body}");
}

/// A list that is read at one replica and then at another never goes back in time.
#[test]
fn a_list_is_no_older_than_the_clients_context() {
    let network = Nodes::with_peers(2);
    let [one, other] = network.peers.as_slice() else { panic!("two peers") };
    let mut seen = json!({});
    for number in 0..50 {
        let put = json!({"value": number, "causal-metadata": seen});
        ask(one, "PUT", &format!("/kvs/k{number}"), &put);
        let (status, body) = ask(one, "GET", "/kvs", &json!({"causal-metadata": {}}));
        assert_eq!(status, 200);
        let brought = json!({"causal-metadata": body["causal-metadata"]});
        let (status, body) = ask(other, "GET", "/kvs", &brought);
        assert_eq!((status, body["keys"].as_array().unwrap().len()), (200, number + 1));
        seen = body["causal-metadata"].clone();
    }
}

#[test]
fn a_batch_of_writes_is_atomic() {
    let mut network = Nodes::with_peers(2);
    let write = |peer: &Node, writes: Value| ask(peer, "POST", "/kvs", &json!({"writes": writes}));
    let [peer, other] = network.peers.as_slice() else { panic!("two peers") };
    let many: Vec<Value> =
        (0..1_000).map(|n| json!({"key": format!("k{n:03}"), "value": n})).collect();
    let (status, body) = write(peer, json!(many));
    assert_eq!((status, body["results"].as_array().unwrap().len()), (200, 1_000));
    // With the metadata of the answer any replica shows all of it.
    let seen = json!({"causal-metadata": body["causal-metadata"]});
    let (_, body) = ask(other, "GET", "/kvs", &seen);
    assert_eq!(body["keys"].as_array().unwrap().len(), 1_000);
    let some = json!([
        {"key": "k000", "delete": true},
        {"key": "k001", "value": "one"},
        {"key": "gone", "delete": true},
    ]);
    let (status, body) = write(peer, some);
    assert_eq!((status, &body["results"]), (200, &json!(["deleted", "replaced", "absent"])));
    let good = json!({"key": "good", "value": 1});
    let too_many: Vec<Value> =
        (0..1_001).map(|n| json!({"key": n.to_string(), "value": n})).collect();
    for (writes, says) in [
        (json!([good, {"key": "k".repeat(1_025), "value": 1}]), "Key is too long"),
        (json!([good, {"key": "a"}]), "writes[1]"),
        (json!([good, {"key": "a", "value": null}]), "writes[1]"),
        (json!([good, {"key": "a", "value": 1, "delete": true}]), "writes[1]"),
        (json!([good, {"key": "a", "value": 1, "ttl": 5}]), "ttl"),
        (json!([good, {"key": "k001", "delete": true, "ttl": "1h"}]), "a delete is done at once"),
        (json!([good, {"value": 1}]), "key"),
        (json!([good, 1]), "writes[1]"),
        (json!([good, good]), "another key"),
        (json!(too_many), "1000"),
        (json!({}), "writes"),
    ] {
        let ((status, body), _) = told(write(peer, writes));
        assert!(status == 400 && body["error"].as_str().unwrap().contains(says), "{says}: {body}");
    }
    let unseen = json!({"writes": [good, {"key": "k001", "delete": true}], "causal-metadata": {}});
    let (status, body) = ask(peer, "POST", "/kvs", &unseen);
    assert_eq!((status, &body["key"], &body["value"]), (409, &json!("k001"), &json!("one")));
    assert_eq!(told(get(peer, "/kvs/good")).0, (404, error("key_not_found", "Key does not exist")));
    // Confirmed writes are on disk, so they survive a restart.
    let addr = network.peers[0].addr;
    network.processes.kill(addr);
    let again = super::start(&mut network.processes, PEER, addr, &["--gossip-count", "0"]);
    assert_eq!(get(&again, "/kvs").1["keys"].as_array().unwrap().len(), 999);
}

/// An event of the stream: number, kind and data.
type Event = (Option<u64>, Option<String>, Value);

/// Follows the store, from the event after `last` if it is given.
fn follow(peer: &Node, query: &str, last: Option<u64>) -> impl Iterator<Item = Event> + use<> {
    let mut stream = TcpStream::connect(peer.http).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let resume = last.map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
    write!(stream, "GET /kvs?{query} HTTP/1.1\r\nHost: localhost\r\n{resume}\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    assert!(lines.by_ref().any(|line| line.to_lowercase().contains("text/event-stream")));
    // The first id gives the position from which the stream continues. With `initial=true`, the keys
    // that exist come before it.
    let initial: Vec<String> =
        lines.by_ref().take_while(|line| !line.starts_with("id: ")).collect();
    let (mut id, mut kind, start) = (None, None, Instant::now());
    // Comments keep arriving while nothing happens.
    initial.into_iter().chain(lines).take_while(move |_| start.elapsed() < TIMEOUT).filter_map(
        move |line| {
            if let Some(number) = line.strip_prefix("id: ") {
                id = number.parse().ok();
            } else if let Some(name) = line.strip_prefix("event: ") {
                kind = Some(name.to_owned());
            } else if let Some(data) = line.strip_prefix("data: ") {
                return Some((id.take(), kind.take(), serde_json::from_str(data).unwrap()));
            }
            None
        },
    )
}

#[test]
fn the_changes_of_keys_can_be_followed_and_resumed() {
    let network = Nodes::with_peers(2);
    let [peer, other] = network.peers.as_slice() else { panic!("two peers") };
    let put = |at: &Node, key: &str, body: Value| {
        let (status, body) = ask(at, "PUT", &format!("/kvs/{}", key.replace('/', "%2F")), &body);
        assert!(status < 300, "{status} {body}");
        body
    };
    put(peer, "a/before", json!({"value": 0}));
    let (mut all, mut some) =
        (follow(peer, "watch=true", None), follow(peer, "watch=true&prefix=a/", None));
    put(peer, "b", json!({"value": 1}));
    let seen = put(other, "a/x", json!({"value": [2]}))["causal-metadata"].clone();
    let (first, kind, event) = all.next().unwrap();
    assert_eq!((&event["key"], &event["value"], kind), (&json!("b"), &json!(1), None));
    assert!(event["causal-metadata"].is_object(), "{event}");
    let (next, _, event) = some.next().unwrap();
    assert_eq!((&event["key"], &event["value"]), (&json!("a/x"), &json!([2])));
    assert_eq!(next, first.map(|first| first + 1));
    put(peer, "a/x", json!({"value": 3, "causal-metadata": {}}));
    assert_eq!(some.next().unwrap().2["siblings"], json!([3, [2]]));
    ask(peer, "DELETE", "/kvs/a%2Fx", &json!({ "causal-metadata": seen }));
    assert_eq!(some.next().unwrap().2["value"], 3);
    ask(peer, "DELETE", "/kvs/a%2Fx", &Value::Null);
    let (last, _, event) = some.next().unwrap();
    assert_eq!(event["value"], Value::Null, "it is gone: {event}");
    // A client that has seen that the key is deleted is not shown the old value.
    assert_eq!(
        ask(other, "GET", "/kvs/a%2Fx", &json!({"causal-metadata": event["causal-metadata"]})).0,
        404
    );
    let resumed: Vec<Event> = follow(peer, "watch=true", first).take(4).collect();
    assert!(resumed.iter().all(|(_, _, event)| event["key"] == "a/x"), "{resumed:?}");
    assert_eq!(resumed[3].0, last);
    // After a restart of the process the missed changes are unknown.
    let (_, kind, event) = follow(peer, "watch=true", Some(7)).next().unwrap();
    assert_eq!((kind.as_deref(), event), (Some("missed"), json!({"missed": null})));
}

#[test]
fn a_batch_is_one_step_of_each_watch_at_each_peer() {
    let network = Nodes::with_peers(2);
    let query = "watch=true&prefix=a/";
    let watches: Vec<_> = network.peers.iter().map(|peer| follow(peer, query, None)).collect();

    // The batch takes several messages and turns, and its last keys are not watched.
    let keys = (0..1_000).map(|n| format!("{}/{n:03}", if n < 600 { "a" } else { "b" }));
    let writes: Vec<Value> =
        keys.map(|key| json!({"key": key, "value": "x".repeat(500)})).collect();
    assert_eq!(ask(&network.peers[0], "POST", "/kvs", &json!({ "writes": writes })).0, 200);

    let initial = follow(&network.peers[0], "watch=true&prefix=a/&initial=true", None);
    for mut events in watches.into_iter().chain([initial]) {
        let last = events.find(|(_, _, event)| event.get("more").is_none()).unwrap();
        assert_eq!(last.2["key"], "a/599");
    }
}

#[test]
fn a_slow_watcher_gets_the_number_of_missed_changes() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let (id, ..) = {
        let mut events = follow(peer, "watch=true", None);
        ask(peer, "PUT", "/kvs/k", &json!({"value": 0}));
        events.next().unwrap()
    };
    // More changes than the process keeps, while the client reads none.
    let value = "x".repeat(900_000);
    for number in 0..20 {
        ask(peer, "PUT", "/kvs/k", &json!({"value": format!("{number}{value}")}));
    }
    let mut events = follow(peer, "watch=true", id);
    let (_, kind, event) = events.next().unwrap();
    let missed = event["missed"].as_u64().unwrap();
    assert!(kind.as_deref() == Some("missed") && (1..20).contains(&missed), "{event}");
    let (next, _, event) = events.next().unwrap();
    assert_eq!(next, id.map(|id| id + missed + 1));
    assert!(event["value"].as_str().unwrap().starts_with(&format!("{missed}x")));
}

#[test]
fn a_change_reaches_a_watcher_without_waiting_for_the_next_one() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let mut events = follow(peer, "watch=true", None);
    // The stream has one timeout for all events, so it cannot wait for its comments either.
    for number in 0..100 {
        raw(peer, "PUT", "/kvs/k", json!({"value": number}).to_string().as_bytes());
        assert_eq!(events.next().unwrap().2["value"], number);
    }
}

#[test]
fn a_write_reports_remaining_siblings() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let unseen = |value: u64| json!({"value": value, "causal-metadata": {}});
    assert_eq!(ask(peer, "PUT", "/kvs/k", &unseen(1)).1.get("siblings"), None);
    let (status, body) = ask(peer, "PUT", "/kvs/k", &unseen(2));
    assert_eq!((status, &body["result"]), (200, &json!("replaced")));
    assert_eq!(body["siblings"], true, "{body}");
    let seen = &body["causal-metadata"];
    let writes = json!([{"key": "k", "value": 3}, {"key": "new", "value": 3}]);
    let all = json!({"writes": writes, "causal-metadata": seen});
    assert_eq!(ask(peer, "POST", "/kvs", &all).1["siblings"], json!(["k"]));
    // A value that this client has not seen remains after its delete.
    let all = json!({"writes": [{"key": "other", "value": 1}], "causal-metadata": seen});
    let (_, body) = ask(peer, "POST", "/kvs", &all);
    assert_eq!(body.get("siblings"), None, "{body}");
    ask(peer, "PUT", "/kvs/other", &unseen(2));
    let seen = json!({"causal-metadata": body["causal-metadata"]});
    let (status, body) = ask(peer, "DELETE", "/kvs/other", &seen);
    assert_eq!((status, &body["siblings"]), (200, &json!(true)), "{body}");
    // A client that has read all values replaces them.
    let (status, body) = ask(peer, "PUT", "/kvs/k", &json!({"value": 4}));
    assert_eq!((status, body.get("siblings")), (200, None), "{body}");
    assert_eq!(ask(peer, "DELETE", "/kvs/k", &Value::Null).1.get("siblings"), None);
}

#[test]
fn a_key_with_slashes_needs_no_escaping() {
    let network = Nodes::with_peers(2);
    let [peer, other] = network.peers.as_slice() else { panic!("two peers") };
    for (typed, key) in [
        ("user/1", "user/1"),
        ("user%2F2", "user/2"),
        ("a//b/", "a//b/"),
        ("/a", "/a"),
        ("sync/x", "sync/x"),
        ("a%2F..%2Fb", "a/../b"),
        ("...", "..."),
    ] {
        let path = format!("/kvs/{typed}");
        let (status, body) = ask(peer, "PUT", &path, &json!({"value": key}));
        assert_eq!(status, 201, "{path}: {body}");
        assert_eq!(get(peer, "/kvs").1, json!({"keys": [key]}));
        for path in [&path, &format!("/kvs/{}", key.replace('/', "%2f"))] {
            assert_eq!(get(peer, path).1["value"], key, "{path}");
        }
        until(|| get(other, &path).0 == 200);
        let (status, body) = get(peer, &format!("/view/{}{path}", other.addr));
        assert_eq!((status, &body["versions"][0]["value"]), (200, &json!(key)), "{body}");
        assert_eq!(ask(peer, "DELETE", &path, &Value::Null).0, 200);
    }
    let relayed = json!({"value": 1, "causal-metadata": {"r1": 1}});
    assert_eq!(ask(peer, "PUT", "/replica/kvs/a/b", &relayed).0, 200);
    assert_eq!(get(peer, "/kvs/a/b").0, 200);
    assert_eq!(get(peer, "/kvs/"), (404, error("unknown_path", "no such path")), "no key is empty");
}

#[test]
fn a_dot_key_is_refused_but_a_replicated_one_is_kept() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    for key in [".", ".."] {
        // Some clients do not resolve dots in a path, and send it as it is.
        let path = format!("/kvs/{}", key.replace('.', "%2e"));
        let writes = json!({"writes": [{"key": key, "value": 1}]});
        for (method, path, body) in [("PUT", &*path, json!({"value": 1})), ("POST", "/kvs", writes)]
        {
            let (status, body) = ask(peer, method, path, &body);
            let says =
                body["error"].as_str().is_some_and(|what| what.contains("no URL reaches it"));
            assert!(status == 400 && says, "{method} {path}: {status} {body}");
        }
        // Another implementation of a replica may store such a key, and all replicas must store the
        // same data.
        let relayed = json!({"value": 1, "causal-metadata": {format!("r{}", key.len()): 1}});
        assert_eq!(ask(peer, "PUT", &format!("/replica{path}"), &relayed).0, 200);
        assert_eq!(get(peer, "/kvs?values=true").1["values"], json!({ key: 1 }));
        let delete = json!({"writes": [{"key": key, "delete": true}]});
        assert_eq!(ask(peer, "POST", "/kvs", &delete).1["results"], json!(["deleted"]));
    }
}

/// Writes a key into the data of a stopped peer, as an older version may have done.
fn plant(network: &Nodes, addr: SocketAddr, key: &str) {
    let mut open = OpenReplica::open(&network.processes.sandbox.data("peer", addr)).unwrap();
    let mut store = open.take_store();
    let writer = open.start(|_| {}, |error| panic!("{error}")).unwrap();
    let value = rumormill::Value::new(&json!("old")).unwrap();
    let (write, _) = store.put(Time::from_millis(1_800_000_000_000), key, value, None);
    let versions = StoreChange::Versions(key.into(), store.get(key).to_vec());
    assert!(writer.submit(1, vec![versions, StoreChange::Write(write)]) && writer.finish());
}

#[test]
fn an_old_key_named_sync_can_be_deleted_at_its_path() {
    let mut network = Nodes::with_peers(1);
    assert_eq!(ask(&network.peers[0], "PUT", "/kvs/k", &json!({"value": 1})).0, 201);
    let peer = network.peers.remove(0);
    let addr = peer.addr;
    network.processes.kill(peer.addr);
    plant(&network, addr, "sync");
    let options = ["--gossip-count", "0"];
    let peer = super::start(&mut network.processes, PEER, addr, &options);
    assert_eq!(get(&peer, "/kvs").1, json!({"keys": ["k", "sync"]}));
    let (status, body) = ask(&peer, "DELETE", "/kvs/sync", &Value::Null);
    assert_eq!((status, &body["result"]), (200, &json!("deleted")), "{body}");
    assert_eq!(get(&peer, "/kvs").1, json!({"keys": ["k"]}));
    let reserved = (400, error("invalid_key", "Key is reserved"));
    assert_eq!(told(ask(&peer, "DELETE", "/kvs/sync", &Value::Null)).0, reserved);
}

/// Two replicas whose first clients connect at the same time, and which have sent equally many
/// changes.
#[test]
fn a_watcher_that_resumes_at_another_replica_is_warned_of_a_gap() {
    let network = Nodes::with_peers(2);
    let [one, other] = network.peers.as_slice() else { panic!("two peers") };
    let (mut here, mut there) = std::thread::scope(|scope| {
        let [here, there] =
            [one, other].map(|peer| scope.spawn(|| follow(peer, "watch=true", None)));
        (here.join().unwrap(), there.join().unwrap())
    });
    for round in 0..3 {
        let write = |n| json!({"key": format!("{round}-{n}"), "value": n});
        let writes: Vec<Value> = (0..1_000).map(write).collect();
        assert_eq!(ask(one, "POST", "/kvs", &json!({ "writes": writes })).0, 200);
    }
    let (here, there) = (here.nth(1_499).unwrap().0, there.nth(1_499).unwrap().0);
    for (peer, id) in [(one, there), (other, here)] {
        let (_, kind, event) = follow(peer, "watch=true", id).next().unwrap();
        assert_eq!((kind.as_deref(), event), (Some("missed"), json!({"missed": null})));
    }
    // A replica also treats an id that it cannot parse as unknown.
    let headers = ["Host: localhost", "Last-Event-ID: a-7"];
    let mut stream = TcpStream::connect(one.http).unwrap();
    write!(stream, "GET /kvs?watch=true HTTP/1.1\r\n{}\r\n\r\n", headers.join("\r\n")).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == "event: missed"));
}

#[test]
fn a_proxy_passes_each_event_on_at_once() {
    let network = Nodes::with_peers(1);
    for (node, path) in [
        (&network.seed, "/events"),
        (&network.peers[0], "/events"),
        (&network.peers[0], "/kvs?watch=true"),
    ] {
        let (status, head, _) = raw(node, "HEAD", path, b"");
        assert!(status == 200 && head.contains("x-accel-buffering: no"), "{path}: {head}");
    }
}

#[test]
fn an_export_can_be_imported_into_another_network() {
    let (from, to) = (Nodes::with_peers(1), Nodes::with_peers(1));
    let (from, to) = (&from.peers[0], &to.peers[0]);
    let long = "ü".repeat(400_000);
    for (key, value) in [("a/b", json!([1, null])), ("long", json!(long)), ("longer", json!(long))]
    {
        ask(from, "PUT", &format!("/kvs/{key}"), &json!({ "value": value }));
    }
    for value in [1, 2] {
        ask(from, "PUT", "/kvs/both", &json!({"value": value, "causal-metadata": {}}));
    }
    let (status, head, lines) = raw(from, "GET", "/kvs/export", b"");
    assert!(status == 200 && head.contains("application/x-ndjson"), "{head}");
    assert_eq!(lines.lines().count(), 4);
    ask(to, "PUT", "/kvs/stays", &json!({"value": 0}));
    // The body is longer than that of any other request may be.
    let (status, _, answer) = raw(to, "POST", "/kvs/import", lines.as_bytes());
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert_eq!((status, &answer["written"]), (200, &json!(4)), "{answer}");
    assert!(answer["causal-metadata"].is_object(), "{answer}");
    let values = |node| get(node, "/kvs?values=true").1;
    let (mut expected, found) = (values(from), values(to));
    expected["values"]["stays"] = 0.into();
    let is_same = ["values", "siblings"].iter().all(|field| found[field] == expected[field]);
    assert!(is_same, "the stores differ");

    let wrong = b"{\"key\": \"c\", \"value\": 1}\n{\"key\": \"d\"}\n";
    let (status, _, answer) = raw(to, "POST", "/kvs/import", wrong);
    assert!(status == 400 && answer.contains("line 2: it has no value"), "{answer}");
    assert_eq!(raw(to, "POST", "/kvs/other", b"").0, 405);
    // Both names can still be those of keys.
    for key in ["/kvs/export", "/kvs/import"] {
        assert_eq!(ask(to, "PUT", key, &json!({"value": "a key"})).0, 201);
        assert_eq!(get(to, key).1["value"], "a key");
    }
    let (_, _, lines) = raw_with(
        to,
        ("GET", "/kvs/export"),
        &["Host: localhost", "Accept: application/x-ndjson"],
        b"",
    );
    assert_eq!(lines.lines().count(), 8);
}

#[test]
fn a_value_expires_at_every_peer() {
    let network = Nodes::with_peers(3);
    let [peer, other, third] = network.peers.as_slice() else { panic!("three peers") };
    ask(peer, "PUT", "/kvs/stays", &json!({"value": 1, "ttl": null}));
    let from = Instant::now();
    let body = json!({"value": "on", "ttl": "1500ms"});
    assert_eq!(ask(peer, "PUT", "/kvs/session", &body).0, 201);
    assert_eq!(ask(peer, "PUT", "/kvs/exact", &json!({"value": 1, "ttl": "3601500ms"})).0, 201);
    let writes = json!({"writes": [{"key": "other", "value": 1, "ttl": "1h 30m"}]});
    assert_eq!(ask(peer, "POST", "/kvs", &writes).0, 200);
    // A replica with this write has had the short-lived one too, which may be gone before a read.
    until(|| [other, third].iter().all(|peer| get(peer, "/kvs/other").1["ttl"] == "1h 30m"));
    assert_eq!(get(other, "/kvs/exact").1["ttl"], "1h 1s 500ms");
    assert_eq!(get(other, "/kvs/exact?versions=true").1["versions"][0]["ttl"], "1h 1s 500ms");
    let (_, _, lines) = raw(other, "GET", "/kvs/export", b"");
    // An export has the time that is left.
    assert!(lines.contains(r#""key":"other","ttl":"1h 29m "#), "{lines}");
    let left = get(other, "/kvs/other").1["expires_in"].clone();
    assert!(left.as_str().unwrap().starts_with("1h 29m "), "{left}");
    until(|| get(peer, "/kvs/session").0 == 404);
    assert!(from.elapsed() >= Duration::from_millis(1_500), "{:?}", from.elapsed());
    until(|| [other, third].iter().all(|peer| get(peer, "/kvs/session").0 == 404));
    assert_eq!(get(third, "/kvs/stays").0, 200);
    for (ttl, why) in [
        (json!(30), "with its unit"),
        (json!("0s"), "1ms"),
        (json!("900years"), "100 years"),
        (json!("18446744073709551615s 1000000000ns"), "with its unit"),
    ] {
        let (status, answer) = ask(peer, "PUT", "/kvs/wrong", &json!({"value": 1, "ttl": ttl}));
        assert!(status == 400 && answer["error"].as_str().unwrap().contains(why), "{answer}");
    }
}

#[test]
fn a_watch_can_begin_with_the_current_values() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let put = |key: &str, value| ask(peer, "PUT", &format!("/kvs/{key}"), &json!({"value": value}));
    for number in 0..50 {
        put(&format!("a/{number:02}"), number);
    }
    put("b", 0);
    let mut events = follow(peer, "watch=true&initial=true&prefix=a/", None);
    put("a/07", 700);
    let mut told: Vec<Event> = events.by_ref().take(52).collect();
    // Browsers deliver only events with data.
    let (_, kind, end) = told.remove(50);
    assert!(kind.as_deref() == Some("synced") && end["causal-metadata"].is_object(), "{end}");
    let keys: Vec<&str> = told.iter().map(|(_, _, event)| event["key"].as_str().unwrap()).collect();
    assert!(keys[..50].is_sorted() && keys[50] == "a/07", "{keys:?}");
    assert_eq!((&told[7].2["value"], &told[50].2["value"]), (&json!(7), &json!(700)));
    put("a/07", 701);
    let (last, _, event) = events.next().unwrap();
    assert_eq!(event["value"], 701, "none is told twice");
    put("a/08", 800);
    let resumed = follow(peer, "watch=true&initial=true", last).next().unwrap();
    assert_eq!(resumed.2["key"], "a/08", "a client that resumes has had the rest");
}

#[test]
fn each_of_several_writes_can_have_a_condition() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let (_, _, tag) = ask_if(peer, "PUT", "Accept: */*", &json!({"value": 1}));
    let writes = |tag: &str| {
        json!({"writes": [
            {"key": "k", "value": 2, "if-match": tag},
            {"key": "new", "value": 3, "if-none-match": "*"},
        ]})
    };
    let (status, body) = ask(peer, "POST", "/kvs", &writes(&tag));
    assert_eq!((status, &body["results"]), (200, &json!(["replaced", "created"])));
    let (status, body) = ask(peer, "POST", "/kvs", &writes(&tag));
    assert_eq!((status, &body["key"], &body["value"]), (412, &json!("k"), &json!(2)), "{body}");
    let (status, body) = ask(peer, "POST", "/kvs", &writes("unquoted"));
    assert!(status == 400 && body["error"].as_str().unwrap().contains("writes[0]"), "{body}");
}

#[test]
fn an_empty_condition_or_fence_writes_nothing() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    assert_eq!(ask(peer, "PUT", "/kvs/k", &json!({"value": 1})).0, 201);
    for name in ["if-match", "if-none-match"] {
        for empty in [json!(""), json!(" "), json!([])] {
            for write in [
                json!({"key": "k", "value": 2, name: empty}),
                json!({"key": "k", "delete": true, name: empty}),
            ] {
                let (status, body) = ask(peer, "POST", "/kvs", &json!({"writes": [write]}));
                assert!(status == 400 && body.to_string().contains("send null"), "{write}: {body}");
            }
        }
        assert_eq!(ask_if(peer, "PUT", &format!("{name}: "), &json!({"value": 2})).0, 400);
    }
    for fence in ["claim=&token=", "claim=job&token=", "claim=&token=1"] {
        let (status, body) = ask(peer, "PUT", &format!("/kvs/k?{fence}"), &json!({"value": 2}));
        assert!([400, 412].contains(&status), "{fence}: {body}");
    }
    assert_eq!(get(peer, "/kvs/k").1["value"], 1);
}

#[test]
fn an_import_keeps_each_time_to_live_and_names_the_line_of_an_error() {
    let mut network = Nodes::with_peers(0);
    network.start_peer(&["--max-store-bytes", "100000"]);
    let peer = &network.peers[0];
    until(|| get(peer, "/ready").0 == 200);
    let line = r#"{"key":"a","siblings":[2,1],"ttl":["1h",null],"value":2}"#;
    assert_eq!(raw(peer, "POST", "/kvs/import", format!("\u{feff}{line}\r\n").as_bytes()).0, 200);
    let mut exported = get(peer, "/kvs/export").1;
    let left = std::mem::replace(&mut exported["ttl"][0], "1h".into());
    assert!(left == "1h" || left.as_str().unwrap().starts_with("59m "), "{left}");
    let expires = exported.as_object_mut().unwrap().remove("expires").unwrap();
    assert!(expires[0].is_string() && expires[1].is_null(), "{expires}");
    assert_eq!(exported.to_string(), line);
    let long_key = format!("\n{}\n{line}\n", json!({"key": "k".repeat(1_025), "value": 1}));
    let long_value = json!({"key": "b", "value": "v".repeat(200_000)}).to_string();
    let long_sibling =
        format!("{line}\n{}", json!({"key": "b", "siblings": ["v".repeat(200_000), 1]}));
    for (body, status, words) in [
        (&b"\xff\xfe{\0"[..], 400, "line 1: it is not UTF-8"),
        (br#"{"key":"b","value":1,"tll":"1s"}"#, 400, "line 1: unknown field"),
        (long_key.as_bytes(), 400, "line 2: Key is too long"),
        (long_value.as_bytes(), 507, "line 1: Store is full"),
        (long_sibling.as_bytes(), 507, "line 2: Store is full"),
        (br#"{"key":"b","value":1,"siblings":"x"}"#, 400, "siblings has to be a list"),
        (br#"{"key":"b","siblings":[1,2],"ttl":["1s"]}"#, 400, "one entry for each sibling"),
    ] {
        let (found, _, answer) = raw(peer, "POST", "/kvs/import", body);
        assert!(found == status && answer.contains(words), "{found} {answer}");
    }
}

#[test]
fn an_export_of_many_large_siblings_can_be_imported() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    for digit in 0..8 {
        let body = json!({"value": digit.to_string().repeat(900_000), "causal-metadata": {}});
        assert!(ask(peer, "PUT", "/kvs/large", &body).0 < 300);
    }
    let export = raw(peer, "GET", "/kvs/export", b"").2;
    let (status, _, answer) = raw(peer, "POST", "/kvs/import", export.as_bytes());
    assert!(status == 200 && answer.contains(r#""written":1"#), "{answer}");
    assert!(raw(peer, "GET", "/kvs/export", b"").2 == export);
}
