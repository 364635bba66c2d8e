//! Task Bench's compute and memory kernels, in work units calibrated on the workers' threads.

use std::cell::RefCell;
use std::hint::black_box;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::measure::median;

/// The kind of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kernel {
    /// Fused multiply-adds on a few numbers. A unit is one operation on each of [`LANES`].
    Compute,
    /// Reads and writes a working set that is larger than the caches. A unit is [`BLOCK_WORDS`] words.
    Memory,
}

/// The number of multiply-adds that do not depend on each other.
const LANES: usize = 16;
/// The words of a block of 4 KiB.
const BLOCK_WORDS: usize = 512;
/// The blocks of the working set, which is 64 MiB per thread. It keeps its size when the kernel shrinks; a task then
/// covers a part of it.
const BLOCKS: usize = 16_384;
/// The duration of one rate sample. The median is used, which excludes interference and moments in which this thread
/// had the full memory bandwidth.
const SAMPLE_DURATION: Duration = Duration::from_millis(4);

thread_local! {
    /// The thread's working set. It is created once: touching new memory would cost more than the kernel.
    static WORKING_SET: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

impl Kernel {
    pub(super) const ALL: [Kernel; 2] = [Kernel::Compute, Kernel::Memory];

    /// The kernel's name in the output.
    pub(super) fn name(self) -> &'static str {
        match self {
            Kernel::Compute => "compute",
            Kernel::Memory => "memory",
        }
    }

    /// Does `units` units of work. `task_index` differs between tasks, so that they start at different offsets in
    /// the working set.
    pub(super) fn run(self, units: u64, task_index: u64) {
        match self {
            Kernel::Compute => compute(units),
            Kernel::Memory => WORKING_SET.with_borrow_mut(|words| sweep(words, units, task_index)),
        }
    }

    /// Measures this thread's rate for `duration`, in units per microsecond.
    pub(super) fn rate(self, duration: Duration) -> f64 {
        if self == Kernel::Memory {
            // The first run touches the memory, and does not count.
            self.run(BLOCKS as u64, 1);
        }
        let mut units = 1;
        let mut rates = Vec::new();
        let start_time = Instant::now();
        while start_time.elapsed() < duration || rates.is_empty() {
            let started = Instant::now();
            self.run(units, units);
            let elapsed = started.elapsed();
            if elapsed < SAMPLE_DURATION {
                units *= 2;
            } else {
                rates.push(units as f64 / (elapsed.as_secs_f64() * 1e6));
            }
        }
        median(&rates).unwrap_or_default()
    }

    /// Converts a rate to GFLOPS or GB/s. Returns the name of the output field, and the value.
    pub(super) fn peak(self, units_per_us: f64) -> (&'static str, f64) {
        match self {
            Kernel::Compute => ("peak_gflops", units_per_us * (2 * LANES) as f64 / 1e3),
            Kernel::Memory => ("peak_gb_s", units_per_us * (2 * 8 * BLOCK_WORDS) as f64 / 1e3),
        }
    }
}

/// Every number tends to 1, so that none becomes denormal.
fn compute(units: u64) {
    let mut lanes: [f64; LANES] = std::array::from_fn(|lane| lane as f64);
    let (factor, summand) = black_box((0.75, 0.25));
    for _ in 0..units {
        for lane in &mut lanes {
            *lane = lane.mul_add(factor, summand);
        }
    }
    black_box(lanes);
}

fn sweep(words: &mut Vec<u64>, units: u64, task_index: u64) {
    if words.is_empty() {
        *words = vec![1; BLOCKS * BLOCK_WORDS];
    }
    // The sweep starts where the one before has probably ended, so that it does not find its blocks in the caches.
    let mut block = (task_index.wrapping_mul(units) % BLOCKS as u64) as usize;
    for _ in 0..units {
        for word in &mut words[block * BLOCK_WORDS..(block + 1) * BLOCK_WORDS] {
            *word = word.wrapping_add(task_index);
        }
        block = (block + 1) % BLOCKS;
    }
    black_box(&words[0]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_starts_at_its_offset_and_wraps_around() {
        let mut words = Vec::new();
        sweep(&mut words, 3, 2);
        let changed = |words: &[u64]| -> Vec<usize> {
            words.chunks(BLOCK_WORDS).enumerate().filter(|(_, block)| block[0] != 1).map(|(index, _)| index).collect()
        };
        assert_eq!(words.len(), BLOCKS * BLOCK_WORDS);
        assert_eq!(changed(&words), [6, 7, 8]);
        assert!(words[6 * BLOCK_WORDS..9 * BLOCK_WORDS].iter().all(|word| *word == 3));

        let mut words = Vec::new();
        sweep(&mut words, BLOCKS as u64 - 1, 1);
        assert_eq!(changed(&words).len(), BLOCKS - 1);
        assert_eq!(words[(BLOCKS - 2) * BLOCK_WORDS], 1, "the one before the first is left out");
    }

    #[test]
    fn a_rate_is_measured_however_little_time_there_is() {
        for kernel in Kernel::ALL {
            let rate = kernel.rate(Duration::ZERO);
            assert!(rate > 0.0 && rate.is_finite(), "{kernel:?}: {rate}");
        }
    }

    #[test]
    fn a_rate_converts_to_operations_and_bytes() {
        assert_eq!(Kernel::Compute.peak(1_000.0), ("peak_gflops", 32.0));
        assert_eq!(Kernel::Memory.peak(2.0), ("peak_gb_s", 16.384));
    }
}
