//! Whether a debugger is attached to the tasks of this process's workers. Python's `program_watch.py` reports it.
//!
//! A task at a breakpoint looks like one that hangs. So meanwhile no task times out, and none gets a second copy.
//! Cancellations and restarts still kill its process.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_ATTACHED: AtomicBool = AtomicBool::new(false);

pub(crate) fn is_attached() -> bool {
    IS_ATTACHED.load(Ordering::Relaxed)
}

pub(crate) fn set_attached(is_attached: bool) {
    IS_ATTACHED.store(is_attached, Ordering::Relaxed);
}
