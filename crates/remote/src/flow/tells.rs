//! The outcome of one-way messages: when they are settled, and which were lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::protocol::wire::NoReply;

/// The tells of one sender between two flushes. Their receipts hold the batch, and so does the previous batch. So it is
/// dropped when all tells up to its flush are settled, in whatever order their handlers end.
///
/// The sender and the actor write its reference count for each tell, and read `flow` several times. The alignment puts the
/// two on different cache lines.
#[repr(align(64))]
pub(crate) struct TellBatch<F> {
    pub(crate) flow: F,
    /// The number of earlier batches.
    pub(crate) number: u64,
    successor: Mutex<Option<Successor<F>>>,
}

struct Successor<F> {
    batch: Arc<TellBatch<F>>,
    on_settled: Box<dyn FnOnce() + Send>,
}

impl<F> TellBatch<F> {
    pub(crate) fn new(flow: F) -> Arc<TellBatch<F>> {
        Arc::new(TellBatch { flow, number: 0, successor: Mutex::new(None) })
    }

    /// Replaces `current` with a new batch, and returns the old one. `on_settled` runs when that is dropped.
    pub(crate) fn rotate(
        current: &mut Arc<TellBatch<F>>,
        flow: F,
        on_settled: impl FnOnce() + Send + 'static,
    ) -> Arc<TellBatch<F>> {
        let batch = Arc::new(TellBatch { flow, number: current.number + 1, successor: Mutex::new(None) });
        *current.successor.lock() = Some(Successor { batch: batch.clone(), on_settled: Box::new(on_settled) });
        std::mem::replace(current, batch)
    }
}

impl<F> Drop for TellBatch<F> {
    fn drop(&mut self) {
        // A loop, since recursion through thousands of waiting flushes would overflow the stack.
        let mut successor = self.successor.get_mut().take();
        while let Some(Successor { batch, on_settled }) = successor {
            on_settled();
            successor = Arc::into_inner(batch).and_then(|mut batch| batch.successor.get_mut().take());
        }
    }
}

/// The lost tells that an address has not reported yet, whichever holder of its name they were for.
#[derive(Default)]
pub(crate) struct LostTells {
    /// True if `lost` is set. Each message checks this, and avoids the lock.
    is_pending: AtomicBool,
    lost: Mutex<Option<(u64, NoReply)>>,
}

impl LostTells {
    pub(crate) fn add(&self, messages: u64, why: NoReply) {
        let mut lost = self.lost.lock();
        let previous = lost.as_ref().map_or(0, |(messages, _)| *messages);
        *lost = Some((previous + messages, why));
        self.is_pending.store(true, Ordering::Release);
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Acquire)
    }

    /// An upper bound on the tells lost since the last call, and the latest reason.
    pub(crate) fn take(&self) -> Option<(u64, NoReply)> {
        if !self.is_pending() {
            return None;
        }
        let mut lost = self.lost.lock();
        self.is_pending.store(false, Ordering::Release);
        lost.take()
    }
}
