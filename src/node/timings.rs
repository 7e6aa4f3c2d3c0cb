//! A histogram of durations, which one thread fills and another one reads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets, in seconds. Prometheus computes no quantile without the
/// infinite one.
const BOUNDS: [f64; 14] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, f64::INFINITY];

#[derive(Debug, Default)]
pub(crate) struct Timings {
    counts: [AtomicU64; BOUNDS.len()],
    /// The sum of all durations, in microseconds.
    micros: AtomicU64,
}

/// The values of [`Timings`] at one moment.
#[cfg(feature = "http")]
#[derive(Debug)]
pub(crate) struct Histogram {
    /// The sum of all times in seconds.
    pub sum: f64,
    /// The bound and the count of each bucket, as the encoder of the metrics takes them.
    pub buckets: Vec<(f64, u64)>,
}

impl Timings {
    pub(crate) fn add(&self, time: Duration) {
        let bucket = BOUNDS.partition_point(|bound| *bound < time.as_secs_f64());
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(time.as_micros() as u64, Ordering::Relaxed);
    }

    #[cfg(feature = "http")]
    pub(crate) fn read(&self) -> Histogram {
        let sum = self.micros.load(Ordering::Relaxed) as f64 / 1e6;
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        Histogram { sum, buckets: BOUNDS.into_iter().zip(counts).collect() }
    }
}
