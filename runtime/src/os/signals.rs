//! Signal dispositions.

use std::sync::Once;
use std::{mem, ptr};

use libc::c_int;
use rustix::process::Signal;

/// Keeps a signal from terminating this process, unless it already has a handler. The signal is caught rather than
/// ignored, so that child processes start with its default action.
#[allow(unsafe_code)]
pub fn survive(signal: Signal) {
    extern "C" fn do_nothing(_: c_int) {}
    if handler_of(signal) != Some(libc::SIG_DFL) {
        return;
    }
    // SAFETY: zeros are a valid `sigaction`, and a handler that does nothing may interrupt any code.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = do_nothing as extern "C" fn(c_int) as libc::sighandler_t;
        action.sa_flags = libc::SA_RESTART;
        libc::sigaction(signal.as_raw(), &raw const action, ptr::null_mut());
    }
}

/// Makes writes beyond `ulimit -f` return an error instead of raising a fatal SIGXFSZ. The limit also applies to shared
/// memory.
pub fn survive_file_size_limit() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| survive(Signal::XFSZ));
}

/// True if this process ignores the signal, as it does SIGHUP under `nohup`.
pub fn is_ignored(signal: Signal) -> bool {
    handler_of(signal) == Some(libc::SIG_IGN)
}

#[allow(unsafe_code)]
fn handler_of(signal: Signal) -> Option<libc::sighandler_t> {
    // SAFETY: zeros are a valid `sigaction`, and the call only writes to this one.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        (libc::sigaction(signal.as_raw(), ptr::null(), &raw mut action) == 0).then_some(action.sa_sigaction)
    }
}
