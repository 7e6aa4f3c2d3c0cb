//! Publishers whose neighbours do not take their messages at once.

use std::sync::mpsc;

use rumormill::{Messages, PublishError};
use tokio::time::timeout;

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
                Received::Message(message) => firsts.push(message.gossip.payload[0]),
                Received::Missed(more) => missed += more as usize,
            }
        }
        assert_eq!(firsts.len() + missed, count);
        firsts
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "deep suite"]
async fn a_publisher_is_busy_until_its_only_neighbour_takes_its_messages() {
    let (peers, _seeds) = linked_peers(2).await;
    let received = read(peers[1].messages().await.unwrap(), 30);
    let (publisher, blocked) = (peers[0].publisher(), block(&peers[1]).await);
    for number in 0..15 {
        peers[0].publish(vec![number; MIB]).await.unwrap();
    }
    assert_eq!(peers[0].publish(vec![99; MIB]).await, Err(PublishError::Busy));
    (15..25).for_each(|number| publisher.post(vec![number; MIB]).unwrap());
    drop(blocked);
    for number in 25..30 {
        publisher.publish_waiting(vec![number; MIB]).await.unwrap();
    }
    let mut received = received.await.unwrap();
    received.sort_unstable();
    assert_eq!(received, (0..30).collect::<Vec<u8>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_unordered_message_takes_the_room_that_is_reserved_for_the_line() {
    let (peers, _seeds) = linked_peers(2).await;
    let (publisher, _blocked) = (peers[0].publisher(), block(&peers[1]).await);
    while peers[0].publish(vec![0; MIB]).await.is_ok() {}
    while publisher.post(vec![0; MIB]).is_ok() {}

    // A caller that does not wait passes the line until it finds no room.
    peers[0].publish("fits").await.unwrap();
    assert_eq!(peers[0].publish(vec![0; MIB]).await, Err(PublishError::Busy));
    assert_eq!(peers[0].publish("fits").await, Err(PublishError::Busy));

    let unordered = peers[0].unordered();
    unordered.publish("alarm").await.unwrap();
    unordered.publisher().publish_waiting("alarm").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn posts_are_refused_once_too_many_wait() {
    let (peers, _seeds) = linked_peers(2).await;
    let (publisher, _blocked) = (peers[0].publisher(), block(&peers[1]).await);
    while peers[0].publish(vec![0; MIB]).await.is_ok() {}
    let posted = (0..100).take_while(|_| publisher.post(vec![0; MIB]).is_ok()).count();
    assert_eq!(posted, 31);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "deep suite"]
async fn a_slow_member_blocks_no_publisher_and_reports_missed_messages() {
    let (peers, _seeds) = linked_peers(3).await;
    let received = read(peers[1].messages().await.unwrap(), 24);
    let (late, blocked) = (peers[2].messages().await.unwrap(), block(&peers[2]).await);
    for number in 0..24 {
        peers[0].publisher().publish_waiting(vec![number; MIB]).await.unwrap();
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
    let received = read(peers[0].messages().await.unwrap(), 3);
    (0..3).for_each(|number| publisher.publisher().post(vec![number; 50_000]).unwrap());
    publisher.leave().await;
    assert_eq!(received.await.unwrap().len(), 3);
}
