//! Combines the seeds' records of a name's last holders (docs/design/order.md).

use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::claims::LastHolder;
use crate::proto::message::last_holders::{Gap, LastHolders, NeededWrites};
use crate::proto::peer::context::Context;

/// The records that the seeds have sent with their votes for one token.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// Each record, with the time before which its seed may have missed a holder.
    of_seeds: SortedMap<Addr, (LastHolders, Option<Time>)>,
}

impl Records {
    /// Adds the answer to a request that was `sent` at that time. This peer knows nothing from before `known_since`.
    pub fn add(
        &mut self,
        seed: Addr,
        last: LastHolders,
        gap: Option<Gap>,
        sent: Time,
        known_since: Time,
    ) {
        let end = gap.and_then(|Gap { age, had_holders }| {
            let end = sent.saturating_sub(age);
            (had_holders || known_since < end).then_some(end)
        });
        self.of_seeds.insert(seed, (last, end));
    }

    /// Combines the records. `voters` is the number of all seeds that have voted, also without a record.
    pub fn combine(&self, cx: &Context, voters: usize) -> Inheritance {
        let records = || self.of_seeds.values().map(|(last, _)| last);
        let released = records().map(LastHolders::released_token).max().unwrap_or(0);
        let (mut needed, mut last_holder) = (NeededWrites::default(), LastHolder::Unknown);
        let releases =
            || records().flat_map(|last| &last.release).filter(|last| last.token.0 == released);
        // Some seed may have got the release again after its writes were confirmed.
        if let Some(latest) = releases().max_by_key(|release| release.needed.confirmation()) {
            needed.unconfirmed.clone_from(&latest.needed.unconfirmed);
        }
        for release in releases() {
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
        for last in records() {
            needed.all |= last.unknown > released;
            for (holder, _) in last.lost_holders.iter().filter(|(_, token)| *token > released) {
                needed.add_lost_holder(*holder);
            }
            // A holder whose release has not arrived may have left its work half done.
            if last.last_token() > released {
                last_holder = LastHolder::Lost;
            }
        }
        let gaps = || self.of_seeds.values().filter_map(|(_, gap)| *gap);
        // Each quorum of the last holder has a seed among those that have missed nothing.
        let is_informed =
            voters.saturating_sub(gaps().count()) + cx.quorum() > cx.config.network.seeds().len();
        let gap = if is_informed { None } else { gaps().max() };
        let last_token = records().map(LastHolders::last_token).max().unwrap_or(0);
        Inheritance { last_holder, last_token, needed, gap }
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
    pub fn needs_nothing(&self) -> bool {
        self.gap.is_none() && self.needed == NeededWrites::default()
    }

    /// Whether the members may have to be asked for their writes.
    pub fn may_need_poll(&self) -> bool {
        self.gap.is_some() || !self.needed.is_whole()
    }
}
