//! The metadata of a client after each request, within the bounds of `metadata`.
//!
//! The metadata has two jobs. Its floor names what a replica needs to serve the client, and is never lowered.
//! The rest names the versions that the client's next write replaces. When that is too long, the writes that
//! the client has used least recently are forgotten, so a later write leaves their versions as siblings.

use std::cmp::Reverse;

use super::metadata::{Form, Packed, is_note, key_note, plain_note, prefix_note};
use super::store::{Entry, Listing, StoreState};
use super::write::Version;
use crate::proto::base::bound::Bound;
use crate::proto::base::planted::StoreFlaw;
use crate::proto::base::replica_name::{Replica, is_anchor_name, is_seal_name};
use crate::proto::base::sorted::{SortedMap, SortedSet, sort_by_key};
use crate::proto::base::version_vector::{Dot, MAX_EXTRA, MAX_SHOWN, Seen, VersionVector};

/// Number of earlier writes that a client keeps if one answer shows more than its metadata can hold.
const KEPT_BEFORE: usize = 100;
/// The rank of a write that the present request has used. Earlier ones have their place in the metadata.
const NOW: usize = usize::MAX - 1;
/// Maximum number of replicas whose anchors long metadata keeps. Only a change of the oldest member adds one.
const MAX_ANCHORS: usize = 4;

/// Maximum bytes of a prefix that gets a note. A write has to try each such prefix of its key.
const MAX_NOTED_PREFIX: usize = 64;

/// What the writes of one request count as having seen.
#[derive(Debug)]
pub(super) struct Told {
    /// The client's metadata in normal form. None if it has sent none, and so has seen all that the replica has.
    pub seen: Option<Seen>,
    /// Versions of the written keys that the client has seen through an anchor or a note.
    pub implied: SortedSet<Dot>,
    /// Whether `seen` has neither, so that any replica understands all of it.
    pub is_explicit: bool,
    /// Whether the writes restore a backup. The values were in a store already, so any number of siblings is allowed.
    /// They pass no past on, so they take no more room than they did there.
    pub is_restore: bool,
}

impl StoreState {
    /// What a client that has brought `seen` counts as having seen when it writes `keys`. It has also seen the current
    /// versions of the `matched` keys, because its conditions name them.
    pub(super) fn told<'a>(
        &self,
        seen: Option<&Seen>,
        keys: impl IntoIterator<Item = &'a str>,
        matched: impl IntoIterator<Item = &'a str>,
    ) -> Told {
        let Some(brought) = seen else {
            return Told {
                seen: None,
                implied: SortedSet::new(),
                is_explicit: true,
                is_restore: false,
            };
        };
        let mut matched = matched.into_iter().peekable();
        let seen = match matched.peek() {
            Some(_) => self.seen_with_keys(matched, brought),
            None => self.normal(brought.clone()),
        };
        let runs = self.seals.view(&seen.clock);
        let anchored = self.anchored_in(&runs);
        let note = brought.extra.last().filter(|dot| is_note(dot));
        let is_explicit = anchored.is_empty() && note.is_none();
        let mut implied = SortedSet::new();
        if !is_explicit {
            for key in keys {
                let dots = self.get(key).iter().map(|version| &version.dot);
                let unlisted = dots
                    .filter(|dot| !runs.contains(dot) && seen.extra.binary_search(dot).is_err());
                implied.extend(unlisted.filter(|dot| self.is_named_by(&anchored, dot)).cloned());
                if note.is_some_and(|note| is_noted(note, key, &brought.floor)) {
                    implied.extend(self.versions_within(key, &brought.floor));
                }
            }
        }
        Told { seen: Some(seen), implied, is_explicit, is_restore: false }
    }

    /// The versions of a key that a version vector has, by itself or through its anchors.
    fn versions_within(&self, key: &str, clock: &VersionVector) -> Vec<Dot> {
        let view = self.seals.view(clock);
        let anchored = self.anchored_in(&view);
        let dots = self.get(key).iter().map(|version| &version.dot);
        dots.filter(|dot| view.contains(dot) || self.is_named_by(&anchored, dot)).cloned().collect()
    }

    /// The metadata of a client after it was shown all versions of a key. No replica may later show it a
    /// version that was overwritten or deleted here. The current versions rule out the overwritten ones. To
    /// rule out deleted ones, `seen.floor` requires all deletes from any replica that serves the client. That
    /// makes per-key tombstones unnecessary.
    pub fn seen_with(&self, key: &str, before: Option<&Seen>) -> Seen {
        let (mut seen, mut shown) = self.with_versions(before, self.get(key).iter());
        seen.floor.merge(&self.deletes);
        let seen = self.bounded(seen, before, &shown);
        let Some(floor) = self.floor_for_note(&seen, &shown) else { return seen };
        let noted: SortedSet<Dot> = self.versions_within(key, &floor).into_iter().collect();
        shown.retain(|dot| !noted.contains(dot));
        self.seen_with_note(key_note(key, &floor), floor, before, &shown)
    }

    /// The floor of a note, if `seen` could not list all versions that were `shown` and replicas understand notes.
    fn floor_for_note(&self, seen: &Seen, shown: &[Dot]) -> Option<VersionVector> {
        let runs = self.seals.view(&seen.clock);
        let is_whole = shown.iter().all(|dot| runs.contains(dot) || seen.extra.contains(dot));
        if is_whole || self.form != Form::Anchored {
            return None;
        }
        let mut floor = self.summary().clone();
        if !self.bounds.fits_floor(&floor) {
            floor.retain(|replica, _| is_anchor_name(replica));
            floor.merge(&self.heads);
        }
        // The heads of a view may be later writes, which its client was not shown.
        self.covers(&floor).then_some(floor)
    }

    /// Metadata whose note says that the client has seen all versions of some keys within `floor`. It also lists as many
    /// of `shown` as fit.
    fn seen_with_note(
        &self,
        note: Dot,
        floor: VersionVector,
        before: Option<&Seen>,
        shown: &[Dot],
    ) -> Seen {
        let mut seen = before.cloned().unwrap_or_default();
        seen.extra.extend_from_slice(shown);
        seen = self.normal(seen);
        self.keep_current(&mut seen);
        seen.floor = floor;
        self.forget_oldest(&mut seen, before, shown);
        seen.extra.push(note);
        seen
    }

    /// The metadata of a client after it was shown all versions of several keys. The result has no bound,
    /// so it serves only for the writes of the same request.
    pub fn seen_with_keys<'a>(&self, keys: impl Iterator<Item = &'a str>, before: &Seen) -> Seen {
        let (mut seen, _) = self.with_versions(Some(before), keys.flat_map(|key| self.get(key)));
        seen.floor.merge(&self.deletes);
        self.normal(seen)
    }

    /// The metadata of a client after it was shown this list. The list also shows which keys are
    /// absent, and any write here may have caused that. So from now on, only replicas with all of
    /// this replica's writes may serve the client.
    pub fn seen_with_list(&self, entries: &[Entry], before: Option<&Seen>) -> Seen {
        self.seen_with_listed(None, entries.iter().flat_map(|(_, versions)| versions), before)
    }

    /// The same for the result of a listing.
    pub(super) fn seen_with_listing(
        &self,
        listing: &Listing,
        entries: &[Entry],
        before: Option<&Seen>,
    ) -> Seen {
        let versions = entries.iter().flat_map(|(_, versions)| versions);
        self.seen_with_listed(listing.whole_prefix(entries.len()), versions, before)
    }

    /// The metadata of a client after it was shown a list with these versions. They may be all of a `prefix`.
    pub(super) fn seen_with_listed<'a>(
        &self,
        prefix: Option<&str>,
        versions: impl Iterator<Item = &'a Version>,
        before: Option<&Seen>,
    ) -> Seen {
        let (mut seen, shown) = self.with_versions(before, versions);
        seen.floor = self.cover().clone();
        let seen = self.bounded(seen, before, &shown);
        let Some(prefix) = prefix.filter(|prefix| prefix.len() <= MAX_NOTED_PREFIX) else {
            return seen;
        };
        let Some(floor) = self.floor_for_note(&seen, &shown) else { return seen };
        self.seen_with_note(prefix_note(prefix, &floor.to_string()), floor, before, &shown)
    }

    /// The metadata of a client after it was shown all values.
    pub(super) fn seen_with_all(&self, before: Option<&Seen>) -> Seen {
        let last = |(replica, count): (&Replica, u64)| Dot { replica: replica.clone(), count };
        let shown: Vec<Dot> = self.summary().iter().map(last).collect();
        self.bounded(Seen::of(self.summary().clone()), before, &shown)
    }

    /// The metadata of a client after its writes, which are applied. `told` is what the writes count as
    /// having seen. `saw_absence` is set if it has found a key gone.
    pub(super) fn seen_after(
        &self,
        (before, told): (Option<&Seen>, Told),
        writes: &[Dot],
        replaced: impl Fn(&Dot) -> bool,
        saw_absence: bool,
    ) -> Seen {
        let mut seen = match told.seen {
            Some(seen) => seen,
            None if writes.is_empty() => Seen::default(),
            None => Seen::of(self.summary().clone()),
        };
        // The new writes depend on the versions that they have replaced.
        seen.extra.retain(|single| !replaced(single));
        seen.extra.extend_from_slice(writes);
        if saw_absence {
            seen.floor.merge(&self.deletes);
        }
        self.bounded(seen, before, writes)
    }

    /// Adds versions to a client's metadata, and also returns their dots. The client has then seen the
    /// past that they pass on.
    fn with_versions<'a>(
        &self,
        before: Option<&Seen>,
        versions: impl Iterator<Item = &'a Version>,
    ) -> (Seen, Vec<Dot>) {
        let (mut seen, mut shown) = (before.cloned().unwrap_or_default(), Vec::new());
        let mut distinct = MAX_SHOWN;
        for version in versions {
            shown.push(version.dot.clone());
            // Release 0.1.1 lists any number of writers.
            if Bound::Writers.note(version.past.clock.len() > self.bounds.entries) {
                seen.extra.push(version.dot.clone());
            } else {
                version.add_to_seen(&mut seen);
            }
            // Many versions may have the same single writes in their past.
            if seen.extra.len() > 2 * distinct {
                seen.normalize();
                distinct = distinct.max(seen.extra.len());
            }
        }
        (seen, shown)
    }

    /// Adds the packed list of a client's metadata to the rest, which this replica has to be as far as.
    #[doc(hidden)]
    pub fn unpack(&self, packed: &Packed, seen: &mut Seen) {
        let others = self.anchor_makers().chain(self.context.iter().map(|(name, _)| name));
        packed.add_to(seen, |fingerprint| self.table.live_writer(fingerprint), others);
    }

    /// Metadata with its single writes in order, and without entries that others cover.
    pub(super) fn normal(&self, mut seen: Seen) -> Seen {
        seen.normalize();
        self.seals.compact_seen(&mut seen);
        seen
    }

    /// Brings metadata within its bounds. `used` are the writes that the request has shown or made. If the
    /// floor is still too long then, the caller replaces it (`barrier_for`).
    fn bounded(&self, seen: Seen, before: Option<&Seen>, used: &[Dot]) -> Seen {
        let mut seen = self.normal(seen);
        let is_crowded = seen.extra.len() > MAX_EXTRA.min(self.bounds.writes);
        if self.bounds.is_short(&seen) && !is_crowded {
            return seen;
        }
        let mut floor = seen.bound();
        if is_crowded || !self.bounds.fits_floor(&floor) {
            floor = self.cover().clone();
            self.keep_current(&mut seen);
            seen.floor = floor.clone();
            seen.normalize();
            if self.bounds.is_short(&seen) {
                return seen;
            }
        }
        if self.bounds.flaw != StoreFlaw::LowersFloor {
            seen.floor = floor;
        }
        self.forget_oldest(&mut seen, before, used);
        if self.form == Form::Plain {
            seen.extra.push(plain_note());
        }
        seen
    }

    /// Reduces metadata to what it says about current versions. Only a replica that has all of this one's
    /// writes may serve the client then, because others may still hold the rest.
    fn keep_current(&self, seen: &mut Seen) {
        let has_live = |after, before: &Dot| self.table.is_any_live_between(after, before);
        let is_wrong = self.bounds.flaw == StoreFlaw::ClaimsUnseen;
        seen.absorb(|clock, single| is_wrong || !has_live(clock.get(&single.replica), single));
        seen.extra.retain(|single| self.table.is_live(single));
        let anchors = self.anchor_makers().filter(|maker| seen.clock.get(maker) > 0);
        let anchors: Vec<&str> = anchors.take(MAX_ANCHORS).map(|maker| &**maker).collect();
        seen.clock.retain(|replica, count| {
            is_seal_name(replica)
                || anchors.contains(&replica)
                || self.table.has_live_up_to(replica, count)
        });
    }

    /// Puts the writes of long metadata in the order of their last use, and drops those that do not fit.
    fn forget_oldest(&self, seen: &mut Seen, before: Option<&Seen>, used: &[Dot]) {
        let run = |(replica, count): (&Replica, u64)| Dot { replica: replica.clone(), count };
        let earlier = before
            .iter()
            .flat_map(|before| before.clock.iter().map(run).chain(before.extra.iter().cloned()))
            .filter(|dot| !is_note(dot));
        // A write that the client has only seen through another one has the rank 0.
        let mut ranks: SortedMap<Dot, usize> = SortedMap::new();
        for (dot, rank) in earlier.zip(1..).chain(used.iter().map(|dot| (dot.clone(), NOW))) {
            let count = seen.clock.get(&dot.replica).max(dot.count);
            ranks.insert(Dot { count, ..dot }, rank);
        }
        // A seal or an anchor stands for many writes.
        let rank = |dot: &Dot| {
            if is_seal_name(&dot.replica) || is_anchor_name(&dot.replica) {
                usize::MAX
            } else {
                ranks.get(dot).copied().unwrap_or(0)
            }
        };
        let all = seen.clock.iter().map(run).chain(std::mem::take(&mut seen.extra));
        let mut all: Vec<(usize, Dot)> = all.map(|dot| (rank(&dot), dot)).collect();
        sort_by_key(&mut all, |entry| Reverse(entry.clone()));
        if self.bounds.flaw == StoreFlaw::ForgetsNewest {
            all.reverse();
        }
        let room = |all: &[(usize, Dot)]| self.bounds.room(seen, all.iter().map(|(_, dot)| dot));
        let [seals, newest] = [usize::MAX, NOW]
            .map(|least| all.iter().take_while(|(rank, _)| *rank >= least).count());
        if room(&all) < newest {
            let earlier =
                all[newest..].iter().take(KEPT_BEFORE).take_while(|(rank, _)| *rank > 0).count();
            all[seals..newest + earlier].rotate_right(earlier);
        }
        let kept = room(&all);
        Bound::MetadataWrites.note(kept < all.len());
        all.truncate(kept);
        seen.extra = all.into_iter().rev().map(|(_, dot)| dot).collect();
        let runs = seen.extra.iter().filter(|dot| seen.clock.contains(dot));
        seen.clock = runs.map(|dot| (dot.replica.clone(), dot.count)).collect();
    }
}

/// Whether a note is about this key, or about one of its prefixes.
fn is_noted(note: &Dot, key: &str, floor: &VersionVector) -> bool {
    let mut prefixes = (0..=key.len().min(MAX_NOTED_PREFIX)).filter_map(|length| key.get(..length));
    let text = floor.to_string();
    *note == key_note(key, floor) || prefixes.any(|prefix| *note == prefix_note(prefix, &text))
}
