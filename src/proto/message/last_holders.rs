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
/// Time for which a seed reports to a peer of protocol version 13 that it may have missed holders.
/// Such a peer asks all members at each grant meanwhile.
const PARTIAL_IN_13: Duration = Duration::from_secs(600);

/// The writes that the next holder of a name needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NeededWrites {
    /// The grant is incomplete without these writes.
    pub past: VersionVector,
    /// An earlier holder has run without these writes. They are needed only if a member may still
    /// have them.
    pub given_up: VersionVector,
    /// These holders have left no release, so each of their writes that a member has is needed.
    pub lost_holders: Vec<Addr>,
    /// Whether some holder is unknown, so that each write of each member is needed.
    pub all: bool,
    /// For some writers, the first write of `past` that still waited for the disk at the release.
    /// It and the later ones may never have been confirmed, so they are needed only while a member
    /// has them.
    ///
    /// Protocol version 15 and the registry keep this field beside the others. Without it, those
    /// writes are needed.
    #[serde(skip)]
    pub unconfirmed: VersionVector,
}

impl NeededWrites {
    /// The needs of a holder that has to get `past`, and each write that any member has.
    pub(crate) fn of_all_members(past: VersionVector) -> Self {
        Self { past, all: true, ..Self::default() }
    }

    /// Whether `past` is all that is needed. Otherwise the members may have to be asked.
    pub fn is_whole(&self) -> bool {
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

/// A seed's report that it knows no holder of a name from before some time. It has lost its disk
/// then, or has dropped old names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gap {
    /// The time since then.
    pub age: Duration,
    /// Whether names were held before that time. Otherwise the network was founded then, and only a
    /// peer that is older than the network can have known earlier holders.
    pub had_holders: bool,
}

/// A [`Release`] in protocol version 13, and in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Release13 {
    pub token: FencingToken,
    pub past: VersionVector,
    /// Whether `past` is all that is needed. Otherwise each write of each member is.
    pub is_whole: bool,
    pub is_finished: bool,
}

/// [`LastHolders`] with a [`Gap`] in protocol version 13, and in the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LastHolders13 {
    pub release: Option<Release13>,
    pub lost: u64,
    pub unknown: u64,
    /// The pasts of the names that the seed has forgotten, if this may be one of them.
    pub forgotten: VersionVector,
    /// Whether the seed is so new that it may have missed a holder.
    pub is_partial: bool,
}

impl From<Release13> for Release {
    fn from(Release13 { token, past, is_whole, is_finished }: Release13) -> Self {
        let needed = NeededWrites { past, all: !is_whole, ..NeededWrites::default() };
        Self { token, needed, is_finished: Some(is_finished) }
    }
}

impl From<&Release> for Release13 {
    fn from(Release { token, needed, is_finished }: &Release) -> Self {
        Self {
            token: *token,
            past: needed.past.clone(),
            is_whole: needed.is_whole(),
            is_finished: *is_finished != Some(false),
        }
    }
}

impl LastHolders13 {
    /// A record and its gap in the form of protocol version 13, which names no lost holders.
    pub(crate) fn of(holders: &LastHolders, gap: Option<Gap>) -> Self {
        Self {
            release: holders.release.as_ref().map(Release13::from),
            lost: holders.lost,
            unknown: holders.unknown,
            forgotten: VersionVector::new(),
            is_partial: gap.is_some_and(|gap| gap.had_holders && gap.age < PARTIAL_IN_13),
        }
    }

    /// Converts a seed's record of a lock's last holders from the form of protocol version 13. The
    /// [`Gap`] is there if the seed may have missed a holder.
    pub(crate) fn read(self) -> (LastHolders, Option<Gap>) {
        let Self { release, lost, unknown, forgotten, is_partial } = self;

        // `forgotten` has the writes of locks whose records the seed has dropped, and this may be
        // one of them. The next holder needs those writes, so they become a release with token 0.
        let release = match release {
            Some(release) => Some(Release::from(release)),
            None if forgotten.is_empty() => None,
            None => Some(Release {
                token: FencingToken(0),
                needed: NeededWrites { past: forgotten, ..NeededWrites::default() },
                is_finished: None,
            }),
        };

        // `lost` is the greatest token of a holder whose lease has run out. `unknown` is that of a
        // holder whose release has not arrived, and whose address the record lacks. Version 13 has
        // no addresses of lost holders, so they all count as unknown.
        let holders =
            LastHolders { release, lost, lost_holders: Vec::new(), unknown: unknown.max(lost) };

        // Version 13 does not report how long ago the seed may have missed a holder, so it counts
        // as now. `had_holders` is false only for the time before the network's founding, which
        // `is_partial` does not report.
        let gap = is_partial.then_some(Gap { age: Duration::ZERO, had_holders: true });
        (holders, gap)
    }
}
