//! Copies the stack of a running thread.
//!
//! The sampler signals the thread, and the signal handler makes the copy. The handler uses only atomics, so it is
//! async-signal-safe. It does nothing unless a copy of its thread is requested, which makes late signals harmless.

use std::io;
use std::mem;
use std::ops::Range;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const SIGNAL: libc::c_int = libc::SIGURG;
/// The largest part of a stack that is copied, in words: 256 KiB.
const WORDS_MAX: usize = 32 * 1024;
/// The size of a word in bytes.
const WORD: usize = 8;
/// The timeout for a thread's response. A descheduled thread responds later.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(20);
/// The interval of polling for the completed copy.
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// The number of states that a request may have.
const STATES: u64 = 4;
/// A copy is requested. 0 means idle.
const REQUESTED: u64 = 1;
const COPYING: u64 = 2;
const COPIED: u64 = 3;

/// The request for a copy, and the copy.
struct CaptureRequest {
    /// The request's number times [`STATES`], plus its state.
    state: AtomicU64,
    thread: AtomicI64,
    /// The addresses of the thread's stack up to the task's part.
    start: AtomicUsize,
    end: AtomicUsize,
    /// The instruction pointer, the stack pointer and the base pointer.
    registers: [AtomicU64; 3],
    len: AtomicUsize,
    words: [AtomicU64; WORDS_MAX],
}

/// The only request. It takes no memory before the first sample.
static REQUEST: CaptureRequest = CaptureRequest {
    state: AtomicU64::new(0),
    thread: AtomicI64::new(0),
    start: AtomicUsize::new(0),
    end: AtomicUsize::new(0),
    registers: [const { AtomicU64::new(0) }; 3],
    len: AtomicUsize::new(0),
    words: [const { AtomicU64::new(0) }; WORDS_MAX],
};

/// A snapshot of the task's part of a stack.
pub(super) struct StackCopy {
    /// The address of the next instruction.
    pub(super) instruction: u64,
    /// The address of the first word, which is the innermost.
    pub(super) stack: u64,
    /// The base pointer.
    pub(super) base: u64,
    pub(super) words: Vec<u64>,
    /// True if the copy covers the task's entire part of the stack.
    pub(super) is_complete: bool,
}

/// Installs the handler, which stays for the life of the process.
pub(super) fn install() -> Result<(), String> {
    static INSTALLED: OnceLock<Result<(), String>> = OnceLock::new();
    INSTALLED.get_or_init(try_install).clone()
}

fn try_install() -> Result<(), String> {
    let failed = || Err(format!("the profiler's signal handler cannot be installed: {}", io::Error::last_os_error()));
    // SAFETY: `sigaction` consists of numbers, for all of which 0 is valid.
    let (mut previous, mut action): (libc::sigaction, libc::sigaction) = unsafe { (mem::zeroed(), mem::zeroed()) };
    // SAFETY: without a new action, the call only writes the present one to `previous`.
    if unsafe { libc::sigaction(SIGNAL, ptr::null(), &raw mut previous) } != 0 {
        return failed();
    }
    if previous.sa_sigaction != libc::SIG_DFL && previous.sa_sigaction != libc::SIG_IGN {
        return Err("the program handles SIGURG itself, by which stacks are sampled".to_owned());
    }
    action.sa_sigaction = copy_stack as *const () as libc::sighandler_t;
    action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART | libc::SA_ONSTACK;
    // SAFETY: the handler has the parameters that `SA_SIGINFO` demands, and may interrupt any code.
    if unsafe { libc::sigaction(SIGNAL, &raw const action, ptr::null_mut()) } != 0 {
        return failed();
    }
    Ok(())
}

/// Copies the part of a thread's stack that ends before the end of `stack`. `None` if the thread does not answer in
/// time. The thread must not end meanwhile, and `stack` must lie on its stack.
pub(super) fn copy(thread: i32, stack: Range<usize>) -> Option<StackCopy> {
    static CAPTURE_LOCK: Mutex<()> = Mutex::new(());
    let _guard = CAPTURE_LOCK.lock();
    let sequence = (REQUEST.state.load(Ordering::Relaxed) / STATES + 1) * STATES;
    REQUEST.thread.store(thread.into(), Ordering::Relaxed);
    REQUEST.start.store(stack.start, Ordering::Relaxed);
    REQUEST.end.store(stack.end, Ordering::Relaxed);
    REQUEST.state.store(sequence + REQUESTED, Ordering::Release);
    // SAFETY: the call has no conditions. It fails if there is no such thread.
    let is_sent = unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, SIGNAL) } == 0;
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    while REQUEST.state.load(Ordering::Acquire) != sequence + COPIED {
        let withdraw = || {
            REQUEST.state.compare_exchange(sequence + REQUESTED, sequence, Ordering::AcqRel, Ordering::Acquire).is_ok()
        };
        // A copy in progress finishes soon.
        if (!is_sent || Instant::now() >= deadline) && withdraw() {
            return None;
        }
        thread::sleep(POLL_INTERVAL);
    }
    let [instruction, stack_pointer, base] = REQUEST.registers.each_ref().map(|value| value.load(Ordering::Relaxed));
    let len = REQUEST.len.load(Ordering::Relaxed);
    let words = REQUEST.words.iter().take(len).map(|word| word.load(Ordering::Relaxed)).collect();
    let is_complete = len > 0 && stack_pointer as usize + (len + 1) * WORD > stack.end;
    Some(StackCopy { instruction, stack: stack_pointer, base, words, is_complete })
}

/// The signal's handler.
extern "C" fn copy_stack(_signal: libc::c_int, _info: *mut libc::siginfo_t, context: *mut libc::c_void) {
    let state = REQUEST.state.load(Ordering::Acquire);
    // SAFETY: the call has no conditions, and changes no `errno`, since it never fails.
    let thread_id = unsafe { libc::syscall(libc::SYS_gettid) };
    let is_requested = state % STATES == REQUESTED && REQUEST.thread.load(Ordering::Relaxed) == thread_id;
    let copying = state - state % STATES + COPYING;
    if !is_requested || REQUEST.state.compare_exchange(state, copying, Ordering::AcqRel, Ordering::Relaxed).is_err() {
        return;
    }
    // SAFETY: with `SA_SIGINFO` the system passes the state of the interrupted code in this form.
    let registers = unsafe { (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs };
    let values = [libc::REG_RIP, libc::REG_RSP, libc::REG_RBP].map(|register| registers[register as usize] as u64);
    for (slot, value) in REQUEST.registers.iter().zip(values) {
        slot.store(value, Ordering::Relaxed);
    }
    let (start, end) = (REQUEST.start.load(Ordering::Relaxed), REQUEST.end.load(Ordering::Relaxed));
    let from = values[1] as usize;
    // The thread may be running on an alternate stack, whose bounds are unknown.
    let is_on_stack = (start..end).contains(&from) && from.is_multiple_of(WORD);
    let len = if is_on_stack { ((end - from) / WORD).min(WORDS_MAX) } else { 0 };
    let first = ptr::with_exposed_provenance::<u64>(from);
    for (index, slot) in REQUEST.words.iter().take(len).enumerate() {
        // SAFETY: the word lies between the stack pointer and an address that was on the same stack. All of that is
        // mapped for as long as the thread lives. Nobody else writes there while the thread is in this handler.
        let word = unsafe { ptr::read_volatile(first.add(index)) };
        slot.store(word, Ordering::Relaxed);
    }
    REQUEST.len.store(len, Ordering::Relaxed);
    REQUEST.state.store(copying - COPYING + COPIED, Ordering::Release);
}
