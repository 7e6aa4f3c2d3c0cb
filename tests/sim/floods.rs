//! One peer publishes small messages until all lists overflow.

use std::time::Duration;

use super::bandwidth::Rates;
use super::conditions::Delay;
use super::node::NodeId;
use super::slow_links::{Figure, Goal, ZERO, deliver_to_all, judge, ratio, replicate};
use super::workload::{Job, Workload, missed, value};

const SECOND: Duration = Duration::from_secs(1);
const MESSAGE: Job = Job::Publish(128);
/// About four times what a list holds of one publisher.
const MESSAGES: u32 = 60_000;

/// A network without a key, and only with nodes of this release.
fn network(number: u64, peers: usize) -> Workload {
    Workload::new(8 * number, 3, peers)
}

fn incomplete(load: &Workload) -> Figure {
    let peers = load.peers.iter().filter_map(|id| load.world.nodes[*id].peer());
    let counts = peers.flat_map(|peer| peer.incomplete_deliveries()).map(|(_, count)| count);
    ("incomplete deliveries", counts.sum::<u64>() as f64, ZERO)
}

#[test]
fn peers_that_lag_behind_a_flood_compare_little_and_miss_nothing() {
    judge("lagging peers", 3, |number| {
        let mut load = network(number, 5);
        load.set_all_rates(Rates::mbit(10.0));
        load.offer(load.peers[2 * (number as usize % 3)], &MESSAGE, MESSAGES, Duration::ZERO);
        let (load, mut figures) = deliver_to_all(load);
        let peers = || load.peers.iter().map(|id| load.world.nodes[*id].peer().unwrap());
        let comparisons = || peers().map(|peer| &peer.rumors().counters().sync);
        let each = |sum: u64| sum as f64 / f64::from(4 * MESSAGES);
        figures.extend([
            (
                "ids compared for a delivery",
                each(comparisons().map(|sync| sync.compared).sum()),
                Goal::Median(0.8),
            ),
            (
                "repairs for a delivery",
                each(comparisons().map(|sync| sync.sent).sum()),
                Goal::Always(0.06),
            ),
            ("reported as missed", peers().map(missed).sum::<u64>() as f64, ZERO),
            incomplete(&load),
        ]);
        (load, figures)
    });
}

#[test]
fn a_flood_is_delivered_in_order_also_where_it_is_faster_than_a_receiver() {
    judge("order in a flood", 1, |number| {
        let mut load = network(number, 3);
        load.set_all_rates(Rates::mbit(100.0));
        load.world.set_rates(load.peers[1], Rates::mbit(40.0));
        load.offer(load.peers[0], &MESSAGE, MESSAGES, Duration::ZERO);
        let (load, mut figures) = deliver_to_all(load);
        figures.push(incomplete(&load));
        (load, figures)
    });
}

#[test]
fn a_peer_that_joins_in_a_flood_delivers_the_history_first() {
    judge("newcomer in a flood", 3, |number| {
        let mut load = network(number, 3);
        load.set_all_rates(Rates::mbit(40.0));
        load.offer(load.peers[0], &MESSAGE, MESSAGES, SECOND / 8_000);
        load.run_for(SECOND + SECOND / 2);
        // Machines that are busy with a flood answer this late, so each new link seems long.
        load.world.conditions.latency = Delay::exactly(SECOND / 100);
        load.add_peer();
        load.set_all_rates(Rates::mbit(40.0));
        let took = load.run_until(60 * SECOND, |load| load.unaccepted() == 0);
        load.run_for(10 * SECOND);
        let figures = vec![incomplete(&load), ("seconds", ratio(took, SECOND), Goal::Always(8.0))];
        (load, figures)
    });
}

#[test]
fn a_peer_without_links_gets_the_messages_of_a_publisher_with_a_full_list() {
    let mut load = network(0, 0);
    load.configure = Box::new(|_, mut config| {
        (config.topology.links, config.topology.max_links) = (1, 1);
        config.sync.sync_interval = SECOND;
        config
    });
    for _ in 0..3 {
        load.add_peer();
        load.run_for(2 * SECOND);
    }
    load.offer(load.peers[0], &Job::Publish(1_000_000), 18, Duration::ZERO);
    load.run_for(30 * SECOND);
    let before = load.undelivered(&load.peers);
    load.offer(load.peers[0], &MESSAGE, 40, SECOND);
    load.run_for(30 * SECOND);
    assert!(load.undelivered(&load.peers) < before + 5);
}

#[test]
fn a_flood_stops_no_repair() {
    judge("repair in a flood", 1, |number| {
        let mut load = network(number, 2);
        let [publisher, other] = load.peers[..] else { unreachable!() };
        load.offer(publisher, &MESSAGE, MESSAGES, SECOND / 700);
        load.run_for(35 * SECOND);
        // No third peer announces the messages that the link loses now, so only a comparison finds
        // them.
        (load.world.conditions.is_orderly, load.world.conditions.loss) = (false, 1.0);
        load.offer(other, &MESSAGE, 1, Duration::ZERO);
        load.run_for(SECOND / 100);
        (load.world.conditions.is_orderly, load.world.conditions.loss) = (true, 0.0);
        let resent = |load: &Workload, id: usize| {
            load.world.nodes[id].peer().unwrap().rumors().counters().resent
        };
        let took = load
            .run_until(30 * SECOND, |load| resent(load, publisher) > 0 && resent(load, other) > 0);
        assert!(load.unaccepted() > 0, "the flood has ended");
        let (load, mut figures) = deliver_to_all(load);
        figures.push(("seconds until the repair", ratio(took, SECOND), Goal::Always(20.0)));
        (load, figures)
    });
}

/// The longest time from a message's due time to its delivery at these peers, in seconds.
fn longest_delay(load: &Workload, peers: &[NodeId]) -> f64 {
    let delays = load.accepted.iter().flat_map(|(message, accepted)| {
        let times = peers.iter().map(move |id| load.delivered[id].get(message));
        times.map(|at| ratio(at.map(|at| at.since(accepted.due)), SECOND))
    });
    delays.fold(0.0, f64::max)
}

#[test]
fn a_newcomer_that_fetches_a_large_store_delays_no_other_peer_and_misses_nothing() {
    judge("newcomer beside a load", 3, |number| {
        let mut load = network(number, 3);
        let healthy = load.peers.clone();
        load.offer(healthy[0], &Job::Write(value(500_000)), 120, Duration::ZERO);
        replicate(&mut load, 120).unwrap();

        // The lists are full before the newcomer starts, so they drop its history as it fetches.
        load.set_all_rates(Rates::mbit(80.0));
        load.offer(healthy[number as usize % 3], &MESSAGE, MESSAGES, SECOND / 4_000);
        load.run_for(5 * SECOND);
        let newcomer = load.add_peer();
        load.set_all_rates(Rates::mbit(80.0));
        load.run_for(30 * SECOND);

        let reported = missed(load.world.nodes[newcomer].peer().unwrap());
        let figures = vec![
            ("longest delay, s", longest_delay(&load, &healthy), Goal::Always(0.3)),
            ("reported as missed", reported as f64, ZERO),
        ];
        (load, figures)
    });
}
