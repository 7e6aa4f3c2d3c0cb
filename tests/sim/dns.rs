//! The addresses at which a dial ends: those that DNS gives for a host name, as a host tries them,
//! and the further addresses of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rumormill::internals::proto::base::address::Addr;

use super::node::{NodeId, State};
use super::world::World;

/// Time after which a host dials the next address of a name.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// The answers that seeds get, and those that peers get. A name without an entry has no address.
#[derive(Clone, Debug, Default)]
pub struct Dns {
    pub of_seeds: BTreeMap<Addr, Addr>,
    pub of_peers: BTreeMap<Addr, Addr>,
    /// Addresses whose machines are gone, as those of deleted pods. A dial there gets no answer.
    pub silent: BTreeSet<Addr>,
}

/// The end of the search for an address.
#[derive(Clone, Copy)]
pub(super) struct Resolved {
    /// The address at which the dial ends.
    pub addr: Addr,
    /// The time that the addresses before it have taken.
    pub delay: Duration,
}

impl World {
    /// Gives a node a further address, as a second interface does. A dial there reaches the node,
    /// which still advertises its first address. It takes the address from any earlier node.
    pub fn add_address(&mut self, id: NodeId, addr: Addr) {
        self.places.insert(addr, id);
    }

    /// The answer of DNS to this node.
    pub(super) fn look_up(&self, caller: NodeId, name: Addr) -> Option<Addr> {
        let answers =
            if self.nodes[caller].is_seed() { &self.dns.of_seeds } else { &self.dns.of_peers };
        answers.get(&name).copied()
    }

    /// Finds the address at which a dial of `to` ends. Returns `None` if there is no address to
    /// dial.
    ///
    /// For a name, a host tries the answer of DNS and then the caller's hints. The first address
    /// that leads to the dialled seed wins.
    pub(super) fn resolve(&self, caller: NodeId, to: Addr) -> Option<Resolved> {
        if !to.is_of_name() {
            return Some(Resolved { addr: to, delay: Duration::ZERO });
        }

        let answer = self.look_up(caller, to);
        let hints = self.nodes[caller].network()?.hints(&to);
        let addresses = answer.into_iter().chain(hints.into_iter().map(Addr::from));

        // A seed that runs is preferred to one that hangs.
        for state in [State::Up, State::Hung] {
            for (tried, addr) in (0..).zip(addresses.clone()) {
                let called = self.places.get(&addr).map(|id| &self.nodes[*id]);
                if called.is_some_and(|node| node.addr == to && node.state == state) {
                    return Some(Resolved { addr, delay: NEXT_ADDRESS_DELAY * tried });
                }
            }
        }

        // No address leads to the seed, so the dial meets whatever is at the answer of DNS.
        answer.map(|addr| Resolved { addr, delay: Duration::ZERO })
    }
}
