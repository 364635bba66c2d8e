//! Distributed n-dimensional arrays, divided into blocks like `dask.array`.
//!
//! An [`Array`] is lazy: its methods only describe a computation. A method that computes, such as `compute`, submits
//! the tasks and waits for them.
//!
//! Chains of elementwise operations, and a reduction that follows them, are fused: a task reads each block once, a few
//! hundred elements at a time.
//!
//! # Layers
//!
//! Each module imports only those before it in this table.
//!
//! | layer | modules |
//! |---|---|
//! | shapes and blocks | `error`, `types`, `grid`, `view`, `axis_map`, `block`, `sizes` |
//! | what a task reads | `formats`, `source` |
//! | plans and their tasks | `node`, `stage`, `tasks` |
//! | handles, and submission | `handle`, `typed_methods`, `run`, `explain` |
//! | new arrays, and results | `random`, `create`, `compute` |
//! | basic methods | `elementwise`, `reductions`, `arrange`, `index`, `map_blocks`, `show` |
//! | input and output | `files`, `convert` |
//! | algorithms | `sorting`, `scans`, `statistics`, `products`, `linalg`, `fft` |

mod arrange;
mod axis_map;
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
mod formats;
mod grid;
mod handle;
mod index;
#[cfg(test)]
mod layer_tests;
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
#[cfg(test)]
mod test_rng;
mod typed_methods;
mod types;
mod view;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use arrange::PadMode;
pub use block::{AnyBlock, Block};
pub use compute::{ArrayTypes, IntoArrays, TypeTuple, compute_all};
#[cfg(feature = "frame-common")]
pub use convert::Nulls;
pub use create::{Indexing, NewArrays, meshgrid};
pub use elementwise::IntoOperand;
pub use error::{ArrayError, BuildError, Place};
pub use explain::{ExplainedStep, Explanation};
pub use grid::{Cuts, Grid, Span, Spans};
pub use handle::{AnyArray, Array};
pub use map_blocks::BlockResult;
pub use node::axes::Axes::{self, All};
pub use sizes::Blocks;
pub use starling_kernels::reduce::Fold;
pub use starling_kernels::{Chunk, Complex32, Complex64, DType, Element, Op, Reduction, Scalar};
pub use statistics::Bins;
pub use types::{Bits, Float, Inexact, Integer, Number, Real};
