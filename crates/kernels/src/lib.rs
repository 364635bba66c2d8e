//! Computations on the blocks of arrays: fused elementwise programs, reductions, copies, sorting and random numbers.
//!
//! This crate has no threads, no clock and no `unsafe` code. Each function runs on its caller's thread. The same inputs
//! give the same bits on every machine, whatever its vector instructions.
//!
//! - [`Chunk`]: elements in a shape, and views on them. [`DType`], [`Element`], [`Scalar`]: their types.
//! - [`Program`]: operations on elements at the same index. [`Kernel`] runs one over whole blocks, in tiles that stay
//!   in the CPU's cache.
//! - [`reduce`]: sums, extremes and moments, from partial results that can be merged.
//! - [`copy`]: blocks from pieces of others. [`order`]: sorting and searching. [`scan`]: running sums.
//! - [`random`]: numbers that depend only on a seed and an element's index.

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
