//! The kernels for NumPy's blocks in the process of a task: a chain of elementwise steps, and its reduction, in one
//! pass.
//!
//! A pass walks over its arrays in tiles that fit the L1 cache. Arithmetic calls NumPy's own inner loops on each tile,
//! so every result keeps NumPy's bits. This crate adds what lies around them: strided loads and stores, casts,
//! selection, and the folds. A result does not depend on the vector instructions of the machine. Ranks, scans and
//! the positions of extremes need whole series, and have kernels of their own. So do random blocks.
//!
//! `build.rs` compiles these sources into [`SHARED_LIBRARY`]. The node sends that to its Python processes, where
//! `python/starling/_blocks/engine/` loads it, and encodes the passes.

#![allow(unsafe_code, reason = "the caller owns the arrays, and describes them by addresses and strides")]

#[cfg(all(is_supported, any(is_shared_library, test)))]
mod float_flags;
#[cfg(all(is_supported, any(is_shared_library, test)))]
mod loops;
#[cfg(all(is_supported, any(is_shared_library, test)))]
mod pass;
#[cfg(all(is_supported, any(is_shared_library, test)))]
mod random;
#[cfg(all(is_supported, any(is_shared_library, test)))]
mod series;
#[cfg(all(is_supported, any(is_shared_library, test)))]
mod simd;
#[cfg(all(is_supported, any(is_shared_library, test)))]
mod unshuffle;

/// The kernels as an ELF shared library, for Linux on x86-64 and AArch64. It is empty for other targets.
#[cfg(not(is_shared_library))]
pub const SHARED_LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/library.so"));
