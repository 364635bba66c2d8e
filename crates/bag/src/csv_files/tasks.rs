//! Tasks that find CSV files, scan their blocks and read their headers.

use std::io::Read;

use starling_macros::task;

use super::scan::{BlockScan, BlocksScanner};
use starling_files::csv_parse::{
    CsvError, Dialect, DialectOptions, InspectedFile, Malformed, Punctuation, RecordFault, unique,
};
use starling_files::stamp::{FileStamp, for_each_piece};

// A task id depends on how its signature is spelled.
use starling_files::csv_parse::{DialectOptions as Given, Punctuation as Marks, SniffedColumns as Beginning};

/// Finds the files at a path or pattern.
#[task(crate = starling_runtime, json = false, module = "starling_collections::csv::tasks")]
pub(super) fn find(pattern: &str) -> Result<Vec<FileStamp>, CsvError> {
    FileStamp::find(pattern)
}

/// Runs the boundary scan over `count` blocks, starting at block `first`.
#[task(crate = starling_runtime, json = false, module = "starling_collections::csv::tasks")]
pub fn scan(
    file: &FileStamp,
    marks: Marks,
    block_bytes: u64,
    first: u64,
    count: u64,
) -> Result<Vec<BlockScan>, CsvError> {
    scan_blocks(file, marks, block_bytes, first, count)
}

pub(crate) fn scan_blocks(
    file: &FileStamp,
    marks: Punctuation,
    block_bytes: u64,
    first: u64,
    count: u64,
) -> Result<Vec<BlockScan>, CsvError> {
    let start = first * block_bytes;
    let end = (start + count * block_bytes).min(file.len);
    let mut scanner = BlocksScanner::new(marks, block_bytes, start..end);
    for_each_piece(file.open(start, end)?, |bytes| scanner.update(bytes))
        .map_err(|source| CsvError::Io { path: file.path.clone(), source })?;
    scanner.finish().ok_or_else(|| CsvError::Changed { path: file.path.clone() })
}

/// Detects the dialect of a file. Also returns its columns, unless the file is in UTF-8 with commas and begins with its
/// header.
#[task(crate = starling_runtime, json = false, module = "starling_collections::csv::tasks")]
pub(super) fn look(file: &FileStamp) -> Result<(Dialect, Option<Beginning>), CsvError> {
    let InspectedFile { first, dialect, column_info } = sniff_file(file, &DialectOptions::default())?;
    // The boundary scan would mistake a leading empty line for the header, and does not recognize bare carriage
    // returns as line terminators.
    let starts_with_header = !matches!(first.get(dialect.mark as usize), Some(b'\n' | b'\r'));
    let has_newlines = first.contains(&b'\n') || !first.contains(&b'\r');
    let is_plain = dialect.is_plain() && column_info.is_plain() && starts_with_header && has_newlines;
    Ok((dialect, (!is_plain).then_some(column_info)))
}

/// Detects the dialect and the columns of a file for which the user has set options.
#[task(crate = starling_runtime, json = false, module = "starling_collections::csv::tasks")]
pub(super) fn look_as(file: &FileStamp, given: &Given) -> Result<(Dialect, Beginning), CsvError> {
    sniff_file(file, given).map(|sniffed| (sniffed.dialect, sniffed.column_info))
}

fn sniff_file(file: &FileStamp, given: &DialectOptions) -> Result<InspectedFile, CsvError> {
    let sniffed = Dialect::sniff_reader(&file.path, &mut file.open(0, file.len)?, given);
    sniffed.map_err(|source| CsvError::Io { path: file.path.clone(), source })?
}

/// The column names of a header record that ends at `end`.
#[task(crate = starling_runtime, json = false, module = "starling_collections::csv::tasks")]
pub(super) fn header(file: &FileStamp, end: u64) -> Result<Vec<String>, CsvError> {
    let path = file.path.clone();
    let mut text = Vec::new();
    file.open(0, end)?.read_to_end(&mut text).map_err(|source| CsvError::Io { path: path.clone(), source })?;
    let mut records = Dialect::default().records(text.as_slice()).into_records();
    match (records.next(), records.next()) {
        (None, _) => Err(CsvError::Empty { path }),
        // The boundary scan accepts only a newline as the header's terminator.
        (_, Some(_)) => Err(CsvError::BareReturn { path, line: 1 }),
        (Some(Err(_)), None) => Err(CsvError::NotUtf8 { path, line: 1 }),
        (Some(Ok(names)), None) => Ok(unique(names.iter().map(str::to_owned).collect())),
    }
}

/// The error for a record of `file`. If the file has changed while it was read, that is the error.
pub(crate) fn fault(file: &FileStamp, malformed: Malformed) -> CsvError {
    if !matches!(malformed.fault, RecordFault::Io(_))
        && let Err(changed) = file.open(0, 0)
    {
        return changed;
    }
    CsvError::malformed(&file.path, malformed, |offset| file.line_at(offset))
}
