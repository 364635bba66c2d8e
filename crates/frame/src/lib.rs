//! Data frames and SQL: Apache DataFusion plans and optimizes queries, and the cluster's workers run them.
//!
//! [`Frames`] wraps a DataFusion session, with all of its SQL and its `DataFrame` API. Only execution is distributed:
//! the physical plan is split into stages, and each partition of a stage is a task.
//!
//! ```text
//!  client:  SQL -> logical plan (sql, semantics) -> physical plan -> stages (plan) -> protobuf (codec) -> tasks (exec)
//!  worker:  decode the plan (codec) -> slice it to one partition -> execute -> a partitioned output (exec)
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `sql` | parsing, parameter binding, and limits on the size of statements |
//! | `semantics` | corrections where DataFusion departs from the SQL standard |
//! | `plan` | physical optimizer rules, cardinality estimates, and stages |
//! | `codec` | serialization of stage plans |
//! | `exec` | task submission, shuffle exchanges, memory limits and spilling |
//! | `read`, `write` | tables over files, with readers for CSV, JSON and Parquet; `COPY` and `INSERT` |
//! | [`files`] | object stores, and the placement of scans on the nodes that have the files |
//! | `notes` | a query's warnings, and the files and rows that it has skipped |
//! | `rows`, `python` | conversion to and from bags; queries from Python clients |
//!
//! A task's inputs are the outputs of upstream stages. These stay in the store of the worker that produced them, spill
//! under memory pressure, and are recomputed if the worker is lost. Each consumer fetches only its own part.

mod async_methods;
mod codec;
mod exec;
pub mod files;
mod functions;
mod notes;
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
pub use notes::{Skipped, SkippedFile, SkippedRow, track_skipped};
pub use persist::Persist;
pub use progress::{QueryProgress, StageProgress};
pub use read::csv;
pub use read::csv::OnBadRow;
pub use read::json::JsonTableError;
#[doc(hidden)]
pub use read::json::json_writer;
#[doc(hidden)]
pub use read::parquet_adapter::{schema_without_empty_structs, without_empty_structs};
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
