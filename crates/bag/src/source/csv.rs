//! Reads CSV records from a file's start to its end, as compressed files need it.

use std::io::{self, Read};

use csv::ByteRecord;
use starling_runtime::task::items::Cell;

use super::read::Halt;
use starling_files::csv_parse::{
    Beginning, CsvError, CsvLayout, Dialect, Given, InspectedFile, Malformed, NOT_UTF8, RecordFault, RowReader,
    find_column, find_columns, numbered, unique, western_note,
};

/// The reason why reading stopped early.
pub(super) enum CsvHalt {
    Malformed(Malformed),
    Other(Halt),
}

impl From<Malformed> for CsvHalt {
    fn from(malformed: Malformed) -> CsvHalt {
        CsvHalt::Malformed(malformed)
    }
}

impl From<CsvError> for CsvHalt {
    fn from(error: CsvError) -> CsvHalt {
        CsvHalt::Other(error.into())
    }
}

/// Pushes each record of an unpacked file, with its place. `path` names the file in errors.
pub(super) fn feed(
    path: &str,
    mut input: impl Read + Send + 'static,
    wanted: Option<&[String]>,
    missing_columns: bool,
    given: &Given,
    mut push: impl FnMut(u64, Result<Cell, String>) -> Result<(), Halt>,
) -> Result<(), CsvHalt> {
    let looked = Dialect::look_into(path, &mut input, given);
    let looked = looked.map_err(|source| Malformed { offset: 0, fault: RecordFault::Io(source) })?;
    let InspectedFile { first, dialect, beginning } = looked?;
    if dialect.encoding.is_western() && given.encoding.is_none() {
        tracing::warn!("{}", western_note(path));
    }
    let Beginning { mut names, unnamed, commas, .. } = beginning;
    if names.is_empty() {
        return Err(CsvError::Empty { path: path.to_owned() }.into());
    }
    names.resize(names.len() + unnamed as usize, String::new());
    let columns = if given.has_header { unique(names) } else { numbered(names.len()) };
    let is_missing = |name: &&String| find_column(&columns, name).is_none();
    if !missing_columns && let Some(column) = wanted.into_iter().flatten().find(is_missing) {
        let unknown = CsvError::UnknownColumn { path: path.to_owned(), column: column.clone(), known: columns };
        return Err(unknown.into());
    }
    let selected: Vec<(u32, &str)> = match wanted {
        None => (0..).zip(columns.iter().map(String::as_str)).collect(),
        Some(wanted) => find_columns(&columns, wanted.iter().map(String::as_str)),
    };
    let (numbers, header): (Vec<usize>, Vec<&str>) =
        selected.into_iter().map(|(number, name)| (number as usize, name)).unzip();
    let layout = CsvLayout { dialect, unnamed, commas, ..CsvLayout::plain(columns.len() as u32) };
    let input = Box::new(io::Cursor::new(first).chain(input));
    let mut rows = RowReader::new(input, &layout, given, 0, numbers.iter().copied());
    let nothing = ByteRecord::new();
    loop {
        match rows.advance() {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(malformed) if given.skips_bad_rows && malformed.is_misfit() => {
                let message = "it has the wrong number of fields".to_owned();
                push(malformed.offset, Err(message)).map_err(CsvHalt::Other)?;
                continue;
            }
            Err(malformed) => return Err(malformed.into()),
        }
        let offset = rows.record_offset();
        let record = if numbers.is_empty() { &nothing } else { rows.fields() };
        push(offset, cell(&header, record)).map_err(CsvHalt::Other)?;
    }
}

/// A record's fields with their names. The error names a field that is not UTF-8.
fn cell(header: &[&str], record: &ByteRecord) -> Result<Cell, String> {
    let field = |(name, field): (&&str, &[u8])| match std::str::from_utf8(field) {
        Ok(text) => Ok(((*name).to_owned(), Cell::Loose(text.to_owned()))),
        Err(_) => Err(format!("field {name}: {NOT_UTF8}")),
    };
    header.iter().zip(record).map(field).collect::<Result<_, _>>().map(Cell::Fields)
}
