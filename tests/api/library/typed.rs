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

#[tokio::test(start_paused = true)]
async fn each_step_of_a_typed_watch_has_all_of_a_batch_or_none() {
    let network = rumormill::testing::TestNetwork::new(1);
    let writer = network.peer(0).peer().await.unwrap();
    let other = network.peer(1).peer().await.unwrap();
    other.ready().await.unwrap();

    // A batch has more writes than one turn applies, and the batches do not wait for each other.
    let store = writer.store().copies(1, Duration::ZERO);
    let write = async {
        for round in 1..=10 {
            let value = Some(Value::new(&round.into()).unwrap());
            let edit = |key| Edit { key: format!("n/{key}").into(), value: value.clone() };
            store.edit_all((0..700).map(edit).collect(), None).await.unwrap();
        }
    };
    let follow = async |store: rumormill::Store| {
        let mut watch = store.watch_prefix_as::<u32>("n/").await.unwrap();
        let mut round = None;
        while round != Some(10) {
            let step = watch.next_step().await.unwrap();
            let values: Vec<Option<u32>> = step.into_iter().map(|item| item.unwrap().1).collect();
            round = values[0];
            assert_eq!(values, [round; 700]);
        }
    };
    tokio::join!(follow(writer.store()), follow(other.store()), write);
}
