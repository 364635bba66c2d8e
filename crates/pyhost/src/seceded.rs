//! Counts the tasks that keep working without a slot after `secede()`. The worker sees them as suspended.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::frame::SECEDES;

static WORKING: AtomicUsize = AtomicUsize::new(0);

/// True if a Python task of this program has called `secede()`, and is not blocked in a wait for the cluster.
#[doc(hidden)]
pub fn has_seceded_work() -> bool {
    WORKING.load(Ordering::Relaxed) > 0
}

/// A task's `Waits` frames that have no matching `GoesOn` yet.
#[derive(Default)]
pub(crate) struct OpenWaits {
    seceded: usize,
    blocked: usize,
}

impl OpenWaits {
    pub(crate) fn open(&mut self, flags: u16) {
        self.change(flags, |count| count + 1);
    }

    pub(crate) fn close(&mut self, flags: u16) {
        self.change(flags, |count| count.saturating_sub(1));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.seceded + self.blocked == 0
    }

    fn is_working(&self) -> bool {
        self.seceded > 0 && self.blocked == 0
    }

    fn change(&mut self, flags: u16, change: fn(usize) -> usize) {
        let was_working = self.is_working();
        let count = if flags & SECEDES == 0 { &mut self.blocked } else { &mut self.seceded };
        *count = change(*count);
        match (was_working, self.is_working()) {
            (false, true) => _ = WORKING.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = WORKING.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for OpenWaits {
    fn drop(&mut self) {
        if self.is_working() {
            WORKING.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
