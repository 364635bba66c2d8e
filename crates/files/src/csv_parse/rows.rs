//! Reads the records of a file in any dialect, or of a range of it, in the columns of the whole table.

use std::io::{self, Read};

use csv::ByteRecord;
use serde::{Deserialize, Serialize};
use starling_runtime::executor::stop_if_cancelled;

use super::dialect::{Dialect, Given};
use super::error::{Malformed, RecordFault};
use super::fields::{FieldSpan, Form, FoundRecord, Splitter, fields_but_trailing, is_blank};
use super::marks::BYTE_ORDER_MARK;
use super::values::plain_number;

/// The number of bytes that are read at once.
const READ_BYTES: usize = 256 << 10;

/// The dialect of a file, and the relation of its columns to those of the whole table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CsvLayout {
    pub dialect: Dialect,
    /// The number of fields in a record.
    pub columns: u32,
    /// The number of fields at the end that a record may lack, since their columns have no names.
    pub unnamed: u32,
    /// For each column of the table, its number in the file; `None` if the file lacks it.
    pub places: Vec<Option<u32>>,
    /// The file's columns whose numbers have a comma before their decimals, or are written as the user's options say.
    /// The reader converts them to the usual notation.
    pub commas: Vec<u32>,
}

/// A wanted column of the table.
struct WantedField {
    /// The column's number in the file, and the place of its span; `None` if the file lacks it.
    found: Option<(usize, usize)>,
    has_commas: bool,
}

/// Reads the records of a file one by one.
pub struct RowReader {
    /// The text of the file, in UTF-8.
    input: Box<dyn Read + Send>,
    layout: CsvLayout,
    given: Given,
    splitter: Splitter,
    spans: Vec<FieldSpan>,
    wanted: Vec<WantedField>,
    buffer: Vec<u8>,
    /// `buffer[start..end]` holds the bytes that are read and not yet consumed.
    start: usize,
    end: usize,
    at_end: bool,
    /// The place of `buffer[start]` in the file.
    offset: u64,
    /// The place of the current record in the file, and in the buffer.
    record_offset: u64,
    record_start: usize,
    /// The number of fields in the current record.
    record_fields: usize,
    /// The next thing to skip before the first record.
    head: Preamble,
    fields: ByteRecord,
    scratch: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Preamble {
    Mark,
    /// This many bytes of a title.
    Title(usize),
    Header,
    Passed,
}

impl RowReader {
    /// Reads the records of `input`, which holds the file from byte `start` on. A record begins there, or the lines
    /// above the first one if `start` is 0. `given` holds the user's options. `numbers` are those of the wanted columns
    /// in the whole table.
    pub fn new(
        input: Box<dyn Read + Send>,
        layout: &CsvLayout,
        given: &Given,
        start: u64,
        numbers: impl Iterator<Item = usize>,
    ) -> RowReader {
        let mut columns = Vec::new();
        let mut wanted = Vec::new();
        for number in numbers {
            let column = layout.places.get(number).copied().flatten();
            let found = column.map(|column| (column as usize, columns.len()));
            columns.extend(found.map(|(column, _)| column));
            wanted
                .push(WantedField { found, has_commas: column.is_some_and(|column| layout.commas.contains(&column)) });
        }
        let dialect = &layout.dialect;
        RowReader {
            input: dialect.encoding.text(input),
            splitter: Splitter::new(dialect.marks, dialect.escape, dialect.comment, &columns),
            spans: vec![FieldSpan::default(); columns.len()],
            wanted,
            buffer: Vec::new(),
            start: 0,
            end: 0,
            at_end: false,
            offset: if start == 0 { dialect.mark } else { start },
            record_offset: 0,
            record_start: 0,
            record_fields: 0,
            head: if start == 0 { Preamble::Mark } else { Preamble::Passed },
            fields: ByteRecord::new(),
            scratch: Vec::new(),
            layout: layout.clone(),
            given: given.clone(),
        }
    }

    /// The place in the file where the current record starts.
    pub fn record_offset(&self) -> u64 {
        self.record_offset
    }

    /// Moves to the next record. Returns false at the end.
    pub fn advance(&mut self) -> Result<bool, Malformed> {
        loop {
            if !self.pass_head()? {
                self.fill()?;
                continue;
            }
            let bytes = &self.buffer[self.start..self.end];
            match self.splitter.record(bytes, self.at_end, &mut self.spans) {
                FoundRecord::Record { start, end, fields } => {
                    let expected = self.layout.columns as usize;
                    let least = if self.given.truncated_rows {
                        0
                    } else {
                        expected.saturating_sub(self.layout.unnamed as usize)
                    };
                    let record = &bytes[start..end];
                    let found = fields_but_trailing(record, fields, expected, self.layout.dialect.marks.delimiter);
                    let is_blank = found != expected && is_blank(record);
                    self.record_start = self.start;
                    self.record_fields = fields;
                    self.record_offset = self.offset + self.layout.dialect.encoding.len_of(&bytes[..start]);
                    self.consume(end);
                    if is_blank {
                        continue;
                    }
                    if !(least..=expected).contains(&found) {
                        return Err(self.fault(self.record_offset, RecordFault::FieldCount { expected, found }));
                    }
                    return Ok(true);
                }
                FoundRecord::Nothing(_) => return Ok(false),
                FoundRecord::More(nbytes) => {
                    self.consume(nbytes);
                    self.fill()?;
                }
                FoundRecord::Unclosed(at) => {
                    let offset = self.offset + self.layout.dialect.encoding.len_of(&bytes[..at]);
                    return Err(self.fault(offset, RecordFault::Unclosed));
                }
            }
        }
    }

    /// The wanted fields of the current record. Missing columns and strings that stand for no value are empty.
    pub fn fields(&mut self) -> &ByteRecord {
        self.fields.clear();
        let bytes = &self.buffer[self.record_start..];
        for wanted in &self.wanted {
            // A missing field would still have the span of an earlier record.
            let found = wanted.found.filter(|(column, _)| *column < self.record_fields);
            let Some(span) = found.and_then(|(_, place)| self.spans.get(place)) else {
                self.fields.push_field(b"");
                continue;
            };
            let mut field = &bytes[span.start..span.end];
            if span.form != Form::Plain {
                self.scratch.clear();
                self.splitter.unescape(field, span.form, &mut self.scratch);
                field = &self.scratch;
            }
            let mut number = Vec::new();
            if wanted.has_commas && plain_number(field, self.given.decimal, self.given.thousands, &mut number) {
                field = &number;
            }
            if self.given.null_values.iter().any(|null| null.as_bytes() == field) {
                field = b"";
            }
            self.fields.push_field(field);
        }
        &self.fields
    }

    fn fault(&self, offset: u64, fault: RecordFault) -> Malformed {
        Malformed { offset, fault }
    }

    fn consume(&mut self, nbytes: usize) {
        let end = self.start + nbytes;
        self.offset += self.layout.dialect.encoding.len_of(&self.buffer[self.start..end]);
        self.start = end;
    }

    /// Skips everything before the first record. Returns false if that needs more bytes.
    fn pass_head(&mut self) -> Result<bool, Malformed> {
        let bytes = &self.buffer[self.start..self.end];
        match self.head {
            Preamble::Passed => return Ok(true),
            Preamble::Mark => {
                if bytes.len() < BYTE_ORDER_MARK.len() && !self.at_end {
                    return Ok(false);
                }
                if bytes.starts_with(BYTE_ORDER_MARK) {
                    // The mark's length is part of `offset` already.
                    self.start += BYTE_ORDER_MARK.len();
                }
                self.head = Preamble::Title(usize::try_from(self.layout.dialect.head).unwrap_or(usize::MAX));
            }
            Preamble::Title(left) => {
                let nbytes = left.min(bytes.len());
                self.consume(nbytes);
                if nbytes < left && !self.at_end {
                    self.head = Preamble::Title(left - nbytes);
                    return Ok(false);
                }
                self.head = if self.given.has_header { Preamble::Header } else { Preamble::Passed };
            }
            Preamble::Header => match self.splitter.record(bytes, self.at_end, &mut self.spans) {
                FoundRecord::Record { end, .. } | FoundRecord::Nothing(end) => {
                    self.consume(end);
                    self.head = Preamble::Passed;
                }
                FoundRecord::More(nbytes) => {
                    self.consume(nbytes);
                    return Ok(false);
                }
                FoundRecord::Unclosed(at) => {
                    let offset = self.offset + self.layout.dialect.encoding.len_of(&bytes[..at]);
                    return Err(self.fault(offset, RecordFault::Unclosed));
                }
            },
        }
        self.pass_head()
    }

    /// Reads more into the buffer.
    fn fill(&mut self) -> Result<(), Malformed> {
        stop_if_cancelled();
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        if self.buffer.len() - self.end < READ_BYTES / 2 {
            // The buffer doubles for a long record, so that scanning the record again stays linear.
            self.buffer.resize((self.buffer.len() * 2).max(READ_BYTES), 0);
        }
        let nread = loop {
            match self.input.read(&mut self.buffer[self.end..]) {
                Ok(nread) => break nread,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.fault(self.offset, RecordFault::Io(error))),
            }
        };
        self.end += nread;
        self.at_end = nread == 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records of a file in the table's columns `places`, with their lines.
    fn read(bytes: &[u8], places: &[Option<u32>]) -> Result<Vec<(u64, Vec<String>)>, Malformed> {
        read_as(bytes, places, &Given::default())
    }

    fn read_as(bytes: &[u8], places: &[Option<u32>], given: &Given) -> Result<Vec<(u64, Vec<String>)>, Malformed> {
        let (dialect, beginning) = Dialect::look("a.csv", bytes, true, given).unwrap();
        let columns = beginning.names.len() as u32;
        let layout = CsvLayout { dialect, columns, unnamed: 0, places: places.to_vec(), commas: beginning.commas };
        let mut rows = RowReader::new(Box::new(io::Cursor::new(bytes.to_vec())), &layout, given, 0, 0..places.len());
        let mut read = Vec::new();
        while rows.advance()? {
            let offset = rows.record_offset() as usize;
            let line = 1 + bytes[..offset].iter().filter(|byte| **byte == b'\n').count() as u64;
            read.push((line, rows.fields().iter().map(|field| String::from_utf8_lossy(field).into_owned()).collect()));
        }
        Ok(read)
    }

    fn row(line: u64, fields: &[&str]) -> (u64, Vec<String>) {
        (line, fields.iter().map(|field| (*field).to_owned()).collect())
    }

    #[test]
    fn records_of_any_form_have_their_columns_and_lines() {
        let text = "sep=;\r\nid;name;sum\r\n1;\"Łó;\r\ndź\";3,5\r\n\r\n  \r\n2;ab;4;;\r\n";
        let places = [Some(2), None, Some(1)];
        let expected = [row(3, &["3.5", "", "Łó;\r\ndź"]), row(7, &["4", "", "ab"])];
        assert_eq!(read(text.as_bytes(), &places).unwrap(), expected);
        let utf_16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&utf_16, &places).unwrap(), expected);
    }

    #[test]
    fn records_are_taken_as_somebody_has_said() {
        let places = [Some(0), Some(1), Some(2)];
        let given = Given { has_header: false, null_values: vec!["N/A".into(), "-".into()], ..Given::default() };
        let read_rows = |text: &str, given: &Given| read_as(text.as_bytes(), &places, given);
        let expected = [row(1, &["1", "", "x"]), row(2, &["", "3.5", "\"N/A\""])];
        assert_eq!(read_rows("1;N/A;x\n-;3,5;\"\"\"N/A\"\"\"\n", &given).unwrap(), expected);

        let given = Given { truncated_rows: true, ..Given::default() };
        let expected = [row(2, &["1", "x", "y"]), row(3, &["2", "", ""]), row(4, &["3", "z", ""])];
        assert_eq!(read_rows("a,b,c\n1,x,y\n2\n3,z\n", &given).unwrap(), expected);
        let malformed = read_rows("a,b,c\n1,x,y\n2,x,y,z\n", &given).unwrap_err();
        assert!(matches!(malformed.fault, RecordFault::FieldCount { expected: 3, found: 4 }));

        let given = Given { thousands: Some(b','), ..Given::default() };
        let expected = [row(2, &["1200.5", "1,200 or so", "7"]), row(3, &["80", "1,300", "1000"])];
        let text = "a,b,c\n\"1,200.5\",\"1,200 or so\",7\n80,\"1,300\",\"1,000\"\n";
        assert_eq!(read_rows(text, &given).unwrap(), expected);
    }

    #[test]
    fn what_is_no_record_is_told_with_its_place() {
        let places = [Some(0), Some(1)];
        let text = |last: &str| format!("a;b\n{}{last}", "1;2\n".repeat(10)).into_bytes();
        let malformed = read(&text("1;2;3\n"), &places).unwrap_err();
        assert!(matches!(
            malformed,
            Malformed { offset: 44, fault: RecordFault::FieldCount { expected: 2, found: 3 } }
        ));
        let malformed = read(&text("1;\"2\n"), &places).unwrap_err();
        assert!(matches!(malformed, Malformed { offset: 46, fault: RecordFault::Unclosed }));
        // A quote within an unquoted field is text.
        assert_eq!(read(&text("1;a\"b\n"), &places).unwrap().last(), Some(&row(12, &["1", "a\"b"])));
    }
}
