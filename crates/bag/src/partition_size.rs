//! Derives the maximum partition size from the memory limit per worker thread.

use starling_client::Cluster;

/// The baseline memory of a worker process, which is not available for data.
const PROCESS_BYTES: u64 = 24 << 20;

/// A partition may use at most 1/N of a thread's memory, since a task holds its input, output and working data.
const MEMORY_DIVISOR: u64 = 8;

/// The size in bytes that a partition should not exceed; `None` if no worker has a memory limit.
pub fn partition_bytes_max(cluster: &Cluster) -> Option<u64> {
    cluster.memory_per_thread().map(partition_bytes_of)
}

/// The largest partition for a thread with `per_thread` bytes of memory. At least a quarter of that counts as
/// available, even if the process baseline exceeds the rest.
pub fn partition_bytes_of(per_thread: u64) -> u64 {
    (per_thread.saturating_sub(PROCESS_BYTES).max(per_thread / 4) / MEMORY_DIVISOR).max(1)
}
