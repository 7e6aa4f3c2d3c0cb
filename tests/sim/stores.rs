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

use rumormill::proto::base::replica_name::Replica;
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::base::version_vector::{Dot, Seen, VersionVector};
use rumormill::proto::kv::request::{Done, Reply, StoreChange, StoreError, seen_of};
use rumormill::proto::kv::store::StoreState;
use rumormill::proto::kv::write::{Edited, Version, Write};

use super::disk::Content;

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

    fn has(&mut self, name: Replica, count: u64) {
        let of = self.context.entry(name).or_default();
        *of = count.max(*of);
    }

    /// The version vector of the stored data.
    pub fn context(&self) -> VersionVector {
        self.context.iter().map(|(name, count)| (name.clone(), *count)).collect()
    }

    pub fn name(&self) -> Option<&Replica> {
        self.name.as_ref()
    }
}

/// True if a replica of that name made the write.
fn is_by(dot: &Dot, name: &str) -> bool {
    dot.replica.strip_suffix('!').unwrap_or(&dot.replica) == name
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
    /// Whether a store has had more than 16 writers. A value then does not pass on all that its writer had seen.
    has_many_writers: bool,
}

impl Stores {
    /// Called when a client sends a request, with the token of an earlier answer if it sends that
    /// metadata.
    pub fn asks(&mut self, token: u64, keys: Vec<Arc<str>>, before: Option<u64>) {
        self.asking.insert(token, (keys, before));
    }

    /// Called before a replica stores changes. Returns an error if they are wrong.
    pub fn keeps(&mut self, store: &StoreState, changes: &[StoreChange]) -> Option<String> {
        for change in changes {
            let StoreChange::Write(write) = change else { continue };
            match self.writes.get(&write.dot) {
                Some(known) if known == write => {}
                Some(known) => return Some(format!("{write:?} has the dot of {known:?}")),
                None if is_by(&write.dot, store.name()) => self.made(write),
                None => return Some(format!("takes {write:?}, which nobody has made")),
            }
        }
        None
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
        self.has_many_writers |= store.context().iter().count() > 16;
        let used = before.and_then(|before| self.used.get(&before).cloned());
        self.used.insert(token, used.unwrap_or_default());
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
                self.edited(token, keys.iter().zip(edited), known.as_ref(), store)
            }
            Ok(Done { versions, .. }) | Err(StoreError::Unseen { versions, .. }) => {
                let mut known = known.unwrap_or_default();
                for version in versions {
                    known.extend(self.behind(&version.dot));
                    self.used.entry(token).or_default().insert(version.dot.clone());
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
        store: &StoreState,
    ) -> Option<String> {
        let (mut knows, mut wrong) = (known.cloned().unwrap_or_default(), None);
        self.knew.insert(token, knows.clone());
        for (key, edited) in edits {
            if let Some(dot) = edited.dot() {
                wrong = wrong.or(self.wrote(token, dot.clone(), known.cloned(), store));
                knows.extend(self.knew.remove(&token).unwrap_or_default());
            }
            self.knew.insert(token, knows.clone());
            let gone = self.gone.remove(&token).unwrap_or_default();
            self.is_shown(token, key, gone, edited.dot());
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
        let past = self.full(&write.past.clock);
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
        store: &StoreState,
    ) -> Option<String> {
        let write = self.writes.get(&dot)?.clone();
        let has_to_use = self.has_many_writers && known.is_some();
        // A client that sends no metadata counts as having seen all writes of the replica.
        let known = known.unwrap_or_else(|| self.told(&write));
        if let Some(lost) = write.replaces.iter().find(|replaced| !known.contains(replaced)) {
            return Some(format!("{write:?} replaces {lost:?}, which its client never saw"));
        }
        let used = self.used.entry(token).or_default();
        let replaced = if has_to_use { &*used } else { &known };
        let stands = store.get(&write.key).iter().find(|version| replaced.contains(&version.dot));
        used.insert(dot.clone());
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
