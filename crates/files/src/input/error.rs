//! Errors from reading and writing files. They never contain the query or user of a URL, which may be secret.

use std::io;

use crate::csv_parse::CsvError;

/// The reason why a bag's files cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A file could not be found or read.
    #[error(transparent)]
    File(#[from] CsvError),
    /// A string is not UTF-8.
    #[error(
        "{path}, {line}byte {offset}: the text is not UTF-8; convert the file, or set TextOptions::not_utf8 to \
         TextErrors::Lossy or TextErrors::Skip"
    )]
    NotUtf8 {
        /// The file.
        path: String,
        /// The physical line, from 1, as `line 2, `; empty if it is not known.
        line: String,
        /// The offset of the first invalid byte in the decompressed file.
        offset: u64,
    },
    /// A line is longer than the limit.
    #[error(
        "{path}, {line}byte {offset}: the line is longer than {limit} bytes; check that this is a text file, or set \
         line_bytes_max of the options higher"
    )]
    LongLine {
        /// The file.
        path: String,
        /// The physical line, from 1, as `line 2, `; empty if it is not known.
        line: String,
        /// The offset of the line in the decompressed file.
        offset: u64,
        /// The largest length of a line in bytes.
        limit: u64,
    },
    /// A record does not fit the items' type, or is invalid.
    #[error("{path}, {place}: {message}{remedy}")]
    Record {
        /// The file.
        path: String,
        /// The line, byte or number of the record.
        place: String,
        /// The reason.
        message: String,
        /// The remedy, if there is a general one.
        remedy: &'static str,
    },
    /// Decompression failed.
    #[error("{path} is not a complete {compression} file; copy it again, or set its compression")]
    Unpack {
        /// The file.
        path: String,
        /// The expected compression.
        compression: &'static str,
        /// The error of the decoder.
        source: io::Error,
    },
    /// A file does not have the expected format.
    #[error("{path} cannot be read as {format}: {message}")]
    Format {
        /// The file.
        path: String,
        /// The expected format.
        format: &'static str,
        /// The reason.
        message: String,
    },
    /// This binary was built without a feature that the operation needs.
    #[error("{what} needs the feature \"formats\" of starling, which this binary was built without")]
    NoFeature {
        /// The operation.
        what: String,
        /// The feature.
        feature: &'static str,
    },
    /// A URL cannot be used, or a path for new files matches other files.
    #[error("{url} cannot be used: {problem}")]
    BadUrl {
        /// The URL without its secret parts, or the path.
        url: String,
        /// The reason and the remedy.
        problem: String,
    },
    /// A store returned an error.
    #[error("{url} cannot be reached: {message}; {remedy}")]
    Store {
        /// The URL without its secret parts.
        url: String,
        /// The error of the store.
        message: String,
        /// The remedy.
        remedy: String,
    },
    /// A file cannot be written.
    #[error("{path} cannot be written")]
    Write {
        /// The file.
        path: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A path cannot take one file for each partition.
    #[error("{path} cannot take a file for each partition: name a directory, or a path with one * in its last part")]
    NoPlace {
        /// The path.
        path: String,
    },
}
