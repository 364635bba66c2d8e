//! Tasks that find CSV files, scan their blocks and read their headers.

use std::io::Read;

use starling_macros::task;

use super::scan::{BlockScan, BlocksScanner};
use starling_files::csv_parse::{
    Beginning, CsvError, Dialect, Encoding, Given, InspectedFile, Malformed, Marks, RecordFault, could_be_western,
    unique,
};
use starling_files::stamp::{FileStamp, for_each_piece};

/// The largest size of a file that is inspected as a whole, in bytes.
const WHOLE_BYTES_MAX: u64 = 16 << 20;

/// Finds the files at a path or pattern.
#[task(crate = starling_runtime, json = false, module = "starling_collections::csv::tasks")]
pub(super) fn find(pattern: &str) -> Result<Vec<FileStamp>, CsvError> {
    FileStamp::find(pattern)
}

/// Runs pass one over `count` blocks, starting with the block of number `first`. Small blocks share a task.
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
    marks: Marks,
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
    let InspectedFile { first, dialect, beginning } = look_at(file, &Given::default())?;
    // Pass one would take the end of an empty line for that of the header. It also does not see lines that end in a
    // carriage return.
    let begins_at_once = !matches!(first.get(dialect.mark as usize), Some(b'\n' | b'\r'));
    let has_newlines = first.contains(&b'\n') || !first.contains(&b'\r');
    let is_plain = dialect.is_plain() && beginning.is_plain() && begins_at_once && has_newlines;
    Ok((dialect, Some(beginning).filter(|_| !is_plain)))
}

/// Detects the dialect and the columns of a file for which the user has set options.
#[task(crate = starling_runtime, json = false, module = "starling_collections::csv::tasks")]
pub(super) fn look_as(file: &FileStamp, given: &Given) -> Result<(Dialect, Beginning), CsvError> {
    look_at(file, given).map(|looked| (looked.dialect, looked.beginning))
}

/// Inspects the beginning of a file. A letter that is not UTF-8 may follow later, so small files are then checked as a
/// whole.
fn look_at(file: &FileStamp, given: &Given) -> Result<InspectedFile, CsvError> {
    let io = |source| CsvError::Io { path: file.path.clone(), source };
    let looked = Dialect::look_into(&file.path, &mut file.open(0, file.len)?, given).map_err(io)??;
    let is_all = looked.first.len() as u64 >= file.len;
    let may_change = given.encoding.is_none() && looked.dialect.encoding == Encoding::Utf8;
    if is_all || !may_change || file.len > WHOLE_BYTES_MAX {
        return Ok(looked);
    }
    let mut all = Vec::new();
    file.open(0, file.len)?.read_to_end(&mut all).map_err(io)?;
    if std::str::from_utf8(&all).is_ok() || !could_be_western(&all) {
        // A broken letter among whole ones changes no others. The reader of its record reports it.
        return Ok(looked);
    }
    let given = Given { encoding: Some(Encoding::western()), ..given.clone() };
    let (dialect, beginning) = Dialect::look(&file.path, &looked.first, false, &given)?;
    Ok(InspectedFile { dialect, beginning, ..looked })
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
        // Pass one takes only a newline for the end of the header.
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
