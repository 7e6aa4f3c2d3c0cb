//! The network to which a peer without seeds belongs, and the addresses that may extend it.
//!
//! A network is identified by its founding. Networks that were joined have the foundings of both,
//! so a member that was away during the join still has one in common with the others. `strangers`
//! has the rules that use this state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::membership::registry::{Registry, Status};
use crate::proto::message::custody::MAX_UNHEARD;
use crate::proto::message::lineage::{Founding, Introduction};

/// Maximum number of foundings of one network. Each hello has all of them. The oldest half is kept,
/// which most members have, and the latest half, which are those of recent joins.
const MAX_FOUNDINGS: usize = 16;
/// Maximum number of named addresses that are remembered after their first contact. Host names can
/// lead to ever new addresses.
const MAX_MET: usize = 4_096;
/// Maximum number of members, present and former, that are remembered over a restart.
const MAX_REMEMBERED: usize = 1_024;

/// The foundings of this peer's network, and the addresses that its operator has named.
///
/// An address that an operator has named is *invited*: the process there may link whatever its
/// network, which joins the two networks. The invitation ends at the first contact. From then on
/// the address is *met*, and counts as a member's.
#[derive(Debug, Default)]
pub(crate) struct Lineage {
    foundings: BTreeSet<Founding>,
    /// Named addresses before their first contact, each with the incarnation that its record has
    /// until then. The process there may belong to any network.
    invited: BTreeMap<Addr, Incarnation>,
    /// Named addresses that have been members, each with the incarnation at the first contact.
    met: BTreeMap<Addr, Incarnation>,
    /// The addresses that this peer knew before its restart, until it has started.
    remembered: Vec<Addr>,
    /// The contacts that were silent when this network began, and may have older data
    /// (`data_state::unheard`).
    unheard: BTreeSet<Addr>,
    /// Number of the changes of `unheard`.
    unheard_revision: u64,
    /// That number when the neighbours were last sent them.
    sent_revision: u64,
}

impl Lineage {
    pub(crate) fn foundings(&self) -> impl Iterator<Item = Founding> {
        self.foundings.iter().copied()
    }

    pub(crate) fn unheard(&self) -> &BTreeSet<Addr> {
        &self.unheard
    }

    pub(crate) fn set_unheard(&mut self, unheard: BTreeSet<Addr>) {
        self.unheard_revision += u64::from(unheard != self.unheard);
        self.unheard = unheard;
    }

    /// Returns whether the address was unheard.
    pub(crate) fn forget_unheard(&mut self, address: &Addr) -> bool {
        let was_unheard = self.unheard.remove(address);
        self.unheard_revision += u64::from(was_unheard);
        was_unheard
    }

    #[cfg(feature = "durable")]
    pub(crate) fn unheard_revision(&self) -> u64 {
        self.unheard_revision
    }

    /// Whether the unheard addresses have changed since the last call.
    pub(crate) fn take_unheard_change(&mut self) -> bool {
        std::mem::replace(&mut self.sent_revision, self.unheard_revision) != self.unheard_revision
    }

    /// Adds a founding. Returns whether it is new and was kept.
    pub(super) fn add(&mut self, founding: Founding) -> bool {
        let is_new = self.foundings.insert(founding);

        // Above the limit the middle one gives way, so that the oldest and the latest ones stay.
        let middle = self.foundings().nth(MAX_FOUNDINGS / 2);
        if let Some(middle) = middle
            && self.foundings.len() > MAX_FOUNDINGS
        {
            self.foundings.remove(&middle);
        }

        is_new && self.foundings.contains(&founding)
    }

    /// The description of this peer's network for a connection to `to`. With `joins`, or if `to` is
    /// invited, it requests to be accepted by any network.
    pub(crate) fn introduction(&self, to: Addr, joins: bool) -> Introduction {
        Introduction::new(to, joins || self.is_invited(&to), self.foundings())
    }

    /// Notes an address of the settings. It is invited unless it has been a member.
    pub(super) fn name(&mut self, peer: Addr) {
        if !self.has_met(&peer) {
            self.invited.entry(peer).or_default();
        }
    }

    /// Invites an address until its record has an incarnation above this one.
    pub(super) fn invite(&mut self, peer: Addr, incarnation: Incarnation) {
        self.met.remove(&peer);
        self.invited.insert(peer, incarnation);
    }

    pub(super) fn forget(&mut self, peer: &Addr) {
        self.invited.remove(peer);
        self.met.remove(peer);
    }

    pub(crate) fn is_invited(&self, peer: &Addr) -> bool {
        self.invited.contains_key(peer)
    }

    /// Whether a member has run at this named address.
    pub(crate) fn has_met(&self, peer: &Addr) -> bool {
        self.met.contains_key(peer)
    }

    /// Ends an invitation, because the process at the address is the member that was known there.
    pub(super) fn end_invitation(&mut self, peer: Addr, incarnation: Incarnation) {
        if self.invited.remove(&peer).is_some() {
            self.met.insert(peer, incarnation);
        }
    }

    /// Takes the addresses that this peer knew before its restart.
    pub(crate) fn take_remembered(&mut self) -> Vec<Addr> {
        std::mem::take(&mut self.remembered)
    }

    /// Ends the invitations of the addresses that are or were members by now.
    pub(super) fn end_invitations(&mut self, members: &Registry) {
        self.invited.retain(|peer, before| match members.get(peer) {
            Some(record) if record.incarnation > *before => {
                self.met.insert(*peer, record.incarnation);
                false
            }
            _ => true,
        });

        while self.met.len() > MAX_MET {
            self.met.pop_first();
        }
    }

    /// Invites the named addresses again whose members are gone. Called at the first founding: this
    /// peer was never in one network with them, for example because they were leaving when it
    /// started.
    pub(super) fn renew_invitations(&mut self, members: &Registry) {
        let gone = self.met.iter().filter(|(peer, _)| members.alive(peer).is_none());
        let gone: Vec<(Addr, Incarnation)> = gone.map(|(peer, met)| (*peer, *met)).collect();
        for (peer, met) in gone {
            let last = members.get(&peer).map_or(met, |record| record.incarnation);
            self.invite(peer, last);
        }
    }

    /// The state that outlasts a restart with data, as lines of text. It has the present members,
    /// and as many of the latest former ones as fit.
    pub(crate) fn to_text(&self, members: &Registry) -> String {
        // The order puts living members last, and within each group the latest records. The end of
        // that list is kept.
        let ranks =
            members.iter().map(|(peer, record)| (record.status == Status::Alive, record.at, *peer));
        let mut ranks: Vec<_> = ranks.collect();
        ranks.sort();
        let known = ranks.into_iter().rev().take(MAX_REMEMBERED).map(|(_, _, peer)| peer);
        let known: BTreeSet<Addr> = known.collect();

        let foundings =
            self.foundings().map(|founding| format!("founded {} {}\n", founding.by, founding.at));
        let met = self.met.iter().map(|(peer, incarnation)| format!("met {peer} {incarnation}\n"));
        let knew = known.iter().map(|peer| format!("knew {peer}\n"));

        // A host name is stored as the IP address that stands for it.
        let unheard = self.unheard.iter().map(|peer| SocketAddr::new(peer.ip(), peer.port()));
        let unheard = unheard.map(|address| format!("unheard {address}\n"));
        foundings.chain(met).chain(knew).chain(unheard).collect()
    }

    /// Reads the result of [`to_text`](Self::to_text). The error names the first damaged line.
    pub(crate) fn from_text(text: &str) -> Result<Self, String> {
        let mut lineage = Self::default();
        let lines = (1..).zip(text.split_inclusive('\n'));
        for (number, line) in lines.filter(|(_, line)| !line.trim().is_empty()) {
            lineage.read_line(line).ok_or_else(|| format!("line {number} is not understood"))?;
            // A part of a number or of a port looks valid, and would spread to the other members.
            if !line.ends_with('\n') {
                return Err(format!("line {number} has no end"));
            }
        }

        // A peer that has stopped before its first founding was in no network with its contacts.
        if lineage.foundings.is_empty() {
            lineage.met.clear();
        }
        Ok(lineage)
    }

    /// Reads one line of the file in which a peer without seeds remembers its network: a kind, an
    /// address, and for some kinds a number. Returns None if the line is damaged.
    fn read_line(&mut self, line: &str) -> Option<()> {
        let mut words = line.split_whitespace();
        let kind = words.next()?;
        let peer = words.next()?.parse().ok()?;

        match kind {
            // The peer that has started the network, and when.
            "founded" => {
                let at = words.next()?.parse().ok()?;
                self.add(Founding { at, by: peer });
            }
            // An address that an operator has named, and its incarnation at the first contact.
            "met" => {
                let incarnation = words.next()?.parse().ok()?;
                self.met.insert(peer, incarnation);
            }
            // A present or former member.
            "knew" => self.remembered.push(peer),
            "unheard" if self.unheard.len() < MAX_UNHEARD => _ = self.unheard.insert(peer),
            // A later release may know more about an address. So an unknown kind is skipped if it
            // looks like a word.
            _ => return kind.bytes().all(|byte| byte.is_ascii_lowercase()).then_some(()),
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::Record;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn the_oldest_and_the_latest_foundings_are_kept_in_any_order_of_arrival() {
        for step in [1, 7, 39] {
            let mut lineage = Lineage::default();
            for number in 0..40 {
                lineage.add(Founding { at: number * step % 40, by: addr(1) });
            }
            assert!(lineage.foundings().map(|it| it.at).eq((0..8).chain(32..40)));
            assert!(!lineage.add(Founding { at: 20, by: addr(1) }), "it is not forwarded");
        }
    }

    #[test]
    fn a_contact_that_was_gone_before_the_first_founding_is_invited_until_its_next_run() {
        let (mut lineage, mut members) = (Lineage::default(), Registry::new());
        for (port, status) in [(1, Status::Left), (2, Status::Alive)] {
            lineage.name(addr(port));
            members.merge(addr(port), Record::plain(7, status, 1, []));
        }
        lineage.end_invitations(&members);
        lineage.renew_invitations(&members);
        lineage.end_invitations(&members);
        assert!(lineage.is_invited(&addr(1)) && !lineage.is_invited(&addr(2)));
        assert!(Lineage::from_text(&lineage.to_text(&members)).unwrap().met.is_empty());
        members.merge(addr(1), Record::plain(8, Status::Alive, 2, []));
        lineage.end_invitations(&members);
        assert!(!lineage.is_invited(&addr(1)));
    }

    #[test]
    fn an_invitation_ends_at_the_first_contact_and_a_restart_does_not_renew_it() {
        let (mut lineage, mut members) = (Lineage::default(), Registry::new());
        lineage.add(Founding { at: 5, by: addr(9) });
        for (port, incarnation) in [(1, 7), (2, 0)] {
            lineage.name(addr(port));
            members.merge(addr(port), Record::plain(incarnation, Status::Dead, 1, []));
        }
        lineage.end_invitations(&members);
        let text = lineage.to_text(&members);
        let mut restarted = Lineage::from_text(&format!("later 127.0.0.1:3 x\n{text}")).unwrap();
        assert_eq!(
            restarted.to_text(&Registry::new()),
            "founded 127.0.0.1:9 5\nmet 127.0.0.1:1 7\n"
        );
        assert_eq!(restarted.take_remembered(), [addr(1), addr(2)]);
        let damaged = Lineage::from_text(&format!("{text}founded 127.0.0.1:9")).unwrap_err();
        assert_eq!(damaged, "line 5 is not understood");
        assert_eq!(Lineage::from_text("founded 127.0.0.1:9 17").unwrap_err(), "line 1 has no end");
        [1, 2].into_iter().for_each(|port| restarted.name(addr(port)));
        assert!(
            !restarted.introduction(addr(1), false).joins
                && restarted.introduction(addr(2), false).joins
        );
        restarted.invite(addr(1), 8);
        restarted.end_invitations(&members);
        assert!(restarted.introduction(addr(1), false).joins);
    }
}
