//! Pass two: reads the records of an exact range, strictly by RFC 4180.
//!
//! This finds the ends of fields and records, and copies only the wanted columns. `csv-core` then parses those. Only
//! files without stray quotes are cut in ranges. A stray quote in a range is therefore an error.

use std::io::{self, Read};

use csv::ByteRecord;
use csv_core::ReadRecordResult;
use memchr::memchr;
use starling_runtime::executor::stop_if_cancelled;

use starling_files::csv_parse::{Malformed, RecordFault, RowReader};
use starling_files::scratch::{self, READ_BYTES};

/// Marks the wanted columns of a file.
#[derive(Clone, Debug)]
pub(crate) struct ColumnMask {
    wanted: Vec<bool>,
    count: usize,
}

impl ColumnMask {
    /// Marks the columns with these numbers, of `total` columns. Larger numbers are ignored.
    pub(crate) fn some(total: usize, numbers: &[u32]) -> ColumnMask {
        let mut wanted = vec![false; total];
        for &number in numbers {
            if let Some(wanted) = wanted.get_mut(number as usize) {
                *wanted = true;
            }
        }
        let count = wanted.iter().filter(|wanted| **wanted).count();
        ColumnMask { wanted, count }
    }

    /// The numbers of the wanted columns.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = usize> + '_ {
        self.wanted.iter().enumerate().filter(|(_, wanted)| **wanted).map(|(number, _)| number)
    }

    /// Marks all of `total` columns.
    #[cfg(test)]
    pub(crate) fn all(total: usize) -> ColumnMask {
        ColumnMask { wanted: vec![true; total], count: total }
    }
}

/// Reads the records of a range one by one, in files in UTF-8 with commas.
pub(crate) struct PlainRecords<R> {
    input: R,
    /// `None` for a header, whose number of columns is not known yet.
    columns: Option<ColumnMask>,
    buffer: Vec<u8>,
    /// `buffer[start..end]` holds the bytes that are read and not yet consumed.
    start: usize,
    end: usize,
    /// The place of `buffer[0]` in the file.
    offset: u64,
    /// The place of the current record in the file.
    record_offset: u64,
    at_end: bool,
    fields: Fields,
}

/// Reads the records of an exact range, in any dialect.
pub(crate) enum AnyRecords<R> {
    /// For a file in UTF-8 with commas.
    Plain(Box<PlainRecords<R>>),
    /// For a file in any other dialect.
    Other(Box<RowReader>),
}

impl<R: Read> AnyRecords<R> {
    /// The place in the file where the current record starts.
    pub(crate) fn record_offset(&self) -> u64 {
        match self {
            AnyRecords::Plain(records) => records.record_offset(),
            AnyRecords::Other(rows) => rows.record_offset(),
        }
    }

    /// Moves to the next record. Returns false at the end.
    pub(crate) fn advance(&mut self) -> Result<bool, Malformed> {
        match self {
            AnyRecords::Plain(records) => records.advance(),
            AnyRecords::Other(rows) => rows.advance(),
        }
    }

    /// The wanted fields of the current record.
    pub(crate) fn fields(&mut self) -> &ByteRecord {
        match self {
            AnyRecords::Plain(records) => records.fields(),
            AnyRecords::Other(rows) => rows.fields(),
        }
    }
}

/// The next thing in the buffer.
enum ScanStep {
    /// A record of this many bytes.
    Record(usize),
    /// An empty line of this many bytes, which is not a record.
    Blank(usize),
    /// The beginning of a record that does not end in the buffer.
    More,
}

impl<R: Read> PlainRecords<R> {
    /// Reads the records of a whole range. The first byte of `input` is at `offset` in the file.
    pub(crate) fn new(input: R, offset: u64, columns: Option<ColumnMask>) -> PlainRecords<R> {
        PlainRecords {
            input,
            columns,
            buffer: scratch::take(),
            start: 0,
            end: 0,
            offset,
            record_offset: offset,
            at_end: false,
            fields: Fields::new(),
        }
    }

    /// The place in the file where the current record starts.
    pub(crate) fn record_offset(&self) -> u64 {
        self.record_offset
    }

    /// The wanted fields of the current record.
    pub(crate) fn fields(&mut self) -> &ByteRecord {
        self.fields.parse()
    }

    /// Moves to the next record without parsing its fields. Returns false at the end. Skips empty lines, as the csv
    /// crate does.
    pub(crate) fn advance(&mut self) -> Result<bool, Malformed> {
        loop {
            if self.start == self.end && !self.fill()? {
                return Ok(false);
            }
            let rest = &self.buffer[self.start..self.end];
            self.record_offset = self.offset + self.start as u64;
            self.fields.raw.clear();
            let step = scan_record(rest, self.at_end, self.columns.as_ref(), &mut self.fields.raw)
                .map_err(|(at, fault)| Malformed { offset: self.record_offset + at as u64, fault })?;
            match step {
                ScanStep::Record(nbytes) => {
                    self.start += nbytes;
                    return Ok(true);
                }
                ScanStep::Blank(nbytes) => self.start += nbytes,
                ScanStep::More => {
                    self.fill()?;
                }
            }
        }
    }

    /// Reads more into the buffer. Returns false at the end of the input.
    fn fill(&mut self) -> Result<bool, Malformed> {
        if self.at_end {
            return Ok(false);
        }
        stop_if_cancelled();
        self.buffer.copy_within(self.start..self.end, 0);
        self.offset += self.start as u64;
        self.end -= self.start;
        self.start = 0;
        if self.buffer.len() - self.end < READ_BYTES / 2 {
            // The buffer doubles for a long record, so that scanning the record again stays linear.
            self.buffer.resize((self.buffer.len() * 2).max(READ_BYTES), 0);
        }
        let room = &mut self.buffer[self.end..];
        let nread = loop {
            match self.input.read(room) {
                Ok(nread) => break nread,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    return Err(Malformed { offset: self.offset + self.end as u64, fault: RecordFault::Io(error) });
                }
            }
        };
        self.end += nread;
        self.at_end = nread == 0;
        Ok(nread > 0)
    }
}

impl<R> Drop for PlainRecords<R> {
    fn drop(&mut self) {
        scratch::give(std::mem::take(&mut self.buffer));
    }
}

/// Finds the end of the record at the start of `bytes` and checks the record. Appends its wanted fields to `raw`,
/// quoted as they are, with commas between them and a newline at the end. `at_end` is set if the range ends with
/// `bytes`.
fn scan_record(
    bytes: &[u8],
    at_end: bool,
    columns: Option<&ColumnMask>,
    raw: &mut Vec<u8>,
) -> Result<ScanStep, (usize, RecordFault)> {
    let mut at = 0;
    let mut column = 0;
    loop {
        let field_start = at;
        if bytes.get(at) == Some(&b'"') {
            at = match closing_quote(bytes, at + 1) {
                // A quote at the buffer's end may be the first half of a doubled one.
                Some(quote) if quote + 1 < bytes.len() || at_end => quote + 1,
                Some(_) => return Ok(ScanStep::More),
                None if at_end => return Err((field_start, RecordFault::Unclosed)),
                None => return Ok(ScanStep::More),
            };
        } else {
            at += plain_len(&bytes[at..]);
        }
        let field_end = at;
        let (next, record_ends) = match bytes.get(at) {
            Some(b',') => (at + 1, false),
            Some(b'\n') => (at + 1, true),
            Some(b'\r') => match bytes.get(at + 1) {
                Some(b'\n') => (at + 2, true),
                None if !at_end => return Ok(ScanStep::More),
                _ => return Err((at, RecordFault::BareReturn)),
            },
            None if at_end => (at, true),
            None => return Ok(ScanStep::More),
            Some(_) => return Err((at, RecordFault::StrayQuote)),
        };
        if record_ends && column == 0 && field_end == 0 {
            return Ok(ScanStep::Blank(next));
        }
        let wanted = columns.is_none_or(|columns| columns.wanted.get(column).is_some_and(|wanted| *wanted));
        if wanted {
            append(raw, &bytes[field_start..field_end]);
        }
        column += 1;
        at = next;
        if record_ends {
            break;
        }
    }
    if let Some(columns) = columns
        && columns.wanted.len() != column
    {
        return Err((0, RecordFault::FieldCount { expected: columns.wanted.len(), found: column }));
    }
    if columns.is_none_or(|columns| columns.count > 0)
        && let Some(last) = raw.last_mut()
    {
        *last = b'\n';
    }
    Ok(ScanStep::Record(at))
}

fn append(raw: &mut Vec<u8>, field: &[u8]) {
    // `csv-core` would skip an empty line.
    raw.extend_from_slice(if field.is_empty() { b"\"\"" } else { field });
    raw.push(b',');
}

/// The place of the quote that closes a field. Its content starts at `at`.
fn closing_quote(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        let quote = at + memchr(b'"', &bytes[at..])?;
        if bytes.get(quote + 1) != Some(&b'"') {
            return Some(quote);
        }
        at = quote + 2;
    }
}

/// The number of bytes before the next comma, quote, newline or carriage return. Unquoted fields are short, so a table
/// is faster than a call of memchr for each.
fn plain_len(bytes: &[u8]) -> usize {
    static SPECIAL: [bool; 256] = {
        let mut table = [false; 256];
        table[b',' as usize] = true;
        table[b'"' as usize] = true;
        table[b'\n' as usize] = true;
        table[b'\r' as usize] = true;
        table
    };
    bytes.iter().position(|&byte| SPECIAL[byte as usize]).unwrap_or(bytes.len())
}

/// Parses the raw fields of one record.
struct Fields {
    raw: Vec<u8>,
    core: csv_core::Reader,
    output: Vec<u8>,
    ends: Vec<usize>,
    record: ByteRecord,
}

impl Fields {
    fn new() -> Fields {
        let mut core = csv_core::Reader::new();
        // The reader drops a byte-order mark at the start of its input. Here such bytes would be data.
        core.read_record(b"x\n", &mut [0; 4], &mut [0; 4]);
        Fields { raw: Vec::new(), core, output: vec![0; 256], ends: vec![0; 16], record: ByteRecord::new() }
    }

    fn parse(&mut self) -> &ByteRecord {
        // Unescaping never makes a field longer, and there are no more fields than bytes.
        if self.output.len() < self.raw.len() {
            self.output.resize(self.raw.len() * 2, 0);
        }
        self.record.clear();
        let (mut nread, mut nwritten, mut nends) = (0, 0, 0);
        while nread < self.raw.len() {
            let (result, read, written, ended) =
                self.core.read_record(&self.raw[nread..], &mut self.output[nwritten..], &mut self.ends[nends..]);
            nread += read;
            nwritten += written;
            nends += ended;
            match result {
                ReadRecordResult::OutputEndsFull => self.ends.resize(self.ends.len() * 2, 0),
                ReadRecordResult::OutputFull => self.output.resize(self.output.len() * 2, 0),
                ReadRecordResult::Record | ReadRecordResult::End => break,
                ReadRecordResult::InputEmpty => {}
            }
        }
        let mut start = 0;
        for &end in &self.ends[..nends] {
            self.record.push_field(&self.output[start..end]);
            start = end;
        }
        &self.record
    }
}
