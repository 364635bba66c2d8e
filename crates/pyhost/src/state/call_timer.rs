//! Measures the calls of a Python actor, without the time that they wait for each other in its process.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use starling_remote::ProxyMetrics;

/// Adds the calls of one actor to its metrics.
pub(super) struct CallTimer {
    metrics: Arc<ProxyMetrics>,
    /// The end of the last call on the actor's thread.
    thread_free_at: Mutex<Instant>,
}

impl CallTimer {
    pub(super) fn new(metrics: Arc<ProxyMetrics>) -> CallTimer {
        CallTimer { metrics, thread_free_at: Mutex::new(Instant::now()) }
    }

    /// Records a call that ends now. A sequential call has started only when the one before it ended.
    pub(super) fn record(&self, sent_at: Instant, is_sequential: bool) {
        let now = Instant::now();
        let mut started_at = sent_at;
        if is_sequential {
            started_at = started_at.max(std::mem::replace(&mut *self.thread_free_at.lock(), now));
        }
        self.metrics.record(now - started_at);
    }
}
