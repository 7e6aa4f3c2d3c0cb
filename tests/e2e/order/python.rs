//! The service of docs/python.md, as it is printed. `.ci/python` has the other tests of that client.

use super::cluster::Cluster;
use crate::harness::Piped;
use crate::support::require::require;

const PAGE: &str = include_str!("../../../docs/python.md");
const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/contrib/python");

/// Reads up to the next round, and returns its number.
fn next_round(service: &mut Piped) -> u32 {
    service.read_until("round ").split(' ').nth(1).unwrap().parse().unwrap()
}

#[test]
fn the_service_for_python_gets_a_new_leader_when_its_peer_is_cut_off() {
    require!(Program("python3"));
    Cluster::on_hosts(3, |mut cluster| {
        let peers = cluster.start_processes(0..3);
        let script = PAGE.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
        cluster.network.sandbox.write("service.py", script);
        let start = |host: usize, name: &str| {
            let words = ["-B", "service.py", &peers[host].to_string(), name];
            Piped::start(
                cluster
                    .network
                    .sandbox
                    .command_on(Some(host), "python3", &words)
                    .env("PYTHONPATH", CLIENT),
            )
        };
        let mut leader = start(0, "one");
        assert_eq!(next_round(&mut leader), 1);
        let mut other = start(1, "two");
        leader.read_until("with ['instances/one', 'instances/two']");
        cluster.network.hosts().unwrap().unplug(0);
        leader.read_until("no longer the leader");
        let last = leader.heard.iter().filter(|line| line.starts_with("round ")).count() as u32;
        other.read_until("instances/one is down");
        assert!(next_round(&mut other) > last, "{:?} after {:?}", other.heard, leader.heard);
        cluster.network.hosts().unwrap().plug(0);
        other.read_until("instances/one is up");
    });
}
