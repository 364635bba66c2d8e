//! Decides how long a batch waits to fill up.
//!
//! A commit costs several syncs, whatever its size. Callers that were answered together come back together, so without a
//! wait the first of them would get a commit of its own, and the others would wait for two.

use std::time::Duration;

use tokio::time::Instant;

const WAIT_MAX: Duration = Duration::from_millis(5);

/// The recent batches of one queue.
pub(crate) struct Linger {
    /// A batch waits only if a recent one had at least this many operations.
    size_min: usize,
    /// The number of operations of the last batches.
    sizes: [usize; 4],
    /// The time that the last one took.
    duration: Duration,
}

impl Linger {
    pub(crate) fn new(size_min: usize) -> Linger {
        Linger { size_min, sizes: [0; 4], duration: Duration::ZERO }
    }

    /// The time until which a batch that starts now waits to become [large](Linger::is_large).
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.duration.min(WAIT_MAX)
    }

    /// Returns whether a batch has most of the operations that recent ones had.
    pub(crate) fn is_large(&self, size: usize) -> bool {
        self.sizes.iter().all(|recent| *recent < self.size_min || size >= recent - recent / 8)
    }

    /// Returns whether all recent batches were too small to make the next one wait.
    pub(crate) fn has_only_small_batches(&self) -> bool {
        self.sizes.iter().all(|recent| *recent < self.size_min)
    }

    pub(crate) fn record(&mut self, size: usize, duration: Duration) {
        self.sizes.rotate_right(1);
        (self.sizes[0], self.duration) = (size, duration);
    }
}
