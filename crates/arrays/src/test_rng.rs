//! A deterministic random number generator for tests.

use starling_core::splitmix::SplitMix64;

/// The generator SplitMix64.
pub(crate) struct TestRng(SplitMix64);

impl TestRng {
    pub(crate) fn new(seed: u64) -> TestRng {
        TestRng(SplitMix64::new(seed))
    }

    /// A number below `end`, which is at least 1.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.0.next_u64() % end as u64) as usize
    }

    /// True about once in `count` times.
    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}
