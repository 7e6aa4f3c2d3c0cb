//! Three real stores with tiny bounds, so that a few writes make a client forget (invariants 7 and
//! 9).
//!
//! A run follows a script. The checker chooses the replica of each step, and which of the other
//! replicas' writes it has received before, one by one or as a snapshot. The order of deliveries
//! between two steps cannot matter to another replica, so only the chosen one gets any.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rumormill::internals::proto::base::planted::StoreFlaw;
use rumormill::internals::proto::base::replica_name::is_seal_name;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::base::version_vector::{Dot, Seen, VersionVector};
use rumormill::internals::proto::kv::metadata::Bounds;
use rumormill::internals::proto::kv::store::{ReceiveResult, StoreState};
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::kv::write::Write;
use stateright::{Checker, HasDiscoveries, Model, Property};

use self::Step::{Barrier, Delete, Get, OtherDelete, OtherPut, Put, Restart, Seal};
use super::runner::THREADS;
use super::scenario::has_depth;
use crate::support::depth::quick_or_deep;

const NOW: Time = Time::from_millis(1);
const REPLICAS: usize = 3;
/// Number of steps through each long script, at the quick size and in the deep suite. All states
/// take minutes.
const QUICK_STEPS: usize = 10_000;
const DEEP_STEPS: usize = 30_000;

const REPLACES: &str = "7: a write replaces the values that its client has lately read or written";
const ONLY_SEEN: &str = "7: no write removes a value that its client has not seen";
const EQUAL: &str = "7: replicas with the same writes have the same data";
const NO_OLDER: &str = "9: no read is older than what its client has seen";
const STAYS_GONE: &str = "9: no value comes back that its client has found gone";
const FORGETS: &str = "the client forgets a write";

/// A step of a script. `Get`, `Put` and `Delete` are requests of *the client*, which sends its
/// metadata back with each.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Get(&'static str),
    Put(&'static str),
    Delete(&'static str),
    /// A write of another client, which has seen nothing.
    OtherPut(&'static str),
    /// A delete of another client, which sends no metadata.
    OtherDelete(&'static str),
    /// The replica begins a new run, with its data and a new name.
    Restart,
    /// Seals the runs that have ended.
    Seal,
    Barrier,
}

const RECENT: &[Step] = &[OtherPut("a"), OtherPut("b"), Get("a"), Get("b"), Put("b"), Get("a")];
const GAP: &[Step] = &[OtherPut("a"), OtherPut("b"), OtherPut("c"), Get("b"), Get("c"), Put("a")];
const FLOOR: &[Step] = &[OtherPut("a"), OtherPut("b"), Get("a"), Get("b"), Get("a")];
const DELETES: &[Step] =
    &[OtherPut("a"), OtherPut("b"), OtherDelete("a"), OtherDelete("b"), Get("a"), Get("a")];
const SEALED: &[Step] = &[Put("a"), OtherPut("b"), Restart, Seal, Get("b"), Put("b"), Put("a")];
/// The scripts of which only `.ci/long` visits all states.
const LONG: [&[Step]; 3] = [
    &[OtherPut("a"), OtherPut("a"), Get("a"), Restart, Delete("a"), Seal, Get("a"), Put("a")],
    &[OtherPut("a"), Put("b"), OtherDelete("a"), Barrier, Get("a"), Restart, Seal, Get("a")],
    &[Put("a"), OtherPut("a"), Put("b"), Restart, Seal, Get("a"), Delete("a"), Get("b")],
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    /// This replica will take the next step.
    Choose(usize),
    /// The chosen replica receives the write with this index among all writes.
    Receive(usize),
    /// The chosen replica merges a snapshot of this one.
    MergeFrom(usize),
    /// The chosen replica takes the next step of the script.
    Do,
}

/// The replicas, and the model's own record of what the client has seen. Its `Debug` text is its
/// identity.
#[derive(Clone, Debug)]
struct State {
    stores: Vec<StoreState>,
    /// The index of the next step of the script.
    step: usize,
    /// The replica that will take that step.
    chosen: Option<usize>,
    /// All writes, each with those that its client had really seen.
    writes: BTreeMap<Dot, (Arc<Write>, BTreeSet<Dot>)>,
    /// The runs of replicas that have ended, each with its number of writes.
    ended: VersionVector,
    /// The metadata of the client's last answer.
    metadata: Seen,
    /// The versions that each request of the client has read or written. The latest request is
    /// last.
    used: Vec<Vec<Dot>>,
    /// The writes that the client has seen.
    known: BTreeSet<Dot>,
    /// The versions that the client has found gone.
    gone: BTreeSet<Dot>,
    /// The properties that the run has broken.
    broken: BTreeSet<&'static str>,
}

impl State {
    /// A store has no `Hash`, and its text shows all of it.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        format!("{self:?}").hash(&mut hasher);
        hasher.finish()
    }

    /// Notes a property as broken, unless it holds.
    fn check(&mut self, property: &'static str, holds: bool) {
        if !holds {
            self.broken.insert(property);
        }
    }

    /// The versions that a replica has of a key.
    fn current(&self, replica: usize, key: &str) -> Vec<Dot> {
        self.stores[replica].get(key).iter().map(|version| version.dot.clone()).collect()
    }

    /// The values that a replica has received and no longer has.
    fn removed(&self, replica: usize) -> impl Iterator<Item = &Arc<Write>> {
        let values =
            self.writes.values().map(|(write, _)| write).filter(|write| write.value.is_some());
        values.filter(move |write| {
            self.stores[replica].has(&write.dot)
                && !self.current(replica, &write.key).contains(&write.dot)
        })
    }

    /// Records a new write, with the writes that its client had seen.
    fn note_write(&mut self, write: Arc<Write>, seen: BTreeSet<Dot>) {
        self.writes.insert(write.dot.clone(), (write, seen));
    }

    /// Checks a replica that serves the client, and gives the client its new metadata. `used` has
    /// the versions that the request has read or written.
    fn answer(&mut self, replica: usize, mut metadata: Seen, used: Vec<Dot>) {
        // The replica must have all that the client has seen, and nothing that the client has found
        // gone.
        let store = &self.stores[replica];
        let has_all_known = self.known.iter().all(|dot| store.has(dot));
        let has_any_gone = store
            .iter()
            .flat_map(|(_, versions)| versions)
            .any(|version| self.gone.contains(&version.dot));
        self.check(NO_OLDER, has_all_known);
        self.check(STAYS_GONE, !has_any_gone);

        // The store may shorten the metadata, and make a barrier for that.
        if let Some(barrier) = self.stores[replica].barrier_for(NOW, &mut metadata) {
            self.note_write(barrier, BTreeSet::new());
        }

        // With a version, the client has also seen all that its writer had seen.
        for dot in &used {
            let (_, seen_by_writer) = &self.writes[dot];
            self.known.extend(seen_by_writer.iter().chain([dot]).cloned());
        }
        self.used.push(used);
        self.metadata = metadata;
    }

    /// The versions that the client's metadata has room for. These are the versions of its last
    /// requests, and a request counts only if all its versions fit.
    fn lately_used(&self, bounds: Bounds) -> BTreeSet<Dot> {
        // Each seal in the metadata takes the room of one write.
        let seals = self.metadata.clock.iter().filter(|(name, _)| is_seal_name(name)).count();

        let mut lately = BTreeSet::new();
        for request in self.used.iter().rev() {
            let mut with_request = lately.clone();
            with_request.extend(request.iter().cloned());
            if with_request.len() + seals > bounds.writes {
                break;
            }
            lately = with_request;
        }
        lately
    }

    /// Does a step of the script at a replica. Returns `None` if the step is impossible there: the
    /// replica cannot serve the client yet, or has nothing to delete or to seal.
    fn act(&mut self, replica: usize, step: Step, bounds: Bounds) -> Option<()> {
        let value = Value::new(&1.into()).unwrap();
        let store = &mut self.stores[replica];

        match step {
            // A replica serves the client only when it has all that the metadata names.
            Get(_) | Put(_) | Delete(_) if !store.is_as_far_as(&self.metadata) => return None,
            Get(key) => self.read(replica, key),
            Put(key) => {
                let (write, metadata) = store.put(NOW, key, value, Some(&self.metadata));
                self.check_replaced(replica, key, bounds);
                self.answer_write(replica, write, metadata);
            }
            Delete(key) => {
                let deleted = store.delete(NOW, key, Some(&self.metadata));
                self.check_replaced(replica, key, bounds);
                if let Some((write, metadata)) = deleted {
                    self.answer_write(replica, write, metadata);
                }
            }
            OtherPut(key) => {
                let (write, _) = store.put(NOW, key, value, Some(&Seen::default()));
                self.note_write(write, BTreeSet::new());
            }
            OtherDelete(key) => {
                // A client without metadata counts as having seen all that the replica has.
                let seen = self.writes.keys().filter(|dot| store.has(dot)).cloned().collect();
                let (write, _) = store.delete(NOW, key, None)?;
                self.note_write(write, seen);
            }
            Restart => self.restart(replica, bounds),
            Seal => {
                let seal = store.seal(NOW, &self.ended)?;
                self.note_write(seal, BTreeSet::new());
            }
            Barrier => {
                let barrier = store.barrier(NOW);
                self.note_write(barrier, BTreeSet::new());
            }
        }
        Some(())
    }

    /// Lets the client read a key. It thereby also finds gone the values that the replica has
    /// removed from that key.
    fn read(&mut self, replica: usize, key: &str) {
        let metadata = self.stores[replica].seen_with(key, Some(&self.metadata));
        self.answer(replica, metadata, self.current(replica, key));

        let removed = self.removed(replica).filter(|write| &*write.key == key);
        let gone: Vec<Dot> = removed.map(|write| write.dot.clone()).collect();
        self.gone.extend(gone);
    }

    /// Checks that the client's put or delete has left no version of the key that the client has
    /// lately used.
    fn check_replaced(&mut self, replica: usize, key: &str, bounds: Bounds) {
        let remaining = self.current(replica, key);
        let lately_used = self.lately_used(bounds);
        self.check(REPLACES, !remaining.iter().any(|dot| lately_used.contains(dot)));
    }

    /// Records a write of the client, and answers it. The versions that it replaces are gone for
    /// the client.
    fn answer_write(&mut self, replica: usize, write: Arc<Write>, metadata: Seen) {
        self.note_write(write.clone(), self.known.clone());
        self.answer(replica, metadata, vec![write.dot.clone()]);
        self.gone.extend(write.replaces.iter().cloned());
    }

    /// Ends the run of a replica, and recovers its data under the name of the next run.
    fn restart(&mut self, replica: usize, bounds: Bounds) {
        let store = &mut self.stores[replica];
        self.ended.raise(store.name(), store.count(store.name()));

        // This is what a disk would have kept.
        let writes = self.writes.values().map(|(write, _)| write.clone());
        let seals: Vec<_> =
            writes.filter(|write| write.is_seal() && store.has(&write.dot)).collect();
        let versions: Vec<_> =
            store.iter().map(|(key, versions)| (key.clone(), versions.to_vec())).collect();
        let context = store.context().clone();

        let name = format!("10.0.0.{replica}:1@2").into();
        *store = StoreState::recovered(name, context, store.lamport(), seals, versions)
            .with_bounds(bounds);
    }

    /// Checks the data of a replica after a change.
    fn judge(&mut self, replica: usize) {
        let only_seen = self.removed(replica).all(|removed| self.has_write_after(replica, removed));
        self.check(ONLY_SEEN, only_seen);

        // Each replica with the same writes must have the same data.
        let store = &self.stores[replica];
        let mut with_same_writes = self
            .stores
            .iter()
            .filter(|other| self.writes.keys().all(|dot| other.has(dot) == store.has(dot)));
        let is_equal = with_same_writes.all(|other| other.iter().eq(store.iter()));
        self.check(EQUAL, is_equal);
    }

    /// Whether a replica has a write of the same key whose client had seen the `earlier` one.
    fn has_write_after(&self, replica: usize, earlier: &Write) -> bool {
        self.writes.values().any(|(write, seen)| {
            write.key == earlier.key
                && self.stores[replica].has(&write.dot)
                && seen.contains(&earlier.dot)
        })
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fingerprint().hash(hasher);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint() == other.fingerprint()
    }
}

/// The settings of the model.
struct Stores {
    script: &'static [Step],
    bounds: Bounds,
}

impl Stores {
    /// A model whose metadata has room for `writes` writes. A store counts as large with two
    /// writers. Metadata is always long, and its floor has room for one entry.
    fn new(script: &'static [Step], writes: usize, flaw: StoreFlaw) -> Self {
        Self { script, bounds: Bounds { entries: 1, short: 0, floor: 20, writes, flaw } }
    }
}

impl Model for Stores {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let new_store = |replica| {
            StoreState::new(format!("10.0.0.{replica}:1@1").into()).with_bounds(self.bounds)
        };
        vec![State {
            stores: (0..REPLICAS).map(new_store).collect(),
            step: 0,
            // The replicas are alike at first, so the first step needs no choice.
            chosen: Some(0),
            writes: BTreeMap::new(),
            ended: VersionVector::default(),
            metadata: Seen::default(),
            used: Vec::new(),
            known: BTreeSet::new(),
            gone: BTreeSet::new(),
            broken: BTreeSet::new(),
        }]
    }

    /// The possible next events. For each step of the script the checker chooses a replica, lets it
    /// receive any writes that it lacks, and then does the step.
    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let Some(replica) = state.chosen else {
            if state.step < self.script.len() {
                actions.extend((0..REPLICAS).map(Action::Choose));
            }
            return;
        };

        let store = &state.stores[replica];
        let lacking = state.writes.keys().enumerate().filter(|(_, dot)| !store.has(dot));
        actions.extend(lacking.map(|(index, _)| Action::Receive(index)));

        // A snapshot matters to the heads and the deletes, which only a later step can show. So it
        // is offered in the middle of a long script.
        if LONG.contains(&self.script) && state.step == self.script.len() / 2 {
            let ahead = (0..REPLICAS).filter(|other| !store.covers(state.stores[*other].context()));
            actions.extend(ahead.map(Action::MergeFrom));
        }

        actions.push(Action::Do);
    }

    /// The state after an event at the chosen replica, whose data is then checked. Returns `None`
    /// if the event is impossible in this state.
    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        let replica = before.chosen.unwrap_or(0);

        match action {
            Action::Choose(chosen) => state.chosen = Some(chosen),
            Action::Receive(index) => {
                // A write that the replica cannot apply yet is no step. The checker offers it again
                // later.
                let (write, _) = before.writes.values().nth(index)?;
                let result = state.stores[replica].receive(write.clone()).unwrap();
                if !matches!(result, ReceiveResult::Applied(_)) {
                    return None;
                }
            }
            Action::MergeFrom(other) => {
                let snapshot = before.stores[other].snapshot(before.stores[replica].context());
                state.stores[replica].merge(snapshot).unwrap();
            }
            Action::Do => {
                state.act(replica, self.script[state.step], self.bounds)?;
                state.step += 1;
                state.chosen = None;
            }
        }

        state.judge(replica);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(REPLACES, |_, state: &State| !state.broken.contains(&REPLACES)),
            Property::always(ONLY_SEEN, |_, state: &State| !state.broken.contains(&ONLY_SEEN)),
            Property::always(EQUAL, |_, state: &State| !state.broken.contains(&EQUAL)),
            Property::always(NO_OLDER, |_, state: &State| !state.broken.contains(&NO_OLDER)),
            Property::always(STAYS_GONE, |_, state: &State| !state.broken.contains(&STAYS_GONE)),
            Property::sometimes(FORGETS, |_, state: &State| {
                state.used.iter().flatten().any(|dot| !state.metadata.contains(dot))
            }),
        ]
    }
}

#[test]
fn a_client_that_forgets_leaves_siblings_and_breaks_no_other_promise() {
    let scripts = [RECENT, FLOOR, GAP, DELETES, SEALED];
    assert!(
        explore(&scripts[..quick_or_deep(3, scripts.len())], usize::MAX),
        "no client has forgotten a value"
    );
}

#[test]
fn long_scripts_with_restarts_and_seals_break_no_promise() {
    explore(&LONG, if has_depth() { usize::MAX } else { quick_or_deep(QUICK_STEPS, DEEP_STEPS) });
}

/// Visits the states of each script, with at most `steps` steps, and panics if one breaks a
/// property. Returns whether the client has forgotten a value in one.
fn explore(scripts: &[&'static [Step]], steps: usize) -> bool {
    let mut states = 0;
    let mut has_forgotten = false;
    for &script in scripts {
        // The metadata has room for one write. A seal takes the room of another.
        let writes = if script.iter().any(|step| matches!(step, Seal)) { 2 } else { 1 };
        let checker = Stores::new(script, writes, StoreFlaw::None).checker();

        // A sample is the same in each run only on one thread.
        let threads = if steps == usize::MAX { THREADS } else { 1 };
        let checker = checker.threads(threads).target_state_count(steps).spawn_dfs().join();

        // `FORGETS` is expected. Each other discovery is a counterexample.
        let mut found = checker.discoveries();
        has_forgotten |= found.remove(FORGETS).is_some();
        let found: Vec<_> =
            found.into_iter().map(|(name, path)| (name, path.into_actions())).collect();
        assert!(found.is_empty(), "{script:?}: {found:?}");

        println!("store: {} states of {script:?}", checker.unique_state_count());
        states += checker.unique_state_count();
    }

    assert!(states > 10_000, "only {states} states");
    has_forgotten
}

#[test]
fn checker_finds_each_defect_of_the_metadata() {
    for (flaw, script, property) in [
        (StoreFlaw::ForgetsNewest, RECENT, REPLACES),
        (StoreFlaw::ClaimsUnseen, GAP, ONLY_SEEN),
        (StoreFlaw::LowersFloor, FLOOR, NO_OLDER),
        (StoreFlaw::ForgetsDeletes, DELETES, STAYS_GONE),
    ] {
        let until = HasDiscoveries::AllOf([property].into());
        let checker = Stores::new(script, 1, flaw).checker().finish_when(until).spawn_dfs().join();
        let found =
            checker.discovery(property).unwrap_or_else(|| panic!("no counterexample for {flaw:?}"));
        println!("{flaw:?}: {:?}", found.into_actions());
    }
}
