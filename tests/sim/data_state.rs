//! When peers are ready after a crash or a power cut (docs/design/turnover.md).

use std::time::Duration;

use rumormill::internals::proto::peer::PeerMachine;

use super::bandwidth::Rates;
use super::chaos::{for_all, peer_addr};
use super::node::NodeId;
use super::workload::{Job, Workload, missed, value};

const SECOND: Duration = Duration::from_secs(1);

fn peer(load: &Workload, id: NodeId) -> &PeerMachine {
    load.world.nodes[id].peer().expect("it runs")
}

/// Runs a scenario with five peers, with seeds and without.
fn with_and_without_seeds(scenario: impl Fn(&mut Workload) + Sync) {
    for_all(0..4, |number| {
        let mut load = Workload::new(2 * number, if number % 2 == 0 { 3 } else { 0 }, 5);
        load.world.disks_survive = true;
        scenario(&mut load);
    });
}

fn assert_stay_ready(load: &mut Workload, peers: &[NodeId], time: Duration) {
    let unready = load.run_until(time, |load| peers.iter().any(|id| !peer(load, *id).is_ready()));
    let reasons: Vec<String> = peers.iter().map(|id| peer(load, *id).readiness().reason).collect();
    assert_eq!(unready, None, "{reasons:?}");
}

#[test]
fn a_peer_that_returns_without_its_last_writes_leaves_the_others_ready() {
    with_and_without_seeds(|load| {
        let (id, others) = (load.peers[4], load.peers[..4].to_vec());
        load.world.set_rates(id, Rates::mbit(5.0));
        load.offer(id, &Job::Write(value(100_000)), 40, Duration::ZERO);
        load.run_for(SECOND);
        load.world.cut(1 << id);
        load.crash(id);
        load.world.lose_replica_disk(id);
        load.run_for(3 * SECOND);
        load.world.heal();
        load.world.start(id);
        load.offer(id, &Job::Write(value(10)), 60, SECOND);
        assert_stay_ready(load, &others, 90 * SECOND);
        assert!(peer(load, id).is_ready());
        assert_eq!(load.logged("store is behind"), 0);
    });
}

#[test]
fn writes_that_only_one_member_reports_and_never_sends_keep_no_peer_unready() {
    with_and_without_seeds(|load| {
        let (id, others) = (load.peers[4], load.peers[..4].to_vec());
        // Its announcements arrive, and one write takes hours.
        load.world.conditions.black_hole = 1 << id;
        load.offer(id, &Job::Write(value(100_000)), 1, Duration::ZERO);
        assert_stay_ready(load, &others, 90 * SECOND);
        let new = load.add_peer();
        assert!(load.run_until(20 * SECOND, |load| peer(load, new).is_ready()).is_some());
    });
}

#[test]
fn peers_are_ready_soon_after_a_power_cut_although_machines_stay_away() {
    for has_writes in [false, true] {
        with_and_without_seeds(|load| {
            load.offer(load.peers[1], &Job::Write(value(10)), has_writes.into(), Duration::ZERO);
            load.run_for(SECOND);
            let all = 0..load.world.nodes.len();
            all.clone().for_each(|id| load.crash(id));
            let missing = [load.peers[0], load.peers[3]];
            load.world.cut(missing.iter().map(|id| 1 << id).sum());
            load.run_for(30 * SECOND);
            all.filter(|id| !missing.contains(id)).for_each(|id| load.world.start(id));
            let back = load.world.peers_up();
            let took = load
                .run_until(30 * SECOND, |load| back.iter().all(|id| peer(load, *id).is_ready()));
            assert!(took.is_some_and(|took| took < 4 * SECOND), "{took:?}");
        });
    }
}

#[test]
fn a_peer_that_was_never_synced_is_not_ready_after_a_restart_in_a_partition() {
    let mut load = Workload::new(2, 3, 3);
    load.offer(load.peers[0], &Job::Write(value(10_000)), 5, Duration::ZERO);
    load.run_for(SECOND);
    let old: u64 = load.peers.iter().map(|id| 1 << id).sum();
    load.world.cut_between(old, 0b11 << load.world.nodes.len());
    let new = [load.add_peer(), load.add_peer()];
    load.run_for(5 * SECOND);
    load.crash(new[0]);
    load.run_for(SECOND);
    load.world.start(new[0]);
    assert_eq!(
        load.run_until(60 * SECOND, |load| new.iter().any(|id| peer(load, *id).is_ready())),
        None
    );
}

#[test]
fn a_first_peer_that_names_itself_waits_for_no_silent_contact() {
    let mut load = Workload::new(2, 0, 0);
    let silent = load.add_peer();
    load.crash(silent);
    load.world.cut(1 << silent);
    let first = load.add_peer_with(vec![peer_addr(0), peer_addr(1)]);
    let took = load.run_until(30 * SECOND, |load| peer(load, first).is_ready());
    assert!(took.is_some_and(|took| took < 2 * SECOND), "{took:?}");
}

#[test]
fn a_peer_that_never_knew_the_identity_of_a_publisher_reports_its_messages_as_missed() {
    // This number has a key, and no earlier release.
    let mut load = Workload::new(7, 3, 4);
    let away = load.peers[3];
    load.world.cut(1 << away);
    let publisher = load.add_peer();
    load.run_for(3 * SECOND);
    load.offer(publisher, &Job::Publish(10), 3, Duration::ZERO);
    load.run_for(SECOND);
    load.crash(publisher);
    load.world.lose_replica_disk(publisher);
    load.run_for(SECOND);
    load.world.start(publisher);
    load.run_for(20 * SECOND);
    load.world.heal();
    load.run_for(60 * SECOND);
    assert_eq!(load.delivered[&away].len() as u64 + missed(peer(&load, away)), 3);
}
