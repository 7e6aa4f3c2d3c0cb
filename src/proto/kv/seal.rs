//! Clock compaction: *seals* keep version vectors short by ending incarnations of replicas that no
//! longer write.
//!
//! Each incarnation of a replica that ever wrote adds one entry to every version vector. A seal
//! removes such entries. It is a keyless write that lists the last write of each ended incarnation.
//! Replica `NAME` numbers its seals under `NAME!`. The listed writes belong to the seal's causal
//! past, so every replica applies them before the seal. A version vector that contains the seal
//! therefore implies these writes, and needs no entries for them. The seal *covers* these writes,
//! and also everything that the seals in its past cover.
//!
//! A write that was not seen never counts as seen. If an incarnation seemed to have ended and
//! writes again, it gets a new entry. A replica that was away receives a seal like any write that
//! it lacks. So a wrong seal costs only space, and a replica can seal without the consent of
//! others. Normally one replica makes all seals. The others wait longer, as a fallback.
//!
//! Two replicas that have seen the same writes have the same version vectors. A replica stores its
//! seals in dependency order.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::sync::Arc;

use super::write::Write;
use crate::proto::base::replica_name::{self, Replica, SEAL_SIGN};
use crate::proto::base::sorted::{SortedMap, sort, sort_by_key};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};

/// Approximate bytes that an ended incarnation takes in a frame.
pub(super) const ENDED_BYTES: usize = 32;

/// The name under which a replica makes seals.
pub(super) fn seal_name(replica: &str) -> Replica {
    format!("{replica}{SEAL_SIGN}").into()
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EndedIncarnation {
    incarnation: u64,
    count: u64,
    seal: u32,
}

/// The seals that a replica has seen.
#[derive(Clone, Debug, Default)]
pub struct Seals {
    records: Vec<SealRecord>,
    by_sealer: SortedMap<Replica, Vec<u32>>,
    /// The ended incarnations of each address, in ascending order. This map never shrinks. To save
    /// memory, it holds incarnation numbers instead of full replica names.
    ended: SortedMap<SocketAddr, Vec<EndedIncarnation>>,
}

/// A view of a version vector that also includes the writes covered by its seals.
pub(super) struct ClockView<'a> {
    seals: &'a Seals,
    clock: &'a VersionVector,
    newest_seals: OnceCell<Vec<u32>>,
}

impl ClockView<'_> {
    /// Whether the first `count` writes of a replica were seen.
    pub fn has(&self, replica: &str, count: u64) -> bool {
        self.clock.get(replica) >= count || self.is_implied(replica, count)
    }

    pub fn contains(&self, dot: &Dot) -> bool {
        self.has(&dot.replica, dot.count)
    }

    /// Whether this view includes every write in `other`.
    pub fn covers(&self, other: &VersionVector) -> bool {
        let mut counts = self.clock.zip_counts(other);
        counts.all(|(replica, count, here)| here >= count || self.is_implied(replica, count))
    }

    /// Whether this view includes every write that a client has seen.
    pub fn includes(&self, seen: &Seen) -> bool {
        self.covers(&seen.clock)
            && self.covers(&seen.floor)
            && seen.extra.iter().all(|single| self.contains(single))
    }

    /// Number of writes of a replica that were seen.
    pub fn count(&self, replica: &str) -> u64 {
        let implied =
            self.seals.counts_of(replica).filter(|(_, seal)| self.covers_seal(*seal, None));
        implied.map(|(count, _)| count).fold(self.clock.get(replica), u64::max)
    }

    fn is_implied(&self, replica: &str, count: u64) -> bool {
        !self.seals.records.is_empty()
            && self
                .seals
                .counts_of(replica)
                .any(|(of, seal)| of >= count && self.covers_seal(seal, None))
    }

    /// Whether this entry is redundant, because a seal in the version vector covers its writes.
    fn is_redundant(&self, replica: &str, count: u64) -> bool {
        let itself = self.seals.by_sealer.get(replica).and_then(|of| of.get(index_of(count)?));
        self.seals
            .counts_of(replica)
            .any(|(of, seal)| of >= count && self.covers_seal(seal, itself.copied()))
    }

    fn covers_seal(&self, seal: u32, but: Option<u32>) -> bool {
        let tops = self.newest_seals.get_or_init(|| self.seals.newest_in(self.clock));
        tops.iter().any(|top| Some(*top) != but && self.seals.covers(*top, seal))
    }
}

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
        self.counts_of(replica).map(|(count, _)| count).max().unwrap_or(0)
    }

    /// Yields `(write count, seal index)` for each seal that ends `replica` or was made under that
    /// name.
    fn counts_of(&self, replica: &str) -> impl Iterator<Item = (u64, u32)> + '_ {
        let seals = self.by_sealer.get(replica).into_iter().flatten();
        let itself = seals.zip(1_u64..).map(|(seal, count)| (count, *seal));
        let incarnation =
            if replica_name::is_seal_name(replica) { None } else { replica_name::parse(replica) };
        let ended =
            incarnation.and_then(|(addr, incarnation)| Some((self.ended.get(&addr)?, incarnation)));
        let ended = ended.into_iter().flat_map(|(of, incarnation)| {
            let from = of.partition_point(|ended| ended.incarnation < incarnation);
            of[from..].iter().take_while(move |ended| ended.incarnation == incarnation)
        });
        itself.chain(ended.map(|ended| (ended.count, ended.seal)))
    }

    fn covers(&self, one: u32, other: u32) -> bool {
        let kept = self.records.get(one as usize);
        one == other
            || other < one
                && kept.is_some_and(|kept| kept.not_covered.binary_search(&other).is_err())
    }

    /// For each `NAME!` entry of `clock`, the index of the newest stored seal that the entry
    /// includes.
    fn newest_in(&self, clock: &VersionVector) -> Vec<u32> {
        let sealers = clock.iter().filter(|(name, _)| replica_name::is_seal_name(name));
        let newest = sealers.filter_map(|(name, count)| {
            let of = self.by_sealer.get(name)?;
            let known = of.len().min(usize::try_from(count).unwrap_or(usize::MAX));
            of.get(known.checked_sub(1)?).copied()
        });
        newest.collect()
    }

    /// Indexes of the seals on which the seal `write` directly depends. None if this replica lacks
    /// one of them. Lamport times need not increase. If they had to, one seal with the maximum time
    /// would block all later seals.
    fn newest_before(&self, write: &Write) -> Option<Vec<u32>> {
        let Write { dot, past, .. } = write;
        let of = self.by_sealer.get(&dot.replica).map_or(&[][..], Vec::as_slice);
        if of.len() as u64 + 1 != dot.count || !self.has_all_of(&past.clock) {
            return None;
        }
        let mut tops = self.newest_in(&past.clock);
        tops.extend(of.last());
        Some(tops)
    }

    /// Whether this replica has all seals that a new one depends on.
    pub(super) fn can_follow(&self, write: &Write) -> bool {
        self.newest_before(write).is_some()
    }

    /// Whether this replica has every seal that `clock` contains.
    pub(super) fn has_all_of(&self, clock: &VersionVector) -> bool {
        let mut sealers = clock.iter().filter(|(name, _)| replica_name::is_seal_name(name));
        sealers.all(|(name, count)| {
            self.by_sealer.get(name).is_some_and(|of| of.len() as u64 >= count)
        })
    }

    /// Adds the seal `write`. Returns false if `write` depends on a seal that this replica lacks.
    pub(super) fn insert(&mut self, write: &Write) -> bool {
        let Write { dot, past, lamport, at, replaces, .. } = write;
        let Ok(number) = u32::try_from(self.records.len()) else { return false };
        let Some(tops) = self.newest_before(write) else { return false };
        let is_beside = |other: &u32| !tops.iter().any(|top| self.covers(*top, *other));
        // The newest of them covers all earlier seals but a few.
        let newest =
            tops.iter().max().and_then(|top| Some((top + 1, self.records.get(*top as usize)?)));
        let (later, earlier) =
            newest.map_or((0, &[][..]), |(later, top)| (later, &top.not_covered));
        let beside = earlier.iter().copied().chain(later..number).filter(is_beside).collect();
        let depths = tops.iter().filter_map(|top| Some(self.records.get(*top as usize)?.depth));
        let depth = depths.max().map_or(0, |deepest| deepest.saturating_add(1));
        let (dot, past) = (dot.clone(), past.clock.clone());
        self.by_sealer.entry(dot.replica.clone()).or_default().push(number);
        self.records.push(SealRecord {
            dot,
            past,
            lamport: *lamport,
            at: *at,
            ended_lives: replaces.len(),
            depth,
            not_covered: beside,
        });
        for last in replaces {
            if let Some((addr, incarnation)) = replica_name::parse(&last.replica) {
                let of = self.ended.entry(addr).or_default();
                let ended = EndedIncarnation { incarnation, count: last.count, seal: number };
                of.insert(of.partition_point(|other| *other < ended), ended);
            }
        }
        true
    }

    /// Indexes of the seals that `clock` has not seen, in dependency order. The order is the same
    /// at all replicas.
    pub(super) fn unseen_by(&self, clock: &VersionVector) -> Vec<u32> {
        let view = self.view(clock);
        let lacking =
            self.records.iter().zip(0_u32..).filter(|(_, seal)| !view.covers_seal(*seal, None));
        let mut lacking: Vec<(&SealRecord, u32)> = lacking.collect();
        sort_by_key(&mut lacking, |&(kept, _)| (kept.depth, &kept.dot));
        lacking.into_iter().map(|(_, seal)| seal).collect()
    }

    /// Approximate bytes of the incarnations that a seal ends.
    pub(super) fn size(&self, seal: u32) -> usize {
        self.records.get(seal as usize).map_or(0, |kept| kept.ended_lives * ENDED_BYTES)
    }

    /// Rebuilds the original writes for these seal indexes, in the given order.
    pub(super) fn writes(&self, seals: &[u32]) -> Vec<Arc<Write>> {
        let mut ends: SortedMap<u32, Vec<Dot>> = seals.iter().map(|seal| (*seal, vec![])).collect();
        if ends.is_empty() {
            return Vec::new();
        }
        for (addr, of) in &self.ended {
            for EndedIncarnation { incarnation, count, seal } in of {
                if let Some(replaces) = ends.get_mut(seal) {
                    let replica = replica_name::format_name(*addr, *incarnation).into();
                    replaces.push(Dot { replica, count: *count });
                }
            }
        }
        let writes = seals.iter().filter_map(|seal| {
            let SealRecord { dot, past, lamport, at, .. } = self.records.get(*seal as usize)?;
            let mut replaces = ends.remove(seal)?;
            sort(&mut replaces);
            Some(Arc::new(Write {
                own: dot.count.saturating_sub(1),
                dot: dot.clone(),
                past: Seen::of(past.clone()),
                lamport: *lamport,
                at: *at,
                key: "".into(),
                replaces,
                value: None,
            }))
        });
        writes.collect()
    }

    /// Removes each entry of `clock` whose writes are covered by a seal in `clock`.
    pub(super) fn compact(&self, clock: &mut VersionVector) {
        if self.records.is_empty() {
            return;
        }
        let view = self.view(clock);
        let spare: Vec<bool> =
            view.clock.iter().map(|(replica, count)| view.is_redundant(replica, count)).collect();
        let mut spare = spare.into_iter();
        clock.retain(|_, _| !spare.next().unwrap_or(false));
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
