//! NumPy's allocator in the process of a task. It puts arrays that may become results into segments of shared memory,
//! which it borrows from the node. All others go to NumPy's default allocator.
//!
//! NumPy calls an allocator for every array, also without the GIL or while an exception is raised, so it cannot be
//! written in Python. This library needs no Python headers, and only the C library that the process has already loaded.
//!
//! `build.rs` compiles these sources into [`SHARED_LIBRARY`]. The node sends that to its Python processes, where
//! `python/starling/_worker/shared_arrays.py` loads it.

#![cfg_attr(not(test), no_std)]
#![allow(unsafe_code, reason = "an allocator with a C interface cannot be written without it")]

#[cfg(is_supported)]
mod arrays;
#[cfg(is_supported)]
pub mod ffi;
#[cfg(is_supported)]
mod sys;
#[cfg(test)]
#[cfg(is_supported)]
mod tests;

/// The allocator as an ELF shared library, for Linux on x86-64 and AArch64. It is empty for other targets.
#[cfg(not(is_shared_library))]
pub const SHARED_LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/library.so"));

#[cfg(is_shared_library)]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    sys::abort()
}
