//! Delays the death of a process until its other threads have reported what the crashed one was doing.
//!
//! A crash is an abort, which includes a stack overflow, a fatal fault, or a call of `exit`. The crashed thread only
//! writes to a pipe and sleeps, as a signal handler may. Threads without known work die as usual.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::io::{self, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;
use std::{mem, ptr, thread};

use libc::{SIG_DFL, SIG_IGN, SIGABRT, c_int, c_void, siginfo_t};
use tokio::sync::broadcast;

const SIGNALS: [c_int; 5] = [SIGABRT, libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE];
/// The longest delay, in steps.
const DELAY_STEP: Duration = Duration::from_millis(5);
const DELAY_STEPS_MAX: u32 = 1_000;
/// A stack overflow nests two signal handlers, for which the standard library's stack is too small.
const SIGNAL_STACK_BYTES: usize = 128 * 1024;

static HOOK: OnceLock<Hook> = OnceLock::new();
static CRASHES: LazyLock<broadcast::Sender<Arc<Crash>>> = LazyLock::new(|| broadcast::Sender::new(64));
/// The number of crashes that are being reported.
static UNREPORTED: AtomicUsize = AtomicUsize::new(0);

struct Hook {
    current_work: fn() -> u64,
    pipe: PipeWriter,
    /// A forked child has the hook too, but not the threads.
    process: u32,
    /// The handler and the flags that each of [`SIGNALS`] had before.
    previous: [(libc::sighandler_t, c_int); SIGNALS.len()],
}

/// A thread that has crashed. The process dies when all subscribers have dropped this, or after 5 seconds.
#[derive(Debug)]
pub struct Crash {
    work: u64,
    /// 0 for a call of `exit`.
    signal: c_int,
}

impl Crash {
    /// The work of the thread.
    pub fn work(&self) -> u64 {
        self.work
    }

    /// A description of the cause.
    pub fn reason(&self) -> String {
        match self.signal {
            0 => "it has called `exit`".to_owned(),
            SIGABRT => "it has aborted, as after a stack overflow or a failed allocation".to_owned(),
            signal => format!("it has caused signal {signal}"),
        }
    }
}

impl Drop for Crash {
    fn drop(&mut self) {
        UNREPORTED.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Receives the crashes of this process, once they are [watched](watch).
pub fn subscribe() -> broadcast::Receiver<Arc<Crash>> {
    CRASHES.subscribe()
}

/// Installs the handlers, which call those before them. `current_work` identifies the work of the calling thread, or
/// returns 0; it must be async-signal-safe. Only the first call has an effect.
pub fn watch(current_work: fn() -> u64) -> io::Result<()> {
    let (mut reader, pipe) = io::pipe()?;
    let previous = SIGNALS.map(action_of).map(|action| (action.sa_sigaction, action.sa_flags));
    if HOOK.set(Hook { current_work, pipe, process: std::process::id(), previous }).is_err() {
        return Ok(());
    }
    thread::Builder::new().name("crashes".to_owned()).spawn(move || {
        let mut message = [[0; 8]; 2];
        while reader.read_exact(message.as_flattened_mut()).is_ok() {
            let [work, signal] = message.map(u64::from_ne_bytes);
            drop(CRASHES.send(Arc::new(Crash { work, signal: signal as c_int })));
        }
    })?;
    extern "C" fn on_exit() {
        wait_for_report(0);
    }
    // SAFETY: zeros are a valid `sigaction`, and both functions only make async-signal-safe calls.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = on_signal as extern "C" fn(c_int, *mut siginfo_t, *mut c_void) as libc::sighandler_t;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        for (signal, _) in SIGNALS.into_iter().zip(previous).filter(|(_, (handler, _))| *handler != SIG_IGN) {
            libc::sigaction(signal, &raw const action, ptr::null_mut());
        }
        libc::atexit(on_exit);
    }
    Ok(())
}

/// Gives a thread of the standard library the stack that the handlers need.
pub fn prepare_thread() {
    thread_local!(static STACK: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) });
    STACK.with_borrow_mut(|stack| {
        stack.reserve_exact(SIGNAL_STACK_BYTES);
        let stack = libc::stack_t { ss_sp: stack.as_mut_ptr().cast(), ss_flags: 0, ss_size: SIGNAL_STACK_BYTES };
        // SAFETY: the memory lives until the thread's destructors run, before which the standard library disables it.
        unsafe { libc::sigaltstack(&raw const stack, ptr::null_mut()) };
    });
}

fn action_of(signal: c_int) -> libc::sigaction {
    // SAFETY: zeros are a valid `sigaction`, and the call only writes to this one.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &raw mut action);
        action
    }
}

extern "C" fn on_signal(signal: c_int, info: *mut siginfo_t, context: *mut c_void) {
    let Some(hook) = HOOK.get() else { return };
    let index = SIGNALS.iter().position(|known| *known == signal).unwrap_or(0);
    let (previous, flags) = hook.previous[index];
    // SAFETY: the kernel passes a valid `info`, and `previous` has the signature that its flags say.
    unsafe {
        // A signal from another process hits any thread.
        if signal == SIGABRT && (*info).si_pid() as u32 == hook.process {
            wait_for_report(signal);
        }
        if previous != SIG_DFL {
            match flags & libc::SA_SIGINFO {
                0 => mem::transmute::<usize, extern "C" fn(c_int)>(previous)(signal),
                _ => mem::transmute::<usize, extern "C" fn(c_int, *mut siginfo_t, *mut c_void)>(previous)(
                    signal, info, context,
                ),
            }
            // A handler that gives up restores the default. Others, as in virtual machines, have dealt with the fault.
            if action_of(signal).sa_sigaction != SIG_DFL {
                return;
            }
        }
        if signal != SIGABRT && (*info).si_code > 0 {
            wait_for_report(signal);
        }
        libc::signal(signal, SIG_DFL);
        libc::raise(signal);
    }
}

fn wait_for_report(signal: c_int) {
    let Some(hook) = HOOK.get().filter(|hook| hook.process == std::process::id()) else { return };
    let message = [(hook.current_work)(), signal as u64];
    if message[0] == 0 {
        return;
    }
    UNREPORTED.fetch_add(1, Ordering::SeqCst);
    // SAFETY: the buffer has this size, and so small a write to a pipe is atomic.
    unsafe { libc::write(hook.pipe.as_raw_fd(), message.as_ptr().cast(), size_of_val(&message)) };
    for _ in (0..DELAY_STEPS_MAX).take_while(|_| UNREPORTED.load(Ordering::SeqCst) > 0) {
        thread::sleep(DELAY_STEP);
    }
}
