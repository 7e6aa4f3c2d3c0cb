//! Runs the checker over a scenario, and prints its result.

use std::time::Instant;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use stateright::{Checker, HasDiscoveries, Model};

use super::scenario::{Scenario, has_depth, is_exhaustive};
use super::seed_model::{Action, DECIDED, SeedModel};

use rumormill::proto::base::sorted::SortedMap;

/// Threads of one checker. Several tests run at the same time.
pub const THREADS: usize = 2;

/// The least number of steps of all random walks through one scenario, in a quick run.
const MIN_STEPS: usize = 2_000;
/// The number of steps after which random walks stop searching for a rare state.
const MAX_STEPS: usize = 20_000;
/// The deep suite has no time for all states of a scenario with this many. `.ci/long` visits them.
const MANY_STATES: usize = 50_000;

/// Checks that no state of a scenario breaks a property. It visits a sample, or all states, which must be
/// at least `states`.
pub fn holds(scenario: Scenario, states: usize) {
    if is_exhaustive() && (states < MANY_STATES || has_depth()) {
        return holds_in_all_states(scenario, states);
    }
    let name = scenario.name;
    let mut found = walk(scenario, |found| found.contains_key(DECIDED));
    let has_decided = found.remove(DECIDED).is_some();
    if let Some((property, path)) = found.pop_first() {
        panic!("{name}: not true: {property}\n{}", numbered(path));
    }
    assert!(has_decided, "{name}: the seeds never agree on anything new");
}

/// The first path to a state that breaks a property, by property, and the first one to [`DECIDED`].
type Discoveries = SortedMap<&'static str, Vec<Action>>;

/// Walks from the start to a final state with random events, again and again. The walks are the
/// same in each run.
fn walk(scenario: Scenario, is_enough: impl Fn(&Discoveries) -> bool) -> Discoveries {
    let (name, bounds, begin) = (scenario.name, scenario.faults, Instant::now());
    let model = SeedModel::new(scenario);
    let properties = model.properties();
    let mut rng = SmallRng::seed_from_u64(0);
    let (mut walks, mut steps, mut found) = (0, 0, Discoveries::new());
    while steps < MIN_STEPS || (steps < MAX_STEPS && !is_enough(&found)) {
        walks += 1;
        let (mut next, mut path) = (model.init_states().pop(), Vec::new());
        while let Some(state) = next.take().filter(|_| steps < MAX_STEPS) {
            steps += 1;
            for property in &properties {
                if (property.condition)(&model, &state) == (property.name == DECIDED) {
                    found.entry(property.name).or_insert_with(|| path.clone());
                }
            }
            let mut actions = Vec::new();
            model.actions(&state, &mut actions);
            actions.shuffle(&mut rng);
            // Most faults wait for a later step. Otherwise all would occur at the start of a walk.
            if rng.random_bool(0.7) {
                actions.sort_by_key(|action| action.fault().is_some());
            }
            let take = |action| Some((action, model.next_state(&state, action)?));
            if let Some((action, state)) = actions.into_iter().find_map(take) {
                path.push(action);
                next = Some(state);
            }
        }
    }
    println!("{name}: {walks} walks ({steps} steps) in {:.1?}; {bounds}", begin.elapsed());
    found
}

/// Visits all states of a scenario, which must be at least `states`.
fn holds_in_all_states(scenario: Scenario, states: usize) {
    let scenario = scenario.deepened();
    let (name, bounds) = (scenario.name, scenario.faults);
    let begin = Instant::now();
    let checker = SeedModel::new(scenario).checker().threads(THREADS).spawn_dfs().join();
    println!(
        "{name}: {} states ({} steps), up to {} steps deep, in {:.1?}; {bounds}",
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth(),
        begin.elapsed(),
    );
    for (property, path) in checker.discoveries() {
        if property != DECIDED {
            panic!("{name}: not true: {property}\n{}", numbered(path.into_actions()));
        }
    }
    assert!(checker.discovery(DECIDED).is_some(), "{name}: the seeds never agree on anything new");
    let found = checker.unique_state_count();
    assert!(found >= states, "{name}: {found} states, where there should be {states}");
}

/// Searches for the shortest way to break one of these properties. There has to be one. A
/// quick run first tries random walks, and is content with any way that they find.
pub fn breaks(scenario: Scenario, properties: &[&str]) {
    let (name, flaw, bounds) = (scenario.name, scenario.flaw, scenario.faults);
    if !is_exhaustive() {
        let broken = |found: &Discoveries| properties.iter().find(|it| found.contains_key(**it));
        let found = walk(scenario.clone(), |found| broken(found).is_some());
        if let Some(property) = broken(&found) {
            return println!(
                "{name}, {flaw:?}: not true: {property}\n{}",
                numbered(found[*property].clone())
            );
        }
    }
    let begin = Instant::now();
    let checker = SeedModel::new(scenario)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let mut found = checker.discoveries();
    found.remove(DECIDED);
    println!(
        "{name}, {flaw:?}: {} states in {:.1?}; {bounds}",
        checker.unique_state_count(),
        begin.elapsed()
    );
    for (property, path) in found {
        println!("{name}, {flaw:?}: not true: {property}\n{}", numbered(path.into_actions()));
        if properties.contains(&property) {
            return;
        }
    }
    panic!("{name}, {flaw:?}: none of {properties:?} is broken");
}

fn numbered<A: std::fmt::Debug>(actions: Vec<A>) -> String {
    let lines =
        actions.iter().enumerate().map(|(at, action)| format!("{:>4}  {action:?}\n", at + 1));
    lines.collect()
}
