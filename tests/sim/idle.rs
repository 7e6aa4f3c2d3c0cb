//! A network that has healed, and has no work, sends as many bytes as it did before its faults.

use std::time::Duration;

use super::chaos::for_all;
use super::node::NodeId;
use super::workload::{Job, Workload};

const SECOND: Duration = Duration::from_secs(1);
/// A number whose network has a key, and only nodes of this release.
const NUMBER: u64 = 7;
const PEERS: usize = 4;
const HEALING: Duration = Duration::from_secs(40);
const MEASURED: Duration = Duration::from_secs(30);
/// Factor by which the idle bytes may grow. The healed network may have other links.
const TOLERANCE: f64 = 1.5;

pub fn idle_bytes(load: &mut Workload) -> f64 {
    load.world.watch.get_or_insert_default().sent = Some(0);
    load.run_for(MEASURED);
    load.world.watch.as_mut().unwrap().sent.take().unwrap() as f64
}

fn publish(load: &mut Workload, id: NodeId, count: u32, bytes: usize) {
    load.offer(id, &Job::Publish(bytes), count, Duration::ZERO);
    assert!(load.run_until(60 * SECOND, |load| load.unaccepted() == 0).is_some());
    load.run_for(2 * SECOND);
}

/// Restarts a peer at its address, with an empty disk and so with a new identity.
fn wipe(load: &mut Workload, id: NodeId) {
    load.crash(id);
    load.world.lose_replica_disk(id);
    load.run_for(SECOND);
    load.world.start(id);
    load.run_for(5 * SECOND);
}

/// Replaces a peer by one at a new address.
fn replace(load: &mut Workload, id: NodeId) {
    load.add_peer();
    load.run_for(5 * SECOND);
    load.stop(id);
    load.run_for(5 * SECOND);
}

type Story = (&'static str, fn(&mut Workload, [NodeId; PEERS]));

fn growth((name, story): Story) -> f64 {
    let mut load = Workload::new(NUMBER, 3, PEERS);
    load.world.checks = None;
    load.run_for(10 * SECOND);
    let before = idle_bytes(&mut load);
    let peers = load.peers.clone().try_into().unwrap();
    story(&mut load, peers);
    load.run_for(HEALING);
    let after = idle_bytes(&mut load);
    assert_eq!(load.world.peers_up().len(), PEERS, "{name}");
    println!("{name}: {before} bytes before, {after} after");
    after / before
}

fn assert_return_to_idle(stories: &[Story]) {
    let growths = for_all(0..stories.len() as u64, |place| growth(stories[place as usize]));
    assert!(growths.iter().all(|growth| *growth < TOLERANCE), "{growths:.2?}");
}

#[test]
fn a_healed_network_returns_to_its_idle_bytes() {
    assert_return_to_idle(&[
        ("a partition", |load, [publisher, away, ..]| {
            load.world.cut(1 << away);
            publish(load, publisher, 600, 100);
            load.run_for(30 * SECOND);
            load.world.heal();
        }),
        ("a publisher has lost its identity", |load, [publisher, ..]| {
            publish(load, publisher, 600, 100);
            wipe(load, publisher);
        }),
        ("a publisher of large messages has lost its identity", |load, [publisher, other, ..]| {
            publish(load, publisher, 20, 50_000);
            wipe(load, publisher);
            replace(load, other);
        }),
        (
            "a publisher has lost its identity, and one machine is replaced",
            |load, [publisher, other, ..]| {
                publish(load, publisher, 600, 100);
                wipe(load, publisher);
                replace(load, other);
            },
        ),
        ("a publisher has lost its identity, and all machines are replaced", |load, peers| {
            publish(load, peers[0], 600, 100);
            wipe(load, peers[0]);
            peers.into_iter().for_each(|id| replace(load, id));
            replace(load, load.peers[PEERS]);
        }),
        ("a publisher is replaced", |load, [publisher, other, ..]| {
            publish(load, publisher, 600, 100);
            replace(load, publisher);
            replace(load, other);
        }),
        ("all machines are wiped in turn", |load, peers| {
            for id in peers {
                publish(load, id, 300, 100);
                wipe(load, id);
            }
        }),
    ]);
}

#[test]
fn unprovable_messages_beyond_the_quota_of_one_publisher_are_not_fetched_again() {
    assert_return_to_idle(&[("two publishers", |load, [one, other, ..]| {
        for id in [one, other] {
            publish(load, id, 9_000, 10);
        }
        wipe(load, one);
        wipe(load, other);
        wipe(load, one);
    })]);
}
