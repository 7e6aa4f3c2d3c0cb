//! One list of members for many peers in a process, so that a simulation can hold them all.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use super::seed_reports::{Changes, SeedReport, SeedViews};
use crate::proto::base::address::Addr;
use crate::proto::base::mutex::lock;
use crate::proto::membership::registry::Registry;

/// Maximum number of state transitions cached by [`SharedMembers`]. While thousands of peers join,
/// each list version from the seeds starts its own chain of transitions. The chains converge a few
/// steps later.
const MAX_STEPS: usize = 256;

/// The list of members, and the reports that led to it.
type State = (Registry, Arc<SeedViews>);

/// The state before a report, the report, and the state after it.
#[derive(Debug)]
struct Step {
    before: State,
    seed: Addr,
    report: SeedReport,
    after: State,
    changes: Arc<Changes>,
}

/// A cache of evaluated seed reports, shared by the peers in one process, for
/// [`PeerMachine::sharing`](crate::proto::peer::PeerMachine::sharing).
///
/// Two peers in the same state that get the same report end in the same state again. So the first
/// peer evaluates the report, and the others reuse the result. Without this, a simulation of a
/// hundred thousand peers would need a list for each of them. Sharing never changes what a peer
/// does.
#[derive(Clone, Debug, Default)]
pub struct SharedMembers(Arc<Mutex<VecDeque<Step>>>);

impl SharedMembers {
    pub(super) fn apply(
        &self,
        members: &mut Registry,
        views: &mut Arc<SeedViews>,
        seed: Addr,
        report: &SeedReport,
    ) -> Arc<Changes> {
        let mut steps = lock(&self.0);
        // Views are compared by pointer. Each peer allocates its own initial, empty view, so empty
        // views are compared by value.
        let is_same_view = |one: &Arc<SeedViews>, other: &Arc<SeedViews>| {
            Arc::ptr_eq(one, other) || one.is_empty() && one == other
        };
        let is_same = |step: &&Step| {
            step.seed == seed
                && step.before.0.is_same(members)
                && is_same_view(&step.before.1, views)
                && step.report.is_same(report)
        };
        if let Some(Step { after, changes, .. }) = steps.iter().rev().find(is_same) {
            (*members, *views) = after.clone();
            return Arc::clone(changes);
        }
        let before = (members.clone(), Arc::clone(views));
        let changes = Arc::new(Arc::make_mut(views).apply(members, seed, report));
        // Other peers may have reached an equal state by other steps. If so, share its memory.
        let known = || steps.iter().rev().map(|step| &step.after);
        if let Some((known, _)) = known().find(|(known, _)| known == members) {
            *members = known.clone();
        }
        if let Some((_, known)) = known().find(|(_, known)| known == views) {
            *views = Arc::clone(known);
        }
        let after = (members.clone(), Arc::clone(views));
        if steps.len() >= MAX_STEPS {
            steps.pop_front();
        }
        let (report, result) = (report.clone(), Arc::clone(&changes));
        steps.push_back(Step { before, seed, report, after, changes: result });
        changes
    }
}
