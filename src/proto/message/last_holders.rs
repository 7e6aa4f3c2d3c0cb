//! What the holders of a name leave to the next one: in a release, and in a seed's vote
//! (docs/design/order.md).

use std::cmp::Reverse;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fencing_token::FencingToken;
use super::order::is_past;
use crate::proto::base::address::Addr;
use crate::proto::base::version_vector::{Dot, VersionVector};

/// Maximum number of lost holders that are named. Beyond it, the next holder needs the writes of
/// all members.
pub(crate) const MAX_LOST_HOLDERS: usize = 8;

/// The writes that the next holder of a name needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NeededWrites {
    /// The grant is incomplete without these writes.
    pub past: VersionVector,
    /// These writes are *given up*: an earlier holder has run without them. They are needed only if
    /// a member may still have them.
    pub given_up: VersionVector,
    /// These holders are *lost*: they have ended without a release, so each of their writes that a
    /// member has is needed.
    pub lost_holders: Vec<Addr>,
    /// Whether some holder is unknown, so that each write of each member is needed.
    pub all: bool,
    /// For some writers, the first write of `past` that was not known to be on a disk at the
    /// release. It and the later ones are *unconfirmed*: they may never have been confirmed, so
    /// they are needed only while a member has them.
    ///
    /// The messages and the registry keep this field beside the others.
    #[serde(skip)]
    pub unconfirmed: VersionVector,
}

impl NeededWrites {
    /// The needs of a holder that has to get `past`, and each write that any member has.
    pub(crate) fn of_all_members(past: VersionVector) -> Self {
        Self { past, all: true, ..Self::default() }
    }

    /// Whether `past` is all that is needed. Otherwise the members may have to be asked.
    pub(crate) fn is_whole(&self) -> bool {
        self.given_up.is_empty() && self.lost_holders.is_empty() && !self.all
    }

    /// Whether these needs are from before a write-off: the write with which an operator gives up
    /// the lost writes of all locks. Each later release names it in its past. The writes of an
    /// earlier one are needed only if a member has them.
    pub(crate) fn is_written_off(&self, write_off: Option<&Dot>) -> bool {
        write_off.is_some_and(|write_off| !self.past.contains(write_off))
    }

    /// A value that rises with each write of `unconfirmed` that is confirmed. A confirmation either
    /// removes the entry of a writer, or raises its first unconfirmed write.
    pub(crate) fn confirmation(&self) -> (Reverse<usize>, u64) {
        (Reverse(self.unconfirmed.len()), self.unconfirmed.total())
    }

    /// Notes the writes of `past` that wait for the disk. `firsts` has the first such write of each
    /// writer. Returns whether `past` has any of them.
    pub(crate) fn note_unconfirmed(&mut self, firsts: &VersionVector) -> bool {
        let mut needed = firsts.clone();
        needed.retain(|replica, first| first <= self.past.get(replica));

        self.unconfirmed.merge(&needed);
        !needed.is_empty()
    }

    /// The writes of `past` that are known to be on a disk.
    pub(crate) fn confirmed(&self) -> VersionVector {
        let counts = self.past.iter().map(|(replica, count)| match self.unconfirmed.get(replica) {
            0 => (replica.clone(), count),
            first => (replica.clone(), count.min(first - 1)),
        });
        counts.collect()
    }

    /// Leaves in `unconfirmed` only the writes of `past`.
    pub(crate) fn forget_needless_notes(&mut self) {
        self.unconfirmed.retain(|replica, first| first <= self.past.get(replica));
    }

    /// Notes that the writes of a holder that has left no release are needed. If the list of such
    /// holders is full, the writes of all members are needed instead.
    pub(crate) fn add_lost_holder(&mut self, holder: Addr) {
        if self.lost_holders.len() >= MAX_LOST_HOLDERS {
            self.lost_holders = Vec::new();
            self.all = true;
        }

        if !self.all && !self.lost_holders.contains(&holder) {
            self.lost_holders.push(holder);
        }
    }

    pub(crate) fn is_sane(&self) -> bool {
        is_past(&self.past)
            && is_past(&self.given_up)
            && is_past(&self.unconfirmed)
            && self.lost_holders.len() <= MAX_LOST_HOLDERS
    }
}

/// The first writes that may be on no disk. `firsts` are the first ones that wait for the disk of
/// some replica, and the `confirmed` ones are known to be on another disk.
pub(crate) fn first_on_no_disk(firsts: &VersionVector, confirmed: &VersionVector) -> VersionVector {
    let beyond_confirmed = firsts.iter().map(|(replica, first)| {
        (replica.clone(), first.max(confirmed.get(replica).saturating_add(1)))
    });
    beyond_confirmed.collect()
}

/// How a holder has given a name up.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Release {
    pub token: FencingToken,
    pub needed: NeededWrites,
    /// Whether the last holder that has done any work has ended its claim itself. Otherwise it has
    /// lost the name, perhaps in the middle of its work. None if no such holder is known.
    pub is_finished: Option<bool>,
}

/// One seed's record of the last holders of a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LastHolders {
    /// The release with the greatest token.
    pub release: Option<Release>,
    /// The greatest token of a vote that has ended with its lease.
    pub lost: u64,
    /// The holders of such votes since that release, each with its greatest token.
    pub lost_holders: Vec<(Addr, u64)>,
    /// The greatest token of a holder that is not named here, and whose release has not arrived.
    pub unknown: u64,
}

impl LastHolders {
    /// The token of the stored release. 0 if there is none.
    pub(crate) fn released_token(&self) -> u64 {
        self.release.as_ref().map_or(0, |release| release.token.0)
    }

    /// Takes [`NeededWrites::unconfirmed`] out of the release, because it is not serialised with
    /// it.
    pub(crate) fn take_unconfirmed(&mut self) -> VersionVector {
        match &mut self.release {
            Some(release) => std::mem::take(&mut release.needed.unconfirmed),
            None => VersionVector::new(),
        }
    }

    /// Undoes [`take_unconfirmed`](Self::take_unconfirmed).
    pub(crate) fn with_unconfirmed(mut self, unconfirmed: VersionVector) -> Self {
        if let Some(release) = &mut self.release {
            release.needed.unconfirmed = unconfirmed;
        }
        self
    }

    /// Whether a release is later than the stored one. The same holder repeats its release as its
    /// writes are confirmed.
    pub(crate) fn is_news(&self, release: &Release) -> bool {
        let Some(stored) = &self.release else { return true };
        (stored.token, stored.needed.confirmation())
            < (release.token, release.needed.confirmation())
    }

    /// The greatest token in this record.
    pub(crate) fn last_token(&self) -> u64 {
        self.released_token().max(self.lost).max(self.unknown)
    }

    /// Notes a vote that has ended with its lease. Its holder has left no release, so the next
    /// holder needs that holder's writes.
    pub(crate) fn add_lost(&mut self, holder: Addr, mut token: u64) {
        self.lost = self.lost.max(token);

        // Each holder is listed once, with its greatest token. The latest loss comes last.
        if let Some(index) = self.lost_holders.iter().position(|(known, _)| *known == holder) {
            let (_, earlier_token) = self.lost_holders.remove(index);
            token = token.max(earlier_token);
        }
        self.lost_holders.push((holder, token));

        // The list is bounded. Its oldest holder is no longer named, and counts as unknown.
        if self.lost_holders.len() > MAX_LOST_HOLDERS {
            let (_, oldest_token) = self.lost_holders.remove(0);
            self.unknown = self.unknown.max(oldest_token);
        }
    }

    /// Notes a release. It passes on all that the earlier holders have left, so the lost ones among
    /// them are forgotten.
    pub(crate) fn set_release(&mut self, release: Release) {
        self.lost_holders.retain(|(_, token)| *token > release.token.0);
        self.release = Some(release);
    }

    /// Whether the next holder needs any writes.
    pub(crate) fn has_needs(&self) -> bool {
        let has_holder_without_release = self.last_token() > self.released_token();
        has_holder_without_release
            || self.release.as_ref().is_some_and(|last| last.needed != NeededWrites::default())
    }

    pub(crate) fn is_sane(&self) -> bool {
        self.lost_holders.len() <= MAX_LOST_HOLDERS
            && self.release.iter().all(|release| release.needed.is_sane())
    }
}

/// A *gap*: a seed's report that it knows no holder of a name from before some time. It has lost
/// its disk then, or has dropped old names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gap {
    /// The time since then.
    pub age: Duration,
    /// Whether names were held before that time. Otherwise the network was founded then, and only a
    /// peer that is older than the network can have known earlier holders.
    pub had_holders: bool,
}
