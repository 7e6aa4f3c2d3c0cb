//! Members behind a route that refuses their address, or loses their bytes.

use super::moving::{at, machines, start_on_any_ip};
use crate::support::process::{PEER, SEED};
use crate::support::require::require;
use crate::support::wait::until;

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

/// The local address of an open connection to this port, on the host of a process.
fn connection_to(port: u16, pid: u32) -> Option<String> {
    let table = std::fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap();
    let established = table.lines().find(|line| line.contains(&format!(":{port:04X} 01 ")))?;
    established.split_whitespace().nth(1).map(str::to_owned)
}

/// TCP repeats lost bytes after pauses that double. A dial that stayed would notice a repair ever later.
#[test]
fn a_starting_peer_dials_anew_while_its_hello_or_the_answer_is_lost() {
    require!(Namespaces);
    let (seed, peer) = (at(0, 5_000), at(1, 6_000));
    let mut network = machines(2, &[seed]);
    network.start_seed(seed);
    for losing in [&[0, 1][..], &[0]] {
        losing.iter().for_each(|place| network.hosts().unwrap().lose_bytes(*place, true));
        network.start_peer_on(peer, &["--gossip-count", "0"]);
        let pid = network.pid(peer);
        let first = until("a dial", || connection_to(seed.port(), pid));
        until("another dial", || connection_to(seed.port(), pid).filter(|other| *other != first));
        losing.iter().for_each(|place| network.hosts().unwrap().lose_bytes(*place, false));
        network.wait_for_members(&[peer]);
        network.stop(peer, "TERM");
        network.wait_for("the leave", |log| (log.size_at(seed) == 0).then_some(()));
    }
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
