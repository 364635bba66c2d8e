//! The files and rows that a query has left out, as programs get them.

use serde::Serialize;

/// What the options `on_bad_file` and `on_bad_row` have left out. See [`track_skipped`](crate::track_skipped).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Skipped {
    /// The exact number of skipped files.
    pub file_count: u64,
    /// The exact number of skipped rows. It does not include the rows of skipped files. It is a lower bound if several
    /// scans read different columns of one file, and skip more than 100 of its rows.
    pub row_count: u64,
    /// The first 1,000 skipped files, by path.
    pub files: Vec<SkippedFile>,
    /// A sample of up to 100 skipped rows, by path and line.
    pub rows: Vec<SkippedRow>,
}

impl Skipped {
    /// True if nothing was left out.
    pub fn is_empty(&self) -> bool {
        self.file_count == 0 && self.row_count == 0
    }
}

/// A corrupt or truncated file, of which no row was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SkippedFile {
    /// The path or URL.
    pub file: String,
    /// Why the file cannot be decoded.
    pub reason: String,
}

/// A malformed record of a CSV or JSON file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SkippedRow {
    /// The path or URL.
    pub file: String,
    /// The line in the file, from 1. `None` if the lines before it were not counted, as after a `LIMIT`.
    pub line: Option<u64>,
    /// What is wrong with the record.
    pub reason: String,
}
