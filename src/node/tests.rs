//! Tests of the subscriptions as streams, and of the methods that nodes share with their handles.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_core::Stream;
use tokio::time::{sleep, timeout};

use super::*;
use crate::proto::kv::value::Value;
use crate::proto::machine::claims::ClaimRequest;
use crate::proto::machine::commands::MemberEvent;
use crate::proto::machine::config::{PeerConfig, SeedConfig};
use crate::proto::machine::network::Network;
use crate::proto::membership::tags::TagMap;

/// The longest wait for something that should happen.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The next item, read through `Stream` and not through an inherent method.
async fn item<S: Stream + Unpin + Send + Sync>(stream: &mut S) -> Option<S::Item> {
    let next = poll_fn(|cx| Pin::new(&mut *stream).poll_next(cx));
    timeout(TIMEOUT, next).await.expect("the stream was woken")
}

async fn read_to_end<S: Stream + Unpin + Send + Sync>(mut stream: S) {
    while item(&mut stream).await.is_some() {}
}

async fn start_seed() -> (Seed, Network) {
    let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let me = listener.local_addr().unwrap().into();
    let network = Network::new("test", [me]);
    (Seed::start(listener, SeedConfig::new(me, network.clone())).unwrap(), network)
}

async fn start_peer(network: &Network, log: EventLog) -> Peer {
    let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let config = PeerConfig::new(listener.local_addr().unwrap().into(), network.clone());
    let peer = Peer::start(Port::from(listener).with_log(log), config.gossip_count(0)).unwrap();
    peer.ready().await.unwrap();
    peer
}

#[tokio::test]
async fn subscriptions_are_streams_that_end_with_their_peer() {
    let ((_seed, network), log) = (start_seed().await, EventLog::default());
    let peer = start_peer(&network, log.clone()).await;
    let handle = peer.handle();
    let mut lines = log.follow(None);
    let mut messages = handle.subscribe("").await.unwrap();
    let mut events = peer.member_events().await.unwrap();
    let mut tags = peer.tag_changes().await.unwrap();
    let mut changes = peer.store().changes(None).await.unwrap();
    let requests = peer.requests().await.unwrap();

    let (message, id) = tokio::join!(item(&mut messages), handle.publish("", "hello"));
    assert!(matches!(message, Some(Received::Message(message)) if Ok(message.id) == id));

    let role = TagMap::from([("role".into(), "web".into())]);
    let (change, _) = tokio::join!(item(&mut tags), peer.set_tags(role.clone()));
    assert_eq!(change, Some((peer.address(), role)));

    let (store, value) = (peer.store(), Value::new(&1.into()).unwrap());
    let (batch, _) = tokio::join!(item(&mut changes), store.put("key", value, None));
    assert_eq!(&*batch.unwrap().items[0].1.key, "key");

    let other = start_peer(&network, EventLog::default()).await;
    while !matches!(item(&mut events).await.unwrap(), MemberEvent::Joined(it, _) if it == other.address())
    {
    }
    assert!(!item(&mut lines).await.unwrap().items.is_empty());

    peer.leave().await;
    tokio::join!(read_to_end(messages), read_to_end(events), read_to_end(tags));
    tokio::join!(read_to_end(changes), read_to_end(requests));
}

#[tokio::test]
async fn request_stream_skips_requests_whose_callers_gave_up() {
    let (_seed, network) = start_seed().await;
    let peer = start_peer(&network, EventLog::default()).await;
    let (mut requests, me) = (peer.requests().await.unwrap(), peer.address());
    assert!(peer.request_within(me, "expired", Duration::from_millis(50)).await.is_err());
    let serve = async {
        // The stream checks the caller only of a request that has waited.
        sleep(Duration::from_millis(50)).await;
        // The check outlives a poll of another task.
        let early = Pin::new(&mut requests).poll_next(&mut Context::from_waker(Waker::noop()));
        let request = match early {
            Poll::Ready(request) => request,
            Poll::Pending => item(&mut requests).await,
        };
        let request = request.unwrap();
        let payload = request.payload.clone();
        request.reply(payload).await.unwrap();
    };
    let (reply, ()) = tokio::join!(peer.request(me, "awaited"), serve);
    assert_eq!(reply.unwrap(), "awaited");
}

#[tokio::test]
async fn nodes_and_handles_have_the_same_methods() {
    let (seed, network) = start_seed().await;
    let peer = start_peer(&network, EventLog::default()).await;
    let by_handle = peer.handle().claim("a").await.unwrap();
    let (lease, wait) = (TIMEOUT, TIMEOUT);
    let _by_node = peer.claim_with(ClaimRequest { name: "b".into(), lease, wait }).await.unwrap();
    assert_eq!(peer.holder_of("a").await.unwrap().unwrap().token, by_handle.token());
    assert_eq!(peer.claims().await.unwrap().len(), 2);
    assert!(peer.tags_of(peer.address()).await.unwrap().is_empty());

    let handle = seed.handle();
    assert_eq!(handle.status().await.unwrap().members, 1);
    assert_eq!(handle.records().await, seed.records().await);
    assert!(handle.member(peer.address()).await.unwrap().is_some());
    assert_eq!(handle.topology().await.unwrap().nodes.len(), 1);
}

#[tokio::test]
async fn a_leader_on_another_thread_learns_of_its_loss_while_the_peer_stalls() {
    let (_seed, network) = start_seed().await;
    let peer = start_peer(&network, EventLog::default()).await;
    let (lease, wait) = (Duration::from_secs(1), TIMEOUT);
    let claim = peer.claim_with(ClaimRequest { name: "leader".into(), lease, wait }).await.unwrap();
    let (lost, is_lost) = std::sync::mpsc::channel();
    let stalled = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        stalled.block_on(claim.lost());
        lost.send(())
    });
    // This blocks the only thread of the peer's runtime, and with it the runtime's timers.
    is_lost.recv_timeout(wait).expect("the lease has ended");
}

#[cfg(feature = "durable")]
#[tokio::test]
async fn a_disk_that_fails_during_the_stop_makes_it_fail() {
    use crate::proto::machine::Batch;
    use crate::proto::peer::PeerMachine;

    struct FailsAtLast(Box<dyn FnOnce(String) + Send>);
    impl std::fmt::Debug for FailsAtLast {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("FailsAtLast")
        }
    }
    impl<C> host::disk::DiskWriter<C> for FailsAtLast {
        fn write(&self, _: Vec<Batch<C>>) {}

        fn finish(self: Box<Self>) -> super::host::disk::Finished {
            self.0("no space left".to_owned());
            super::host::disk::Finished::default()
        }
    }

    let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let (me, network) = (listener.local_addr().unwrap().into(), Network::without_seeds("test"));
    let machine = PeerMachine::new(PeerConfig::new(me, network.clone()), 1);
    let start = |host::disk::DiskReports { failed, .. }| Ok(Box::new(FailsAtLast(failed)) as _);
    let peer =
        Peer::run_durable(machine, listener.into(), me, network, None, Vec::new(), start).unwrap();
    assert_eq!(peer.leave_checked().await, Err("no space left".to_owned()));
}

#[tokio::test]
async fn a_waiting_publisher_is_served_after_the_messages_that_wait_before_it() {
    let (_seed, network) = start_seed().await;
    let peer = start_peer(&network, EventLog::default()).await;
    let mut messages = peer.subscribe("jobs").await.unwrap();

    // These are more than one batch holds.
    for _ in 0..4_000 {
        while peer.try_publish("jobs", "earlier").is_err() {
            tokio::task::yield_now().await;
        }
    }
    peer.publish("jobs", "last").await.unwrap();

    for expected in std::iter::repeat_n("earlier", 4_000).chain(["last"]) {
        let received = item(&mut messages).await;
        assert!(
            matches!(received, Some(Received::Message(message)) if message.payload == expected)
        );
    }
}
