//! Errors of queries and tables.

use datafusion::error::DataFusionError;
use starling_runtime::task::ClientError;

use super::csv::CsvTableError;
use super::rows_error::RowsError;
use super::tables::TableError;
use crate::BagError;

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
