//! Detects oversized allocations, as caused by trusting a length field in the input. libFuzzer's `-malloc_limit_mb`
//! needs a sanitizer, and so a nightly compiler.

#![allow(unsafe_code, reason = "an allocator cannot be written without it")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The largest allocation that a decoder may make. Inputs have a few KiB.
pub const ALLOCATION_BYTES_MAX: usize = 64 << 20;

thread_local! {
    static OVERSIZED: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The size of this thread's last allocation above the limit, if there was one since the last call.
pub(crate) fn take_oversized() -> Option<usize> {
    OVERSIZED.take()
}

fn record_size(nbytes: usize) {
    if nbytes > ALLOCATION_BYTES_MAX {
        OVERSIZED.set(Some(nbytes));
    }
}

/// True if [`WatchedAllocator`] is the global allocator.
pub(crate) fn is_installed() -> bool {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(ALLOCATION_BYTES_MAX + 1)));
    take_oversized().is_some()
}

/// Makes [`WatchedAllocator`] the global allocator of the calling crate's unit tests. This crate cannot declare it,
/// since programs with other allocators link it, too.
#[macro_export]
macro_rules! watch_allocations {
    () => {
        #[cfg(test)]
        #[global_allocator]
        static ALLOCATOR: $crate::fuzzing::WatchedAllocator = $crate::fuzzing::WatchedAllocator;
    };
}

/// The system's allocator, which also records oversized allocations.
pub struct WatchedAllocator;

// SAFETY: every call goes to `System` unchanged, and `record_size` neither allocates nor unwinds.
unsafe impl GlobalAlloc for WatchedAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_size(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_size(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        record_size(new_size);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(pointer, layout, new_size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}
