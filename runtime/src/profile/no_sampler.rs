//! The stub for platforms without stack sampling, where profiles show only each task's function.

use std::ops::Range;

pub(super) struct StackSampler;

impl StackSampler {
    pub(super) fn start() -> Result<StackSampler, String> {
        Err(super::NO_SAMPLER.to_owned())
    }

    pub(super) fn calls(&mut self, _thread: i32, _stack: Range<usize>) -> Vec<u64> {
        Vec::new()
    }
}
