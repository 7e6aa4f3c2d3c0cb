//! Combines the seeds' records of a name's last holders (docs/design/order.md).

use std::collections::BTreeMap;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::claims::LastHolder;
use crate::proto::message::claims::FencingToken;
use crate::proto::message::last_holders::{Gap, LastHolders, NeededWrites, Release};
use crate::proto::peer::context::Context;

/// A seed's vote for a candidate, which comes with that seed's record of the last holders.
pub(super) struct VoteWithRecord {
    pub token: FencingToken,
    /// When this peer has sent the request.
    pub sent: Time,
    pub last: LastHolders,
    pub gap: Option<Gap>,
}

/// What one seed knows of the last holders.
#[derive(Debug)]
struct Record {
    last: LastHolders,
    /// The time before which the seed may have missed a holder.
    gap: Option<Time>,
}

/// The records that the seeds have sent with their votes for one token.
#[derive(Debug, Default)]
pub(super) struct Records {
    of_seeds: BTreeMap<Addr, Record>,
}

impl Records {
    /// Adds the record of a seed. This peer knows nothing from before `known_since`.
    pub(crate) fn add(&mut self, seed: Addr, vote: VoteWithRecord, known_since: Time) {
        // A gap without earlier holders is the founding of the network. It matters only to a peer
        // that is older than that.
        let gap = vote.gap.and_then(|Gap { age, had_holders }| {
            let end = vote.sent.saturating_sub(age);
            (had_holders || known_since < end).then_some(end)
        });
        self.of_seeds.insert(seed, Record { last: vote.last, gap });
    }

    /// Combines the records of a name's last holders, which a quorum of seeds has sent with its
    /// votes. The result shows how the last holder has ended, and which writes the next one needs.
    ///
    /// `voters` is the number of all seeds that have voted, also without a record. It decides
    /// whether they all may have missed a holder because of a [gap](Gap), as after the loss of
    /// their disks.
    pub(crate) fn combine(&self, cx: &Context, voters: usize) -> Inheritance {
        let mut needed = NeededWrites::default();
        let mut last_holder = LastHolder::Unknown;

        // Only the release with the greatest token counts, because it passes on all that earlier
        // holders have left. The seeds' copies of it are merged.
        let released = self.holders().map(LastHolders::released_token).max().unwrap_or(0);
        for release in self.releases_of(released) {
            needed.past.merge(&release.needed.past);
            needed.given_up.merge(&release.needed.given_up);
            needed.all |= release.needed.all;
            for holder in &release.needed.lost_holders {
                needed.add_lost_holder(*holder);
            }
            last_holder = match release.is_finished {
                Some(true) => LastHolder::Released,
                Some(false) => LastHolder::Lost,
                None => LastHolder::Unknown,
            };
        }

        // A holder sends its release again when more of its writes have reached its disk. So the
        // copy with the fewest unconfirmed writes is the latest.
        let most_confirmed =
            self.releases_of(released).max_by_key(|release| release.needed.confirmation());
        if let Some(release) = most_confirmed {
            needed.unconfirmed.clone_from(&release.needed.unconfirmed);
        }

        // Holders with greater tokens have left no release, so their writes have to be found at the
        // members. If the seed cannot name such a holder, the writes of all members are needed.
        for last in self.holders() {
            needed.all |= last.unknown > released;
            for (holder, _) in last.lost_holders.iter().filter(|(_, token)| *token > released) {
                needed.add_lost_holder(*holder);
            }
            // A holder whose release has not arrived may have left its work half done.
            if last.last_token() > released {
                last_holder = LastHolder::Lost;
            }
        }

        let last_token = self.holders().map(LastHolders::last_token).max().unwrap_or(0);
        Inheritance { last_holder, last_token, needed, gap: self.gap(cx, voters) }
    }

    fn holders(&self) -> impl Iterator<Item = &LastHolders> {
        self.of_seeds.values().map(|record| &record.last)
    }

    /// The seeds' copies of the release with this token.
    fn releases_of(&self, token: u64) -> impl Iterator<Item = &Release> {
        self.holders()
            .flat_map(|last| &last.release)
            .filter(move |release| release.token.0 == token)
    }

    /// The time before which all `voters` together may have missed a holder, if there is one.
    fn gap(&self, cx: &Context, voters: usize) -> Option<Time> {
        let gaps = self.of_seeds.values().filter_map(|record| record.gap);

        // Gaps do not matter if each quorum of the last holder has a seed among the voters that
        // have missed nothing.
        let without_gap = voters.saturating_sub(gaps.clone().count());
        let is_informed = without_gap + cx.quorum() > cx.config.network.seeds().len();
        if is_informed { None } else { gaps.max() }
    }
}

/// What the last holders of a name have left.
#[derive(Clone, Debug)]
pub(super) struct Inheritance {
    pub last_holder: LastHolder,
    /// The token of the last holder. It changes whenever another one has come between.
    pub last_token: u64,
    pub needed: NeededWrites,
    /// The time before which the seeds may have missed a holder.
    pub gap: Option<Time>,
}

impl Inheritance {
    pub(crate) fn needs_nothing(&self) -> bool {
        self.gap.is_none() && self.needed == NeededWrites::default()
    }

    /// Whether the members may have to be asked for their writes.
    pub(crate) fn may_need_poll(&self) -> bool {
        self.gap.is_some() || !self.needed.is_whole()
    }
}
