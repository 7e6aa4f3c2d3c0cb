//! Runs the checker over a scenario, and prints its result.

use std::collections::BTreeMap;
use std::time::Instant;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use stateright::{Checker, HasDiscoveries, Model};

use super::scenario::{Scenario, has_depth, is_exhaustive};
use super::seed_model::{Action, DECIDED, SeedModel};
use super::world::World;

/// Threads of one checker. Several tests run at the same time.
pub const THREADS: usize = 2;

/// The least number of steps of all random walks through one scenario, in a quick run.
const MIN_STEPS: usize = 2_000;
/// The number of steps after which random walks stop searching for a rare state.
const MAX_STEPS: usize = 20_000;
/// The deep suite has no time for all states of a scenario with this many. `.ci/long` visits them.
const MANY_STATES: usize = 50_000;

/// Checks that no state of a scenario breaks a property. It visits a sample, or all states, which
/// must be at least `states`.
pub fn holds(scenario: Scenario, states: usize) {
    if is_exhaustive() && (states < MANY_STATES || has_depth()) {
        return holds_in_all_states(scenario, states);
    }

    // Besides violations, the walks have to find a state in which the seeds have decided something.
    let name = scenario.name;
    let mut found = walk(scenario, |found| found.contains_key(DECIDED));
    let has_decided = found.remove(DECIDED).is_some();
    if let Some((property, path)) = found.pop_first() {
        panic!("{name}: not true: {property}\n{}", numbered(path));
    }
    assert!(has_decided, "{name}: the seeds never agree on anything new");
}

/// The first path to a state that breaks a property, by property, and the first one to [`DECIDED`].
type Discoveries = BTreeMap<&'static str, Vec<Action>>;

/// Walks from the start to a final state with random events, again and again, and checks all
/// properties in each state. The walks are the same in each run.
///
/// It takes at least [`MIN_STEPS`] steps, and goes on up to [`MAX_STEPS`] until `is_enough` accepts
/// the discoveries.
fn walk(scenario: Scenario, is_enough: impl Fn(&Discoveries) -> bool) -> Discoveries {
    let name = scenario.name;
    let bounds = scenario.faults;
    let begin = Instant::now();
    let model = SeedModel::new(scenario);
    let properties = model.properties();

    let mut rng = SmallRng::seed_from_u64(0);
    let mut found = Discoveries::new();
    let mut walks = 0;
    let mut steps = 0;
    while steps < MIN_STEPS || (steps < MAX_STEPS && !is_enough(&found)) {
        walks += 1;
        let mut state = model.init_states().remove(0);
        let mut path = Vec::new();
        while steps < MAX_STEPS {
            steps += 1;

            // `DECIDED` is discovered when it is true, and each other property when it is false.
            for property in &properties {
                let is_true = (property.condition)(&model, &state);
                let is_discovery = if property.name == DECIDED { is_true } else { !is_true };
                if is_discovery {
                    found.entry(property.name).or_insert_with(|| path.clone());
                }
            }

            let Some(next) = random_step(&model, &state, &mut rng, &mut path) else { break };
            state = next;
        }
    }

    println!("{name}: {walks} walks ({steps} steps) in {:.1?}; {bounds}", begin.elapsed());
    found
}

/// Lets a random event happen, appends it to `path`, and returns the state after it. Returns `None`
/// in a final state.
fn random_step(
    model: &SeedModel,
    state: &World,
    rng: &mut SmallRng,
    path: &mut Vec<Action>,
) -> Option<World> {
    let mut actions = Vec::new();
    model.actions(state, &mut actions);
    actions.shuffle(rng);

    // Most faults wait for a later step. Otherwise all would occur at the start of a walk.
    if rng.random_bool(0.7) {
        actions.sort_by_key(|action| action.fault().is_some());
    }

    // An action may turn out to be impossible. Then the next one is tried.
    for action in actions {
        if let Some(next) = model.next_state(state, action) {
            path.push(action);
            return Some(next);
        }
    }
    None
}

/// Checks that no state of a scenario breaks a property. It visits all states, which must be at
/// least `states`.
fn holds_in_all_states(scenario: Scenario, states: usize) {
    let scenario = scenario.deepened();
    let name = scenario.name;
    let bounds = scenario.faults;

    let begin = Instant::now();
    let checker = SeedModel::new(scenario).checker().threads(THREADS).spawn_dfs().join();
    println!(
        "{name}: {} states ({} steps), up to {} steps deep, in {:.1?}; {bounds}",
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth(),
        begin.elapsed(),
    );

    // Each discovery but `DECIDED` is a counterexample.
    for (property, path) in checker.discoveries() {
        if property != DECIDED {
            panic!("{name}: not true: {property}\n{}", numbered(path.into_actions()));
        }
    }

    // A model that decides nothing, or has too few states, would pass without checking much.
    assert!(checker.discovery(DECIDED).is_some(), "{name}: the seeds never agree on anything new");
    let found = checker.unique_state_count();
    assert!(found >= states, "{name}: {found} states, where there should be {states}");
}

/// Checks that the checker finds the planted bug of a scenario: some path has to break one of these
/// properties. Prints that path, and panics if there is none.
///
/// A quick run first tries random walks, and is content with any path that they find. Otherwise the
/// shortest one is searched.
pub fn breaks(scenario: Scenario, properties: &[&str]) {
    let name = scenario.name;
    let flaw = scenario.flaw;
    let bounds = scenario.faults;

    if !is_exhaustive() {
        let found = walk(scenario.clone(), |found| first_broken(properties, found).is_some());
        if let Some(property) = first_broken(properties, &found) {
            let path = numbered(found[property].clone());
            println!("{name}, {flaw:?}: not true: {property}\n{path}");
            return;
        }
    }

    // A breadth-first search finds a shortest path.
    let begin = Instant::now();
    let checker = SeedModel::new(scenario)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!(
        "{name}, {flaw:?}: {} states in {:.1?}; {bounds}",
        checker.unique_state_count(),
        begin.elapsed()
    );

    // `DECIDED` is a discovery, but no counterexample.
    let mut found = checker.discoveries();
    found.remove(DECIDED);
    for (property, path) in found {
        println!("{name}, {flaw:?}: not true: {property}\n{}", numbered(path.into_actions()));
        if properties.contains(&property) {
            return;
        }
    }
    panic!("{name}, {flaw:?}: none of {properties:?} is broken");
}

/// The first of these properties for which a counterexample was found.
fn first_broken<'a>(properties: &[&'a str], found: &Discoveries) -> Option<&'a str> {
    properties.iter().copied().find(|property| found.contains_key(*property))
}

/// Formats a path, with one numbered line for each action.
fn numbered<A: std::fmt::Debug>(actions: Vec<A>) -> String {
    let lines =
        actions.iter().enumerate().map(|(at, action)| format!("{:>4}  {action:?}\n", at + 1));
    lines.collect()
}
