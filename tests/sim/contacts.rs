//! Contacts that are not the address of a member: host names, and further addresses of a machine.

use std::time::Duration;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::OpenError;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::operator::OperatorCommand;

use super::addresses::Hosts;
use super::chaos::{for_all, numbers, peer_addr};
use super::conditions::Vacancy;
use super::heal::bits;
use super::node::NodeId;

fn service() -> Addr {
    Addr::named("peers.test", 6000).unwrap()
}

impl Hosts {
    /// Lets the name of the service lead to a machine that is gone.
    fn lead_to_vanished_machine(&mut self) {
        self.world.dns.silent.insert(peer_addr(50));
        self.world.dns.of_peers.insert(service(), peer_addr(50));
    }

    /// Sends `DELETE /view` with this address to a peer.
    fn remove(&mut self, id: NodeId, address: Addr) {
        let order = OperatorCommand::Remove(address);
        self.world.command(id, PeerCommand::Operate { token: 1, order });
    }

    /// Checks that a peer is not ready, and gives a reason with these words.
    #[track_caller]
    fn assert_waits(&self, id: NodeId, words: &str) {
        let reason = self.peer(id).readiness().reason;
        assert!(!self.peer(id).is_ready() && reason.contains(words), "{reason}");
    }
}

#[test]
fn an_outage_of_dns_does_not_end_the_wait_for_a_silent_name() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let first = hosts.network(&[0], &[0], &["a"])[0];
        hosts.lead_to_vanished_machine();
        let newcomer = hosts.start_naming(1, vec![service()]);
        hosts.pass(5);

        hosts.world.dns.of_peers.clear();
        hosts.assert_never_ready_empty(newcomer, 60);

        hosts.world.dns.of_peers.insert(service(), peer_addr(0));
        hosts.pass(10);
        hosts.assert_network(&[first, newcomer], &["a"]);
    });
}

#[test]
fn removing_each_silent_contact_as_advised_ends_the_wait() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        hosts.lead_to_vanished_machine();
        hosts.world.dns.silent.extend([peer_addr(51), peer_addr(52)]);
        let contacts = vec![peer_addr(51), peer_addr(52), service()];
        let newcomer = hosts.start_naming(0, contacts.clone());

        // The operator takes some time for each step, in which all contacts are dialled again.
        for contact in contacts {
            hosts.pass(20);
            hosts.assert_waits(newcomer, &format!("{contact} may have the data"));
            hosts.remove(newcomer, contact);
        }
        hosts.assert_network(&[newcomer], &[]);

        // The name is still looked up.
        let late = hosts.start(1, &[1]);
        hosts.world.dns.of_peers.insert(service(), peer_addr(1));
        hosts.pass(10);
        hosts.assert_network(&[newcomer, late], &[]);
    });
}

#[test]
fn removing_a_name_ends_the_wait_for_its_addresses_too() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        hosts.lead_to_vanished_machine();
        hosts.world.dns.silent.insert(peer_addr(51));
        let newcomer = hosts.start_naming(0, vec![service()]);
        let addresses = vec![peer_addr(50), peer_addr(51)];
        hosts.world.command(newcomer, PeerCommand::Resolved { name: service(), addresses });
        hosts.pass(1);
        hosts.assert_waits(newcomer, "may have the data");

        // The suspect timeout would end the wait for the addresses only later.
        hosts.remove(newcomer, service());
        hosts.pass(1);
        hosts.assert_network(&[newcomer], &[]);
    });
}

/// The place of the second address of the machine at this place.
const fn second(place: u8) -> u8 {
    100 + place
}

impl Hosts {
    /// Starts an empty peer whose machine also has its [`second`] address.
    fn start_with_two_addresses(&mut self, place: u8, named: &[u8]) -> NodeId {
        let id = self.start(place, named);
        self.world.add_address(id, peer_addr(second(place)));
        id
    }

    /// Starts a peer with two addresses that founds a network, and writes a key.
    fn founder(&mut self, place: u8, key: &str) -> NodeId {
        let id = self.start_with_two_addresses(place, &[place]);
        self.pass(3);
        self.put(id, key);

        // A newcomer has to wait only for a write that is acknowledged, which takes a sync.
        self.pass(1);
        id
    }

    /// Runs for some seconds, in which a peer must not be ready without a key.
    #[track_caller]
    fn assert_never_ready_empty(&mut self, id: NodeId, seconds: u32) {
        for _ in 0..seconds * 100 {
            self.world.run_for(Duration::from_millis(10));
            let peer = self.peer(id);
            assert!(!peer.is_ready() || peer.replica().store().keys().len() > 0);
        }
    }
}

#[test]
fn a_contact_is_followed_from_its_second_address() {
    for_all(numbers(8, 80), |number| {
        let mut hosts = Hosts::new(number);
        let first = hosts.founder(0, "a");
        // The newcomer may also name the advertised address, and its own second one.
        let named: &[u8] = match number / 2 % 4 {
            0 => &[second(0)],
            1 => &[second(0), 0],
            2 => &[second(0), second(1)],
            _ => &[second(0), second(1), 0, 1],
        };
        let newcomer = hosts.start_with_two_addresses(1, named);

        hosts.assert_never_ready_empty(newcomer, 2);
        hosts.assert_network(&[first, newcomer], &["a"]);
        hosts.pass(20);
        hosts.assert_network(&[first, newcomer], &["a"]);
        assert_eq!(hosts.logged("suspected") + hosts.logged("not reached"), 0, "number {number}");
    });
}

#[test]
fn a_peer_that_names_itself_by_its_second_address_waits_for_no_silent_contact() {
    for_all(numbers(12, 60), |number| {
        let mut hosts = Hosts::new(number);
        hosts.world.dns.silent.insert(peer_addr(50));
        let named: &[u8] = match number / 2 % 3 {
            0 => &[second(0)],
            1 => &[second(0), 50],
            _ => &[second(0), 0, 50],
        };
        let first = hosts.start_with_two_addresses(0, named);
        hosts.pass(2);
        assert!(hosts.peer(first).is_ready(), "number {number}");
        hosts.put(first, "a");
        hosts.pass(1);

        hosts.world.crash(first);
        hosts.world.start(first);
        hosts.pass(2);
        assert!(hosts.peer(first).is_ready(), "number {number}");
        hosts.pass(20);
        hosts.assert_network(&[first], &["a"]);
    });
}

#[test]
fn a_second_address_is_not_searched_for_like_a_lost_member() {
    for_all(numbers(4, 40), |number| {
        let mut hosts = Hosts::new(number);
        let first = hosts.founder(0, "a");
        let member = hosts.start(1, &[0]);
        hosts.pass(3);

        // A link opens before the second address answers, so all members get a record of it.
        let newcomer = hosts.start(2, &[1, second(0)]);
        hosts.world.dns.silent.insert(peer_addr(second(0)));
        hosts.world.run_for(Duration::from_millis(300));
        hosts.world.dns.silent.clear();
        hosts.pass(5);
        hosts.assert_network(&[first, member, newcomer], &["a"]);

        // A search alone would take four dials a second at each of the three members.
        let before = hosts.world.links.len();
        hosts.pass(20);
        let dials = hosts.world.links.len() - before;
        assert!(dials < 3 * 4 * 20, "number {number}: {dials}");
    });
}

#[test]
fn peers_that_name_each_other_by_second_addresses_become_one_network() {
    for_all(numbers(12, 120), |number| {
        let mut hosts = Hosts::new(number);
        // After the longest pause, the contacts that have not started yet count as dead.
        let pause = [0, 1, 10][number as usize % 3];
        let mut all = Vec::new();
        for place in 0..4 {
            all.push(hosts.start_with_two_addresses(place, &[0, 1, 2, 3].map(second)));
            hosts.pass(pause);
        }
        hosts.pass(10);
        hosts.put(all[3], "a");
        hosts.pass(1);
        hosts.assert_network(&all, &["a"]);

        // No dial of a second address disturbs the links.
        let changes = hosts.logged("neighbour");
        hosts.pass(30);
        assert_eq!(hosts.logged("neighbour"), changes, "number {number}");
    });
}

#[test]
fn a_first_peer_that_restarts_empty_is_found_although_all_name_its_second_address() {
    for_all(numbers(4, 40), |number| {
        let mut hosts = Hosts::new(number);
        let all = [0, 1, 2].map(|place| hosts.start_with_two_addresses(place, &[second(0)]));
        hosts.pass(5);
        hosts.put(all[0], "a");
        hosts.pass(1);

        hosts.restart_empty(&all[..1]);
        hosts.assert_never_ready_empty(all[0], 5);
        hosts.assert_network(&all, &["a"]);
    });
}

#[test]
fn admitting_a_second_address_joins_its_network_and_lets_a_removed_peer_in_again() {
    for_all(numbers(4, 40), |number| {
        let mut hosts = Hosts::new(number);
        let mut all = hosts.network(&[0, 1], &[0], &["a"]);
        all.push(hosts.founder(10, "b"));

        for _ in 0..2 {
            hosts.admit(all[1], second(10));
            hosts.pass(2);
            hosts.assert_network(&all, &["a", "b"]);
        }

        hosts.remove(all[0], peer_addr(10));
        hosts.pass(5);
        hosts.assert_waits(all[2], "removed from the network");
        hosts.admit(all[1], second(10));
        hosts.pass(5);
        hosts.assert_network(&all, &["a", "b"]);
        assert_eq!(hosts.logged("suspected"), 0, "number {number}");
    });
}

#[test]
fn a_second_address_that_passes_to_another_network_joins_it_only_when_admitted() {
    for_all(numbers(4, 40), |number| {
        let mut hosts = Hosts::new(number);
        let first = hosts.founder(0, "a");
        let survivor = hosts.start(1, &[second(0)]);
        let other = hosts.network(&[10, 11], &[10], &["b"]);

        hosts.world.crash(first);
        hosts.world.add_address(other[0], peer_addr(second(0)));
        if number / 2 % 2 == 1 {
            hosts.world.crash(survivor);
            hosts.world.start(survivor);
        }
        hosts.pass(20);
        hosts.assert_network(&[survivor], &["a"]);
        hosts.assert_network(&other, &["b"]);
        assert!(hosts.logged("address taken by another network") > 0, "number {number}");

        hosts.admit(survivor, second(0));
        hosts.pass(10);
        hosts.assert_network(&[survivor, other[0], other[1]], &["a", "b"]);
    });
}

#[test]
fn an_empty_peer_waits_beside_a_contact_whose_own_address_it_cannot_reach() {
    for_all(numbers(32, 160), |number| {
        let (is_silent, is_by_name) = (number >> 1 & 1 == 1, number >> 2 & 1 == 1);
        let mut hosts = Hosts::new(number);
        let first = hosts.founder(0, "a");
        hosts.world.places.remove(&peer_addr(0));
        if is_silent {
            hosts.world.dns.silent.insert(peer_addr(0));
        }
        hosts.world.dns.of_peers.insert(service(), peer_addr(second(0)));
        let contact = if is_by_name { service() } else { peer_addr(second(0)) };

        // It names itself too, which ends only the wait for silent contacts.
        let newcomer = hosts.start_naming(1, vec![contact, peer_addr(1)]);
        hosts.assert_never_ready_empty(newcomer, 30);
        hosts.assert_waits(newcomer, &format!("no link to its address {}", peer_addr(0)));
        assert_eq!(hosts.logged("named peer not reached"), 1, "number {number}");

        // The address begins to work, the contact stops, or the operator gives it up.
        let way_out = number >> 3 & 3;
        match way_out {
            0 => {
                hosts.world.dns.silent.clear();
                hosts.world.add_address(first, peer_addr(0));
            }
            1 => hosts.world.crash(first),
            2 => hosts.remove(newcomer, contact),
            _ => hosts.remove(newcomer, peer_addr(0)),
        }
        hosts.pass(5);
        if way_out == 0 {
            hosts.assert_network(&[first, newcomer], &["a"]);
        } else {
            hosts.assert_network(&[newcomer], &[]);
        }
    });
}

#[test]
fn an_empty_peer_waits_beside_a_contact_that_advertises_the_same_address() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        hosts.founder(0, "a");
        let twin = hosts.start(0, &[second(0)]);
        hosts.assert_never_ready_empty(twin, 30);
        hosts.assert_waits(twin, "advertises the same address");
    });
}

impl Hosts {
    /// Starts an empty peer whose contact is a port forwarder without a process behind it. The
    /// peer may name the forwarder by a host name, and may name itself too. Returns the stopped
    /// peer behind the forwarder, which has the key `a` on its disk, and the new one.
    fn start_beside_forwarder(&mut self, is_by_name: bool, names_itself: bool) -> (NodeId, NodeId) {
        let first = self.network(&[0], &[0], &["a"])[0];
        self.world.crash(first);
        self.world.conditions.vacancies.insert(first, Vacancy::Foreign(OpenError::TimedOut));
        self.world.dns.of_peers.insert(service(), peer_addr(0));

        let mut contacts = vec![if is_by_name { service() } else { peer_addr(0) }];
        if names_itself {
            contacts.push(peer_addr(1));
        }
        (first, self.start_naming(1, contacts))
    }
}

#[test]
fn an_empty_peer_finds_a_contact_that_closes_its_connections_for_most_of_a_second() {
    for_all(numbers(16, 160), |number| {
        let mut hosts = Hosts::new(number);
        let (first, newcomer) = hosts.start_beside_forwarder(number & 2 > 0, number & 4 > 0);
        hosts.world.run_for(Duration::from_millis(if number & 8 > 0 { 900 } else { 990 }));
        hosts.world.start(first);

        // A write is served only after the data has arrived.
        hosts.put(newcomer, "b");
        for _ in 0..2_000 {
            hosts.world.run_for(Duration::from_millis(1));
            let peer = hosts.peer(newcomer);
            let keys: Vec<&str> = peer.replica().store().keys().map(|key| &**key).collect();
            assert!(keys.contains(&"a") || (keys.is_empty() && !peer.is_ready()), "{number}");
        }
        assert!(hosts.peer(newcomer).is_ready(), "number {number}");
    });
}

#[test]
fn a_contact_that_keeps_closing_its_connections_hardly_delays_a_first_peer() {
    for_all(numbers(4, 40), |number| {
        let mut hosts = Hosts::new(number);
        let is_by_name = number & 2 > 0;
        let (_, newcomer) = hosts.start_beside_forwarder(is_by_name, true);
        hosts.world.run_for(Duration::from_millis(if is_by_name { 2_050 } else { 1_100 }));
        assert!(hosts.peer(newcomer).is_ready(), "number {number}");
    });
}

#[test]
fn a_suspicion_names_another_process_at_the_address_as_its_reason() {
    let mut hosts = Hosts::new(0);
    let all = hosts.network(&[0, 1, 2], &[0], &["a"]);
    hosts.world.crash(all[2]);
    hosts.world.add_address(all[1], peer_addr(2));
    hosts.pass(5);

    hosts.assert_network(&all[..2], &["a"]);
    assert!(hosts.logged("another process answers at its address") > 0);
    assert_eq!(hosts.logged("connection refused"), 0);
}

#[test]
fn the_advised_admission_lets_a_removed_peer_in_at_any_replica() {
    for_all(numbers(6, 60), |number| {
        let mut hosts = Hosts::new(number);
        let all = hosts.network(&[0, 1], &[0], &["a"]);
        hosts.remove(all[0], peer_addr(1));
        hosts.pass(5);
        hosts.assert_waits(all[1], "PUT /view lets it in again");

        // In the last case the replica has no record of the removal, as it has none after a day.
        let case = number / 2 % 3;
        if case == 2 {
            hosts.restart_empty(&all[..1]);
            hosts.pass(5);
        }
        hosts.admit(all[usize::from(case == 1)], 1);
        hosts.pass(10);
        hosts.assert_network(&all, &["a"]);
    });
}

#[test]
fn the_advised_removal_of_vanished_members_makes_the_last_peer_ready() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        let all = hosts.network(&[0, 1, 2], &[0], &["a"]);
        hosts.world.cut(bits(&all[..2]));

        for place in [0, 1] {
            hosts.pass(10);
            hosts.assert_waits(all[2], "alone");
            hosts.remove(all[2], peer_addr(place));
        }
        hosts.pass(1);
        hosts.assert_network(&all[2..], &["a"]);
    });
}
