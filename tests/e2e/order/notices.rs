//! A message or a tag comes after the earlier writes and messages of its sender.

use std::net::SocketAddr;
use std::thread;

use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::cluster::{Cluster, get, in_time, put, request, run};
use crate::fleet::members::Stream;
use crate::harness::output;
use crate::support::cpu::heavy_load;
use crate::support::depth::quick_or_deep;
use crate::support::wait::until;

fn publish(peer: SocketAddr, payload: &str) {
    let body = json!({ "payload": payload });
    until("the message is accepted", || {
        (request(peer, "POST /gossip", &body).0 == 202).then_some(())
    });
}

/// Runs `send`, while a client at each of the `receivers` passes each of `count` messages to `receive` at once.
/// Returns the results of each client, in the order of the deliveries.
fn deliver<T: Send>(
    receivers: &[SocketAddr],
    count: usize,
    send: impl FnOnce(),
    receive: impl Fn(SocketAddr, &str) -> T + Sync,
) -> Vec<Vec<T>> {
    let next = |peer, stream: &mut Stream| {
        let (kind, event) = stream.event();
        assert!(event["incomplete"].is_null(), "{peer} marks message {}", event["id"]);
        receive(peer, event["message"].as_str().unwrap_or_else(|| panic!("{kind}: {event}")))
    };
    thread::scope(|scope| {
        let follow = |&peer| {
            let mut stream = Stream::open(peer, "/gossip?watch=true&old=true", None);
            scope.spawn(move || (0..count).map(|_| next(peer, &mut stream)).collect())
        };
        let clients: Vec<_> = receivers.iter().map(follow).collect();
        send();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    })
}

#[test]
fn the_receiver_of_a_message_finds_the_write_before_it() {
    let _load = heavy_load();
    let (size, rounds) = quick_or_deep((4, 12), (9, 100));
    Cluster::on_loopback_and_hosts(size, |mut cluster| {
        let peers = cluster.start_processes(0..size);
        let send = || {
            for (round, &writer) in peers.iter().cycle().take(rounds).enumerate() {
                let key = format!("report-{round}");
                put(writer, &key, format!("{round}{}", "x".repeat(20_000)));
                publish(writer, &key);
            }
        };
        let found = deliver(&peers, rounds, send, |peer, key| !get(peer, key).is_null()).concat();
        let missing = found.iter().filter(|is_found| !**is_found).count();
        assert_eq!(missing, 0, "{missing} of {} reads get 404", found.len());
    });
}

#[test]
fn messages_of_mixed_sizes_arrive_in_the_order_of_their_publisher() {
    let _load = heavy_load();
    let (size, count) = quick_or_deep((4, 80), (9, 400));
    Cluster::on_loopback_and_hosts(size, |mut cluster| {
        let peers = cluster.start_processes(0..size);
        let send = || {
            for number in 0..count {
                let padding = if number % 10 == 0 { 10_000 } else { 0 };
                publish(peers[0], &format!("{number} {}", "x".repeat(padding)));
            }
        };
        let number = |_, text: &str| text.split_once(' ').unwrap().0.parse::<usize>().unwrap();
        for (numbers, peer) in deliver(&peers, count, send, number).iter().zip(&peers) {
            assert!(numbers.iter().copied().eq(0..count), "{peer} delivers {numbers:?}");
        }
    });
}

#[test]
fn unordered_tags_and_messages_pass_an_upload() {
    Cluster::on_hosts(2, |mut cluster| {
        let [sender, receiver] = cluster.start_processes(0..2)[..] else { unreachable!() };
        let mut stream = Stream::open(receiver, "/gossip?watch=true", None);
        // The transfer takes minutes, which is longer than any wait of this test.
        cluster.network.hosts().unwrap().limit(1, 1);
        let on_sender = |words: &[&str]| {
            let mut command = cluster.attach(sender, words);
            assert!(output(&mut command).status.success(), "{words:?}");
        };
        // With two copies the writes would get the pace of the link, and leave no backlog.
        let body = json!({ "value": "x".repeat(100_000) });
        for key in 0..200 {
            assert_eq!(request(sender, &format!("PUT /kvs/key-{key}?copies=1"), &body).0, 201);
        }
        on_sender(&["tag", "set", "report=ready"]);
        on_sender(&["publish", "report"]);
        on_sender(&["tag", "set", "state=drained", "--unordered"]);
        on_sender(&["publish", "--unordered", "alarm"]);
        assert_eq!(stream.event().1["message"], "alarm");
        let listed = |tag| {
            request(receiver, &format!("GET /members?tag={tag}"), &Value::Null).1["members"]
                != json!([])
        };
        until("the tag arrives", || listed("state=drained").then_some(()));
        assert!(!listed("report=ready") && get(receiver, "key-199").is_null());
    });
}

#[test]
fn the_observer_of_a_tag_finds_the_writes_before_it() {
    const KEYS: usize = 500;
    let _load = heavy_load();
    let (size, rounds) = quick_or_deep((3, 1), (8, 8));
    Cluster::on_loopback_and_hosts(size, |mut cluster| {
        let members = cluster.start_embedded(0..size);
        for (round, writer) in members.iter().map(|member| &member.peer).take(rounds).enumerate() {
            let (prefix, tagged) = (format!("{round}/"), writer.address());
            let found = run(async {
                let mut observers = JoinSet::new();
                for member in members.iter().filter(|member| member.peer.address() != tagged) {
                    let mut changes = member.peer.tag_changes().await.unwrap();
                    let (store, prefix) = (member.peer.store(), prefix.clone());
                    observers.spawn(async move {
                        loop {
                            let (member, tags) = changes.next().await.unwrap();
                            if member == tagged && tags.contains_key("ready") {
                                return store.list_as::<String>(&prefix).await.unwrap().len();
                            }
                        }
                    });
                }
                for key in 0..KEYS {
                    let value = format!("{key:0>1000}");
                    writer.store().put_as(format!("{prefix}{key}"), &value).await.unwrap();
                }
                writer.set_tag("ready", "true").await.unwrap();
                in_time("the tag is at all observers", observers.join_all()).await
            });
            assert_eq!(found, vec![KEYS; size - 1], "the keys at each observer of {tagged}");
        }
    });
}
