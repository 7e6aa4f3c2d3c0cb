//! A seed's registry and the data derived from it: member counts per source, the cached member list
//! for peers, and recently dropped incarnations.
//!
//! Every change of a record goes through [`SeedRegistry`], which updates this data as well.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::ops::Deref;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::bound::Bound;
use crate::proto::base::frames::{frames, with_more};
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::planted::Flaw;
use crate::proto::base::time::Time;
use crate::proto::membership::change::{Change, ChangeKind};
use crate::proto::membership::registry::{Merge, RETENTION, Record, Registry, Status};
use crate::proto::message::Records;

/// Maximum number of members in one frame of a list.
pub(super) const MEMBERS_A_FRAME: usize = 4_096;

/// Maximum number of old addresses retired when a member joins at a new one. A member rarely moves
/// twice before a quorum notices. If many processes share one identity, the limit keeps each join
/// from triggering probes of all the others.
const MAX_FORMER_ADDRESSES: usize = 4;

/// Largest registry, in records, for which every change invalidates the cached member list. A
/// larger list stays cached until the seed next sends its batched changes to all peers. A burst of
/// joins thus builds the list only once. Peers that got the stale list find the missing members in
/// that batch.
const FRESH_LIST: usize = 256;

/// Maximum number of recently dropped incarnations remembered. It equals the default member limit.
const MAX_DROPPED: usize = 1 << 17;

/// The owner of an address: an IPv4 address, or the first 64 bits of an IPv6 address. An IPv6
/// customer usually has all addresses with the same first 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct SourceKey {
    is_ipv6: bool,
    bits: u64,
}

fn source(peer: &Addr) -> SourceKey {
    match peer.ip().to_canonical() {
        IpAddr::V4(ip) => SourceKey { is_ipv6: false, bits: ip.to_bits().into() },
        IpAddr::V6(ip) => SourceKey { is_ipv6: true, bits: (ip.to_bits() >> 64) as u64 },
    }
}

/// The last incarnation of a peer whose record was dropped, and the time of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct DroppedLife {
    incarnation: Incarnation,
    at: Time,
}

/// The last incarnation of each peer whose record was dropped within [`RETENTION`]. The votes on
/// the member's old alive record are still valid. Without this table, replaying that record would
/// bring the member back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct DroppedLives {
    last: BTreeMap<Addr, DroppedLife>,
    /// Expiry queue for `last`: when each peer's record was dropped, oldest first. A peer occurs
    /// once per dropped record.
    order: VecDeque<(Time, Addr)>,
}

impl DroppedLives {
    /// Remembers a dropped record. Entries that are too old or too many are forgotten first.
    fn add(&mut self, now: Time, peer: Addr, incarnation: Incarnation) {
        while let Some((at, oldest)) = self.order.front().copied()
            && (self.order.len() >= MAX_DROPPED || now.since(at) >= RETENTION)
        {
            self.order.pop_front();
            // A later record of that peer may have been dropped since.
            if self.last.get(&oldest).is_some_and(|life| life.at == at) {
                self.last.remove(&oldest);
            }
        }

        let earlier = self.last.get(&peer).map_or(0, |life| life.incarnation);
        self.last.insert(peer, DroppedLife { incarnation: earlier.max(incarnation), at: now });
        self.order.push_back((now, peer));
    }
}

/// Result of adding a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Added {
    pub merge: Merge,
    /// Whether the record was dropped at this seed before, and came again from a seed that still
    /// had it. Such a record is not logged as a transition.
    pub is_stale: bool,
}

/// The registry, and the data that depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct SeedRegistry {
    registry: Registry,
    /// Number of members per source (IPv4 address or IPv6 /64 prefix).
    sources: BTreeMap<SourceKey, usize>,
    /// Cache of the member list for peers, in frames. Empty when invalidated.
    list: IgnoredInEq<Vec<(Records, bool)>>,
    dropped: DroppedLives,
    /// The members that still ran after another process had joined with their identity.
    twins: BTreeMap<Addr, Incarnation>,
}

impl Deref for SeedRegistry {
    type Target = Registry;

    fn deref(&self) -> &Registry {
        &self.registry
    }
}

impl SeedRegistry {
    /// Lets a test write records without a vote.
    #[cfg(test)]
    pub(crate) fn registry_mut(&mut self) -> &mut Registry {
        &mut self.registry
    }

    /// Adds the records that were on disk.
    pub(crate) fn recover(&mut self, records: impl IntoIterator<Item = (Addr, Record)>) {
        for (peer, record) in records {
            let was_member = self.registry.alive(&peer).is_some();
            self.registry.merge(peer, record);
            self.changed(&peer, was_member);
        }
    }

    /// Updates the count of the peer's source and the cached member list after a change of its
    /// record.
    fn changed(&mut self, peer: &Addr, was_member: bool) {
        let is_member = self.registry.alive(peer).is_some();
        if is_member && !was_member {
            *self.sources.entry(source(peer)).or_default() += 1;
        } else if was_member
            && !is_member
            && let Some(members) = self.sources.get_mut(&source(peer))
        {
            *members -= 1;
            if *members == 0 {
                self.sources.remove(&source(peer));
            }
        }

        if self.registry.len() <= FRESH_LIST {
            self.list.clear();
        }
    }

    /// Merges a record that is on disk into the registry, and returns what has changed.
    /// `is_in_update` is true if the record of `peer` is already queued for sending to all peers.
    pub(crate) fn add(
        &mut self,
        now: Time,
        peer: Addr,
        record: Record,
        is_in_update: bool,
        flaw: Flaw,
    ) -> Added {
        let was_member = self.registry.alive(&peer).is_some();
        // This seed has deleted such an expired record before, and another seed has sent it again.
        let is_stale = record.is_expired(now) && self.registry.get(&peer).is_none();

        let merge = if flaw == Flaw::UnversionedRegistry {
            // A defect that only tests plant: the last record wins, whatever its incarnation.
            let known = self.registry.get(&peer);
            let is_same = known.is_some_and(|known| known.same_transition(&record));
            self.registry.replace(peer, record);
            if is_same { Merge::Detail } else { Merge::Transition }
        } else {
            self.registry.merge(peer, record)
        };
        if merge != Merge::Nothing {
            self.changed(&peer, was_member);
        }

        // The cached member list is normally cleared when changes are sent to the peers. A stale
        // record is not sent, nor is a change of only the voters or the time. So clear the cache
        // here, unless an update for this peer is queued anyway.
        let is_kept_from_peers = merge == Merge::Detail || is_stale;
        if is_kept_from_peers && !is_in_update {
            self.list.clear();
        }

        Added { merge, is_stale }
    }

    /// Drops the record of an incarnation that is no longer alive. Returns whether there was one.
    pub(crate) fn drop_record(&mut self, now: Time, peer: Addr, incarnation: Incarnation) -> bool {
        let is_there = self.registry.get(&peer).is_some_and(|record| {
            record.incarnation == incarnation && record.status != Status::Alive
        });
        if is_there {
            self.dropped.add(now, peer, incarnation);
            self.registry.remove(&peer);
            self.changed(&peer, false);
        }
        is_there
    }

    /// The last incarnation of a peer whose record was dropped; 0 if there was none.
    pub(crate) fn last_dropped(&self, now: Time, peer: &Addr) -> Incarnation {
        let life = self.dropped.last.get(peer).filter(|life| now.since(life.at) < RETENTION);
        life.map_or(0, |life| life.incarnation)
    }

    /// Whether the record of this incarnation or of a later one was dropped.
    pub(crate) fn has_dropped(&self, now: Time, peer: &Addr, incarnation: Incarnation) -> bool {
        incarnation <= self.last_dropped(now, peer)
    }

    /// The last incarnation of a peer that has or had a record; 0 if there was none.
    pub(crate) fn last_incarnation(&self, now: Time, peer: &Addr) -> Incarnation {
        let known = self.registry.get(peer).map_or(0, |record| record.incarnation);
        known.max(self.last_dropped(now, peer))
    }

    /// Number of members that share the IPv4 address or IPv6 /64 prefix of `peer`.
    pub(crate) fn members_of_source(&self, peer: &Addr) -> usize {
        self.sources.get(&source(peer)).copied().unwrap_or(0)
    }

    /// The record that a change leads to, if that change is already committed.
    pub(crate) fn committed(&self, change: &Change) -> Option<&Record> {
        self.registry.get(&change.peer).filter(|record| {
            record.incarnation == change.incarnation
                && record.status == change.kind.status()
                && record.identity == change.identity
        })
    }

    /// Notes that the member at `peer` runs. If a later member has its identity, that one is a
    /// copy, and no move. Returns its address the first time.
    pub(crate) fn note_running(&mut self, peer: &Addr) -> Option<Addr> {
        let twin = self.moved_to(peer)?;
        let incarnation = self.registry.alive(peer)?.incarnation;

        self.twins.retain(|member, _| self.registry.alive(member).is_some());
        self.twins.insert(*peer, incarnation);
        Some(twin)
    }

    /// The address to which the member at `peer` has moved: a later member has its identity, and
    /// this seed has had no sign of life from `peer` since.
    pub(crate) fn moved_to(&self, peer: &Addr) -> Option<Addr> {
        let successor = self.registry.successor_of(peer)?;
        let incarnation = self.registry.alive(peer)?.incarnation;
        (self.twins.get(peer) != Some(&incarnation)).then_some(successor)
    }

    /// Turns the death of a member into a leave if the member has come back at another address in a
    /// later incarnation.
    pub(crate) fn death_or_move(&self, change: Change) -> Change {
        let member = self.registry.alive(&change.peer);
        let is_members_death = change.kind == ChangeKind::Dead
            && member.is_some_and(|record| record.incarnation == change.incarnation);

        match self.moved_to(&change.peer) {
            // A leave with a reporter is a move, and that reporter is the new address.
            Some(home) if is_members_death => {
                Change { kind: ChangeKind::Leave, reporters: vec![home], ..change }
            }
            _ => change,
        }
    }

    /// The changes that end a member's earlier incarnations at other addresses, now that it has
    /// joined at `home`.
    pub(crate) fn leaves_of_former_addresses(&self, now: Time, home: &Addr) -> Vec<Change> {
        let Some(record) = self.registry.alive(home) else { return Vec::new() };
        let Some(identity) = record.identity else { return Vec::new() };

        let lives = self.registry.lives_of(identity);
        let former = lives.filter(|(_, incarnation)| *incarnation < record.incarnation);
        let leave = |(peer, incarnation)| Change {
            kind: ChangeKind::Leave,
            peer,
            incarnation,
            at: now.millis(),
            reporters: vec![*home],
            identity: Some(identity),
        };
        former.take(MAX_FORMER_ADDRESSES).map(leave).collect()
    }

    /// All records without the signatures, which peers do not need.
    pub(crate) fn for_peers(&self) -> impl Iterator<Item = (Addr, Record)> {
        self.registry.iter().map(|(peer, record)| (*peer, record.unsigned()))
    }

    /// The member list in frames, each with a "more follow" flag. Above `FRESH_LIST` records, it
    /// is cached and may lack changes that are still queued for sending to all peers.
    pub(crate) fn list(&mut self) -> Vec<(Records, bool)> {
        if self.list.is_empty() {
            let most = Bound::RecordsOfFrame.applied_to(self.registry.len(), MEMBERS_A_FRAME);
            let frames = frames(self.for_peers(), most, |_| 1);
            *self.list = with_more(frames).collect();
        }
        Vec::clone(&self.list)
    }

    /// Invalidates the cached member list after the queued changes were sent to all peers.
    pub(crate) fn update_sent(&mut self) {
        self.list.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(10);

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn record(incarnation: u64, status: Status) -> Record {
        Record::plain(incarnation, status, 1, vec![0])
    }

    #[test]
    fn a_long_list_has_every_change_that_no_update_brings() {
        let mut registry = SeedRegistry::default();
        let members = 0..FRESH_LIST as u16 + 1;
        registry
            .recover(members.map(|port| (addr(port), Record::plain(1, Status::Alive, 9, vec![0]))));
        let listed = |registry: &mut SeedRegistry, peer: Addr| {
            let list = registry.list();
            let mut records = list.iter().flat_map(|(records, _)| records.iter());
            records.find(|(listed, _)| *listed == peer).map(|(_, record)| record.at)
        };
        let new = addr(9_999);
        assert_eq!((listed(&mut registry, addr(7)), listed(&mut registry, new)), (Some(9), None));
        registry.add(NOW, new, record(1, Status::Alive), false, Flaw::default());
        let earlier = Record::plain(1, Status::Alive, 5, vec![0]);
        registry.add(NOW, addr(7), earlier, true, Flaw::default());
        let unchanged = (listed(&mut registry, addr(7)), listed(&mut registry, new));
        assert_eq!(unchanged, (Some(9), None), "the update brings both");
        registry.add(NOW, addr(7), record(1, Status::Alive), false, Flaw::default());
        assert_eq!(
            (listed(&mut registry, addr(7)), listed(&mut registry, new)),
            (Some(1), Some(1))
        );
    }

    #[test]
    fn a_short_list_has_the_records_of_the_registry() {
        let mut registry = SeedRegistry::default();
        assert_eq!(registry.list().len(), 1, "an empty list is one empty frame");
        let joined = record(1, Status::Alive);
        registry.add(NOW, addr(1), joined.clone(), false, Flaw::None);
        assert_eq!(&*registry.list()[0].0, [(addr(1), joined)]);
        registry.add(NOW, addr(1), record(1, Status::Dead), false, Flaw::None);
        assert!(registry.drop_record(NOW, addr(1), 1) && !registry.drop_record(NOW, addr(1), 1));
        assert!(registry.list()[0].0.is_empty());
    }

    #[test]
    fn members_are_counted_by_source() {
        let addr = |text: &str| text.parse::<Addr>().unwrap();
        let mut registry = SeedRegistry::default();
        let mut set = |peer: &str, incarnation, status| {
            registry.add(NOW, addr(peer), record(incarnation, status), false, Flaw::None);
            ["10.0.0.1:9", "[::ffff:10.0.0.1]:9", "[2001:db8::7]:9", "[2001:db8:0:1::7]:9"]
                .map(|peer| registry.members_of_source(&addr(peer)))
        };
        for peer in ["10.0.0.1:1", "10.0.0.2:1", "[2001:db8::1]:1", "[2001:db8::9:1]:1"] {
            set(peer, 1, Status::Alive);
        }
        assert_eq!(set("10.0.0.1:2", 1, Status::Alive), [2, 2, 2, 0]);
        assert_eq!(set("10.0.0.1:2", 2, Status::Alive), [2, 2, 2, 0], "a later life is no second");
        assert_eq!(set("10.0.0.1:1", 1, Status::Dead), [1, 1, 2, 0]);
        assert_eq!(set("10.0.0.1:2", 2, Status::Left), [0, 0, 2, 0]);
        assert_eq!(registry.sources.len(), 2);
    }

    #[test]
    fn the_latest_dropped_incarnations_are_remembered_as_long_as_records() {
        let mut registry = SeedRegistry::default();
        let peer = |number: u32| Addr::from((number.to_be_bytes(), 6000));
        for number in 0..=MAX_DROPPED as u32 {
            registry.dropped.add(NOW, peer(number), 5);
        }
        let last = [0, 1].map(|number| registry.last_dropped(NOW, &peer(number)));
        assert_eq!(last, [0, 5]);
        assert_eq!(registry.last_dropped(NOW + RETENTION, &peer(1)), 0);
        registry.dropped.add(NOW + RETENTION, peer(0), 6);
        assert_eq!((registry.dropped.last.len(), registry.dropped.order.len()), (1, 1));
    }
}
