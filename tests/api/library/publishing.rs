//! Messages that share batches, as their publishers and subscribers see them.

use bytes::Bytes;
use rumormill::{Delivery, Messages, PublishError};
use tokio::task::JoinSet;

use super::*;

/// Two ready peers with a key. They sign their messages, so a batch waits for more of them.
async fn signing_peers(network: &TestNetwork) -> (Peer, Peer, NetworkKeys) {
    let keys = fresh_keys();
    let first = signing_peer(network, 0, &keys).await;
    let second = signing_peer(network, 1, &keys).await;

    // A peer forms batches only once it knows that all members take them.
    sleep(Duration::from_secs(5)).await;
    (first, second, keys)
}

async fn signing_peer(network: &TestNetwork, index: u16, keys: &NetworkKeys) -> Peer {
    let peer = network.peer(index).keys(keys.clone()).peer().await.unwrap();
    timeout(TIMEOUT, peer.ready()).await.unwrap().unwrap();
    peer
}

/// Number of the batches and lone messages that a peer holds.
async fn batches_at(peer: &Peer) -> usize {
    peer.handle().look_inside(|machine| machine.rumors().list().len()).await.unwrap()
}

/// Reads until no message comes any more. It needs paused time.
async fn read_all(messages: &mut Messages) -> Vec<Delivery> {
    let mut all = Vec::new();
    while let Ok(received) = timeout(Duration::from_secs(5), messages.next()).await {
        let Some(Received::Message(message)) = received else { panic!("{received:?}") };
        all.push(message);
    }
    all
}

async fn read_payloads(messages: &mut Messages) -> Vec<Bytes> {
    read_all(messages).await.into_iter().map(|message| message.payload).collect()
}

#[tokio::test(start_paused = true)]
async fn any_bytes_arrive_unchanged_alone_and_in_a_batch() {
    let network = TestNetwork::new(1);
    let (publisher, receiver, _) = signing_peers(&network).await;
    let mut messages = receiver.subscribe(Filter::all()).await.unwrap();

    // The last two begin with the bytes that introduce a topic on a link.
    let each_byte: Vec<u8> = (0..=255).collect();
    let payloads: [&[u8]; _] =
        [b"", b"\x08\x96\x01\xff", &each_byte, b"\0topic\xff\x01", b"\0topic\xff\x01\x04jobsrest"];
    let pairs = ["", "jobs"].map(|topic| payloads.map(|payload| (topic, payload))).concat();

    for (topic, payload) in &pairs {
        publisher.publish(topic, payload).await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }
    publisher.publish_many(pairs.clone()).await.unwrap();

    let received = read_all(&mut messages).await;
    let received: Vec<_> =
        received.iter().map(|message| (message.topic.as_str(), &message.payload[..])).collect();
    assert_eq!(received, pairs.repeat(2));
    assert_eq!(batches_at(&receiver).await, pairs.len() + 1);
}

#[tokio::test(start_paused = true)]
async fn publish_many_returns_the_ids_that_subscribers_see_in_their_order() {
    let network = TestNetwork::new(1);
    let (publisher, receiver, _) = signing_peers(&network).await;
    let mut own = publisher.subscribe(Filter::all()).await.unwrap();
    let mut remote = receiver.subscribe(Filter::all()).await.unwrap();

    // These need several batches. Equal messages have different ids too.
    let topics = ["a", "", "b/1"].into_iter().cycle();
    let pairs: Vec<_> = topics.zip((0..2_500).map(|number| (number / 10).to_string())).collect();
    let ids = publisher.publish_many(pairs.clone()).await.unwrap();
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), pairs.len());

    for messages in [&mut own, &mut remote] {
        let received = read_all(messages).await;
        assert_eq!(received.len(), pairs.len());
        for (message, (id, (topic, payload))) in received.iter().zip(ids.iter().zip(&pairs)) {
            assert_eq!((message.id, message.topic.as_str()), (*id, *topic));
            assert_eq!(message.payload, payload);
            assert_eq!((message.origin, message.incomplete), (publisher.address(), None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_with_a_bad_item_publishes_nothing() {
    let network = TestNetwork::new(1);
    let peer = ready_peer(&network, 0).await;
    let mut messages = peer.subscribe(Filter::all()).await.unwrap();

    let long_topic = "t".repeat(256);
    let long_payload = "p".repeat((1 << 20) + 1);
    for (topic, payload, cause) in [
        (long_topic.as_str(), "p", PublishError::TopicLength),
        ("", long_payload.as_str(), PublishError::TooLong(long_payload.len())),
    ] {
        // More than one batch comes before the bad item.
        let list = std::iter::repeat_n(("t", "good"), 2_000).chain([(topic, payload)]);
        let error = peer.publish_many(list).await.unwrap_err();
        assert_eq!((error.accepted.len(), &error.cause), (0, &cause));

        assert_eq!(peer.try_publish(topic, payload), Err(cause.clone()));
        assert_eq!(peer.publish(topic, payload).await, Err(cause));
    }

    peer.publish(&long_topic[1..], "only").await.unwrap();
    assert_eq!(read_payloads(&mut messages).await, ["only"]);
}

#[tokio::test(start_paused = true)]
async fn tasks_that_publish_at_once_share_batches_and_each_keeps_its_order() {
    const TASKS: usize = 32;
    const EACH: usize = 50;

    let network = TestNetwork::new(1);
    let (publisher, receiver, _) = signing_peers(&network).await;
    let mut messages = receiver.subscribe(Filter::prefix("task/")).await.unwrap();

    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let peer = publisher.handle();
        tasks.spawn(async move {
            let topic = format!("task/{task}");
            let mut sent = Vec::new();
            for number in 0..EACH {
                let payload = Bytes::from(number.to_string());
                sent.push((peer.publish(&topic, &payload).await.unwrap(), payload));
            }
            (topic, sent)
        });
    }
    let published = tasks.join_all().await;

    let received = read_all(&mut messages).await;
    assert_eq!(received.len(), TASKS * EACH);
    for (topic, sent) in published {
        let of_task = received.iter().filter(|message| message.topic == topic);
        let of_task: Vec<_> =
            of_task.map(|message| (message.id, message.payload.clone())).collect();
        assert_eq!(of_task, sent, "{topic}");
    }

    let batches = batches_at(&receiver).await;
    assert!(batches <= 2 * EACH, "{batches} batches");
}

/// The topics of one batch. The payload of each message is its index.
const TOPICS: [&str; 7] = ["news", "", "room/1", "newsletter", "room/2", "news", "room"];

/// Filters, each with the payloads that it selects from the batch of `TOPICS`.
fn filters() -> [(Filter, &'static [u8]); 9] {
    [
        (Filter::topic("news"), &[0, 5]),
        (Filter::topic(""), &[1]),
        (Filter::topic("absent"), &[]),
        (Filter::prefix("room/"), &[2, 4]),
        (Filter::prefix(""), &[0, 2, 3, 4, 5, 6]),
        (Filter::topic("room").or_topic("").or_prefix("newsl"), &[1, 3, 6]),
        (
            Filter::topic("room/1").or_prefix("room").or_prefix("room/").or_topic("room/1"),
            &[2, 4, 6],
        ),
        (Filter::all(), &[0, 1, 2, 3, 4, 5, 6]),
        (Filter::all().or_topic("news"), &[0, 1, 2, 3, 4, 5, 6]),
    ]
}

async fn publish_batch_of_topics(peer: &Peer) {
    peer.publish_many(TOPICS.into_iter().zip((0..).map(|index: u8| [index]))).await.unwrap();
    assert_eq!(batches_at(peer).await, 1);
}

#[tokio::test(start_paused = true)]
async fn each_filter_gets_its_messages_of_a_batch_once_and_in_order() {
    let network = TestNetwork::new(1);
    let (publisher, receiver, _) = signing_peers(&network).await;
    let mut subscriptions = Vec::new();
    for (filter, expected) in filters() {
        subscriptions.push((receiver.subscribe(filter.clone()).await.unwrap(), filter, expected));
    }

    publish_batch_of_topics(&publisher).await;
    for (mut messages, filter, expected) in subscriptions {
        assert_eq!(read_payloads(&mut messages).await.concat(), expected, "{filter:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_gets_an_earlier_batch_only_with_the_history() {
    let network = TestNetwork::new(1);
    let (publisher, _other, keys) = signing_peers(&network).await;
    publish_batch_of_topics(&publisher).await;
    sleep(Duration::from_secs(1)).await;

    // Only the first subscription of a topic gets the history, so each filter has a new peer.
    for (index, (filter, expected)) in (2..).zip(filters()) {
        let newcomer = signing_peer(&network, index, &keys).await;
        let mut new = newcomer.subscribe(filter.clone()).await.unwrap();
        assert_eq!(read_all(&mut new).await, [], "{filter:?}");

        let mut all = newcomer.subscribe(filter.clone().with_history()).await.unwrap();
        assert_eq!(read_payloads(&mut all).await.concat(), expected, "{filter:?}");
        newcomer.leave().await;
    }
}

/// Time stands still between these calls, so no clock can tell their order.
#[tokio::test(start_paused = true)]
async fn a_subscription_does_not_get_a_message_whose_publish_has_returned() {
    let network = TestNetwork::new(1);
    let (peer, _other, _) = signing_peers(&network).await;

    // The first message leaves at once. The second one waits for others to share its batch.
    peer.publish("news", "first").await.unwrap();
    peer.publish("news", "second").await.unwrap();
    let mut messages = peer.subscribe("news").await.unwrap();

    peer.publish("news", "third").await.unwrap();
    assert_eq!(read_payloads(&mut messages).await, ["third"]);
}
