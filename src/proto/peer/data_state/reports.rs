//! The writes that other members have reported, and whether they arrive.

use std::time::Duration;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::replica_name::run_of;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::store::StoreState;
use crate::proto::peer::context::Context;

/// Time without progress after which the writes of a report count as stalled. It covers the time limits of a fetch.
pub(super) const STALL: Duration = Duration::from_secs(10);

/// What a member has reported about its replica. It belongs to one run of that member, and ends with it.
#[derive(Clone, Debug)]
pub(super) struct Report {
    incarnation: Incarnation,
    /// The writes that it had first. Later ones are left out, because a busy network would never be caught up with.
    pub writes: VersionVector,
    /// All writes that it has reported while the first ones were missing. Once those are stalled, also its earlier ones.
    pub latest: VersionVector,
    pub kind: ReportKind,
    /// Number of its writes that are missing here.
    pub missing: u64,
    /// When that number last fell.
    pub progress: Time,
    /// When the member has first and last reported again although its writes were stalled.
    pub overdue: Option<(Time, Time)>,
}

/// Whether two of these members have the same missing write. It has then crossed a link, so the fault is this peer's.
///
/// Two members may also be cut off together. The *side* of a report is this peer and each writer whose writes the
/// reporter lacks. This peer ignores a report whose side is a majority.
pub(super) fn share_missing_write(cx: &Context, store: &StoreState, reports: &[&Report]) -> bool {
    let is_cut_off = |report: &Report| {
        let last =
            store.context().iter().map(|(replica, count)| Dot { replica: replica.clone(), count });
        let unknown = last.filter(|dot| !store.is_known_with(&report.latest, dot));
        let writers = unknown.filter_map(|dot| Some(Addr::from(run_of(&dot.replica)?.0)));
        let side: SortedSet<Addr> = writers.chain([cx.me()]).collect();
        side.len() > 1 && 2 * side.len() > cx.members.size()
    };
    let mut earlier = VersionVector::new();
    reports.iter().filter(|report| !is_cut_off(report)).any(|report| {
        let is_shared = store.lacks_common(&report.latest, &earlier);
        earlier.merge(&report.latest);
        is_shared
    })
}

/// How much a report shows. A later kind replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReportKind {
    /// The member is not synced, and has not named its writes.
    Unanswered,
    /// The member has these writes, and others may have more.
    Answered,
    /// The member was synced with these writes.
    Synced,
}

#[derive(Debug, Default)]
pub(super) struct Reports {
    present: SortedMap<Addr, Report>,
    /// The reports with missing writes whose members have a new incarnation. They count for nothing.
    ended: SortedMap<Addr, Report>,
}

impl Reports {
    pub fn get(&self, peer: &Addr) -> Option<&Report> {
        self.present.get(peer)
    }

    pub fn get_mut(&mut self, peer: &Addr) -> Option<&mut Report> {
        self.present.get_mut(peer)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Addr, &Report)> + Clone {
        self.present.iter()
    }

    /// The reports with writes that are missing here.
    pub fn lacking(&self) -> impl Iterator<Item = (&Addr, &Report)> + Clone {
        self.iter().filter(|(_, report)| report.missing > 0)
    }

    pub fn remove(&mut self, peer: &Addr) {
        self.present.remove(peer);
    }

    /// Adds a report, unless the same run has given one that shows as much.
    pub fn add(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        kind: ReportKind,
        writes: &VersionVector,
    ) {
        let Some(incarnation) = cx.incarnation_of(&peer) else { return };
        if self
            .present
            .get(&peer)
            .is_some_and(|known| known.incarnation == incarnation && known.kind >= kind)
        {
            return;
        }
        // A peer without a replica needs no writes.
        let writes = if cx.config.store.replicates { writes.clone() } else { VersionVector::new() };
        let missing = store.count_missing(&writes);
        // A member also takes a new incarnation to refute a suspicion. If it reports the same writes, they stay stalled.
        let repeated = self.ended.remove(&peer).filter(|earlier| {
            store.is_as_far(&writes, &earlier.writes)
                && store.count_missing(&earlier.writes) == earlier.missing
        });
        let (progress, overdue) =
            repeated.map_or((cx.now(), None), |earlier| (earlier.progress, earlier.overdue));
        let latest = writes.clone();
        self.present
            .insert(peer, Report { incarnation, writes, latest, kind, missing, progress, overdue });
    }

    /// Counts the missing writes anew. `fetched` is the last time at which a part of any transfer has arrived, since
    /// a report may have to wait in line behind it.
    pub fn track(&mut self, now: Time, store: &StoreState, fetched: Time) {
        for report in self.present.values_mut().filter(|report| report.missing > 0) {
            let missing = store.count_missing(&report.writes);
            debug_assert!(missing <= report.missing, "a replica has lost writes while it ran");
            let progress = if missing < report.missing { now } else { fetched };
            report.missing = missing;
            if progress > report.progress {
                (report.progress, report.overdue) = (progress, None);
            }
        }
    }

    /// Removes and returns the reports of runs that have ended.
    pub fn take_ended(&mut self, cx: &Context) -> Vec<(Addr, Report)> {
        let has_ended =
            |(peer, report): &(&Addr, &Report)| cx.incarnation_of(peer) != Some(report.incarnation);
        let ended: Vec<Addr> =
            self.present.iter().filter(has_ended).map(|(peer, _)| *peer).collect();
        let ended: Vec<(Addr, Report)> = ended
            .into_iter()
            .filter_map(|peer| Some((peer, self.present.remove(&peer)?)))
            .collect();
        self.ended.extend(ended.iter().filter(|(_, report)| report.missing > 0).cloned());
        self.ended.retain(|peer, _| cx.incarnation_of(peer).is_some());
        ended
    }

    /// Takes each answer back, so that its member is asked again. Its writes are still needed meanwhile.
    pub fn outdate(&mut self) {
        for report in self.present.values_mut() {
            report.kind = ReportKind::Unanswered;
        }
    }
}
