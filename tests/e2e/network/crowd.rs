//! Many processes at once on one machine, with one log.

use super::joining::assert_each_committed_once;
use crate::harness::Network;
use crate::support::cpu::heavy_load;
use crate::support::depth::quick_or_deep;
use crate::support::wait::NEVER;

#[test]
fn twenty_simultaneous_peers_all_register_and_receive_every_message() {
    let _load = heavy_load();
    // A request or a vote that got lost in the crowd is not repeated after a time limit.
    let mut network = Network::with_three_seeds_and(&[("RUMORMILL_PROBE_TIMEOUT", NEVER)]);
    let seeds = network.seeds();
    let peers = network.start_peers(20, &["--gossip-count", "1"]);
    network.wait_for_members(&peers);
    network.wait_for_messages(&peers, 20);
    network.wait_for_overlay(&peers);
    assert_each_committed_once(&network.log, &seeds, &peers);
    for event in ["registration rejected", "registration denied", "dead-node committed"] {
        assert_eq!(network.log.events(event).count(), 0, "{event}");
    }
}

/// Seventeen peers and three seeds. The strict parser reads each of about twenty thousand lines,
/// and would fail on any broken one.
#[test]
fn no_line_is_torn_with_twenty_processes_on_one_log() {
    let _load = heavy_load();
    let count = quick_or_deep(15, 70);
    let options =
        ["--gossip-interval", "5ms", "--gossip-count", &count.to_string(), "--log-level", "trace"];
    let (mut network, peers) = Network::with_peers(17, &options);
    network.wait_for_messages(&peers, 17 * count);
    assert!(network.log.len() > 17 * 17 * count, "{} lines", network.log.len());
}
