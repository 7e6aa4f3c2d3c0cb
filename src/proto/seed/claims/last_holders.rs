//! Keeps the pasts of the names that a seed has forgotten or may have missed (docs/design/order.md).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::message::claims::{LastHolders, MAX_NAMES};
use crate::proto::message::order::MAX_PAST;

/// Time after which the writes of a holder count as having reached all members.
const SPREADING: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct OtherHolders {
    /// The pasts of the forgotten names, oldest first. Each replica's last write is kept until the time beside it.
    forgotten: VecDeque<(Dot, Time)>,
    /// The forgotten names whose last holder has left no whole past, each with its token and until when that matters.
    unreleased: SortedMap<Arc<str>, (u64, Time)>,
    /// The token up to which this seed may lack releases, and until when that matters.
    gap: (u64, Time),
}

impl OtherHolders {
    /// Keeps what matters of a name that is forgotten, and whose last token this was. Returns whether it had a past.
    pub fn forget(
        &mut self,
        now: Time,
        name: &Arc<str>,
        token: u64,
        holders: &LastHolders,
    ) -> bool {
        let release = holders.release.as_ref();
        if holders.lost.max(holders.unknown) > holders.released_token()
            || release.is_some_and(|release| !release.is_whole)
        {
            self.unreleased.insert(Arc::clone(name), (token, now + SPREADING));
        } else if release.is_some() {
            self.unreleased.remove(name);
        }
        if self.unreleased.len() > MAX_NAMES {
            self.unreleased.retain(|_, (_, until)| now < *until);
        }
        if self.unreleased.len() > MAX_NAMES {
            self.unreleased.clear();
            self.note_gap(now, token);
        }
        let Some(past) = release.map(|release| &release.past).filter(|past| !past.is_empty())
        else {
            return false;
        };
        self.add_past(now, past);
        let excess = self.forgotten.len().saturating_sub(MAX_PAST);
        if self.forgotten.drain(..excess).any(|(_, until)| now < until) {
            self.note_gap(now, token);
        }
        true
    }

    pub fn add_past(&mut self, now: Time, writes: &VersionVector) {
        for (replica, mut count) in writes.iter() {
            if let Some(index) = self.forgotten.iter().position(|(dot, _)| dot.replica == *replica)
            {
                count = self.forgotten.remove(index).map_or(count, |(dot, _)| dot.count.max(count));
            }
            self.forgotten.push_back((Dot { replica: replica.clone(), count }, now + SPREADING));
        }
    }

    /// Begins the time of the forgotten pasts anew, at a start.
    pub fn restart(&mut self, now: Time) {
        self.forgotten.iter_mut().for_each(|(_, until)| *until = now + SPREADING);
    }

    pub fn forgotten(&self, now: Time) -> VersionVector {
        let kept = self.forgotten.iter().filter(|(_, until)| now < *until);
        kept.map(|(dot, _)| (dot.replica.clone(), dot.count)).collect()
    }

    /// Notes that this seed may lack the releases up to a token: it has adopted votes, or forgotten too many names or writers.
    pub fn note_gap(&mut self, now: Time, greatest_token: u64) {
        if greatest_token > 0 {
            self.gap = (self.gap.0.max(greatest_token), now + SPREADING);
        }
    }

    /// Completes what this seed knows about one name, for a candidate.
    pub fn complete(&self, now: Time, name: &str, mut holders: LastHolders) -> LastHolders {
        if holders.release.is_none() {
            holders.forgotten = self.forgotten(now);
            let unreleased = self.unreleased.get(name).filter(|(_, until)| now < *until);
            holders.unknown =
                unreleased.map_or(holders.unknown, |(token, _)| holders.unknown.max(*token));
        }
        let (token, until) = self.gap;
        holders.is_partial = now < until && holders.released_token() <= token;
        holders
    }
}
