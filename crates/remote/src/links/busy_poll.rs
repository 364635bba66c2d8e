//! Adaptive busy polling: a caller spins briefly for a reply before it sleeps.
//!
//! If both sides sleep until a message comes, each request costs two wake-ups of a core, and each of them takes longer
//! than the message itself (about 20 us). So a caller that expects a fast answer polls for it for a short time, and
//! lets the other tasks of its thread run in between. Polling is no slower if both sides share one core, since the
//! kernel runs the woken side at once.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::Instant;

/// The time for which a caller polls.
const POLL_TIME: Duration = Duration::from_micros(60);
/// The recent response time, in microseconds, above which polling is not worth it.
const FAST_REPLY_US: u32 = 100;

/// The recent response time of one link.
#[derive(Debug, Default)]
pub(crate) struct ReplyPoller {
    /// A moving average of the response time, in microseconds.
    recent_us: AtomicU32,
    /// True if a caller is polling. One at a time is enough.
    is_polled: AtomicBool,
}

impl ReplyPoller {
    /// Waits for the answer to a request that was sent just now.
    pub(crate) async fn wait<T>(&self, reply: oneshot::Receiver<T>) -> Result<T, oneshot::error::RecvError> {
        let sent_at = Instant::now();
        if let Some(_polling) = self.begin_polling() {
            while sent_at.elapsed() < POLL_TIME && reply.is_empty() && !reply.is_terminated() {
                yield_now().await;
            }
        }
        let result = reply.await;
        self.record(sent_at.elapsed());
        result
    }

    /// Starts polling, if answers are fast and no other caller polls.
    fn begin_polling(&self) -> Option<PollingGuard<'_>> {
        let is_fast = self.recent_us.load(Ordering::Relaxed) <= FAST_REPLY_US;
        let should_poll = is_fast && !self.is_polled.swap(true, Ordering::Acquire);
        should_poll.then_some(PollingGuard(&self.is_polled))
    }

    fn record(&self, time: Duration) {
        let time = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        let recent = self.recent_us.load(Ordering::Relaxed);
        // Concurrent callers may overwrite each other's values, which does no harm.
        self.recent_us.store(recent - recent / 8 + time / 8, Ordering::Relaxed);
    }
}

/// Marks that a caller polls, until this value is dropped.
struct PollingGuard<'a>(&'a AtomicBool);

impl Drop for PollingGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn polling_stops_for_slow_replies_and_resumes_for_fast_ones() {
        let poller = ReplyPoller::default();
        poller.record(Duration::from_secs(3));
        assert!(poller.begin_polling().is_none());
        let (tx, rx) = oneshot::channel();
        tx.send(7).unwrap();
        assert_eq!(poller.wait(rx).await, Ok(7));
        for _ in 0..200 {
            poller.record(Duration::from_micros(20));
        }
        assert!(poller.begin_polling().is_some());
        let (tx, rx) = oneshot::channel::<()>();
        drop(tx);
        assert!(poller.wait(rx).await.is_err());
        assert!(!poller.is_polled.load(Ordering::Relaxed));
    }

    #[test]
    fn only_one_caller_polls_at_a_time() {
        let poller = ReplyPoller::default();
        let first = poller.begin_polling();
        assert!(first.is_some());
        assert!(poller.begin_polling().is_none());
        drop(first);
        assert!(poller.begin_polling().is_some());
    }
}
