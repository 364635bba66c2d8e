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

mod codec;
mod exec;
pub mod files;
mod functions;
#[doc(hidden)]
pub mod outputs;
mod persist;
mod plan;
mod progress;
mod python;
mod read;
mod recursion;
mod rows;
mod semantics;
mod session;
mod settings;
mod sql;
mod write;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use functions::LinkedFunctions;
pub use persist::Persist;
pub use progress::{QueryProgress, StageProgress};
pub use read::csv;
pub use read::csv::OnBadRow;
pub use read::json::JsonTableError;
#[doc(hidden)]
pub use read::json::json_writer;
pub use read::tables::{TableError, TableFormat, TableOptions, TableSource};
pub use rows::row::{Cell, FromCell, Row, RowError, Unit};
pub use rows::{ColumnItem, RowsExt};
pub use session::{FrameExt, Frames};
pub use starling_frame_common::{FrameError, RowsError};
pub use write::existing::{ExistingFiles, WriteExt};
pub use write::formulas::escape_formulas;

/// The version of DataFusion that sessions use.
pub use datafusion;
#[doc(hidden)]
pub use starling_runtime::task::inventory as __inventory;
