//! The figures of a run, and their record for one peer.

use std::collections::BTreeMap;
use std::sync::Mutex;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Figure {
    /// From the request that has published a message to its delivery.
    SubscriberDelay,
    /// From the time at which a message is due until the peer has accepted it.
    PublisherDelay,
    /// From the first request of a write until two replicas have it.
    WriteDelay,
    /// From the first request for a lock to its grant.
    LockDelay,
    /// From the member's start, or the end of its freeze, until it is ready.
    UntilReady,
    /// From the signal to the end of the member's process.
    UntilStopped,
    /// Answers with an error status. A peer that does not listen refuses nothing.
    RefusedMessages,
    RefusedWrites,
    RefusedLocks,
    /// Clients whose last request had not succeeded long after the load.
    StuckClients,
    /// Messages that the events `missed` of a stream report.
    MissedInStream,
    /// Events `missed` without a number.
    GapsOfUnknownSize,
    /// Messages that the lines `gossip missed` of the log report.
    MissedInLog,
    /// Messages that a subscriber has never got, although it has got an earlier one.
    Lacking,
    /// Messages that were delivered with the flag `incomplete`.
    Incomplete,
    // Each flag is 1 for a peer that has had it at any time.
    Slow,
    Suspect,
    Unready,
    Dead,
    LockLost,
}

impl Figure {
    /// The figures with their names, in the order of the table.
    pub const ALL: [(Self, &str); 20] = [
        (Self::SubscriberDelay, "subscriber, ms"),
        (Self::PublisherDelay, "publisher, ms"),
        (Self::WriteDelay, "write, ms"),
        (Self::LockDelay, "lock, ms"),
        (Self::UntilReady, "until ready, ms"),
        (Self::UntilStopped, "until stopped, ms"),
        (Self::RefusedMessages, "refused publishes"),
        (Self::RefusedWrites, "refused writes"),
        (Self::RefusedLocks, "refused locks"),
        (Self::StuckClients, "stuck clients"),
        (Self::MissedInStream, "missed, by the stream"),
        (Self::GapsOfUnknownSize, "gaps of unknown size"),
        (Self::MissedInLog, "missed, by the log"),
        (Self::Lacking, "really missed"),
        (Self::Incomplete, "incomplete messages"),
        (Self::Slow, "flagged slow"),
        (Self::Suspect, "flagged suspect"),
        (Self::Unready, "flagged unready"),
        (Self::Dead, "flagged dead"),
        (Self::LockLost, "flagged lock lost"),
    ];

    /// The figure of several peers: the longest of their delays, or the sum of their counts.
    pub fn of_all(self, tallies: &[Tally]) -> f64 {
        let values = tallies.iter().map(|tally| tally.get(self));
        match self {
            Self::SubscriberDelay | Self::PublisherDelay | Self::WriteDelay | Self::LockDelay => {
                values.fold(0.0, f64::max)
            }
            _ => values.sum(),
        }
    }
}

/// The figures of one peer. Each begins at zero.
#[derive(Default)]
pub struct Tally(Mutex<BTreeMap<Figure, f64>>);

impl Tally {
    pub fn add(&self, figure: Figure, count: u64) {
        *self.0.lock().unwrap().entry(figure).or_default() += count as f64;
    }

    /// Keeps the greatest value of a figure.
    pub fn raise(&self, figure: Figure, value: f64) {
        let mut figures = self.0.lock().unwrap();
        let greatest = figures.entry(figure).or_default();
        *greatest = greatest.max(value);
    }

    pub fn flag(&self, figure: Figure) {
        self.raise(figure, 1.0);
    }

    pub fn get(&self, figure: Figure) -> f64 {
        self.0.lock().unwrap().get(&figure).copied().unwrap_or(0.0)
    }

    pub fn clear(&self) {
        self.0.lock().unwrap().clear();
    }
}
