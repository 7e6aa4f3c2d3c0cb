//! Checks what the replicas of the store show (invariant 7 of docs/design/invariants.md), and
//! simulates their disks.
//!
//! The checker records every write. A replica must show exactly the values that follow from the
//! writes in its version vector: each value whose write it has seen, unless it has also seen a
//! write that overwrote the value. So a replica shows nothing without its causal past, shows no
//! value that was overwritten or deleted, and loses nothing. Two replicas with the same writes show
//! the same.
//!
//! The checker also records the values that each client was shown. A write replaces just those of
//! them that are still there, and no value that the client was never shown. If a client saw that a
//! value is gone, no replica serves it that value later.

use std::sync::Arc;

use rumormill::proto::base::bound::Bound;
use rumormill::proto::base::replica_name::{Replica, is_anchor_name, run_of};
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::base::version_vector::{Dot, Seen, VersionVector};
use rumormill::proto::kv::request::{Done, Reply, StoreChange, StoreError, seen_of};
use rumormill::proto::kv::store::StoreState;
use rumormill::proto::kv::write::{Edited, Version, Write};

use super::disk::Content;
use super::volume::bytes_of;

/// The disk of a peer's replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaDisk {
    name: Option<Replica>,
    context: SortedMap<Replica, u64>,
    lamport: u64,
    seals: Vec<Arc<Write>>,
    versions: SortedMap<Arc<str>, Vec<Version>>,
}

impl Content for ReplicaDisk {
    type Change = StoreChange;

    fn keep(&mut self, change: StoreChange) {
        match change {
            StoreChange::Named(name) => self.name = Some(name),
            StoreChange::Write(write) => {
                self.has(write.dot.replica.clone(), write.dot.count);
                self.lamport = self.lamport.max(write.lamport);
                if write.is_seal() {
                    for last in &write.replaces {
                        if self.context.get(&last.replica).is_some_and(|count| *count <= last.count)
                        {
                            self.context.remove(&last.replica);
                        }
                    }
                    self.seals.push(write);
                }
            }
            StoreChange::Versions(key, versions) => {
                self.versions.insert(key, versions);
            }
            StoreChange::Seen(context, lamport) => {
                context.iter().for_each(|(name, count)| self.has(name.clone(), count));
                self.lamport = self.lamport.max(lamport);
            }
        }
        self.versions.retain(|_, versions| !versions.is_empty());
    }
}

impl ReplicaDisk {
    /// The replica as a process that starts now would load it.
    pub fn store(&self) -> StoreState {
        let name = self.name.clone().unwrap_or_else(|| "".into());
        let seals = self.seals.iter().cloned();
        StoreState::recovered(name, self.context(), self.lamport, seals, self.versions.clone())
    }

    /// The bytes of the stored keys and values.
    pub fn bytes(&self) -> u64 {
        self.versions.iter().map(|(key, versions)| bytes_of(key, versions)).sum()
    }

    fn has(&mut self, name: Replica, count: u64) {
        let of = self.context.entry(name).or_default();
        *of = count.max(*of);
    }

    /// The version vector of the stored data.
    pub fn context(&self) -> VersionVector {
        self.context.iter().map(|(name, count)| (name.clone(), *count)).collect()
    }
}

/// True if a replica of that name made the write, the seal or the anchor.
fn is_by(dot: &Dot, name: &str) -> bool {
    let maker = dot.replica.strip_suffix('!').unwrap_or(&dot.replica);
    maker == name || run_of(maker).is_some_and(|run| Some(run) == run_of(name))
}

/// True if the writer had seen `dot`, according to its version vector.
fn had_seen(write: &Write, past: &VersionVector, dot: &Dot) -> bool {
    let own = dot.replica == write.dot.replica && dot.count <= write.own;
    own || past.contains(dot) || write.past.extra.contains(dot)
}

/// Every write of a run.
#[derive(Default)]
pub struct Stores {
    writes: SortedMap<Dot, Arc<Write>>,
    /// The seals among all writes.
    seals: SortedMap<Dot, Arc<Write>>,
    /// For each open request its keys, and the token of the earlier answer whose metadata the
    /// client sent.
    asking: SortedMap<u64, (Vec<Arc<str>>, Option<u64>)>,
    /// The writes that a client had seen when a request was answered, by token.
    knew: SortedMap<u64, SortedSet<Dot>>,
    /// The writes whose values were gone for the client. It had replaced them itself, or had seen a
    /// value whose writer had.
    gone: SortedMap<u64, SortedSet<Dot>>,
    gone_at: SortedMap<Dot, SortedSet<Dot>>,
    knew_at: SortedMap<Dot, SortedSet<Dot>>,
    /// The versions that a client has read or written itself, by token.
    used: SortedMap<u64, SortedSet<Dot>>,
    /// The versions that the last answer to a client has shown or written, by token.
    shown: SortedMap<u64, SortedSet<Dot>>,
    /// The writes that a client has seen because it has written without metadata, by token.
    assumed: SortedMap<u64, SortedSet<Dot>>,
    /// The context of each write's replica right before it.
    context_before: SortedMap<Dot, VersionVector>,
    /// Whether some nodes speak a protocol version before 13, so that metadata may have an earlier form.
    pub has_earlier_releases: bool,
    /// Whether a replica has served a client without remembering all its anchors.
    has_lacked_anchors: bool,
}

impl Stores {
    /// Called when a client sends a request, with the token of an earlier answer if it sends that
    /// metadata.
    pub fn asks(&mut self, token: u64, keys: Vec<Arc<str>>, before: Option<u64>) {
        self.asking.insert(token, (keys, before));
    }

    /// Called before a replica stores changes. Returns an error if they are wrong.
    pub fn keeps(&mut self, store: &StoreState, changes: &[StoreChange]) -> Option<String> {
        for (index, change) in changes.iter().enumerate() {
            let StoreChange::Write(write) = change else { continue };
            match self.writes.get(&write.dot) {
                Some(known) if known == write => {}
                Some(known) => return Some(format!("{write:?} has the dot of {known:?}")),
                None if is_by(&write.dot, store.name()) => {
                    self.made(write);
                    self.note_context(store, &write.dot, &changes[index..]);
                }
                None => return Some(format!("takes {write:?}, which nobody has made")),
            }
        }
        None
    }

    /// Records the context of a replica before a new write. `later` are that write and the rest of its turn.
    fn note_context(&mut self, store: &StoreState, dot: &Dot, later: &[StoreChange]) {
        let is_later = |replica: &Replica, count: u64| {
            let is_it = |change: &StoreChange| matches!(change, StoreChange::Write(write) if write.dot.replica == *replica && write.dot.count == count);
            later.iter().any(is_it)
        };
        let before = |(replica, count): (&Replica, u64)| {
            (
                replica.clone(),
                (1..=count).rev().find(|count| !is_later(replica, *count)).unwrap_or(0),
            )
        };
        let context = self.full(store.context()).iter().map(before).collect();
        self.context_before.insert(dot.clone(), context);
        self.has_lacked_anchors |= !is_anchor_name(&dot.replica) && !self.remembers_anchors(store);
    }

    /// Whether a replica remembers each anchor that it has applied.
    fn remembers_anchors(&self, store: &StoreState) -> bool {
        let is_kept = |dot: &Dot| {
            let mut chains =
                store.anchor_chains().iter().filter(|chain| chain.maker == dot.replica);
            chains.any(|chain| chain.anchors.iter().any(|(number, _)| *number == dot.count))
        };
        self.writes.keys().filter(|dot| is_anchor_name(&dot.replica) && store.has(dot)).all(is_kept)
    }

    /// Called when a process has ended, with its own writes that are on its disk. The others never
    /// left the process.
    pub fn ends(&mut self, name: &Replica, kept: &VersionVector) {
        let kept = self.full(kept);
        self.writes.retain(|dot, _| !is_by(dot, name) || kept.contains(dot));
        self.seals.retain(|dot, _| self.writes.contains_key(dot));
    }

    /// Called when a replica answers a client. Returns an error if the answer is wrong.
    pub fn answers(
        &mut self,
        token: u64,
        reply: &Reply,
        store: &StoreState,
        disk: &VersionVector,
    ) -> Option<String> {
        let (keys, before) = self.asking.remove(&token)?;
        // If several writes failed, the client gets the error of one.
        let (keys, reply) = match reply {
            Err(StoreError::OneOf { key, error }) => (vec![key.clone()], &Err((**error).clone())),
            reply => (keys, reply),
        };
        // These errors contain nothing about the store.
        if matches!(reply, Err(StoreError::Behind | StoreError::Joining | StoreError::Stopped)) {
            return None;
        }
        let seen = seen_of(reply).map(Seen::bound).unwrap_or_default();
        if !self.full(disk).covers(&seen) {
            return Some(format!("answers for {seen}, and has {disk} on its disk"));
        }
        self.has_lacked_anchors |= !self.remembers_anchors(store);
        let earlier = |of: &SortedMap<u64, SortedSet<Dot>>| {
            before.and_then(|before| of.get(&before).cloned())
        };
        let (used, assumed) = (earlier(&self.used), earlier(&self.assumed));
        let last_shown = earlier(&self.shown).unwrap_or_default();
        self.used.insert(token, used.unwrap_or_default());
        self.assumed.insert(token, assumed.unwrap_or_default());
        let known = before.map(|before| self.knew.get(&before).cloned().unwrap_or_default());
        let context = self.full(store.context());
        let lacks = known.iter().flatten().find(|dot| !context.contains(dot));
        if let Some(lacks) = lacks {
            return Some(format!("answers a client that has seen {lacks:?}, and has not"));
        }
        let gone = before.and_then(|before| self.gone.get(&before).cloned()).unwrap_or_default();
        if let Some(back) = store.iter().flat_map(|(_, of)| of).find(|v| gone.contains(&v.dot)) {
            return Some(format!(
                "serves a client that was shown that {:?} is gone, and holds it",
                back.dot
            ));
        }
        match reply {
            Ok(Done { edited, versions, .. }) if versions.is_empty() => {
                self.gone.insert(token, gone);
                self.edited(token, keys.iter().zip(edited), known.as_ref(), &last_shown, store)
            }
            Ok(Done { versions, .. }) | Err(StoreError::Unseen { versions, .. }) => {
                let mut known = known.unwrap_or_default();
                for version in versions {
                    known.extend(self.behind(&version.dot));
                    self.used.entry(token).or_default().insert(version.dot.clone());
                    self.shown.entry(token).or_default().insert(version.dot.clone());
                }
                self.knew.insert(token, known);
                let shown = versions.iter().map(|version| &version.dot);
                self.is_shown(token, keys.first()?, gone, shown);
                None
            }
            Err(StoreError::NotFound(_)) => {
                self.knew.insert(token, known.unwrap_or_default());
                self.is_shown(token, keys.first()?, gone, []);
                None
            }
            _ => None,
        }
    }

    /// Checks an answer to several writes that were made together.
    fn edited<'a>(
        &mut self,
        token: u64,
        edits: impl Iterator<Item = (&'a Arc<str>, &'a Edited)>,
        known: Option<&SortedSet<Dot>>,
        last_shown: &SortedSet<Dot>,
        store: &StoreState,
    ) -> Option<String> {
        let (mut knows, mut wrong) = (known.cloned().unwrap_or_default(), None);
        self.knew.insert(token, knows.clone());
        let mut first_context = None;
        for (key, edited) in edits {
            if let Some(dot) = edited.dot() {
                // The writes of one request have not seen each other.
                if let Some(context) = self.context_before.get_mut(dot) {
                    *context = first_context.get_or_insert_with(|| context.clone()).clone();
                }
                wrong = wrong.or(self.wrote(token, dot.clone(), known.cloned(), last_shown, store));
                knows.extend(self.knew.remove(&token).unwrap_or_default());
            }
            self.knew.insert(token, knows.clone());
            let mut gone = self.gone.remove(&token).unwrap_or_default();
            if Bound::MetadataWrites.was_reached() || Bound::Writers.was_reached() {
                // A value that the metadata has forgotten may still stand beside the write at another replica.
                let write = edited.dot().and_then(|dot| self.writes.get(dot));
                gone.extend(write.iter().flat_map(|write| &write.replaces).cloned());
                self.gone.insert(token, gone);
            } else {
                self.is_shown(token, key, gone, edited.dot());
            }
            // `wrote` judges the values that the write has left.
            let stands = |dot: &Dot| store.get(key).iter().any(|version| version.dot == *dot);
            self.gone.entry(token).or_default().retain(|dot| !stands(dot));
            if let Some(dot) = edited.dot() {
                // A client that is shown this write may only use replicas that have the earlier
                // ones as well.
                let gone = self.gone.get(&token).cloned().unwrap_or_default();
                self.gone_at.insert(dot.clone(), gone);
            }
        }
        wrong
    }

    /// Records that a client was shown exactly these values of a key. Every other value that it had
    /// seen is gone for it. So are the values that the writers of these had replaced.
    fn is_shown<'a>(
        &mut self,
        token: u64,
        key: &str,
        mut gone: SortedSet<Dot>,
        shown: impl IntoIterator<Item = &'a Dot>,
    ) {
        let shown: SortedSet<&Dot> = shown.into_iter().collect();
        let known = self.knew.get(&token).into_iter().flatten();
        let of_key = |dot: &&Dot| self.writes.get(dot).is_some_and(|write| &*write.key == key);
        gone.extend(known.filter(of_key).filter(|dot| !shown.contains(dot)).cloned());
        gone.extend(shown.into_iter().filter_map(|dot| self.gone_at.get(dot)).flatten().cloned());
        self.gone.insert(token, gone);
    }

    /// The writes that a client has seen after it was shown a write: the write itself, and those
    /// that its own client had seen.
    fn behind(&self, dot: &Dot) -> SortedSet<Dot> {
        let mut all = match (self.knew_at.get(dot), self.writes.get(dot)) {
            (Some(known), _) => known.clone(),
            // The client got no answer, or sent no metadata. So only the write's own version vector
            // counts.
            (None, Some(write)) => self.told(write),
            (None, None) => SortedSet::new(),
        };
        all.insert(dot.clone());
        all
    }

    fn told(&self, write: &Write) -> SortedSet<Dot> {
        let mut past = self.full(&write.past.clock);
        let anchors = self.writes.values().filter(|anchor| is_anchor_name(&anchor.dot.replica));
        let named: Vec<&VersionVector> = anchors
            .filter(|anchor| past.contains(&anchor.dot))
            .map(|anchor| &anchor.past.floor)
            .collect();
        named.into_iter().for_each(|writes| past.merge(writes));
        let past = self.full(&past);
        self.writes.keys().filter(|dot| had_seen(write, &past, dot)).cloned().collect()
    }

    fn made(&mut self, write: &Arc<Write>) {
        self.writes.insert(write.dot.clone(), write.clone());
        if write.is_seal() {
            self.seals.insert(write.dot.clone(), write.clone());
        }
    }

    /// A version vector with all writes that its seals replace.
    fn full(&self, clock: &VersionVector) -> VersionVector {
        let mut all = clock.clone();
        let mut more = true;
        let mut seals: Vec<&Arc<Write>> = self.seals.values().collect();
        while std::mem::take(&mut more) {
            seals.retain(|seal| {
                let is_in = all.contains(&seal.dot);
                if is_in {
                    more = true;
                    all.merge(&seal.past.clock);
                    seal.replaces.iter().for_each(|last| all.add(last));
                }
                !is_in
            });
        }
        all
    }

    /// Checks the answer to a write by a client that had seen `known`.
    fn wrote(
        &mut self,
        token: u64,
        dot: Dot,
        known: Option<SortedSet<Dot>>,
        last_shown: &SortedSet<Dot>,
        store: &StoreState,
    ) -> Option<String> {
        let write = self.writes.get(&dot)?.clone();
        let has_metadata = known.is_some();
        // A client that sends no metadata counts as having seen all writes of the replica.
        let known = known.unwrap_or_else(|| {
            let context = &self.context_before[&dot];
            let all: SortedSet<Dot> =
                self.writes.keys().filter(|dot| context.contains(dot)).cloned().collect();
            self.assumed.insert(token, all.clone());
            all
        });
        if let Some(lost) = write.replaces.iter().find(|replaced| !known.contains(replaced)) {
            return Some(format!("{write:?} replaces {lost:?}, which its client never saw"));
        }
        let has_anchors = !self.has_lacked_anchors;
        let is_replaced = |version: &&Version| match &version.dot {
            dot if !has_metadata => known.contains(dot),
            // Full metadata still has the values of the last read. That may take a note, and room for its floor.
            dot if Bound::MetadataWrites.was_reached() => {
                last_shown.contains(dot)
                    && has_anchors
                    && !self.has_earlier_releases
                    && !Bound::MetadataFloor.was_reached()
            }
            // A value no longer passes on all that its writer had seen.
            dot if Bound::Writers.was_reached() => {
                self.used[&token].contains(dot) || has_anchors && self.assumed[&token].contains(dot)
            }
            dot => known.contains(dot),
        };
        let stands = store.get(&write.key).iter().find(is_replaced);
        self.used.entry(token).or_default().insert(dot.clone());
        if let Some(version) = stands {
            return Some(format!(
                "{:?} stands beside {write:?}, whose client had seen it",
                version.dot
            ));
        }
        let mut all = known.clone();
        all.insert(dot.clone());
        self.knew_at.insert(dot, known);
        self.knew.insert(token, all);
        None
    }

    /// Returns an error if a replica shows wrong values.
    pub fn judge(&self, store: &StoreState) -> Option<String> {
        let context = &self.full(store.context());
        let mut stands: SortedMap<&str, SortedSet<&Dot>> = SortedMap::new();
        let mut writes: SortedMap<&str, Vec<&Write>> = SortedMap::new();
        for (replica, count) in context.iter() {
            for count in 1..=count {
                let dot = Dot { replica: replica.clone(), count };
                let Some((dot, write)) = self.writes.get_key_value(&dot) else {
                    return Some(format!("has seen {dot:?}, which nobody has made"));
                };
                let ends = write.is_seal().then_some(&write.replaces).into_iter().flatten();
                if !write.past.is_within(context) || !ends.clone().all(|dot| context.contains(dot))
                {
                    return Some(format!("has seen {dot:?} and not what it rests on"));
                }
                writes.entry(&write.key).or_default().push(write);
                if write.value.is_some() {
                    stands.entry(&write.key).or_default().insert(dot);
                }
            }
        }
        for (key, dots) in &mut stands {
            let writes = writes.get(key).map_or(&[][..], Vec::as_slice);
            let pasts = writes.iter().map(|write| self.full(&write.past.clock));
            let pasts: Vec<VersionVector> = pasts.collect();
            dots.retain(|dot| {
                !writes.iter().zip(&pasts).any(|(write, past)| had_seen(write, past, dot))
            });
        }
        stands.retain(|_, dots| !dots.is_empty());
        let shown: SortedMap<&str, SortedSet<&Dot>> =
            store.iter().map(|(key, of)| (&**key, of.iter().map(|v| &v.dot).collect())).collect();
        (shown != stands).then(|| format!("shows {shown:?}, and by what it has seen {stands:?}"))
    }
}
