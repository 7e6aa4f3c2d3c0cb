//! Writes that wait for a second replica, and the count of those that have none.

use serde_json::json;

use crate::harness::{Network, ask_json, metric, wait_until_ready};
use crate::support::wait::until;

#[test]
fn a_write_waits_for_its_copies_or_says_that_it_is_here_only() {
    let (mut network, peers) = Network::with_peers(2, &["--http", "127.0.0.1:0"]);
    let (one, other) = (network.http_of(peers[0]), network.http_of(peers[1]));
    [one, other].into_iter().for_each(wait_until_ready);
    let put = |path: &str| ask_json(one, &format!("PUT /kvs/{path}"), r#"{"value": 1}"#);
    assert_eq!(put("a?copies=2").0, 201);
    assert_eq!(metric(one, "store_writes_only_here"), 0);
    assert_eq!(ask_json(other, "GET /kvs/a", "").0, 200);
    assert_eq!(ask_json(one, "DELETE /kvs/a?copies=2", "").0, 200);
    assert_eq!(ask_json(other, "GET /kvs/a", "").0, 404);
    // On a busy machine the second copy may come after the timeout.
    until("two of three copies", || {
        let (status, answer) = put("b?copies=3&timeout=1s");
        assert_eq!(status, 504, "{answer}");
        (answer["copies"] == 2).then_some(())
    });
    for query in ["copies=0", "copies=4", "copies=two", "timeout=1s", "copies=2&timeout=1"] {
        assert_eq!(put(&format!("refused?{query}")).0, 400, "{query}");
    }
    assert_eq!(ask_json(one, "GET /kvs/refused", "").0, 404);

    network.signal(peers[1], "STOP");
    let (status, answer) = put("c?copies=2&timeout=100ms");
    assert_eq!((status, &answer["copies"]), (504, &json!(1)), "{answer}");
    assert!(answer["error"].as_str().unwrap().starts_with("Written at this replica only"));
    // The metadata covers the write, so the client's next one replaces it.
    let again = json!({ "value": 2, "causal-metadata": answer["causal-metadata"] });
    assert_eq!(ask_json(one, "PUT /kvs/c", &again.to_string()).1.get("siblings"), None);
    assert_eq!(metric(one, "store_writes_only_here"), 2);
    network.signal(peers[1], "CONT");
    until("the copies", || (metric(one, "store_writes_only_here") == 0).then_some(()));

    network.signal(peers[1], "STOP");
    // The retry of a delete finds no key, and still has only one copy.
    for _ in 0..2 {
        assert_eq!(ask_json(one, "DELETE /kvs/c?copies=2&timeout=100ms", "").0, 504);
    }
    network.signal(peers[0], "TERM");
    assert_eq!(network.end(peers[0]).0, Some(1));
    let count = network.wait_for("the warning", |log| {
        Some(log.events("writes may be lost").next()?.number("count"))
    });
    assert_eq!(count, 1);
}
