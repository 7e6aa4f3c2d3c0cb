//! A peer whose volume is too small for the store.

use std::time::Duration;

use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::peer::PeerMachine;

use super::chaos::for_all;
use super::node::NodeId;
use super::workload::{Job, Workload, value};

const SECOND: Duration = Duration::from_secs(1);
const KEYS: u32 = 80;
const VALUE_BYTES: usize = 50_000;
const STORE_BYTES: u64 = KEYS as u64 * VALUE_BYTES as u64;
/// Shorter than the pause after a snapshot of the whole store has had no room.
const WATCHED: Duration = Duration::from_secs(100);

/// How a newcomer gets the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Log,
    Snapshot,
}

struct Run {
    load: Workload,
    newcomer: NodeId,
}

impl Run {
    /// Two peers with the store, and a newcomer whose volume has this many tenths of the store's
    /// bytes.
    fn new(source: Source, tenths: u64) -> Self {
        let mut load = Workload::new(6, 3, 2);
        load.world.checks = None;
        load.offer(load.peers[0], &Job::Write(value(VALUE_BYTES)), KEYS, Duration::ZERO);
        load.run_for(5 * SECOND);
        assert_eq!(load.written.len(), KEYS as usize);
        if source == Source::Snapshot {
            // The log of writes is only in memory.
            for id in load.peers.clone() {
                load.crash(id);
                load.world.start(id);
                load.run_for(5 * SECOND);
            }
        }
        load.world.watch.get_or_insert_default().sent = Some(0);
        let newcomer = load.add_peer();
        load.world.resize_volume(newcomer, STORE_BYTES * tenths / 10);
        Self { load, newcomer }
    }

    /// The bytes that all nodes have sent since the newcomer's start, in stores.
    fn stores_sent(&self) -> f64 {
        self.load.world.watch.as_ref().unwrap().sent.unwrap() as f64 / STORE_BYTES as f64
    }

    fn is_ready_within(&mut self, time: Duration, keys: usize) -> bool {
        let id = self.newcomer;
        let has_store =
            |peer: &PeerMachine| peer.is_ready() && peer.replica().store().keys().len() == keys;
        self.load
            .run_until(time, |load| load.world.nodes[id].peer().is_some_and(has_store))
            .is_some()
    }

    fn assert_lacks_room(&self) {
        let reason = self.load.world.nodes[self.newcomer].peer().unwrap().readiness().reason;
        assert!(reason.contains("the disk has no room"), "{reason}");
    }
}

/// Runs a scenario with volumes that are far too small, and with volumes that are nearly large
/// enough.
fn with_small_volumes(scenario: impl Fn(&mut Run) -> bool + Sync) {
    let cases = [(Source::Log, 3), (Source::Log, 9), (Source::Snapshot, 3), (Source::Snapshot, 17)];
    for_all(0..cases.len() as u64, |place| {
        let (source, tenths) = cases[place as usize];
        let mut run = Run::new(source, tenths);
        run.load.run_for(10 * SECOND);
        run.assert_lacks_room();
        assert!(scenario(&mut run), "{source:?}, {tenths} tenths");
    });
}

#[test]
fn no_size_of_a_volume_makes_a_peer_fetch_the_store_again_and_again() {
    let sizes = [1, 5, 9, 12, 14, 16, 18, 20, 22, 26, 32];
    let cases: Vec<_> = sizes
        .iter()
        .flat_map(|tenths| [(Source::Log, *tenths), (Source::Snapshot, *tenths)])
        .collect();
    let sent = for_all(0..cases.len() as u64, |place| {
        let (source, tenths) = cases[place as usize];
        let mut run = Run::new(source, tenths);
        let is_ready = run.is_ready_within(WATCHED, KEYS as usize);
        println!("{source:?}, {tenths} tenths: {:.2} stores, ready: {is_ready}", run.stores_sent());
        if !is_ready {
            run.assert_lacks_room();
        }
        assert!(if is_ready { tenths > 10 } else { tenths < 30 }, "{source:?}, {tenths} tenths");
        run.stores_sent()
    });
    assert!(sent.iter().all(|stores| *stores < 3.0), "{sent:.2?}");
}

#[test]
fn a_peer_is_ready_soon_after_its_volume_is_enlarged() {
    with_small_volumes(|run| {
        run.load.world.resize_volume(run.newcomer, 4 * STORE_BYTES);
        run.is_ready_within(3 * SECOND, KEYS as usize)
    });
}

#[test]
fn a_peer_without_room_is_ready_soon_after_keys_are_deleted() {
    with_small_volumes(|run| {
        for (place, key) in run.load.written.clone().into_iter().enumerate().skip(1) {
            let (token, request) = (u64::MAX - place as u64, Request::delete(key));
            run.load.world.command(run.load.peers[0], PeerCommand::store(token, request, None));
        }
        run.is_ready_within(3 * SECOND, 1)
    });
}

#[test]
fn a_volume_that_is_enlarged_by_just_enough_gets_the_store_after_the_pause() {
    let mut run = Run::new(Source::Snapshot, 17);
    run.load.run_for(10 * SECOND);
    run.assert_lacks_room();
    run.load.world.resize_volume(run.newcomer, STORE_BYTES * 26 / 10);
    assert!(run.is_ready_within(2 * WATCHED, KEYS as usize));
    assert!(run.stores_sent() < 2.5, "{}", run.stores_sent());
}
