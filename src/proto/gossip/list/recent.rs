//! The index of the messages within a shorter history, for the comparisons with a peer that has
//! that history.
//!
//! It is built once. After that each message enters it once and leaves it once, however many steps
//! are compared.

use std::collections::BTreeMap;
use std::time::Duration;

use super::compared::step_before;
use super::{HeldMessage, MAX_COMPARED_AGE, MessageList};
use crate::proto::base::time::Time;
use crate::proto::gossip::index::{IdIndex, PLACEHOLDER};
use crate::proto::message::id::MessageId;

/// Granularity of the end of a history. Rounding to it makes all peers stop comparing a message at
/// the same time.
const HISTORY_STEP: Duration = Duration::from_secs(5);
/// Maximum number of different histories with an index. A further one replaces the one that was
/// used least recently.
const MAX_INDEXES: usize = 4;

#[derive(Clone, Debug, Default)]
pub(super) struct RecentIndex {
    history: Duration,
    pub index: IdIndex,
    /// It covers the log positions before this one, except those in `fresh`.
    indexed: u64,
    fresh: Vec<u64>,
    /// For each origin's index: the lowest number that may be in `index`.
    lowest: BTreeMap<usize, u64>,
}

impl RecentIndex {
    /// Brings this index up to date with the list, before a comparison with a peer that keeps
    /// messages only for the time `history`. Adds the messages that the list has indexed since the
    /// last call, and removes those that have become older than that.
    fn follow(&mut self, now: Time, list: &MessageList) {
        // Fresh messages (`FRESH_AGE`) are not compared. Examine those that were fresh at the last
        // call, and those that have arrived since.
        let were_fresh = std::mem::replace(&mut self.fresh, list.fresh.clone());
        let arrived = self.indexed.max(list.first_position())..list.indexed;
        for position in were_fresh.into_iter().chain(arrived) {
            let is_fresh = list.fresh.binary_search(&position).is_ok();
            if !is_fresh
                && let Some(held) = list.entry(position)
                && is_within(now, self.history, &held)
            {
                self.index.insert(*held.id, position);
                let lowest = self.lowest.entry(held.origin_index()).or_insert(u64::MAX);
                *lowest = held.number().min(*lowest);
            }
        }
        self.indexed = list.indexed;

        // The messages of an origin become too old in the order of their numbers. So each walk
        // begins at its `lowest` indexed number, and ends at the first message that is young
        // enough. An origin without such a message needs no further walks.
        self.lowest.retain(|origin, lowest| {
            let positions = list.positions_in(*origin, *lowest, u64::MAX);
            for held in positions.filter_map(|position| list.entry(position)) {
                if is_within(now, self.history, &held) {
                    *lowest = held.number();
                    return true;
                }
                self.index.remove(held.id);
            }
            false
        });
    }
}

/// Whether a message is within a history, by its origin's clock.
fn is_within(now: Time, history: Duration, held: &HeldMessage<'_>) -> bool {
    held.published() >= step_before(held.origin.clock(now), history, HISTORY_STEP)
}

impl MessageList {
    /// Lets `compare` use the index, or the part of it that lies within a shorter history.
    pub(in crate::proto::gossip) fn with_index<T>(
        &mut self,
        now: Time,
        history: Duration,
        compare: impl FnOnce(&mut IdIndex) -> T,
    ) -> T {
        if history >= MAX_COMPARED_AGE {
            return compare(&mut self.index);
        }

        let mut recent = self.take_recent(history);
        recent.follow(now, self);
        let result = compare(&mut recent.index);

        // The index that was used least recently is last, and is dropped if there are too many.
        self.recent.insert(0, recent);
        self.recent.truncate(MAX_INDEXES);
        result
    }

    /// Takes the index for a history out of the list. A new one has only the placeholders, and
    /// `follow` fills it.
    fn take_recent(&mut self, history: Duration) -> RecentIndex {
        if let Some(place) = self.recent.iter().position(|recent| recent.history == history) {
            return self.recent.remove(place);
        }

        let mut recent = RecentIndex { history, ..RecentIndex::default() };
        for id in &self.placeholders {
            recent.index.insert(*id, PLACEHOLDER);
        }
        recent
    }

    pub(super) fn remove_from_recent(&mut self, id: &MessageId) {
        for recent in &mut self.recent {
            recent.index.remove(id);
        }
    }
}
