//! Members behind a route that refuses their address.

use std::net::SocketAddr;

use super::moving::Machines;
use crate::support::namespaces::Namespaces;
use crate::support::process::{PEER, SEED};
use crate::support::require::require;

#[test]
fn a_peer_behind_a_blackhole_or_prohibit_route_is_voted_dead() {
    require!(Namespaces);
    let at = |place, port| SocketAddr::new(Namespaces::host(place), port);
    let mut machines = Machines::new(3, &[at(0, 5_000)]);
    let mut start = |place, program, port: &str, options: &[&str]| {
        let ip = Namespaces::host(place).to_string();
        machines.start(
            place,
            program,
            &[&[&ip, port, "c", "--suspect-timeout", "2s"], options].concat(),
        );
    };
    start(0, SEED, "5000", &[]);
    let peers = [(0, 6_000), (0, 6_001), (1, 6_000), (2, 6_000)];
    for (place, port) in peers {
        start(place, PEER, &port.to_string(), &["--gossip-count", "0"]);
    }
    machines.wait_for("four members", |log| {
        peers.iter().all(|(place, port)| log.is_registered(at(*place, *port)))
    });
    for (place, kind) in [(1, "blackhole"), (2, "prohibit")] {
        machines.namespaces.unplug(place);
        machines.namespaces.route(0, place, kind);
    }
    machines.wait_for("two deaths", |log| log.size_at(at(0, 5_000)) == 2);
    machines.wait_for("no word of descriptors", |log| {
        log.lines().iter().all(|line| !line.raw.contains("descriptors"))
    });
}

#[test]
fn nodes_on_all_interfaces_find_their_own_addresses() {
    require!(Namespaces);
    let at = |place, port| SocketAddr::new(Namespaces::host(place), port);
    let mut machines = Machines::new(2, &[at(0, 5_000)]);
    for (place, program, port) in [(0, SEED, "5000"), (0, PEER, "6000"), (1, PEER, "6001")] {
        machines.start(place, program, &["0.0.0.0", port, "c", "--advertise", "auto"]);
    }
    machines.wait_for("two members", |log| {
        log.is_registered(at(0, 6_000)) && log.is_registered(at(1, 6_001))
    });
}
