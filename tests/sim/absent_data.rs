//! No client is told that a key is absent while the network has it (invariant 11).

use std::time::Duration;

use rumormill::internals::proto::kv::request::{ClientRequest, Request, StoreError};
use rumormill::internals::proto::machine::commands::ToHost;

use super::chaos::{for_all, numbers};
use super::node::NodeId;
use super::workload::{Workload, value};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);
const KEY: &str = "limit";

/// A network of this release whose peers all have the key, for a day.
fn fleet(number: u64) -> Workload {
    let mut load = Workload::new(2 * number, 3, 2 + number as usize % 4);
    load.world.disks_survive = true;
    let put = Request::put(KEY, value(10).with_ttl(DAY));
    load.world.command(load.peers[0], ClientRequest::plain(1, put, None));
    load.run_for(5 * SECOND);
    load
}

/// Reads the key at these peers once a second, and fails if it is absent. Returns the number of the
/// reads that have found it.
fn read_for(load: &mut Workload, peers: &[NodeId], seconds: u32) -> usize {
    let mut found = 0;
    for _ in 0..seconds {
        for id in peers {
            let token = load.world.now.micros() + *id as u64;
            load.world.command(*id, ClientRequest::plain(token, Request::Get(KEY.into()), None));
        }
        load.world.run_for(SECOND);

        for replied in load.world.take_replies() {
            let ToHost::Stored { reply, .. } = replied.reply else { continue };
            assert!(!matches!(reply, Err(StoreError::NotFound(_))), "the key is absent");
            found += usize::from(reply.is_ok());
        }
    }
    found
}

#[test]
fn a_machine_that_boots_before_its_network_finds_the_key_afterwards() {
    for_all(numbers(2, 12), |number| {
        let mut load = fleet(number);
        load.world.cut(1 << load.world.nodes.len());
        let new = load.add_peer();
        assert_eq!(read_for(&mut load, &[new], 8), 0);

        load.world.heal();
        assert!(read_for(&mut load, &[new], 20) > 0);
    });
}

#[test]
fn new_peers_after_a_power_cut_wait_until_any_old_one_returns() {
    for_all(numbers(4, 24), |number| {
        let mut load = fleet(number);
        let old = load.peers.clone();
        old.iter().for_each(|id| load.world.crash(*id));
        load.world.run_for(SECOND * (number as u32 % 3) * 20);

        let new: Vec<NodeId> = (0..1 + number % 5).map(|_| load.add_peer()).collect();
        assert_eq!(read_for(&mut load, &new, 60), 0);

        load.world.start(old[number as usize / 4 % old.len()]);
        read_for(&mut load, &new, 30);
        assert_eq!(read_for(&mut load, &new, 1), new.len(), "number {number}");
    });
}

#[test]
fn a_clock_that_is_ahead_after_a_reboot_expires_nothing_even_if_the_network_is_late() {
    for_all(numbers(4, 12), |number| {
        let mut load = fleet(number);
        let peers = load.peers.clone();
        let rebooted = peers[number as usize / 4 % peers.len()];
        load.world.crash(rebooted);
        load.world.nodes[rebooted].ahead += 2 * DAY.as_micros() as i64;
        load.world.cut((number % 2) << rebooted);
        load.world.start(rebooted);
        read_for(&mut load, &peers, 8);
        load.world.heal();

        read_for(&mut load, &peers, 20);
        assert_eq!(read_for(&mut load, &peers, 1), peers.len());
    });
}

/// Stops all peers, and starts the writer alone. Its clock and those of these seeds are two days
/// ahead.
fn return_alone(number: u64, seeds_ahead: &[NodeId]) -> Workload {
    let mut load = fleet(number);
    let writer = load.peers[0];
    load.peers.clone().into_iter().for_each(|id| load.world.crash(id));
    load.world.run_for(30 * SECOND);

    for id in seeds_ahead.iter().copied().chain([writer]) {
        load.world.crash(id);
        load.world.nodes[id].ahead += 2 * DAY.as_micros() as i64;
        load.world.start(id);
    }
    load
}

#[test]
fn a_lone_peer_does_not_trust_its_clock_against_most_seeds() {
    for_all(numbers(4, 12), |number| {
        // One seed may share the peer's machine. The last seed may answer only after the two others
        // have registered the peer.
        let mut load = return_alone(number, &[0][..number as usize % 2]);
        let peers = load.peers.clone();
        load.world.cut((number / 2 % 2) << 2);
        assert!(read_for(&mut load, &peers[..1], 15) > 0, "number {number}");
        load.world.heal();
        read_for(&mut load, &peers[..1], 30);

        peers[1..].iter().for_each(|id| load.world.start(*id));
        read_for(&mut load, &peers, 15);
        assert_eq!(read_for(&mut load, &peers, 1), peers.len(), "number {number}");
    });
}

#[test]
fn a_value_expires_during_an_outage_if_most_seeds_confirm_the_time() {
    let mut load = return_alone(0, &[0, 1]);
    load.world.cut(1 << 2);
    load.world.run_for(20 * SECOND);
    assert!(load.world.nodes[load.peers[0]].peer().unwrap().replica().store().get(KEY).is_empty());
}
