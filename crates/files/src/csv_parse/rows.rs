//! A blocking CSV row reader, which maps the columns of a file or range to those of its table.

use std::io::{self, Read};

use csv::ByteRecord;
use serde::{Deserialize, Serialize};
use starling_runtime::executor::stop_if_cancelled;

use super::dialect::{Dialect, DialectOptions};
use super::encoding::Encoding;
use super::error::{Malformed, RecordFault};
use super::fields::{Form, count_fields_trimmed, is_blank};
use super::records::{NextRecord, RecordBuffer};
use super::values::normalize_number;
use crate::scratch;

/// The dialect of a file, and the mapping of the table's columns to the file's.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CsvLayout {
    pub dialect: Dialect,
    /// The number of fields in a record.
    pub columns: u32,
    /// The number of fields at the end that a record may lack, since their columns have no names.
    pub unnamed: u32,
    /// For each column of the table, its index in the file; `None` if the file lacks it.
    pub places: Vec<Option<u32>>,
    /// The file's numeric columns that use a decimal comma or the user's separators. The reader normalizes them.
    pub commas: Vec<u32>,
}

impl CsvLayout {
    /// The layout of a file in UTF-8 with commas that has all `columns` columns of the table, in their order.
    pub fn plain(columns: u32) -> CsvLayout {
        let places = (0..columns).map(Some).collect();
        CsvLayout { dialect: Dialect::default(), columns, unnamed: 0, places, commas: Vec::new() }
    }
}

/// A projected column of the table.
struct ProjectedField {
    /// The column's index in the file and its span index; `None` if the file lacks it.
    found: Option<(usize, usize)>,
    needs_normalizing: bool,
}

/// Reads the records of a file one by one.
pub struct RowReader {
    /// The text of the file, in UTF-8.
    input: Box<dyn Read + Send>,
    layout: CsvLayout,
    options: DialectOptions,
    records: RecordBuffer,
    projected: Vec<ProjectedField>,
    /// The file offset that corresponds to `offset_index` in the buffer of `records`.
    offset: u64,
    offset_index: usize,
    /// The number of fields in the current record.
    record_fields: usize,
    fields: ByteRecord,
    unescaped: Vec<u8>,
}

impl RowReader {
    /// Reads `input`, which holds the file from byte `start`, a record boundary or 0. `options` are the user's.
    /// `projection` are the table indices of the projected columns.
    pub fn new(
        input: Box<dyn Read + Send>,
        layout: &CsvLayout,
        options: &DialectOptions,
        start: u64,
        projection: impl Iterator<Item = usize>,
    ) -> RowReader {
        let mut columns = Vec::new();
        let mut projected = Vec::new();
        for table_index in projection {
            let column = layout.places.get(table_index).copied().flatten();
            let found = column.map(|column| (column as usize, columns.len()));
            columns.extend(found.map(|(column, _)| column));
            projected.push(ProjectedField {
                found,
                needs_normalizing: column.is_some_and(|column| layout.commas.contains(&column)),
            });
        }
        let dialect = &layout.dialect;
        RowReader {
            input: dialect.encoding.text(input),
            records: RecordBuffer::new(dialect, options.has_header, &columns, start, scratch::take()),
            projected,
            // A transcoder removes the byte-order mark.
            offset: if start == 0 && dialect.encoding != Encoding::Utf8 { dialect.mark } else { start },
            offset_index: 0,
            record_fields: 0,
            fields: ByteRecord::new(),
            unescaped: Vec::new(),
            layout: layout.clone(),
            options: options.clone(),
        }
    }

    /// The offset in the file at which the current record starts.
    pub fn record_offset(&self) -> u64 {
        self.offset
    }

    /// Moves to the next record. Returns false at the end.
    pub fn advance(&mut self) -> Result<bool, Malformed> {
        loop {
            match self.records.advance::<false>() {
                NextRecord::Record { bytes, fields } => {
                    self.advance_offset_to(bytes.start);
                    self.record_fields = fields;
                    let expected = self.layout.columns as usize;
                    if fields == expected {
                        return Ok(true);
                    }
                    let record = &self.records.text()[bytes];
                    let found = count_fields_trimmed(record, fields, expected, self.layout.dialect.marks.delimiter);
                    if found != expected && is_blank(record) {
                        continue;
                    }
                    let optional_fields =
                        if self.options.truncated_rows { expected } else { self.layout.unnamed as usize };
                    if !(expected.saturating_sub(optional_fields)..=expected).contains(&found) {
                        return Err(self.fault(RecordFault::FieldCount { expected, found }));
                    }
                    return Ok(true);
                }
                NextRecord::More => self.fill()?,
                NextRecord::Done => return Ok(false),
                NextRecord::Unclosed(at) => {
                    self.advance_offset_to(at);
                    return Err(self.fault(RecordFault::Unclosed));
                }
            }
        }
    }

    /// The projected fields of the current record. Missing columns and null values are empty.
    pub fn fields(&mut self) -> &ByteRecord {
        self.fields.clear();
        let (spans, bytes) = self.records.fields();
        for projected in &self.projected {
            // A missing field would still have the span of an earlier record.
            let found = projected.found.filter(|(column, _)| *column < self.record_fields);
            let Some(span) = found.and_then(|(_, index)| spans.get(index)) else {
                self.fields.push_field(b"");
                continue;
            };
            let mut field = &bytes[span.start..span.end];
            if span.form != Form::Plain {
                self.unescaped.clear();
                self.records.splitter().unescape(field, span.form, &mut self.unescaped);
                field = &self.unescaped;
            }
            let mut number = Vec::new();
            if projected.needs_normalizing
                && normalize_number(field, self.options.decimal, self.options.thousands, &mut number)
            {
                field = &number;
            }
            if self.options.null_values.iter().any(|null| null.as_bytes() == field) {
                field = b"";
            }
            self.fields.push_field(field);
        }
        &self.fields
    }

    fn fault(&self, fault: RecordFault) -> Malformed {
        Malformed { offset: self.offset, fault }
    }

    /// Moves `offset` to the byte with this index in the text of `records`.
    fn advance_offset_to(&mut self, index: usize) {
        self.offset += self.layout.dialect.encoding.len_of(&self.records.text()[self.offset_index..index]);
        self.offset_index = index;
    }

    /// Reads more into the buffer.
    fn fill(&mut self) -> Result<(), Malformed> {
        stop_if_cancelled();
        self.advance_offset_to(self.records.consumed().len());
        self.offset_index = 0;
        loop {
            match self.input.read(self.records.room()) {
                Ok(nbytes) => {
                    self.records.filled(nbytes);
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.fault(RecordFault::Io(error))),
            }
        }
    }
}

impl Drop for RowReader {
    fn drop(&mut self) {
        scratch::give(self.records.take_buffer());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records of a file in the table's columns `column_indices`, with their lines.
    fn read(bytes: &[u8], column_indices: &[Option<u32>]) -> Result<Vec<(u64, Vec<String>)>, Malformed> {
        read_as(bytes, column_indices, &DialectOptions::default())
    }

    fn read_as(
        bytes: &[u8],
        column_indices: &[Option<u32>],
        options: &DialectOptions,
    ) -> Result<Vec<(u64, Vec<String>)>, Malformed> {
        let (dialect, column_info) = Dialect::sniff("a.csv", bytes, true, options).unwrap();
        let columns = column_info.names.len() as u32;
        let layout =
            CsvLayout { dialect, columns, unnamed: 0, places: column_indices.to_vec(), commas: column_info.commas };
        let mut rows =
            RowReader::new(Box::new(io::Cursor::new(bytes.to_vec())), &layout, options, 0, 0..column_indices.len());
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
    fn records_of_any_dialect_have_columns_and_lines() {
        let text = "sep=;\r\nid;name;sum\r\n1;\"Łó;\r\ndź\";3,5\r\n\r\n  \r\n2;ab;4;;\r\n";
        let places = [Some(2), None, Some(1)];
        let expected = [row(3, &["3.5", "", "Łó;\r\ndź"]), row(7, &["4", "", "ab"])];
        assert_eq!(read(text.as_bytes(), &places).unwrap(), expected);
        let utf_16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&utf_16, &places).unwrap(), expected);
    }

    #[test]
    fn offsets_count_the_bytes_of_the_file_across_refills() {
        let text = format!("\u{feff}a,b\r\n{}3\r\n", "ż,\"x\r\ny\"\r\n".repeat(50_000));
        let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, last_record) in [(text.as_bytes(), 3), (utf_16.as_slice(), 6)] {
            let (dialect, _) = Dialect::sniff("a.csv", bytes, true, &DialectOptions::default()).unwrap();
            let layout = CsvLayout { dialect, ..CsvLayout::plain(2) };
            let mut rows =
                RowReader::new(Box::new(io::Cursor::new(bytes.to_vec())), &layout, &DialectOptions::default(), 0, 0..2);
            for _ in 0..50_000 {
                assert!(rows.advance().unwrap());
            }
            assert_eq!(rows.advance().unwrap_err().offset, (bytes.len() - last_record) as u64);
        }
    }

    #[test]
    fn user_options_are_applied() {
        let places = [Some(0), Some(1), Some(2)];
        let options = DialectOptions {
            has_header: false,
            null_values: vec!["N/A".into(), "-".into()],
            ..DialectOptions::default()
        };
        let read_rows = |text: &str, options: &DialectOptions| read_as(text.as_bytes(), &places, options);
        let expected = [row(1, &["1", "", "x"]), row(2, &["", "3.5", "\"N/A\""])];
        assert_eq!(read_rows("1;N/A;x\n-;3,5;\"\"\"N/A\"\"\"\n", &options).unwrap(), expected);

        let options = DialectOptions { truncated_rows: true, ..DialectOptions::default() };
        let expected = [row(2, &["1", "x", "y"]), row(3, &["2", "", ""]), row(4, &["3", "z", ""])];
        assert_eq!(read_rows("a,b,c\n1,x,y\n2\n3,z\n", &options).unwrap(), expected);
        let malformed = read_rows("a,b,c\n1,x,y\n2,x,y,z\n", &options).unwrap_err();
        assert!(matches!(malformed.fault, RecordFault::FieldCount { expected: 3, found: 4 }));

        let options = DialectOptions { thousands: Some(b','), ..DialectOptions::default() };
        let expected = [row(2, &["1200.5", "1,200 or so", "7"]), row(3, &["80", "1,300", "1000"])];
        let text = "a,b,c\n\"1,200.5\",\"1,200 or so\",7\n80,\"1,300\",\"1,000\"\n";
        assert_eq!(read_rows(text, &options).unwrap(), expected);
    }

    #[test]
    fn malformed_record_error_has_offset() {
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
