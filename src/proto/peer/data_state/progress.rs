//! Whether a synced replica keeps up with the writes that its neighbours announce.

use std::time::Duration;

use super::reports::{
    Overdue, PATIENCE, Report, ReportKind, Reports, STALL, share_missing_write, warn_of_lack,
};
use super::timer::Timer;
use crate::proto::base::address::Addr;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::replica::Replication;
use crate::proto::peer::context::Context;

/// Time for stalled writes to arrive after their member has reported again, as it does at the end
/// of a partition.
const GRACE: Duration = Duration::from_secs(2);

/// The state of a synced replica. It is *behind* if writes that members have reported fail to
/// arrive, and the fault may be its own. It is not ready then.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub reports: Reports,
    pub is_behind: bool,
}

impl Progress {
    /// Watches whether the `writes` arrive that a neighbour has announced: all that it has if
    /// `is_whole`, and else the changes since its `earlier` announcements.
    pub(crate) fn announced(
        &mut self,
        cx: &Context,
        replica: &Replication,
        peer: Addr,
        writes: &VersionVector,
        is_whole: bool,
        earlier: Option<&VersionVector>,
    ) {
        let now = cx.now();
        let store = replica.store();

        // Drop the reports of members that have left, died or restarted. Only a starting replica
        // looks elsewhere for their writes. Then count what is missing of the other reports. Recent
        // progress of any transfer (`last_part`) counts for all of them, since their writes may be
        // queued behind it.
        self.reports.take_ended(cx);
        self.reports.track(now, store, replica.last_part());

        // One report of each neighbour is watched until its writes have arrived. Only then do newly
        // announced writes start the next one. So does a context without those writes: the
        // neighbour has renumbered or forgotten them, and they will never arrive.
        let is_over = |report: &Report| {
            report.missing == 0 || (is_whole && !store.is_as_far(writes, &report.writes))
        };
        if self.reports.get(&peer).is_none_or(is_over) {
            self.reports.remove(&peer);
            if !store.covers(writes) {
                self.reports.add(cx, store, peer, ReportKind::Answered, writes);
            }
        }
        let Some(report) = self.reports.get_mut(&peer) else { return };

        // `latest` collects all that the neighbour has. If two members have a write that does not
        // arrive here, the fault is probably this peer's, and it stops being ready. That is checked
        // only for stalled writes, so `earlier` is added only then. Only a liar can make `latest`
        // too large, and it then grows no further.
        let is_stalled = now.since(report.progress) >= STALL;
        if report.latest.is_sane() {
            report.latest.merge(writes);
            if is_stalled && let Some(earlier) = earlier {
                report.latest.merge(earlier);
            }
        }

        // The neighbour's announcements arrive, but its writes do not. `check` acts on that.
        if is_stalled {
            let first = report.overdue.map_or(now, |overdue| overdue.first);
            report.overdue = Some(Overdue { first, last: now });
        }
    }

    /// Decides whether this replica is behind.
    pub(crate) fn check(&mut self, cx: &mut Context, replica: &Replication, timer: &mut Timer) {
        // A replica that is ready stays so while no report is overdue.
        if !self.is_behind && self.reports.iter().all(|(_, report)| report.overdue.is_none()) {
            return;
        }

        let store = replica.store();
        self.reports.take_ended(cx);
        self.reports.track(cx.now(), store, replica.last_part());

        let now = cx.now();
        let overdue: Vec<(Addr, Overdue)> = self
            .reports
            .lacking()
            .filter_map(|(peer, report)| Some((*peer, report.overdue?)))
            .collect();

        // A report is overdue if its member goes on announcing writes although the reported ones
        // have stopped arriving. `first` and `last` are the times of the first and last such
        // announcement.
        let mut stalled = Vec::new();
        let mut stalled_since = now;
        for (peer, Overdue { first, last }) in overdue {
            // A partition may have ended at `first`, so the writes get a moment to arrive. A long
            // silence after `last` is a new partition, in which the store has to stay available.
            if !timer.waits_until(now, first + GRACE) && timer.waits_until(now, last + PATIENCE) {
                stalled.push(peer);
                stalled_since = stalled_since.min(first);
            }
        }

        // A replica that stops takes no more writes, so their absence is no fault.
        if stalled.is_empty() || cx.own.is_stopping() {
            self.is_behind = false;
            return;
        }

        // A write that two members have has crossed a link, so the fault is probably here. Members
        // that report delays of their own data are no such evidence. One that only reports a slow
        // disk can still send, and counts.
        let healthy = stalled.iter().filter(|peer| !cx.slow_members.of(now, peer).is_late());
        let of_healthy: Vec<&Report> = healthy.filter_map(|peer| self.reports.get(peer)).collect();
        if share_missing_write(cx, store, &of_healthy) {
            self.is_behind = true;
        } else if timer.waits_until(now, stalled_since + PATIENCE) {
            // The fault may be the other member's. But in a network of two no third member can show
            // whose it is, so this peer takes it for its own at first.
            self.is_behind = cx.members.size() <= 2;
        } else {
            // Writes that do not arrive from one member must not keep this peer unready for ever.
            self.is_behind = false;
            warn_of_lack(cx);
        }

        if self.is_behind {
            warn_of_lack(cx);
        }
    }
}
