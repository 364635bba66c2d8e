//! Processes that end in order: they run their `atexit` handlers and flush their files.

use std::process::Child;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::process::Lifeline;

/// The time after which a process that was told to end is killed.
pub(crate) const END_MAX: Duration = Duration::from_secs(5);
/// The time between two checks of whether a process has ended.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The number of processes that are ending.
static ENDING: Mutex<usize> = Mutex::new(0);
static HAS_ENDED: Condvar = Condvar::new();

/// A process that was told to end. Dropping this kills what is left of it and of its group.
struct Ending {
    child: Child,
    lifeline: Option<Lifeline>,
}

/// Gives a process that was told to end some time for it, on a thread of its own.
pub(crate) fn reap(child: Child, lifeline: Option<Lifeline>) {
    *ENDING.lock() += 1;
    let mut ending = Ending { child, lifeline };
    let wait = move || {
        let deadline = Instant::now() + END_MAX;
        while matches!(ending.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        drop(ending);
    };
    // Without a thread, the process is killed at once.
    let _ = std::thread::Builder::new().name("python-ending".to_owned()).spawn(wait);
}

/// Waits until the processes of [`reap`] have ended, but not for later ones beyond their time.
pub(crate) fn wait_for_all() {
    HAS_ENDED.wait_while_for(&mut ENDING.lock(), |count| *count > 0, END_MAX + Duration::from_secs(1));
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.lifeline.take();
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        *ENDING.lock() -= 1;
        HAS_ENDED.notify_all();
    }
}
