//! Clock compaction: [seals](Seals) keep version vectors short by ending incarnations of replicas
//! that no longer write.
//!
//! Each incarnation of a replica that ever wrote adds one entry to every version vector. A seal
//! removes such entries. Its own dot has a name of the form `NAME!`.
//!
//! A write that was not seen never counts as seen. If an incarnation seemed to have ended and
//! writes again, it gets a new entry. A replica that was away receives a seal like any write that
//! it lacks. So a wrong seal costs only space, and a replica can seal without the consent of
//! others. Normally one replica makes all seals. The others wait longer, as a fallback.
//!
//! Two replicas that have seen the same writes have the same version vectors. A replica stores its
//! seals in dependency order.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::checksums::sum_of_dots;
use super::write::Write;
use crate::proto::base::replica_name::{self, Replica, SEAL_SIGN, fnv, format_name};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};

/// Approximate bytes that an ended incarnation takes in a frame.
pub(super) const ENDED_BYTES: usize = 32;

/// Bits of a hash that the name of a seal leaves out. The other 42 take as many bytes as a time.
const DROPPED_HASH_BITS: u32 = 22;

/// The name under which a replica makes the seal that ends `ended` and follows the seals `past`:
/// its address, and a hash in the place of the time. A replica that was put back in time thus gives
/// no other seal the same dot. None if its own name has no address.
pub(super) fn seal_name(replica: &str, ended: &[Dot], past: &VersionVector) -> Option<Replica> {
    let (address, _) = replica_name::parse(replica)?;
    let mut content = past.clone();
    for last in ended {
        content.add(last);
    }

    let hash = fnv(replica.bytes().chain(sum_of_dots(&content).to_le_bytes()));
    Some(format!("{}{SEAL_SIGN}", format_name(address, hash >> DROPPED_HASH_BITS)).into())
}

/// A seal's metadata. The incarnations that it ends are stored in `Seals::ended`.
#[derive(Clone, Debug)]
struct SealRecord {
    dot: Dot,
    past: VersionVector,
    lamport: u64,
    at: Time,
    /// Number of incarnations that it ends.
    ended_lives: usize,
    /// One more than the depth of the deepest seal that it depends on. Sorting by depth puts causes
    /// first, and gives the same order at all replicas. Lamport times would not work, because the
    /// sealing replica can pick any value.
    depth: u32,
    /// Indexes of earlier records that are not in this seal's causal past.
    not_covered: Vec<u32>,
}

/// An incarnation that a seal has ended. Its address is the key in `Seals::ended`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EndedIncarnation {
    incarnation: u64,
    /// Number of its writes that the seal covers.
    count: u64,
    /// Index of that seal.
    seal: u32,
}

/// The first `count` writes of some replica, which the seal with the index `seal` covers.
#[derive(Clone, Copy)]
struct SealedCount {
    count: u64,
    seal: u32,
}

/// The seals that a replica has seen.
///
/// A *seal* is a write without a key that lists the last write of each of some ended incarnations.
/// The listed writes belong to the seal's causal past, so every replica applies them before the
/// seal. A version vector that contains the seal therefore implies these writes, and needs no
/// entries for them. The seal *covers* these writes, and also everything that the seals in its past
/// cover.
#[derive(Clone, Debug, Default)]
pub struct Seals {
    /// The seals in the order of their arrival. The *index* of a seal is its position here.
    records: Vec<SealRecord>,
    /// For each name `NAME!`, the indexes of the seals that were made under it, in order.
    by_sealer: BTreeMap<Replica, Vec<u32>>,
    /// The ended incarnations of each address, in ascending order. This map never shrinks. To save
    /// memory, it holds incarnation numbers instead of full replica names.
    ended: BTreeMap<SocketAddr, Vec<EndedIncarnation>>,
}

/// A view of a version vector that also includes the writes covered by its seals.
pub(super) struct ClockView<'a> {
    seals: &'a Seals,
    clock: &'a VersionVector,
    /// The indexes of the newest seals in `clock`, one for each sealer. They are looked up at their
    /// first use.
    newest_seals: OnceCell<Vec<u32>>,
}

impl ClockView<'_> {
    /// Whether the first `count` writes of a replica were seen.
    pub(crate) fn has(&self, replica: &str, count: u64) -> bool {
        self.clock.get(replica) >= count || self.is_implied(replica, count)
    }

    pub(crate) fn contains(&self, dot: &Dot) -> bool {
        self.has(&dot.replica, dot.count)
    }

    /// Whether this view includes every write in `other`.
    pub(crate) fn covers(&self, other: &VersionVector) -> bool {
        let mut counts = self.clock.zip_counts(other);
        counts.all(|(replica, count, here)| here >= count || self.is_implied(replica, count))
    }

    /// Whether this view includes every write that a client has seen.
    pub(crate) fn includes(&self, seen: &Seen) -> bool {
        self.covers(&seen.clock)
            && self.covers(&seen.floor)
            && seen.extra.iter().all(|single| self.contains(single))
    }

    /// Number of writes of a replica that were seen.
    pub(crate) fn count(&self, replica: &str) -> u64 {
        let implied =
            self.seals.counts_of(replica).filter(|sealed| self.covers_seal(sealed.seal, None));
        implied.map(|sealed| sealed.count).fold(self.clock.get(replica), u64::max)
    }

    /// Whether a seal in the version vector covers the first `count` writes of a replica.
    fn is_implied(&self, replica: &str, count: u64) -> bool {
        !self.seals.records.is_empty() && self.is_sealed(replica, count, None)
    }

    /// Whether this entry is redundant, because a seal in the version vector covers its writes.
    fn is_redundant(&self, replica: &str, count: u64) -> bool {
        // The entry may name a seal. Each seal covers itself, which must not make its own entry
        // redundant.
        let itself =
            self.seals.by_sealer.get(replica).and_then(|seals| seals.get(index_of(count)?));
        self.is_sealed(replica, count, itself.copied())
    }

    /// Whether a seal in the version vector, other than `except`, covers the first `count` writes
    /// of a replica.
    fn is_sealed(&self, replica: &str, count: u64, except: Option<u32>) -> bool {
        let mut counts = self.seals.counts_of(replica);
        counts.any(|sealed| sealed.count >= count && self.covers_seal(sealed.seal, except))
    }

    /// Whether one of the newest seals in the version vector, other than `except`, covers the seal
    /// with this index.
    fn covers_seal(&self, seal: u32, except: Option<u32>) -> bool {
        let newest = self.newest_seals.get_or_init(|| self.seals.newest_in(self.clock));
        newest.iter().any(|newest| Some(*newest) != except && self.seals.covers(*newest, seal))
    }
}

/// The position of a seal among those of its sealer. Counts begin at 1.
fn index_of(count: u64) -> Option<usize> {
    usize::try_from(count.checked_sub(1)?).ok()
}

impl Seals {
    pub(super) fn view<'a>(&'a self, clock: &'a VersionVector) -> ClockView<'a> {
        ClockView { seals: self, clock, newest_seals: OnceCell::new() }
    }

    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Number of ended incarnations.
    pub fn lives(&self) -> usize {
        self.ended.values().map(Vec::len).sum()
    }

    /// The latest ended incarnation at an address.
    pub(super) fn last_ended_at(&self, address: SocketAddr) -> Option<u64> {
        Some(self.ended.get(&address)?.last()?.incarnation)
    }

    /// The highest write count of `replica` that any seal covers.
    pub(super) fn count(&self, replica: &str) -> u64 {
        if self.records.is_empty() {
            return 0;
        }
        self.counts_of(replica).map(|sealed| sealed.count).max().unwrap_or(0)
    }

    /// Yields a count of writes for each seal that was made under the name `replica`, or that ends
    /// that replica.
    fn counts_of(&self, replica: &str) -> impl Iterator<Item = SealedCount> + '_ {
        let made = self.by_sealer.get(replica).into_iter().flatten();
        let made = made.zip(1_u64..).map(|(&seal, count)| SealedCount { count, seal });
        let ending = self
            .endings_of(replica)
            .map(|ended| SealedCount { count: ended.count, seal: ended.seal });
        made.chain(ending)
    }

    /// The entries of `ended` for this replica. Several seals may have ended it.
    fn endings_of(&self, replica: &str) -> impl Iterator<Item = &EndedIncarnation> + '_ {
        let run =
            if replica_name::is_seal_name(replica) { None } else { replica_name::parse(replica) };
        let found = run.and_then(|(addr, incarnation)| Some((self.ended.get(&addr)?, incarnation)));
        found.into_iter().flat_map(|(at_address, incarnation)| {
            let first = at_address.partition_point(|ended| ended.incarnation < incarnation);
            at_address[first..].iter().take_while(move |ended| ended.incarnation == incarnation)
        })
    }

    /// Whether the seal with the index `one` is the seal `other`, or has it in its causal past.
    fn covers(&self, one: u32, other: u32) -> bool {
        // A seal is stored after all seals of its past.
        if other >= one {
            return other == one;
        }
        let record = self.records.get(one as usize);
        record.is_some_and(|record| record.not_covered.binary_search(&other).is_err())
    }

    /// For each `NAME!` entry of `clock`, the index of the newest stored seal that the entry
    /// includes.
    fn newest_in(&self, clock: &VersionVector) -> Vec<u32> {
        let sealers = clock.iter().filter(|(name, _)| replica_name::is_seal_name(name));
        let newest = sealers.filter_map(|(name, count)| {
            let stored = self.by_sealer.get(name)?;
            let included = stored.len().min(usize::try_from(count).unwrap_or(usize::MAX));
            stored.get(included.checked_sub(1)?).copied()
        });
        newest.collect()
    }

    /// Indexes of the seals on which the seal `write` directly depends. None if this replica lacks
    /// one of them. Lamport times need not increase. If they had to, one seal with the maximum time
    /// would block all later seals.
    fn newest_before(&self, write: &Write) -> Option<Vec<u32>> {
        let Write { dot, past, .. } = write;
        let of_sealer = self.by_sealer.get(&dot.replica).map_or(&[][..], Vec::as_slice);
        let is_next_of_sealer = of_sealer.len() as u64 + 1 == dot.count;
        if !is_next_of_sealer || !self.has_all_of(&past.clock) {
            return None;
        }

        // The past of a write leaves out its own replica, so the sealer's previous seal is added.
        let mut causes = self.newest_in(&past.clock);
        causes.extend(of_sealer.last());
        Some(causes)
    }

    /// Whether this replica has all seals that a new one depends on.
    pub(super) fn can_follow(&self, write: &Write) -> bool {
        self.newest_before(write).is_some()
    }

    /// Whether this replica has every seal that `clock` contains.
    pub(super) fn has_all_of(&self, clock: &VersionVector) -> bool {
        let mut sealers = clock.iter().filter(|(name, _)| replica_name::is_seal_name(name));
        sealers.all(|(name, count)| {
            self.by_sealer.get(name).is_some_and(|stored| stored.len() as u64 >= count)
        })
    }

    /// Stores a seal. Returns false if it depends on a seal that this replica lacks.
    pub(super) fn insert(&mut self, write: &Write) -> bool {
        let Write { dot, past, lamport, at, replaces, .. } = write;
        let Ok(index) = u32::try_from(self.records.len()) else { return false };
        let Some(causes) = self.newest_before(write) else { return false };

        // `causes` are the seals on which this one directly depends. `not_covered` are the stored
        // seals that it does not imply, which are few. `depth` lets a sort put causes first.
        let not_covered = self.not_covered_by(&causes, index);
        let depths =
            causes.iter().filter_map(|cause| Some(self.records.get(*cause as usize)?.depth));
        let depth = depths.max().map_or(0, |deepest| deepest.saturating_add(1));
        self.by_sealer.entry(dot.replica.clone()).or_default().push(index);
        self.records.push(SealRecord {
            dot: dot.clone(),
            past: past.clock.clone(),
            lamport: *lamport,
            at: *at,
            ended_lives: replaces.len(),
            depth,
            not_covered,
        });

        // The stopped incarnations are indexed by address, sorted for a binary search.
        for last in replaces {
            if let Some((addr, incarnation)) = replica_name::parse(&last.replica) {
                let at_address = self.ended.entry(addr).or_default();
                let ended = EndedIncarnation { incarnation, count: last.count, seal: index };
                at_address.insert(at_address.partition_point(|other| *other < ended), ended);
            }
        }
        true
    }

    /// The indexes below `end` of the seals that none of the seals `causes` covers, in ascending
    /// order.
    fn not_covered_by(&self, causes: &[u32], end: u32) -> Vec<u32> {
        // The newest cause covers all earlier seals but a few. So only those few and the later
        // seals have to be tested.
        let mut earlier: &[u32] = &[];
        let mut first_later = 0;
        if let Some(&newest) = causes.iter().max()
            && let Some(record) = self.records.get(newest as usize)
        {
            earlier = &record.not_covered;
            first_later = newest + 1;
        }

        let candidates = earlier.iter().copied().chain(first_later..end);
        candidates.filter(|seal| !causes.iter().any(|cause| self.covers(*cause, *seal))).collect()
    }

    /// Indexes of the seals that `clock` has not seen, in dependency order. The order is the same
    /// at all replicas.
    pub(super) fn unseen_by(&self, clock: &VersionVector) -> Vec<u32> {
        let view = self.view(clock);
        let lacking =
            self.records.iter().zip(0_u32..).filter(|(_, seal)| !view.covers_seal(*seal, None));
        let mut lacking: Vec<(&SealRecord, u32)> = lacking.collect();
        lacking.sort_by_key(|&(record, _)| (record.depth, &record.dot));
        lacking.into_iter().map(|(_, seal)| seal).collect()
    }

    /// Approximate bytes of the incarnations that a seal ends.
    pub(super) fn size(&self, seal: u32) -> usize {
        self.records.get(seal as usize).map_or(0, |record| record.ended_lives * ENDED_BYTES)
    }

    /// Rebuilds the original writes of the seals with these indexes, in the given order, for
    /// another replica. A seal lists the last writes of stopped incarnations. To save memory, it is
    /// not kept as a write.
    pub(super) fn writes(&self, seals: &[u32]) -> Vec<Arc<Write>> {
        let mut ends: BTreeMap<u32, Vec<Dot>> = seals.iter().map(|seal| (*seal, vec![])).collect();
        if ends.is_empty() {
            return Vec::new();
        }

        // The ended incarnations are stored by address, so one pass collects them for all requested
        // seals.
        for (addr, at_address) in &self.ended {
            for EndedIncarnation { incarnation, count, seal } in at_address {
                if let Some(replaces) = ends.get_mut(seal) {
                    let replica = replica_name::format_name(*addr, *incarnation).into();
                    replaces.push(Dot { replica, count: *count });
                }
            }
        }

        let writes = seals.iter().filter_map(|seal| {
            let SealRecord { dot, past, lamport, at, .. } = self.records.get(*seal as usize)?;
            let mut replaces = ends.remove(seal)?;
            // Other replicas accept a seal only if its list is in the order of the names.
            replaces.sort();
            Some(Arc::new(Write {
                own: dot.count.saturating_sub(1),
                dot: dot.clone(),
                past: Seen::of(past.clone()),
                lamport: *lamport,
                at: *at,
                key: "".into(),
                replaces,
                value: None,
                more: false,
            }))
        });
        writes.collect()
    }

    /// Removes each entry of `clock` whose writes are covered by a seal in `clock`.
    pub(super) fn compact(&self, clock: &mut VersionVector) {
        if self.records.is_empty() {
            return;
        }

        // The view borrows `clock`, so all entries are judged before the first one is removed.
        let view = self.view(clock);
        let redundant: Vec<bool> =
            view.clock.iter().map(|(replica, count)| view.is_redundant(replica, count)).collect();
        let mut redundant = redundant.into_iter();
        clock.retain(|_, _| !redundant.next().unwrap_or(false));
    }

    /// Removes from a client's metadata the writes that are covered by a seal in that metadata.
    pub(super) fn compact_seen(&self, seen: &mut Seen) {
        if self.records.is_empty() {
            return;
        }

        self.compact(&mut seen.clock);
        self.compact(&mut seen.floor);

        let view = self.view(&seen.clock);
        seen.floor.retain(|replica, count| !view.has(replica, count));
        seen.extra.retain(|single| !view.contains(single));
    }
}

#[cfg(test)]
mod tests;
