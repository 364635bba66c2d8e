//! The secret in the environment of this process.
//!
//! Processes inherit the environment. So a node takes the secret out of its own one before it runs tasks, whose programs
//! must not learn it.

use parking_lot::{Mutex, MutexGuard};
use std::env;

use super::SECRET_ENV;

/// The secret that was taken out of the environment.
static TAKEN: Mutex<Option<String>> = Mutex::new(None);

fn taken() -> MutexGuard<'static, Option<String>> {
    TAKEN.lock()
}

/// The secret that the environment has, or had before [`take_from_environment`].
pub fn in_environment() -> Option<String> {
    env::var(SECRET_ENV).ok().or_else(|| taken().clone()).filter(|text| !text.is_empty())
}

/// Takes the secret out of the environment, so that processes that this one starts do not inherit it. It is still found
/// in this process. Call this first in `main`: it has no effect once there are other threads, since they may read the
/// environment at the same time.
#[allow(unsafe_code)]
pub fn take_from_environment() {
    let Ok(text) = env::var(SECRET_ENV) else { return };
    if !is_only_thread() {
        return;
    }
    *taken() = Some(text);
    // SAFETY: this thread is the only one of the process, and only it could start others. So nobody else reads or writes
    // the environment.
    unsafe { env::remove_var(SECRET_ENV) };
}

/// True if the process is known to have no other thread.
fn is_only_thread() -> bool {
    num_threads::is_single_threaded() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_threads_are_noticed() {
        let (_until, wait) = std::sync::mpsc::sync_channel::<()>(0);
        std::thread::spawn(move || wait.recv());
        assert!(!is_only_thread());
    }
}
