//! The bound on the bytes that one node has in flight to one actor on another.
//!
//! Only large messages are counted, since the window bounds the total of the others. The host reports their bytes once
//! they are settled, and those of a request already when its asynchronous handler has started, since that may wait for a
//! later message.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, Semaphore, SemaphorePermit, TryAcquireError};

use crate::protocol::wire::WINDOW;

const IN_FLIGHT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The largest message that is not counted.
const SMALL_MESSAGE_BYTES: usize = 1024;
const COUNTED_BYTES_MAX: usize = IN_FLIGHT_BYTES_MAX - WINDOW as usize * SMALL_MESSAGE_BYTES;
/// The number of settled bytes that a host reports together. A remainder below it never blocks the largest message.
pub(crate) const REPORT_BYTES: u64 = 1024 * 1024;

/// The bytes for which a message of this size counts.
pub(crate) fn counted_bytes(payload: &[u8]) -> u32 {
    if payload.len() > SMALL_MESSAGE_BYTES { u32::try_from(payload.len()).unwrap_or(u32::MAX) } else { 0 }
}

/// The sender's side of the bound.
pub(crate) struct ByteWindow {
    /// Has a permit for each free byte. It is closed once the link is lost.
    free: Semaphore,
    /// The bytes that were admitted without permits. As many permits are withheld later.
    excess: AtomicU64,
    /// The number of messages that wait for room. No later one may overtake them, however small it is.
    waiting: AtomicU64,
    /// Held by the first of them.
    turn: Mutex<()>,
}

/// Counts a message as waiting until it is dropped.
struct Waiting<'a>(&'a AtomicU64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl ByteWindow {
    pub(crate) fn new() -> ByteWindow {
        let (excess, waiting, turn) = Default::default();
        ByteWindow { free: Semaphore::new(COUNTED_BYTES_MAX), excess, waiting, turn }
    }

    /// Admits a message if it fits, and none waits.
    pub(crate) fn try_admit(&self, payload: &[u8]) -> bool {
        let acquire = |bytes| self.free.try_acquire_many(bytes).map(SemaphorePermit::forget);
        match counted_bytes(payload) {
            _ if self.waiting.load(Ordering::Acquire) > 0 => false,
            0 => true,
            bytes => acquire(bytes) != Err(TryAcquireError::NoPermits),
        }
    }

    /// Waits until a message fits, and admits it.
    pub(crate) async fn admit(&self, payload: &[u8]) {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        let _waiting = Waiting(&self.waiting);
        // Tokio's cooperative budget must not delay taking a place in the queue.
        let _turn = tokio::task::unconstrained(self.turn.lock()).await;
        if let Ok(permits) = self.free.acquire_many(counted_bytes(payload)).await {
            permits.forget();
        }
    }

    /// Admits a message beyond the bound.
    pub(crate) fn overdraw(&self, payload: &[u8]) {
        self.excess.fetch_add(counted_bytes(payload).into(), Ordering::AcqRel);
    }

    /// Takes a host's report of settled bytes.
    pub(crate) fn release(&self, bytes: u64) {
        let withhold = |excess: u64| (excess > 0).then(|| excess.saturating_sub(bytes));
        let excess = self.excess.try_update(Ordering::AcqRel, Ordering::Acquire, withhold).unwrap_or(0);
        // A faulty host may report more than was sent.
        let used = COUNTED_BYTES_MAX.saturating_sub(self.free.available_permits()) as u64;
        self.free.add_permits(bytes.saturating_sub(excess).min(used) as usize);
    }

    /// Admits all messages from now on.
    pub(crate) fn lift(&self) {
        self.free.close();
    }
}
