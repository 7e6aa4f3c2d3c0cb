//! Turns the edits of a client into writes.
//!
//! A write replaces exactly the versions of its key that its client has seen, and carries some of
//! the client's past. A client that reads the value has then seen that past too.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::session::WriterKnowledge;
use super::store::{EditResult, StoreState};
use super::value::Value;
use super::write::{Edit, Edited, MAX_WRITERS, Version, Write, key_size};
use crate::proto::base::bound::Bound;
use crate::proto::base::replica_name::is_anchor_name;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, MAX_COUNT, MAX_EXTRA, Seen, VersionVector};

/// Maximum number of versions that a client's write may leave on a key. A read returns them all in
/// one answer.
const MAX_SIBLINGS: usize = 256;
/// Maximum number of versions that one write replaces by name. Its past has room for these and for
/// the entries that it passes on. Further versions are removed by deletes right before it.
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
        let knowledge = self.writer_knowledge(seen, [key], []);
        if !self.has_seen_any(self.get(key), &knowledge) {
            return None;
        }
        Some(self.write_one(now, Edit { key: key.into(), value: None }, seen))
    }

    /// Makes and applies one write, without a check of room. Returns it with the new metadata of
    /// the client.
    fn write_one(&mut self, now: Time, edit: Edit, seen: Option<&Seen>) -> (Arc<Write>, Seen) {
        let knowledge = self.writer_knowledge(seen, [&*edit.key], []);
        self.follow_clock(now);
        let current = self.get(&edit.key);
        let write = Arc::new(self.draft(now, edit, current, &knowledge, 0));
        self.apply(&write);

        let is_replaced = |dot: &Dot| write.replaces.contains(dot);
        let seen =
            self.seen_after(seen, knowledge, std::slice::from_ref(&write.dot), is_replaced, false);
        (write, seen)
    }

    /// Whether this replica may write. The number of replicas in a version vector is limited.
    pub(crate) fn has_room_to_write(&self) -> bool {
        self.context.has_room_to_begin(&self.me)
    }

    /// Whether a write would leave few enough siblings on a key with these versions. It leaves
    /// those that its writer has not seen.
    pub(super) fn may_add_sibling(&self, current: &[Version], knowledge: &WriterKnowledge) -> bool {
        let unseen = current.len() - self.seen_versions(current, knowledge).len();
        !Bound::Siblings.is_reached(unseen, MAX_SIBLINGS)
    }

    /// Whether a client has seen any of these versions.
    pub(super) fn has_seen_any(&self, current: &[Version], knowledge: &WriterKnowledge) -> bool {
        !self.seen_versions(current, knowledge).is_empty()
    }

    /// Those of a key's `current` versions that a client has seen, the default one first.
    fn seen_versions(&self, current: &[Version], knowledge: &WriterKnowledge) -> Vec<Dot> {
        let dots = current.iter().map(|version| &version.dot);
        let Some(seen) = &knowledge.seen else { return dots.cloned().collect() };

        let clock = self.seals.view(&seen.clock);
        let seen_dots = dots.filter(|dot| {
            clock.contains(dot)
                || seen.extra.binary_search(dot).is_ok()
                || knowledge.implied.contains(dot)
        });
        seen_dots.cloned().collect()
    }

    /// Makes edits of different keys for one client: all of them, or none. `seen` is what the
    /// client has seen. Without it, the client counts as having seen everything that this replica
    /// has. Returns none, and changes nothing, if the store would then hold more than `most` bytes.
    ///
    /// Each edit becomes a write with the next dot of this replica, and other replicas apply them
    /// in one step. The writer of one edit does not count as having seen the others, so they do not
    /// replace each other's versions.
    pub(crate) fn edit_within(
        &mut self,
        most: usize,
        now: Time,
        edits: Vec<Edit>,
        seen: Option<&Seen>,
    ) -> Option<EditResult> {
        let knowledge = self.writer_knowledge(seen, edits.iter().map(|edit| &*edit.key), []);
        self.edit_with_knowledge(most, now, edits, seen, knowledge)
    }

    /// Makes the edits of one client, all or none, like [`edit_within`](Self::edit_within). `seen`
    /// is the metadata that the client has sent, and `knowledge` is what it counts as having seen.
    /// None if the store would then hold more than `most` bytes.
    pub(super) fn edit_with_knowledge(
        &mut self,
        most: usize,
        now: Time,
        edits: Vec<Edit>,
        seen: Option<&Seen>,
        knowledge: WriterKnowledge,
    ) -> Option<EditResult> {
        // Lamport times follow the wall clock, so that the later of two siblings is shown first.
        self.follow_clock(now);

        // All writes are drafted before the first one is applied, so that a full store can refuse
        // them together.
        let mut drafts = Vec::new();
        let mut edited = Vec::new();
        let mut growth = Growth::default();
        for edit in edits {
            // The search for a key is the largest cost of a write, so it is made once.
            let current = self.get(&edit.key);
            let is_new = current.is_empty();
            let is_delete = edit.value.is_none();
            if is_new && is_delete {
                edited.push(Edited::Absent);
                continue;
            }

            let first_draft = drafts.len();
            let dot = self.add_drafts(now, edit, current, &knowledge, &mut drafts);
            for write in &drafts[first_draft..] {
                growth.add(write, current);
            }

            edited.push(if is_delete {
                Edited::Deleted(dot)
            } else if is_new {
                Edited::Created(dot)
            } else {
                Edited::Replaced(dot)
            });
        }
        if !growth.fits(self.bytes(), most) {
            return None;
        }

        // An import is cut into requests at arbitrary lines, so those are no batches.
        if !knowledge.is_restore {
            join_as_batch(&mut drafts);
        }

        // Other replicas apply this replica's writes in order, so a write that they refuse would
        // block all later ones.
        debug_assert!(drafts.iter().all(Write::is_sane), "an own write is invalid: {drafts:?}");
        let writes: Vec<Arc<Write>> = drafts.into_iter().map(Arc::new).collect();
        for write in &writes {
            self.apply(write);
        }

        // In the client's new metadata, its writes take the place of the versions that they have
        // replaced.
        let dots: Vec<Dot> = writes.iter().map(|write| write.dot.clone()).collect();
        let replaced: BTreeSet<&Dot> = writes.iter().flat_map(|write| &write.replaces).collect();
        let saw_absence = edited.contains(&Edited::Absent);
        let seen =
            self.seen_after(seen, knowledge, &dots, |dot| replaced.contains(&dot), saw_absence);
        Some(EditResult { writes, edited, seen })
    }

    /// Adds the write of one edit to the `drafts` of its request, and returns its dot. `current`
    /// has the versions of its key.
    ///
    /// A write has to remove each version of its key that its client has seen. It removes those
    /// that its `past` lists, and `replaces` repeats the ones that this replica has. But a past has
    /// room for only a limited number. So if the client has seen more, extra deletes remove the
    /// others just before the write.
    fn add_drafts(
        &self,
        now: Time,
        edit: Edit,
        current: &[Version],
        knowledge: &WriterKnowledge,
        drafts: &mut Vec<Write>,
    ) -> Dot {
        let mut write = self.draft(now, edit, current, knowledge, drafts.len() as u64);

        // `draft` has named the versions from the first on, and the first is the one that readers
        // are shown by default. So no delete removes it, and the key shows no other value in
        // between.
        let mut unnamed = self.seen_versions(current, knowledge);
        let named: BTreeSet<&Dot> = write.replaces.iter().collect();
        unnamed.retain(|dot| !named.contains(&dot));

        // Each delete takes over the write's dot and Lamport time, and the write gets the next
        // ones.
        for replaces in unnamed.chunks(Bound::Replaced.of(MAX_REPLACED)) {
            // The delete lists as seen only the versions that it is to remove. So `own`, the number
            // of this replica's earlier writes that count as seen, is 0. The write's past goes into
            // `floor`, which makes replicas wait for it and removes nothing. This replica needs no
            // entry there, since its writes are applied in order.
            let past = Seen {
                extra: replaces.to_vec(),
                floor: write.past.bound().without(&self.me),
                ..Seen::default()
            };
            drafts.push(Write {
                dot: write.dot.clone(),
                past,
                own: 0,
                lamport: write.lamport,
                at: now,
                key: write.key.clone(),
                replaces: replaces.to_vec(),
                value: None,
                more: false,
            });
            write.dot.count += 1;
            write.lamport = write.lamport.saturating_add(1).min(MAX_COUNT);
        }

        let dot = write.dot.clone();
        drafts.push(write);
        dot
    }

    /// Builds a write of this replica without applying it. `current` has the versions of its key.
    /// `before` is the number of earlier writes of the request that are not applied either.
    fn draft(
        &self,
        now: Time,
        Edit { key, value }: Edit,
        current: &[Version],
        knowledge: &WriterKnowledge,
        before: u64,
    ) -> Write {
        let mut replaces = self.seen_versions(current, knowledge);
        let mut past = match self.whole_past(knowledge) {
            Some(past) => past,
            None => self.short_past(current, &replaces, knowledge, before),
        };

        // Other replicas refuse a write that replaces a version outside its past, and a short past
        // may lack some.
        let clock = self.seals.view(&past.clock);
        replaces.retain(|dot| clock.contains(dot) || past.extra.contains(dot));

        // The past needs no entry for this replica, because every replica applies its writes in
        // order anyway. `own` keeps the number of those that the client has seen.
        let own = clock.count(&self.me);
        past.clock.remove_up_to(&self.me, MAX_COUNT);
        past.floor.remove_up_to(&self.me, MAX_COUNT);

        // A sibling that is here already is older, whatever the clock of its writer has shown. So
        // the write gets a later Lamport time.
        let sibling = current.iter().find(|version| !replaces.contains(&version.dot));
        let sibling_lamport = sibling.map_or(0, |sibling| sibling.lamport);
        let lamport = self.lamport.saturating_add(before).max(sibling_lamport);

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
            more: false,
        }
    }

    /// All that a client has seen, if the store is small and a write can list it.
    fn whole_past(&self, knowledge: &WriterKnowledge) -> Option<Seen> {
        if self.is_large() || !knowledge.is_explicit || knowledge.is_restore {
            return None;
        }
        let Some(seen) = &knowledge.seen else { return Some(Seen::of(self.context.clone())) };

        let has_many_writers = seen.clock.len().max(seen.floor.len()) > self.bounds.entries;
        let has_many_singles = seen.extra.len() > MAX_EXTRA;
        if Bound::Writers.note(has_many_writers || has_many_singles) {
            return None;
        }
        Some(seen.clone())
    }

    /// A compact causal past for a write that cannot list all that its client has seen. `before` is
    /// the number of earlier writes of the request.
    ///
    /// `clock` and `extra` of the result count as seen, and name the versions that the write
    /// `replaces`. Its `floor` only makes other replicas wait: for the client's past, and for each
    /// write that has removed a version of the key here.
    fn short_past(
        &self,
        current: &[Version],
        replaces: &[Dot],
        knowledge: &WriterKnowledge,
        before: u64,
    ) -> Seen {
        // A client that reads the value will count as having seen this past too. So it begins with
        // what the writer had seen, as far as a few entries can name that.
        let mut past = self.passed_on(knowledge);

        // The replaced versions are added as single writes, as far as there is room. Separate
        // deletes remove the rest (`add_drafts`).
        let clock = self.seals.view(&past.clock);
        let unnamed =
            replaces.iter().filter(|dot| !clock.contains(dot) && !past.extra.contains(dot));
        let mut unnamed: Vec<Dot> = unnamed.cloned().collect();
        unnamed.truncate(Bound::Replaced.applied_to(unnamed.len(), MAX_REPLACED));
        past.extra.extend(unnamed);

        // The heads are the writes on which no other one depends. They imply all writes that this
        // replica has, so they are always enough. Entries that `clock` has already are left out.
        let has_sent_metadata = knowledge.seen.is_some();
        past.floor = match self.floor_shorter_than_heads(current, knowledge) {
            Some(floor) => floor,
            // A shorter floor is made from the client's metadata. Without any, the request's first
            // write has got the heads, and this one is applied after it. With metadata, the earlier
            // writes may all have got shorter floors.
            None if before > 0 && !has_sent_metadata => VersionVector::new(),
            None => self.heads.clone(),
        };
        past.floor.retain(|replica, count| past.clock.get(replica) < count);
        past
    }

    /// The writes on which a write to a key with the `current` versions has to depend, if the heads
    /// are too many and these writes take fewer entries.
    fn floor_shorter_than_heads(
        &self,
        current: &[Version],
        knowledge: &WriterKnowledge,
    ) -> Option<VersionVector> {
        if self.heads.len() <= self.bounds.entries {
            return None;
        }

        // A version of the key was removed by a delete, or by a write in the past of a current
        // version.
        let mut floor = knowledge.seen.as_ref()?.bound();
        floor.merge(&self.deletes);
        for version in current {
            floor.add(&version.dot);
        }

        (floor.len() < self.heads.len()).then_some(floor)
    }

    /// The part of a client's past that the readers of its value count as having seen: all of it if
    /// it has few entries, and otherwise its anchors.
    fn passed_on(&self, knowledge: &WriterKnowledge) -> Seen {
        if knowledge.is_restore {
            return Seen::default();
        }

        let (clock, extra) = match &knowledge.seen {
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
}

/// The bytes by which the writes of a request change the store.
#[derive(Default)]
struct Growth {
    /// These two count only the text of values.
    new_values: usize,
    old_values: usize,
    /// These two count keys and metadata too, as the size of the store does.
    added: usize,
    freed: usize,
}

impl Growth {
    /// Counts a write to a key with the `current` versions.
    fn add(&mut self, write: &Write, current: &[Version]) {
        for version in current.iter().filter(|version| write.replaces.contains(&version.dot)) {
            self.old_values += version.value.text().len();
            self.freed += version.size();
        }

        self.new_values += write.value.as_ref().map_or(0, |value| value.text().len());
        self.added += write.version_size();
        if current.is_empty() {
            self.added += key_size(&write.key);
        }
    }

    /// Whether a client may make the writes in a store that has `bytes`, and may have `most`.
    /// Deletes are always allowed, and so are writes whose values take no more bytes than those
    /// that they replace. Otherwise a client could not shrink a full store. Such a write may still
    /// add metadata, which is bounded by the names of the replicas that write.
    fn fits(&self, bytes: usize, most: usize) -> bool {
        self.new_values <= self.old_values || bytes - self.freed + self.added <= most
    }
}

/// Marks the writes of one request as a batch, and gives them one Lamport time. Of two concurrent
/// batches, the same one is then shown first at each key that both have written.
fn join_as_batch(drafts: &mut [Write]) {
    let lamport = drafts.iter().map(|draft| draft.lamport).max().unwrap_or(0);
    let count = drafts.len();
    for (index, draft) in drafts.iter_mut().enumerate() {
        draft.more = index + 1 < count;
        draft.lamport = lamport;
    }
}
