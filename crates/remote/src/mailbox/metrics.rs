//! Metrics of hosted actors: [`ActorMetrics`].
//!
//! Counting a message takes no lock and no allocation. Reading the clock twice would cost as much as a simple handler,
//! so the handling times of a very busy actor are sampled.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The number of messages that are all timed after each [`restart_sampling`].
const UNSAMPLED_MESSAGES: u32 = 1_000;
/// The same for an inline actor, where timing a message would be a fifth of its whole cost.
const UNSAMPLED_INLINE_MESSAGES: u32 = 100;
/// Of further messages, one in this many is timed. It is a prime, so that alternating message types are all sampled.
const SAMPLE_STRIDE: u32 = 17;
const BUCKETS: usize = HandlingTimes::BOUNDS.len() + 1;

/// The metrics of an actor that this node hosts. They count the messages of remote addresses and recipients, from any
/// node. Messages that are sent to the actor's actix `Addr` are not seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActorMetrics {
    /// The actor's name, or the name of its group.
    pub name: String,
    /// True if `name` is a group's, which other actors may share.
    pub is_group_member: bool,
    /// The path of the actor's type.
    pub type_name: String,
    /// The number of messages that have arrived and whose handlers have not ended.
    pub mailbox_depth: u64,
    /// The number of messages whose handlers have ended.
    pub handled: u64,
    /// The times from the start of a handler to its end, including the future of an asynchronous handler.
    pub handling_times: HandlingTimes,
}

/// A histogram of handling times. Above about 10,000 messages a second, or 1,000 for an inline actor, it is estimated
/// from a sample, so its count may differ a little from the number of handled messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HandlingTimes {
    /// The number of messages in each bucket, not cumulative. The last bucket has those above all
    /// [bounds](HandlingTimes::BOUNDS).
    pub counts: [u64; BUCKETS],
    /// The sum of all times.
    pub sum: Duration,
}

impl HandlingTimes {
    /// The inclusive upper bounds of the buckets.
    pub const BOUNDS: [Duration; 7] = [
        Duration::from_micros(10),
        Duration::from_micros(100),
        Duration::from_millis(1),
        Duration::from_millis(10),
        Duration::from_millis(100),
        Duration::from_secs(1),
        Duration::from_secs(10),
    ];

    /// The number of messages in all buckets.
    pub fn count(&self) -> u64 {
        self.counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }
}

/// Counts the calls of [`restart_sampling`].
static SAMPLING_PERIOD: AtomicU32 = AtomicU32::new(0);

/// Makes all actors time each of their next messages again. A node calls this ten times a second.
pub(crate) fn restart_sampling() {
    SAMPLING_PERIOD.fetch_add(1, Ordering::Relaxed);
}

/// The counters of one actor, which its thread writes. They share no cache line with what senders write.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct HandlerStats {
    /// The handlers of an inline actor may end on several threads at once.
    is_inline: bool,
    /// The number of handlers that their callers are running. They count in no window.
    inline_calls: AtomicU32,
    /// The number of handlers that have started in the sampling period `period`.
    recent: AtomicU32,
    period: AtomicU32,
    handled: AtomicU64,
    sum_us: AtomicU64,
    /// The part of the sum that is below a microsecond for each message. One counter of nanoseconds would overflow
    /// within months under thousands of concurrent handlers.
    sum_ns: AtomicU64,
    counts: [AtomicU64; BUCKETS],
}

/// The start of a timed handler, and the number of messages that it stands for.
pub(crate) struct Sample {
    started: Instant,
    /// Set if the handler's time has been read already.
    stopped_after: Option<Duration>,
    weight: u32,
}

impl Sample {
    pub(crate) fn elapsed(&self) -> Duration {
        self.stopped_after.unwrap_or_else(|| self.started.elapsed())
    }

    /// Ends the handler's time, and returns it.
    pub(crate) fn stop(&mut self) -> Duration {
        *self.stopped_after.insert(self.started.elapsed())
    }
}

/// Counts a handler that its caller runs, until it is dropped.
pub(crate) struct InlineCallGuard<'a>(&'a AtomicU32);

impl Drop for InlineCallGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

impl HandlerStats {
    pub(crate) fn new(is_inline: bool) -> HandlerStats {
        HandlerStats { is_inline, ..HandlerStats::default() }
    }

    #[inline]
    pub(crate) fn count_inline_call(&self) -> InlineCallGuard<'_> {
        self.inline_calls.fetch_add(1, Ordering::AcqRel);
        InlineCallGuard(&self.inline_calls)
    }

    pub(crate) fn inline_calls(&self) -> u64 {
        self.inline_calls.load(Ordering::Acquire).into()
    }

    /// Notes the start of a handler. `None` if this one is not timed.
    pub(crate) fn start(&self) -> Option<Sample> {
        let period = SAMPLING_PERIOD.load(Ordering::Relaxed);
        if self.period.load(Ordering::Relaxed) != period {
            self.period.store(period, Ordering::Relaxed);
            self.recent.store(0, Ordering::Relaxed);
        }
        let recent = self.recent.load(Ordering::Relaxed).wrapping_add(1);
        self.recent.store(recent, Ordering::Relaxed);
        let unsampled = if self.is_inline { UNSAMPLED_INLINE_MESSAGES } else { UNSAMPLED_MESSAGES };
        let weight = match recent.saturating_sub(unsampled) {
            0 => 1,
            excess if excess.is_multiple_of(SAMPLE_STRIDE) => SAMPLE_STRIDE,
            _ => return None,
        };
        Some(Sample { started: Instant::now(), stopped_after: None, weight })
    }

    /// Notes the end of a handler.
    pub(crate) fn finish(&self, sample: Option<Sample>) {
        self.record(sample.map(|sample| (sample.elapsed(), u64::from(sample.weight))));
    }

    /// Counts a message. A timed one has its handling time, and the number of messages that it stands for.
    pub(crate) fn record(&self, timed: Option<(Duration, u64)>) {
        let add = |counter: &AtomicU64, amount: u64| {
            if !self.is_inline {
                // Only the actor's thread writes, so the counters need no atomic addition.
                counter.store(counter.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
            } else if amount > 0 {
                counter.fetch_add(amount, Ordering::Relaxed);
            }
        };
        add(&self.handled, 1);
        let Some((elapsed, weight)) = timed else { return };
        let bucket = HandlingTimes::BOUNDS.partition_point(|bound| *bound < elapsed);
        add(&self.counts[bucket], weight);
        add(&self.sum_us, elapsed.as_micros() as u64 * weight);
        add(&self.sum_ns, u64::from(elapsed.subsec_nanos() % 1_000) * weight);
    }

    pub(crate) fn handled(&self) -> u64 {
        self.handled.load(Ordering::Relaxed)
    }

    pub(crate) fn handling_times(&self) -> HandlingTimes {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let sum = Duration::from_micros(load(&self.sum_us)) + Duration::from_nanos(load(&self.sum_ns));
        HandlingTimes { counts: self.counts.each_ref().map(load), sum }
    }
}
