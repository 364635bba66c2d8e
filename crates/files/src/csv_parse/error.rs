//! CSV errors.

use std::io;

/// An error from reading a CSV file. Retrying with the same file gives the same error.
#[derive(Debug, thiserror::Error)]
pub enum CsvError {
    /// Reading failed.
    #[error("{path} cannot be read; make it readable under this path on every worker")]
    Io {
        /// The file.
        path: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The path matches nothing.
    #[error("there is no file {pattern}; correct the path, and make sure that every worker has the file under it")]
    NotFound {
        /// The path or pattern.
        pattern: String,
    },
    /// The pattern is invalid.
    #[error("{pattern} is not a valid pattern: {message}")]
    Pattern {
        /// The pattern.
        pattern: String,
        /// The reason why it is invalid.
        message: String,
    },
    /// A file without a header.
    #[error("{path} is empty: a CSV file begins with a line of column names")]
    Empty {
        /// The file.
        path: String,
    },
    /// The file has changed since it was listed.
    #[error(
        "{path} is not the file that was found: it has changed, or this worker has another copy; start again when \
         nothing writes to it, or copy it with its modification time (cp -p, rsync -t)"
    )]
    Changed {
        /// The file.
        path: String,
    },
    /// Files that are read together have different columns.
    #[error(
        "{path} has other columns than {first}; read them separately, or set CsvOptions::missing_columns if missing columns \
         may be empty"
    )]
    HeaderDiffers {
        /// The file.
        path: String,
        /// The file with the other columns.
        first: String,
    },
    /// A file lacks a column.
    #[error(
        "{path} has no column {column}; its columns are {}: correct the name, or set CsvOptions::missing_columns if it may \
         be absent or is an alias",
        .known.join(", ")
    )]
    UnknownColumn {
        /// The file.
        path: String,
        /// The missing column.
        column: String,
        /// The columns of the file.
        known: Vec<String>,
    },
    /// Text that is not UTF-8.
    #[error("{path}, line {line}: the text is not UTF-8; convert the file, or name its encoding (option encoding)")]
    NotUtf8 {
        /// The file.
        path: String,
        /// The physical line, from 1.
        line: u64,
    },
    /// A misplaced quote. No reader returns this, since such a quote is read literally.
    #[error("{path}, line {line}: a stray quote; put the field in quotes and write each quote in it twice")]
    StrayQuote {
        /// The file.
        path: String,
        /// The physical line, from 1.
        line: u64,
    },
    /// A quoted field does not end.
    #[error(
        "{path}, line {line}: the quote that opens this field is never closed; close it, or double it if it is text"
    )]
    Unclosed {
        /// The file.
        path: String,
        /// The physical line, from 1.
        line: u64,
    },
    /// The header ends in a carriage return alone, but later lines end in newlines.
    #[error("{path}, line {line}: a carriage return without a newline; end lines with newlines, or quote the field")]
    BareReturn {
        /// The file.
        path: String,
        /// The physical line, from 1.
        line: u64,
    },
    /// A record has too few or too many fields.
    #[error(
        "{path}, line {line}: the record has {found} fields, but the header has {expected}; quote fields that hold commas"
    )]
    FieldCount {
        /// The file.
        path: String,
        /// The physical line on which the record starts, from 1.
        line: u64,
        /// The number of fields in the header.
        expected: usize,
        /// The number of fields in the record.
        found: usize,
    },
    /// A record does not fit the items' type, or cannot be read for another reason.
    #[error("{path}, line {line}: {message}")]
    Row {
        /// The file.
        path: String,
        /// The physical line on which the record starts, from 1.
        line: u64,
        /// The reason.
        message: String,
    },
    /// The client could not deserialize a record. It knows the byte offset, but not the line.
    #[error("{path}, in the record at byte {offset}: {message}")]
    Record {
        /// The file, or the pattern that matches it.
        path: String,
        /// The byte offset of the record in the file.
        offset: u64,
        /// The reason.
        message: String,
    },
}

impl CsvError {
    /// Converts a record error. `line_at` maps a byte offset to its line number.
    #[doc(hidden)]
    pub fn malformed(path: &str, malformed: Malformed, line_at: impl FnOnce(u64) -> u64) -> CsvError {
        let path = path.to_owned();
        if let RecordFault::Io(source) = malformed.fault {
            return CsvError::Io { path, source };
        }
        let line = line_at(malformed.offset);
        match malformed.fault {
            RecordFault::Unclosed => CsvError::Unclosed { path, line },
            RecordFault::FieldCount { expected, found } => CsvError::FieldCount { path, line, expected, found },
            RecordFault::Io(source) => CsvError::Io { path, source },
        }
    }
}

/// A record that does not end, does not fit the header, or cannot be read.
#[derive(Debug)]
pub struct Malformed {
    /// The byte offset of the error in the file.
    pub offset: u64,
    /// The fault.
    pub fault: RecordFault,
}

impl Malformed {
    /// Returns true if only the field count is wrong, so that reading can continue with the next record.
    pub fn is_field_count_mismatch(&self) -> bool {
        matches!(self.fault, RecordFault::FieldCount { .. })
    }
}

/// Why a record is malformed.
#[derive(Debug)]
pub enum RecordFault {
    /// A quoted field is not closed before the end of the input.
    Unclosed,
    /// The record has another number of fields than the header.
    FieldCount {
        /// The number of fields in the header.
        expected: usize,
        /// The number of fields in the record.
        found: usize,
    },
    /// Reading failed.
    Io(io::Error),
}
