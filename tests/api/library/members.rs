//! The members with their tags, as one value.

use std::pin::Pin;

use rumormill::{Members, Stream};

use super::*;

async fn start(network: &TestNetwork, index: u16, role: Option<&str>) -> Peer {
    role.into_iter()
        .fold(network.peer(index), |setup, role| setup.tag("role", role))
        .peer()
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_member_appears_with_the_tags_of_its_start_and_goes_when_it_leaves() {
    let (network, _seeds) = in_memory(1).await;
    let observer = ready_peer(&network, 0).await;
    let mut members = observer.members().await.unwrap();
    let mut next = async || tokio::time::timeout(TIMEOUT, members.next()).await.unwrap().unwrap();
    for role in [Some("web"); 10].into_iter().chain([None]) {
        let peer = start(&network, 1, role).await;
        let (address, mut tags) = (peer.address(), None);
        while tags.is_none() {
            tags = next().await.get(&address).cloned();
        }
        assert_eq!(tags.unwrap().get("role").map(|it| &**it), role);
        peer.leave().await;
        while next().await.contains_key(&address) {}
    }
    assert!(members.now().keys().eq([&observer.address()]));
}

#[tokio::test(start_paused = true)]
async fn tags_that_are_set_at_once_are_all_kept() {
    let (network, _seeds) = in_memory(1).await;
    let peer = start(&network, 0, Some("web")).await;
    let (one, other) = tokio::join!(peer.set_tag("zone", "a"), peer.set_tag("load", "3"));
    one.and(other).unwrap();
    assert_eq!(peer.tags_of(peer.address()).await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
#[ignore = "deep suite"]
async fn each_quick_restart_shows_as_a_new_incarnation() {
    for (seeds, role) in [(0, None), (0, Some("web")), (3, None), (3, Some("web"))] {
        let (network, _seeds) = in_memory(seeds).await;
        let (observer, address) = (ready_peer(&network, 0).await, network.peer_address(1));
        let mut members = observer.members().await.unwrap();
        let mut last = None;
        for _ in 0..30 {
            network.crash(address);
            start(&network, 1, role).await.ready().await.unwrap();
            let incarnation =
                |members: &Members| members.details().get(&address).map(|it| it.incarnation);
            while incarnation(&members) <= last {
                timeout(TIMEOUT, members.next()).await.unwrap();
            }
            last = incarnation(&members);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_ready_peer_shows_the_members_without_tags_at_once() {
    for seeds in [0, 3] {
        let (network, _seeds) = in_memory(seeds).await;
        for index in 0..5 {
            let peer = start(&network, index, None).await;
            let early = peer.members().await.unwrap();
            peer.ready().await.unwrap();
            let count = usize::from(index) + 1;
            assert_eq!(
                (early.now().len(), peer.members().await.unwrap().now().len()),
                (count, count)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_neighbour_has_a_round_trip_whose_changes_wake_nobody() {
    let network = TestNetwork::new(1);
    network.delay(network.peer_address(0), network.peer_address(1), Duration::from_millis(40));
    let (_first, peer) = (ready_peer(&network, 0).await, ready_peer(&network, 1).await);
    let mut members = peer.members().await.unwrap();
    let mut next = async || std::future::poll_fn(|cx| Pin::new(&mut members).poll_next(cx)).await;
    assert_eq!(next().await.unwrap().len(), 2);
    assert!(timeout(TIMEOUT * 2, next()).await.is_err());
    let round_trips: Vec<_> = members.details().values().map(|it| it.round_trip).collect();
    assert_eq!(round_trips, [Some(Duration::from_millis(80)), None]);
}
