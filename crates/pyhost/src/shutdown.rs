//! Graceful shutdown of Python processes, which lets them run their `atexit` handlers and flush their files.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::fork_server::SlotProcess;
use crate::process::KeepAlivePipe;

/// The grace period after which an exiting process is killed.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The interval between checks of whether a process has exited.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The number of processes that are exiting.
static EXITING: Mutex<usize> = Mutex::new(0);
static HAS_EXITED: Condvar = Condvar::new();

/// A process that was asked to exit. Dropping this kills it and its process group.
struct ExitingProcess {
    child: SlotProcess,
    lifeline: Option<KeepAlivePipe>,
}

/// Waits on a background thread for an exiting process, and kills it after the grace period.
pub(crate) fn reap(child: SlotProcess, lifeline: Option<KeepAlivePipe>) {
    *EXITING.lock() += 1;
    let mut exiting = ExitingProcess { child, lifeline };
    let wait = move || {
        let deadline = Instant::now() + GRACE_PERIOD;
        while matches!(exiting.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        drop(exiting);
    };
    // Without a thread, the process is killed at once.
    let _ = std::thread::Builder::new().name("python-ending".to_owned()).spawn(wait);
}

/// Waits until the processes passed to [`reap`] have exited. The wait is bounded, even if more are added meanwhile.
pub(crate) fn wait_for_all() {
    HAS_EXITED.wait_while_for(&mut EXITING.lock(), |count| *count > 0, GRACE_PERIOD + Duration::from_secs(1));
}

impl Drop for ExitingProcess {
    fn drop(&mut self) {
        self.lifeline.take();
        // If this fails, the process is already gone.
        let _ = self.child.kill_and_wait();
        *EXITING.lock() -= 1;
        HAS_EXITED.notify_all();
    }
}
