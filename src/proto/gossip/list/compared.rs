//! The index of the messages that anti-entropy compares: all that are neither too fresh nor too
//! old, and the placeholders of those that this peer cannot check.

use std::time::Duration;

use super::{HeldMessage, MessageList};
use crate::proto::base::time::Time;
use crate::proto::gossip::index::{IdIndex, PLACEHOLDER};
use crate::proto::gossip::origins::OriginState;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};
use crate::proto::message::id::MessageId;

/// Age up to which a message is *fresh*: it is not compared, because gossip is still spreading it.
/// Comparing it would find a difference in every busy network. All peers round the cutoff down to a
/// whole second. Two peers that compare at the same time then mostly compare the same messages.
const FRESH_AGE: Duration = Duration::from_secs(1);
/// A message held this long is always compared, even if its origin's clock makes it look fresh.
const MAX_FRESH_HERE: Duration = Duration::from_secs(2);
/// Age at which a message is no longer compared. Another peer may already refuse it as too old.
pub(crate) const MAX_COMPARED_AGE: Duration = MAX_AGE.saturating_sub(AGE_ERROR);
/// Granularity of the age cutoff. Rounding to it makes all peers stop comparing an old message at
/// the same time.
pub(super) const AGE_STEP: Duration = Duration::from_secs(60);
/// How far apart two peers may cross an `AGE_STEP` boundary. Each has its own estimate of the
/// origin's clock.
const STEP_SKEW: Duration = Duration::from_secs(2);

impl MessageList {
    /// Brings the index that anti-entropy compares up to date with the held messages. Fresh
    /// messages (`FRESH_AGE`) are left out, because each comparison would find a difference in
    /// them. With `all` they are included.
    pub fn settle(&mut self, now: Time, all: bool) {
        self.exclude_old(now);

        // Examine the messages that were too fresh at the last call, and those that have arrived
        // since.
        let end = self.next_position();
        let mut fresh = Vec::new();
        let were_fresh = std::mem::take(&mut self.fresh);
        for position in were_fresh.into_iter().chain(self.indexed.max(self.first_position())..end) {
            let Some(entry) = self.entry(position) else { continue };
            let published = entry.published();

            // `published` is by the origin's clock, which this peer estimates. Delayed messages
            // make that estimate too early, and messages would stay fresh for too long. So it is at
            // least the local time. The limit is rounded down, so that peers agree on it.
            let clock = entry.origin.clock(now).max(now);
            let fresh_from = step_before(clock, FRESH_AGE, FRESH_AGE);
            let is_fresh = published >= fresh_from && now.since(entry.received()) < MAX_FRESH_HERE;
            if is_fresh && !all {
                fresh.push(position);
            } else if published >= entry.origin.compared_from {
                self.index.include(entry.arrival.header.id);
            }
        }

        self.fresh = fresh;
        self.indexed = end;
    }

    /// Removes the messages from the index that are now too old to be compared. Each origin has its
    /// own limit, `compared_from`, which follows the estimate of its clock.
    fn exclude_old(&mut self, now: Time) {
        let mut has_advanced = false;
        let mut has_moved_back = false;
        for origin in self.origins.iter_mut() {
            let limit = oldest_compared(origin, now);
            if limit > origin.compared_from {
                origin.compared_from = limit;
                has_advanced = true;
            } else if limit + AGE_ERROR < origin.compared_from {
                // The origin's clock is estimated from the ages that its messages carry, which may
                // be off by `AGE_ERROR`. So a smaller step back is ignored. One this large shows
                // that the clock was estimated too far ahead.
                origin.compared_from = limit;
                has_moved_back = true;
            }
        }

        // Messages may have been excluded too early, so `settle` indexes all of them again. The
        // indexes for links with a shorter history (`recent`) are rebuilt on their next use.
        if has_moved_back {
            self.indexed = self.first_position();
            self.fresh.clear();
            self.recent.clear();
        }

        // A limit moves in whole steps of `AGE_STEP`, so most calls need no walk through the log.
        if has_advanced {
            let old = self.iter().filter(|(_, held)| held.published() < held.origin.compared_from);
            for slot in old.map(|(_, held)| held.arrival.header.id).collect::<Vec<_>>() {
                self.index.exclude(slot);
            }
        }
    }

    /// Whether other peers may have stopped comparing this message, or are about to. Such a peer
    /// would appear to lack the message even though it has it.
    pub(crate) fn is_near_age_limit(now: Time, entry: &HeldMessage<'_>) -> bool {
        entry.published() < oldest_compared(entry.origin, now + STEP_SKEW)
    }

    /// Indexes `id` without storing its message, so anti-entropy does not fetch it again. Returns
    /// false if `id` is already indexed.
    pub(crate) fn add_placeholder(&mut self, id: MessageId) -> bool {
        let is_new = self.index.insert(id, PLACEHOLDER) && self.placeholders.insert(id);
        if is_new {
            for recent in &mut self.recent {
                recent.index.insert(id, PLACEHOLDER);
            }
        }
        is_new
    }

    /// Removes an ID indexed by `add_placeholder`, when its message is accepted or discarded.
    pub(crate) fn remove_placeholder(&mut self, id: &MessageId) {
        if self.placeholders.remove(id) {
            self.index.remove(id);
            self.remove_from_recent(id);
        }
    }

    /// First log position that the last [`MessageList::settle`] may have left out of the index as
    /// too fresh.
    pub(crate) fn settled_before(&self) -> u64 {
        self.fresh.first().copied().unwrap_or(self.indexed)
    }

    /// The index for anti-entropy, as of the last [`MessageList::settle`].
    pub fn index(&mut self) -> &mut IdIndex {
        &mut self.index
    }
}

/// The oldest publication time that is still compared at `now`, by the origin's clock.
fn oldest_compared(origin: &OriginState, now: Time) -> Time {
    step_before(origin.clock(now), MAX_COMPARED_AGE, AGE_STEP)
}

/// `now - by`, rounded down to a multiple of `step`.
pub(super) fn step_before(now: Time, by: Duration, step: Duration) -> Time {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let at = now.millis().saturating_sub(millis(by));
    Time::from_millis(at - at % millis(step).max(1))
}
