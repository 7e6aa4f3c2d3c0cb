//! Publishers whose neighbours do not take their messages at once.

use std::pin::pin;
use std::sync::mpsc;

use rumormill::{Messages, PublishError};
use tokio::time::timeout;

use super::cancelling::cancel_at;
use super::*;

const MIB: usize = 1 << 20;

/// Peers that are all linked with each other, and know that their neighbours understand offers.
async fn linked_peers(count: usize) -> (Vec<Peer>, Vec<Seed>) {
    let (network, seeds) = start_seeds(1).await;
    let mut peers = Vec::new();
    for _ in 0..count {
        peers.push(start_peer(&network).await);
        peers.last().unwrap().ready().await.unwrap();
    }
    // A link's first answer to a ping arrives behind the other side's first signal.
    let measured = |machine: &PeerMachine| {
        machine.links().filter_map(|(peer, ..)| machine.round_trip_to(peer)).count()
    };
    for peer in &peers {
        let links = async || peer.handle().look_inside(measured).await.unwrap();
        until_async("all are linked", links, |links| *links == count - 1).await;
    }
    (peers, seeds)
}

/// Blocks the task of a peer until the result is dropped.
async fn block(peer: &Peer) -> mpsc::Sender<()> {
    let ((guard, released), (blocks, is_blocked)) =
        (mpsc::channel(), tokio::sync::oneshot::channel());
    let handle = peer.handle();
    let wait = move |_: &PeerMachine| {
        blocks.send(()).unwrap();
        tokio::task::block_in_place(|| released.recv())
    };
    tokio::spawn(async move { handle.look_inside(wait).await });
    is_blocked.await.unwrap();
    guard
}

/// Reads until `count` messages are delivered or reported as missed. Returns the first byte of each
/// delivered one.
fn read(mut messages: Messages, count: usize) -> tokio::task::JoinHandle<Vec<u8>> {
    tokio::spawn(async move {
        let (mut firsts, mut missed) = (Vec::new(), 0);
        while firsts.len() + missed < count {
            match timeout(TIMEOUT, messages.next()).await.unwrap().unwrap() {
                Received::Message(message) => firsts.push(message.payload[0]),
                Received::Missed(more) => missed += more as usize,
            }
        }
        assert_eq!(firsts.len() + missed, count);
        firsts
    })
}

/// Publishes a payload if the peer accepts it at once. Otherwise this cancels the call, and returns
/// false.
async fn is_accepted_at_once(peer: &Peer, payload: &[u8]) -> bool {
    let mut publishing = pin!(tokio::task::unconstrained(peer.publish("", payload)));
    let mut result = cancel_at(1, &mut publishing).await;
    if result.is_none() {
        wait_for_turn(peer).await;
        result = cancel_at(1, &mut publishing).await;
    }
    result.map(Result::unwrap).is_some()
}

/// Returns once the peer has handled all earlier calls, and has served its line of publishers.
async fn wait_for_turn(peer: &Peer) {
    for _ in 0..2 {
        peer.status().await.unwrap();
    }
}

/// Publishes payloads of 1 MiB until one would have to wait, and returns their number. Each is
/// filled with its own number.
async fn fill_room(peer: &Peer) -> u8 {
    let mut count = 0;
    while is_accepted_at_once(peer, &vec![count; MIB]).await {
        count += 1;
    }

    // The cancelled call leaves the line.
    wait_for_turn(peer).await;
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "deep suite"]
async fn a_publisher_waits_until_its_only_neighbour_takes_its_messages() {
    let (peers, _seeds) = linked_peers(2).await;
    let received = read(peers[1].subscribe(without_topic()).await.unwrap(), 30);
    let blocked = block(&peers[1]).await;
    assert_eq!(fill_room(&peers[0]).await, 15);
    (15..25).for_each(|number| peers[0].try_publish("", vec![number; MIB]).unwrap());

    drop(blocked);
    for number in 25..30 {
        peers[0].publish("", vec![number; MIB]).await.unwrap();
    }
    assert_eq!(received.await.unwrap(), (0..30).collect::<Vec<u8>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_unordered_message_passes_the_publishers_that_wait() {
    let (peers, _seeds) = linked_peers(2).await;
    let _blocked = block(&peers[1]).await;
    fill_room(&peers[0]).await;
    assert!(is_accepted_at_once(&peers[0], b"fits").await);

    peers[0].try_publish("", vec![0; MIB]).unwrap();
    assert!(!is_accepted_at_once(&peers[0], b"fits").await);

    // It passes even if the queue has no room for another message of its size.
    while peers[0].try_publish("", vec![0; MIB]).is_ok() {}
    while peers[0].try_publish("", "alarm").is_ok() {}
    let unordered = peers[0].unordered();
    timeout(TIMEOUT, unordered.publish("", "alarm")).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn try_publish_is_busy_while_its_queue_is_full() {
    let (peers, _seeds) = linked_peers(2).await;
    let blocked = block(&peers[1]).await;
    fill_room(&peers[0]).await;

    let try_publish = || peers[0].try_publish("", vec![0; MIB]);
    assert_eq!((0..100).take_while(|_| try_publish().is_ok()).count(), 31);
    assert_eq!(try_publish(), Err(PublishError::Busy));

    drop(blocked);
    until_async("room in the queue", async || try_publish(), Result::is_ok).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "deep suite"]
async fn a_slow_member_blocks_no_publisher_and_reports_missed_messages() {
    let (peers, _seeds) = linked_peers(3).await;
    let received = read(peers[1].subscribe(without_topic()).await.unwrap(), 24);
    let (late, blocked) =
        (peers[2].subscribe(without_topic()).await.unwrap(), block(&peers[2]).await);
    for number in 0..24 {
        peers[0].publish("", vec![number; MIB]).await.unwrap();
    }
    assert_eq!(received.await.unwrap().len(), 24);
    drop(blocked);
    let delivered = read(late, 24).await.unwrap().len();
    assert!((15..24).contains(&delivered), "{delivered} were delivered");
    let missed = peers[2].handle().look_inside(|machine| machine.rumors().missed()).await;
    assert_eq!(missed, Ok(24 - delivered as u64));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_message_that_is_published_just_before_a_leave_arrives() {
    let (mut peers, _seeds) = linked_peers(3).await;
    let publisher = peers.remove(0);
    let received = read(peers[0].subscribe(without_topic()).await.unwrap(), 3);
    (0..3).for_each(|number| publisher.try_publish("", vec![number; 50_000]).unwrap());
    publisher.leave().await;
    assert_eq!(received.await.unwrap().len(), 3);
}
