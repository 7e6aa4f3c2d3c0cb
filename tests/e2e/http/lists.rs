//! The lists that a client polls: of the log, of messages, and of the keys with siblings.

use super::*;

/// One field of each item of a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

fn publish(peer: &Node, body: &Value) -> String {
    ask(peer, "POST", "/gossip", body).1["id"].as_str().unwrap().to_owned()
}

#[test]
fn the_log_can_be_polled() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let poll = |query: &str| get(peer, &format!("/events?watch=false{query}")).1;
    let all = poll("");
    assert_eq!(all["lines"][0]["event"], "http listening");

    for payload in ["one", "two"] {
        publish(peer, &json!({ "payload": payload }));
    }
    let after = format!("&after={}", all["position"]);
    until(|| column(&poll(&after)["lines"], "message") == json!(["one", "two"]));
    assert_eq!(poll(&after)["missed"], false);
    let later = poll(&format!("&after={}", poll(&after)["position"]));
    assert_eq!((&later["lines"], &later["missed"]), (&json!([]), &json!(false)));

    let last = poll(&format!("{after}&last=1"));
    assert_eq!(
        (column(&last["lines"], "message"), &last["missed"]),
        (json!(["two"]), &json!(true))
    );
    let of_another_run = poll("&after=5");
    assert_eq!(
        (&of_another_run["lines"][0], &of_another_run["missed"]),
        (&all["lines"][0], &json!(true))
    );

    for wrong in ["/events?after=5", "/events?watch=false&after=x", "/events?watch=no"] {
        assert_eq!(get(peer, wrong).0, 400, "{wrong}");
    }
}

#[test]
fn messages_can_be_cut_paged_searched_and_read_one_by_one() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let long = publish(peer, &json!({ "payload": "a😀 needle" }));
    publish(peer, &json!({ "payload": "b😀", "topic": "needles" }));
    let last = publish(peer, &json!({ "payload": "c" }));
    let list = |query: &str| get(peer, &format!("/gossip?{query}")).1["messages"].take();

    assert_eq!(column(&list("cut=2"), "message"), json!(["a😀", "b😀", "c"]));
    assert_eq!(column(&list("cut=2"), "cut"), json!([true, null, null]));
    for (query, expected) in [
        ("contains=needle".to_owned(), json!(["a", "b"])),
        ("contains=Needle".to_owned(), json!([])),
        ("contains=Needle&ignore-case=true".to_owned(), json!(["a", "b"])),
        ("contains=needle&last=1".to_owned(), json!(["b"])),
        (format!("contains={}", peer.addr), json!(["a", "b", "c"])),
        (format!("before={last}&last=1"), json!(["b"])),
        (format!("before={}", "0".repeat(64)), json!([])),
    ] {
        assert_eq!(column(&list(&format!("cut=1&{query}")), "message"), expected, "{query}");
    }

    assert_eq!(get(peer, &format!("/gossip/{long}")).1["message"], "a😀 needle");
    assert_eq!(get(peer, &format!("/gossip/{}", "0".repeat(64))).0, 404);
    for wrong in ["/gossip/x", "/gossip?before=x", "/gossip?cut=-1", "/gossip?watch=true&cut=1"] {
        assert_eq!(get(peer, wrong).0, 400, "{wrong}");
    }
}

#[test]
fn the_spread_marks_a_member_that_has_fetched_the_message_after_its_restart() {
    let mut network = Nodes::with_peers(3);
    let id = publish(&network.peers[0], &json!({ "payload": "old" }));
    let fetched = |network: &Nodes| {
        wait::until("three arrivals", || {
            let arrivals =
                get(&network.peers[0], &format!("/gossip/{id}/spread")).1["arrivals"].take();
            (arrivals.as_array()?.len() == 3).then(|| column(&arrivals, "fetched"))
        })
    };
    assert_eq!(fetched(&network), json!([null, null, null]));

    let restarted = network.peers[2].addr;
    network.processes.kill(restarted);
    network.peers[2] = start(&mut network.processes, PEER, restarted, &["--gossip-count", "0"]);
    until(|| fetched(&network) == json!([null, null, true]));
}

#[test]
fn the_keys_with_siblings_can_be_listed() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let keys = |query: &str| get(peer, &format!("/kvs?siblings=true{query}")).1;
    assert_eq!(keys(""), json!({ "keys": [] }));

    // A client that has seen nothing replaces no value.
    for key in ["a", "b", "b", "c", "d", "d", "e", "e"] {
        ask(peer, "PUT", &format!("/kvs/{key}"), &json!({ "value": key, "causal-metadata": {} }));
    }
    assert_eq!(keys(""), json!({ "keys": ["b", "d", "e"] }));
    assert_eq!(
        keys("&after=b&limit=1&conflicts=true"),
        json!({ "keys": ["d"], "conflicts": ["d"] })
    );
    assert_eq!(keys("&prefix=e"), json!({ "keys": ["e"] }));
    assert_eq!(get(peer, "/kvs?siblings=true&values=true").0, 400);
}
