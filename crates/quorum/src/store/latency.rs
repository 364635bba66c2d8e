//! Measures how long the writes of a store take, including those that have not returned.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The number of finished writes that are remembered.
const HISTORY_LEN: usize = 4;

/// The latency of a node's disk at one moment.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DiskLatency {
    /// The age of the oldest write or probe that has not returned.
    pub(crate) pending: Duration,
    /// The longer duration of the last two that have.
    pub(crate) recent: Duration,
    /// The shortest duration of the last [`HISTORY_LEN`].
    pub(crate) sustained: Duration,
    /// The time since the last one has returned.
    pub(crate) idle: Duration,
}

impl DiskLatency {
    /// What the next write is likely to take.
    pub(crate) fn expected(&self) -> Duration {
        self.pending.max(self.recent)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteKind {
    Data,
    /// Nothing waits for it.
    Probe,
}

pub(crate) struct LatencyMeter(Mutex<Measurements>);

struct Measurements {
    /// The writes in progress with their start, the oldest first.
    pending: Vec<(WriteKind, Instant)>,
    /// The durations of the last writes, the latest first.
    history: VecDeque<Duration>,
    finished_at: Instant,
}

/// Counts a write as pending until it is dropped.
pub(super) struct PendingWrite<'a> {
    meter: &'a LatencyMeter,
    kind: WriteKind,
    started: Instant,
}

impl LatencyMeter {
    pub(super) fn new() -> LatencyMeter {
        let history = [Duration::ZERO; HISTORY_LEN].into();
        LatencyMeter(Mutex::new(Measurements { pending: Vec::new(), history, finished_at: Instant::now() }))
    }

    pub(super) fn begin(&self, kind: WriteKind) -> PendingWrite<'_> {
        let started = Instant::now();
        self.0.lock().pending.push((kind, started));
        PendingWrite { meter: self, kind, started }
    }

    pub(crate) fn current(&self) -> DiskLatency {
        let Measurements { pending, history, finished_at } = &*self.0.lock();
        DiskLatency {
            pending: pending.first().map(|(_, started)| started.elapsed()).unwrap_or_default(),
            recent: history[0].max(history[1]),
            sustained: history.iter().copied().min().unwrap_or_default(),
            idle: finished_at.elapsed(),
        }
    }

    /// The age of the oldest pending write that is no probe.
    pub(crate) fn data_wait(&self) -> Option<Duration> {
        self.0.lock().pending.iter().find(|(kind, _)| *kind == WriteKind::Data).map(|(_, started)| started.elapsed())
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        let Measurements { pending, history, finished_at } = &mut *self.meter.0.lock();
        if let Some(index) = pending.iter().position(|write| *write == (self.kind, self.started)) {
            pending.remove(index);
        }
        history.pop_back();
        history.push_front(self.started.elapsed());
        *finished_at = Instant::now();
    }
}
