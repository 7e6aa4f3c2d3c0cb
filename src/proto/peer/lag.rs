//! Measures whether this peer is slow, and reports that to all nodes (docs/design/slow-links.md).
//!
//! Each peer judges only itself, because from behind a slow link all others seem slow. It takes
//! samples while data moves, and sends a report only while it is slow. So an idle or healthy
//! network pays no bytes.

use std::collections::VecDeque;
use std::time::Duration;

use super::context::Context;
use super::copies::KnownCopies;
use crate::proto::base::replica_name::run_of;
use crate::proto::base::time::{Time, track_since};
use crate::proto::base::timers::Alarm;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::gossip::delivered::Arrival;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::kv::replica::Replication;
use crate::proto::machine::Conn;
use crate::proto::machine::slow_members::REPORT_INTERVAL;
use crate::proto::message::Envelope;
use crate::proto::message::slowness::{SlowReport, Slowness};

/// Time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Lag from which a member is named. Data crosses the world in less.
const LATE: Duration = Duration::from_secs(3);
/// Time of a sync from which a disk is slow. A spinning disk takes a tenth of it.
const SLOW_SYNC: Duration = Duration::from_millis(200);
/// Time for which the last syncs count, if no further ones follow.
const SYNC_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum number of samples in a wait. A longer one is measured more coarsely.
const MAX_SAMPLES: usize = 64;
/// Maximum number of peers that pass a report on. So it dies out even on links that delay it beyond
/// its lifetime.
const MAX_HOPS: u8 = 16;

/// The writes that a replica lacked at one moment.
#[derive(Debug)]
struct Sample {
    at: Time,
    missing: VersionVector,
}

/// The writes that some replica lacked at earlier samples, and still lacks.
#[derive(Debug, Default)]
struct Overdue {
    /// The oldest sample comes first.
    samples: VecDeque<Sample>,
}

impl Overdue {
    /// Measures how far a replica lags: notes which writes it lacks now, and returns for how long
    /// the oldest of them has been missing. It should have `wanted`, and has `count` of each
    /// writer.
    fn sample(
        &mut self,
        now: Time,
        mut wanted: VersionVector,
        count: impl Fn(&str) -> u64,
    ) -> Duration {
        wanted.retain(|replica, last| count(replica) < last);

        // A sample is over when each of its writes has arrived, or is no longer wanted.
        while let Some(oldest) = self.samples.front()
            && oldest
                .missing
                .iter()
                .all(|(replica, last)| last.min(wanted.get(replica)) <= count(replica))
        {
            self.samples.pop_front();
        }

        // A full list drops every second sample. The oldest one stays, because it gives the result.
        if self.samples.len() >= MAX_SAMPLES {
            self.samples = self.samples.drain(..).step_by(2).collect();
        }
        if !wanted.is_empty() {
            self.samples.push_back(Sample { at: now, missing: wanted });
        }

        self.samples.front().map_or(Duration::ZERO, |oldest| now.since(oldest.at))
    }

    fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }
}

/// For how long writes have been overdue. The fields are named as those of `Lag`.
#[derive(Default)]
struct WriteDelays {
    missing: Duration,
    missing_relayed: Duration,
    unsent: Duration,
}

/// The messages that have arrived since the last sample.
#[derive(Debug, Default)]
struct Arrivals {
    count: u32,
    total_age: Duration,
}

impl Arrivals {
    /// Counts each message of a batch. Otherwise one prompt message would outweigh many late ones.
    fn add(&mut self, messages: u64, age: Duration) {
        let messages = u32::try_from(messages).unwrap_or(u32::MAX);
        self.count = self.count.saturating_add(messages);
        self.total_age = self.total_age.saturating_add(age.saturating_mul(messages));
    }

    fn mean_age(&self) -> Duration {
        self.total_age / self.count.max(1)
    }
}

#[derive(Debug, Default)]
pub(super) struct Lag {
    next_sample: Alarm,
    /// The writes of the neighbours that are missing here.
    missing: Overdue,
    /// The same without each neighbour's own writes, which may be held up at that neighbour.
    missing_relayed: Overdue,
    /// The own writes that no neighbour has.
    unsent: Overdue,
    arrivals: Arrivals,
    /// The mean age in the last sample with messages.
    message_age: Duration,
    /// When `message_age` was set.
    message_age_at: Time,
    /// The durations of the disk's last syncs, the latest last. One large commit makes no disk
    /// slow.
    syncs: [Duration; 3],
    /// When the latest sync has ended.
    last_sync: Time,
    /// Since when the disk is stalled.
    stalled_since: Option<Time>,
    /// When this peer was synced. It is not behind for earlier messages.
    synced: Option<Time>,
    /// Time by which this peer is behind, whatever the cause.
    pub behind: Duration,
    /// The last report, if it showed this peer as slow.
    reported: Option<SlowReport>,
}

impl Lag {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_sample.next()
    }

    /// Takes samples from now on, until nothing is missing.
    pub(crate) fn watch(&mut self, now: Time) {
        self.next_sample.set_if_unset(now + SAMPLE_INTERVAL);
    }

    /// Warns a new neighbour if this peer is slow.
    pub(crate) fn link_up(&self, cx: &mut Context, conn: Conn) {
        if let Some(report) = self.reported {
            cx.turn().send(conn, Envelope::Slow(Box::new(report)));
        }
    }

    pub(crate) fn mark_synced(&mut self, now: Time) {
        self.synced = Some(now);
    }

    /// Counts the age of a message or batch that has arrived, unless its delay may have another
    /// cause than this peer.
    pub(crate) fn message_arrived(&mut self, cx: &Context, arrival: &Arrival) {
        let now = cx.now();
        let origin = arrival.gossip.origin;
        let published = arrival.published();

        // A message that is held up at its origin counts against that origin.
        let is_since_sync = self.synced.is_some_and(|at| at <= published);
        if origin != cx.me() && is_since_sync && cx.slow_members.of(now, &origin).unsent.is_zero() {
            self.arrivals.add(arrival.gossip.count(), now.since(published));
        }

        self.watch(now);
    }

    pub(crate) fn disk_synced(&mut self, now: Time, took: Duration) {
        let [_, second, third] = self.syncs;
        self.syncs = [second, third, took];
        self.last_sync = now;
    }

    /// Takes a sample of how far this peer is behind, and how slow its disk is. Returns a report
    /// for the other nodes if one is due.
    pub(crate) fn wake(
        &mut self,
        cx: &Context,
        gossip: &Plumtree,
        replica: &Replication,
        copies: &KnownCopies,
    ) -> Option<SlowReport> {
        let now = cx.now();
        self.sample_messages(now);
        let writes = self.sample_writes(cx, replica, copies);
        let sync_time = self.sample_disk(now, replica);
        self.behind = writes.missing.max(self.message_age);

        // The report names how late this peer gets data, how long its own data has reached no
        // neighbour, and how long its disk takes. Short times count as zero, and so do all while it
        // is starting.
        let slowness = if cx.is_starting {
            Slowness::default()
        } else {
            let unsent = gossip.links.unsent_for(now, &gossip.list, &gossip.author.tag());
            Slowness {
                lag: zero_below(writes.missing_relayed.max(self.message_age), LATE),
                unsent: zero_below(writes.unsent.max(unsent), LATE),
                sync: zero_below(sync_time, SLOW_SYNC),
            }
        };

        // The samples go on only while data is outstanding, or while this peer is slow or has still
        // to report that it no longer is.
        self.next_sample.cancel();
        let is_waiting =
            !self.missing.is_empty() || !self.unsent.is_empty() || gossip.links.owes_any();
        let is_or_was_slow = slowness.is_slow() || self.reported.is_some();
        if is_waiting || is_or_was_slow || self.behind >= SAMPLE_INTERVAL {
            self.watch(now);
        }

        self.report_if_due(cx, slowness)
    }

    /// Returns a report when this peer becomes slow, and then once in each `REPORT_INTERVAL`. The
    /// last report shows that it is no longer slow.
    fn report_if_due(&mut self, cx: &Context, slowness: Slowness) -> Option<SlowReport> {
        let now = cx.now();
        let is_due = match self.reported {
            Some(SlowReport { serial: (_, reported_at), .. }) => {
                now.since(reported_at) >= REPORT_INTERVAL
            }
            None => slowness.is_slow(),
        };
        if !is_due {
            return None;
        }

        let serial = (cx.own.incarnation(), now);
        let report = SlowReport { peer: cx.me(), serial, slowness, hops: 0 };
        self.reported = slowness.is_slow().then_some(report);
        Some(report)
    }

    /// Updates the mean age of arriving messages. Without messages, the last mean counts for a
    /// `REPORT_INTERVAL`, and then becomes zero.
    fn sample_messages(&mut self, now: Time) {
        let arrivals = std::mem::take(&mut self.arrivals);
        if arrivals.count > 0 || now.since(self.message_age_at) > REPORT_INTERVAL {
            self.message_age = arrivals.mean_age();
            self.message_age_at = now;
        }
    }

    /// The time that the disk takes for a sync: that of the quickest of the last ones, or the
    /// duration of a stall.
    fn sample_disk(&mut self, now: Time, replica: &Replication) -> Duration {
        track_since(&mut self.stalled_since, replica.disk.is_stalled(), now);
        if let Some(since) = self.stalled_since {
            return SAMPLE_INTERVAL + now.since(since);
        }

        match self.syncs.into_iter().min() {
            Some(quickest) if now.since(self.last_sync) < SYNC_LIFETIME => quickest,
            _ => Duration::ZERO,
        }
    }

    /// Compares this replica with the writes that its neighbours have announced. Returns for how
    /// long it has lacked any of them (`missing`), and those for which the delay counts against
    /// this peer (`missing_relayed`), and for how long no neighbour has had its own writes
    /// (`unsent`).
    fn sample_writes(
        &mut self,
        cx: &Context,
        replica: &Replication,
        copies: &KnownCopies,
    ) -> WriteDelays {
        if !cx.config.store.replicates {
            return WriteDelays::default();
        }

        let store = replica.store();
        let mut missing = VersionVector::new();
        let mut missing_relayed = VersionVector::new();
        let mut has_other_replica = false;
        let mut own_copied = 0;
        for peer in cx.neighbours.keys() {
            let Some(theirs) = copies.at(peer) else { continue };
            has_other_replica = true;
            own_copied = theirs.get(store.name()).max(own_copied);

            for (name, last) in theirs.iter().filter(|(name, last)| store.count(name) < *last) {
                missing.raise(name, last);

                // A neighbour's own writes may be held up at that neighbour. They count against
                // this peer only if it has no other neighbour.
                let is_neighbours_own = run_of(name).is_some_and(|(at, _)| *peer == at.into());
                if !is_neighbours_own || cx.neighbours.len() == 1 {
                    missing_relayed.raise(name, last);
                }
            }
        }

        // Own writes can be overdue only if some neighbour has a replica.
        let mut own = VersionVector::new();
        if has_other_replica {
            own.raise(store.name(), store.count(store.name()));
        }

        let now = cx.now();
        WriteDelays {
            missing: self.missing.sample(now, missing, |name| store.count(name)),
            missing_relayed: self
                .missing_relayed
                .sample(now, missing_relayed, |name| store.count(name)),
            unsent: self.unsent.sample(now, own, |_| own_copied),
        }
    }
}

fn zero_below(time: Duration, threshold: Duration) -> Duration {
    if time >= threshold { time } else { Duration::ZERO }
}

/// Keeps a member's report, and passes it on if it is news. `from` is the link over which it has
/// arrived.
pub(super) fn spread(cx: &mut Context, from: Option<Conn>, report: SlowReport) {
    if cx.members.alive(&report.peer).is_none() {
        return;
    }

    let is_news = cx.slow_members.add(cx.now(), report);
    if is_news && report.hops < MAX_HOPS {
        cx.flood(from, Envelope::Slow(Box::new(SlowReport { hops: report.hops + 1, ..report })));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_batch_outweighs_one_prompt_message() {
        let mut arrivals = Arrivals::default();
        arrivals.add(1, Duration::ZERO);
        arrivals.add(19, Duration::from_secs(5));
        assert_eq!(arrivals.mean_age(), Duration::from_millis(4_750));
    }
}
