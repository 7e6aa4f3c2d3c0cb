//! The causal store of docs/classic.md, and README's network without seeds.

use serde_json::json;

use super::replicas::{Replicas, ask, get, put};
use crate::support::wait::{NEVER, until};

#[test]
fn a_client_reads_its_writes_at_replicas_that_start_in_either_way() {
    let mut replicas = Replicas::on_loopback(2);
    replicas.network.env.push(("RUMORMILL_CAUSAL_WAIT", NEVER.to_owned()));
    let (one, other) = (replicas.addrs[0], replicas.addrs[1]);
    replicas.start(0, &[one, other], &[]);
    replicas.start_by_environment(1, &format!("{one},{other}"));
    replicas.wait_for_view(&[0, 1]);

    // Each request goes to the other replica, with the metadata of the last answer.
    let mut seen = json!(null);
    let mut request = |at, method, mut body: serde_json::Value| {
        body["causal-metadata"] = seen.take();
        let (status, mut answer) = ask(at, method, "/kvs/colour", &body).unwrap();
        seen = answer["causal-metadata"].take();
        (status, answer["value"].take())
    };
    assert_eq!(request(one, "PUT", json!({ "value": "blue" })).0, 201);
    assert_eq!(request(other, "PUT", json!({ "value": "red" })).0, 200);
    assert_eq!(request(one, "GET", json!({})), (200, json!("red")));
    assert_eq!(request(other, "DELETE", json!({})).0, 200);
    assert_eq!(request(one, "GET", json!({})).0, 404);

    // Only the course's way to start a replica brings the course's limit.
    for (at, length, status) in
        [(other, 50, 201), (other, 51, 400), (one, 1_024, 201), (one, 1_025, 400)]
    {
        let path = format!("/kvs/{}", "k".repeat(length));
        assert_eq!(ask(at, "PUT", &path, &json!({ "value": 1 })).unwrap().0, status);
    }
}

#[test]
fn two_peers_without_seeds_share_keys_and_messages_and_serve_the_dashboard() {
    let mut replicas = Replicas::on_loopback(2);
    let (one, other) = (replicas.addrs[0], replicas.addrs[1]);
    replicas.start(0, &[one], &[]);
    replicas.start(1, &[one], &[]);
    replicas.wait_for_view(&[0, 1]);
    put(one, "colour", json!("blue"));
    until("the key arrives", || (get(other, "/kvs/colour")?.1["value"] == "blue").then_some(()));
    assert_eq!(ask(one, "POST", "/gossip", &json!({ "payload": "hello" })).unwrap().0, 202);
    until("the message arrives", || {
        (get(other, "/gossip")?.1["messages"][0]["message"] == "hello").then_some(())
    });
    let (status, page) = get(one, "/").unwrap();
    assert!(status == 200 && page.as_str().unwrap().contains("<title>"), "{status} {page}");
}
