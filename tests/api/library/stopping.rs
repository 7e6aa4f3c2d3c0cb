//! A node that stops: its port, its result, and calls that come too late.

use super::*;

#[tokio::test]
async fn an_ended_node_can_still_be_queried_and_stopped() {
    let (network, mut seeds) = start_seeds(1).await;
    let (mut seed, mut peer) = (seeds.remove(0), start_peer(&network).await);
    // A panic in the task of a node ends it, as a failed disk would.
    let end = || std::panic::resume_unwind(Box::new(()));
    assert!(peer.handle().look_inside::<()>(move |_| end()).await.is_err());
    assert!(seed.handle().look_inside::<()>(move |_| end()).await.is_err());
    let failure = peer.ended().await.unwrap_err();
    assert_eq!(peer.ended().await, Err(failure));
    peer.leave().await;
    assert!(seed.ended().await.is_err());
    seed.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "deep suite"]
async fn the_port_is_free_when_leave_or_stop_returns() {
    let reserved = Reserved::new();
    let me = Addr::from(reserved.addr);
    for round in 0..2_000 {
        let listener = bind(reserved.addr).await.unwrap_or_else(|e| panic!("round {round}: {e}"));
        if round % 2 == 0 {
            let config = PeerConfig::new(me, Network::without_seeds("library"));
            let config = config.membership(Membership::Open(Vec::new()));
            Peer::start(listener, config).unwrap().leave().await;
        } else {
            let config = SeedConfig::new(me, Network::new("library", [me]));
            Seed::start(listener, config).unwrap().stop().await;
        }
    }
}

#[tokio::test]
async fn set_tags_fails_at_a_peer_that_has_stopped() {
    let (network, _seeds) = start_seeds(1).await;
    let peer = start_peer(&network).await;
    let handle = peer.handle();
    peer.leave().await;
    let error = handle.set_tags([("role".into(), "web".into())].into()).await.unwrap_err();
    assert!(error.to_string().contains("stopped"), "{error}");
}

#[tokio::test]
async fn a_leave_passes_on_the_messages_that_were_queued_before_it() {
    let (network, _seeds) = start_seeds(1).await;
    let peers = [start_peer(&network).await, start_peer(&network).await];
    registered(&peers).await;
    let [leaving, staying] = peers;
    let publisher = leaving.handle();
    let mut messages = staying.subscribe(without_topic()).await.unwrap();
    // A peer keeps only 16 MiB of one origin, so some of these have to wait for room.
    (0..30).for_each(|_| publisher.try_publish("", vec![0; 1_000_000]).unwrap());
    assert!(leaving.leave_with_report().await.unwrap().is_complete());
    assert_eq!(publisher.try_publish("", "late"), Err(rumormill::PublishError::Leaving));
    let mut received = Vec::new();
    messages.next_many(&mut received, 100).await;
    assert_eq!(
        received.iter().filter(|it| matches!(it, rumormill::Received::Message(_))).count(),
        30
    );
}

#[tokio::test]
async fn the_last_peer_reports_the_writes_that_nobody_has_taken() {
    let peer = start_alone().await;
    peer.ready().await.unwrap();
    for key in ["a", "b"] {
        peer.store().put(key, value(1.into()), None).await.unwrap();
    }
    let report = peer.leave_with_report().await.unwrap();
    assert_eq!((report.writes, report.messages), (2, 0));
}
