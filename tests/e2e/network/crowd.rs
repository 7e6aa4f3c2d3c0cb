//! Many processes at once on one machine, with one log.

use std::time::Duration;

use super::joining::assert_each_committed_once;
use crate::harness::Network;
use crate::support::cpu::heavy_load;

#[test]
fn twenty_simultaneous_peers_all_register_and_receive_every_message() {
    let _load = heavy_load();
    let mut network = Network::with_three_seeds();
    let seeds = network.seeds();
    let peers = network.start_peers(20, &["--gossip-count", "1"]);
    network.wait_for_members(&peers);
    network.wait_for_messages(&peers, 20);
    network.wait_for_overlay(&peers);
    assert_each_committed_once(&network.log, &seeds, &peers);
    for peer in &peers {
        let took = network.log.registration_time(*peer);
        // On an idle machine this takes a tenth of a second, but other tests may run at the same
        // time.
        assert!(took < Duration::from_secs(5), "{peer} took {took:?}");
    }
    for event in ["registration rejected", "dead-node committed"] {
        assert_eq!(network.log.events(event).count(), 0, "{event}");
    }
}

/// Seventeen peers and three seeds. The strict parser reads each of about twenty thousand lines,
/// and would fail on any broken one.
#[test]
fn no_line_is_torn_with_twenty_processes_on_one_log() {
    let _load = heavy_load();
    let options = ["--gossip-interval", "5ms", "--gossip-count", "70", "--log-level", "trace"];
    let (mut network, peers) = Network::with_peers(17, &options);
    network.wait_for_messages(&peers, 17 * 70);
    assert!(network.log.len() > 17 * 17 * 70, "{} lines", network.log.len());
}
