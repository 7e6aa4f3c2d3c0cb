//! Peers without seeds that have no replica, or the wrong key.

use super::*;

/// Starts the peer with this index. It joins through `contact`, or begins a network.
async fn start(
    network: &TestNetwork,
    (index, contact): (u16, Option<&Peer>),
    key: Option<&NetworkKeys>,
    change: fn(PeerConfig) -> PeerConfig,
) -> Peer {
    let setup = network.peer(index).contacts(contact.map(Peer::address));
    key.cloned().into_iter().fold(setup, Setup::keys).peer_with(change).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_peer_without_a_replica_gets_ready_and_refuses_requests_to_the_store() {
    let network = TestNetwork::new(1);
    // The oldest member has no replica either, so it cannot vouch for a new one.
    let first = start(&network, (0, None), None, |it| it.replicates(false)).await;
    let replica = start(&network, (1, Some(&first)), None, |it| it).await;
    replica.ready().await.unwrap();
    replica.store().put("key", value(1.into()), None).await.unwrap();
    let without = start(&network, (2, Some(&replica)), None, |it| it.replicates(false)).await;
    without.ready().await.unwrap();
    assert_eq!(without.store().find("key", None).await, Err(StoreError::NoReplica));
    assert_eq!(without.store().put("key", value(2.into()), None).await, Err(StoreError::NoReplica));

    let new = start(&network, (3, Some(&first)), None, |it| it.links(1)).await;
    new.ready().await.unwrap();
    assert!(new.store().find("key", None).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_peer_with_another_key_than_its_contact_is_not_ready_and_says_why() {
    let network = TestNetwork::new(1);
    let [right, wrong] = [fresh_keys(), fresh_keys()];
    let contact = start(&network, (4, None), Some(&right), |it| it).await;
    contact.ready().await.unwrap();
    let quick = |it: PeerConfig| {
        it.ping_interval(Duration::from_millis(100)).suspect_timeout(Duration::from_millis(500))
    };
    let peers = [
        start(&network, (5, Some(&contact)), Some(&wrong), quick).await,
        start(&network, (6, Some(&contact)), None, quick).await,
    ];
    let stays_unready = async |peer: &Peer, words: &str| {
        // The request outlasts the suspect timeout, and the time in which an empty peer waits to be found.
        for _ in 0..2 {
            assert_eq!(peer.store().find("key", None).await, Err(StoreError::Joining));
        }
        let state = peer.readiness().await.unwrap();
        assert!(!state.ready && state.reason.contains(words), "{state:?}");
        assert!(
            peer.status().await.unwrap().members.contains(&contact.address()),
            "it is not dead"
        );
    };
    tokio::join!(
        stays_unready(&peers[0], "no key in common"),
        stays_unready(&peers[1], "keys() in the library")
    );
    contact.leave().await;
    // Time for the contact's death, and for a network of one.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!peers[0].readiness().await.unwrap().ready);
}
