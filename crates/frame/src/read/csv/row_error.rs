//! Row errors as the parser finds them, by byte offset. Line numbers are computed later, only for reporting.

use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::arrow::error::ArrowError;
use starling_bag::csv_files::CsvError;
use starling_frame_common::CsvTableError;

/// An invalid row, and its byte offset in the file.
#[derive(Debug)]
pub(super) struct CsvRowError {
    pub(super) offset: u64,
    /// The number of lines before it, as far as the reader has counted them. Needed for files that cannot be read
    /// again.
    pub(super) line: u64,
    pub(super) kind: CsvRowErrorKind,
}

/// The reason why a row is invalid.
#[derive(Debug)]
pub(super) enum CsvRowErrorKind {
    Unclosed,
    /// A quoted field holds lines that look like rows.
    MergedRows,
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

impl CsvRowErrorKind {
    /// The reason without advice, for a row that is skipped. `schema` has the output columns.
    pub(super) fn describe(&self, schema: &Schema) -> String {
        match self {
            CsvRowErrorKind::Unclosed => "a quote is not closed".to_owned(),
            CsvRowErrorKind::MergedRows => "a quoted field holds lines that look like rows".to_owned(),
            CsvRowErrorKind::FieldCount { expected, found } => {
                format!("the record has {found} fields, but the header has {expected}")
            }
            CsvRowErrorKind::SpaceBeforeQuote => "a space is between a separator and a quote".to_owned(),
            CsvRowErrorKind::Value { column, text } => {
                let field = schema.field(*column);
                format!("{text:?} in column {} is not of type {}", field.name(), field.data_type())
            }
            CsvRowErrorKind::Null { column } => format!("column {} may not be NULL", schema.field(*column).name()),
            CsvRowErrorKind::NotUtf8 => "the text is not UTF-8".to_owned(),
            CsvRowErrorKind::Arrow(error) => error.to_string(),
        }
    }
}

impl CsvRowError {
    /// Converts to a table error at line `line` of `path`. `column` returns the name and type of an output column.
    pub(super) fn into_error(
        self,
        path: String,
        line: u64,
        column: impl Fn(usize) -> (String, DataType),
    ) -> CsvTableError {
        match self.kind {
            CsvRowErrorKind::Unclosed => CsvError::Unclosed { path, line }.into(),
            CsvRowErrorKind::MergedRows => CsvTableError::MergedRows { path, line },
            CsvRowErrorKind::FieldCount { expected, found } => {
                CsvError::FieldCount { path, line, expected, found }.into()
            }
            CsvRowErrorKind::SpaceBeforeQuote => {
                let message = "a space is between a separator and a quote, so the field is not quoted; remove such \
                               spaces from the file";
                CsvError::Row { path, line, message: message.to_owned() }.into()
            }
            CsvRowErrorKind::NotUtf8 => CsvError::NotUtf8 { path, line }.into(),
            CsvRowErrorKind::Value { column: number, text } => {
                let (column, data_type) = column(number);
                CsvTableError::Value { path, line, column, value: text, data_type }
            }
            CsvRowErrorKind::Null { column: number } => CsvTableError::Null { path, line, column: column(number).0 },
            CsvRowErrorKind::Arrow(source) => CsvTableError::Arrow { path, line, source },
        }
    }
}
