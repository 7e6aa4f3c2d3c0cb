//! This peer's list of members. Every part reads it, and only `membership` changes it.

use std::collections::VecDeque;
use std::ops::Deref;

use super::seed_reports::PreviousIdentity;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::time::Time;
use crate::proto::gossip::MAX_AGE;
use crate::proto::gossip::authenticity::KnownMembers;
use crate::proto::membership::registry::{Record, Registry};

/// Maximum number of previous identities kept. Each stands for a member that lost its disk in the
/// last hour, so a normal network stays below this.
const MAX_PREVIOUS_IDENTITIES: usize = 1_024;

/// The records of all members, and the identities that they had before.
#[derive(Debug, Default)]
pub(crate) struct MemberList {
    records: Registry,
    previous: PreviousIdentities,
    revision: u64,
}

impl MemberList {
    pub(super) fn edit(&mut self) -> &mut Registry {
        self.revision += 1;
        &mut self.records
    }

    /// A number that rises whenever the records may have changed.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Adds the identity that a member had up to an incarnation.
    pub(super) fn add_previous_identity(&mut self, now: Time, previous: PreviousIdentity) {
        self.previous.add(now, previous);
    }

    /// The data about members that gossip needs. Without seeds there is no record of earlier
    /// incarnations, so `any_incarnation` is accepted.
    pub(crate) fn lookup(&self, any_incarnation: bool) -> MemberLookup<'_> {
        MemberLookup { members: &self.records, previous: &self.previous, any_incarnation }
    }
}

impl Deref for MemberList {
    type Target = Registry;

    fn deref(&self) -> &Registry {
        &self.records
    }
}

#[cfg(test)]
impl std::ops::DerefMut for MemberList {
    fn deref_mut(&mut self) -> &mut Registry {
        self.edit()
    }
}

/// Earlier identities of members. A peer that loses its disk comes back at its address with a new
/// identity, while messages with the old signature are still on their way.
#[derive(Debug, Default)]
struct PreviousIdentities {
    /// The oldest comes first.
    kept: VecDeque<KeptIdentity>,
}

#[derive(Debug)]
struct KeptIdentity {
    since: Time,
    previous: PreviousIdentity,
}

impl PreviousIdentities {
    /// Adds the identity that a member had up to an incarnation. It is kept for as long as a
    /// message can be on its way.
    pub(crate) fn add(&mut self, now: Time, previous: PreviousIdentity) {
        self.kept.push_back(KeptIdentity { since: now, previous });

        while self.kept.len() > MAX_PREVIOUS_IDENTITIES
            || self.kept.front().is_some_and(|oldest| now.since(oldest.since) > MAX_AGE)
        {
            self.kept.pop_front();
        }
    }

    /// Returns the identities that a member may have had in that incarnation, latest first.
    pub(crate) fn of(
        &self,
        peer: &Addr,
        incarnation: Incarnation,
    ) -> impl Iterator<Item = Identity> {
        let latest_first = self.kept.iter().rev().map(|kept| &kept.previous);
        latest_first
            .filter(move |previous| previous.peer == *peer && incarnation <= previous.last)
            .map(|previous| previous.identity)
    }
}

/// The incarnations and identities of members, for the checks of gossip.
pub(crate) struct MemberLookup<'a> {
    members: &'a Registry,
    previous: &'a PreviousIdentities,
    any_incarnation: bool,
}

impl MemberLookup<'_> {
    fn record(&self, peer: &Addr) -> Option<&Record> {
        self.members.get(peer)
    }
}

impl KnownMembers for MemberLookup<'_> {
    fn is_member(&self, peer: &Addr, incarnation: Incarnation) -> bool {
        self.record(peer)
            .is_some_and(|record| self.any_incarnation || incarnation <= record.incarnation)
    }

    fn identities(&self, peer: &Addr, incarnation: Incarnation) -> Vec<Identity> {
        // Include the recorded identity for any incarnation, since the member may have restarted
        // after its record was made.
        self.owner(peer).into_iter().chain(self.previous.of(peer, incarnation)).collect()
    }

    fn owner(&self, peer: &Addr) -> Option<Identity> {
        self.record(peer)?.identity
    }

    fn may_be_new_incarnation(&self, peer: &Addr, incarnation: Incarnation) -> bool {
        self.record(peer).is_none_or(|record| incarnation > record.incarnation)
    }

    fn is_former_incarnation(&self, peer: &Addr, incarnation: Incarnation) -> bool {
        self.record(peer).is_some_and(|record| incarnation < record.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_previous_identity_is_known_for_earlier_incarnations_and_for_an_hour() {
        let addr = |port| Addr::from(([127, 0, 0, 1], port));
        let start = Time::from_millis(1);
        let id = |byte| Identity([byte; 32]);
        let had =
            |port, last, byte| PreviousIdentity { peer: addr(port), last, identity: id(byte) };
        let mut previous = PreviousIdentities::default();
        previous.add(start, had(1, 5, 1));
        previous.add(start, had(1, 9, 2));
        previous.add(start, had(2, 7, 3));
        let of = |all: &PreviousIdentities, port, incarnation| {
            all.of(&addr(port), incarnation).collect::<Vec<_>>()
        };
        assert_eq!(of(&previous, 1, 5), [id(2), id(1)]);
        assert_eq!(of(&previous, 1, 6), [id(2)]);
        assert!(of(&previous, 1, 10).is_empty() && of(&previous, 3, 1).is_empty());
        previous.add(start + MAX_AGE * 2, had(3, 1, 4));
        assert!(of(&previous, 1, 5).is_empty());
        for incarnation in 0..2_000 {
            previous.add(start + MAX_AGE * 2, had(4, incarnation, 5));
        }
        assert_eq!(previous.kept.len(), MAX_PREVIOUS_IDENTITIES);
    }
}
