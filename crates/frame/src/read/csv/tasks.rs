//! Samples CSV files to detect their dialect and infer their schema. Local files are sampled by tasks on the workers.

use std::io::{self, Read};

use csv::ByteRecord;
use serde::{Deserialize, Serialize};
use starling_macros::task;
use starling_runtime::executor::stop_if_cancelled;

use super::CsvTableError;

use super::options::{Compression, Format};
use super::stray_quotes::{QuoteChecker, QuotedNewlines};
use super::type_inference::{ColumnSample, DecimalSeparator, NumberFormat};
use super::value_types::InferredType;
use super::warnings;
use crate::read::decompress;
use starling_bag::csv_files::{BlockScan, CsvError, FileStamp};
use starling_files::csv_parse::{
    Dialect, DialectOptions, Encoding, SNIFF_BYTES, could_be_windows_1252, is_blank, numbered, trimmed, unique,
};

/// True if a file's name has this extension, in any case, perhaps followed by that of a compression.
pub(super) fn has_extension(name: &str, extension: &str) -> bool {
    let name = match Compression::of_name(name) {
        Compression::None => name,
        _ => name.rsplit_once('.').map_or(name, |(name, _)| name),
    };
    let end = name.len().checked_sub(extension.len()).and_then(|start| name.get(start..));
    end.is_some_and(|end| end.eq_ignore_ascii_case(extension))
}

/// The result of sampling a file. The type's name is part of the id of [`fn@sample_file`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sample {
    /// The syntax of the file.
    pub(super) dialect: Dialect,
    /// The offset of the first record after the header, or of the preceding line end, if the file is in UTF-8.
    pub(super) data_start: u64,
    /// The names and types of the columns. If there is no header, the names are numbered.
    pub(super) columns: Vec<(String, InferredType)>,
    /// The indices of the columns with decimal commas.
    pub(super) commas: Vec<usize>,
    /// True if all records were sampled.
    pub(super) is_whole: bool,
    /// Warnings, each with the name of its column, or an empty name if it concerns the whole file.
    pub(super) notes: Vec<(String, String)>,
}

/// Files of up to this size are read whole.
const WHOLE_BYTES_MAX: u64 = 16 << 20;

/// The number of evenly spaced probes in a larger file, and the size of each.
const PROBES: u64 = 64;
const PROBE_BYTES: u64 = 64 << 10;

/// Samples the first `records` records of a file, then the rest of a small file, or probes throughout a large one. Late
/// values can widen a numeric or time column, but never make it a string column, since one bad value would do that.
#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::csv::tasks")]
pub(super) fn sample_file(
    file: &FileStamp,
    format: &Format,
    compression: Compression,
    records: usize,
) -> Result<Sample, CsvTableError> {
    let open = || -> Result<Box<dyn Read + Send>, CsvTableError> {
        let input = file.open(0, file.len)?;
        let input = decompress::decompress_reader(compression.file_type(), &file.path, input);
        input.map_err(|source| CsvTableError::Store { url: file.path.clone(), source })
    };
    let late = if records > 0 && file.len <= WHOLE_BYTES_MAX { usize::MAX } else { 0 };
    let mut sample = sample_stream(open, &file.path, format, records, late)?;
    let is_text = compression.is_none() && sample.dialect.encoding == Encoding::Utf8;
    if is_text && records > 0 && file.len > WHOLE_BYTES_MAX && !sample.is_whole {
        probe_file(file, format, &mut sample)?;
    }
    Ok(sample)
}

/// Samples the first `records` records of the stream that `open` returns, and up to `extra_records` more. It may call
/// `open` twice.
pub(super) fn sample_stream<'a>(
    open: impl Fn() -> Result<Box<dyn Read + Send + 'a>, CsvTableError>,
    path: &str,
    format: &Format,
    records: usize,
    extra_records: usize,
) -> Result<Sample, CsvTableError> {
    let mut explicit = format.dialect_options();
    loop {
        match sample_records(open()?, path, format, &explicit, records, extra_records)? {
            SampleOutcome::Sample(sample) => return Ok(sample),
            SampleOutcome::NotUtf8 { is_windows_1252: true, .. } if explicit.encoding.is_none() => {
                explicit.encoding = Some(Encoding::western());
            }
            SampleOutcome::NotUtf8 { line, .. } => return Err(CsvError::NotUtf8 { path: path.to_owned(), line }.into()),
        }
    }
}

enum SampleOutcome {
    Sample(Sample),
    /// A record is not UTF-8, although the file began as UTF-8. `is_windows_1252` means that it could be Windows-1252.
    NotUtf8 {
        line: u64,
        is_windows_1252: bool,
    },
}

fn sample_records(
    mut input: Box<dyn Read + Send + '_>,
    path: &str,
    format: &Format,
    explicit: &DialectOptions,
    records: usize,
    late: usize,
) -> Result<SampleOutcome, CsvTableError> {
    let to_error = |source: io::Error| CsvTableError::Arrow { path: path.to_owned(), line: 1, source: source.into() };
    let mut first = Vec::new();
    input.by_ref().take(SNIFF_BYTES).read_to_end(&mut first).map_err(to_error)?;
    let (dialect, findings) = Dialect::sniff(path, &first, (first.len() as u64) < SNIFF_BYTES, explicit)?;
    let is_crlf = memchr::memmem::find(&first, b"\r\n").is_some();
    let mut text = dialect.encoding.text(Box::new(io::Cursor::new(first).chain(input)));
    let bom_bytes = if dialect.encoding == Encoding::Utf8 { dialect.mark } else { 0 };
    let mut head = Vec::new();
    text.by_ref().take(bom_bytes + dialect.head).read_to_end(&mut head).map_err(to_error)?;
    let lines_above = memchr::memchr_iter(b'\n', &head).count() as u64;
    // With CRLF, the reader counts the line feed as part of the next line.
    let lines_before = lines_above + u64::from(is_crlf);

    let mut reader = dialect.records(QuoteChecker::new(text, &dialect, lines_above + 1));
    let malformed = |error: csv::Error| match error.into_kind() {
        csv::ErrorKind::Io(source) => to_error(source),
        other => to_error(io::Error::other(format!("{other:?}"))),
    };
    let mut record = ByteRecord::new();
    let mut has_record = reader.read_byte_record(&mut record).map_err(malformed)?;
    if !has_record {
        return Ok(SampleOutcome::Sample(Sample { dialect, ..Sample::default() }));
    }
    let mut data_start = 0;
    let names: Vec<String> = if format.has_header {
        let names: Result<Vec<String>, _> = record.iter().map(|name| String::from_utf8(name.to_vec())).collect();
        let Ok(names) = names else {
            return Ok(SampleOutcome::NotUtf8 {
                line: lines_above + 1,
                is_windows_1252: record.iter().all(could_be_windows_1252),
            });
        };
        data_start = reader.position().byte();
        has_record = records > 0 && reader.read_byte_record(&mut record).map_err(malformed)?;
        names
    } else {
        numbered(record.len())
    };

    let number_format = format.number_format(dialect.marks.delimiter);
    let (mut first_samples, mut sampled) = (Vec::new(), vec![ColumnSample::default(); names.len()]);
    let mut count = 0;
    let mut has_valid_non_ascii = names.iter().any(|name| !name.is_ascii());
    // The first line of the empty records at the end, if there are any.
    let mut blank_rows_from = None;
    let mut newlines = QuotedNewlines::Unseen;
    while has_record && count < records.saturating_add(late) {
        if count.is_multiple_of(1024) {
            stop_if_cancelled();
        }
        if count == records {
            first_samples = std::mem::replace(&mut sampled, vec![ColumnSample::default(); names.len()]);
        }
        let line = record.position().map_or(0, csv::Position::line) + lines_before;
        if let Err(field) = observe_record(&mut sampled, &record, format, number_format, line) {
            // If other non-ASCII characters are valid UTF-8, the file is UTF-8 and this character is corrupt.
            let is_windows_1252 =
                dialect.encoding == Encoding::Utf8 && !has_valid_non_ascii && could_be_windows_1252(field);
            if count < records || is_windows_1252 && explicit.encoding.is_none() {
                return Ok(SampleOutcome::NotUtf8 { line, is_windows_1252 });
            }
            // A broken later record is an error when it is read.
            break;
        }
        newlines.observe(&record, dialect.marks.delimiter, line);
        has_valid_non_ascii |= !record.as_slice().is_ascii();
        if !is_blank(record.as_slice()) {
            blank_rows_from = None;
        } else if record.len() > 1 {
            blank_rows_from = blank_rows_from.or(Some(line));
        }
        count += 1;
        has_record = match reader.read_byte_record(&mut record) {
            Ok(has_record) => has_record,
            Err(error) if count < records => return Err(malformed(error)),
            Err(_) => false,
        };
    }
    let is_whole = count < records;
    let late = if first_samples.is_empty() { Vec::new() } else { std::mem::replace(&mut sampled, first_samples) };
    let mut values = SampledColumns { first: sampled, late };
    values.reject_ambiguous_points();
    let kinds = values.kinds();
    let detected_commas = if records == 0 { findings.commas } else { Vec::new() };
    let commas = values.commas(number_format.decimals, &detected_commas);

    // Trailing delimiters in the header do not create columns.
    let is_column = |(name, kind): (&String, &InferredType)| {
        !trimmed(name).is_empty() || *kind != InferredType::Null || records == 0
    };
    let last = names.iter().zip(&kinds).rposition(is_column);
    let are_names_spaced = names.len() > 1 && names.iter().skip(1).all(|name| name.starts_with(' '));
    let names = unique(names.iter().map(|name| trimmed(name).to_owned()).collect());
    let findings = warnings::SampledFile {
        path,
        names: &names,
        sampled: &values.first,
        is_windows_1252: dialect.encoding.is_windows_1252() && format.encoding.is_none(),
        has_explicit_delimiter: explicit.delimiter.is_some(),
        are_names_spaced,
        blank_rows_from: blank_rows_from.filter(|_| !has_record),
        stray_quote: reader.into_inner().find_stray(),
        newlines,
    };
    let notes = findings.notes();
    let columns: Vec<(String, InferredType)> =
        names.into_iter().zip(kinds).take(last.map_or(1, |last| last + 1)).collect();
    let data_start = bom_bytes + dialect.head + data_start;
    Ok(SampleOutcome::Sample(Sample { dialect, data_start, columns, commas, is_whole, notes }))
}

/// The sampled values of all columns.
struct SampledColumns {
    /// The values in the first records.
    first: Vec<ColumnSample>,
    /// The values in later records; empty if none were sampled.
    late: Vec<ColumnSample>,
}

impl SampledColumns {
    /// If some columns have decimal commas, points in other columns may be thousands separators.
    fn reject_ambiguous_points(&mut self) {
        if self.first.iter().chain(&self.late).any(ColumnSample::proves_decimal_commas) {
            self.first.iter_mut().chain(&mut self.late).for_each(ColumnSample::reject_ambiguous_points);
        }
    }

    fn kinds(&self) -> Vec<InferredType> {
        let kind = |(number, sampled): (usize, &ColumnSample)| {
            let kind = sampled.kind();
            self.late.get(number).map_or(kind, |late| kind.widen(late.kind()))
        };
        self.first.iter().enumerate().map(kind).collect()
    }

    /// The indices of the columns with decimal commas. `detected` are those that dialect detection found.
    fn commas(&self, decimals: DecimalSeparator, detected: &[u32]) -> Vec<usize> {
        let has_commas = |number: &usize| match decimals {
            DecimalSeparator::Comma => true,
            DecimalSeparator::Point => false,
            DecimalSeparator::Inferred => {
                let is_seen =
                    |sampled: &Vec<ColumnSample>| sampled.get(*number).is_some_and(ColumnSample::has_decimal_commas);
                is_seen(&self.first) || is_seen(&self.late) || detected.iter().any(|column| *column as usize == *number)
            }
        };
        (0..self.first.len()).filter(has_commas).collect()
    }
}

/// Adds the values of a record. Fails with the first field that is not UTF-8.
fn observe_record<'a>(
    sampled: &mut [ColumnSample],
    record: &'a ByteRecord,
    format: &Format,
    number_format: NumberFormat,
    line: u64,
) -> Result<(), &'a [u8]> {
    if sampled.len() > 1 && record.len() == 1 && record.iter().all(is_blank) {
        return Ok(());
    }
    for (sampled, field) in sampled.iter_mut().zip(record) {
        let text = std::str::from_utf8(field).map_err(|_| field)?;
        if !text.is_empty() && !format.null_values.iter().any(|null| null == text || null == text.trim()) {
            sampled.observe(text, number_format, line);
        }
    }
    Ok(())
}

/// Probes a large file at evenly spaced offsets, for numbers and times that widen its columns.
fn probe_file(file: &FileStamp, format: &Format, sample: &mut Sample) -> Result<(), CsvTableError> {
    let number_format = format.number_format(sample.dialect.marks.delimiter);
    let mut record = ByteRecord::new();
    for probe in 1..=PROBES {
        let start = file.len / (PROBES + 1) * probe;
        let mut bytes = Vec::new();
        let read = file.open(start, (start + PROBE_BYTES).min(file.len))?.read_to_end(&mut bytes);
        read.map_err(|source| CsvError::Io { path: file.path.clone(), source })?;
        // The quotes show whether the probe starts within a quoted field.
        let mut scan = BlockScan::default();
        scan.update(sample.dialect.marks, 0, &bytes);
        let first = scan.end(scan.stray_if_outside && !scan.stray_if_inside);
        let text = first.and_then(|first| bytes.get(first as usize..)).unwrap_or_default();
        let mut reader = sample.dialect.records(text);
        let mut sampled = vec![ColumnSample::default(); sample.columns.len()];
        let (mut valid_records, mut invalid_records) = (0, 0);
        while reader.read_byte_record(&mut record).unwrap_or(false) && reader.position().byte() < text.len() as u64 {
            if record.len() == sampled.len() && observe_record(&mut sampled, &record, format, number_format, 0).is_ok()
            {
                valid_records += 1;
            } else {
                invalid_records += 1;
            }
        }
        if invalid_records * 10 > valid_records {
            continue;
        }
        if !sample.commas.is_empty() || sampled.iter().any(ColumnSample::proves_decimal_commas) {
            sampled.iter_mut().for_each(ColumnSample::reject_ambiguous_points);
        }
        for (number, sampled) in sampled.iter().enumerate() {
            let Some((_, kind)) = sample.columns.get_mut(number).filter(|(_, kind)| *kind != InferredType::Null) else {
                continue;
            };
            *kind = kind.widen(sampled.kind());
            if sampled.has_decimal_commas() && !sample.commas.contains(&number) {
                sample.commas.push(number);
            }
        }
    }
    Ok(())
}
