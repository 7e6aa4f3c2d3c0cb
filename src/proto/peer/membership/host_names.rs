//! Peers that the settings name by host, and the addresses at which they were found.
//!
//! Peers are identified by IP address, and exchange only those. So a host name is not a member, but
//! the peer that answers there may become one. A name is probed again while there is no member
//! at its address, because the host's IP may have changed.
//!
//! A name may also stand for many peers, as a headless Service does. So each of its addresses that
//! is no member is treated like a name of its own.
//!
//! So is an [alias](HostNames).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::seq::SliceRandom;

use crate::proto::base::address::Addr;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::membership::registry::Registry;
use crate::proto::peer::context::Context;

/// Initial and maximum backoff for retrying host names at which no member was found.
const FIND_AGAIN: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(5) };
/// Maximum number of addresses of one name that are probed at a time. Any member leads to all
/// others.
const MAX_ADDRESSES: usize = 16;

/// The host names in the settings, and the aliases.
///
/// An *alias* is a contact at which a peer answers that advertises another address. For example, a
/// peer that listens on all interfaces and advertises 10.0.0.7 also answers at 127.0.0.1.
#[derive(Debug, Default)]
pub(super) struct HostNames {
    /// The names and addresses to probe, each with the address of the peer that has last answered.
    found: BTreeMap<Addr, Option<Addr>>,
    /// The aliases in `found`. Unlike the addresses of a name, they do not depend on DNS.
    aliases: BTreeSet<Addr>,
    /// The addresses of each name that are in `found` themselves.
    resolved: BTreeMap<Addr, Vec<Addr>>,
    /// The peers that an operator has removed here. They may still have an entry in DNS.
    removed: BTreeSet<Addr>,
    /// Host names without a conclusive probe yet. A replica there may have data that this one
    /// lacks.
    untried: BTreeSet<Addr>,
    /// Deadline after which this replica stops waiting for an answer from the hosts in `untried`.
    wait_until: Time,
    /// Number of consecutive lookup rounds in which some host name led to no member.
    failures: u32,
}

impl HostNames {
    /// Starts with the given names. Until `wait_until` this replica waits for names that cannot be
    /// resolved.
    pub(crate) fn begin(&mut self, wait_until: Time, names: impl IntoIterator<Item = Addr>) {
        self.found = names.into_iter().map(|name| (name, None)).collect();
        self.untried = self.found.keys().copied().collect();
        self.wait_until = wait_until;
    }

    /// Takes the present addresses of a host name in the settings from DNS. The name may stand for
    /// many peers, so its addresses at which a further member may run will be probed. Returns
    /// whether one is new.
    pub(crate) fn resolved(
        &mut self,
        cx: &mut Context,
        name: Addr,
        mut addresses: Vec<Addr>,
    ) -> bool {
        // A name without a member is probed itself. That reaches its only address already.
        let is_probed_by_name = self.missing(&cx.members).contains(&name) && addresses.len() == 1;
        if is_probed_by_name {
            addresses.clear();
        }

        // Members need no probe, and some addresses cannot be a peer's, such as 0.0.0.0. A peer
        // that an operator has `removed` from the network here may still be in DNS, but no longer
        // counts as named by the settings.
        addresses.retain(|address| {
            let is_known = *address == cx.me() || cx.members.alive(address).is_some();
            address.is_for_peers() && !is_known && !self.removed.contains(address)
        });

        // A few addresses are enough, because any member leads to all others.
        if addresses.len() > MAX_ADDRESSES {
            addresses.shuffle(&mut cx.rng);
            addresses.truncate(MAX_ADDRESSES);
        }

        let new: Vec<Addr> =
            addresses.iter().copied().filter(|address| !self.found.contains_key(address)).collect();
        // `found` has all that is probed. None means that no peer has answered there yet.
        self.found.extend(new.iter().map(|address| (*address, None)));
        self.untried.extend(&new);
        self.resolved.insert(name, addresses);

        // Forget the addresses that no name has any more. The names and the aliases stay.
        let stays = |entry: &Addr| {
            let is_in_dns = self.resolved.values().any(|addresses| addresses.contains(entry));
            entry.is_of_name() || self.aliases.contains(entry) || is_in_dns
        };
        self.found.retain(|entry, _| stays(entry));
        self.untried.retain(stays);

        !new.is_empty()
    }

    /// Adds an alias, or forgets where it has led. It is probed until it leads to a member.
    pub(crate) fn add_alias(&mut self, alias: Addr) {
        self.aliases.insert(alias);
        self.found.insert(alias, None);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    /// Whether this is one of the host names, an address of one, or an alias.
    pub(crate) fn is_name(&self, address: &Addr) -> bool {
        self.found.contains_key(address)
    }

    /// Each name that has led to another address than itself, and that address.
    pub(crate) fn leads(&self) -> impl Iterator<Item = (Addr, Addr)> {
        let leads = self.found.iter().filter_map(|(name, found)| Some((*name, (*found)?)));
        leads.filter(|(name, peer)| name != peer)
    }

    /// The other address to which a name has led.
    pub(crate) fn lead_of(&self, name: &Addr) -> Option<Addr> {
        self.leads().find(|(other, _)| other == name).map(|(_, peer)| peer)
    }

    /// Ends the invitation of each alias whose member has been seen to run. No record does that,
    /// because an alias has none.
    pub(crate) fn end_invitations(&self, cx: &mut Context) {
        for (alias, peer) in self.leads() {
            if cx.has_seen(&peer) {
                cx.lineage.end_invitation(alias, 0);
            }
        }
    }

    /// For each host name the address last found, or else the name itself.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = Addr> {
        self.found.iter().map(|(name, found)| found.unwrap_or(*name))
    }

    /// Whether this is one of the host names, or the address that one has led to.
    pub(crate) fn contains(&self, address: &Addr) -> bool {
        self.is_name(address) || self.addresses().any(|found| found == *address)
    }

    /// The host names that have not led to a current member.
    pub(crate) fn missing(&self, members: &Registry) -> Vec<Addr> {
        let is_there = |found: &Option<Addr>| found.is_some_and(|at| members.alive(&at).is_some());
        self.found.iter().filter(|(_, found)| !is_there(found)).map(|(name, _)| *name).collect()
    }

    /// The host names that led to a member that is gone now.
    pub(crate) fn lost(&self, members: &Registry) -> impl Iterator<Item = Addr> {
        let is_gone = |found: &Option<Addr>| found.is_some_and(|at| members.alive(&at).is_none());
        self.found.iter().filter(move |(_, found)| is_gone(found)).map(|(name, _)| *name)
    }

    /// Delay before the next lookup: `usual` if no name is `missing`, else exponential backoff.
    pub(crate) fn pause(&mut self, missing: usize, usual: Duration) -> Duration {
        if missing == 0 {
            self.failures = 0;
            return usual;
        }

        self.failures = self.failures.saturating_add(1);
        FIND_AGAIN.after(self.failures - 1)
    }

    /// Records the peer address found for a host name.
    pub(crate) fn found(&mut self, name: Addr, at: Addr) {
        self.found.insert(name, Some(at));
        self.untried.remove(&name);
    }

    /// Stops waiting for an answer from this host.
    pub(crate) fn set_tried(&mut self, name: &Addr) {
        self.untried.remove(name);
    }

    /// Stops waiting for a host name and for its addresses. Returns all of them.
    pub(crate) fn give_up(&mut self, name: Addr) -> Vec<Addr> {
        let mut all = self.resolved.get(&name).cloned().unwrap_or_default();
        all.push(name);
        self.untried.retain(|entry| !all.contains(entry));
        all
    }

    /// Removes a host name that turned out to lead to this peer itself.
    pub(crate) fn remove(&mut self, name: &Addr) {
        self.found.remove(name);
        self.untried.remove(name);
    }

    /// Removes the host names that led to `peer`, which an operator has removed.
    pub(crate) fn removed(&mut self, peer: &Addr) {
        self.found.retain(|_, found| *found != Some(*peer));
        if !self.resolved.is_empty() {
            self.removed.insert(*peer);
        }
    }

    /// Whether each host name has had a conclusive probe, or the wait for that is over.
    pub(crate) fn are_tried(&self, now: Time) -> bool {
        self.untried.is_empty() || now >= self.wait_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::{Record, Status};

    #[test]
    fn a_name_is_looked_up_while_no_member_is_known_under_it() {
        let name = |name| Addr::named(name, 6000).unwrap();
        let (one, other) = (name("one.test"), name("other.test"));
        let at = Addr::from(([10, 0, 0, 1], 6000));
        let (wait_until, usual) = (Time::from_millis(9_000), Duration::from_secs(7));
        let (mut names, mut members) = (HostNames::default(), Registry::new());
        assert!(names.is_empty() && names.are_tried(Time::default()));
        names.begin(wait_until, [one, other]);
        assert_eq!(names.missing(&members).len(), 2);
        let pauses = (0..8).map(|_| names.pause(2, usual).as_millis()).collect::<Vec<_>>();
        assert_eq!(pauses, [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000]);
        names.found(one, at);
        members.merge(at, Record::plain(1, Status::Alive, 1, Vec::new()));
        assert_eq!(names.missing(&members), [other]);
        assert!(!names.are_tried(Time::default()) && names.are_tried(wait_until));
        names.set_tried(&other);
        assert!(names.are_tried(Time::default()));
        names.remove(&other);
        assert_eq!(names.pause(names.missing(&members).len(), usual), usual);
        members.merge(at, Record::plain(1, Status::Dead, 1, Vec::new()));
        assert_eq!(names.missing(&members), [one], "its host may have another address by now");
        names.removed(&at);
        assert!(names.is_empty());
    }
}
