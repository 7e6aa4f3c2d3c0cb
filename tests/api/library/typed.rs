//! The store's values as the types of a program.

use super::*;

#[tokio::test]
async fn a_typed_watch_begins_with_the_present_values_and_ends_with_them() {
    let listener = bind(SocketAddr::from(ANY)).await.unwrap();
    let me = listener.local_addr().unwrap().into();
    let config =
        PeerConfig::new(me, Network::without_seeds("typed")).membership(Membership::Open(vec![me]));
    let store = Peer::start(listener, config).unwrap().store();
    let mut one = store.watch_as::<u32>("n/1").await.unwrap();
    assert_eq!(one.next().await, Some(Ok(("n/1".into(), None))));
    for key in ["n/1", "n/10", "other"] {
        store.put_as(key, &1).await.unwrap();
    }
    let mut all = store.watch_prefix_as::<u32>("n/").await.unwrap();
    for key in ["n/1", "n/10"] {
        assert_eq!(all.next().await, Some(Ok((key.into(), Some(1)))));
    }
    assert_eq!(one.next().await, Some(Ok(("n/1".into(), Some(1)))));
    store.put_as("n/1", "text").await.unwrap();
    assert!(matches!(all.next().await, Some(Err(StoreError::Type { .. }))));
    assert!(store.get_as::<u32>("n/1").await.unwrap_err().to_string().contains("\"n/1\""));

    // The watch does not read while more changes happen than the peer keeps.
    store.put_as("n/1", &2).await.unwrap();
    store.delete("n/10", None).await.unwrap();
    for round in 0..17 {
        let value = || Some(Value::new(&round.into()).unwrap());
        let edits =
            (0..1_000).map(|key| Edit { key: format!("other/{key}").into(), value: value() });
        store.edit_all(edits.collect(), None).await.unwrap();
    }
    assert_eq!(all.next().await, Some(Ok(("n/1".into(), Some(2)))));
    assert_eq!(all.next().await, Some(Ok(("n/10".into(), None))));
    assert_eq!(store.list_as::<u32>("n/").await.unwrap(), [("n/1".into(), 2)].into());
}
