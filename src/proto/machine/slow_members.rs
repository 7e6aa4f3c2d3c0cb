//! The members that have lately reported that they
//! [limp](crate::proto::message::slowness::Slowness). Seeds and peers show them to operators.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::message::slowness::{SlowReport, Slowness};

/// Interval at which a slow member repeats its report.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which a report counts. The next ones may be late, because they cross the slow member's
/// link.
const LIFETIME: Duration = Duration::from_secs(20);
/// Maximum number of members whose reports are kept and passed on. So a network in which all lag
/// gets little more work.
const MAX_SLOW_MEMBERS: usize = 16;

#[derive(Clone, Debug)]
struct KeptReport {
    report: SlowReport,
    /// The time up to which the report counts.
    until: Time,
}

/// The last report of each member.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlowMembers {
    reports: BTreeMap<Addr, KeptReport>,
}

impl SlowMembers {
    /// Takes a member's report. Returns whether it is news, and is kept.
    pub(crate) fn add(&mut self, now: Time, report: SlowReport) -> bool {
        self.reports.retain(|_, kept| now < kept.until);

        // A later report replaces the last one. A further member needs room, and has to be slow.
        let is_kept = match self.reports.get(&report.peer) {
            Some(last) => last.report.serial < report.serial,
            None => self.reports.len() < MAX_SLOW_MEMBERS && report.slowness.is_slow(),
        };
        if is_kept {
            self.reports.insert(report.peer, KeptReport { report, until: now + LIFETIME });
        }
        is_kept
    }

    /// How slow a member is. Without a recent report it is not slow at all.
    pub(crate) fn of(&self, now: Time, peer: &Addr) -> Slowness {
        match self.reports.get(peer) {
            Some(kept) if now < kept.until => kept.report.slowness,
            _ => Slowness::default(),
        }
    }

    /// Whether most of this many members lag, as far as the kept reports show.
    pub(crate) fn do_most_lag(&self, now: Time, members: usize) -> bool {
        let lagging = self.all(now).filter(|(_, slowness)| !slowness.lag.is_zero());
        2 * lagging.count() > members.min(MAX_SLOW_MEMBERS)
    }

    /// The members that are slow now.
    pub(crate) fn all(&self, now: Time) -> impl Iterator<Item = (Addr, Slowness)> {
        self.reports
            .keys()
            .map(move |peer| (*peer, self.of(now, peer)))
            .filter(|(_, slowness)| slowness.is_slow())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_reports_are_passed_on_and_each_once() {
        let report = |port, millis| SlowReport {
            peer: ([127, 0, 0, 1], port).into(),
            serial: (1, Time::from_millis(millis)),
            slowness: Slowness { lag: LIFETIME, ..Slowness::default() },
            hops: 0,
        };
        let (mut members, now) = (SlowMembers::default(), Time::default());
        assert_eq!(
            (1..100).filter(|port| members.add(now, report(*port, 5))).count(),
            MAX_SLOW_MEMBERS
        );
        assert_eq!(
            [4, 5, 6].map(|millis| members.add(now, report(1, millis))),
            [false, false, true]
        );
        assert_eq!(members.all(now + LIFETIME).count(), 0);
        assert!(members.add(now + LIFETIME, report(99, 7)));
    }
}
