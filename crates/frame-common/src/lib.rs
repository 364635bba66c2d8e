//! The types that data frames share with arrays: errors, and record batches as outputs of tasks.
//!
//! This crate needs Arrow and DataFusion's error type, but not the query engine. So arrays convert to and from frames
//! without waiting for the engine's build, and without linking it.

#[doc(hidden)]
pub mod batches;
mod engine;
mod error;
pub mod outputs;
mod table_format;

pub use engine::{FrameOf, Partitions, QueryEngine};
pub use error::{CsvTableError, FrameError, RowsError, SkippedDataFiles, TableError, listed};
pub use table_format::TableFormat;
