//! Subscribers that do not read.

use super::*;

#[tokio::test]
async fn subscriptions_share_64_mib_of_unread_messages_and_get_them_after_the_stop() {
    let peer = start_alone().await;
    let all = [peer.subscribe(without_topic()).await.unwrap(), peer.subscribe("").await.unwrap()];
    for _ in 0..64 {
        peer.publish("", vec![7; 1 << 20]).await.unwrap();
    }
    let metrics = peer.metrics().await.unwrap();
    let kept = metrics.iter().find(|metric| metric.name == "subscriber_memory_bytes").unwrap();
    assert_eq!(kept.value >> 20, 64);

    peer.leave().await;
    for mut messages in all {
        let mut received = Vec::new();
        assert_eq!(messages.next_many(&mut received, 100).await, 64);
        assert!(received.iter().all(|item| matches!(item, Received::Message(_))));
        assert_eq!(messages.next().await, None);
    }
}

#[tokio::test]
#[ignore = "deep suite"]
async fn a_subscription_that_is_too_far_behind_misses_its_oldest_messages() {
    let peer = start_alone().await;
    let mut stalled = peer.subscribe(without_topic()).await.unwrap();
    let mut alerts = peer.subscribe(Filter::topic("alerts").with_history()).await.unwrap();
    peer.publish("alerts", "early").await.unwrap();
    for number in 0..150 {
        peer.publish("", vec![number; 1 << 20]).await.unwrap();
    }
    peer.leave().await;

    assert_eq!(payload_of(alerts.next().await), "early");
    let Some(Received::Missed(missed)) = stalled.next().await else { panic!("no gap") };
    assert!(missed <= 150 - 64, "{missed}");
    for number in missed..150 {
        assert_eq!(u64::from(payload_of(stalled.next().await)[0]), number);
    }
}

#[tokio::test]
#[ignore = "deep suite"]
async fn unread_tag_changes_are_bounded_and_end_with_the_present_tags() {
    let peer = start_alone().await;
    let mut changes = peer.handle().tag_changes().await.unwrap();
    for number in 1..=10_000 {
        peer.set_tags([("load".into(), number.to_string().into())].into()).await.unwrap();
    }
    peer.leave().await;
    let mut read = Vec::new();
    while let Some((_, tags)) = changes.next().await {
        read.push(tags["load"].to_string());
    }
    assert_eq!((read.len(), read.last().unwrap().as_str()), (4_096, "10000"));
    assert_eq!(changes.missed(), 10_000 - 4_096); // new API
}

/// The age of a message lacks its time on the link. In real time, a stall of the machine during the
/// fetch could therefore make the old message count as new.
#[tokio::test(start_paused = true)]
async fn new_messages_leave_out_those_that_a_newcomer_fetches() {
    let (network, _seeds) = in_memory(1).await;
    let first = ready_peer(&network, 0).await;
    first.publish("", "old").await.unwrap();
    sleep(Duration::from_secs(1)).await;

    let second = network.peer(1).peer().await.unwrap();
    let (all, new) = tokio::join!(second.subscribe(without_topic()), second.subscribe(""));
    assert_eq!(payload_of(all.unwrap().next().await), "old");
    first.publish("", "new").await.unwrap();
    assert_eq!(payload_of(new.unwrap().next().await), "new");
}

#[tokio::test]
async fn events_and_tag_changes_end_with_a_member_and_show_the_peers_own_removal() {
    use rumormill::MemberEvent::{Joined, Left};
    use rumormill::internals::proto::machine::operator::OperatorCommand::{Admit, Remove};

    let (network, _seeds) = super::start_seeds(1).await;
    let (peer, other) = (super::start_peer(&network).await, super::start_peer(&network).await);
    let (mut changes, address) = (peer.tag_changes().await.unwrap(), other.address());
    other.set_tags([("role".into(), "web".into())].into()).await.unwrap();
    assert_eq!(changes.next().await.map(|(at, tags)| (at, tags.len())), Some((address, 1)));
    other.leave().await;
    assert_eq!(timeout(TIMEOUT, changes.next()).await, Ok(Some((address, [].into()))));

    let alone = start_alone().await;
    alone.ready().await.unwrap();
    let (mut events, me) = (alone.member_events().await.unwrap(), alone.address());
    alone.operate(Remove(me)).await.unwrap();
    assert_eq!(timeout(TIMEOUT, events.next()).await, Ok(Some(Left(me))));
    alone.operate(Admit(me)).await.unwrap();
    assert!(matches!(timeout(TIMEOUT, events.next()).await, Ok(Some(Joined(at, _))) if at == me));
}

#[tokio::test(start_paused = true)]
#[ignore = "deep suite"]
async fn the_first_subscription_of_a_newcomer_begins_with_the_last_hour_whenever_it_is_made() {
    let (network, _seeds) = in_memory(1).await;
    let (publisher, later) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    let mut published = 0;
    for (index, pause) in (2..).zip([0, 1, 3, 10, 100, 600_000]) {
        let mut publish = async |count| {
            for _ in 0..count {
                publisher.publish("", published.to_string()).await.unwrap();
                publisher.publish("topic", published.to_string()).await.unwrap();
                published += 1;
            }
        };
        publish(100).await;
        let newcomer = ready_peer(&network, index).await;
        publish(3).await;
        sleep(Duration::from_millis(pause)).await;
        let mut all = [
            newcomer.subscribe(without_topic()).await.unwrap(),
            newcomer.subscribe(Filter::topic("topic").with_history()).await.unwrap(),
        ];
        publish(3).await;
        for messages in &mut all {
            for number in 0..published {
                let next = timeout(TIMEOUT, messages.next()).await.expect("a message is missing");
                assert_eq!(payload_of(next), number.to_string());
            }
        }
        let mut second = newcomer.subscribe(without_topic()).await.unwrap();
        assert!(timeout(TIMEOUT, second.next()).await.is_err());
    }
    // This peer was ready before all those messages.
    assert!(
        timeout(TIMEOUT, later.subscribe(without_topic()).await.unwrap().next()).await.is_err()
    );
}
