//! Messages that travel in one batch are still single messages for HTTP clients.

use serde_json::{Value, json};

use super::members::{Fleet, Member, Stream};
use crate::harness::{Sandbox, fresh_key, metric};
use crate::support::wait::until;

const PLAIN: &str = "/gossip?watch=true&topic=t";
const BATCHED: &str = "/gossip?watch=true&topic=t&batches=true";

/// Three peers with a network key, so that their batches are signed.
fn signing_peers() -> (Fleet, [Member; 3]) {
    let sandbox = Sandbox::new();
    sandbox.write_as("key", &fresh_key(), 0o600);
    let fleet = Fleet { seed: sandbox.start_seed("--key-file key"), sandbox };

    let peers = [(); 3].map(|()| fleet.start("--key-file key"));
    peers.iter().for_each(|peer| peer.until_listed("", 3));
    (fleet, peers)
}

fn payload(number: usize) -> String {
    format!("message {number}.")
}

/// Publishes a list of so many messages on the topic `t`. Returns their ids.
fn publish(peer: &Member, count: usize) -> Vec<Value> {
    let payloads: Vec<String> = (0..count).map(payload).collect();
    let (status, answer) = peer.ask("POST /gossip", &json!({ "topic": "t", "payloads": payloads }));
    assert_eq!(status, 202, "{answer}");
    answer["ids"].as_array().unwrap().clone()
}

/// The messages of the next event, which is a batch. Each also gets the fields of its batch.
fn next_batch(stream: &mut Stream) -> Vec<Value> {
    let (kind, mut batch) = stream.event();
    assert_eq!(kind, "batch", "{batch}");

    let common = batch.as_object_mut().unwrap();
    let mut messages = common.remove("messages").unwrap().as_array().unwrap().clone();
    for message in &mut messages {
        message.as_object_mut().unwrap().extend(common.clone());
    }
    messages
}

/// Reads batches until they have so many messages.
fn read_batches(stream: &mut Stream, count: usize) -> Vec<Vec<Value>> {
    let mut batches: Vec<Vec<Value>> = Vec::new();
    while batches.iter().map(Vec::len).sum::<usize>() < count {
        batches.push(next_batch(stream));
    }
    batches
}

fn field_of(messages: &[Value], name: &str) -> Vec<Value> {
    messages.iter().map(|message| message[name].clone()).collect()
}

#[test]
fn batch_events_have_the_messages_of_the_plain_stream_and_the_ids_of_the_answer() {
    const COUNT: usize = 2_500;
    let (_fleet, peers) = signing_peers();
    let streams = peers.each_ref().map(|peer| [PLAIN, BATCHED].map(|path| peer.follow(path, None)));
    let ids = publish(&peers[0], COUNT);

    for [mut plain, mut batched] in streams {
        let messages: Vec<Value> = (0..COUNT).map(|_| plain.event().1).collect();
        assert_eq!(field_of(&messages, "id"), ids);
        assert_eq!(field_of(&messages, "message"), (0..COUNT).map(payload).collect::<Vec<_>>());

        let batches = read_batches(&mut batched, COUNT);
        assert_eq!(batches.concat(), messages);
        assert!(batches.len() < COUNT / 100, "{} events", batches.len());
        assert!(batches.iter().all(|batch| batch.len() <= 1_024));
    }
}

#[test]
fn both_streams_resume_exactly_from_an_id_inside_a_batch() {
    const COUNT: usize = 50;
    const READ: usize = 20;
    let (_fleet, [publisher, peer, _third]) = signing_peers();
    let mut batched = peer.follow(BATCHED, None);
    let mut readers = [(); 2].map(|()| peer.follow(PLAIN, None));
    let ids = publish(&publisher, COUNT);
    assert_eq!(next_batch(&mut batched).len(), COUNT, "the list is one batch");

    let [for_plain, for_batched] = readers.each_mut().map(|reader| {
        (0..READ).for_each(|index| assert_eq!(reader.event().1["id"], ids[index]));
        reader.last_id.clone()
    });
    let after_batch = batched.last_id.clone();
    drop((readers, batched));

    // A later message shows that nothing is repeated before it.
    let later = publish(&publisher, 1);
    let rest = [&ids[READ..], &later].concat();

    let mut plain = peer.follow(PLAIN, Some(&for_plain));
    let messages: Vec<Value> = rest.iter().map(|_| plain.event().1).collect();
    assert_eq!(field_of(&messages, "id"), rest);

    let mut batched = peer.follow(BATCHED, Some(&for_batched));
    assert_eq!(read_batches(&mut batched, rest.len()).concat(), messages);

    let mut batched = peer.follow(BATCHED, Some(&after_batch));
    assert_eq!(field_of(&next_batch(&mut batched), "id"), later);
}

#[test]
fn a_list_selects_and_cuts_single_messages_of_a_batch() {
    const COUNT: usize = 30;
    let (_fleet, [publisher, peer, _third]) = signing_peers();
    let mut batched = peer.follow(BATCHED, None);
    let ids = publish(&publisher, COUNT);
    assert_eq!(next_batch(&mut batched).len(), COUNT, "the list is one batch");

    let list =
        |query: &str| peer.get(&format!("/gossip?{query}"))["messages"].as_array().unwrap().clone();
    let before = |index: usize| format!("before={}", ids[index].as_str().unwrap());
    for (query, wanted) in [
        ("topic=t".to_owned(), &ids[..]),
        ("last=3".to_owned(), &ids[27..]),
        (before(10), &ids[..10]),
        (before(10) + "&last=4", &ids[6..10]),
        (before(0), &ids[..0]),
        ("contains=message%2017.".to_owned(), &ids[17..18]),
        (before(25) + "&contains=message%202&last=2", &ids[23..25]),
        // This text exists only across the border between two messages.
        ("contains=.message".to_owned(), &ids[..0]),
    ] {
        assert_eq!(field_of(&list(&query), "id"), wanted, "{query}");
    }

    // The first ten payloads have ten characters, and the others have eleven.
    let cut = list(&(before(11) + "&last=2&cut=10"));
    assert_eq!(field_of(&cut, "id"), ids[9..11]);
    assert_eq!(field_of(&cut, "message"), ["message 9.", "message 10"]);
    assert_eq!(field_of(&cut, "cut"), [Value::Null, json!(true)]);

    let whole = peer.get(&format!("/gossip/{}", ids[10].as_str().unwrap()));
    assert_eq!((&whole["message"], &whole["topic"]), (&json!("message 10."), &json!("t")));
}

#[test]
fn metrics_count_the_messages_of_a_batch() {
    const COUNT: usize = 1_500;
    let (_fleet, peers) = signing_peers();
    publish(&peers[0], COUNT);

    for peer in &peers {
        let held = || metric(peer.addr, "messages");
        until("all messages are held", || (held() >= COUNT).then_some(()));
        assert_eq!(held(), COUNT);
    }
    let counts = |name| peers.each_ref().map(|peer| metric(peer.addr, name));
    assert_eq!(counts("gossip_published_total"), [COUNT, 0, 0]);
    assert_eq!(counts("gossip_received_total"), [0, COUNT, COUNT]);
}
