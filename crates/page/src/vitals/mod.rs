//! Derives memory, transfers and speeds from what the workers report about themselves.
//!
//! Workers report sums since their start, so every speed is a difference of two answers. [`LiveVitals`] has the speeds
//! between the last two answers, for the dashboard. [`RecordedVitals`] has those of the whole work of a report.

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
struct Received {
    from: NodeId,
    /// Since the worker's start.
    total_bytes: u64,
    /// Since its previous answer.
    new_bytes: u64,
}

/// What a worker has fetched between two of its answers. In both, `received` must be sorted.
fn received_between(before: &WorkerVitals, now: &WorkerVitals) -> impl Iterator<Item = Received> {
    let mut earlier = before.received.iter().peekable();
    now.received.iter().map(move |&(from, total_bytes)| {
        while earlier.next_if(|(node, _)| *node < from).is_some() {}
        let before = earlier.next_if(|(node, _)| *node == from).map_or(0, |(_, nbytes)| *nbytes);
        Received { from, total_bytes, new_bytes: total_bytes.saturating_sub(before) }
    })
}

/// The greatest transfers in the order of `T`. It keeps only those that are shown, since there may be a million.
struct TopTransfers<T>(BinaryHeap<Reverse<T>>);

impl<T: Ord> TopTransfers<T> {
    fn new() -> TopTransfers<T> {
        TopTransfers(BinaryHeap::with_capacity(TRANSFERS_MAX))
    }

    /// Adds a transfer, in place of the least one if there are enough.
    fn push(&mut self, transfer: T) {
        if self.0.len() < TRANSFERS_MAX {
            self.0.push(Reverse(transfer));
        } else if let Some(mut least) = self.0.peek_mut()
            && least.0 < transfer
        {
            *least = Reverse(transfer);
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

/// The bytes in each second, as the dashboard shows them. It is 0 for the first answer, when no time has passed.
fn rate_rounded_down(nbytes: u64, time: Duration) -> u64 {
    if time.is_zero() { 0 } else { (nbytes as f64 / time.as_secs_f64()) as u64 }
}

/// The bytes in each second, as a report shows them. Any bytes give at least 1, however long the work was.
fn rate_rounded_up(nbytes: u64, ms: u64) -> u64 {
    nbytes.saturating_mul(1_000).div_ceil(ms.max(1))
}
