//! Measures in simulated time how quickly a network heals after a partition.

use std::time::Duration;

use rand::RngExt;
use rumormill::internals::maelstrom::{DEFAULT_BATCH, Options, Workload};
use serde_json::json;

use super::network::{Network, large, ms};
use crate::support::depth::quick_or_deep;

/// The time from the end of a partition until every node has everything, without further requests:
/// five nodes, as in Maelstrom's default, and some additions a second.
fn healing(workload: Workload, batch: Duration, many: usize, number: u64) -> Duration {
    let options = Options { workload: Some(workload), ..Options::new(batch) };
    let mut network = Network::with(many, options, number);
    let mut said = 0;
    let mut load = |network: &mut Network, time: Duration| {
        let end = network.now + time;
        while network.now < end {
            let place = network.rng.random_range(0..many);
            let body = match workload {
                Workload::Broadcast => json!({"type": "broadcast", "message": said}),
                _ => json!({"type": "add", "element": said}),
            };
            network.ask(place, body);
            said += 1;
            network.run_for(ms(200));
        }
        said
    };
    load(&mut network, ms(5_000));
    let sides = 2;
    let mut groups: Vec<usize> = (0..many).map(|_| network.rng.random_range(0..sides)).collect();
    groups[0] = 0;
    groups[1] = 1;
    network.groups = Some(groups);
    let all = load(&mut network, ms(8_000 + 1_000 * number));
    network.groups = None;
    let healed = network.now;
    while network.nodes.iter().any(|node| node.known() < all) {
        network.run_for(ms(20));
        assert!(network.now.since(healed) < ms(20_000), "never whole");
    }
    network.now.since(healed)
}

/// 300,000 messages are more than a peer keeps of one publisher, so it is busy until the first have
/// left. Without links it keeps only what fits.
#[test]
fn a_burst_of_additions_is_queued_and_sent_later() {
    for (has_links, count) in [(true, 300_000), (false, 8_000)] {
        let mut network = Network::new(3, DEFAULT_BATCH, 1);
        network.run_for(ms(if has_links { 2_000 } else { 0 }));
        let messages: Vec<usize> = (0..count).collect();
        let reply = network.ask(0, json!({"type": "gossip_sync", "messages": messages}));
        assert_eq!(reply["new_count"], json!(count));
        assert_eq!(network.nodes[0].has_unsaid(), has_links);
        network.run_for(ms(if has_links { 20_000 } else { 5_000 }));
        assert!(!network.nodes[0].has_unsaid());
        assert_eq!(network.nodes.iter().map(|node| node.known()).collect::<Vec<_>>(), [count; 3]);
    }
}

#[test]
fn a_set_converges_as_fast_as_a_broadcast_after_a_partition() {
    let mut late = Vec::new();
    for workload in [Workload::Broadcast, Workload::GSet] {
        for batch in [DEFAULT_BATCH, Duration::ZERO, ms(500)] {
            for many in [5, large()] {
                let took =
                    (0..quick_or_deep(1, 6)).map(|number| healing(workload, batch, many, number));
                let mut took: Vec<Duration> = took.collect();
                took.sort();
                println!("{workload:?}, batch {batch:?}, {many} nodes: whole after {took:?}");
                let most = took[took.len() - 1];
                if most > ms(2_500) {
                    late.push(format!("{workload:?}, batch {batch:?}, {many} nodes: {most:?}"));
                }
            }
        }
    }
    assert!(late.is_empty(), "{late:#?}");
}

/// Nodes that are 100 ms apart publish 50 values a second, and a third of them are cut off for 17 s.
#[test]
fn catching_up_takes_a_few_round_trips_however_many_nodes_have_published() {
    for many in [25, 100] {
        let mut network = Network::new(many, DEFAULT_BATCH, 1);
        network.run_for(ms(5_000));
        network.groups = Some((0..many).map(|place| usize::from(place % 3 == 2)).collect());
        let values = 17 * 50;
        for value in 0..values {
            network.ask(value % many, json!({"type": "broadcast", "message": value}));
            network.run_for(ms(20));
        }

        network.groups = None;
        let healed = network.now;
        while network.nodes.iter().any(|node| node.known() < values) {
            network.run_for(ms(20));
            assert!(network.now.since(healed) < ms(60_000), "never whole");
        }
        let took = network.now.since(healed);
        println!("{many} nodes: whole after {took:?}");
        assert!(took < ms(3_000), "{many} nodes: {took:?}");
    }
}
