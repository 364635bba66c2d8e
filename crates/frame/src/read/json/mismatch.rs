//! Mismatches between JSON values and the schema.

use std::fmt;

use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::error::ArrowError;

use super::value::JsonValue;

/// A value that does not fit its column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JsonMismatch {
    /// The dotted path of the value: its column and any nested keys.
    pub(super) column: String,
    pub(super) reason: MismatchReason,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MismatchReason {
    /// The value has another type.
    Type { raw: String, data_type: DataType },
    /// The value is missing or null, and the column may not be NULL.
    Null,
    /// The table has no such column.
    NoColumn,
}

impl fmt::Display for JsonMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let column = &self.column;
        match &self.reason {
            MismatchReason::Type { raw, data_type } => {
                write!(f, "{raw} in column {column} is not of type {data_type}")
            }
            MismatchReason::Null => write!(f, "column {column} is missing or null, but may not be NULL"),
            MismatchReason::NoColumn => write!(f, "there is a key {column}, which is not a column of the table"),
        }
    }
}

impl JsonMismatch {
    pub(super) fn of(value: JsonValue<'_>, data_type: &DataType) -> JsonMismatch {
        const SHOWN_BYTES_MAX: usize = 100;
        let mut raw = value.raw().to_owned();
        if raw.len() > SHOWN_BYTES_MAX {
            raw.truncate(raw.floor_char_boundary(SHOWN_BYTES_MAX));
            raw.push_str("...");
        }
        JsonMismatch { column: String::new(), reason: MismatchReason::Type { raw, data_type: data_type.clone() } }
    }

    pub(super) fn under_key(self, key: &str) -> JsonMismatch {
        let column = if self.column.is_empty() { key.to_owned() } else { format!("{key}.{}", self.column) };
        JsonMismatch { column, ..self }
    }
}

/// The reason why a column cannot be finished.
#[derive(Debug)]
pub(super) enum JsonColumnError {
    /// The value in this row does not fit.
    Mismatch(usize, JsonMismatch),
    Arrow(ArrowError),
}

impl From<ArrowError> for JsonColumnError {
    fn from(error: ArrowError) -> JsonColumnError {
        JsonColumnError::Arrow(error)
    }
}

/// Mismatches that are detected only when a batch is finished.
#[derive(Debug, Default)]
pub(super) struct LateMismatches {
    /// If set, mismatches are collected. Otherwise the first one is an error.
    pub(super) is_collecting: bool,
    /// The rows and their mismatches, unordered. A row may occur more than once.
    pub(super) rows: Vec<(usize, JsonMismatch)>,
}

impl LateMismatches {
    /// Records a mismatch, or returns it as an error.
    pub(super) fn mismatch(&mut self, row: usize, mismatch: JsonMismatch) -> Result<(), JsonColumnError> {
        if !self.is_collecting {
            return Err(JsonColumnError::Mismatch(row, mismatch));
        }
        self.rows.push((row, mismatch));
        Ok(())
    }
}
