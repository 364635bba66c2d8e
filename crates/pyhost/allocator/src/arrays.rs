//! The table of this process's arrays that live in shared memory segments.

use core::cell::UnsafeCell;
use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, Ordering};

use crate::sys::{self, Descriptor, HUGE_PAGE_BYTES, Mapping};

/// The size below which an array goes to the default allocator without taking the lock.
pub(crate) const ARRAY_BYTES_MIN: usize = 256 * 1024;
/// The largest number of arrays in segments, each with an open file. Further ones go to the default allocator.
pub(crate) const ARRAYS_MAX: usize = 32;
/// The number of sizes that are remembered.
pub(crate) const SIZES_MAX: usize = 8;
/// The maximum total size of freed arrays that stay mapped for reuse.
pub(crate) const FREED_BYTES_MAX: usize = 32 * 1024 * 1024;

pub(crate) struct Arrays {
    pub(crate) socket: Option<c_int>,
    /// The sizes of recent results, most recent first.
    sizes: [usize; SIZES_MAX],
    entries: [Option<Array>; ARRAYS_MAX],
    /// The number of threads that are about to fork.
    forks: usize,
}

struct Array {
    mapping: Mapping,
    /// `None` once the mapping is copy-on-write.
    segment: Option<Descriptor>,
    is_freed: bool,
}

struct SpinLock {
    is_locked: AtomicBool,
    arrays: UnsafeCell<Arrays>,
}

// SAFETY: the arrays are accessed only under the lock.
unsafe impl Sync for SpinLock {}

static STATE: SpinLock = SpinLock {
    is_locked: AtomicBool::new(false),
    arrays: UnsafeCell::new(Arrays { socket: None, sizes: [0; _], entries: [const { None }; _], forks: 0 }),
};

/// Runs `work` under a spin lock. Nearly all callers have the GIL, so it is rarely contended.
pub(crate) fn with_arrays<T>(work: impl FnOnce(&mut Arrays) -> T) -> T {
    while STATE.is_locked.swap(true, Ordering::Acquire) {
        sys::sched_yield();
    }
    // SAFETY: this thread has the lock.
    unsafe {
        let result = work(&mut *STATE.arrays.get());
        unlock();
        result
    }
}

/// # Safety
/// No other thread that still exists has the lock.
pub(crate) unsafe fn unlock() {
    STATE.is_locked.store(false, Ordering::Release);
}

/// Allocates an array in a segment, if a recent result had this size and a segment is available.
pub(crate) fn allocate(nbytes: usize) -> Option<*mut u8> {
    (nbytes >= ARRAY_BYTES_MIN).then(|| with_arrays(|arrays| arrays.allocate(nbytes)))?
}

/// The size of an array in bytes, if it is in the table.
pub(crate) fn size_of(start: *mut u8) -> Option<usize> {
    is_aligned(start).then(|| with_arrays(|arrays| Some(arrays.entry(start)?.as_ref()?.mapping.nbytes)))?
}

/// Frees an array. Returns false if it is not in the table.
pub(crate) fn free(start: *mut u8) -> bool {
    is_aligned(start) && with_arrays(|arrays| arrays.free(start))
}

fn is_aligned(start: *mut u8) -> bool {
    start.addr().is_multiple_of(HUGE_PAGE_BYTES)
}

impl Arrays {
    pub(crate) fn expect(&mut self, nbytes: usize) {
        let mut displaced = nbytes;
        for size in &mut self.sizes {
            displaced = core::mem::replace(size, displaced);
            if displaced == nbytes {
                break;
            }
        }
    }

    pub(crate) fn borrow(&mut self, nbytes: usize) -> Option<Descriptor> {
        self.release();
        sys::request_segment(self.socket?, nbytes)
    }

    fn allocate(&mut self, nbytes: usize) -> Option<*mut u8> {
        if self.forks > 0 || !self.sizes.contains(&nbytes) {
            return None;
        }
        if let Some(array) = self.freed().find(|array| array.mapping.nbytes == nbytes) {
            array.is_freed = false;
            return Some(array.mapping.start);
        }
        self.release();
        let entry = self.entries.iter_mut().find(|entry| entry.is_none())?;
        let segment = sys::request_segment(self.socket?, nbytes)?;
        let mapping = Mapping::shared(&segment, nbytes)?;
        Some(entry.insert(Array { mapping, segment: Some(segment), is_freed: false }).mapping.start)
    }

    fn free(&mut self, start: *mut u8) -> bool {
        let spare_bytes = FREED_BYTES_MAX - self.freed().map(|array| array.mapping.nbytes).sum::<usize>();
        match self.entry(start) {
            Some(Some(array)) if array.segment.is_some() && array.mapping.nbytes <= spare_bytes => {
                array.is_freed = true
            }
            Some(entry) => *entry = None,
            None => return false,
        }
        true
    }

    pub(crate) fn detach(&mut self, start: *mut u8, nbytes: usize) -> Option<Descriptor> {
        self.entry(start)?.as_mut().filter(|array| array.mapping.nbytes == nbytes)?.detach()
    }

    pub(crate) fn release(&mut self) {
        for entry in &mut self.entries {
            entry.take_if(|array| array.is_freed);
        }
    }

    pub(crate) fn begin_fork(&mut self) {
        self.forks += 1;
        self.release();
        for array in self.entries.iter_mut().flatten() {
            // A crash only costs a retry. Continuing would let the child modify the parent's array.
            if array.segment.is_some() && array.detach().is_none() {
                sys::abort();
            }
        }
    }

    pub(crate) fn end_fork(&mut self) {
        self.forks = self.forks.saturating_sub(1);
    }

    fn entry(&mut self, start: *mut u8) -> Option<&mut Option<Array>> {
        self.entries.iter_mut().find(|entry| entry.as_ref().is_some_and(|array| array.mapping.start == start))
    }

    fn freed(&mut self) -> impl Iterator<Item = &mut Array> {
        self.entries.iter_mut().flatten().filter(|array| array.is_freed)
    }
}

impl Array {
    fn detach(&mut self) -> Option<Descriptor> {
        self.segment.take_if(|segment| self.mapping.make_private(segment))
    }
}
