//! Stack sampling: `capture` copies a running thread's stack, and `walk` unwinds the copy.

// The only module that installs a signal handler, which reads the stack that it interrupts.
#[allow(unsafe_code)]
mod capture;
mod walk;

use std::ops::Range;

use self::walk::StackWalker;

pub(super) struct StackSampler(StackWalker);

impl StackSampler {
    /// Installs the signal handler. The error explains why sampling is unavailable.
    pub(super) fn start() -> Result<StackSampler, String> {
        if crate::os::is_portable() {
            return Err(super::NO_SAMPLER.to_owned());
        }
        capture::install()?;
        Ok(StackSampler(StackWalker::new()))
    }

    /// The call addresses on a thread's stack, the innermost first. `stack` is the address range of its task's frames.
    /// Empty if the thread does not respond in time. The thread must not exit meanwhile.
    pub(super) fn calls(&mut self, thread: i32, stack: Range<usize>) -> Vec<u64> {
        capture::copy(thread, stack).map_or_else(Vec::new, |copy| self.0.calls(&copy))
    }
}
