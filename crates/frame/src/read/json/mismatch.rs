//! Mismatches between JSON values and the schema.

use std::fmt;

use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::error::ArrowError;

use super::value::JsonValue;

/// A value that does not fit its column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JsonMisfit {
    /// The dotted path of the value: its column and any nested keys.
    pub(super) column: String,
    pub(super) reason: MisfitReason,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MisfitReason {
    /// The value has another type.
    Type { written: String, data_type: DataType },
    /// The value is missing or null, and the column may not be NULL.
    Null,
    /// The table has no such column.
    NoColumn,
}

impl fmt::Display for JsonMisfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let column = &self.column;
        match &self.reason {
            MisfitReason::Type { written, data_type } => {
                write!(f, "{written} in column {column} is not of type {data_type}")
            }
            MisfitReason::Null => write!(f, "column {column} is missing or null, but may not be NULL"),
            MisfitReason::NoColumn => write!(f, "there is a key {column}, which is not a column of the table"),
        }
    }
}

impl JsonMisfit {
    pub(super) fn of(value: JsonValue<'_>, data_type: &DataType) -> JsonMisfit {
        const SHOWN_BYTES_MAX: usize = 100;
        let mut written = value.written().to_owned();
        if written.len() > SHOWN_BYTES_MAX {
            written.truncate(written.floor_char_boundary(SHOWN_BYTES_MAX));
            written.push_str("...");
        }
        JsonMisfit { column: String::new(), reason: MisfitReason::Type { written, data_type: data_type.clone() } }
    }

    pub(super) fn below(self, key: &str) -> JsonMisfit {
        let column = if self.column.is_empty() { key.to_owned() } else { format!("{key}.{}", self.column) };
        JsonMisfit { column, ..self }
    }
}

/// The reason why a column cannot be finished.
#[derive(Debug)]
pub(super) enum JsonColumnError {
    /// The value in this row does not fit.
    Misfit(usize, JsonMisfit),
    Arrow(ArrowError),
}

impl From<ArrowError> for JsonColumnError {
    fn from(error: ArrowError) -> JsonColumnError {
        JsonColumnError::Arrow(error)
    }
}

/// Mismatches that are detected only when a batch is finished.
#[derive(Debug, Default)]
pub(super) struct LateMisfits {
    /// If set, mismatches are collected. Otherwise the first one is an error.
    pub(super) are_listed: bool,
    /// The rows and their mismatches, unordered. A row may occur more than once.
    pub(super) rows: Vec<(usize, JsonMisfit)>,
}

impl LateMisfits {
    /// Records a mismatch, or returns it as an error.
    pub(super) fn misfit(&mut self, row: usize, misfit: JsonMisfit) -> Result<(), JsonColumnError> {
        if !self.are_listed {
            return Err(JsonColumnError::Misfit(row, misfit));
        }
        self.rows.push((row, misfit));
        Ok(())
    }
}
