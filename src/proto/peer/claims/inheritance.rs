//! Passes the past of a name from one holder to the next (docs/design/order.md).

use crate::proto::base::address::Addr;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::claims::LastHolder;
use crate::proto::message::claims::{FencingToken, LastHolders, Release};
use crate::proto::message::order::MAX_PAST;
use crate::proto::peer::context::Context;

/// How the wait for the writes of the last holders has ended.
#[derive(Debug)]
pub(crate) struct Inherited {
    /// The writes that were waited for.
    pub past: VersionVector,
    pub silent: Vec<Addr>,
    pub is_incomplete: bool,
}

#[derive(Debug, Default)]
pub(super) struct Inheritance {
    pub last_holder: LastHolder,
    /// The writes that the holder needs.
    pub past: VersionVector,
    /// Whether the last holders may have had no further writes. Otherwise the members have to be asked.
    pub is_whole: bool,
    /// The members that were asked, and have not answered.
    pub silent: Vec<Addr>,
    /// Whether the wait for the writes has ended without them. None while it goes on.
    pub is_incomplete: Option<bool>,
}

impl Inheritance {
    /// Combines what the seeds have sent with their votes. `voters` is the number of all that have voted.
    pub fn of(cx: &Context, reports: &SortedMap<Addr, LastHolders>, voters: usize) -> Self {
        let release = reports
            .values()
            .filter_map(|report| report.release.as_ref())
            .max_by_key(|release| release.token);
        let released = release.map_or(0, |release| release.token.0);
        let is_lost = reports.values().any(|report| report.lost > released);
        // A quorum of the last holder has a seed among those that know all.
        let informed =
            voters.saturating_sub(reports.values().filter(|report| report.is_partial).count());
        let is_whole = !is_lost
            && informed + cx.quorum() > cx.config.network.seeds().len()
            && reports.values().all(|report| report.unknown <= released)
            && release.is_none_or(|release| release.is_whole);
        let mut past = release.map(|release| release.past.clone()).unwrap_or_default();
        reports.values().for_each(|report| past.merge(&report.forgotten));
        let last_holder = match release {
            _ if is_lost => LastHolder::Lost,
            Some(release) if release.is_finished => LastHolder::Released,
            Some(_) => LastHolder::Lost,
            None => LastHolder::Unknown,
        };
        // With nothing to wait for, the name is granted in this turn.
        let is_incomplete = (is_whole && past.is_empty()).then_some(false);
        Self { last_holder, past, is_whole, silent: Vec::new(), is_incomplete }
    }

    /// Whether a member that may have writes of the last holder has not answered.
    pub fn has_silent(&self, cx: &Context) -> bool {
        self.silent.iter().any(|peer| *peer == cx.me() || cx.members.alive(peer).is_some())
    }

    /// Notes the end of the wait, and keeps the writes that are still missing.
    pub fn wait_ended(
        &mut self,
        cx: &Context,
        Inherited { mut past, silent, is_incomplete }: Inherited,
        store: &StoreState,
    ) {
        past.retain(|replica, count| store.count(replica) < count);
        // A peer without a replica asks nobody.
        self.is_whole |= cx.config.store.replicates;
        (self.past, self.silent, self.is_incomplete) = (past, silent, Some(is_incomplete));
    }

    /// The release of this holder, whose replica has shown the writes `shown`. None for `shown` if they are too many.
    pub fn release(
        &self,
        cx: &Context,
        token: FencingToken,
        shown: Option<&VersionVector>,
        is_finished: bool,
    ) -> Release {
        // Writes that were waited for in vain may be lost for good. So the next holder asks the members what they have.
        let has_given_up = self.is_incomplete == Some(true) && !cx.config.delivery_wait.is_zero();
        let mut past = if has_given_up { VersionVector::new() } else { self.past.clone() };
        if let Some(shown) = shown {
            past.merge(shown);
        }
        if past.len() > MAX_PAST {
            return Release { token, past: VersionVector::new(), is_whole: false, is_finished };
        }
        let is_whole = self.is_whole && shown.is_some() && !has_given_up && !self.has_silent(cx);
        Release { token, past, is_whole, is_finished }
    }
}
