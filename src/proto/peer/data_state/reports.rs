//! The writes that other members have reported, and whether they arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::replica_name::run_of;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::kv::store::StoreState;
use crate::proto::peer::context::Context;

/// Time without progress after which the writes of a report count as stalled. It covers the time
/// limits of a fetch.
pub(super) const STALL: Duration = Duration::from_secs(10);
/// Time for which the stalled writes of the only other member count. A report also counts for this
/// long after it was last renewed. Longer silence is a partition, in which the store stays
/// available.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// A *report*: what a member has reported about its replica. It belongs to one run of that member,
/// and ends with it. Its writes are *stalled* if none of them has arrived for a while.
#[derive(Clone, Debug)]
pub(super) struct Report {
    incarnation: Incarnation,
    /// The writes that the member has reported first. Later ones are left out, because a busy
    /// network would never be caught up with.
    pub writes: VersionVector,
    /// All writes that the member has reported while the first ones were missing. Once those are
    /// stalled, also its earlier ones.
    pub latest: VersionVector,
    pub kind: ReportKind,
    /// Number of `writes` that are missing here.
    pub missing: u64,
    /// When that number last fell.
    pub progress: Time,
    pub overdue: Option<Overdue>,
}

/// When a member has first and last reported again although its writes were stalled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overdue {
    pub first: Time,
    pub last: Time,
}

/// Whether two of these members have the same missing write. It has then crossed a link, so the
/// fault is this peer's. Members that are cut off together do not count.
pub(super) fn share_missing_write(cx: &Context, store: &StoreState, reports: &[&Report]) -> bool {
    // Each report is compared with the union of those before it.
    let mut earlier = VersionVector::new();
    for report in reports.iter().filter(|report| !is_cut_off(cx, store, report)) {
        if store.lacks_common(&report.latest, &earlier) {
            return true;
        }
        earlier.merge(&report.latest);
    }
    false
}

/// Whether the member that has sent this report is cut off from most others.
///
/// The *side* of a report is this peer and each writer whose writes the reporter lacks. The
/// reporter is cut off if that side is a majority.
fn is_cut_off(cx: &Context, store: &StoreState, report: &Report) -> bool {
    let last_writes =
        store.context().iter().map(|(replica, count)| Dot { replica: replica.clone(), count });
    let lacked = last_writes.filter(|dot| !store.is_known_with(&report.latest, dot));

    // The name of a replica contains the address of its peer.
    let writers =
        lacked.filter_map(|dot| run_of(&dot.replica)).map(|(address, _)| Addr::from(address));
    let side: BTreeSet<Addr> = writers.chain([cx.me()]).collect();
    side.len() > 1 && 2 * side.len() > cx.members.size()
}

/// Warns that writes of other replicas do not arrive.
pub(super) fn warn_of_lack(cx: &mut Context) {
    let advice = "other replicas hold writes that do not arrive; see their logs".to_owned();
    cx.warn_once("store is behind", vec![("advice", advice)]);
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

/// The report of each member.
#[derive(Debug, Default)]
pub(super) struct Reports {
    present: BTreeMap<Addr, Report>,
    /// The reports with missing writes whose members have a new incarnation. They count for
    /// nothing.
    ended: BTreeMap<Addr, Report>,
}

impl Reports {
    pub(crate) fn get(&self, peer: &Addr) -> Option<&Report> {
        self.present.get(peer)
    }

    pub(crate) fn get_mut(&mut self, peer: &Addr) -> Option<&mut Report> {
        self.present.get_mut(peer)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Addr, &Report)> + Clone {
        self.present.iter()
    }

    /// The reports with writes that are missing here.
    pub(crate) fn lacking(&self) -> impl Iterator<Item = (&Addr, &Report)> + Clone {
        self.iter().filter(|(_, report)| report.missing > 0)
    }

    /// The reports of the members that were synced.
    pub(crate) fn synced(&self) -> impl Iterator<Item = &Report> {
        self.present.values().filter(|report| report.kind == ReportKind::Synced)
    }

    /// Whether a member has reported which writes it has.
    pub(crate) fn has_answered(&self, peer: &Addr) -> bool {
        self.get(peer).is_some_and(|report| report.kind > ReportKind::Unanswered)
    }

    /// Whether any member has reported which writes it has.
    pub(crate) fn has_any_answer(&self) -> bool {
        self.present.values().any(|report| report.kind > ReportKind::Unanswered)
    }

    pub(crate) fn remove(&mut self, peer: &Addr) {
        self.present.remove(peer);
    }

    /// Adds a member's report of the `writes` that it has, and begins to track whether they arrive
    /// here. A report is ignored if its sender is neither a member nor a neighbour. So is a further
    /// one of the same incarnation, unless its `kind` shows more: a busy network would otherwise
    /// never be caught up with.
    pub(crate) fn add(
        &mut self,
        cx: &Context,
        store: &StoreState,
        peer: Addr,
        kind: ReportKind,
        writes: &VersionVector,
    ) {
        let Some(incarnation) = cx.incarnation_of(&peer) else { return };
        let known = self.present.get(&peer);
        if known.is_some_and(|known| known.incarnation == incarnation && known.kind >= kind) {
            return;
        }

        // A peer without a replica needs no writes.
        let writes = if cx.config.store.replicates { writes.clone() } else { VersionVector::new() };
        let mut report = Report {
            incarnation,
            missing: store.count_missing(&writes),
            latest: writes.clone(),
            writes,
            kind,
            progress: cx.now(),
            overdue: None,
        };

        // A member also takes a new incarnation to refute a suspicion, which must not hide a stall.
        // If it reports the same writes, and none has arrived meanwhile, the earlier times stay.
        if let Some(earlier) = self.ended.remove(&peer)
            && store.is_as_far(&report.writes, &earlier.writes)
            && store.count_missing(&earlier.writes) == earlier.missing
        {
            report.progress = earlier.progress;
            report.overdue = earlier.overdue;
        }

        self.present.insert(peer, report);
    }

    /// Counts the missing writes anew. `fetched` is the last time at which a part of any transfer
    /// has arrived, since a report may have to wait in line behind it.
    pub(crate) fn track(&mut self, now: Time, store: &StoreState, fetched: Time) {
        for report in self.present.values_mut().filter(|report| report.missing > 0) {
            let missing = store.count_missing(&report.writes);
            debug_assert!(missing <= report.missing, "a replica has lost writes while it ran");

            let progress = if missing < report.missing { now } else { fetched };
            report.missing = missing;
            if progress > report.progress {
                report.progress = progress;
                report.overdue = None;
            }
        }
    }

    /// Removes and returns the reports of runs that have ended.
    pub(crate) fn take_ended(&mut self, cx: &Context) -> Vec<(Addr, Report)> {
        let outdated = self
            .present
            .iter()
            .filter(|(peer, report)| cx.incarnation_of(peer) != Some(report.incarnation));
        let peers: Vec<Addr> = outdated.map(|(peer, _)| *peer).collect();
        let ended: Vec<(Addr, Report)> = peers
            .into_iter()
            .filter_map(|peer| Some((peer, self.present.remove(&peer)?)))
            .collect();

        // If the member runs in a new incarnation, `add` compares its next report with this one.
        self.ended.extend(ended.iter().filter(|(_, report)| report.missing > 0).cloned());
        self.ended.retain(|peer, _| cx.incarnation_of(peer).is_some());
        ended
    }

    /// Takes each answer back, so that its member is asked again. Its writes are still needed
    /// meanwhile.
    pub(crate) fn outdate(&mut self) {
        for report in self.present.values_mut() {
            report.kind = ReportKind::Unanswered;
        }
    }
}
