//! Peers without seeds that have no replica, or the wrong key.

use rumormill::{KnownSeeds, NetworkKey, NetworkKeys, Port, Secret, Security};

use super::*;

async fn start(
    contacts: &[&Peer],
    key: Option<&NetworkKeys>,
    change: fn(PeerConfig) -> PeerConfig,
) -> Peer {
    let listener = bind(SocketAddr::from(ANY)).await.unwrap();
    let config =
        PeerConfig::new(listener.local_addr().unwrap().into(), Network::without_seeds("library"));
    let contacts = Membership::Open(contacts.iter().map(|peer| peer.address()).collect());
    let mut port = Port::from(listener);
    if let Some(key) = key {
        let seeds = KnownSeeds::of(&config.network);
        port = port.with_security(Security::new(key.clone(), Secret::fresh().unwrap(), seeds));
    }
    Peer::start(port, change(config.gossip_count(0).membership(contacts))).unwrap()
}

#[tokio::test]
async fn a_peer_without_a_replica_gets_ready_and_refuses_requests_to_the_store() {
    // The oldest member has no replica either, so it cannot vouch for a new one.
    let first = start(&[], None, |it| it.replicates(false)).await;
    let replica = start(&[&first], None, |it| it).await;
    replica.ready().await.unwrap();
    replica.store().put("key", value(1.into()), None).await.unwrap();
    let without = start(&[&replica], None, |it| it.replicates(false)).await;
    without.ready().await.unwrap();
    assert_eq!(without.store().find("key", None).await, Err(StoreError::NoReplica));
    assert_eq!(without.store().put("key", value(2.into()), None).await, Err(StoreError::NoReplica));

    let new = start(&[&first], None, |it| it.links(1)).await;
    new.ready().await.unwrap();
    assert!(new.store().find("key", None).await.unwrap().is_some());
}

#[tokio::test]
async fn a_peer_with_another_key_than_its_contact_is_not_ready_and_says_why() {
    let [right, wrong] = [(); 2].map(|()| NetworkKeys::of(NetworkKey::fresh().unwrap()));
    let contact = start(&[], Some(&right), |it| it).await;
    contact.ready().await.unwrap();
    let quick = |it: PeerConfig| {
        it.ping_interval(Duration::from_millis(100)).suspect_timeout(Duration::from_millis(500))
    };
    let peers =
        [start(&[&contact], Some(&wrong), quick).await, start(&[&contact], None, quick).await];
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
        stays_unready(&peers[1], "--key-file")
    );
    contact.leave().await;
    // Time for the contact's death, and for a network of one.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!peers[0].readiness().await.unwrap().ready);
}
