//! Three real stores with tiny bounds, so that a few writes make a client forget (invariants 7 and 9).
//!
//! A run follows a script. The checker chooses the replica of each step, and which of the other replicas' writes
//! it has received before, one by one or as a snapshot. The order of deliveries between two steps cannot matter to
//! another replica, so only the chosen one gets any.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rumormill::proto::base::planted::StoreFlaw;
use rumormill::proto::base::replica_name::is_seal_name;
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::base::time::Time;
use rumormill::proto::base::version_vector::{Dot, Seen, VersionVector};
use rumormill::proto::kv::metadata::Bounds;
use rumormill::proto::kv::store::{ReceiveResult, StoreState};
use rumormill::proto::kv::value::Value;
use rumormill::proto::kv::write::Write;
use stateright::{Checker, HasDiscoveries, Model, Property};

use self::Step::{Barrier, Delete, Get, OtherDelete, OtherPut, Put, Restart, Seal};
use super::runner::THREADS;
use super::scenario::has_depth;
use crate::support::depth::quick_or_deep;

const NOW: Time = Time::from_millis(1);
const REPLICAS: usize = 3;
/// Number of steps that the deep suite takes through each long script. All states take minutes.
const SAMPLED_STEPS: usize = 30_000;

const REPLACES: &str = "7: a write replaces the values that its client has lately read or written";
const ONLY_SEEN: &str = "7: no write removes a value that its client has not seen";
const EQUAL: &str = "7: replicas with the same writes have the same data";
const NO_OLDER: &str = "9: no read is older than what its client has seen";
const STAYS_GONE: &str = "9: no value comes back that its client has found gone";
const FORGETS: &str = "the client forgets a write";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// Requests of the client that sends its metadata back.
    Get(&'static str),
    Put(&'static str),
    Delete(&'static str),
    /// A write of a client that has seen nothing, and a delete of one without metadata.
    OtherPut(&'static str),
    OtherDelete(&'static str),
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
    Choose(usize),
    /// The chosen replica receives this one of all writes.
    Receive(usize),
    MergeFrom(usize),
    Do,
}

#[derive(Clone, Debug)]
struct State {
    stores: Vec<StoreState>,
    step: usize,
    chosen: Option<usize>,
    /// All writes, each with those that its client had really seen.
    writes: SortedMap<Dot, (Arc<Write>, SortedSet<Dot>)>,
    ended: VersionVector,
    metadata: Seen,
    /// The versions that the client has read or written, the latest request's last.
    used: Vec<Vec<Dot>>,
    /// The writes that the client has seen, and the versions that it has found gone.
    known: SortedSet<Dot>,
    gone: SortedSet<Dot>,
    broken: SortedSet<&'static str>,
}

impl State {
    /// A store has no `Hash`, and its text shows all of it.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        format!("{self:?}").hash(&mut hasher);
        hasher.finish()
    }

    fn check(&mut self, property: &'static str, holds: bool) {
        self.broken.extend((!holds).then_some(property));
    }

    fn current(&self, at: usize, key: &str) -> Vec<Dot> {
        self.stores[at].get(key).iter().map(|version| version.dot.clone()).collect()
    }

    /// The values that a replica has received and no longer has.
    fn removed(&self, at: usize) -> impl Iterator<Item = &Arc<Write>> {
        let values =
            self.writes.values().map(|(write, _)| write).filter(|write| write.value.is_some());
        values.filter(move |it| {
            self.stores[at].has(&it.dot) && !self.current(at, &it.key).contains(&it.dot)
        })
    }

    fn made(&mut self, write: Arc<Write>, seen: SortedSet<Dot>) {
        self.writes.insert(write.dot.clone(), (write, seen));
    }

    /// Checks a replica that serves the client, and gives the client its new metadata.
    fn answer(&mut self, at: usize, mut metadata: Seen, used: Vec<Dot>) {
        let store = &self.stores[at];
        let has_known = self.known.iter().all(|dot| store.has(dot));
        let is_gone =
            store.iter().flat_map(|(_, versions)| versions).all(|it| !self.gone.contains(&it.dot));
        self.check(NO_OLDER, has_known);
        self.check(STAYS_GONE, is_gone);
        if let Some(barrier) = self.stores[at].barrier_for(NOW, &mut metadata) {
            self.made(barrier, SortedSet::new());
        }
        for dot in &used {
            let behind = self.writes[dot].1.clone();
            self.known.extend(behind.into_iter().chain([dot.clone()]));
        }
        self.used.push(used);
        self.metadata = metadata;
    }

    /// The versions that the metadata has room for: those of the last requests, as a whole.
    fn lately_used(&self, bounds: Bounds) -> SortedSet<Dot> {
        let seals = self.metadata.clock.iter().filter(|(name, _)| is_seal_name(name)).count();
        let mut lately = SortedSet::new();
        for request in self.used.iter().rev() {
            let mut more = lately.clone();
            more.extend(request.iter().cloned());
            if more.len() + seals > bounds.writes {
                break;
            }
            lately = more;
        }
        lately
    }

    /// Does a step of the script. None if the replica cannot serve the client yet.
    fn act(&mut self, at: usize, step: Step, bounds: Bounds) -> Option<()> {
        let (value, metadata) = (Value::new(&1.into()).unwrap(), self.metadata.clone());
        let store = &mut self.stores[at];
        match step {
            Get(_) | Put(_) | Delete(_) if !store.is_as_far_as(&metadata) => return None,
            Get(key) => {
                let after = store.seen_with(key, Some(&metadata));
                self.answer(at, after, self.current(at, key));
                let gone: Vec<Dot> = self
                    .removed(at)
                    .filter(|it| &*it.key == key)
                    .map(|it| it.dot.clone())
                    .collect();
                self.gone.extend(gone);
            }
            Put(key) | Delete(key) => {
                let made = match step {
                    Put(_) => Some(store.put(NOW, key, value, Some(&metadata))),
                    _ => store.delete(NOW, key, Some(&metadata)),
                };
                let (left, lately) = (self.current(at, key), self.lately_used(bounds));
                self.check(REPLACES, !left.iter().any(|dot| lately.contains(dot)));
                if let Some((write, after)) = made {
                    self.made(write.clone(), self.known.clone());
                    self.answer(at, after, vec![write.dot.clone()]);
                    self.gone.extend(write.replaces.iter().cloned());
                }
            }
            OtherPut(key) => {
                let (write, _) = store.put(NOW, key, value, Some(&Seen::default()));
                self.made(write, SortedSet::new());
            }
            OtherDelete(key) => {
                let all = self.writes.keys().filter(|dot| store.has(dot)).cloned().collect();
                let (write, _) = store.delete(NOW, key, None)?;
                self.made(write, all);
            }
            Restart => {
                self.ended.raise(store.name(), store.count(store.name()));
                let seals = self.writes.values().map(|(write, _)| write.clone());
                let seals: Vec<_> = seals.filter(|it| it.is_seal() && store.has(&it.dot)).collect();
                let versions: Vec<_> =
                    store.iter().map(|(key, of)| (key.clone(), of.to_vec())).collect();
                let (name, context) = (format!("10.0.0.{at}:1@2").into(), store.context().clone());
                *store = StoreState::recovered(name, context, store.lamport(), seals, versions)
                    .with_bounds(bounds);
            }
            Seal => {
                let seal = store.seal(NOW, &self.ended)?;
                self.made(seal, SortedSet::new());
            }
            Barrier => {
                let barrier = store.barrier(NOW);
                self.made(barrier, SortedSet::new());
            }
        }
        Some(())
    }

    /// Checks the data of a replica after a change.
    fn judge(&mut self, at: usize) {
        let store = &self.stores[at];
        let is_seen = |removed: &Arc<Write>| {
            let mut writes =
                self.writes.values().filter(|(it, _)| it.key == removed.key && store.has(&it.dot));
            writes.any(|(_, seen)| seen.contains(&removed.dot))
        };
        let only_seen = self.removed(at).all(is_seen);
        let is_level =
            |other: &&StoreState| self.writes.keys().all(|dot| other.has(dot) == store.has(dot));
        let is_equal =
            self.stores.iter().filter(is_level).all(|other| other.iter().eq(store.iter()));
        self.check(ONLY_SEEN, only_seen);
        self.check(EQUAL, is_equal);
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

struct Stores {
    script: &'static [Step],
    bounds: Bounds,
}

impl Stores {
    /// A store counts as large with two writers. Metadata is always long, and its floor has room for one entry.
    fn new(script: &'static [Step], writes: usize, flaw: StoreFlaw) -> Self {
        Self { script, bounds: Bounds { entries: 1, short: 0, floor: 20, writes, flaw } }
    }
}

impl Model for Stores {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let store =
            |at| StoreState::new(format!("10.0.0.{at}:1@1").into()).with_bounds(self.bounds);
        let (writes, ended, metadata, used, known, gone, broken) = Default::default();
        // The replicas are alike at first.
        let (stores, chosen) = ((0..REPLICAS).map(store).collect(), Some(0));
        vec![State { stores, step: 0, chosen, writes, ended, metadata, used, known, gone, broken }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let Some(at) = state.chosen else {
            return actions.extend(
                (0..REPLICAS).map(Action::Choose).filter(|_| state.step < self.script.len()),
            );
        };
        let store = &state.stores[at];
        let lacking = state.writes.keys().enumerate().filter(|(_, dot)| !store.has(dot));
        actions.extend(lacking.map(|(index, _)| Action::Receive(index)));
        // A snapshot matters to the heads and the deletes, which only a later step can show.
        if LONG.contains(&self.script) && state.step == self.script.len() / 2 {
            actions.extend(
                (0..REPLICAS)
                    .filter(|from| !store.covers(state.stores[*from].context()))
                    .map(Action::MergeFrom),
            );
        }
        actions.push(Action::Do);
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let (mut state, at) = (before.clone(), before.chosen.unwrap_or(0));
        match action {
            Action::Choose(at) => state.chosen = Some(at),
            Action::Receive(index) => {
                let (write, _) = before.writes.values().nth(index)?;
                let ReceiveResult::Applied(_) = state.stores[at].receive(write.clone()).unwrap()
                else {
                    return None;
                };
            }
            Action::MergeFrom(from) => {
                let snapshot = before.stores[from].snapshot(before.stores[at].context());
                state.stores[at].merge(snapshot).unwrap();
            }
            Action::Do => {
                state.act(at, self.script[state.step], self.bounds)?;
                (state.step, state.chosen) = (state.step + 1, None);
            }
        }
        state.judge(at);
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
    explore(&LONG, if has_depth() { usize::MAX } else { SAMPLED_STEPS });
}

/// Visits the states of each script, with at most `steps` steps. Returns whether the client has forgotten a value in one.
fn explore(scripts: &[&'static [Step]], steps: usize) -> bool {
    let (mut states, mut has_forgotten) = (0, false);
    for &script in scripts {
        let writes = if script.iter().any(|step| matches!(step, Seal)) { 2 } else { 1 };
        let checker = Stores::new(script, writes, StoreFlaw::None).checker();
        // A sample is the same in each run only on one thread.
        let threads = if steps == usize::MAX { THREADS } else { 1 };
        let checker = checker.threads(threads).target_state_count(steps).spawn_dfs().join();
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
