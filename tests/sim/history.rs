//! Peers with a short history beside peers with the full one.

use std::time::Duration;

use rumormill::internals::proto::machine::commands::ToHost;

use super::bandwidth::Rates;
use super::chaos::for_all;
use super::idle::idle_bytes;
use super::node::NodeId;
use super::watch::Watch;
use super::workload::{Job, Workload, missed};

const SECOND: Duration = Duration::from_secs(1);
const HISTORY: Duration = Duration::from_secs(10);
/// A number whose network has a key, and only nodes of this release.
const NUMBER: u64 = 7;

/// Some peers with the full history. Those that are added have a short one.
fn network(full: usize) -> Workload {
    let mut load = Workload::new(NUMBER, 3, full);
    load.configure = Box::new(|_, config| config.history(HISTORY));
    (load.world.checks, load.other_replies) = (None, Some(Vec::new()));
    load
}

fn publish(load: &mut Workload, id: NodeId, count: u32, bytes: usize, interval: Duration) {
    load.offer(id, &Job::Publish(bytes), count, interval);
    load.run_until(300 * SECOND, |load| load.unaccepted() == 0).unwrap();
}

/// The numbers of messages that a peer holds, has delivered, and has reported as missed.
fn counts(load: &Workload, id: NodeId) -> (usize, usize, usize) {
    let peer = load.world.nodes[id].peer().unwrap();
    (peer.rumors().list().message_count(), load.delivered[&id].len(), missed(peer) as usize)
}

fn flagged(load: &Workload) -> usize {
    let replies = load.other_replies.iter().flatten();
    replies
        .filter(
            |(_, reply)| matches!(reply, ToHost::Delivered(it) if it.message.incomplete.is_some()),
        )
        .count()
}

#[test]
fn a_newcomer_fetches_only_its_history_and_the_network_returns_to_its_idle_bytes() {
    let mut load = network(4);
    for id in load.peers.clone() {
        publish(&mut load, id, 3_000, 1_000, Duration::ZERO);
    }
    load.run_for(2 * HISTORY);
    let publisher = load.peers[1];
    publish(&mut load, publisher, 50, 1_000, Duration::ZERO);
    load.run_for(HISTORY / 2);
    load.world.watch = Some(Box::new(Watch::with_bytes()));
    let newcomer = load.add_peer();
    load.run_for(2 * SECOND);
    assert_eq!(counts(&load, newcomer), (50, 50, 0));
    load.run_for(90 * SECOND);
    let sent = load.world.watch.as_ref().unwrap().sent.unwrap();
    assert!(sent < 300_000, "{sent} bytes");
    assert_eq!((counts(&load, newcomer), flagged(&load)), ((0, 50, 0), 0));
    assert_eq!(counts(&load, publisher).0, 12_050);

    let mut quiet = Workload::new(NUMBER, 3, 5);
    quiet.run_for(90 * SECOND);
    let (usual, mixed) = (idle_bytes(&mut quiet), idle_bytes(&mut load));
    assert!(mixed < 1.2 * usual, "{mixed} bytes instead of {usual}");
}

#[test]
fn a_steady_stream_costs_no_more_if_histories_differ() {
    let bytes = for_all(0..2, |is_short| {
        let mut load = network(5 - 2 * is_short as usize);
        (0..2 * is_short).for_each(|_| _ = load.add_peer());
        load.run_for(5 * SECOND);
        load.world.watch = Some(Box::new(Watch::with_bytes()));
        let publisher = load.peers[1];
        publish(&mut load, publisher, 2_400, 100, SECOND / 20);
        load.run_for(SECOND);
        assert_eq!((load.undelivered(&load.peers), flagged(&load)), (0, 0));
        assert_eq!(counts(&load, load.peers[4]).0 < 1_500, is_short == 1);
        load.world.watch.unwrap().sent.unwrap() as f64
    });
    assert!(bytes[1] < 1.1 * bytes[0], "{bytes:?}");
}

#[test]
fn a_peer_that_was_cut_off_gets_or_reports_each_message() {
    // The peer that is cut off has the short history, or all others have it.
    for_all(0..2, |are_others_short| {
        let mut load = network(if are_others_short == 1 { 1 } else { 3 });
        (load.peers.len()..4).for_each(|_| _ = load.add_peer());
        load.run_for(5 * SECOND);
        let (publisher, away) = (load.peers[1], load.peers[3 - 3 * are_others_short as usize]);
        publish(&mut load, publisher, 10, 100, Duration::ZERO);
        load.run_for(SECOND);
        load.world.cut(1 << away);
        publish(&mut load, publisher, 900, 100, SECOND / 10);
        load.world.heal();
        load.run_for(60 * SECOND);
        let (_, delivered, missed) = counts(&load, away);
        assert!((11..=160).contains(&delivered), "{delivered}");
        assert_eq!(delivered + missed, 910);
    });
}

#[test]
fn a_message_is_kept_for_a_neighbour_that_waits_for_it() {
    let mut load = network(0);
    let [publisher, slow] = [(); 2].map(|()| load.add_peer());
    load.run_for(5 * SECOND);
    load.set_all_rates(Rates::mbit(1.0));
    publish(&mut load, publisher, 150, 100_000, Duration::ZERO);
    let took = load.run_until(200 * SECOND, |load| load.undelivered(&[slow]) == 0);
    assert!(took.is_some_and(|took| took > 90 * SECOND), "{took:?}");
}

#[test]
fn an_own_message_is_kept_until_another_member_has_it() {
    let mut load = network(2);
    let publisher = load.add_peer();
    load.run_for(5 * SECOND);
    publish(&mut load, publisher, 5, 100, Duration::ZERO);
    load.run_for(15 * SECOND);
    load.world.cut(1 << publisher);
    publish(&mut load, publisher, 3, 100, Duration::ZERO);
    load.run_for(80 * SECOND);
    assert_eq!(counts(&load, publisher).0, 3);
    load.stop(publisher);
    load.run_for(40 * SECOND);
    assert_eq!(load.logged("gossip may be lost"), 1);
}

#[test]
fn a_later_neighbour_does_not_count_as_a_holder_of_older_messages() {
    let mut load = network(0);
    let publisher = load.add_peer();
    load.run_for(5 * SECOND);
    publish(&mut load, publisher, 3, 100, Duration::ZERO);
    load.run_for(2 * HISTORY);
    let newcomer = load.add_peer();
    load.run_for(80 * SECOND);
    let held = |id: NodeId| load.world.nodes[id].peer().unwrap().rumors().list().message_count();
    assert_eq!((held(publisher), held(newcomer)), (3, 0));
}

#[test]
fn a_newcomer_misses_nothing_of_a_list_that_had_overflowed_before_its_start() {
    let mut load = network(2);
    let publisher = load.peers[0];
    publish(&mut load, publisher, 200, 100_000, Duration::ZERO);
    load.run_for(3 * HISTORY);
    let newcomer = load.add_peer();
    load.run_for(HISTORY);
    assert_eq!(missed(load.world.nodes[newcomer].peer().unwrap()), 0);
}

#[test]
fn newcomers_with_the_full_history_keep_its_order_and_pass_none_of_it_to_a_short_one() {
    let mut load = network(1);
    let publisher = load.peers[0];
    publish(&mut load, publisher, 100, 100, Duration::ZERO);
    load.run_for(3 * HISTORY);
    let short = load.add_peer();
    load.run_for(SECOND);
    publish(&mut load, publisher, 50, 100, Duration::ZERO);
    load.configure = Box::new(|_, config| config);
    for _ in 0..4 {
        let newcomer = load.add_peer();
        load.run_for(2 * SECOND);
        assert_eq!(counts(&load, newcomer), (150, 150, 0));
    }
    assert_eq!((counts(&load, short), flagged(&load)), ((50, 50, 0), 0));
}
