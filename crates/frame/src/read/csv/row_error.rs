//! Faults of rows, as the reader finds them before their lines are known.

use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::error::ArrowError;
use starling_bag::csv_files::CsvError;
use starling_frame_common::CsvTableError;

/// A fault, and its offset in the file in bytes.
#[derive(Debug)]
pub(super) struct RowFault {
    pub(super) offset: u64,
    /// The number of lines before it, as far as the reader has counted them. Needed for files that cannot be read
    /// again.
    pub(super) line: u64,
    pub(super) kind: RowFaultKind,
}

/// The fault of a row.
#[derive(Debug)]
pub(super) enum RowFaultKind {
    Unclosed,
    FieldCount {
        expected: usize,
        found: usize,
    },
    /// The record has another number of fields, because a space stands before a quote, which is text then.
    LateQuote,
    Value {
        column: usize,
        text: String,
    },
    /// An output column that may not have NULLs has one.
    Null {
        column: usize,
    },
    NotUtf8,
    Arrow(ArrowError),
}

impl RowFault {
    /// Makes an error of this fault, which is in line `line` of `path`. `column` returns the name and type of an output column.
    pub(super) fn into_error(
        self,
        path: String,
        line: u64,
        column: impl Fn(usize) -> (String, DataType),
    ) -> CsvTableError {
        match self.kind {
            RowFaultKind::Unclosed => CsvError::Unclosed { path, line }.into(),
            RowFaultKind::FieldCount { expected, found } => CsvError::FieldCount { path, line, expected, found }.into(),
            RowFaultKind::LateQuote => {
                let message = "a space is between a separator and a quote, so the field is not quoted; remove such \
                               spaces from the file";
                CsvError::Row { path, line, message: message.to_owned() }.into()
            }
            RowFaultKind::NotUtf8 => CsvError::NotUtf8 { path, line }.into(),
            RowFaultKind::Value { column: number, text } => {
                let (column, data_type) = column(number);
                CsvTableError::Value { path, line, column, value: text, data_type }
            }
            RowFaultKind::Null { column: number } => CsvTableError::Null { path, line, column: column(number).0 },
            RowFaultKind::Arrow(source) => CsvTableError::Arrow { path, line, source },
        }
    }
}
