//! Checks what the replicas of the store show (invariant 7 of docs/design/invariants.md), and
//! simulates their disks.
//!
//! The checker records every write. A replica must show exactly the values that follow from the
//! writes in its version vector: each value whose write it has seen, unless it has also seen a
//! write that overwrote the value. So a replica shows nothing without its causal past, shows no
//! value that was overwritten or deleted, and loses nothing. Two replicas with the same writes show
//! the same. No replica has a part of a batch, in its memory or on its disk.
//!
//! The checker also records the values that each client was shown. A write replaces just those of
//! them that are still there, and no value that the client was never shown. If a client saw that a
//! value is gone, no replica serves it that value later.
//!
//! The checker follows a client by tokens. Each request has a token, and may name the earlier one
//! whose answer's metadata it sends. What the client knows after an answer is recorded under that
//! answer's token. A write is named by its *dot*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::bound::Bound;
use rumormill::internals::proto::base::replica_name::{Replica, is_anchor_name, run_of};
use rumormill::internals::proto::base::version_vector::{Dot, Seen, VersionVector};
use rumormill::internals::proto::kv::request::{Done, Reply, StoreChange, StoreError, seen_of};
use rumormill::internals::proto::kv::store::StoreState;
use rumormill::internals::proto::kv::write::{Edited, Version, Write};

use super::disk::Content;
use super::volume::bytes_of;

/// A set of writes.
type Dots = BTreeSet<Dot>;

/// The disk of a peer's replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaDisk {
    name: Option<Replica>,
    context: BTreeMap<Replica, u64>,
    lamport: u64,
    seals: Vec<Arc<Write>>,
    versions: BTreeMap<Arc<str>, Vec<Version>>,
}

impl Content for ReplicaDisk {
    type Change = StoreChange;

    /// Applies a change that has become durable. The disk has the versions, the version vector and
    /// the seals. Of any other write only its dot and its Lamport time stay.
    fn keep(&mut self, change: StoreChange) {
        match change {
            StoreChange::Named(name) => self.name = Some(name),
            StoreChange::Write(write) => {
                self.raise_count(write.dot.replica.clone(), write.dot.count);
                self.lamport = self.lamport.max(write.lamport);
                if write.is_seal() {
                    self.keep_seal(write);
                }
            }
            // A delete leaves no tombstone.
            StoreChange::Versions(key, versions) if versions.is_empty() => {
                self.versions.remove(&key);
            }
            StoreChange::Versions(key, versions) => {
                self.versions.insert(key, versions);
            }
            StoreChange::Seen(context, lamport) => {
                for (name, count) in context.iter() {
                    self.raise_count(name.clone(), count);
                }
                self.lamport = self.lamport.max(lamport);
            }
            StoreChange::CutBack(last) => {
                self.context.remove(&last.replica);
                if last.count > 0 {
                    self.raise_count(last.replica, last.count);
                }
            }
        }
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

    fn raise_count(&mut self, name: Replica, count: u64) {
        let known = self.context.entry(name).or_default();
        *known = count.max(*known);
    }

    /// Stores a seal. It takes the place of the entries that it covers in the version vector.
    fn keep_seal(&mut self, seal: Arc<Write>) {
        for last in &seal.replaces {
            if self.context.get(&last.replica).is_some_and(|count| *count <= last.count) {
                self.context.remove(&last.replica);
            }
        }
        self.seals.push(seal);
    }

    /// The version vector of the stored data.
    pub fn context(&self) -> VersionVector {
        self.context.iter().map(|(name, count)| (name.clone(), *count)).collect()
    }
}

/// True if this replica can have made the write. A write-off has the name of no replica and no
/// effect, and is made only in the turn that `begins_store`.
fn can_be_new(write: &Write, store: &StoreState, begins_store: bool) -> bool {
    let has_no_effect = write.value.is_none() && write.replaces.is_empty();
    let is_write_off =
        begins_store && has_no_effect && store.write_off().as_ref() == Some(&write.dot);
    is_by(&write.dot, store.name()) || is_sealed_at(write, store.name()) || is_write_off
}

/// True if a replica of that name made the write or the anchor.
fn is_by(dot: &Dot, name: &str) -> bool {
    *dot.replica == *name || run_of(&dot.replica).is_some_and(|run| Some(run) == run_of(name))
}

/// True if a replica at the address of that name made the seal.
fn is_sealed_at(seal: &Write, name: &str) -> bool {
    let address = |name: &str| run_of(name).map(|(address, _)| address);
    seal.is_seal() && address(seal.dot.replica.trim_end_matches('!')) == address(name)
}

/// True if the client that made `write` had seen `dot`. `past` is the write's version vector, with
/// the writes that its seals stand for.
fn had_seen(write: &Write, past: &VersionVector, dot: &Dot) -> bool {
    let is_own = dot.replica == write.dot.replica && dot.count <= write.own;
    is_own || past.contains(dot) || write.past.extra.contains(dot)
}

/// True if these changes include the write with this number of this replica.
fn has_write(changes: &[StoreChange], replica: &Replica, count: u64) -> bool {
    changes.iter().any(|change| match change {
        StoreChange::Write(write) => write.dot.replica == *replica && write.dot.count == count,
        _ => false,
    })
}

/// A request that has no answer yet.
struct OpenRequest {
    keys: Vec<Arc<str>>,
    /// The token of the earlier answer whose metadata the client has sent.
    earlier: Option<u64>,
}

/// The client of a request, as it was when it sent the request.
struct Client {
    token: u64,
    /// The writes that it had seen, or `None` if it has sent no metadata.
    known: Option<Dots>,
    /// The versions that its last answer has shown.
    last_shown: Dots,
}

/// Every write of a run, and what each client has seen.
#[derive(Default)]
pub struct Stores {
    writes: BTreeMap<Dot, Arc<Write>>,
    /// The seals among all writes.
    seals: BTreeMap<Dot, Arc<Write>>,
    /// The replica that has made each seal.
    sealers: BTreeMap<Dot, Replica>,
    /// By token, like the next five tables.
    open_requests: BTreeMap<u64, OpenRequest>,
    /// The writes that a client had seen when a request was answered.
    known: BTreeMap<u64, Dots>,
    /// The writes whose values were gone for the client. It had replaced them itself, or had seen a
    /// value whose writer had.
    gone: BTreeMap<u64, Dots>,
    /// The versions that a client has read or written itself.
    used: BTreeMap<u64, Dots>,
    /// The versions that the last answer to a client has shown.
    shown: BTreeMap<u64, Dots>,
    /// The writes that a client has seen because it has written without metadata.
    assumed: BTreeMap<u64, Dots>,
    /// For each confirmed write, the writes that its client had seen before it.
    known_to_writer: BTreeMap<Dot, Dots>,
    /// For each confirmed write, the values that were gone for its client after it.
    gone_for_writer: BTreeMap<Dot, Dots>,
    /// The context of each write's replica right before it.
    context_before: BTreeMap<Dot, VersionVector>,
    /// For each peer, all writes that its disks have ever had.
    ever_on_disk: BTreeMap<Addr, VersionVector>,
    /// Whether a replica has served a client without remembering all its anchors.
    has_lacked_anchors: bool,
}

/// The writes, and the values of the replicas.
impl Stores {
    /// Checks and records the writes of one turn, before they go to the disk. `store` has applied
    /// them already. `begins_store` is set if the turn has started a new, empty store.
    ///
    /// A replica may store a write that it has just made, or an exact copy of a known one. Returns
    /// the violation if it stores any other.
    pub fn check_changes(
        &mut self,
        store: &StoreState,
        changes: &[StoreChange],
        begins_store: bool,
    ) -> Option<String> {
        for (index, change) in changes.iter().enumerate() {
            let StoreChange::Write(write) = change else { continue };
            match self.writes.get(&write.dot) {
                Some(known) if known == write => {}
                Some(known) => return Some(format!("{write:?} has the dot of {known:?}")),
                None if can_be_new(write, store, begins_store) => {
                    if write.is_seal() {
                        self.sealers.insert(write.dot.clone(), store.name().clone());
                    }
                    self.add_write(write);
                    self.note_context(store, &write.dot, &changes[index..]);
                }
                None => return Some(format!("takes {write:?}, which nobody has made")),
            }
        }
        None
    }

    fn add_write(&mut self, write: &Arc<Write>) {
        self.writes.insert(write.dot.clone(), write.clone());
        if write.is_seal() {
            self.seals.insert(write.dot.clone(), write.clone());
        }
    }

    /// Records the context of a replica before a new write. `later` are that write and the rest of
    /// its turn.
    fn note_context(&mut self, store: &StoreState, dot: &Dot, later: &[StoreChange]) {
        // The store has the whole turn already, so the later writes are taken out of its counts.
        let after_turn = self.unsealed(store.context());
        let before = after_turn.iter().map(|(replica, count)| {
            let earlier = (1..=count).rev().find(|count| !has_write(later, replica, *count));
            (replica.clone(), earlier.unwrap_or(0))
        });
        self.context_before.insert(dot.clone(), before.collect());

        self.has_lacked_anchors |= !is_anchor_name(&dot.replica) && !self.remembers_anchors(store);
    }

    /// Whether a replica remembers each anchor that it has applied.
    fn remembers_anchors(&self, store: &StoreState) -> bool {
        let mut applied =
            self.writes.keys().filter(|dot| is_anchor_name(&dot.replica) && store.has(dot));
        applied.all(|dot| {
            let mut chains =
                store.anchor_chains().iter().filter(|chain| chain.maker == dot.replica);
            chains.any(|chain| chain.anchors.iter().any(|(number, _)| *number == dot.count))
        })
    }

    /// Checks that the version vector of a replica or of its disk has all writes of each batch, or
    /// none. Returns the violation if it ends inside one.
    pub fn check_batches(&self, context: &VersionVector) -> Option<String> {
        let mut last =
            context.iter().map(|(replica, count)| Dot { replica: replica.clone(), count });
        let is_marked = |dot: &Dot| self.writes.get(dot).is_some_and(|write| write.more);
        let cut = last.find(is_marked)?;
        Some(format!("has {cut:?}, and not the rest of its batch"))
    }

    pub fn note_disk(&mut self, peer: Addr, disk: &VersionVector) {
        self.ever_on_disk.entry(peer).or_default().merge(disk);
    }

    /// Checks that a confirmed write has been on as many disks as its answer says. Returns the
    /// violation if it has not.
    pub fn check_copies(&self, reply: &Reply) -> Option<String> {
        let done = reply.as_ref().ok().filter(|done| done.copies > 1)?;
        let write = done.edited.last()?.dot()?;
        let disks = self.ever_on_disk.values().filter(|disk| self.unsealed(disk).contains(write));
        let copies = disks.count();
        (copies < done.copies)
            .then(|| format!("confirms {} copies of {write:?}, which has {copies}", done.copies))
    }

    /// Forgets the writes that were lost with the process of a replica. `on_disk` is the version
    /// vector of its disk. Its anchors and seals that are not there never left the process. The
    /// writes of its clients may have.
    pub fn process_ended(&mut self, name: &Replica, on_disk: &VersionVector) {
        let on_disk = self.unsealed(on_disk);
        let is_own = |dot: &Dot| is_by(dot, name) || self.sealers.get(dot) == Some(name);
        let is_held = |dot: &Dot| is_own(dot) && *dot.replica != **name;
        self.writes.retain(|dot, _| !is_held(dot) || on_disk.contains(dot));
        self.seals.retain(|dot, _| self.writes.contains_key(dot));
    }

    /// A version vector with all writes that its seals stand for.
    fn unsealed(&self, clock: &VersionVector) -> VersionVector {
        let mut all = clock.clone();

        // A seal may cover earlier seals. So this goes on until a pass finds no further one.
        let mut unused: Vec<&Arc<Write>> = self.seals.values().collect();
        loop {
            let unused_before = unused.len();
            unused.retain(|seal| {
                let is_included = all.contains(&seal.dot);
                if is_included {
                    all.merge(&seal.past.clock);
                    for last in &seal.replaces {
                        all.add(last);
                    }
                }
                !is_included
            });
            if unused.len() == unused_before {
                return all;
            }
        }
    }

    /// Checks that a replica shows exactly the values that follow from the writes in its version
    /// vector. Returns the violation if it does not.
    pub fn judge(&self, store: &StoreState) -> Option<String> {
        let writes = match self.writes_by_key(&self.unsealed(store.context())) {
            Ok(writes) => writes,
            Err(violation) => return Some(violation),
        };

        let mut expected: BTreeMap<&str, BTreeSet<&Dot>> =
            writes.iter().map(|(key, writes)| (*key, self.standing_values(writes))).collect();
        expected.retain(|_, dots| !dots.is_empty());

        let shown: BTreeMap<&str, BTreeSet<&Dot>> = store
            .iter()
            .map(|(key, versions)| (&**key, versions.iter().map(|version| &version.dot).collect()))
            .collect();
        (shown != expected)
            .then(|| format!("shows {shown:?}, and by what it has seen {expected:?}"))
    }

    /// The writes of a replica's context that have a key with a value, by key. Fails if the context
    /// has a write that was never made, or one without its causal past.
    fn writes_by_key(
        &self,
        context: &VersionVector,
    ) -> Result<BTreeMap<&str, Vec<&Write>>, String> {
        let mut by_key: BTreeMap<&str, Vec<&Write>> = BTreeMap::new();
        for (replica, last) in context.iter() {
            for count in 1..=last {
                let dot = Dot { replica: replica.clone(), count };
                let Some(write) = self.writes.get(&dot) else {
                    return Err(format!("has seen {dot:?}, which nobody has made"));
                };

                // A seal also depends on the last writes of the replicas that it ends.
                let has_sealed_writes =
                    !write.is_seal() || write.replaces.iter().all(|last| context.contains(last));
                if !write.past.is_within(context) || !has_sealed_writes {
                    return Err(format!("has seen {dot:?} and not what it rests on"));
                }

                by_key.entry(&write.key).or_default().push(write);
            }
        }

        by_key.retain(|_, writes| writes.iter().any(|write| write.value.is_some()));
        Ok(by_key)
    }

    /// The values that these writes of one key leave. A value is gone if the client of any of the
    /// writes had seen it.
    fn standing_values<'a>(&self, writes: &[&'a Write]) -> BTreeSet<&'a Dot> {
        let pasts: Vec<VersionVector> =
            writes.iter().map(|write| self.unsealed(&write.past.clock)).collect();
        let values = writes.iter().filter(|write| write.value.is_some()).map(|write| &write.dot);
        values
            .filter(|dot| {
                !writes.iter().zip(&pasts).any(|(write, past)| had_seen(write, past, dot))
            })
            .collect()
    }
}

/// The clients.
impl Stores {
    /// Called when a client sends a request, with the token of an earlier answer if it sends that
    /// metadata.
    pub fn asks(&mut self, token: u64, keys: Vec<Arc<str>>, earlier: Option<u64>) {
        self.open_requests.insert(token, OpenRequest { keys, earlier });
    }

    /// Checks the answer of a replica to a client, and records what that client has seen now.
    /// `disk` is the version vector of the replica's disk. Returns the violation if the answer is
    /// wrong.
    pub fn check_answer(
        &mut self,
        token: u64,
        reply: &Reply,
        store: &StoreState,
        disk: &VersionVector,
    ) -> Option<String> {
        let OpenRequest { keys, earlier } = self.open_requests.remove(&token)?;

        // If several writes failed, the client gets the error of one.
        let (keys, reply) = match reply {
            Err(StoreError::OneOf { key, error }) => (vec![key.clone()], &Err((**error).clone())),
            reply => (keys, reply),
        };
        // These errors contain nothing about the store.
        if matches!(reply, Err(StoreError::Behind | StoreError::Joining | StoreError::Stopped)) {
            return None;
        }

        // The metadata of an answer may name only writes that are durable.
        let seen = seen_of(reply).map(Seen::bound).unwrap_or_default();
        if !self.unsealed(disk).covers(&seen) {
            return Some(format!("answers for {seen}, and has {disk} on its disk"));
        }

        self.has_lacked_anchors |= !self.remembers_anchors(store);
        let client = self.continue_client(token, earlier);
        let gone = recorded(&self.gone, earlier);
        if let Some(violation) = self.check_freshness(store, &client, &gone) {
            return Some(violation);
        }

        match reply {
            Ok(Done { edited, versions, .. }) if versions.is_empty() => {
                self.gone.insert(token, gone);
                self.check_edits(&client, keys.iter().zip(edited), store)
            }
            Ok(Done { versions, .. }) | Err(StoreError::Unseen { versions, .. }) => {
                self.note_read(client, keys.first(), gone, versions);
                None
            }
            Err(StoreError::NotFound(_)) => {
                self.note_read(client, keys.first(), gone, &[]);
                None
            }
            _ => None,
        }
    }

    /// Looks up the client of a request by the token of its `earlier` answer, and carries its
    /// records over to the new token.
    fn continue_client(&mut self, token: u64, earlier: Option<u64>) -> Client {
        self.used.insert(token, recorded(&self.used, earlier));
        self.assumed.insert(token, recorded(&self.assumed, earlier));

        let known = earlier.is_some().then(|| recorded(&self.known, earlier));
        Client { token, known, last_shown: recorded(&self.shown, earlier) }
    }

    /// Checks that time does not run backwards for a client (invariant 9). The replica that serves
    /// it has to have all writes that the client has seen, and no value that is `gone` for it.
    fn check_freshness(&self, store: &StoreState, client: &Client, gone: &Dots) -> Option<String> {
        let context = self.unsealed(store.context());
        if let Some(lacks) = client.known.iter().flatten().find(|dot| !context.contains(dot)) {
            return Some(format!("answers a client that has seen {lacks:?}, and has not"));
        }

        let mut versions = store.iter().flat_map(|(_, versions)| versions);
        let back = &versions.find(|version| gone.contains(&version.dot))?.dot;
        Some(format!("serves a client that was shown that {back:?} is gone, and holds it"))
    }

    /// Records that a client was shown these versions of a key. It has now also seen all that their
    /// writers had seen.
    fn note_read(
        &mut self,
        client: Client,
        key: Option<&Arc<str>>,
        gone: Dots,
        versions: &[Version],
    ) {
        let token = client.token;
        let mut known = client.known.unwrap_or_default();
        for version in versions {
            known.extend(self.known_to_readers(&version.dot));
            self.used.entry(token).or_default().insert(version.dot.clone());
            self.shown.entry(token).or_default().insert(version.dot.clone());
        }
        self.known.insert(token, known);

        if let Some(key) = key {
            self.note_gone(token, key, gone, versions.iter().map(|version| &version.dot));
        }
    }

    /// Checks the answer to a request with one or more writes, and records them for the client.
    /// `edits` has each key with its result. Returns the first violation.
    fn check_edits<'a>(
        &mut self,
        client: &Client,
        edits: impl Iterator<Item = (&'a Arc<str>, &'a Edited)>,
        store: &StoreState,
    ) -> Option<String> {
        let token = client.token;
        let mut known = client.known.clone().unwrap_or_default();
        self.known.insert(token, known.clone());

        let mut first_violation = None;
        let mut first_context = None;
        let mut previous: Option<&Dot> = None;
        for (key, edited) in edits {
            if let Some(dot) = edited.dot() {
                // `check_batches` relies on this mark.
                if let Some(earlier) = previous.replace(dot)
                    && self.writes.get(earlier).is_some_and(|write| !write.more)
                {
                    return Some(format!("{earlier:?} and {dot:?} are not marked as one batch"));
                }

                // The writes of one request have not seen each other. So each counts as made in the
                // context of the first one.
                if let Some(context) = self.context_before.get_mut(dot) {
                    *context = first_context.get_or_insert_with(|| context.clone()).clone();
                }

                let violation = self.check_write(client, dot, store);
                first_violation = first_violation.or(violation);

                // `check_write` has recorded what the client knows by this write alone.
                known.extend(self.known.remove(&token).unwrap_or_default());
            }

            self.known.insert(token, known.clone());
            self.note_gone_by_edit(token, key, edited.dot(), store);
        }
        first_violation
    }

    /// Checks that a write has replaced the values that its client had seen, and no others. If so,
    /// it records that the client has seen the write too. Otherwise it returns the violation.
    fn check_write(&mut self, client: &Client, dot: &Dot, store: &StoreState) -> Option<String> {
        let token = client.token;
        let write = self.writes.get(dot)?.clone();

        // A client that sends no metadata counts as having seen all writes of the replica.
        let known = client.known.clone().unwrap_or_else(|| {
            let context = &self.context_before[dot];
            let all: Dots =
                self.writes.keys().filter(|dot| context.contains(dot)).cloned().collect();
            self.assumed.insert(token, all.clone());
            all
        });

        if let Some(lost) = write.replaces.iter().find(|replaced| !known.contains(replaced)) {
            return Some(format!("{write:?} replaces {lost:?}, which its client never saw"));
        }

        let mut values = store.get(&write.key).iter().map(|version| &version.dot);
        let left = values.find(|value| self.must_replace(client, &known, value));
        self.used.entry(token).or_default().insert(dot.clone());
        if let Some(left) = left {
            return Some(format!("{left:?} stands beside {write:?}, whose client had seen it"));
        }

        let mut known_after = known.clone();
        known_after.insert(dot.clone());
        self.known_to_writer.insert(dot.clone(), known);
        self.known.insert(token, known_after);
        None
    }

    /// Whether a client's write has to replace the value with this dot. That is each value that the
    /// client has seen, which `known` lists. But once a run has reached a bound of the metadata,
    /// the store promises less (docs/design/store.md).
    fn must_replace(&self, client: &Client, known: &Dots, dot: &Dot) -> bool {
        let has_metadata = client.known.is_some();
        let has_anchors = !self.has_lacked_anchors;

        // Full metadata still has the values of the last read. That may take a note, and room for
        // its floor.
        if has_metadata && Bound::MetadataWrites.was_reached() {
            return client.last_shown.contains(dot)
                && has_anchors
                && !Bound::MetadataFloor.was_reached();
        }

        // With many writers, a value no longer passes on all that its writer had seen.
        if has_metadata && Bound::Writers.was_reached() {
            return self.used[&client.token].contains(dot)
                || has_anchors && self.assumed[&client.token].contains(dot);
        }

        known.contains(dot)
    }

    /// Records which values of a key are gone for a client after its edit. `dot` names the write,
    /// if one was made.
    fn note_gone_by_edit(&mut self, token: u64, key: &str, dot: Option<&Dot>, store: &StoreState) {
        let mut gone = self.gone.remove(&token).unwrap_or_default();
        if Bound::MetadataWrites.was_reached() || Bound::Writers.was_reached() {
            // A value that the metadata has forgotten may still stand beside the write at another
            // replica. So only those are gone that the write names.
            if let Some(write) = dot.and_then(|dot| self.writes.get(dot)) {
                gone.extend(write.replaces.iter().cloned());
            }
            self.gone.insert(token, gone);
        } else {
            self.note_gone(token, key, gone, dot);
        }

        // `check_write` judges the values that the write has left.
        let gone = self.gone.entry(token).or_default();
        gone.retain(|value| store.get(key).iter().all(|version| version.dot != *value));

        // A client that is shown this write may only use replicas that have the earlier
        // ones as well.
        if let Some(dot) = dot {
            self.gone_for_writer.insert(dot.clone(), gone.clone());
        }
    }

    /// Records that a client was shown exactly these values of a key. Every other value that it had
    /// seen is gone for it. So are the values that the writers of these had replaced, and those
    /// that were `gone` before.
    fn note_gone<'a>(
        &mut self,
        token: u64,
        key: &str,
        mut gone: Dots,
        shown: impl IntoIterator<Item = &'a Dot>,
    ) {
        let shown: BTreeSet<&Dot> = shown.into_iter().collect();
        for dot in self.known.get(&token).into_iter().flatten() {
            let is_of_key = self.writes.get(dot).is_some_and(|write| &*write.key == key);
            if is_of_key && !shown.contains(&dot) {
                gone.insert(dot.clone());
            }
        }

        gone.extend(
            shown.into_iter().filter_map(|dot| self.gone_for_writer.get(dot)).flatten().cloned(),
        );
        self.gone.insert(token, gone);
    }

    /// The writes that a client has seen after it was shown a write: the write itself, and those
    /// that its own client had seen.
    fn known_to_readers(&self, dot: &Dot) -> Dots {
        let mut all = match (self.known_to_writer.get(dot), self.writes.get(dot)) {
            (Some(known), _) => known.clone(),
            // The client got no answer, or sent no metadata. So only the write's own version vector
            // counts.
            (None, Some(write)) => self.named_past(write),
            (None, None) => BTreeSet::new(),
        };
        all.insert(dot.clone());
        all
    }

    /// The writes that a write names as seen by its client: directly, or through seals and anchors.
    fn named_past(&self, write: &Write) -> Dots {
        let mut past = self.unsealed(&write.past.clock);

        // An anchor stands for the version vector in its floor.
        let anchors = self.writes.values().filter(|anchor| is_anchor_name(&anchor.dot.replica));
        let named: Vec<_> = anchors.filter(|anchor| past.contains(&anchor.dot)).collect();
        for anchor in named {
            past.merge(&anchor.past.floor);
        }

        let past = self.unsealed(&past);
        self.writes.keys().filter(|dot| had_seen(write, &past, dot)).cloned().collect()
    }
}

/// The writes that a table has under a token. There are none without a token or an entry.
fn recorded(table: &BTreeMap<u64, Dots>, token: Option<u64>) -> Dots {
    token.and_then(|token| table.get(&token).cloned()).unwrap_or_default()
}
