//! Computations on the blocks of arrays: fused elementwise programs, reductions, copies, sorting and random numbers.
//!
//! This crate has no threads, no clock and no `unsafe` code. Each function runs on its caller's thread. Results are
//! bit-identical on every machine, whatever its SIMD instructions.
//!
//! - [`Chunk`]: a strided n-dimensional array. [`DType`], [`Element`], [`Scalar`]: element types and values.
//! - [`Program`]: fused elementwise operations. [`Kernel`] runs one over a block, in cache-sized tiles.
//! - [`reduce`]: sums, extrema and moments, with mergeable partial results.
//! - [`copy`]: assembling blocks from pieces. [`order`]: sorting and searching. [`scan`]: cumulative operations.
//! - [`random`]: counter-based random numbers, which depend only on a seed and the element's index.

#![forbid(unsafe_code)]

pub mod chunk;
pub mod copy;
mod dtype;
mod error;
mod math;
mod ops;
pub mod order;
mod program;
pub mod random;
pub mod reduce;
mod run;
pub mod scan;

pub use chunk::{Chunk, Dims, Strides};
pub use dtype::{DType, Element, Kind, Scalar};
pub use error::KernelError;
pub use num_complex::{Complex32, Complex64};
pub use program::{Instr, Op, Program, ProgramBuilder, Src};
pub use reduce::Reduction;
pub use run::{Kernel, Operand, Region};
