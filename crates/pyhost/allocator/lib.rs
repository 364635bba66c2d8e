//! NumPy's allocator in the process of a task. It puts arrays that may become results into segments of shared memory,
//! which it borrows from the node. All others go to NumPy's default allocator.
//!
//! NumPy calls an allocator for every array, also without the GIL or while an exception is raised, so Python cannot be
//! one. This library needs no interpreter's headers, and only the C library that the process has.
//! `python/starling/_worker/shared_arrays.py` loads it.

#![no_std]

mod arrays;
mod sys;

use core::ffi::{c_int, c_void};
use core::ptr::null_mut;

use arrays::with_arrays;

/// NumPy's `PyDataMemAllocator`. The context of ours is the default one.
#[repr(C)]
pub struct Allocator {
    context: *mut c_void,
    malloc: unsafe extern "C" fn(*mut c_void, usize) -> *mut u8,
    calloc: unsafe extern "C" fn(*mut c_void, usize, usize) -> *mut u8,
    realloc: unsafe extern "C" fn(*mut c_void, *mut u8, usize) -> *mut u8,
    free: unsafe extern "C" fn(*mut c_void, *mut u8, usize),
}

/// Allocates an array.
///
/// # Safety
/// Here and below, the arguments are those that NumPy gives an allocator.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn starling_malloc(default: &Allocator, nbytes: usize) -> *mut u8 {
    arrays::allocate(nbytes).unwrap_or_else(|| unsafe { (default.malloc)(default.context, nbytes) })
}

/// Allocates an array of zeros.
///
/// # Safety
/// See [`starling_malloc`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn starling_calloc(default: &Allocator, count: usize, item_bytes: usize) -> *mut u8 {
    let nbytes = count.saturating_mul(item_bytes);
    let zeroed = arrays::allocate(nbytes).inspect(|array| unsafe { array.write_bytes(0, nbytes) });
    zeroed.unwrap_or_else(|| unsafe { (default.calloc)(default.context, count, item_bytes) })
}

/// Resizes an array, which thereby leaves its segment.
///
/// # Safety
/// See [`starling_malloc`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn starling_realloc(default: &Allocator, array: *mut u8, nbytes: usize) -> *mut u8 {
    let Some(present) = arrays::size_of(array) else {
        return unsafe { (default.realloc)(default.context, array, nbytes) };
    };
    // The default `malloc` would need the GIL.
    let moved = unsafe { (default.realloc)(default.context, null_mut(), nbytes) };
    if !moved.is_null() {
        unsafe { moved.copy_from_nonoverlapping(array, present.min(nbytes)) };
        arrays::free(array);
    }
    moved
}

/// Frees an array.
///
/// # Safety
/// See [`starling_malloc`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn starling_free(default: &Allocator, array: *mut u8, nbytes: usize) {
    if !arrays::free(array) {
        unsafe { (default.free)(default.context, array, nbytes) }
    }
}

/// Borrows segments over this socket from now on.
#[unsafe(no_mangle)]
pub extern "C" fn starling_connect(socket: c_int) {
    with_arrays(|arrays| arrays.socket = Some(socket));
}

/// The descriptor of a segment for the caller to fill, or -1.
#[unsafe(no_mangle)]
pub extern "C" fn starling_borrow(nbytes: usize) -> c_int {
    with_arrays(|arrays| arrays.borrow(nbytes)).map_or(-1, sys::Descriptor::into_raw)
}

/// Puts arrays of this size into segments from now on.
#[unsafe(no_mangle)]
pub extern "C" fn starling_expect(nbytes: usize) {
    with_arrays(|arrays| arrays.expect(nbytes));
}

/// The descriptor of the segment that is exactly this array, or -1. Writes to the array no longer reach the segment.
#[unsafe(no_mangle)]
pub extern "C" fn starling_detach(array: *mut u8, nbytes: usize) -> c_int {
    with_arrays(|arrays| arrays.detach(array, nbytes)).map_or(-1, sys::Descriptor::into_raw)
}

/// Gives the segments of freed arrays back.
#[unsafe(no_mangle)]
pub extern "C" fn starling_release() {
    with_arrays(arrays::Arrays::release);
}

/// Detaches all arrays, so that parent and child each have their own.
#[unsafe(no_mangle)]
pub extern "C" fn starling_before_fork() {
    with_arrays(arrays::Arrays::begin_fork);
}

/// Lets the parent use segments again.
#[unsafe(no_mangle)]
pub extern "C" fn starling_after_fork_in_parent() {
    with_arrays(arrays::Arrays::end_fork);
}

/// Keeps the child from borrowing.
///
/// # Safety
/// The process has only this thread.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn starling_after_fork_in_child() {
    unsafe { arrays::unlock() };
    with_arrays(|arrays| arrays.socket = None);
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    sys::abort()
}
