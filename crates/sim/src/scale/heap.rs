//! Counts the heap memory of each thread. Unlike resident memory, that is the same in every run.

#![allow(unsafe_code, reason = "an allocator cannot be written without it")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// The bytes that this thread has allocated and not freed since [`reset`], and their maximum.
    static BYTES: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

/// The system's allocator with a counter. A program that measures memory makes it the global allocator.
#[derive(Debug)]
pub struct CountingAllocator;

fn count(change: isize) {
    let (bytes, peak) = BYTES.get();
    let bytes = bytes.wrapping_add(change);
    BYTES.set((bytes, peak.max(bytes)));
}

// SAFETY: every call is passed on unchanged, and counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        // SAFETY: the caller has the same obligations.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(new_size.cast_signed() - layout.size().cast_signed());
        // SAFETY: the caller has the same obligations.
        unsafe { System.realloc(pointer, layout, new_size) }
    }
}

pub(super) fn reset() {
    BYTES.set((0, 0));
}

/// The peak since [`reset`]; 0 without the [`CountingAllocator`].
pub(super) fn peak_bytes() -> u64 {
    BYTES.get().1.unsigned_abs() as u64
}
