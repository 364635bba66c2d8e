//! Errors of queries and tables.

mod csv;
mod rows;
mod table;

use datafusion_common::DataFusionError;
use starling_bag::BagError;
use starling_runtime::task::ClientError;

pub use self::csv::CsvTableError;
pub use self::rows::{RowsError, listed};
pub use self::table::{SkippedDataFiles, TableError};

/// An error of a query. Nothing was changed, unless the query itself changes data.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// DataFusion refused the query, or a task of it failed.
    #[error(transparent)]
    Query(#[from] DataFusionError),
    /// The files cannot be read as a table.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The CSV files cannot be read as a table.
    #[error(transparent)]
    Csv(#[from] CsvTableError),
    /// The frame's columns cannot become rows, or are not those that were asked for.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The bag that was to become a frame cannot be computed.
    #[error(transparent)]
    Bag(#[from] BagError),
    /// The cluster cannot be reached, or a task failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}
