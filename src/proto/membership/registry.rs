//! The registry: one record for each peer address, with a merge rule that makes all copies
//! converge.
//!
//! Records are ordered by incarnation, then alive < left < dead, and the greater one wins
//! (docs/design/membership.md). So a merge is commutative, associative and idempotent. Seeds that
//! have received the same commits hold the same registry, in whatever order and however often these
//! arrived. A majority is needed to authorise a change, but not to order changes.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use smallvec::SmallVec;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::cow_map::CowMap;
use crate::proto::base::identity::Identity;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::signature::Signature;
use crate::proto::base::time::Time;

/// How far ahead of its clock a peer may raise its incarnation, in milliseconds: ten years. A peer
/// must exceed any incarnation recorded for its address, even one taken from a wrong clock. Without
/// a limit, a reported incarnation near `u64::MAX` would use up all numbers. The address could then
/// never register again.
pub(crate) const MAX_RISE_MILLIS: u64 = 10 * 365 * 86_400_000;

/// How far another peer's incarnation may be ahead of the clock, in milliseconds. It must exceed
/// [`MAX_RISE_MILLIS`]. Otherwise an attacker could push a peer's incarnation right to the limit,
/// and nodes with slightly slower clocks would refuse that peer.
pub(crate) const MAX_AHEAD_MILLIS: u64 = 2 * MAX_RISE_MILLIS;

/// Time for which the record of a member is kept after it has died or left.
pub(crate) const RETENTION: Duration = Duration::from_secs(86_400);

/// The state of a peer in one incarnation. In a merge, `Alive` < `Left` < `Dead`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The peer is a member.
    Alive,
    /// The peer left gracefully or, without seeds, was removed by an operator.
    Left,
    /// The seeds voted the peer dead or, without seeds, peers found it dead.
    Dead,
}

/// The latest record of one peer. Clones share its [`Facts`], because a list is sent to many peers,
/// and in a simulation all of them keep it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(from = "Facts")]
pub struct Record(Arc<Facts>);

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

/// Indexes into a seed list. Every record has them and most networks have few seeds, so up to eight
/// are stored inline.
pub type SeedIndices = SmallVec<u16, 8>;

/// Deserializes indexes one by one. By default, `SmallVec` would preallocate whatever length an
/// untrusted frame claims.
fn read_indices<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SeedIndices, D::Error> {
    struct IndicesVisitor;

    impl<'de> Visitor<'de> for IndicesVisitor {
        type Value = SeedIndices;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("places in a list of seeds")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<SeedIndices, A::Error> {
            let mut indices = SeedIndices::new();
            while let Some(index) = sequence.next_element()? {
                indices.push(index);
            }
            Ok(indices)
        }
    }

    deserializer.deserialize_seq(IndicesVisitor)
}

/// The content of a record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Facts {
    pub incarnation: Incarnation,
    pub status: Status,
    /// When this change was requested, in Unix milliseconds. In an alive record, this is the join
    /// time.
    pub at: u64,
    /// The number of the seed list that was active when the change was voted on.
    pub list: u64,
    /// The seeds that accepted the change, by their index in that list, ascending.
    #[serde(deserialize_with = "read_indices")]
    pub voters: SeedIndices,
    /// Identity of the member, if links are encrypted. While the member is alive, no other identity
    /// can have its address. Messages stay bound to the identity that signed them for as long as
    /// any peer holds them.
    pub identity: Option<Identity>,
    /// One signature per entry in `voters`. Empty over plain links. Records for peers have none
    /// either, because peers rely on the reports of a quorum of seeds.
    pub signatures: Box<[Signature]>,
}

impl From<Facts> for Record {
    fn from(facts: Facts) -> Self {
        Self(Arc::new(facts))
    }
}

impl Deref for Record {
    type Target = Facts;

    fn deref(&self) -> &Facts {
        &self.0
    }
}

impl Record {
    /// How long before `wall`, the present time by the wall clock, the run of this record may have
    /// ended, at most. A silent member is found dead only after the suspect timeout.
    pub(crate) fn ended_before(&self, wall: Time, suspect_timeout: Duration) -> Duration {
        let since = wall.since(Time::from_millis(self.at));
        match self.status {
            Status::Alive => suspect_timeout,
            Status::Left => since,
            Status::Dead => since.saturating_add(suspect_timeout),
        }
    }

    /// Returns a modified copy of the record. Other clones are not affected.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Facts)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// Creates a record without signatures or identity, as used over plain links or without seeds.
    /// Its votes were cast under the first seed list.
    pub fn plain(
        incarnation: Incarnation,
        status: Status,
        at: u64,
        voters: impl AsRef<[u16]>,
    ) -> Self {
        Self::from(Facts {
            incarnation,
            status,
            at,
            list: 1,
            voters: SeedIndices::from(voters.as_ref()),
            identity: None,
            signatures: Box::default(),
        })
    }

    /// Compares two records of one peer. The later incarnation takes precedence, then the later
    /// status. Two seeds may commit the same change with different voters or times. Then the rest
    /// of the record breaks the tie, so that all seeds end up with the same record. The later seed
    /// list comes first, because the earlier one may belong to a history that was given up. After
    /// that, the earlier time takes precedence.
    pub(crate) fn precedence(&self, other: &Self) -> Ordering {
        (self.incarnation, self.status)
            .cmp(&(other.incarnation, other.status))
            .then_with(|| self.list.cmp(&other.list))
            .then_with(|| other.at.cmp(&self.at))
            .then_with(|| self.voters.cmp(&other.voters))
            .then_with(|| self.identity.cmp(&other.identity))
    }

    /// Feeds the address `peer` and this record into `hash`.
    pub(crate) fn hash_into(&self, hash: &mut Sha256, peer: &Addr) {
        self.hash_status(hash, peer);
        hash.update(self.at.to_le_bytes());
        hash.update(self.list.to_le_bytes());
        hash.update((self.voters.len() as u64).to_le_bytes());
        for voter in &self.voters {
            hash.update(voter.to_le_bytes());
        }
    }

    /// The record without the proof that a quorum has voted for it.
    pub fn unsigned(&self) -> Self {
        if self.signatures.is_empty() {
            return self.clone();
        }
        let voters = self.voters.clone();
        Facts { voters, signatures: Box::default(), ..*self.0 }.into()
    }

    /// Whether a process with this authenticated `identity` may own the record. A record created
    /// over plain links has no identity, and matches any process.
    pub fn can_be(&self, identity: Option<Identity>) -> bool {
        self.identity.is_none() || self.identity == identity
    }

    /// Feeds the address `peer` into `hash`, with the incarnation, status and identity of this
    /// record. The voters and the time are left out.
    fn hash_status(&self, hash: &mut Sha256, peer: &Addr) {
        hash_addr(hash, peer);
        hash.update(self.incarnation.to_le_bytes());
        hash.update([self.status as u8]);
        if let Some(identity) = &self.identity {
            hash.update(identity.0);
        }
    }

    /// Whether the member has been gone for long enough to drop its record.
    pub(crate) fn is_expired(&self, now: Time) -> bool {
        self.status != Status::Alive && now.since(Time::from_millis(self.at)) > RETENTION
    }

    /// The hash that this record of `peer` contributes to [`Registry::sum`].
    pub(crate) fn summand(&self, peer: &Addr) -> u64 {
        let (high, low) = match peer.ip() {
            IpAddr::V4(ip) => (4, u64::from(ip.to_bits())),
            IpAddr::V6(ip) => ((ip.to_bits() >> 64) as u64, ip.to_bits() as u64),
        };
        let port_and_status = u64::from(peer.port()) << 8 | self.status as u64;

        let words = [high, low, port_and_status, self.incarnation];
        words.into_iter().fold(1, |hash, word| mix_bits(hash ^ word))
    }

    /// Whether both records have the same incarnation and status, even if voters or times differ.
    pub fn same_transition(&self, other: &Self) -> bool {
        self.incarnation == other.incarnation && self.status == other.status
    }
}

/// Mixes bits with the MurmurHash3 finalizer (`fmix64`; Appleby, 2011).
fn mix_bits(mut number: u64) -> u64 {
    for factor in [0xff51_afd7_ed55_8ccd, 0xc4ce_b9fe_1a85_ec53] {
        number = (number ^ number >> 33).wrapping_mul(factor);
    }
    number ^ number >> 33
}

/// All records of a seed or a peer. A copy is cheap, and shares all unchanged records with its
/// original.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Registry(Arc<Contents>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Contents {
    /// Sum of the record hashes. Different sums prove that two registries differ, without a scan.
    sum: u64,
    /// Number of records with the status `Alive`.
    alive: usize,
    all: CowMap<Addr, Record>,
    /// Index from identity to address. A member that moved has two entries until its old record is
    /// no longer alive.
    by_identity: BTreeSet<(Identity, Addr)>,
    derived: IgnoredInEq<Derived>,
}

/// Cached values computed from the records. Any change invalidates them.
#[derive(Debug, Default)]
struct Derived {
    status_digest: OnceLock<[u8; 32]>,
    /// Members in join order, as indexes into the address-sorted records.
    ranking: OnceLock<Box<[u32]>>,
    /// The cumulative lengths of the records' chunks, by which [`Registry::nth`] finds an index.
    ends: OnceLock<Box<[usize]>>,
}

/// A clone starts with an empty cache, because records are only cloned just before a change.
impl Clone for Derived {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// The result of a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// The incarnation or status has changed, which has to be logged and forwarded.
    Transition,
    /// Incarnation and status are unchanged, but the record has other voters or another time.
    Detail,
    /// The record had nothing new.
    Nothing,
}

impl Registry {
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether both share the same storage or are both empty. Returns false for equal registries
    /// that were built separately.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || (self.is_empty() && other.is_empty())
    }

    /// Adds a record if it takes precedence over the present one of the peer.
    pub fn merge(&mut self, peer: Addr, record: Record) -> Merge {
        let known = self.get(&peer);
        let outcome = match known {
            None => Merge::Transition,
            Some(known) if record.precedence(known) != Ordering::Greater => Merge::Nothing,
            Some(known) if record.same_transition(known) => Merge::Detail,
            Some(_) => Merge::Transition,
        };

        if outcome != Merge::Nothing {
            self.replace(peer, record);
        }
        outcome
    }

    /// Mutable access to the contents. Copies them if they are shared, and clears the cache.
    fn change(&mut self) -> &mut Contents {
        let contents = Arc::make_mut(&mut self.0);
        *contents.derived = Derived::default();
        contents
    }

    /// Stores a record, even if the present one would take precedence. Returns the replaced record.
    pub(crate) fn replace(&mut self, peer: Addr, record: Record) -> Option<Record> {
        let is_alive = record.status == Status::Alive;
        let identity = record.identity;

        let contents = self.change();
        contents.sum = contents.sum.wrapping_add(record.summand(&peer));
        let old = contents.all.insert(peer, record);

        // The old record is subtracted first, because both may have the same entry in
        // `by_identity`.
        contents.uncount(&peer, old.as_ref());
        if is_alive {
            contents.alive += 1;
            if let Some(identity) = identity {
                contents.by_identity.insert((identity, peer));
            }
        }

        old
    }

    /// Drops the record of a peer, and returns it.
    pub(crate) fn remove(&mut self, peer: &Addr) -> Option<Record> {
        // Without a record nothing changes, so the contents are not copied and the cache stays.
        self.get(peer)?;

        let contents = self.change();
        let old = contents.all.remove(peer);
        contents.uncount(peer, old.as_ref());
        old
    }

    /// The record of a peer.
    pub fn get(&self, peer: &Addr) -> Option<&Record> {
        self.0.all.get(peer)
    }

    /// The record of a peer, if it is alive.
    pub fn alive(&self, peer: &Addr) -> Option<&Record> {
        self.get(peer).filter(|record| record.status == Status::Alive)
    }

    /// The members that have this identity: their addresses and incarnations.
    pub(crate) fn lives_of(&self, who: Identity) -> impl Iterator<Item = (Addr, Incarnation)> {
        // The index is sorted by identity and then by address, so the entries of one identity are
        // adjacent.
        let lowest_address = Addr::from(([0, 0, 0, 0], 0));
        self.0
            .by_identity
            .range((who, lowest_address)..)
            .take_while(move |(identity, _)| *identity == who)
            .filter_map(|(_, address)| Some((*address, self.alive(address)?.incarnation)))
    }

    /// The address of a later member with the identity of the one at `peer`. That member has moved,
    /// or its disk was copied.
    pub(crate) fn successor_of(&self, peer: &Addr) -> Option<Addr> {
        let record = self.alive(peer)?;
        let lives = self.lives_of(record.identity?);

        let later_lives = lives.filter(|(_, incarnation)| *incarnation > record.incarnation);
        let (address, _) = later_lives.max_by_key(|(_, incarnation)| *incarnation)?;
        Some(address)
    }

    /// Whether the last owner of this address is still a member, perhaps at another address. If so,
    /// a store replica named after this address may still exist.
    pub(crate) fn lives_on(&self, peer: &Addr) -> bool {
        let Some(record) = self.get(peer) else { return false };
        if record.status == Status::Alive {
            return true;
        }
        record.identity.is_some_and(|identity| self.lives_of(identity).next().is_some())
    }

    /// The records in order of address.
    pub fn iter(&self) -> impl Iterator<Item = (&Addr, &Record)> {
        self.0.all.iter()
    }

    /// The records of members in order of address.
    pub fn members(&self) -> impl Iterator<Item = (&Addr, &Record)> {
        self.iter().filter(|(_, record)| record.status == Status::Alive)
    }

    /// The record at `index` in address order, found without a linear scan.
    pub(crate) fn nth(&self, index: usize) -> Option<(&Addr, &Record)> {
        let Contents { all, derived, .. } = &*self.0;
        all.nth(derived.ends.get_or_init(|| all.ends()), index)
    }

    /// The members in join order. The first call after a change sorts them all, so use this only to
    /// select a member by rank.
    pub(crate) fn ranking(&self) -> Ranking<'_> {
        let indices = self.0.derived.ranking.get_or_init(|| self.indices_in_join_order());
        Ranking { registry: self, indices }
    }

    /// The members as indexes into the address-sorted records, the oldest member first. Members
    /// with the same time of joining stay in order of address.
    fn indices_in_join_order(&self) -> Box<[u32]> {
        let mut members: Vec<(u64, u32)> = Vec::new();
        for (index, (_, record)) in (0..).zip(self.iter()) {
            if record.status == Status::Alive {
                members.push((record.at, index));
            }
        }

        members.sort_unstable();
        members.into_iter().map(|(_, index)| index).collect()
    }

    /// The records, as a map that is cheap to copy and to compare with a copy.
    pub(crate) fn records(&self) -> &CowMap<Addr, Record> {
        &self.0.all
    }

    /// Number of members.
    pub fn size(&self) -> usize {
        self.0.alive
    }

    /// Number of records, including those of members that are gone.
    pub fn len(&self) -> usize {
        self.0.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Sum over all records, modulo 2^64, of a hash of address, incarnation and status. Unlike a
    /// digest, it is updated incrementally. It detects accidental differences, but not forgery.
    pub fn sum(&self) -> u64 {
        self.0.sum
    }

    /// SHA-256 over addresses, incarnations and statuses, in order of address. Peers and seeds
    /// compare it to check that they have the same members. It is computed once after a change.
    pub(crate) fn status_digest(&self) -> [u8; 32] {
        *self.0.derived.status_digest.get_or_init(|| {
            let mut hash = Sha256::new();
            for (addr, record) in self.iter() {
                record.hash_status(&mut hash, addr);
            }
            hash.finalize().into()
        })
    }
}

/// A peer's place in the join order. The older peer has the smaller value, and the address breaks a
/// tie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Seniority {
    /// Time of joining, as in the member's record.
    pub joined: u64,
    pub peer: Addr,
}

/// The members sorted by join time, then by address.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ranking<'a> {
    registry: &'a Registry,
    /// For each rank, the member's index among the address-sorted records.
    indices: &'a [u32],
}

impl Ranking<'_> {
    pub(crate) fn len(&self) -> usize {
        self.indices.len()
    }

    /// Time of joining and address of the member with this rank. Ranks begin with 0.
    pub(crate) fn get(&self, rank: usize) -> Option<Seniority> {
        self.member_at(*self.indices.get(rank)?)
    }

    /// Time of joining and address of the record with this index in address order.
    fn member_at(&self, index: u32) -> Option<Seniority> {
        let (peer, record) = self.registry.nth(usize::try_from(index).ok()?)?;
        Some(Seniority { joined: record.at, peer: *peer })
    }

    /// The index in address order of the member with this rank.
    pub(crate) fn index(&self, rank: usize) -> Option<usize> {
        usize::try_from(*self.indices.get(rank)?).ok()
    }

    /// The rank of a member, given by its time of joining and its address. None if there is no such
    /// member.
    pub(crate) fn rank(&self, member: &Seniority) -> Option<usize> {
        let rank = self
            .indices
            .partition_point(|index| self.member_at(*index).is_some_and(|other| other < *member));

        let is_found = self.get(rank) == Some(*member);
        is_found.then_some(rank)
    }
}

impl Contents {
    /// Subtracts a record that was replaced or removed from the totals.
    fn uncount(&mut self, peer: &Addr, old: Option<&Record>) {
        let Some(old) = old else { return };
        self.sum = self.sum.wrapping_sub(old.summand(peer));

        // Only living members are counted and indexed.
        if old.status != Status::Alive {
            return;
        }
        self.alive -= 1;
        if let Some(identity) = old.identity {
            self.by_identity.remove(&(identity, *peer));
        }
    }
}

/// Adds an address to a hash: family, address, port.
pub(crate) fn hash_addr(hash: &mut Sha256, addr: &Addr) {
    match addr.ip() {
        IpAddr::V4(ip) => {
            hash.update([4]);
            hash.update(ip.octets());
        }
        IpAddr::V6(ip) => {
            hash.update([6]);
            hash.update(ip.octets());
        }
    }
    hash.update(addr.port().to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn record() -> impl Strategy<Value = (Addr, Record)> {
        let status = prop_oneof![Just(Status::Alive), Just(Status::Left), Just(Status::Dead)];
        let voters = proptest::sample::subsequence(vec![0u16, 1, 2], 2..=3);
        (0u16..3, 1u64..4, status, 0u64..3, voters).prop_map(
            |(port, incarnation, status, at, voters)| {
                let addr = ([127, 0, 0, 1], 6000 + port).into();
                (addr, Record::plain(incarnation, status, at, voters))
            },
        )
    }

    fn merged(records: &[(Addr, Record)]) -> Registry {
        let mut registry = Registry::new();
        for (addr, record) in records {
            registry.merge(*addr, record.clone());
        }
        registry
    }

    proptest! {
        #[test]
        fn registries_with_the_same_commits_are_equal(
            records in proptest::collection::vec(record(), 0..12),
            order in any::<prop::sample::Index>(),
            doubled in any::<bool>(),
        ) {
            let one = merged(&records);
            let mut other = records.clone();
            if !other.is_empty() {
                let turn = order.index(other.len());
                other.rotate_left(turn);
                other.reverse();
            }
            if doubled {
                other.extend(records.clone());
            }
            let other = merged(&other);
            prop_assert_eq!(&one, &other);
            prop_assert_eq!(one.status_digest(), other.status_digest());
            prop_assert_eq!(one.size(), one.members().count());
        }
    }

    #[test]
    fn a_moved_member_is_found_by_its_identity() {
        let addr = |port| Addr::from(([127, 0, 0, 1], port));
        let (one, other) = (Identity([1; 32]), Identity([2; 32]));
        let record = |identity, incarnation, status| {
            let record = Record::plain(incarnation, status, 0, vec![0, 1]);
            record.with(|facts| facts.identity = Some(identity))
        };
        let mut registry = Registry::new();
        registry.merge(addr(1), record(one, 5, Status::Alive));
        registry.merge(addr(2), record(other, 9, Status::Alive));
        assert_eq!((registry.successor_of(&addr(1)), registry.lives_on(&addr(3))), (None, false));
        registry.merge(addr(3), record(one, 7, Status::Alive));
        assert_eq!(registry.successor_of(&addr(1)), Some(addr(3)));
        assert_eq!(registry.successor_of(&addr(3)), None, "the later life stays");
        assert_eq!(registry.lives_of(one).collect::<Vec<_>>(), [(addr(1), 5), (addr(3), 7)]);
        registry.merge(addr(1), record(one, 5, Status::Left));
        assert!(registry.lives_on(&addr(1)), "at its new address");
        registry.merge(addr(3), record(one, 7, Status::Dead));
        assert!(!registry.lives_on(&addr(1)) && registry.lives_on(&addr(2)));
        registry.remove(&addr(2));
        assert!(registry.0.by_identity.is_empty() && registry.size() == 0);
    }

    #[test]
    fn a_later_incarnation_wins_and_death_is_final_within_one() {
        let addr = ([127, 0, 0, 1], 6000).into();
        let record = |incarnation, status| Record::plain(incarnation, status, 0, vec![0, 1]);
        let mut registry = Registry::new();
        assert_eq!(registry.merge(addr, record(5, Status::Alive)), Merge::Transition);
        assert_eq!(registry.merge(addr, record(5, Status::Dead)), Merge::Transition);
        assert_eq!(registry.merge(addr, record(5, Status::Alive)), Merge::Nothing);
        assert_eq!(registry.merge(addr, record(5, Status::Left)), Merge::Nothing);
        assert_eq!(registry.merge(addr, record(6, Status::Alive)), Merge::Transition);
        assert_eq!(registry.merge(addr, record(5, Status::Dead)), Merge::Nothing);
        assert_eq!(registry.size(), 1);
        let other_voters =
            record(6, Status::Alive).with(|facts| facts.voters = [1, 2].iter().copied().collect());
        assert_eq!(registry.merge(addr, other_voters), Merge::Detail);
        let later_list = record(6, Status::Alive).with(|facts| (facts.list, facts.at) = (2, 9));
        assert_eq!(registry.merge(addr, later_list), Merge::Detail);
    }
}
