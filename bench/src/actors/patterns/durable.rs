//! Changes of counters, each of which is on the disks of a majority of three nodes when it is acknowledged.

use anyhow::ensure;

use super::leak;
use super::rounds::{self, Call};

/// A few callers take turns over this number of keys, so that the node of one key does not decide the result.
const KEYS_MIN: usize = 64;

/// Replicated counters, which start at zero.
pub(crate) trait Counters: Send + Sync + 'static {
    /// Adds 1 to a counter whose value is `previous`, and returns the new value that the cluster reports.
    fn increment(&self, key: usize, previous: u64) -> impl Future<Output = anyhow::Result<u64>> + Send;
}

/// The number of keys for these callers. Each caller has the same number of keys, and shares none.
pub(crate) fn key_count(callers: usize) -> usize {
    KEYS_MIN.next_multiple_of(callers)
}

/// Answers requests for rounds.
pub(crate) async fn serve(counters: impl Counters, callers: usize) -> anyhow::Result<()> {
    let counters = leak(counters);
    let keys_per_caller = (key_count(callers) / callers) as u64;
    let call = move |call: Call| async move {
        let key = call.caller + callers * (call.number % keys_per_caller) as usize;
        let previous = call.number / keys_per_caller;
        let count = counters.increment(key, previous).await?;
        ensure!(count == previous + 1, "counter {key} has gone from {previous} to {count}");
        Ok(())
    };
    rounds::serve(callers, 1, call, async |_| Ok(())).await
}
