//! Systems on which stacks cannot be sampled. Profiles have the tasks' functions there.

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
