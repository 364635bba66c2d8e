//! CSV sniffing: detects the dialect of a file from a sample of its first records.
//!
//! A delimiter is a candidate if it yields a header with several names and rows with the same field count. A comma wins
//! if it is a candidate, so other delimiters inside the values of a comma-separated file do not matter. Title lines
//! above the header are skipped if they have fewer fields and the header looks like one.

use std::borrow::Cow;
use std::io::{self, Read};

use csv::ByteRecord;
use memchr::memmem;
use serde::{Deserialize, Serialize};

use super::encoding::{ENCODING_NAMES, Encoding};
use super::error::CsvError;
use super::fields::{FieldSpan, Form, FoundRecord, Splitter};
use super::marks::{BYTE_ORDER_MARK, Punctuation};
use super::values::{CommaRole, commas, normalize_number};

/// The size of the sample in bytes.
pub const SNIFF_BYTES: u64 = 64 << 10;

/// The maximum sample size, which is used if the first record is very long.
const SAMPLE_BYTES_MAX: u64 = 16 << 20;

/// The maximum number of sampled records.
const SAMPLE_RECORDS_MAX: usize = 200;

/// The maximum number of title lines above the header.
const TITLE_LINES_MAX: usize = 10;

const SEPARATORS: [u8; 4] = *b",;\t|";

/// The dialect options that the user set. The delimiter, escape and decimal separator are detected if `None`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DialectOptions {
    pub encoding: Option<Encoding>,
    pub delimiter: Option<u8>,
    pub quote: u8,
    pub escape: Option<u8>,
    pub comment: Option<u8>,
    pub has_header: bool,
    /// The decimal and thousands separators.
    pub decimal: Option<u8>,
    pub thousands: Option<u8>,
    /// Strings that mean null, besides the empty string.
    pub null_values: Vec<String>,
    /// If set, a record may be too short, and its missing fields are empty.
    pub truncated_rows: bool,
    /// If set, malformed records are skipped.
    pub skips_bad_rows: bool,
}

impl Default for DialectOptions {
    fn default() -> DialectOptions {
        DialectOptions {
            encoding: None,
            delimiter: None,
            quote: b'"',
            escape: None,
            comment: None,
            has_header: true,
            decimal: None,
            thousands: None,
            null_values: Vec::new(),
            truncated_rows: false,
            skips_bad_rows: false,
        }
    }
}

impl DialectOptions {
    /// Returns true if all `values` are numbers in the user's non-default notation, or `None` if the user set no
    /// separators.
    fn are_numbers(&self, values: &[&[u8]]) -> Option<bool> {
        match (self.decimal, self.thousands) {
            (None, None) => None,
            (Some(b'.'), None) => Some(false),
            (decimal, thousands) => {
                let mut number = Vec::new();
                let is_number = |value: &&[u8]| {
                    let was_normalized = normalize_number(value, decimal, thousands, &mut number);
                    let normalized = if was_normalized { number.as_slice() } else { *value };
                    std::str::from_utf8(normalized).is_ok_and(|normalized| normalized.parse::<f64>().is_ok())
                };
                Some(values.iter().all(is_number))
            }
        }
    }
}

/// A file's encoding and special characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Dialect {
    pub encoding: Encoding,
    pub marks: Punctuation,
    /// The escape character within quoted fields.
    pub escape: Option<u8>,
    /// The comment character.
    pub comment: Option<u8>,
    /// The length of the byte-order mark in the file.
    pub mark: u64,
    /// The length in UTF-8 of the preamble between the byte-order mark and the header: a title, `sep=;`, or blank
    /// lines.
    pub head: u64,
}

/// The column information sniffed from a file's first records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SniffedColumns {
    /// The fields of the header, or of the first record if there is no header, without trailing empty names.
    pub names: Vec<String>,
    /// The number of trailing empty names.
    pub unnamed: u32,
    /// True if records have empty fields after the last column.
    pub(crate) has_trailing: bool,
    /// The indices of the numeric columns that use a decimal comma or the user's separators.
    pub commas: Vec<u32>,
}

impl SniffedColumns {
    /// Returns true if no record has extra fields, and numbers need no conversion.
    pub fn is_plain(&self) -> bool {
        !self.has_trailing && self.commas.is_empty()
    }
}

/// The result of inspecting a file.
pub struct InspectedFile {
    /// The sample: the start of the file, or all of it.
    pub first: Vec<u8>,
    pub dialect: Dialect,
    pub column_info: SniffedColumns,
}

impl Dialect {
    /// As [`sniff`](Dialect::sniff), but reads enough of `input` to include the first record.
    pub fn sniff_reader(
        path: &str,
        input: &mut impl Read,
        options: &DialectOptions,
    ) -> io::Result<Result<InspectedFile, CsvError>> {
        let mut first = Vec::new();
        let mut sample_bytes = SNIFF_BYTES;
        loop {
            input.by_ref().take(sample_bytes - first.len() as u64).read_to_end(&mut first)?;
            let is_entire_file = (first.len() as u64) < sample_bytes;
            let (dialect, column_info) = match Dialect::sniff(path, &first, is_entire_file, options) {
                Ok(sniffed) => sniffed,
                Err(error) => return Ok(Err(error)),
            };
            if is_entire_file || !column_info.names.is_empty() || sample_bytes >= SAMPLE_BYTES_MAX {
                return Ok(Ok(InspectedFile { first, dialect, column_info }));
            }
            sample_bytes *= 4;
        }
    }

    /// Sniffs the dialect and columns of the file at `path` from `prefix`, its first bytes. `is_entire_file` is set if
    /// they are the entire file. Options in `options` override detection. Invalid text after the header is not an
    /// error here, since the affected columns may not be projected.
    pub fn sniff(
        path: &str,
        prefix: &[u8],
        is_entire_file: bool,
        options: &DialectOptions,
    ) -> Result<(Dialect, SniffedColumns), CsvError> {
        if let Some(name) = options.encoding.as_ref().and_then(Encoding::unknown) {
            let message = format!("the option encoding is {name:?}; it may be {ENCODING_NAMES}");
            return Err(CsvError::Row { path: path.to_owned(), line: 1, message });
        }
        let (encoding, mark) = match Encoding::of_mark(prefix) {
            Some((encoding, mark)) => (encoding, mark as u64),
            None => (options.encoding.clone().unwrap_or_default(), 0),
        };
        if encoding == Encoding::Utf8 {
            reject_binary_formats(path, prefix)?;
        }
        let text = decode_sample(prefix, is_entire_file, &encoding);
        let marks = Punctuation { quote: options.quote, delimiter: options.delimiter.unwrap_or(b',') };
        let mut dialect = Dialect { encoding, marks, escape: options.escape, comment: options.comment, mark, head: 0 };
        let mut delimiter = options.delimiter;
        if let Some((declared, length)) = declared_delimiter(&text) {
            delimiter = delimiter.or(Some(declared));
            dialect.head = length as u64;
        }
        let whole_text: &[u8] = &text;
        let text = whole_text.get(dialect.head as usize..).unwrap_or_default();
        let separators = delimiter.map_or(SEPARATORS.to_vec(), |delimiter| vec![delimiter]);
        let mut best: Option<(RecordSample, TableCandidate)> = None;
        for separator in separators {
            dialect.marks.delimiter = separator;
            let sample = RecordSample::of(text, is_entire_file, &dialect);
            let Some(table) = sample.table(options.has_header) else { continue };
            if best.as_ref().is_none_or(|(other, best)| table.is_better(separator, best, other.separator)) {
                best = Some((sample, table));
            }
            if matches!(&best, Some((_, best)) if best.header == 0 && best.mismatches == 0) {
                // A perfect match. The comma is tried first, so it wins ties.
                break;
            }
        }
        let (sample, table) = best.unwrap_or_else(|| {
            dialect.marks.delimiter = delimiter.unwrap_or(b',');
            (RecordSample::of(text, is_entire_file, &dialect), TableCandidate { header: 0, width: 1, mismatches: 0 })
        });
        dialect.marks.delimiter = sample.separator;
        let sniffed_columns = sample.column_info(&table, options);
        if let Some(header) = sample.lines.get(table.header) {
            if options.has_header {
                dialect.head += header.start;
            }
            if is_other_encoding(&header.fields, options.has_header) {
                let (above, rest) = whole_text.split_at_checked(dialect.head as usize).unwrap_or((whole_text, &[]));
                let line_ends = rest.iter().take_while(|byte| matches!(byte, b'\n' | b'\r'));
                let lines_above = above.iter().chain(line_ends).filter(|byte| **byte == b'\n').count();
                return Err(CsvError::NotUtf8 { path: path.to_owned(), line: lines_above as u64 + 1 });
            }
        }
        if options.escape.is_none()
            && memmem::find(text, b"\\\"").is_some()
            && dialect.count_stray_quotes(text, is_entire_file, None) > 0
        {
            let escape = Some(b'\\');
            dialect.escape = escape.filter(|_| dialect.count_stray_quotes(text, is_entire_file, escape) == 0);
        }
        Ok((dialect, sniffed_columns))
    }

    /// Returns true if quote parity determines record boundaries, so that an uncompressed file can be split.
    pub fn is_cuttable(&self) -> bool {
        self.encoding == Encoding::Utf8 && self.escape.is_none() && self.comment.is_none()
    }

    /// Returns true if the file is in UTF-8 with commas, and begins with its header.
    pub fn is_plain(&self) -> bool {
        Dialect { mark: 0, ..self.clone() } == Dialect::default()
    }

    /// Creates a CSV reader for this dialect. `text` must start at a record boundary.
    pub fn records<R: Read>(&self, text: R) -> csv::Reader<R> {
        csv::ReaderBuilder::new()
            .has_headers(false)
            // The row reader validates field counts itself.
            .flexible(true)
            .delimiter(self.marks.delimiter)
            .quote(self.marks.quote)
            .escape(self.escape)
            .comment(self.comment)
            .from_reader(text)
    }

    /// Counts the fields with misplaced quotes.
    fn count_stray_quotes(&self, text: &[u8], is_entire_file: bool, escape: Option<u8>) -> usize {
        const COLUMNS_MAX: usize = 1000;
        let columns: Vec<usize> = (0..COLUMNS_MAX).collect();
        let splitter = Splitter::new(self.marks, escape, self.comment, &columns);
        let mut spans = vec![FieldSpan::default(); COLUMNS_MAX];
        let (mut offset, mut stray_quotes) = (0, 0);
        loop {
            match splitter.record(text.get(offset..).unwrap_or_default(), is_entire_file, &mut spans) {
                FoundRecord::Record { end, fields, .. } => {
                    stray_quotes += spans.iter().take(fields).filter(|span| span.form == Form::Tailed).count();
                    offset += end;
                }
                FoundRecord::Unclosed(_) => return stray_quotes + 1,
                FoundRecord::Nothing(_) | FoundRecord::More(_) => return stray_quotes,
            }
        }
    }
}

/// The magic bytes of binary formats, each with its error message.
const BINARY_FORMATS: [(&[u8], &str); 6] = [
    (
        b"\x1f\x8b",
        "the file is compressed; give it the extension .gz, or name the codec (option compression=gzip of tables)",
    ),
    (
        b"\x28\xb5\x2f\xfd",
        "the file is compressed; give it the extension .zst, or name the codec (option compression=zstd of tables)",
    ),
    (
        b"BZh",
        "the file is compressed; give it the extension .bz2, or name the codec (option compression=bzip2 of tables)",
    ),
    (
        b"\xfd7zXZ\0",
        "the file is compressed; give it the extension .xz, or name the codec (option compression=xz of tables)",
    ),
    (b"PK\x03\x04", "the file is a workbook or an archive; save its table as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "the file is a workbook; save its table as CSV"),
];

/// Fails if a file begins with the magic bytes of a binary format, and is no text.
fn reject_binary_formats(path: &str, prefix: &[u8]) -> Result<(), CsvError> {
    match BINARY_FORMATS.iter().find(|(magic, _)| prefix.starts_with(magic)) {
        Some((_, message)) if std::str::from_utf8(prefix).is_err() => {
            Err(CsvError::Row { path: path.to_owned(), line: 1, message: (*message).to_owned() })
        }
        _ => Ok(()),
    }
}

/// True if the first record of a file shows that the file is not in the encoding in which it was read.
fn is_other_encoding(record: &ByteRecord, is_header: bool) -> bool {
    // UTF-16 without a mark may be valid UTF-8, but one of its first two bytes is zero.
    let has_zero = record.as_slice().iter().take(2).any(|byte| *byte == 0);
    has_zero || is_header && record.iter().any(|name| std::str::from_utf8(name).is_err())
}

/// Decodes the sample to UTF-8, without the byte-order mark.
fn decode_sample<'a>(prefix: &'a [u8], is_entire_file: bool, encoding: &Encoding) -> Cow<'a, [u8]> {
    match encoding.transcoder() {
        None => Cow::Borrowed(prefix.strip_prefix(BYTE_ORDER_MARK).unwrap_or(prefix)),
        Some(mut transcoder) => {
            let mut text = Vec::new();
            transcoder.push(prefix, is_entire_file, &mut text);
            Cow::Owned(text)
        }
    }
}

/// The separator that a first line such as `sep=;` names, and the length of that line.
fn declared_delimiter(text: &[u8]) -> Option<(u8, usize)> {
    let end = memchr::memchr(b'\n', text)?;
    let line = text[..end].strip_suffix(b"\r").unwrap_or(&text[..end]);
    let line = line.strip_prefix(b"\"").and_then(|line| line.strip_suffix(b"\"")).unwrap_or(line);
    match line {
        [name @ .., b'=', separator] if name.eq_ignore_ascii_case(b"sep") && separator.is_ascii() => {
            Some((*separator, end + 1))
        }
        _ => None,
    }
}

/// The sampled records, split by one candidate delimiter. Blank lines are omitted.
struct RecordSample {
    separator: u8,
    lines: Vec<SampleLine>,
}

struct SampleLine {
    /// The offset of the line, or of an empty line before it.
    start: u64,
    fields: ByteRecord,
    /// The number of fields up to the last non-blank one.
    used_fields: usize,
    /// True if an empty line precedes this one.
    follows_blank_line: bool,
}

impl SampleLine {
    /// Returns true if this could be a record under `header`.
    fn fits(&self, header: &SampleLine) -> bool {
        let (columns, fields) = (header.fields.len(), self.fields.len());
        fields == columns
            || (fields > columns || header.used_fields < columns) && self.used_fields <= header.used_fields
    }

    /// Returns true if an empty field lies between two non-blank ones.
    fn has_gap(&self) -> bool {
        let mut fields = self.fields.iter().take(self.used_fields).skip_while(|field| field.trim_ascii().is_empty());
        fields.any(|field| field.trim_ascii().is_empty())
    }
}

/// A candidate table within the sample.
struct TableCandidate {
    /// The line index of the header.
    header: usize,
    width: usize,
    /// The number of records whose field count differs from the header's.
    mismatches: usize,
}

impl TableCandidate {
    fn is_better(&self, separator: u8, other: &TableCandidate, other_separator: u8) -> bool {
        let is_wider = self.width > other.width && other_separator != b',' && separator != b',';
        self.header < other.header || self.header == other.header && is_wider
    }
}

impl RecordSample {
    fn of(text: &[u8], is_entire_file: bool, dialect: &Dialect) -> RecordSample {
        let mut reader = dialect.records(text);
        let mut lines: Vec<SampleLine> = Vec::new();
        let mut fields = ByteRecord::new();
        let mut follows_blank_line = false;
        while lines.len() < SAMPLE_RECORDS_MAX {
            let start = reader.position().byte();
            if !reader.read_byte_record(&mut fields).unwrap_or(false) {
                break;
            }
            if !is_entire_file && reader.position().byte() >= text.len() as u64 {
                // The record may continue after the inspected bytes.
                break;
            }
            follows_blank_line |= has_gap(text, start as usize);
            let used_fields =
                fields.iter().rposition(|field| !field.trim_ascii().is_empty()).map_or(0, |last| last + 1);
            if used_fields == 0 {
                follows_blank_line = true;
                continue;
            }
            lines.push(SampleLine { start, fields: fields.clone(), used_fields, follows_blank_line });
            follows_blank_line = false;
        }
        RecordSample { separator: dialect.marks.delimiter, lines }
    }

    /// The first table with several columns, if most of its records have as many fields as its header.
    fn table(&self, has_header: bool) -> Option<TableCandidate> {
        let titles_max = if has_header { TITLE_LINES_MAX } else { 0 };
        for (line_index, header) in self.lines.iter().enumerate().take(titles_max + 1) {
            let rest = &self.lines[line_index + 1..];
            let mismatches = rest.iter().filter(|line| !line.fits(header)).count();
            if header.used_fields < 2 || mismatches * 4 > rest.len() {
                continue;
            }
            let is_header = match line_index {
                // A line of column group names may precede the header.
                0 => !has_header || !header.has_gap() || !self.is_below_titles(1),
                _ => self.is_below_titles(line_index),
            };
            if is_header {
                return Some(TableCandidate { header: line_index, width: header.used_fields, mismatches });
            }
        }
        None
    }

    /// Returns true if the line at `line_index` is a header that is preceded only by title lines.
    fn is_below_titles(&self, line_index: usize) -> bool {
        let (titles, table) = self.lines.split_at(line_index.min(self.lines.len()));
        table.split_first().is_some_and(|(header, rest)| is_below_title(titles, header, rest))
    }

    fn column_info(&self, table: &TableCandidate, options: &DialectOptions) -> SniffedColumns {
        let Some(header) = self.lines.get(table.header) else { return SniffedColumns::default() };
        let rest = &self.lines[table.header + usize::from(options.has_header)..];
        // Column names may be missing at the end, but only if no record has a value there.
        let used_fields = rest.iter().map(|line| line.used_fields).max().unwrap_or(0);
        let columns = match options.has_header {
            true => header.used_fields.max(used_fields.min(header.fields.len())),
            false => header.fields.len(),
        };
        let names = header.fields.iter().take(columns).map(|name| String::from_utf8_lossy(name).into_owned());
        let needs_normalizing = |column: &u32| {
            let values = rest.iter().filter_map(|line| line.fields.get(*column as usize));
            let is_null =
                |value: &&[u8]| value.is_empty() || options.null_values.iter().any(|null| null.as_bytes() == *value);
            let values: Vec<&[u8]> = values.filter(|value| !is_null(value)).collect();
            if let Some(are_numbers) = options.are_numbers(&values) {
                return are_numbers;
            }
            let is_number = |text: &[u8]| {
                commas(text).is_some() || text.strip_prefix(b"-").unwrap_or(text).iter().all(u8::is_ascii_digit)
            };
            values.iter().any(|text| commas(text) == Some(CommaRole::Decimals))
                && values.iter().all(|text| is_number(text))
        };
        let has_separators = options.decimal.is_some() || options.thousands.is_some();
        let numbers = if self.separator == b',' && !has_separators { 0..0 } else { 0..columns as u32 };
        SniffedColumns {
            names: names.collect(),
            unnamed: (header.fields.len() - columns) as u32,
            has_trailing: header.fields.len() > columns || rest.iter().any(|line| line.fields.len() > columns),
            commas: numbers.filter(needs_normalizing).collect(),
        }
    }
}

/// Returns true if an empty line follows `offset`, which may be within the previous line's terminator.
fn has_gap(text: &[u8], offset: usize) -> bool {
    let ends = text.get(offset..).unwrap_or_default().iter().take_while(|byte| matches!(byte, b'\n' | b'\r'));
    let is_within_crlf = offset > 0 && text.get(offset - 1) == Some(&b'\r');
    ends.filter(|byte| **byte == b'\n').count() > usize::from(is_within_crlf)
}

/// Returns true if `titles` are title lines above the table that starts with `header`. They must have fewer fields.
/// The header must hold names, and either follow an empty line or head a numeric column.
fn is_below_title(titles: &[SampleLine], header: &SampleLine, rest: &[SampleLine]) -> bool {
    let is_narrower = |title: &SampleLine| {
        title.used_fields < header.used_fields && (title.fields.len() < header.fields.len() || header.fields.len() > 2)
    };
    let mut names = header.fields.iter().take(header.used_fields);
    let has_names = names.all(|name| !name.trim_ascii().is_empty() && !is_number(name));
    let is_numeric_column = |column: usize| {
        let values = rest.iter().filter_map(|line| line.fields.get(column));
        let values: Vec<&[u8]> = values.filter(|value| !value.is_empty()).collect();
        !values.is_empty() && values.iter().all(|value| is_number(value))
    };
    let differs_from_rows = header.follows_blank_line || (0..header.used_fields).any(is_numeric_column);
    !rest.is_empty() && titles.iter().all(is_narrower) && has_names && differs_from_rows
}

/// Returns true if a string looks like a number, a date or a time, in any notation.
fn is_number(text: &[u8]) -> bool {
    let is_numeric_byte = |byte: &u8| byte.is_ascii_digit() || b"+-.,:/% ".contains(byte);
    text.iter().any(u8::is_ascii_digit) && text.iter().all(is_numeric_byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sniff(text: &str) -> (Dialect, SniffedColumns) {
        Dialect::sniff("a.csv", text.as_bytes(), true, &DialectOptions::default()).unwrap()
    }

    fn delimiter(text: &str) -> char {
        sniff(text).0.marks.delimiter.into()
    }

    #[test]
    fn delimiter_with_consistent_field_counts_wins() {
        assert_eq!(delimiter("a;b;c\n1;2,5;x\n2;3,5;y\n"), ';');
        assert_eq!(delimiter("a\tb\n1,2\tx\n"), '\t');
        assert_eq!(delimiter("a|b\n1|\"x|\ny\"\n2|z\n"), '|');
        assert_eq!(delimiter("a;b\n"), ';');
        // Strings with other separators do not change a table with commas, or one of a single column.
        assert_eq!(delimiter("a,b\n1;2,x|y\n3;4,z|\n"), ',');
        assert_eq!(delimiter("a,b\n\"1;2;3\",x\n\"1;2;3\",x\n"), ',');
        assert_eq!(delimiter("text\nfirst; second\nthird\n"), ',');
        assert_eq!(delimiter("a,b\n1\n2,x\n"), ',');
        assert_eq!(delimiter("data;1USD;1EUR\n1;3,9432;4,3434\n2;3,9909;4,3646\n"), ';');
        let options = DialectOptions { delimiter: Some(b','), ..DialectOptions::default() };
        assert_eq!(Dialect::sniff("a", b"a;b\n1;2\n", true, &options).unwrap().0.marks.delimiter, b',');
    }

    #[test]
    fn default_dialect_is_recognized() {
        for text in
            ["a,b\n1,x\n", "\u{feff}a,b\n1,x\n", "a\n1\n\n2\n", "", "\n\na,b\n1,2\n", "a,b\n", "a,b\r\n1,\"x\r\n\"\r\n"]
        {
            let (dialect, sniffed_columns) = sniff(text);
            assert!(dialect.is_plain(), "{text:?}: {dialect:?}");
            assert!(
                !sniffed_columns.has_trailing && sniffed_columns.commas.is_empty(),
                "{text:?}: {sniffed_columns:?}"
            );
        }
    }

    #[test]
    fn title_lines_are_skipped() {
        let tables = [
            ("sep=;\r\n", "id;name\r\n1;x\r\n"),
            ("Report of 2024\n", "id,name,sum\n1,x,2\n2,y,3\n"),
            ("Report of 2024,,\n,,\n", "id,name,sum\n1,x,2\n2,y,3\n"),
            ("Report\r\n\r\n", "name,town\r\nx,y\r\nz,\r\n"),
            ("   \n \n", "id,name\n1,x\n"),
            ("  \n", "id\n1\n2\n"),
            ("Kurse\n", "data;usd\n1;3,94\n2;4,01\n"),
            ("Person,,Sums,\n", "id,name,first,second\n1,x,2,3\n2,y,3,4\n"),
        ];
        for (head, table) in tables {
            let (dialect, _) = sniff(&format!("{head}{table}"));
            let rest = &format!("{head}{table}")[dialect.head as usize..];
            assert_eq!(rest.trim_start(), table, "{dialect:?}");
        }
        // A short header is an error in the file, not a title.
        assert_eq!(sniff("text\nhello, world\nof, texts\n").0.head, 0);
        assert_eq!(sniff("a,b,c\n1,2\n3,4\n").0.head, 0);
        // A column without a name still counts.
        assert_eq!(sniff("a,,c,\n1,x,2,y\n3,y,4,z\n").0.head, 0);
        assert_eq!(sniff(",town,name\nx,Delft,Ann\ny,Gouda,Bo\n").0.head, 0);
    }

    #[test]
    fn binary_formats_are_named_in_the_error() {
        let error =
            |prefix: &[u8]| Dialect::sniff("a.csv", prefix, true, &DialectOptions::default()).unwrap_err().to_string();
        assert!(error(b"\x1f\x8b\x08\0\0\0\0\0\0\xff\x4b\x04").contains("option compression=gzip"));
        assert!(error(b"PK\x03\x04\x14\0\x06\0\x08\0\0\0!\0\xff").contains("the file is a workbook or an archive"));
    }

    #[test]
    fn a_header_in_another_encoding_is_an_error_with_its_line() {
        let sniff = |prefix: &[u8], encoding: Option<&str>| {
            let options = DialectOptions { encoding: encoding.and_then(Encoding::of_name), ..Default::default() };
            Dialect::sniff("a.csv", prefix, true, &options).map(|(_, columns)| columns.names)
        };
        let czech = b"Report\n\nm\xecsto,n\nx,1\n";
        assert!(matches!(sniff(czech, None), Err(CsvError::NotUtf8 { line: 3, .. })));
        assert_eq!(sniff(czech, Some("windows-1250")).unwrap(), ["město", "n"]);
        let unmarked = b"a\0,\0b\0\n\0";
        assert!(matches!(sniff(unmarked, None), Err(CsvError::NotUtf8 { line: 1, .. })));
        assert_eq!(sniff(unmarked, Some("utf-16le")).unwrap(), ["a", "b"]);
        assert_eq!(sniff("\u{feff}město,n\n".as_bytes(), Some("windows-1250")).unwrap(), ["město", "n"]);
    }

    #[test]
    fn backslashes_before_quotes_are_found() {
        assert_eq!(sniff("a,b\nx,\"say \\\"hi\\\", you\"\ny,\"z\"\n").0.escape, Some(b'\\'));
        assert_eq!(sniff("a,b\n\"C:\\\",1\n\"D:\\\",2\n").0.escape, None);
        assert_eq!(sniff("a,b\n5\" pipe,1\n").0.escape, None);
    }

    #[test]
    fn decimal_commas_are_detected_per_column() {
        let (_, sniffed_columns) = sniff("a;b;c;d\n1,5;1,200;x;1,5\n2;2,300;y;none\n");
        assert_eq!(sniffed_columns.commas, [0]);
        assert_eq!(sniff("a;b\n1,200;1\n0,5;2\n").1.commas, [0]);
    }

    #[test]
    fn trailing_empty_columns_are_dropped() {
        let (_, sniffed_columns) = sniff("a,b,\n1,2,\n");
        assert_eq!(
            (sniffed_columns.names.as_slice(), sniffed_columns.has_trailing),
            (["a", "b"].map(String::from).as_slice(), true)
        );
        assert_eq!(sniffed_columns.unnamed, 1);
        assert!(sniff("a,b\n1,2,\n3,4,\n").1.has_trailing);
        let (_, sniffed_columns) = sniff("a,b,\n1,2,3\n");
        assert_eq!(
            (sniffed_columns.names.as_slice(), sniffed_columns.unnamed),
            (["a", "b", ""].map(String::from).as_slice(), 0)
        );
    }

    #[test]
    fn invalid_utf8_after_the_header_is_left_to_the_reader() {
        let sniff =
            |mut prefix: &[u8]| Dialect::sniff_reader("a.csv", &mut prefix, &DialectOptions::default()).unwrap();
        let sniffed = sniff("name;n\nZoë;1\n".as_bytes()).map(|sniffed| sniffed.dialect).unwrap();
        assert_eq!(sniff(b"name;n\nZo\xc3\xab;1\nZo\xeb;2\n").map(|sniffed| sniffed.dialect).unwrap(), sniffed);
        assert!(matches!(sniff(b"Zo\xc3\xab;Zo\xeb\n1;2\n"), Err(CsvError::NotUtf8 { line: 1, .. })));
    }
}
