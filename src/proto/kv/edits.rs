//! Turns the edits of a client into writes.
//!
//! A write replaces exactly the versions of its key that its client has seen, and carries some of the client's past.
//! A client that reads the value has then seen that past too.

use std::sync::Arc;

use super::session::Told;
use super::store::{EditResult, StoreState};
use super::value::Value;
use super::write::{Edit, Edited, MAX_WRITERS, Version, Write, key_size};
use crate::proto::base::bound::Bound;
use crate::proto::base::replica_name::is_anchor_name;
use crate::proto::base::sorted::SortedSet;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, MAX_COUNT, MAX_EXTRA, Seen, VersionVector};

/// Maximum number of versions that a client's write may leave on a key. A read returns them all in
/// one answer.
const MAX_SIBLINGS: usize = 256;
/// Maximum number of versions that one write replaces by name. Its past has room for these and for the entries that it
/// passes on. Further versions are removed by deletes right before it.
const MAX_REPLACED: usize = MAX_EXTRA - MAX_WRITERS;

impl StoreState {
    /// Writes a value for a client that has seen `seen`. Without `seen`, the client counts as
    /// having seen everything that this replica has. Returns the write, which is already applied,
    /// and the new metadata of the client. One write may leave some of more than 48 siblings, and
    /// [`edit_within`](Self::edit_within) replaces any number.
    pub fn put(
        &mut self,
        now: Time,
        key: &str,
        value: Value,
        seen: Option<&Seen>,
    ) -> (Arc<Write>, Seen) {
        self.write_one(now, Edit { key: key.into(), value: Some(value) }, seen)
    }

    /// Deletes the versions of a key that a client has seen. None if there are none.
    pub fn delete(
        &mut self,
        now: Time,
        key: &str,
        seen: Option<&Seen>,
    ) -> Option<(Arc<Write>, Seen)> {
        self.has_seen_any(key, &self.told(seen, [key], []))
            .then(|| self.write_one(now, Edit { key: key.into(), value: None }, seen))
    }

    fn write_one(&mut self, now: Time, edit: Edit, seen: Option<&Seen>) -> (Arc<Write>, Seen) {
        let told = self.told(seen, [&*edit.key], []);
        self.follow_clock(now);
        let write = Arc::new(self.draft(now, edit, &told, 0));
        self.apply(&write);
        let replaced = |dot: &Dot| write.replaces.contains(dot);
        let seen = self.seen_after((seen, told), std::slice::from_ref(&write.dot), replaced, false);
        (write, seen)
    }

    /// Whether this replica may write. The number of replicas in a version vector is limited.
    pub fn has_room_to_write(&self) -> bool {
        self.context.has_room_to_begin(&self.me)
    }

    /// Whether a client that has seen `seen` may write to a key. The number of siblings is limited.
    pub fn has_room_for_sibling(&self, key: &str, seen: Option<&Seen>) -> bool {
        self.may_add_sibling(key, &self.told(seen, [key], []))
    }

    pub(super) fn may_add_sibling(&self, key: &str, told: &Told) -> bool {
        let unseen = self.get(key).len() - self.seen_versions(key, told).len();
        !Bound::Siblings.is_reached(unseen, MAX_SIBLINGS)
    }

    /// Whether a client has seen any version that a key has.
    pub(super) fn has_seen_any(&self, key: &str, told: &Told) -> bool {
        !self.seen_versions(key, told).is_empty()
    }

    /// The versions of a key that a client has seen, the default one first.
    fn seen_versions(&self, key: &str, told: &Told) -> Vec<Dot> {
        let dots = self.get(key).iter().map(|version| &version.dot);
        let Some(seen) = &told.seen else { return dots.cloned().collect() };
        let runs = self.seals.view(&seen.clock);
        let is_seen = |dot: &&Dot| {
            runs.contains(dot)
                || seen.extra.binary_search(dot).is_ok()
                || told.implied.contains(dot)
        };
        dots.filter(is_seen).cloned().collect()
    }

    /// Makes edits of different keys for one client: all of them, or none. `seen` is what the
    /// client has seen. Without it, the client counts as having seen everything that this replica
    /// has. Returns none, and changes nothing, if the store would then hold more than `most` bytes.
    ///
    /// Each edit becomes a write with the next dot of this replica, so other replicas apply them
    /// one after another. The writer of one edit does not count as having seen the others, so they
    /// do not replace each other's versions.
    pub fn edit_within(
        &mut self,
        most: usize,
        now: Time,
        edits: Vec<Edit>,
        seen: Option<&Seen>,
    ) -> Option<EditResult> {
        let told = self.told(seen, edits.iter().map(|edit| &*edit.key), []);
        self.edit_as_told(most, now, edits, seen, told)
    }

    /// As [`edit_within`](Self::edit_within), for a client that has brought `seen`, and counts as having seen `told`.
    pub(super) fn edit_as_told(
        &mut self,
        most: usize,
        now: Time,
        edits: Vec<Edit>,
        seen: Option<&Seen>,
        told: Told,
    ) -> Option<EditResult> {
        self.follow_clock(now);
        let (mut drafts, mut edited) = (Vec::new(), Vec::new());
        for edit in edits {
            let (is_new, is_delete) = (self.get(&edit.key).is_empty(), edit.value.is_none());
            if is_new && is_delete {
                edited.push(Edited::Absent);
                continue;
            }
            let dot = self.add_drafts(now, edit, &told, &mut drafts);
            edited.push(match (is_delete, is_new) {
                (true, _) => Edited::Deleted(dot),
                (false, true) => Edited::Created(dot),
                (false, false) => Edited::Replaced(dot),
            });
        }
        if !self.has_room_for_writes(&drafts, most) {
            return None;
        }
        // Other replicas apply this one's writes in order, so one that they refuse would block all later ones.
        debug_assert!(drafts.iter().all(Write::is_sane), "an own write is invalid: {drafts:?}");
        let writes: Vec<Arc<Write>> = drafts.into_iter().map(Arc::new).collect();
        writes.iter().for_each(|write| self.apply(write));
        let dots: Vec<Dot> = writes.iter().map(|write| write.dot.clone()).collect();
        let replaced: SortedSet<&Dot> = writes.iter().flat_map(|write| &write.replaces).collect();
        let is_replaced = |dot: &Dot| replaced.contains(&dot);
        let seen =
            self.seen_after((seen, told), &dots, is_replaced, edited.contains(&Edited::Absent));
        Some(EditResult { writes, edited, seen })
    }

    /// Adds the write of one edit to those of its request, and returns its dot. If it cannot name all versions that it
    /// has to replace, deletes of the others come first. They leave the default version, so no replica shows the key
    /// with another value in between.
    fn add_drafts(&self, now: Time, edit: Edit, told: &Told, drafts: &mut Vec<Write>) -> Dot {
        let mut write = self.draft(now, edit, told, drafts.len() as u64);
        let mut others = self.seen_versions(&write.key, told);
        let named: SortedSet<&Dot> = write.replaces.iter().collect();
        others.retain(|dot| !named.contains(&dot));
        for replaces in others.chunks(Bound::Replaced.of(MAX_REPLACED)) {
            let past = Seen {
                extra: replaces.to_vec(),
                floor: write.past.bound().without(&self.me),
                ..Seen::default()
            };
            let (dot, key, replaces) = (write.dot.clone(), write.key.clone(), replaces.to_vec());
            drafts.push(Write {
                dot,
                past,
                own: 0,
                lamport: write.lamport,
                at: now,
                key,
                replaces,
                value: None,
            });
            write.dot.count += 1;
            write.lamport = write.lamport.saturating_add(1).min(MAX_COUNT);
        }
        let dot = write.dot.clone();
        drafts.push(write);
        dot
    }

    /// Builds a write of this replica without applying it. `before` is the number of earlier writes of the
    /// request that are not applied either.
    fn draft(&self, now: Time, Edit { key, value }: Edit, told: &Told, before: u64) -> Write {
        let mut replaces = self.seen_versions(&key, told);
        let mut past = match self.whole_past(told) {
            Some(past) => past,
            None => self.short_past(&key, &replaces, told, before),
        };
        let view = self.seals.view(&past.clock);
        replaces.retain(|dot| view.contains(dot) || past.extra.contains(dot));
        let own = view.count(&self.me);
        // Every replica applies this replica's writes in order anyway.
        past.clock.remove_up_to(&self.me, MAX_COUNT);
        past.floor.remove_up_to(&self.me, MAX_COUNT);
        // A sibling that is here already is older, whatever the clock of its writer has shown.
        let sibling = self.get(&key).iter().find(|version| !replaces.contains(&version.dot));
        let lamport =
            self.lamport.saturating_add(before).max(sibling.map_or(0, |sibling| sibling.lamport));
        Write {
            dot: Dot { replica: self.me.clone(), count: self.count(&self.me) + 1 + before },
            past,
            own,
            // Other replicas refuse times above `MAX_COUNT`. Hitting the cap only affects the
            // display order of siblings.
            lamport: lamport.saturating_add(1).min(MAX_COUNT),
            at: now,
            key,
            replaces,
            value,
        }
    }

    /// All that a client has seen, if the store is small and a write can list it.
    fn whole_past(&self, told: &Told) -> Option<Seen> {
        if self.is_large() || !told.is_explicit || told.is_restore {
            return None;
        }
        let Some(seen) = &told.seen else { return Some(Seen::of(self.context.clone())) };
        let is_long = seen.clock.len().max(seen.floor.len()) > self.bounds.entries
            || seen.extra.len() > MAX_EXTRA;
        (!Bound::Writers.note(is_long)).then(|| seen.clone())
    }

    /// The past of a write that cannot list all that its client has seen. It names the versions that it replaces.
    /// It depends on the client's past, and on each write that has removed a version of the key here.
    fn short_past(&self, key: &str, replaces: &[Dot], told: &Told, before: u64) -> Seen {
        let mut past = self.passed_on(told);
        let runs = self.seals.view(&past.clock);
        let unnamed =
            replaces.iter().filter(|dot| !runs.contains(dot) && !past.extra.contains(dot));
        let mut unnamed: Vec<Dot> = unnamed.cloned().collect();
        unnamed.truncate(Bound::Replaced.applied_to(unnamed.len(), MAX_REPLACED));
        past.extra.extend(unnamed);
        let mut needed = None;
        if self.heads.len() > self.bounds.entries
            && let Some(seen) = &told.seen
        {
            let needed = needed.insert(seen.bound());
            needed.merge(&self.deletes);
            for version in self.get(key) {
                needed.add(&version.dot);
            }
        }
        past.floor = match needed.filter(|needed| needed.len() < self.heads.len()) {
            Some(needed) => needed,
            // The first write of the request has the heads.
            None if before > 0 && told.seen.is_none() => VersionVector::new(),
            None => self.heads.clone(),
        };
        past.floor.retain(|replica, count| past.clock.get(replica) < count);
        past
    }

    /// The part of a client's past that the readers of its value count as having seen: all of it if it has few
    /// entries, and otherwise its anchors.
    fn passed_on(&self, told: &Told) -> Seen {
        let (clock, extra) = match &told.seen {
            _ if told.is_restore => return Seen::default(),
            Some(seen) => (&seen.clock, &seen.extra[..]),
            None => (self.summary(), &[][..]),
        };
        if clock.len() + extra.len() <= self.bounds.entries {
            return Seen { clock: clock.clone(), extra: extra.to_vec(), ..Seen::default() };
        }
        let anchors =
            clock.iter().filter(|(name, _)| is_anchor_name(name)).take(self.bounds.entries);
        Seen::of(anchors.map(|(name, count)| (name.clone(), count)).collect())
    }

    /// Whether a client may make these writes, each to a different key, in a store of at most
    /// `most` bytes. Deletes are always allowed, and so are writes whose values take no more bytes
    /// than those that they replace. Otherwise a client could not shrink a full store. Such a write
    /// may still add metadata, which is bounded by the names of the replicas that write.
    fn has_room_for_writes(&self, writes: &[Write], most: usize) -> bool {
        let length = |value: &Value| value.text().len();
        let (mut new_values, mut old_values) = (0, 0);
        let (mut added, mut freed) = (0, 0);
        for write in writes {
            let here = self.get(&write.key);
            let is_replaced = |version: &&Version| write.replaces.contains(&version.dot);
            for version in here.iter().filter(is_replaced) {
                old_values += length(&version.value);
                freed += version.size();
            }
            new_values += write.value.as_ref().map_or(0, length);
            added += write.version_size() + if here.is_empty() { key_size(&write.key) } else { 0 };
        }
        new_values <= old_values || self.bytes() - freed + added <= most
    }
}
