//! The metadata of a client after each request, within the bounds of `metadata`.
//!
//! The metadata has two jobs. Its floor names what a replica needs to serve the client, and is
//! never lowered. The rest names the versions that the client's next write replaces. When that is
//! too long, the writes that the client has used least recently are forgotten, so a later write
//! leaves their versions as siblings.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::metadata::{Packed, key_note, prefix_note};
use super::store::{Entry, Listing, StoreState};
use super::write::Version;
use crate::proto::base::bound::Bound;
use crate::proto::base::planted::StoreFlaw;
use crate::proto::base::replica_name::{is_anchor_name, is_seal_name};
use crate::proto::base::version_vector::{Dot, MAX_EXTRA, MAX_SHOWN, Note, Seen, VersionVector};

/// Number of earlier writes that a client keeps if one answer shows more than its metadata can
/// hold.
const KEPT_BEFORE: usize = 100;
/// The rank of a write that the client has seen only in the past of another one.
const NEVER_USED: usize = 0;
/// The rank of a write that the present request has used. Earlier writes are ranked by their place
/// in the metadata.
const USED_NOW: usize = usize::MAX - 1;
/// The rank of a seal or an anchor. Each stands for many writes, so it is forgotten last.
const STANDS_FOR_MANY: usize = usize::MAX;
/// Maximum number of replicas whose anchors long metadata keeps. Only a change of the oldest member
/// adds one.
const MAX_ANCHORS: usize = 4;

/// Maximum bytes of a prefix that gets a note. A write has to try each such prefix of its key.
const MAX_NOTED_PREFIX: usize = 64;

/// What the writes of one request count as having seen. That decides which versions they replace,
/// and which past they carry.
///
/// It can be more than the client's metadata lists. An anchor or a note in the metadata stands for
/// further versions, and so does a condition that names an ETag.
#[derive(Debug)]
pub(super) struct WriterKnowledge {
    /// The client's metadata in normal form. None if it has sent none, and so has seen all that the
    /// replica has.
    pub seen: Option<Seen>,
    /// Versions of the written keys that the client has seen through an anchor or a note.
    pub implied: BTreeSet<Dot>,
    /// Whether `seen` has neither an anchor nor a note, so that any replica understands all of it.
    pub is_explicit: bool,
    /// Whether the writes restore a backup. The values were in a store already, so any number of
    /// siblings is allowed. They pass no past on, so they take no more room than they did there.
    pub is_restore: bool,
}

/// An entry of long metadata. If not all entries fit, those with the lowest rank are forgotten.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RankedWrite {
    rank: usize,
    dot: Dot,
}

impl StoreState {
    /// Works out which versions a client has seen, because its writes to `keys` replace exactly
    /// those. `sent` is its metadata. It has also seen the current versions of the `matched` keys,
    /// because its conditions name their ETags.
    pub(super) fn writer_knowledge<'a>(
        &self,
        sent: Option<&Seen>,
        keys: impl IntoIterator<Item = &'a str>,
        matched: impl IntoIterator<Item = &'a str>,
    ) -> WriterKnowledge {
        // A client without metadata has seen all that this replica has.
        let Some(sent) = sent else {
            return WriterKnowledge {
                seen: None,
                implied: BTreeSet::new(),
                is_explicit: true,
                is_restore: false,
            };
        };

        let mut matched = matched.into_iter().peekable();
        let seen = match matched.peek() {
            Some(_) => self.seen_with_keys(matched, sent),
            None => self.normal(sent.clone()),
        };

        // The version vector also includes the writes that its seals cover (`Seals`).
        let clock = self.seals.view(&seen.clock);

        // Two further kinds of entries stand for versions that the metadata does not list: anchors
        // (`Anchors`) and a note (`Note`). The note is read from `sent`, since normalising drops
        // it.
        let anchored = self.anchored_in(&clock);
        let note = sent.note.as_deref();
        let is_explicit = anchored.is_empty() && note.is_none();

        // The versions of the written keys that the client has seen only through those entries.
        let mut implied = BTreeSet::new();
        if !is_explicit {
            for key in keys {
                let dots = self.get(key).iter().map(|version| &version.dot);
                let unlisted = dots
                    .filter(|dot| !clock.contains(dot) && seen.extra.binary_search(dot).is_err());
                implied.extend(unlisted.filter(|dot| self.is_named_by(&anchored, dot)).cloned());

                // A note about this key covers the versions that existed when the client read it.
                // `sent.floor` stands for the writes of that moment.
                if note.is_some_and(|note| is_noted(note, key, &sent.floor)) {
                    implied.extend(self.versions_within(key, &sent.floor));
                }
            }
        }

        WriterKnowledge { seen: Some(seen), implied, is_explicit, is_restore: false }
    }

    /// The versions of a key that a version vector has, by itself or through its anchors.
    fn versions_within(&self, key: &str, clock: &VersionVector) -> Vec<Dot> {
        let view = self.seals.view(clock);
        let anchored = self.anchored_in(&view);
        let dots = self.get(key).iter().map(|version| &version.dot);
        dots.filter(|dot| view.contains(dot) || self.is_named_by(&anchored, dot)).cloned().collect()
    }

    /// The metadata of a client after it was shown all versions of a key. No replica may later show
    /// it a version that was overwritten or deleted here. The current versions rule out the
    /// overwritten ones. To rule out deleted ones, `seen.floor` requires all deletes from any
    /// replica that serves the client. That makes per-key tombstones unnecessary.
    pub fn seen_with(&self, key: &str, before: Option<&Seen>) -> Seen {
        let (mut seen, mut shown) = self.with_versions(before, self.get(key).iter());
        seen.floor.merge(&self.deletes);
        let seen = self.bounded(seen, before, &shown);

        // If the metadata cannot list all versions, a note stands for those within its floor. Only
        // the others are listed.
        let Some(floor) = self.floor_for_note(&seen, &shown) else { return seen };
        let noted: BTreeSet<Dot> = self.versions_within(key, &floor).into_iter().collect();
        shown.retain(|dot| !noted.contains(dot));
        self.seen_with_note(key_note(key, &floor), floor, before, &shown)
    }

    /// The floor of a note, if `seen` could not list all versions that were `shown`.
    fn floor_for_note(&self, seen: &Seen, shown: &[Dot]) -> Option<VersionVector> {
        let clock = self.seals.view(&seen.clock);
        let lists_all = shown.iter().all(|dot| clock.contains(dot) || seen.extra.contains(dot));
        if lists_all {
            return None;
        }

        // The floor has to stand for the whole context. If the summary is too long for that, its
        // anchors and the heads do.
        let mut floor = self.summary().clone();
        if !self.bounds.fits_floor(&floor) {
            floor.retain(|replica, _| is_anchor_name(replica));
            floor.merge(&self.heads);
        }

        // The heads of a view may be later writes, which its client was not shown.
        self.covers(&floor).then_some(floor)
    }

    /// Metadata whose note records that the client has seen all versions of some keys within
    /// `floor`. It also lists as many of `shown` as fit.
    fn seen_with_note(
        &self,
        note: Note,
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
        seen.note = Some(Box::new(note));
        seen
    }

    /// The metadata of a client after it was shown all versions of several keys. The result has no
    /// bound, so it serves only for the writes of the same request.
    pub(crate) fn seen_with_keys<'a>(
        &self,
        keys: impl Iterator<Item = &'a str>,
        before: &Seen,
    ) -> Seen {
        let (mut seen, _) = self.with_versions(Some(before), keys.flat_map(|key| self.get(key)));
        seen.floor.merge(&self.deletes);
        self.normal(seen)
    }

    /// The metadata of a client after it was shown this list. The list also shows which keys are
    /// absent, and any write here may have caused that. So from now on, only replicas with all of
    /// this replica's writes may serve the client.
    #[cfg(test)]
    pub(crate) fn seen_with_list(&self, entries: &[Entry], before: Option<&Seen>) -> Seen {
        self.seen_with_listed(None, entries.iter().flat_map(|(_, versions)| versions), before)
    }

    /// The metadata of a client after it was shown the result of a listing. If that has all keys
    /// with a prefix, the metadata may get a note about them.
    pub(super) fn seen_with_listing(
        &self,
        listing: &Listing,
        entries: &[Entry],
        before: Option<&Seen>,
    ) -> Seen {
        let versions = entries.iter().flat_map(|(_, versions)| versions);
        self.seen_with_listed(listing.whole_prefix(entries.len()), versions, before)
    }

    /// The metadata of a client after it was shown a list with these versions. `prefix` is given if
    /// they are all versions of the keys with that prefix.
    pub(super) fn seen_with_listed<'a>(
        &self,
        prefix: Option<&str>,
        versions: impl Iterator<Item = &'a Version>,
        before: Option<&Seen>,
    ) -> Seen {
        // A list also shows which keys are absent, and any write may have caused that. So the floor
        // stands for the whole context.
        let (mut seen, shown) = self.with_versions(before, versions);
        seen.floor = self.cover().clone();
        let seen = self.bounded(seen, before, &shown);

        // If the metadata cannot list all versions of the prefix, a note stands for them.
        let Some(prefix) = prefix.filter(|prefix| prefix.len() <= MAX_NOTED_PREFIX) else {
            return seen;
        };
        let Some(floor) = self.floor_for_note(&seen, &shown) else { return seen };
        self.seen_with_note(prefix_note(prefix, &floor.to_string()), floor, before, &shown)
    }

    /// The metadata of a client after it was shown all values.
    pub(super) fn seen_with_all(&self, before: Option<&Seen>) -> Seen {
        let shown: Vec<Dot> = last_dots(self.summary()).collect();
        self.bounded(Seen::of(self.summary().clone()), before, &shown)
    }

    /// The metadata that a client gets with the answer to its `writes`, which are applied. It names
    /// all that the client has seen by now. `before` is the metadata that it has sent, and
    /// `knowledge` what the writes count as having seen. `saw_absence` is set if the client has
    /// tried to delete a key that was gone.
    pub(super) fn seen_after(
        &self,
        before: Option<&Seen>,
        knowledge: WriterKnowledge,
        writes: &[Dot],
        is_replaced: impl Fn(&Dot) -> bool,
        saw_absence: bool,
    ) -> Seen {
        // If a client without metadata has written, it did so as if it had seen the whole store,
        // and keeps that knowledge. The summary is a short form of the store's version vector.
        let mut seen = match knowledge.seen {
            Some(seen) => seen,
            None if writes.is_empty() => Seen::default(),
            None => Seen::of(self.summary().clone()),
        };

        // The new writes depend on the versions that they have replaced, so those need no entry any
        // more.
        seen.extra.retain(|single| !is_replaced(single));
        seen.extra.extend_from_slice(writes);

        // A replica that lacks the delete could show the missing key again. It is not known which
        // delete that was, so all of them go into the floor: the writes that a replica needs before
        // it may serve this client.
        if saw_absence {
            seen.floor.merge(&self.deletes);
        }

        self.bounded(seen, before, writes)
    }

    /// A client's metadata `before`, plus the `versions` that it is being shown, and the dots of
    /// those. The reader of a version also counts as having seen what its writer had seen.
    fn with_versions<'a>(
        &self,
        before: Option<&Seen>,
        versions: impl Iterator<Item = &'a Version>,
    ) -> (Seen, Vec<Dot>) {
        let mut seen = before.cloned().unwrap_or_default();
        let mut shown = Vec::new();
        let mut distinct = MAX_SHOWN;
        for version in versions {
            shown.push(version.dot.clone());

            // A version in old data may list any number of writers in its past. That would
            // bloat the metadata, so the client then gets only the version's own dot.
            let has_long_past = version.past.clock.len() > self.bounds.entries;
            if Bound::Writers.note(has_long_past) {
                seen.extra.push(version.dot.clone());
            } else {
                version.add_to_seen(&mut seen);
            }

            // Many versions may have the same single writes in their past. So duplicates are
            // removed whenever the list has doubled.
            if seen.extra.len() > 2 * distinct {
                seen.normalize();
                distinct = distinct.max(seen.extra.len());
            }
        }
        (seen, shown)
    }

    /// Adds the packed list of a client's metadata to the rest of it, `seen`. This replica must
    /// have all writes of `seen`, so that it knows the names in the list.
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

    /// Shrinks a client's new metadata so that it fits an HTTP header. `before` is the metadata
    /// that the client has sent, and `used` are the writes that the request has shown or made.
    ///
    /// The writes that it lists may be forgotten, which only leaves siblings at a later write. But
    /// its `floor`, the writes that a replica needs to serve the client, must then imply them. If
    /// the floor is still too long, the caller replaces it (`barrier_for`).
    fn bounded(&self, seen: Seen, before: Option<&Seen>, used: &[Dot]) -> Seen {
        // Short metadata stays as it is, unless it has more single writes than the past of a write
        // may list.
        let mut seen = self.normal(seen);
        let has_many_singles = seen.extra.len() > MAX_EXTRA.min(self.bounds.writes);
        if self.bounds.is_short(&seen) && !has_many_singles {
            return seen;
        }

        // The new floor is all that the client has seen. If that takes too many entries, it is a
        // few writes that imply all of this replica's (`cover`). No replica that serves the client
        // then holds a version that is gone here, so entries about those can be dropped.
        let mut floor = seen.bound();
        if has_many_singles || !self.bounds.fits_floor(&floor) {
            floor = self.cover().clone();
            self.keep_current(&mut seen);
            seen.floor = floor.clone();
            seen.normalize();
            if self.bounds.is_short(&seen) {
                return seen;
            }
        }

        // It is still too long, so the least recently used writes go. Tests may plant the bug of
        // not raising the floor here, to prove that their checks find it.
        if self.bounds.flaw != StoreFlaw::LowersFloor {
            seen.floor = floor;
        }
        self.forget_oldest(&mut seen, before, used);
        seen
    }

    /// Shortens a client's metadata by dropping its entries about versions that are gone here. A
    /// replica that is further behind may still hold those. So the caller has to let only replicas
    /// with all of this one's writes serve the client.
    fn keep_current(&self, seen: &mut Seen) {
        // A single write merges into the version vector if no current version lies between the two.
        // Otherwise the client would count as having seen a version that it was not shown. Tests
        // may plant that bug, to prove that their checks find it.
        let is_flawed = self.bounds.flaw == StoreFlaw::ClaimsUnseen;
        seen.absorb(|clock, single| {
            is_flawed || !self.table.is_any_live_between(clock.get(&single.replica), single)
        });
        seen.extra.retain(|single| self.table.is_live(single));

        // Seals and anchors are writes without a version that imply many writes of other replicas,
        // which may be current. So all seals stay, and the anchors of the latest makers.
        let anchors = self.anchor_makers().filter(|maker| seen.clock.get(maker) > 0);
        let anchors: Vec<&str> = anchors.take(MAX_ANCHORS).map(|maker| &**maker).collect();
        seen.clock.retain(|replica, count| {
            is_seal_name(replica)
                || anchors.contains(&replica)
                || self.table.has_live_up_to(replica, count)
        });
    }

    /// Makes a client's metadata fit its size limit by dropping the writes that it has used least
    /// recently. The rest stays in the order of last use, for the next call. `before` is the
    /// metadata that the client has sent, and `used` are the writes that the request has shown or
    /// made.
    fn forget_oldest(&self, seen: &mut Seen, before: Option<&Seen>, used: &[Dot]) {
        // Highest rank first: seals and anchors, which each imply many writes, then the writes of
        // this request, then earlier ones. Tests may plant the opposite order as a bug.
        let mut entries = take_ranked(seen, before, used);
        entries.sort_by_key(|entry| Reverse(entry.clone()));
        if self.bounds.flaw == StoreFlaw::ForgetsNewest {
            entries.reverse();
        }

        // If the writes of this request alone overflow the metadata, they would push out all that
        // the client has seen before. So up to `KEPT_BEFORE` earlier writes move ahead of them.
        let first_used = entries.iter().take_while(|entry| entry.rank == STANDS_FOR_MANY).count();
        let first_earlier = entries.iter().take_while(|entry| entry.rank >= USED_NOW).count();
        if self.room_for(seen, &entries) < first_earlier {
            let earlier = entries[first_earlier..].iter().take(KEPT_BEFORE);
            let moved = earlier.take_while(|entry| entry.rank > NEVER_USED).count();
            entries[first_used..first_earlier + moved].rotate_right(moved);
        }

        let kept = self.room_for(seen, &entries);
        Bound::MetadataWrites.note(kept < entries.len());
        entries.truncate(kept);

        // Only `extra` has an order, so it lists all kept entries, the newest last. The version
        // vector keeps those of its own entries that are among them.
        seen.extra = entries.into_iter().rev().map(|entry| entry.dot).collect();
        let of_clock = seen.extra.iter().filter(|dot| seen.clock.contains(dot));
        seen.clock = of_clock.map(|dot| (dot.replica.clone(), dot.count)).collect();
    }

    /// Number of the first of these entries that long metadata has room for, beside the floor of
    /// `seen`.
    fn room_for(&self, seen: &Seen, entries: &[RankedWrite]) -> usize {
        self.bounds.room(seen, entries.iter().map(|entry| &entry.dot))
    }
}

/// The last write of each replica in a version vector.
fn last_dots(clock: &VersionVector) -> impl Iterator<Item = Dot> {
    clock.iter().map(|(replica, count)| Dot { replica: replica.clone(), count })
}

/// Ranks all entries of a client's new metadata `seen`, so that the caller can drop the lowest ones
/// if not all fit. A more recent use gives a higher rank. Empties `seen.extra`. `before` is the
/// metadata that the client has sent, and `used` are the writes that the request has shown or made.
fn take_ranked(seen: &mut Seen, before: Option<&Seen>, used: &[Dot]) -> Vec<RankedWrite> {
    // `before` lists its writes in the order of their last use, so their positions are their ranks.
    let earlier = before
        .iter()
        .flat_map(|before| last_dots(&before.clock).chain(before.extra.iter().cloned()));
    let used = used.iter().map(|dot| (dot.clone(), USED_NOW));

    // A write within the version vector gives its rank to the entry that includes it.
    let mut ranks: BTreeMap<Dot, usize> = BTreeMap::new();
    for (dot, rank) in earlier.zip(1..).chain(used) {
        let count = seen.clock.get(&dot.replica).max(dot.count);
        ranks.insert(Dot { count, ..dot }, rank);
    }

    // Seals and anchors are writes that each imply many others, so they rank highest.
    let dots = last_dots(&seen.clock).chain(std::mem::take(&mut seen.extra));
    let entries = dots.map(|dot| {
        let stands_for_many = is_seal_name(&dot.replica) || is_anchor_name(&dot.replica);
        let rank = if stands_for_many {
            STANDS_FOR_MANY
        } else {
            ranks.get(&dot).copied().unwrap_or(NEVER_USED)
        };
        RankedWrite { rank, dot }
    });
    entries.collect()
}

/// Whether a note is about this key, or about one of its prefixes.
fn is_noted(note: &Note, key: &str, floor: &VersionVector) -> bool {
    let mut prefixes = (0..=key.len().min(MAX_NOTED_PREFIX)).filter_map(|length| key.get(..length));
    let text = floor.to_string();
    *note == key_note(key, floor) || prefixes.any(|prefix| *note == prefix_note(prefix, &text))
}
