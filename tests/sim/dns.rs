//! The addresses of seeds with host names, as DNS gives them, and as a host tries them.

use std::time::Duration;

use rumormill::proto::base::address::Addr;
use rumormill::proto::base::sorted::{SortedMap, SortedSet};

use super::node::{NodeId, State};
use super::world::World;

/// Time after which a host dials the next address of a name.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// The answers that seeds get, and those that peers get. A name without an entry has no address.
#[derive(Clone, Debug, Default)]
pub struct Dns {
    pub of_seeds: SortedMap<Addr, Addr>,
    pub of_peers: SortedMap<Addr, Addr>,
    /// Addresses whose machines are gone, as those of deleted pods. A dial there gets no answer.
    pub silent: SortedSet<Addr>,
}

impl World {
    pub(super) fn look_up(&self, caller: NodeId, name: Addr) -> Option<Addr> {
        let is_seed = self.nodes[caller].is_seed();
        if is_seed { &self.dns.of_seeds } else { &self.dns.of_peers }.get(&name).copied()
    }

    /// The address at which a dial ends, and the time that those before it have taken. The first one
    /// that leads to the dialled seed wins. None if there is no address to dial.
    pub(super) fn resolve(&self, caller: NodeId, to: Addr) -> Option<(Addr, Duration)> {
        if !to.is_of_name() {
            return Some((to, Duration::ZERO));
        }
        let (answer, hints) = (self.look_up(caller, to), self.nodes[caller].network()?.hints(&to));
        let leads_to = |at: &Addr, state| {
            let called = self.places.get(at).map(|id| &self.nodes[*id]);
            called.is_some_and(|node| node.addr == to && node.state == state)
        };
        let all = (0..).zip(answer.into_iter().chain(hints.into_iter().map(Addr::from)));
        let find = |state| all.clone().find(|(_, at)| leads_to(at, state));
        let found = find(State::Up).or_else(|| find(State::Hung));
        let found = found.map(|(tried, at)| (at, NEXT_ADDRESS_DELAY * tried));
        found.or(answer.map(|at| (at, Duration::ZERO)))
    }
}
