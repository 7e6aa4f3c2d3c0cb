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
#[derive(Debug)]
struct State {
    members: Registry,
    views: Arc<SeedViews>,
}

impl State {
    /// Copies a state cheaply. The copy shares the memory of the original.
    fn of(members: &Registry, views: &Arc<SeedViews>) -> Self {
        Self { members: members.clone(), views: Arc::clone(views) }
    }

    /// Whether a peer is in this state. Views are compared by pointer. Each peer allocates its own
    /// initial, empty view, so empty views are compared by value.
    fn is_same(&self, members: &Registry, views: &Arc<SeedViews>) -> bool {
        self.members.is_same(members)
            && (Arc::ptr_eq(&self.views, views) || (self.views.is_empty() && self.views == *views))
    }
}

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
    /// Adds a seed's report to one peer's `views` and updates its `members`, as
    /// [`SeedViews::apply`] does. If another peer of this process has evaluated the same report in
    /// the same state, its result is reused. So a simulation of many peers needs few member lists.
    pub(super) fn apply(
        &self,
        members: &mut Registry,
        views: &mut Arc<SeedViews>,
        seed: Addr,
        report: &SeedReport,
    ) -> Arc<Changes> {
        let mut steps = lock(&self.0);

        let cached = steps.iter().rev().find(|step| {
            step.seed == seed && step.before.is_same(members, views) && step.report.is_same(report)
        });
        if let Some(Step { after, changes, .. }) = cached {
            *members = after.members.clone();
            *views = Arc::clone(&after.views);
            return Arc::clone(changes);
        }

        let before = State::of(members, views);
        let changes = Arc::new(Arc::make_mut(views).apply(members, seed, report));

        // Other peers may have reached an equal state by other steps. If so, share its memory.
        if let Some(step) = steps.iter().rev().find(|step| step.after.members == *members) {
            *members = step.after.members.clone();
        }
        if let Some(step) = steps.iter().rev().find(|step| step.after.views == *views) {
            *views = Arc::clone(&step.after.views);
        }

        // Keep this step for the next peer.
        if steps.len() >= MAX_STEPS {
            steps.pop_front();
        }
        let after = State::of(members, views);
        steps.push_back(Step {
            before,
            seed,
            report: report.clone(),
            after,
            changes: Arc::clone(&changes),
        });
        changes
    }
}
