//! Errors of the conversion between frames and rows.

use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use starling_core::failure::FailureCause;
use starling_runtime::value::CodecError;

/// An error of the conversion of a frame to rows, or of rows to a frame.
#[derive(Debug, thiserror::Error)]
pub enum RowsError {
    /// The frame has no such column.
    #[error("the frame has no column {column:?}; it has {}", listed(.columns))]
    NoColumn {
        /// The name that was asked for.
        column: String,
        /// The names of the frame's columns.
        columns: Vec<String>,
    },
    /// Two columns have the same name, so that rows could not tell them apart.
    #[error("two columns are named {column:?}: rename one of them with AS in the query")]
    Ambiguous {
        /// The name.
        column: String,
    },
    /// Cells cannot hold the column's type.
    #[error("column {column:?} is of type {data_type}, which rows cannot hold: cast it in the query")]
    Unsupported {
        /// The column's name.
        column: String,
        /// Its type.
        data_type: DataType,
    },
    /// The column has another type than the one that was asked for.
    #[error("column {column:?} is of type {data_type}, but {wanted} was asked for: cast it in the query")]
    ColumnType {
        /// The column's name.
        column: String,
        /// Its type.
        data_type: DataType,
        /// The type that was asked for.
        wanted: &'static str,
    },
    /// A value is NULL, and the type that was asked for is not an `Option`.
    #[error(
        "column {column:?} is NULL in row {row} of partition {partition}: ask for Option<{wanted}>, or leave such rows \
         out with WHERE {column:?} IS NOT NULL"
    )]
    Null {
        /// The column's name.
        column: String,
        /// The row, counted from 1 in its partition.
        row: u64,
        /// The partition, counted from 1.
        partition: u64,
        /// The type that was asked for.
        wanted: &'static str,
    },
    /// A value does not fit into the type that was asked for.
    #[error("column {column:?} is {found} in row {row} of partition {partition}, which does not fit into {wanted}")]
    Value {
        /// The column's name.
        column: String,
        /// The row, counted from 1 in its partition.
        row: u64,
        /// The partition, counted from 1.
        partition: u64,
        /// The type and value of the cell.
        found: String,
        /// The type that was asked for.
        wanted: &'static str,
    },
    /// A row of a bag lacks a column of the schema.
    #[error(
        "row {row} of partition {partition} has no column {column:?}, which the schema has; it has {}",
        listed(.columns)
    )]
    MissingCell {
        /// The row, counted from 1 in its partition.
        row: u64,
        /// The partition, counted from 1.
        partition: u64,
        /// The missing column.
        column: String,
        /// The columns that the row has.
        columns: Vec<String>,
    },
    /// A cell of a bag's row does not fit its column.
    #[error("row {row} of partition {partition}, column {column:?}: {reason}")]
    Cell {
        /// The row, counted from 1 in its partition.
        row: u64,
        /// The partition, counted from 1.
        partition: u64,
        /// The column's name.
        column: String,
        /// The reason.
        reason: String,
    },
    /// Arrow cannot convert a column.
    #[error("column {column:?} cannot be converted")]
    Arrow {
        /// The column's name.
        column: String,
        /// Arrow's error.
        source: ArrowError,
    },
    /// Arrow cannot make a batch of the converted columns.
    #[error("the rows cannot be put into a batch")]
    Batch(#[source] ArrowError),
    /// The output of a task cannot be decoded.
    #[error(transparent)]
    Output(#[from] CodecError),
    /// The items of a bag cannot be decoded as rows.
    #[error("the items cannot be decoded as rows: {0}")]
    Items(FailureCause),
}

/// The names in quotes, for an error text.
#[doc(hidden)]
pub fn listed<S: AsRef<str>>(names: &[S]) -> String {
    if names.is_empty() {
        return "none".to_owned();
    }
    names.iter().map(|name| format!("{:?}", name.as_ref())).collect::<Vec<_>>().join(", ")
}
