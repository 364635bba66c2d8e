//! Reads the secret from the environment, and removes it from there.
//!
//! Child processes inherit the environment, so a node removes the secret before it runs tasks that could spawn any.

use parking_lot::{Mutex, MutexGuard};
use std::env;

use super::SECRET_ENV;

/// The secret that was taken out of the environment.
static SAVED_SECRET: Mutex<Option<String>> = Mutex::new(None);

fn saved_secret() -> MutexGuard<'static, Option<String>> {
    SAVED_SECRET.lock()
}

/// The secret that the environment has, or had before [`take_from_environment`].
pub fn in_environment() -> Option<String> {
    env::var(SECRET_ENV).ok().or_else(|| saved_secret().clone()).filter(|text| !text.is_empty())
}

/// Removes the secret from the environment, so that child processes do not inherit it. It remains available in this
/// process. Call this first in `main`: it does nothing once other threads exist, since they may be reading the
/// environment.
#[allow(unsafe_code)]
pub fn take_from_environment() {
    let Ok(text) = env::var(SECRET_ENV) else { return };
    if !is_only_thread() {
        return;
    }
    *saved_secret() = Some(text);
    // SAFETY: this thread is the only one of the process, and only it could start others. So nobody else reads or
    // writes the environment.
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
