//! Derives memory use and transfer rates from the metrics that workers report (their vitals).
//!
//! Workers report cumulative counters, so every rate is the difference of two replies. [`LiveVitals`] has the rates
//! between the last two replies, for the dashboard. [`RecordedVitals`] covers the whole recording of a report.

mod live;
mod recorded;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use starling_core::ids::NodeId;
use starling_core::vitals::WorkerVitals;

pub use self::live::LiveVitals;
pub use self::recorded::RecordedVitals;
use crate::api::VitalsView;

/// The number of transfers that are shown.
const TRANSFERS_MAX: usize = 100;

/// The bytes that a worker has fetched from one node.
struct ReceivedBytes {
    from: NodeId,
    /// Since the worker's start.
    total_bytes: u64,
    /// Since its previous reply.
    new_bytes: u64,
}

/// The bytes that a worker fetched between two replies. `received` must be sorted in both.
fn received_between(previous: &WorkerVitals, current: &WorkerVitals) -> impl Iterator<Item = ReceivedBytes> {
    let mut previous_totals = previous.received.iter().peekable();
    current.received.iter().map(move |&(from, total_bytes)| {
        while previous_totals.next_if(|(node, _)| *node < from).is_some() {}
        let previous = previous_totals.next_if(|(node, _)| *node == from).map_or(0, |(_, nbytes)| *nbytes);
        ReceivedBytes { from, total_bytes, new_bytes: total_bytes.saturating_sub(previous) }
    })
}

/// The top-k transfers in the order of `T`. Only the displayed ones are kept, since there may be a million.
struct TopTransfers<T>(BinaryHeap<Reverse<T>>);

impl<T: Ord> TopTransfers<T> {
    fn new() -> TopTransfers<T> {
        TopTransfers(BinaryHeap::with_capacity(TRANSFERS_MAX))
    }

    /// Adds a transfer, evicting the smallest if the heap is full.
    fn push(&mut self, transfer: T) {
        if self.0.len() < TRANSFERS_MAX {
            self.0.push(Reverse(transfer));
        } else if let Some(mut smallest) = self.0.peek_mut()
            && smallest.0 < transfer
        {
            *smallest = Reverse(transfer);
        }
    }

    /// The transfers, the greatest first.
    fn into_sorted(self) -> impl Iterator<Item = T> {
        self.0.into_sorted_vec().into_iter().map(|Reverse(transfer)| transfer)
    }
}

/// A view with only the memory and the disk of a worker.
fn memory_view(worker: &WorkerVitals) -> VitalsView {
    VitalsView {
        process: worker.process_bytes,
        spill_at: worker.spill_at.unwrap_or_default(),
        pause_at: worker.pause_at.unwrap_or_default(),
        disk_free: worker.disk_free,
        ..VitalsView::default()
    }
}

/// The bytes per second, for the dashboard. It is 0 for the first reply, when no time has passed.
fn rate_rounded_down(nbytes: u64, elapsed: Duration) -> u64 {
    if elapsed.is_zero() { 0 } else { (nbytes as f64 / elapsed.as_secs_f64()) as u64 }
}

/// The bytes per second, for a report. Any nonzero amount gives at least 1, however long the recording.
fn rate_rounded_up(nbytes: u64, ms: u64) -> u64 {
    nbytes.saturating_mul(1_000).div_ceil(ms.max(1))
}
