//! Contacts that are not the address of a member: host names, and further addresses of a machine.

use rumormill::proto::base::address::Addr;
use rumormill::proto::machine::commands::PeerCommand;
use rumormill::proto::machine::operator::OperatorCommand;

use super::addresses::Hosts;
use super::chaos::{for_all, numbers, peer_addr};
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
fn the_wait_for_a_silent_name_ends_when_it_has_lost_its_addresses() {
    for_all(numbers(2, 20), |number| {
        let mut hosts = Hosts::new(number);
        hosts.lead_to_vanished_machine();
        let newcomer = hosts.start_naming(0, vec![service()]);
        hosts.pass(30);
        hosts.assert_waits(newcomer, "peers.test:6000 may have the data");

        hosts.world.dns.of_peers.clear();
        hosts.pass(20);
        hosts.assert_network(&[newcomer], &[]);
    });
}

#[test]
fn short_failures_of_dns_do_not_end_the_wait_for_a_silent_name() {
    for_all(numbers(4, 40), |number| {
        let mut hosts = Hosts::new(number);
        let first = hosts.network(&[0], &[0], &["a"])[0];
        hosts.lead_to_vanished_machine();
        let newcomer = hosts.start_naming(1, vec![service()]);

        // Together the failures are far longer than the suspect timeout.
        for _ in 0..20 {
            hosts.pass(9);
            hosts.world.dns.of_peers.clear();
            hosts.pass(2);
            hosts.assert_waits(newcomer, "may have the data");
            hosts.lead_to_vanished_machine();
        }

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
