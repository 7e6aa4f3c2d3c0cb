//! The tags that the program sees of a member while its latest ones wait for their past
//! (docs/design/order.md).
//!
//! A member always sends all its tags. A change without an order must not show the others early, so
//! it is copied into the earlier tags.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::proto::base::address::RESTART_RISE;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::order::MAX_PROMPT;
use crate::proto::message::tags::TaggedMember;

#[derive(Debug)]
pub(super) struct WaitingTags {
    /// The last entry that has waited for its past, with the later changes that need not wait.
    pub shown: TaggedMember,
    /// The names of those [prompt](crate::proto::message::order::TagOrder::prompt) changes, each
    /// with the number of the latest entry that has it.
    prompt: BTreeMap<Arc<str>, u64>,
}

impl WaitingTags {
    /// Begins with the entry that was shown before `next`, if there was one.
    pub(crate) fn new(known: Option<&TaggedMember>, next: &TaggedMember) -> Self {
        let empty = || TaggedMember { number: 0, tags: TagMap::new(), ..*next };
        Self { shown: known.cloned().unwrap_or_else(empty), prompt: BTreeMap::new() }
    }

    /// Shows the changes of an entry that wait for nothing.
    pub(crate) fn add_prompt(&mut self, next: &TaggedMember, names: &[Arc<str>]) {
        // The tags of an earlier run must not mix with those of the new one.
        if !names.is_empty() && !self.is_of_same_run(next) {
            self.shown = TaggedMember { number: self.shown.number, tags: TagMap::new(), ..*next };
        }

        for name in names {
            copy(name, &next.tags, &mut self.shown.tags);
            self.prompt.insert(Arc::clone(name), next.number);
        }
    }

    /// Whether it remembers more names than a member may send at a time.
    pub(crate) fn is_full(&self) -> bool {
        self.prompt.len() > MAX_PROMPT
    }

    /// Whether an entry has nothing that is not shown already.
    pub(crate) fn shows(&self, next: &TaggedMember) -> bool {
        self.is_of_same_run(next) && self.shown.tags == next.tags
    }

    fn is_of_same_run(&self, next: &TaggedMember) -> bool {
        next.incarnation.saturating_sub(self.shown.incarnation) <= RESTART_RISE
    }

    /// Shows an entry whose wait is over. Returns false if a later one was shown.
    pub(crate) fn show(&mut self, mut tagged: TaggedMember) -> bool {
        if tagged.number <= self.shown.number {
            return false;
        }

        // The prompt changes of later entries are shown already, and must not be undone.
        self.prompt.retain(|_, number| *number > tagged.number);
        for name in self.prompt.keys() {
            copy(name, &self.shown.tags, &mut tagged.tags);
        }
        self.shown = tagged;
        true
    }
}

/// Gives a name the value that it has in `from`, or removes it.
fn copy(name: &Arc<str>, from: &TagMap, to: &mut TagMap) {
    match from.get(name) {
        Some(value) => to.insert(Arc::clone(name), Arc::clone(value)),
        None => to.remove(name),
    };
}
