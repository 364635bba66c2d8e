//! The C interface: NumPy's four allocator callbacks, and the control functions that the Python worker calls.

use core::ffi::{c_int, c_void};
use core::ptr::null_mut;

use crate::arrays::{self, with_arrays};
use crate::sys;

/// NumPy's `PyDataMemAllocator`. The context of this crate's allocator is a pointer to NumPy's default one.
#[repr(C)]
pub struct Allocator {
    pub(crate) context: *mut c_void,
    pub(crate) malloc: unsafe extern "C" fn(*mut c_void, usize) -> *mut u8,
    pub(crate) calloc: unsafe extern "C" fn(*mut c_void, usize, usize) -> *mut u8,
    pub(crate) realloc: unsafe extern "C" fn(*mut c_void, *mut u8, usize) -> *mut u8,
    pub(crate) free: unsafe extern "C" fn(*mut c_void, *mut u8, usize),
}

/// Allocates an array.
///
/// # Safety
/// `default` must be a valid allocator, whose functions the calling thread may call.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn starling_malloc(default: &Allocator, nbytes: usize) -> *mut u8 {
    // SAFETY: `default` is valid, and gets its own context.
    arrays::allocate(nbytes).unwrap_or_else(|| unsafe { (default.malloc)(default.context, nbytes) })
}

/// Allocates an array of zeros.
///
/// # Safety
/// See [`starling_malloc`].
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn starling_calloc(default: &Allocator, count: usize, item_bytes: usize) -> *mut u8 {
    let nbytes = count.saturating_mul(item_bytes);
    // SAFETY: the array has `nbytes` writable bytes, and nobody else has it yet.
    let zeroed = arrays::allocate(nbytes).inspect(|array| unsafe { array.write_bytes(0, nbytes) });
    // SAFETY: `default` is valid, and gets its own context.
    zeroed.unwrap_or_else(|| unsafe { (default.calloc)(default.context, count, item_bytes) })
}

/// Resizes an array, and moves it out of its segment. If the result is null, the array is unchanged.
///
/// # Safety
/// As for [`starling_free`].
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn starling_realloc(default: &Allocator, array: *mut u8, nbytes: usize) -> *mut u8 {
    let Some(old_nbytes) = arrays::size_of(array) else {
        // SAFETY: an array that is not in a segment is null or comes from `default`.
        return unsafe { (default.realloc)(default.context, array, nbytes) };
    };
    // SAFETY: `realloc` accepts null. NumPy's `malloc` would need the GIL, which the caller may not hold.
    let moved = unsafe { (default.realloc)(default.context, null_mut(), nbytes) };
    if !moved.is_null() {
        // SAFETY: these are separate allocations of `old_nbytes` and `nbytes` bytes.
        unsafe { moved.copy_from_nonoverlapping(array, old_nbytes.min(nbytes)) };
        arrays::free(array);
    }
    moved
}

/// Frees an array.
///
/// # Safety
/// As for [`starling_malloc`]. `array` must be null, or a live allocation of these functions with the same `default`.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn starling_free(default: &Allocator, array: *mut u8, nbytes: usize) {
    if !arrays::free(array) {
        // SAFETY: an array that is not in a segment is null or comes from `default`.
        unsafe { (default.free)(default.context, array, nbytes) }
    }
}

/// Borrows segments over this socket from now on.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub extern "C" fn starling_connect(socket: c_int) {
    with_arrays(|arrays| arrays.socket = Some(socket));
}

/// The descriptor of a segment for the caller to fill, or -1.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub extern "C" fn starling_borrow(nbytes: usize) -> c_int {
    with_arrays(|arrays| arrays.borrow(nbytes)).map_or(-1, sys::Descriptor::into_raw)
}

/// Puts arrays of this size into segments from now on.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub extern "C" fn starling_expect(nbytes: usize) {
    with_arrays(|arrays| arrays.expect(nbytes));
}

/// The descriptor of the segment that is exactly this array, or -1. Writes to the array no longer reach the segment.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub extern "C" fn starling_detach(array: *mut u8, nbytes: usize) -> c_int {
    with_arrays(|arrays| arrays.detach(array, nbytes)).map_or(-1, sys::Descriptor::into_raw)
}

/// Returns the segments of freed arrays to the node.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub extern "C" fn starling_release() {
    with_arrays(arrays::Arrays::release);
}

/// Detaches all arrays, so that parent and child each have their own.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub extern "C" fn starling_before_fork() {
    with_arrays(arrays::Arrays::begin_fork);
}

/// Lets the parent use segments again.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub extern "C" fn starling_after_fork_in_parent() {
    with_arrays(arrays::Arrays::end_fork);
}

/// Keeps the child from borrowing.
///
/// # Safety
/// The process has only this thread.
#[cfg_attr(is_shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn starling_after_fork_in_child() {
    // SAFETY: a thread that held the lock during the fork does not exist in the child.
    unsafe { arrays::unlock() };
    with_arrays(|arrays| arrays.socket = None);
}
