//! A distribution of durations, for the metrics.

use std::time::Duration;

/// The upper bounds of the buckets in microseconds, from a fast SSD to a stalled disk.
const BOUNDS: [u64; 14] = [
    250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 10_000_000,
];

/// Counts durations by their size. This is internal and has no stable API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The last bucket has no upper bound.
    counts: [u64; BOUNDS.len() + 1],
    sum: Duration,
}

impl Histogram {
    /// Counts `time`.
    pub fn record(&mut self, time: Duration) {
        let bucket = BOUNDS.partition_point(|bound| Duration::from_micros(*bound) < time);
        self.counts[bucket] += 1;
        self.sum += time;
    }

    /// Returns the sum in seconds, the total count, and each bucket's upper bound and own count.
    #[cfg(feature = "metrics")]
    pub(crate) fn parts(&self) -> (f64, u64, Vec<(f64, u64)>) {
        let bounds = BOUNDS.iter().map(|bound| *bound as f64 / 1e6);
        let buckets = bounds.chain([f64::INFINITY]).zip(self.counts);
        let count = self.counts.iter().sum();
        (self.sum.as_secs_f64(), count, buckets.collect())
    }
}
