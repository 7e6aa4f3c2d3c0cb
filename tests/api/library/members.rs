//! The members with their tags, as one value.

use super::*;

async fn start(network: &Network, role: Option<&str>) -> Peer {
    let listener = bind(SocketAddr::from(ANY)).await.unwrap();
    let config =
        PeerConfig::new(listener.local_addr().unwrap().into(), network.clone()).gossip_count(0);
    Peer::start(listener, role.into_iter().fold(config, |config, role| config.tag("role", role)))
        .unwrap()
}

#[tokio::test]
async fn a_member_appears_with_the_tags_of_its_start_and_goes_when_it_leaves() {
    let (network, _seeds) = start_seeds(1).await;
    let observer = start(&network, None).await;
    let mut members = observer.members().await.unwrap();
    let mut next = async || tokio::time::timeout(TIMEOUT, members.next()).await.unwrap().unwrap();
    for role in [Some("web"); 10].into_iter().chain([None]) {
        let peer = start(&network, role).await;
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

#[tokio::test]
async fn tags_that_are_set_at_once_are_all_kept() {
    let (network, _seeds) = start_seeds(1).await;
    let peer = start(&network, Some("web")).await;
    let (one, other) = tokio::join!(peer.set_tag("zone", "a"), peer.set_tag("load", "3"));
    one.and(other).unwrap();
    assert_eq!(peer.tags_of(peer.address()).await.unwrap().len(), 3);
}
