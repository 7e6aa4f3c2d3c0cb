//! Measures whether this peer limps, and reports that to all nodes (docs/design/slow-links.md).
//!
//! Each peer judges only itself, because from behind a slow link all others seem slow. It takes samples while data
//! moves, and sends a report only while it is slow. So an idle or healthy network pays no bytes.

use std::collections::VecDeque;
use std::time::Duration;

use super::context::Context;
use super::copies::Copies;
use crate::proto::base::address::Addr;
use crate::proto::base::replica_name::run_of;
use crate::proto::base::time::{Time, track_since};
use crate::proto::base::timers::Alarm;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::kv::replica::Replication;
use crate::proto::machine::Conn;
use crate::proto::machine::slow_members::REPORT_INTERVAL;
use crate::proto::message::Envelope;
use crate::proto::message::slowness::{SlowReport, Slowness};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Lag from which a member is named. Data crosses the world in less.
const LATE: Duration = Duration::from_secs(3);
/// Time of a sync from which a disk is slow. A spinning disk takes a tenth of it.
const SLOW_SYNC: Duration = Duration::from_millis(200);
/// Time for which the last syncs count, if no further ones follow.
const SYNC_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum number of samples in a wait. A longer one is measured more coarsely.
const MAX_SAMPLES: usize = 64;
/// Maximum number of peers that pass a report on. So it dies out even on links that delay it beyond its lifetime.
const MAX_HOPS: u8 = 16;

/// The writes that some replica lacked at earlier samples, and still lacks.
#[derive(Debug, Default)]
struct Overdue(VecDeque<(Time, VersionVector)>);

impl Overdue {
    /// Adds a sample, and returns the age of the oldest one with a missing write. The replica should have the `wanted`
    /// writes, and has `count` of each writer.
    fn sample(
        &mut self,
        now: Time,
        mut wanted: VersionVector,
        count: impl Fn(&str) -> u64,
    ) -> Duration {
        wanted.retain(|replica, last| count(replica) < last);
        let is_over = |writes: &VersionVector| {
            writes.iter().all(|(replica, last)| last.min(wanted.get(replica)) <= count(replica))
        };
        while self.0.front().is_some_and(|(_, writes)| is_over(writes)) {
            self.0.pop_front();
        }
        if self.0.len() >= MAX_SAMPLES {
            self.0 = self.0.drain(..).step_by(2).collect();
        }
        if !wanted.is_empty() {
            self.0.push_back((now, wanted));
        }
        self.0.front().map_or(Duration::ZERO, |(since, _)| now.since(*since))
    }
}

#[derive(Debug, Default)]
pub(super) struct Lag {
    next_sample: Alarm,
    /// The writes of the neighbours that are missing here.
    missing: Overdue,
    /// The same without each neighbour's own writes, which may be held up at that neighbour.
    passed_by: Overdue,
    /// The own writes that no neighbour has.
    unsent: Overdue,
    /// Number of the messages since the last sample, and the sum of their ages.
    arrivals: (u32, Duration),
    /// The mean age in the last sample with messages, and its time.
    message_age: (Duration, Time),
    /// The durations of the last syncs, and when the latest has ended. One large commit makes no disk slow.
    syncs: ([Duration; 3], Time),
    stalled_since: Option<Time>,
    /// When this peer was synced. It is not behind for earlier messages.
    synced: Option<Time>,
    /// Time by which this peer is behind, whatever the cause.
    pub behind: Duration,
    /// The last report, if that said that this peer is slow.
    reported: Option<SlowReport>,
}

impl Lag {
    pub fn wake_at(&self) -> Option<Time> {
        self.next_sample.next()
    }

    /// Takes samples from now on, until nothing is missing.
    pub fn watch(&mut self, now: Time) {
        self.next_sample.set_if_unset(now + SAMPLE_INTERVAL);
    }

    /// Warns a new neighbour if this peer is slow.
    pub fn link_up(&self, cx: &mut Context, conn: Conn) {
        if let Some(report) = self.reported {
            cx.turn().send(conn, Envelope::Slow(Box::new(report)));
        }
    }

    pub fn mark_synced(&mut self, now: Time) {
        self.synced = Some(now);
    }

    pub fn message_arrived(&mut self, cx: &Context, origin: Addr, published: Time) {
        let now = cx.now();
        if origin != cx.me()
            && self.synced.is_some_and(|at| at <= published)
            && cx.slow_members.of(now, &origin).unsent.is_zero()
        {
            self.arrivals = (self.arrivals.0 + 1, self.arrivals.1 + now.since(published));
        }
        self.watch(now);
    }

    pub fn disk_synced(&mut self, now: Time, took: Duration) {
        let [_, second, third] = self.syncs.0;
        self.syncs = ([second, third, took], now);
    }

    /// Takes a sample. Returns a report if one is due.
    pub fn wake(
        &mut self,
        cx: &Context,
        gossip: &Plumtree,
        replica: &Replication,
        copies: &Copies,
    ) -> Option<SlowReport> {
        let now = cx.now();
        let (count, ages) = std::mem::take(&mut self.arrivals);
        if count > 0 || now.since(self.message_age.1) > REPORT_INTERVAL {
            self.message_age = (ages / count.max(1), now);
        }
        let [missing, passed_by, unsent] = self.sample_writes(cx, replica, copies);
        self.behind = missing.max(self.message_age.0);
        let (syncs, since_sync) = (self.syncs.0, now.since(self.syncs.1));
        let sync = match syncs.into_iter().min() {
            Some(quickest) if since_sync < SYNC_LIFETIME => quickest,
            _ => Duration::ZERO,
        };
        track_since(&mut self.stalled_since, replica.is_disk_stalled(), now);
        let sync = self.stalled_since.map_or(sync, |since| SAMPLE_INTERVAL + now.since(since));
        let at_least =
            |time, least| if time >= least && !cx.is_starting { time } else { Duration::ZERO };
        let slowness = Slowness {
            lag: at_least(passed_by.max(self.message_age.0), LATE),
            unsent: at_least(unsent.max(gossip.unsent_for(now)), LATE),
            sync: at_least(sync, SLOW_SYNC),
        };
        self.next_sample.cancel();
        let is_waiting =
            !self.missing.0.is_empty() || !self.unsent.0.is_empty() || gossip.owes_any();
        if is_waiting
            || slowness.is_slow()
            || self.reported.is_some()
            || self.behind >= SAMPLE_INTERVAL
        {
            self.watch(now);
        }
        let is_due = self
            .reported
            .map_or(slowness.is_slow(), |last| now.since(last.serial.1) >= REPORT_INTERVAL);
        is_due.then(|| {
            let report = SlowReport {
                peer: cx.me(),
                serial: (cx.own.incarnation(), now),
                slowness,
                hops: 0,
            };
            self.reported = slowness.is_slow().then_some(report);
            report
        })
    }

    fn sample_writes(
        &mut self,
        cx: &Context,
        replica: &Replication,
        copies: &Copies,
    ) -> [Duration; 3] {
        if !cx.config.store.replicates {
            return [Duration::ZERO; 3];
        }
        let (now, store) = (cx.now(), replica.store());
        let (mut missing, mut passed_by, mut own) =
            <(VersionVector, VersionVector, VersionVector)>::default();
        let (mut replicas, mut copied) = (0, 0);
        for peer in cx.neighbours.keys() {
            let Some(theirs) = copies.at(peer) else { continue };
            (replicas, copied) = (replicas + 1, theirs.get(store.name()).max(copied));
            for (name, last) in theirs.iter().filter(|(name, last)| store.count(name) < *last) {
                missing.raise(name, last);
                if cx.neighbours.len() == 1 || run_of(name).is_none_or(|(at, _)| *peer != at.into())
                {
                    passed_by.raise(name, last);
                }
            }
        }
        if replicas > 0 {
            own.raise(store.name(), store.count(store.name()));
        }
        [
            self.missing.sample(now, missing, |name| store.count(name)),
            self.passed_by.sample(now, passed_by, |name| store.count(name)),
            self.unsent.sample(now, own, |_| copied),
        ]
    }
}

/// Keeps a member's report, and passes it on if it is news. `from` is the link over which it has arrived.
pub(super) fn spread(cx: &mut Context, from: Option<Conn>, report: SlowReport) {
    if cx.members.alive(&report.peer).is_some()
        && cx.slow_members.add(cx.now(), report)
        && report.hops < MAX_HOPS
    {
        cx.flood(from, Envelope::Slow(Box::new(SlowReport { hops: report.hops + 1, ..report })));
    }
}
