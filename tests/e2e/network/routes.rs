//! Members behind a route that refuses their address.

use super::moving::{at, machines, start_on_any_ip};
use crate::support::process::{PEER, SEED};
use crate::support::require::require;

#[test]
fn a_peer_behind_a_blackhole_or_prohibit_route_is_voted_dead() {
    require!(Namespaces);
    let seed = at(0, 5_000);
    let mut network = machines(3, &[seed]);
    network.env.push(("RUMORMILL_SUSPECT_TIMEOUT", "2s".to_owned()));
    network.start_seed(seed);
    let peers = [at(0, 6_000), at(0, 6_001), at(1, 6_000), at(2, 6_000)];
    peers.iter().for_each(|peer| network.start_peer_on(*peer, &["--gossip-count", "0"]));
    network.wait_for_members(&peers);
    for (place, kind) in [(1, "blackhole"), (2, "prohibit")] {
        network.hosts().unwrap().unplug(place);
        network.hosts().unwrap().route(0, place, kind);
    }
    network.wait_for("two deaths", |log| (log.size_at(seed) == 2).then_some(()));
    assert!(!network.sandbox.log().contains("descriptors"));
}

#[test]
fn nodes_on_all_interfaces_find_their_own_addresses() {
    require!(Namespaces);
    let (seed, peers) = (at(0, 5_000), [at(0, 6_000), at(1, 6_001)]);
    let mut network = machines(2, &[seed]);
    for (program, addr) in [(SEED, seed), (PEER, peers[0]), (PEER, peers[1])] {
        start_on_any_ip(&mut network, program, addr, &["--advertise", "auto"]);
    }
    network.wait_for_members(&peers);
}
