//! A pool of reusable shared memory segments, since faulting in fresh pages costs more than most arithmetic on them.
//!
//! ```text
//! spare --take--> written by the node or a task's process --> read in place --dropped--> spare
//!                                                                   +--sealed for a peer--> freed
//! ```
//!
//! A segment is sealed only against shrinking, so only the worker's own processes get it as it is. Each gets an open
//! file description with a shared `flock`. The system keeps that lock until the last descriptor and mapping are gone,
//! also those of forked children. A segment that is locked when the node drops it is never written again.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::MAPPED_MAX;
use crate::os::shared_file;

/// The time after which a spare segment is freed.
const SPARE_TIMEOUT: Duration = Duration::from_millis(500);
/// The largest number of spare segments. Each is an open file.
const SPARES_MAX: usize = 64;
/// A segment may exceed the requested size by that size divided by this.
const SLACK_DIVISOR: u64 = 32;
/// A spare segment grows by at most the requested size divided by this. The growth uses small pages.
const GROWTH_DIVISOR: u64 = 4;
/// The maximum wait for a segment to be returned, and the bytes that justify each microsecond of waiting. Allocating
/// fresh pages takes several times as long.
const WAIT_MAX: Duration = Duration::from_millis(2);
const WAIT_BYTES_PER_US: u64 = 16_000;

/// True if a mapping alone keeps a lock, as it does in Linux. A sandbox may differ, or lack `/proc`.
static IS_SUPPORTED: LazyLock<bool> = LazyLock::new(|| {
    let probe = || {
        let file = shared_file::create(0)?;
        shared_file::extend(&file, 0, 1)?;
        let _mapping = shared_file::map_segment(&shared_file::reopen_locked(&file, false)?)?;
        io::Result::Ok(is_locked(&file))
    };
    probe().unwrap_or(false)
});

/// The number of segments in this process that are not spare. Each is an open file.
static IN_USE: AtomicUsize = AtomicUsize::new(0);

/// The segments of one worker. Their total size, including spares, never exceeds the peak size in use.
#[derive(Debug)]
pub struct SegmentPool {
    state: Mutex<PoolState>,
    returned: Condvar,
    spare_bytes_max: u64,
}

#[derive(Debug, Default)]
struct PoolState {
    /// The oldest comes first.
    spares: VecDeque<SpareSegment>,
    /// The bytes of the segments that are not spare.
    used_bytes: u64,
    /// The largest `used_bytes` since a spare segment last expired.
    peak_bytes: u64,
    /// The current budget for spare segments, in bytes.
    spare_limit: u64,
    /// True if the last request got a spare segment.
    has_reused: bool,
}

#[derive(Debug)]
struct SpareSegment {
    file: Arc<File>,
    nbytes: u64,
    since: Instant,
}

/// A shared memory file that returns to its pool when dropped. It is not zeroed between uses.
#[derive(Debug)]
pub struct Segment {
    file: Arc<File>,
    nbytes: u64,
    pool: Weak<SegmentPool>,
}

impl SegmentPool {
    /// A pool that retains at most `spare_bytes_max` bytes of spare segments.
    pub fn new(spare_bytes_max: u64) -> Arc<SegmentPool> {
        let state = Mutex::new(PoolState { spare_limit: spare_bytes_max, ..PoolState::default() });
        Arc::new(SegmentPool { state, returned: Condvar::new(), spare_bytes_max })
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock()
    }

    /// A segment of at least `nbytes` bytes: a spare one of about that size, or else a new one.
    pub fn take(self: &Arc<SegmentPool>, nbytes: u64) -> io::Result<Segment> {
        if !*IS_SUPPORTED {
            return Err(io::ErrorKind::Unsupported.into());
        }
        if IN_USE.load(Ordering::Relaxed) >= *MAPPED_MAX {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let (file, current_nbytes) = match self.take_spare(nbytes) {
            Some(spare) => (spare.file, spare.nbytes),
            None => (Arc::new(shared_file::create(0)?), 0),
        };
        let nbytes = nbytes.max(current_nbytes);
        self.evict_after(|state| {
            state.used_bytes += nbytes;
            state.peak_bytes = state.peak_bytes.max(state.used_bytes);
        });
        if current_nbytes < nbytes {
            shared_file::extend(&file, current_nbytes, nbytes).inspect_err(|_| self.state().used_bytes -= nbytes)?;
        }
        IN_USE.fetch_add(1, Ordering::Relaxed);
        Ok(Segment { file, nbytes, pool: Arc::downgrade(self) })
    }

    /// A task starts just before the previous task's inputs are released, so while segments are being reused, this
    /// waits briefly for one instead of growing the pool.
    fn take_spare(&self, nbytes: u64) -> Option<SpareSegment> {
        let mut state = self.state();
        if state.has_reused && state.spare_limit >= nbytes {
            let timeout = Duration::from_micros(nbytes / WAIT_BYTES_PER_US).min(WAIT_MAX);
            self.returned.wait_while_for(&mut state, |state| state.best_fit(nbytes).is_none(), timeout);
        }
        let index = state.best_fit(nbytes);
        state.has_reused = index.is_some();
        state.spares.remove(index?)
    }

    /// Limits the spare segments to `nbytes` bytes.
    pub(crate) fn set_spare_limit(&self, nbytes: u64) {
        self.evict_after(|state| state.spare_limit = nbytes.min(self.spare_bytes_max));
    }

    /// Frees the segments that have been spare for too long.
    pub(crate) fn expire(&self, now: Instant) {
        self.evict_after(|state| {
            let expired = state.spares.partition_point(|spare| spare.since + SPARE_TIMEOUT <= now);
            if expired > 0 {
                let retained: u64 = state.spares.range(expired..).map(|spare| spare.nbytes).sum();
                state.peak_bytes = state.used_bytes + retained;
            }
        });
    }

    /// Changes the state, and frees the oldest spare segments that are then beyond its bounds.
    fn evict_after(&self, change: impl FnOnce(&mut PoolState)) {
        let mut state = self.state();
        change(&mut state);
        let spare_limit = state.spare_limit.min(state.peak_bytes - state.used_bytes);
        let mut evicted = Vec::new();
        while state.spares.len() > SPARES_MAX || state.spare_bytes() > spare_limit {
            evicted.extend(state.spares.pop_front());
        }
        // Free the evicted segments outside the lock, since that is slow.
        drop(state);
    }
}

impl PoolState {
    fn spare_bytes(&self) -> u64 {
        self.spares.iter().map(|spare| spare.nbytes).sum()
    }

    /// The index of the spare segment that fits best. Of equal ones it is the latest, which may still be in the cache.
    fn best_fit(&self, nbytes: u64) -> Option<usize> {
        let sizes = nbytes - nbytes / GROWTH_DIVISOR..=nbytes.saturating_add(nbytes / SLACK_DIVISOR);
        let fitting = self.spares.iter().enumerate().rev().filter(|(_, spare)| sizes.contains(&spare.nbytes));
        fitting.min_by_key(|(_, spare)| spare.nbytes.abs_diff(nbytes)).map(|(index, _)| index)
    }
}

impl Segment {
    /// The size in bytes.
    pub fn nbytes(&self) -> u64 {
        self.nbytes
    }

    /// Writes bytes that lie within its size.
    pub(crate) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        debug_assert!(offset + bytes.len() as u64 <= self.nbytes, "bytes beyond the segment");
        self.file.write_all_at(bytes, offset)
    }

    /// The file for a process of the worker that is to write to it.
    pub fn lend(&self) -> io::Result<File> {
        shared_file::reopen_locked(&self.file, true)
    }

    /// True while a process has a descriptor or a mapping of it.
    pub fn is_lent(&self) -> bool {
        is_locked(&self.file)
    }

    /// Maps the segment, like [`open`](super::open). The writer must have released its access.
    pub fn into_bytes(self) -> io::Result<Bytes> {
        super::map_or_copy(Arc::clone(&self.file), self.nbytes, Some(self))
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        IN_USE.fetch_sub(1, Ordering::Relaxed);
        let Some(pool) = self.pool.upgrade() else { return };
        let is_free = Arc::strong_count(&self.file) == 1 && !shared_file::is_sealed(&self.file) && !self.is_lent();
        pool.evict_after(|state| {
            state.used_bytes -= self.nbytes;
            if is_free && self.nbytes <= state.spare_limit {
                let file = Arc::clone(&self.file);
                state.spares.push_back(SpareSegment { file, nbytes: self.nbytes, since: Instant::now() });
            }
        });
        pool.returned.notify_all();
    }
}

fn is_locked(file: &File) -> bool {
    file.try_lock().is_err() || file.unlock().is_err()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::super::{open, shared_location};
    use super::*;

    const SIZE: u64 = 64_000;

    /// Bytes in a segment, the first of which is `mark`.
    fn marked_bytes(pool: &Arc<SegmentPool>, mark: u8) -> Bytes {
        let segment = pool.take(SIZE).unwrap();
        segment.write_at(&[mark], 0).unwrap();
        segment.into_bytes().unwrap()
    }

    #[test]
    fn a_segment_is_reused_for_a_similar_size() {
        for (nbytes, first) in [(SIZE, 7), (SIZE - 100, 7), (SIZE + 9_000, 7), (SIZE / 2, 0), (SIZE * 2, 0)] {
            let pool = SegmentPool::new(u64::MAX);
            drop(marked_bytes(&pool, 7));
            let bytes = pool.take(nbytes).unwrap().into_bytes().unwrap();
            assert_eq!((bytes[0], bytes.len() as u64 >= nbytes), (first, true), "{nbytes}");
        }
    }

    #[test]
    fn a_segment_that_a_process_has_mapped_is_not_written_again() {
        let pool = SegmentPool::new(u64::MAX);
        let bytes = marked_bytes(&pool, 1);
        let retained = shared_file::map_segment(&shared_location(&bytes).unwrap().file_for_task().unwrap()).unwrap();
        drop(bytes);
        assert_eq!((marked_bytes(&pool, 2)[0], retained[0]), (2, 1));
    }

    #[test]
    fn a_task_cannot_write_to_its_input() {
        let bytes = marked_bytes(&SegmentPool::new(0), 1);
        assert!(shared_location(&bytes).unwrap().file_for_task().unwrap().write_all_at(&[2], 0).is_err());
    }

    #[test]
    fn a_segment_that_was_sealed_for_a_peer_leaves_the_pool() {
        let pool = SegmentPool::new(u64::MAX);
        let bytes = marked_bytes(&pool, 1);
        let location = shared_location(&bytes).unwrap();
        location.seal().unwrap();
        let retained = open(location.file.try_clone().unwrap(), SIZE).unwrap();
        drop((location, bytes));
        assert_eq!((marked_bytes(&pool, 2)[0], retained[0]), (2, 1));
    }

    #[test]
    fn spare_segments_are_evicted_by_new_ones_the_limit_and_expiry() {
        let pool = SegmentPool::new(5 * SIZE);
        let spares = || pool.state().spares.len();
        drop([1; 6].map(|mark| marked_bytes(&pool, mark)));
        assert_eq!(spares(), 5);
        let _large = pool.take(3 * SIZE).unwrap();
        assert_eq!(spares(), 3);
        pool.set_spare_limit(2 * SIZE);
        assert_eq!(spares(), 2);
        pool.expire(Instant::now() + SPARE_TIMEOUT);
        assert_eq!(spares(), 0);
    }
}
