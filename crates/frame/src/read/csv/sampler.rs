//! Reads the first records of a file, and perhaps later ones, to find its dialect and the types of its columns.

use std::io::{self, Read};

use csv::ByteRecord;
use starling_runtime::executor::stop_if_cancelled;

use super::CsvTableError;
use super::options::{Format, OnBadRow};
use super::stray_quotes::{QuoteChecker, QuotedNewlines};
use super::tasks::{Findings, Sample};
use super::type_inference::{ColumnContent, ColumnSample, DecimalSeparator, NumberFormat};
use super::value_types::InferredType;
use super::warnings;
use starling_bag::csv_files::{BlockScan, CsvError, FileStamp};
use starling_files::csv_parse::{Dialect, Encoding, SNIFF_BYTES, is_blank, numbered, trimmed, unique};

/// The number of evenly spaced probes in a large file, and the size of each.
const PROBES: u64 = 64;
const PROBE_BYTES: u64 = 64 << 10;

/// At least this many records are searched for quoted newlines, even if no types are inferred.
const NEWLINE_RECORDS_MIN: usize = 1000;

/// What has been seen of one file.
pub(super) struct Sampler<'a> {
    path: &'a str,
    format: &'a Format,
    /// The number of records from which types are inferred.
    records: usize,
    dialect: Dialect,
    data_start: u64,
    /// The fields of the header, as they are written. Empty if the file has no records.
    names: Vec<String>,
    /// The values of each column in the first records.
    first: Vec<ColumnSample>,
    /// The values of each column in later records.
    late: Vec<ColumnSample>,
    /// The indices of the columns in which the detection of the dialect found decimal commas.
    detected_commas: Vec<u32>,
    /// True if the file ends within the first records.
    is_whole: bool,
    /// True if the file ends within the first or the later records.
    is_complete: bool,
    /// The first line of the empty records at the end, if there are any.
    blank_rows_from: Option<u64>,
    stray_quote: Option<u64>,
    newlines: QuotedNewlines,
}

impl<'a> Sampler<'a> {
    /// Samples the first `records` records of a file, and up to `late_records` more.
    pub(super) fn read(
        mut input: Box<dyn Read + Send + '_>,
        path: &'a str,
        format: &'a Format,
        records: usize,
        late_records: usize,
    ) -> Result<Sampler<'a>, CsvTableError> {
        let to_error = |source| read_error(path, source);
        let mut prefix = Vec::new();
        input.by_ref().take(SNIFF_BYTES).read_to_end(&mut prefix).map_err(to_error)?;
        let is_entire_file = (prefix.len() as u64) < SNIFF_BYTES;
        let (dialect, sniffed) = Dialect::sniff(path, &prefix, is_entire_file, &format.dialect_options())?;
        let is_crlf = memchr::memmem::find(&prefix, b"\r\n").is_some();
        let mut text = dialect.encoding.text(Box::new(io::Cursor::new(prefix).chain(input)));
        let bom_bytes = if dialect.encoding == Encoding::Utf8 { dialect.mark } else { 0 };
        let mut head = Vec::new();
        text.by_ref().take(bom_bytes + dialect.head).read_to_end(&mut head).map_err(to_error)?;
        let lines_above = memchr::memchr_iter(b'\n', &head).count() as u64;

        let mut reader = dialect.records(QuoteChecker::new(text, &dialect, lines_above + 1));
        let mut record = ByteRecord::new();
        let mut has_record = reader.read_byte_record(&mut record).map_err(|error| record_error(path, error))?;
        let mut data_start = bom_bytes + dialect.head;
        let mut names = numbered(record.len());
        if format.has_header && has_record {
            let header: Result<Vec<String>, _> = record.iter().map(|name| String::from_utf8(name.to_vec())).collect();
            names = header.map_err(|_| CsvError::NotUtf8 { path: path.to_owned(), line: lines_above + 1 })?;
            data_start += reader.position().byte();
            has_record = next_record(&mut reader, &mut record, path, records > 0)?;
        }
        let mut sampler = Sampler {
            path,
            format,
            records,
            dialect,
            data_start,
            first: vec![ColumnSample::default(); names.len()],
            late: vec![ColumnSample::default(); names.len()],
            names,
            detected_commas: if records == 0 { sniffed.commas } else { Vec::new() },
            is_whole: false,
            is_complete: false,
            blank_rows_from: None,
            stray_quote: None,
            newlines: QuotedNewlines::Unseen,
        };
        if has_record {
            // With CRLF, the reader counts the line feed as part of the next line.
            sampler.read_records(&mut reader, record, lines_above + u64::from(is_crlf), late_records)?;
        } else {
            sampler.is_whole = records > 0;
            sampler.is_complete = records > 0;
        }
        sampler.stray_quote = reader.into_inner().find_stray();
        Ok(sampler)
    }

    /// Samples `record` and those after it. `lines_before` lines precede the text of `reader`.
    fn read_records(
        &mut self,
        reader: &mut csv::Reader<impl Read>,
        mut record: ByteRecord,
        lines_before: u64,
        late_records: usize,
    ) -> Result<(), CsvTableError> {
        let typed_records = self.records.saturating_add(late_records);
        let number_format = self.number_format();
        let mut blank_rows_from = None;
        let may_reject_merged_rows = !self.format.is_strict && !self.format.has_old_nodes;
        let records_min = if may_reject_merged_rows { NEWLINE_RECORDS_MIN } else { 0 };
        for count in 0..typed_records.max(records_min) {
            if count.is_multiple_of(1024) {
                stop_if_cancelled();
            }
            let line = record.position().map_or(0, csv::Position::line) + lines_before;
            let is_first = count < self.records;
            let is_typed = count < typed_records && !self.will_be_skipped(&record);
            let columns = if is_first { &mut self.first } else { &mut self.late };
            if is_typed && !observe_record(columns, &record, self.format, number_format, line) {
                if is_first {
                    return Err(CsvError::NotUtf8 { path: self.path.to_owned(), line }.into());
                }
                // A broken later record is an error when it is read.
                break;
            }
            self.newlines.observe(&record, self.dialect.marks.delimiter, self.names.len(), line);
            if !is_blank(record.as_slice()) {
                blank_rows_from = None;
            } else if record.len() > 1 {
                blank_rows_from = blank_rows_from.or(Some(line));
            }
            let is_next_first = count + 1 < self.records;
            if !next_record(reader, &mut record, self.path, is_next_first)? {
                self.is_whole = is_next_first;
                self.is_complete = count < typed_records;
                self.blank_rows_from = blank_rows_from.filter(|_| self.is_complete);
                break;
            }
        }
        Ok(())
    }

    /// True if the file is in UTF-8, and has more records than the first ones.
    pub(super) fn can_probe(&self) -> bool {
        self.records > 0 && !self.is_whole && self.dialect.encoding == Encoding::Utf8
    }

    /// Samples the records at evenly spaced offsets of a file that is not compressed.
    pub(super) fn probe(&mut self, file: &FileStamp) -> Result<(), CsvTableError> {
        let number_format = self.number_format();
        for probe in 1..=PROBES {
            let start = file.len / (PROBES + 1) * probe;
            let mut bytes = Vec::new();
            let read = file.open(start, (start + PROBE_BYTES).min(file.len))?.read_to_end(&mut bytes);
            read.map_err(|source| CsvError::Io { path: file.path.clone(), source })?;
            // The quotes show whether the probe starts within a quoted field.
            let mut scan = BlockScan::default();
            scan.update(self.dialect.marks, 0, &bytes);
            let first = scan.end(scan.stray_if_outside && !scan.stray_if_inside);
            let text = first.and_then(|first| bytes.get(first as usize..)).unwrap_or_default();

            let (mut valid_records, mut invalid_records) = (0, 0);
            for_each_whole_record(&self.dialect, text, |record| match record.len() == self.names.len() {
                true => valid_records += 1,
                false => invalid_records += 1,
            });
            if invalid_records * 10 > valid_records {
                continue;
            }
            for_each_whole_record(&self.dialect, text, |record| {
                if record.len() == self.names.len() {
                    observe_record(&mut self.late, record, self.format, number_format, warnings::UNKNOWN_LINE);
                }
            });
        }
        Ok(())
    }

    /// True if scans leave the record out for its number of fields, so that its values must not decide any type.
    fn will_be_skipped(&self, record: &ByteRecord) -> bool {
        if self.format.on_bad_row != OnBadRow::Skip || record.len() == self.names.len() {
            return false;
        }
        // Trailing delimiters, in the header or in the record, are no fields.
        let lacks_field = self.names.iter().skip(record.len()).any(|name| !name.trim().is_empty());
        let has_extra_field = record.iter().skip(self.names.len()).any(|field| !field.is_empty());
        has_extra_field || lacks_field && !self.format.truncated_rows
    }

    /// Decides the types of the columns.
    pub(super) fn finish(mut self) -> Sample {
        for (first, late) in self.first.iter_mut().zip(&mut self.late) {
            // In a column that begins without values, the later ones count as the first.
            if first.content() == ColumnContent::Missing && late.content() != ColumnContent::Missing {
                std::mem::swap(first, late);
            }
        }
        self.reject_ambiguous_points();
        let samples = self.first.iter().zip(&self.late);
        let kinds: Vec<InferredType> = samples.clone().map(|(first, late)| first.kind_with(late)).collect();
        let contents = samples.map(|(first, late)| first.content().max(late.content())).collect();

        // Trailing delimiters in the header do not create columns.
        let is_column = |(name, kind): (&String, &InferredType)| {
            !trimmed(name).is_empty() || *kind != InferredType::Null || self.records == 0
        };
        let last = self.names.iter().zip(&kinds).rposition(is_column);
        let names = unique(self.names.iter().map(|name| trimmed(name).to_owned()).collect());
        let file = warnings::SampledFile {
            path: self.path,
            names: &names,
            sampled: &self.first,
            has_explicit_delimiter: self.format.dialect_options().delimiter.is_some(),
            are_names_spaced: self.names.len() > 1 && self.names.iter().skip(1).all(|name| name.starts_with(' ')),
            blank_rows_from: self.blank_rows_from,
            stray_quote: self.stray_quote,
        };
        Sample {
            notes: file.notes(),
            commas: self.commas(),
            columns: names.into_iter().zip(kinds).take(last.map_or(1, |last| last + 1)).collect(),
            dialect: self.dialect,
            data_start: self.data_start,
            is_whole: self.is_whole,
            findings: Findings { contents, newlines: self.newlines, is_complete: self.is_complete },
        }
    }

    fn number_format(&self) -> NumberFormat {
        self.format.number_format(self.dialect.marks.delimiter)
    }

    /// Makes strings of the columns whose points may separate thousands, as in `48.200`.
    fn reject_ambiguous_points(&mut self) {
        let NumberFormat { decimals, thousands, .. } = self.number_format();
        let mut columns = self.first.iter().chain(&self.late);
        let has_commas = columns.clone().any(ColumnSample::proves_decimal_commas);
        let has_points = columns.any(ColumnSample::proves_decimal_points);
        let is_undecided = decimals == DecimalSeparator::Inferred && thousands.is_none() && !has_points;
        // Semicolons come from countries with decimal commas. Tabs and pipes come from everywhere.
        let has_semicolons = self.dialect.marks.delimiter == b';';
        for column in self.first.iter_mut().chain(&mut self.late) {
            if has_commas || is_undecided && (has_semicolons || column.suggests_thousands()) {
                column.reject_ambiguous_points();
            }
        }
    }

    /// The indices of the columns with decimal commas.
    fn commas(&self) -> Vec<usize> {
        let decimals = self.number_format().decimals;
        let has_commas = |number: &usize| match decimals {
            DecimalSeparator::Comma => true,
            DecimalSeparator::Point => false,
            DecimalSeparator::Inferred => {
                self.first[*number].has_decimal_commas()
                    || self.late[*number].has_decimal_commas()
                    || self.detected_commas.iter().any(|column| *column as usize == *number)
            }
        };
        (0..self.names.len()).filter(has_commas).collect()
    }
}

/// Reads a record; false if there is none. Unless the record `is_required`, an error is left for the scan to report.
fn next_record(
    reader: &mut csv::Reader<impl Read>,
    record: &mut ByteRecord,
    path: &str,
    is_required: bool,
) -> Result<bool, CsvTableError> {
    match reader.read_byte_record(record) {
        Ok(has_record) => Ok(has_record),
        Err(error) if is_required => Err(record_error(path, error)),
        Err(_) => Ok(false),
    }
}

/// Visits the records of a probe, except the last one, which may be cut off.
fn for_each_whole_record(dialect: &Dialect, text: &[u8], mut visit: impl FnMut(&ByteRecord)) {
    let (mut reader, mut record) = (dialect.records(text), ByteRecord::new());
    while reader.read_byte_record(&mut record).unwrap_or(false) && reader.position().byte() < text.len() as u64 {
        visit(&record);
    }
}

/// Adds the values of a record. Returns false at the first field that is not UTF-8.
fn observe_record(
    columns: &mut [ColumnSample],
    record: &ByteRecord,
    format: &Format,
    number_format: NumberFormat,
    line: u64,
) -> bool {
    if columns.len() > 1 && record.len() == 1 && record.iter().all(is_blank) {
        return true;
    }
    for (column, field) in columns.iter_mut().zip(record) {
        let Ok(text) = std::str::from_utf8(field) else { return false };
        if !text.is_empty() && !format.null_values.iter().any(|null| null == text || null == text.trim()) {
            column.observe(text, number_format, line);
        }
    }
    true
}

fn read_error(path: &str, source: io::Error) -> CsvTableError {
    CsvTableError::Arrow { path: path.to_owned(), line: 1, source: source.into() }
}

fn record_error(path: &str, error: csv::Error) -> CsvTableError {
    match error.into_kind() {
        csv::ErrorKind::Io(source) => read_error(path, source),
        other => read_error(path, io::Error::other(format!("{other:?}"))),
    }
}
