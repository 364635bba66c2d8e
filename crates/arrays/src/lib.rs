//! Arrays: n-dimensional arrays in blocks, spread over a cluster, as Dask's arrays are.
//!
//! An [`Array`] is lazy: its methods only describe a computation. A method that computes, such as `compute`, submits the
//! tasks and waits for them.
//!
//! Chains of elementwise operations, and the reduction at their end, are fused: a task reads each block once, a few
//! hundred elements at a time.

mod arrange;
mod block;
mod compute;
mod convert;
mod create;
mod elementwise;
mod error;
mod explain;
#[cfg(feature = "fft")]
pub mod fft;
pub mod files;
mod grid;
mod handle;
mod index;
pub mod linalg;
mod map_blocks;
mod node;
mod products;
pub mod random;
mod reductions;
mod run;
mod scans;
mod show;
mod sizes;
mod sorting;
mod source;
mod stage;
mod statistics;
mod tasks;
mod types;
mod view;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use arrange::PadMode;
pub use block::{AnyBlock, Block};
pub use compute::{ArrayTypes, IntoArrays, TypeTuple, compute_all};
#[cfg(feature = "frame")]
pub use convert::Nulls;
pub use create::{Indexing, NewArrays, meshgrid};
pub use elementwise::IntoOperand;
pub use error::{ArrayError, BuildError, Place};
pub use explain::{ExplainedStep, Explanation};
pub use grid::{Cuts, Grid, Span, Spans};
pub use handle::{AnyArray, Array};
pub use map_blocks::BlockResult;
pub use reductions::Axes::{self, All};
pub use sizes::Blocks;
pub use starling_kernels::reduce::Fold;
pub use starling_kernels::{Chunk, Complex32, Complex64, DType, Element, Op, Reduction, Scalar};
pub use statistics::Bins;
pub use types::{Bits, Float, Inexact, Integer, Number, Real};
