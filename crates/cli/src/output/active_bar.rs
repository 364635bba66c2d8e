//! Keeps other output from mixing with the progress bar.

use std::io::{self, Write};

use indicatif::ProgressBar;
use parking_lot::Mutex;

/// The active progress bar. There is at most one.
pub(super) static ACTIVE_BAR: Mutex<Option<ProgressBar>> = Mutex::new(None);

pub(super) fn active_bar() -> Option<ProgressBar> {
    ACTIVE_BAR.lock().clone()
}

/// Runs a write with the progress bar suspended.
pub(crate) fn suspend_bar<T>(write: impl FnOnce() -> T) -> T {
    match active_bar() {
        Some(bar) => bar.suspend(write),
        None => write(),
    }
}

/// A writer to standard error that suspends the progress bar.
pub(crate) struct SuspendingStderr;

impl Write for SuspendingStderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        suspend_bar(|| io::stderr().write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
