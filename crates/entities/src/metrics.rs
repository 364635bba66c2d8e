//! What one node measures about each entity type: [`NodeTypeMetrics`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets of latencies, in microseconds.
const BOUNDS_US: [u64; 15] = [
    100, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 10_000_000,
    30_000_000,
];

/// The measurements of one node for one entity type.
#[derive(Clone, Debug)]
pub struct NodeTypeMetrics {
    /// The name of the type.
    pub type_name: &'static str,
    /// The number of calls that are in the mailboxes or the handlers of this node.
    pub queued_calls: u64,
    /// The time from each `send` of this node to its answer or its failure.
    pub latency: Latencies,
}

/// A cumulative histogram, as Prometheus defines it.
#[derive(Clone, Debug)]
pub struct Latencies {
    /// Each upper bound, with the number of calls that have taken at most that long.
    pub buckets: Vec<(Duration, u64)>,
    /// The number of all calls.
    pub count: u64,
    /// Their total time.
    pub sum: Duration,
}

#[derive(Default)]
pub(crate) struct LatencyRecorder {
    /// The last bucket has no upper bound.
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl LatencyRecorder {
    pub(crate) fn record(&self, latency: Duration) {
        let latency_us = latency.as_micros() as u64;
        self.counts[BOUNDS_US.partition_point(|bound| *bound < latency_us)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(latency_us, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Latencies {
        let (mut buckets, mut count) = (Vec::new(), 0);
        for (index, bucket) in self.counts.iter().enumerate() {
            count += bucket.load(Ordering::Relaxed);
            buckets.extend(BOUNDS_US.get(index).map(|bound_us| (Duration::from_micros(*bound_us), count)));
        }
        Latencies { buckets, count, sum: Duration::from_micros(self.sum_us.load(Ordering::Relaxed)) }
    }
}
