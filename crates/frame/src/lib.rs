//! Data frames and SQL: Apache DataFusion plans and optimizes queries, and the cluster's workers run them.
//!
//! [`Frames`] holds a session of DataFusion, with all of its SQL and its `DataFrame`. Only the physical plan runs
//! elsewhere: `cut` divides it into stages, and each partition of a stage is a task (`stage`).
//!
//! ```text
//!  client:  SQL -> logical plan -> physical plan (planner) -> stages (cut), equal ones only once (statement)
//!           -> encoded (codec) and compared (guard) -> tasks, all submitted at once (mesh_exec)
//!  worker:  plan decoded (codec) -> one partition of it (slice) -> run (stage) -> an output in parts (sink, batches)
//! ```
//!
//! Tasks write files too (`write`). The client gives them their names when all are complete (`write_exec`), and
//! protects existing files (`existing`). CSV, JSON and most Parquet files have readers of their own (`csv`, `json`,
//! `parquet_scan`). Joins are ordered by guesses of their rows (`estimate`), and tell scans their keys (`keys`).
//!
//! A task's inputs are the outputs of other stages' tasks, which a leaf of its plan reads (`exchange`). They lie in the
//! store of the worker that made them, are spilled when memory is short, and are computed again if the worker is lost.
//! Each reader fetches only its part.

mod cancellation;
mod casts;
mod cells;
mod chains;
mod codec;
#[cfg(any(test, feature = "fuzzing"))]
mod codec_fuzzing;
mod converter;
pub mod csv;
mod cte_copies;
mod cut;
mod decompress;
mod deep;
mod estimate;
mod exchange;
mod existing;
mod failure;
pub mod files;
mod formulas;
mod functions;
mod guard;
mod idle_filters;
mod json;
mod keys;
mod labels;
mod low_memory;
mod memory;
mod mesh_exec;
mod messages;
mod metrics;
mod movable;
mod nan_to_null;
mod node;
#[doc(hidden)]
pub mod outputs;
mod parameters;
mod parquet_files;
mod parquet_scan;
mod partitions;
#[cfg(any(test, feature = "fuzzing"))]
mod partitions_fuzzing;
mod persist;
mod plan_methods;
mod planner;
mod planning;
mod pool;
mod progress;
mod python;
mod repeatable;
mod row;
mod rows;
mod scan;
mod semantics;
mod session;
mod settings;
mod shown;
mod single;
mod sink;
mod skipped_rows;
mod slice;
mod stage;
mod statement;
mod stored;
mod substitutes;
mod syntax_tree;
mod tables;
mod utf8;
mod value_size;
mod values;
mod write;
mod write_exec;
mod write_partitions;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use csv::OnBadRow;
pub use existing::{ExistingFiles, WriteExt};
pub use formulas::escape_formulas;
pub use functions::LinkedFunctions;
pub use json::JsonTableError;
#[doc(hidden)]
pub use json::json_writer;
pub use persist::Persist;
pub use progress::{QueryProgress, StageProgress};
pub use row::{Cell, FromCell, Row, RowError, Unit};
pub use rows::{ColumnItem, RowsExt};
pub use session::{FrameExt, Frames};
pub use starling_frame_common::{FrameError, RowsError};
pub use tables::{TableError, TableFormat, TableOptions, TableSource};

/// The version of DataFusion that sessions use.
pub use datafusion;
#[doc(hidden)]
pub use starling_runtime::task::inventory as __inventory;
