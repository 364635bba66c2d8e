//! Errors of JSON tables.

use datafusion::arrow::datatypes::DataType;
use datafusion::error::DataFusionError;
use starling_core::failure::{FailureCause, TaskFailure};
use starling_runtime::task::ClientError;

use super::columns::TypeOrigin;
use super::mismatch::{JsonMismatch, MismatchReason};

/// The reason why JSON files cannot be read as a table. Nothing was changed; the same files give the same error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JsonTableError {
    /// The text is not valid JSON, or a record is not an object.
    #[error("{path}, line {line}: {message}")]
    Broken {
        /// The file.
        path: String,
        /// The physical line, from 1.
        line: u64,
        /// The problem.
        message: String,
    },
    /// A value does not fit its column's type.
    #[error("{path}, line {line}: {value} in column {column} is not of type {data_type}; {remedy}")]
    Value {
        /// The file.
        path: String,
        /// The physical line on which the record starts, from 1.
        line: u64,
        /// The column, and the keys below it that lead to the value.
        column: String,
        /// The value as it is written.
        value: String,
        /// The column's type.
        data_type: DataType,
        /// The advice.
        remedy: &'static str,
    },
    /// A value is NULL in a column that may not have NULLs.
    #[error(
        "{path}, line {line}: column {column} is missing or null, but may not be NULL; make it nullable in the schema"
    )]
    Null {
        /// The file.
        path: String,
        /// The physical line on which the record starts, from 1.
        line: u64,
        /// The column.
        column: String,
    },
    /// A record has a key that was in none of the records from which the columns were inferred.
    #[error("{path}, line {line}: there is a key {column}, which is not a column of the table; {remedy}")]
    Column {
        /// The file.
        path: String,
        /// The physical line on which the record starts, from 1.
        line: u64,
        /// The key.
        column: String,
        /// The advice.
        remedy: &'static str,
    },
    /// A worker could not sample a file for schema inference.
    #[error("{message}")]
    Look {
        /// The worker's error.
        message: String,
    },
    /// The records have too many different keys. Probably their keys are data.
    #[error("the records of {path} have more than {limit} different keys: provide a schema with those that are wanted")]
    Keys {
        /// One of the files.
        path: String,
        /// The largest number of columns that can be inferred.
        limit: usize,
    },
}

/// The advice if the columns were inferred from a sample of the records.
const INFER_MORE_ADVICE: &str = "infer the columns from more records (--option schema_infer_max_rec=1000000000, \
                                 infer_rows in a program, OPTIONS (schema_infer_max_rec 1000000000) in CREATE \
                                 EXTERNAL TABLE), or provide a schema";
const CHANGE_SCHEMA_ADVICE: &str = "change the schema, or leave such rows out (on_bad_row skip)";

impl JsonTableError {
    pub(super) fn of(mismatch: JsonMismatch, path: String, line: u64, type_origin: TypeOrigin) -> JsonTableError {
        let remedy = match type_origin {
            TypeOrigin::Inferred => INFER_MORE_ADVICE,
            TypeOrigin::DialectOptions => CHANGE_SCHEMA_ADVICE,
        };
        let column = mismatch.column;
        match mismatch.reason {
            MismatchReason::Type { raw, data_type } => {
                JsonTableError::Value { path, line, column, value: raw, data_type, remedy }
            }
            MismatchReason::Null => JsonTableError::Null { path, line, column },
            MismatchReason::NoColumn => JsonTableError::Column { path, line, column, remedy },
        }
    }
}

impl JsonTableError {
    /// Converts the error of a schema inference task.
    pub(super) fn of_inference(error: DataFusionError) -> JsonTableError {
        let message = if let DataFusionError::External(cause) = &error { cause.to_string() } else { error.to_string() };
        JsonTableError::Look { message }
    }

    /// Converts the failure of such a task in the client.
    pub(super) fn of_task(error: ClientError) -> DataFusionError {
        match error {
            ClientError::Failed(TaskFailure { cause: FailureCause::Error { message, .. }, .. }) => {
                JsonTableError::Look { message }.into()
            }
            other => DataFusionError::External(Box::new(other)),
        }
    }
}

impl From<JsonTableError> for DataFusionError {
    fn from(error: JsonTableError) -> DataFusionError {
        DataFusionError::External(Box::new(error))
    }
}
