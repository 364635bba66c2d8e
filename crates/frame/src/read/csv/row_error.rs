//! Row errors as the parser finds them, by byte offset. Line numbers are computed later, only for reporting.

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
    /// The field count is wrong because a quote follows a space, and so does not open a quoted field.
    SpaceBeforeQuote,
    Value {
        column: usize,
        text: String,
    },
    /// A NULL in a non-nullable output column.
    Null {
        column: usize,
    },
    NotUtf8,
    Arrow(ArrowError),
}

impl RowFault {
    /// Converts the fault at line `line` of `path` to an error. `column` returns the name and type of an output column.
    pub(super) fn into_error(
        self,
        path: String,
        line: u64,
        column: impl Fn(usize) -> (String, DataType),
    ) -> CsvTableError {
        match self.kind {
            RowFaultKind::Unclosed => CsvError::Unclosed { path, line }.into(),
            RowFaultKind::FieldCount { expected, found } => CsvError::FieldCount { path, line, expected, found }.into(),
            RowFaultKind::SpaceBeforeQuote => {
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
