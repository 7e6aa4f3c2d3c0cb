//! Addresses in networks without seeds: one that passes to another network, and one that stops
//! leading to its member.

use std::collections::BTreeSet;
use std::time::Duration;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::OpenError;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::config::Membership;
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::machine::operator::OperatorCommand;
use rumormill::internals::proto::membership::registry::Status;
use rumormill::internals::proto::peer::PeerMachine;

use super::chaos::{fast_config, for_all, numbers, peer_addr};
use super::conditions::{Delay, Traffic, Unaccepting};
use super::heal::bits;
use super::node::{Kind, NodeId};
use super::world::LEAVE;
use super::world::World;

const SECOND: Duration = Duration::from_secs(1);
const TAKEN: &str = "address taken by another network";
const JOINED: &str = "stores with different pasts joined";

/// A world with TCP connections and a log. Links are encrypted in every other one.
pub struct Hosts {
    pub world: World,
    number: u64,
    /// The `--network` of the peers that start from now on.
    pub name: &'static str,
}

impl Hosts {
    pub fn new(number: u64) -> Self {
        let mut world = World::new(number);
        (world.keyed, world.keeps_neighbours) = (number % 2 == 1, true);
        world.conditions.is_orderly = true;
        world.trace.in_words();
        Self { world, number, name: "simulated" }
    }

    /// Starts a new process with an empty disk.
    pub fn start(&mut self, place: u8, named: &[u8]) -> NodeId {
        self.start_naming(place, named.iter().copied().map(peer_addr).collect())
    }

    /// As [`Self::start`], with contacts that may be host names.
    pub fn start_naming(&mut self, place: u8, contacts: Vec<Addr>) -> NodeId {
        let named = Membership::Open(contacts);
        let config = fast_config(peer_addr(place), &Network::without_seeds(self.name));
        let id = self.world.add(peer_addr(place), Kind::Peer(config.membership(named)));
        self.world.start(id);
        id
    }

    /// Starts a network whose members all name these peers, and writes the keys.
    pub fn network(&mut self, places: &[u8], named: &[u8], keys: &[&str]) -> Vec<NodeId> {
        let ids: Vec<NodeId> = places.iter().map(|place| self.start(*place, named)).collect();
        self.pass(3);
        keys.iter().for_each(|key| self.put(ids[0], key));
        self.pass(1);
        self.assert_network(&ids, keys);
        ids
    }

    pub fn pass(&mut self, seconds: u32) {
        self.world.run_for(SECOND * seconds);
    }

    pub fn put(&mut self, id: NodeId, key: &str) {
        let request = Request::put(key, Value::new(&1.into()).unwrap());
        self.world.command(id, PeerCommand::store(1, request, None));
    }

    /// Sends `PUT /view` with this place to a peer.
    pub fn admit(&mut self, id: NodeId, place: u8) {
        let order = OperatorCommand::Admit(peer_addr(place));
        self.world.command(id, PeerCommand::Operate { token: 1, order });
    }

    pub fn restart_empty(&mut self, ids: &[NodeId]) {
        ids.iter().for_each(|id| self.world.crash(*id));
        self.pass(1);
        for id in ids {
            self.world.lose_replica_disk(*id);
            self.world.start(*id);
        }
    }

    pub fn peer(&self, id: NodeId) -> &PeerMachine {
        self.world.nodes[id].peer().unwrap()
    }

    pub fn logged(&self, event: &str) -> usize {
        self.world.trace.words().matches(event).count()
    }

    /// Checks that these peers are ready, and have exactly each other and these keys.
    #[track_caller]
    pub fn assert_network(&self, ids: &[NodeId], keys: &[&str]) {
        let all: BTreeSet<Addr> = ids.iter().map(|id| self.world.nodes[*id].addr).collect();
        for id in ids {
            let (peer, at) = (self.peer(*id), (self.number, self.world.nodes[*id].addr));
            let members: BTreeSet<Addr> = peer.members().members().map(|(it, _)| *it).collect();
            assert_eq!(members, all, "{at:?}");
            let stored: Vec<&str> = peer.replica().store().keys().map(|key| &**key).collect();
            assert_eq!(stored, keys, "{at:?}");
            assert!(peer.is_ready(), "{at:?}: {}", peer.readiness().reason);
        }
    }
}

/// Networks A and B with one key each. A has lost its member at place 3, which all of A name, and a
/// member of B runs there.
fn reused_address(number: u64) -> (Hosts, Vec<NodeId>, Vec<NodeId>) {
    let mut hosts = Hosts::new(number);
    let mut a = hosts.network(&[0, 1, 2, 3], &[0, 1, 2, 3], &["a"]);
    let mut b = hosts.network(&[10, 11], &[10], &["b"]);
    hosts.world.crash(a.remove(3));
    b.push(hosts.start(3, &[10]));
    hosts.pass(10);
    hosts.assert_network(&a, &["a"]);
    (hosts, a, b)
}

#[test]
fn a_reused_address_does_not_join_two_networks() {
    // Each bit of the number selects a variant. The lowest one selects encryption.
    for_all(numbers(32, 256), |number| {
        let has = |bit: u32| number >> bit & 1 == 1;
        let (is_named, is_at_once, is_silent, is_b_late, is_empty) =
            (has(1), has(2), has(3), has(4), has(5));
        let keys: [&[&str]; 2] = if is_empty { [&[], &[]] } else { [&["a"], &["b"]] };
        let mut hosts = Hosts::new(number);
        let named: &[u8] = if is_named { &[0, 5] } else { &[0] };
        let mut a = hosts.network(&[0, 1, 2, 3, 4, 5], named, keys[0]);
        let mut b = hosts.network(&[10, 11], &[10], keys[1]);
        let old = a.remove(5);
        if is_silent {
            // The host vanishes, so the links of its member stay open.
            hosts.world.conditions.one_way.push(Traffic::from_to(bits(&[old]), bits(&a)));
        }
        hosts.world.crash(old);
        hosts.pass(if is_at_once { 0 } else { 10 });
        let stranger = hosts.start(5, &[10, 11]);
        if is_b_late {
            b.iter().for_each(|id| hosts.world.hang(*id));
            hosts.pass(2);
            b.iter().for_each(|id| hosts.world.resume(*id));
        }
        hosts.pass(20);
        b.push(stranger);
        hosts.assert_network(&a, keys[0]);
        hosts.assert_network(&b, keys[1]);
        assert!(hosts.logged(TAKEN) > 0 && hosts.logged(JOINED) == 0, "number {number}");
        let started = hosts.peer(stranger).started().millis();
        assert_eq!(hosts.peer(stranger).incarnation(), started, "no peer has accused it");
    });
}

#[test]
fn a_peer_with_another_network_name_does_not_keep_the_dead_member_alive() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let mut a = hosts.network(&[0, 1, 2], &[0], &["a"]);
        hosts.world.crash(a.remove(2));
        hosts.name = "other";
        hosts.start(2, &[2]);
        hosts.pass(10);
        hosts.assert_network(&a, &["a"]);
    });
}

#[test]
fn networks_that_swap_addresses_stay_apart() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let a = hosts.network(&[0, 1, 2], &[0], &["a"]);
        let b = hosts.network(&[10, 11, 12], &[10], &["b"]);
        [a[1], a[2], b[2]].into_iter().for_each(|id| hosts.world.crash(id));
        let (new_a, new_b) = (hosts.start(12, &[0]), hosts.start(1, &[10]));
        hosts.pass(5);
        // Both its address and that of its only contact were A's.
        let last = hosts.start(2, &[1]);
        hosts.pass(20);
        hosts.assert_network(&[a[0], new_a], &["a"]);
        hosts.assert_network(&[b[0], b[1], new_b, last], &["b"]);
    });
}

#[test]
fn an_empty_peer_that_names_an_address_of_the_other_network_is_not_taken_in() {
    for_all(numbers(2, 20), |number| {
        let (mut hosts, mut a, mut b) = reused_address(number);
        hosts.world.crash(a.remove(2));
        // Its only contact was a member of A, and does not answer in time.
        hosts.world.hang(b[2]);
        b.push(hosts.start(2, &[3]));
        hosts.pass(1);
        hosts.world.resume(b[2]);
        hosts.pass(20);
        hosts.assert_network(&a, &["a"]);
        hosts.assert_network(&b, &["b"]);
    });
}

#[test]
fn members_that_restart_with_their_data_do_not_join_the_network_at_a_known_address() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let mut a = hosts.network(&[0, 1, 2], &[0, 1, 2], &["a"]);
        let mut b = hosts.network(&[10, 11], &[10], &["b"]);
        // Each has the third one as a contact and as an earlier neighbour.
        a.iter().for_each(|id| hosts.world.crash(*id));
        a.pop();
        b.push(hosts.start(2, &[10]));
        hosts.pass(3);
        a.iter().for_each(|id| hosts.world.start(*id));
        hosts.pass(20);
        hosts.assert_network(&a, &["a"]);
        hosts.assert_network(&b, &["b"]);
    });
}

#[test]
fn a_single_peer_with_data_is_not_taken_in_at_a_reused_address() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let b = hosts.network(&[2], &[2], &["b"]);
        hosts.world.crash(b[0]);
        let mut a = hosts.network(&[0, 1, 2], &[0, 1, 2], &["a"]);
        hosts.world.crash(a.remove(2));
        hosts.world.places.insert(peer_addr(2), b[0]);
        hosts.world.start(b[0]);
        hosts.pass(20);
        hosts.assert_network(&a, &["a"]);
        hosts.assert_network(&b, &["b"]);
    });
}

#[test]
fn naming_a_peer_joins_two_networks_with_a_warning() {
    for_all(numbers(24, 240), |number| {
        let (mut hosts, a, b) = reused_address(number);
        // The links between the networks open at once, and overtake each other.
        hosts.world.conditions.latency.max = Duration::from_millis(50);
        // It misses the join, and has only the founding of B afterwards.
        hosts.world.crash(b[1]);
        let mut all = [&a[..], &b[..]].concat();
        match number % 3 {
            0 => hosts.admit(a[1], 3),
            1 => hosts.admit(b[2], 1),
            _ => all.push(hosts.start(20, &[0, 10])),
        }
        hosts.pass(10);
        hosts.world.start(b[1]);
        hosts.pass(10);
        hosts.assert_network(&all, &["a", "b"]);
        assert!(hosts.logged(JOINED) > 0, "number {number}");
    });
}

#[test]
fn a_member_that_restarts_empty_gets_its_data_before_it_is_ready() {
    for_all(numbers(6, 60), |number| {
        let mut hosts = Hosts::new(number);
        let mut ids = hosts.network(&[0, 1, 2, 3, 4], &[0], &["a"]);
        let restarted = ids[usize::from(number % 3 > 0)];
        if number % 3 > 0 {
            // Its only contact refuses connections, or does not answer.
            let contact = ids.remove(0);
            hosts.world.crash(contact);
            if number % 3 == 2 {
                hosts.world.cut(bits(&[contact]));
            }
            hosts.pass(10);
        }
        hosts.restart_empty(&[restarted]);
        for _ in 0..1_000 {
            let peer = hosts.peer(restarted);
            assert!(
                !peer.is_ready() || peer.replica().store().keys().len() == 1,
                "number {number}"
            );
            hosts.world.run_for(Duration::from_millis(1));
        }
        assert_eq!(hosts.peer(restarted).replica().store().keys().len(), 1, "number {number}");
        hosts.pass(10);
        hosts.assert_network(&ids, &["a"]);
        assert_eq!(hosts.logged(TAKEN) + hosts.logged(JOINED), 0, "number {number}");
    });
}

#[test]
fn a_named_address_whose_new_network_has_an_unknown_member_is_reported_until_it_is_admitted() {
    for_all(numbers(6, 60), |number| {
        let mut hosts = Hosts::new(number);
        let mut ids = hosts.network(&[0, 1, 2], &[0], &["a"]);
        hosts.world.crash(ids[0]);
        // It names only the first peer, so it founds a network.
        let newcomer = hosts.start(10, &[0]);
        hosts.pass(5);
        ids[1..].iter().for_each(|id| hosts.world.hang(*id));
        hosts.world.lose_replica_disk(ids[0]);
        hosts.world.start(ids[0]);
        hosts.pass(3);
        hosts.put(newcomer, "b");
        hosts.pass(1);
        hosts.assert_network(&[ids[0], newcomer], &["b"]);
        ids[1..].iter().for_each(|id| hosts.world.resume(*id));
        hosts.pass(20);
        hosts.assert_network(&ids[1..], &["a"]);
        let warnings = hosts.logged(TAKEN);
        hosts.pass(60);
        assert_eq!((hosts.peer(ids[1]).contacts_apart(), hosts.logged(TAKEN)), (1, warnings + 2));
        hosts.admit(ids[1], 0);
        hosts.pass(10);
        ids.push(newcomer);
        hosts.assert_network(&ids, &["a", "b"]);
        assert!(ids.iter().all(|id| hosts.peer(*id).contacts_apart() == 0));
    });
}

#[test]
fn a_peer_at_a_reused_address_stays_apart_after_its_only_contact_is_removed() {
    for_all(numbers(2, 20), |number| {
        let (mut hosts, a, mut b) = reused_address(number);
        let order = OperatorCommand::Remove(peer_addr(10));
        hosts.world.command(b[2], PeerCommand::Operate { token: 1, order });
        hosts.pass(1);
        hosts.world.crash(b.remove(0));
        hosts.pass(20);
        hosts.assert_network(&a, &["a"]);
        hosts.assert_network(&b, &["b"]);
    });
}

#[test]
fn a_peer_at_a_reused_address_stays_apart_after_a_contact_that_never_ran_is_removed() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let mut a = hosts.network(&[0, 1, 2], &[0], &["a"]);
        hosts.world.crash(a.remove(0));
        let stranger = hosts.start(0, &[10]);
        hosts.pass(3);
        hosts.put(stranger, "b");
        let order = OperatorCommand::Remove(peer_addr(10));
        hosts.world.command(stranger, PeerCommand::Operate { token: 2, order });
        hosts.pass(20);
        hosts.assert_network(&a, &["a"]);
        hosts.assert_network(&[stranger], &["b"]);
    });
}

#[test]
fn halves_find_each_other_after_restarts_and_with_new_members() {
    for_all(numbers(6, 60), |number| {
        let mut hosts = Hosts::new(number);
        let mut ids = hosts.network(&[0, 1, 2, 3, 4], &[0], &["a"]);
        let (left, right) = (ids[..2].to_vec(), ids[2..].to_vec());
        // The next node to be added is on the left too.
        hosts.world.cut(bits(&left) | 1 << ids.len());
        hosts.pass(20);
        match number % 3 {
            0 => {
                ids.iter().for_each(|id| hosts.world.crash(*id));
                ids.iter().for_each(|id| hosts.world.start(*id));
            }
            1 => hosts.restart_empty(&[left[1], right[0]]),
            _ => hosts.restart_empty(&left),
        }
        hosts.pass(20);
        ids.extend([hosts.start(10, &[1]), hosts.start(11, &[3])]);
        hosts.pass(10);
        hosts.put(left[0], "left");
        hosts.put(right[1], "right");
        hosts.pass(60);
        hosts.world.heal();
        hosts.pass(20);
        if number % 3 == 2 {
            // The left half has lost its founding, and has a member that the right one does not
            // know.
            hosts.admit(right[1], 0);
            hosts.pass(10);
        }
        hosts.assert_network(&ids, &["a", "left", "right"]);
        assert_eq!(hosts.logged(JOINED) > 0, number % 3 == 2, "number {number}");
    });
}

#[test]
fn an_admitted_address_is_joined_also_while_its_dead_member_is_still_listed() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let mut a = hosts.network(&[0, 1, 2], &[0], &["a"]);
        let mut b = hosts.network(&[10], &[10], &["b"]);
        let old = a.remove(2);
        hosts.world.conditions.one_way.push(Traffic::from_to(bits(&[old]), bits(&a)));
        hosts.world.crash(old);
        b.push(hosts.start(2, &[10]));
        hosts.pass(1);
        hosts.admit(a[0], 2);
        hosts.pass(20);
        hosts.assert_network(&[a, b].concat(), &["a", "b"]);
    });
}

/// Number of ways in which four peers stop and return: the contacts, the kind of stop, the pause
/// between two returns, who keeps its data, and the order. With fewer peers the same numbers repeat
/// some cases.
const RETURNS: u64 = 3 * 2 * 2 * 16 * 24;

fn stop_and_return(number: u64, peers: u8) {
    // The factor has no divisor in common with `RETURNS`, so the first numbers differ in every
    // respect.
    let mut case = number * 2_849 % RETURNS;
    let mut draw = |choices: usize| {
        let (drawn, rest) = (case as usize % choices, case / choices as u64);
        case = rest;
        drawn
    };
    let (mut hosts, naming) = (Hosts::new(number), draw(3));
    let named =
        |place: u8| [vec![0], vec![place.saturating_sub(1)], (0..peers).collect()][naming].clone();
    let all: Vec<NodeId> = (0..peers).map(|place| hosts.start(place, &named(place))).collect();
    hosts.pass(3);
    hosts.put(all[0], "a");
    hosts.pass(1);
    let (is_killed, pause) = (draw(2) == 0, [0, 5][draw(2)]);
    for id in &all {
        if !is_killed {
            hosts.world.command(*id, LEAVE);
            hosts.pass(2);
        }
        hosts.world.crash(*id);
    }
    hosts.pass(1);
    let (mut down, mut up, mut has_data) = (all.clone(), Vec::new(), false);
    while !down.is_empty() {
        let id = down.remove(draw(down.len()));
        if draw(2) == 0 {
            hosts.world.lose_replica_disk(id);
        } else {
            has_data = true;
        }
        hosts.world.start(id);
        up.push(id);
        hosts.pass(pause);
        // One peer with its data knows all others.
        let lists = |id: &NodeId, other: &NodeId| {
            hosts.peer(*id).members().alive(&hosts.world.nodes[*other].addr).is_some()
        };
        let are_one = up.iter().all(|id| up.iter().all(|other| lists(id, other)));
        assert!(are_one || !has_data || pause == 0, "number {number}: {up:?} of {peers}");
    }
    hosts.pass(10);
    hosts.assert_network(&all, if has_data { &["a"] } else { &[] });
    assert_eq!(hosts.logged(TAKEN), 0, "number {number}");
}

#[test]
fn up_to_four_peers_become_one_network_again_in_any_order_with_or_without_data() {
    for_all(numbers(24, 400), |number| (2..=4).for_each(|peers| stop_and_return(number, peers)));
}

#[test]
fn a_member_that_nobody_reaches_stays_dead_until_its_address_works_again() {
    for_all(numbers(12, 60), |number| {
        let mut hosts = Hosts::new(number);
        let places: Vec<u8> = (0..[2, 3, 9][number as usize % 3]).collect();
        let all = hosts.network(&places, &[0], &["a"]);
        let mut others = all.clone();
        let lost = others.remove(number as usize % all.len());
        let addr = hosts.world.nodes[lost].addr;
        let error = if number % 2 == 0 { OpenError::Unreachable } else { OpenError::TimedOut };
        hosts.world.conditions.unaccepting = Some(Unaccepting { node: lost, error });
        if number % 4 < 2 {
            hosts.world.break_links_of(lost);
        }
        hosts.pass(15);
        let incarnation = hosts.peer(lost).incarnation();
        for _ in 0..60 {
            hosts.assert_network(&others, &["a"]);
            let status = |id: &NodeId| hosts.peer(*id).members().get(&addr).map(|it| it.status);
            assert!(others.iter().all(|id| status(id) == Some(Status::Dead)), "number {number}");
            let readiness = hosts.peer(lost).readiness();
            assert!(!readiness.ready && readiness.reason.contains("--advertise"), "{readiness:?}");
            hosts.pass(1);
        }
        assert_eq!(hosts.peer(lost).incarnation(), incarnation, "number {number}");
        assert_eq!(hosts.logged("address unreachable"), 1, "number {number}");
        hosts.put(others[0], "b");
        hosts.world.conditions.unaccepting = None;
        hosts.pass(5);
        hosts.assert_network(&all, &["a", "b"]);
    });
}

#[test]
fn a_member_whose_address_has_passed_to_another_network_is_dropped() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let mut a = hosts.network(&[0, 1, 2], &[0], &["a"]);
        let mut b = hosts.network(&[10], &[10], &["b"]);
        let moved = a.remove(2);
        b.push(hosts.start(2, &[10]));
        hosts.world.break_links_of(moved);
        hosts.pass(20);
        hosts.assert_network(&a, &["a"]);
        hosts.assert_network(&b, &["b"]);
        assert!(!hosts.peer(moved).is_ready(), "number {number}");
    });
}

#[test]
fn a_member_stays_while_one_neighbour_reaches_it() {
    for_all(numbers(4, 20), |number| {
        let mut hosts = Hosts::new(number);
        let ids = hosts.network(&[0, 1, 2, 3], &[0], &["a"]);
        hosts.world.conditions.undialling = bits(&ids[2..]);
        for _ in 0..120 {
            hosts.pass(1);
            hosts.assert_network(&ids, &["a"]);
        }
    });
}

#[test]
fn two_members_that_could_not_dial_each_other_join_again() {
    let withdrawals = for_all(numbers(8, 60), |number| {
        let mut hosts = Hosts::new(number);
        let ids = hosts.network(&[0, 1], &[0], &["a"]);
        let healthy = hosts.world.conditions.clone();
        // The link is slow, so each may withdraw before it learns that the other has.
        hosts.world.conditions.latency = Delay::exactly(SECOND);
        hosts.world.conditions.undialling = bits(&ids);
        hosts.pass(30);
        hosts.world.conditions = healthy;
        hosts.pass(10);
        hosts.assert_network(&ids, &["a"]);
        hosts.logged("address unreachable")
    });
    assert!(withdrawals.len() < 8 || withdrawals.contains(&2), "{withdrawals:?}");
}

/// Each peer's dial of the name finds only itself. At first DNS has only some of the addresses.
#[test]
fn peers_behind_one_name_become_one_network() {
    for_all(numbers(6, 200), |number| {
        let mut hosts = Hosts::new(number);
        let (name, network) =
            (Addr::named("all.test", 6000).unwrap(), Network::without_seeds("simulated"));
        let start = |place| {
            let config =
                fast_config(peer_addr(place), &network).membership(Membership::Open(vec![name]));
            let id = hosts.world.add(peer_addr(place), Kind::Peer(config));
            hosts.world.dns.of_peers.insert(name, peer_addr(place));
            hosts.world.start(id);
            id
        };
        let all: Vec<NodeId> = (0..6).map(start).collect();
        for group in [[6, 3, 1][number as usize % 3], 6] {
            for (place, id) in (0..).zip(&all) {
                let addresses =
                    (0..6).filter(|it| it / group == place / group).map(peer_addr).collect();
                hosts.world.command(*id, PeerCommand::Resolved { name, addresses });
            }
            hosts.pass(5);
        }
        hosts.put(all[0], "a");
        hosts.pass(1);
        hosts.assert_network(&all, &["a"]);
    });
}
