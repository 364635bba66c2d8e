//! Sequential CSV reader, for files that cannot be split, such as compressed ones.

use std::io::{self, Read};

use csv::ByteRecord;
use starling_runtime::task::items::Cell;

use super::read::FeedError;
use starling_files::csv_parse::{
    CsvError, CsvLayout, Dialect, DialectOptions, InspectedFile, Malformed, RecordFault, RowReader, SniffedColumns,
    find_column, find_columns, numbered, unique,
};

/// The reason why reading stopped early.
pub(super) enum CsvFeedError {
    Malformed(Malformed),
    /// The record at this byte offset has a field that is not UTF-8.
    NotUtf8(u64),
    Other(FeedError),
}

impl From<Malformed> for CsvFeedError {
    fn from(malformed: Malformed) -> CsvFeedError {
        CsvFeedError::Malformed(malformed)
    }
}

impl From<CsvError> for CsvFeedError {
    fn from(error: CsvError) -> CsvFeedError {
        CsvFeedError::Other(error.into())
    }
}

/// Pushes each record of a decompressed file, with its byte offset. `path` names the file in errors.
pub(super) fn feed(
    path: &str,
    mut input: impl Read + Send + 'static,
    projection: Option<&[String]>,
    missing_columns: bool,
    options: &DialectOptions,
    mut push: impl FnMut(u64, Result<Cell, String>) -> Result<(), FeedError>,
) -> Result<(), CsvFeedError> {
    let sniffed = Dialect::sniff_reader(path, &mut input, options);
    let sniffed = sniffed.map_err(|source| Malformed { offset: 0, fault: RecordFault::Io(source) })?;
    let InspectedFile { first, dialect, column_info } = sniffed?;
    let SniffedColumns { mut names, unnamed, commas, .. } = column_info;
    if names.is_empty() {
        return Err(CsvError::Empty { path: path.to_owned() }.into());
    }
    names.resize(names.len() + unnamed as usize, String::new());
    let columns = if options.has_header { unique(names) } else { numbered(names.len()) };
    let is_missing = |name: &&String| find_column(&columns, name).is_none();
    if !missing_columns && let Some(column) = projection.into_iter().flatten().find(is_missing) {
        let unknown = CsvError::UnknownColumn { path: path.to_owned(), column: column.clone(), known: columns };
        return Err(unknown.into());
    }
    let selected: Vec<(u32, &str)> = match projection {
        None => (0..).zip(columns.iter().map(String::as_str)).collect(),
        Some(projection) => find_columns(&columns, projection.iter().map(String::as_str)),
    };
    let (indices, header): (Vec<usize>, Vec<&str>) =
        selected.into_iter().map(|(index, name)| (index as usize, name)).unzip();
    let layout = CsvLayout { dialect, unnamed, commas, ..CsvLayout::plain(columns.len() as u32) };
    let input = Box::new(io::Cursor::new(first).chain(input));
    let mut rows = RowReader::new(input, &layout, options, 0, indices.iter().copied());
    let empty_record = ByteRecord::new();
    loop {
        match rows.advance() {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(malformed) if options.skips_bad_rows && malformed.is_field_count_mismatch() => {
                let message = "it has the wrong number of fields".to_owned();
                push(malformed.offset, Err(message)).map_err(CsvFeedError::Other)?;
                continue;
            }
            Err(malformed) => return Err(malformed.into()),
        }
        let offset = rows.record_offset();
        let record = if indices.is_empty() { &empty_record } else { rows.fields() };
        let cell = cell(&header, record).ok_or(CsvFeedError::NotUtf8(offset))?;
        push(offset, Ok(cell)).map_err(CsvFeedError::Other)?;
    }
}

/// A record's fields with their names; `None` if one is not UTF-8.
fn cell(header: &[&str], record: &ByteRecord) -> Option<Cell> {
    let field = |(name, field): (&&str, &[u8])| {
        Some(((*name).to_owned(), Cell::Loose(std::str::from_utf8(field).ok()?.to_owned())))
    };
    header.iter().zip(record).map(field).collect::<Option<_>>().map(Cell::Fields)
}
