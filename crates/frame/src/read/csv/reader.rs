//! Parses the bytes of a range into Arrow batches.
//!
//! The caller fills [`BatchReader::buffer_space`] and polls for the next batch. Only projected fields are copied from
//! that buffer into columns. This module does no I/O.

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_null_array};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::error::ArrowError;
use datafusion::common::ScalarValue;
use memchr::{memchr, memchr_iter, memmem};

use super::columns::{TextColumn, TextColumnError, new_inferred_column, new_text_column, with_local_numbers};
use super::null_markers::is_null_marker;
use super::options::{Format, OnBadRow};
use super::row_error::{CsvRowError, CsvRowErrorKind};
use super::stray_quotes::looks_like_rows;
use super::strict::{StrictFields, is_blank_line};
use crate::read::skipped_rows::PartSkips;
use starling_files::csv_parse::{
    Dialect, Form, NextRecord, Punctuation, RecordBuffer, count_fields_trimmed, is_blank, normalize_spelling,
};

/// A batch ends when the strings of a column have this many bytes. The offsets of a column allow far more.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// An error shows this many bytes of a value.
const ERROR_VALUE_BYTES_MAX: usize = 200;

/// The source of an output column.
#[derive(Clone, Debug)]
pub(super) enum ColumnOrigin {
    /// The column of the file with this index.
    File(usize),
    /// A value that all rows of the file share.
    Constant(ScalarValue),
}

/// The result of polling for a batch.
pub(super) enum BatchProgress {
    Batch(RecordBatch),
    /// The buffer needs more bytes, or `filled(0)` to signal the end of input.
    More,
    Done,
}

/// True if a string means NULL, perhaps with spaces around it.
fn is_null_value(null_values: &[Vec<u8>], text: &[u8]) -> bool {
    null_values.iter().any(|null| null == text || null == text.trim_ascii())
}

/// Retries a value that failed to parse, after normalizing its format. Returns false if it still fails.
fn push_normalized(column: &mut dyn TextColumn, text: &str, null_values: &[Vec<u8>]) -> bool {
    let normalized = normalize_spelling(text);
    if normalized.is_empty() || is_null_marker(&normalized) || is_null_value(null_values, normalized.as_bytes()) {
        column.push_null();
        return true;
    }
    normalized != text && column.push(normalized.as_bytes()).is_ok()
}

/// The search of a range for rows that stray quotes have merged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MergeCheck {
    /// The text has had no quote so far, so no record needs a check.
    BeforeQuotes,
    EachRecord,
    /// Merged rows are allowed, or the file's sample has newlines in its values.
    Off,
}

/// Reads the rows of one range.
pub(super) struct BatchReader {
    records: RecordBuffer,
    null_values: Vec<Vec<u8>>,
    /// `None` in lenient mode, which repairs irregular records and values where possible.
    strict: Option<Box<StrictFields>>,
    skip_bad_rows: bool,
    truncated_rows: bool,
    merge_check: MergeCheck,
    /// The number of columns in the file.
    expected: usize,
    marks: Punctuation,
    schema: SchemaRef,
    origins: Vec<ColumnOrigin>,
    /// The columns that come from the file, in the order of `origins` and of the spans of `records`.
    columns: Vec<Box<dyn TextColumn>>,
    /// For each of `columns` the index of its output column.
    outputs: Vec<usize>,
    /// The offset in the file of each row in the current batch.
    row_offsets: Vec<u64>,
    batch_size: usize,
    /// The number of rows left until the limit.
    limit: usize,
    scratch: Vec<u8>,
    /// The offset in the file of the text in `records`.
    offset: u64,
    /// The number of newlines before that text, if they are counted.
    lines: Option<u64>,
    skipped: PartSkips,
}

/// The range to read, and the options for it.
pub(super) struct BatchReaderConfig<'a> {
    pub(super) format: &'a Format,
    pub(super) dialect: &'a Dialect,
    /// The number of columns in the file.
    pub(super) columns: usize,
    /// The schema of the output. `origins` has the source of each column.
    pub(super) schema: SchemaRef,
    pub(super) origins: Vec<ColumnOrigin>,
    pub(super) batch_size: usize,
    pub(super) limit: usize,
    /// The offset at which the range begins. At 0 a byte-order mark, titles and the header are skipped.
    pub(super) offset: u64,
    /// The indices of the columns with decimal commas.
    pub(super) commas: &'a [usize],
    /// If set, lines are counted: for skipped rows, or since the file cannot be read again for an error.
    pub(super) counts_lines: bool,
    /// If set, a record whose lines look like rows is an error.
    pub(super) rejects_merged_rows: bool,
}

impl BatchReader {
    pub(super) fn new(config: BatchReaderConfig<'_>, buffer: Vec<u8>) -> Result<BatchReader, ArrowError> {
        let BatchReaderConfig { format, dialect, schema, origins, batch_size, offset, .. } = config;
        // A small limit needs little capacity.
        let rows = batch_size.min(config.limit).min(8192);
        let (mut columns, mut outputs, mut file_columns) = (Vec::new(), Vec::new(), Vec::new());
        for (number, origin) in origins.iter().enumerate() {
            if let ColumnOrigin::File(file_column) = origin {
                let data_type = schema.field(number).data_type();
                let has_commas = config.commas.contains(file_column);
                let column = match format.inferred_numbers.contains(schema.field(number).name()) {
                    true => new_inferred_column(data_type, rows, has_commas)?,
                    false => new_text_column(data_type, rows)?,
                };
                columns.push(with_local_numbers(column, data_type, has_commas, format.thousands));
                outputs.push(number);
                file_columns.push(*file_column);
            }
        }
        let types = outputs.iter().map(|output| schema.field(*output).data_type());
        let strict = format.is_strict.then(|| Box::new(StrictFields::new(&format.null_values, types)));
        Ok(BatchReader {
            strict,
            records: RecordBuffer::new(dialect, format.has_header, &file_columns, offset, buffer),
            null_values: format.null_values.iter().map(|text| text.clone().into_bytes()).collect(),
            skip_bad_rows: format.on_bad_row == OnBadRow::Skip,
            truncated_rows: format.truncated_rows,
            merge_check: if config.rejects_merged_rows { MergeCheck::BeforeQuotes } else { MergeCheck::Off },
            expected: config.columns,
            marks: dialect.marks,
            schema,
            origins,
            columns,
            outputs,
            row_offsets: Vec::with_capacity(rows),
            batch_size: batch_size.max(1),
            limit: config.limit,
            scratch: Vec::new(),
            offset,
            lines: config.counts_lines.then_some(0),
            skipped: PartSkips::default(),
        })
    }

    /// The buffer for the next bytes.
    pub(super) fn buffer_space(&mut self) -> &mut [u8] {
        let consumed = self.records.consumed();
        if let Some(lines) = &mut self.lines {
            *lines += memchr_iter(b'\n', consumed).count() as u64;
        }
        self.offset += consumed.len() as u64;
        self.records.room()
    }

    /// Reports that `nbytes` bytes were written to the buffer; 0 means end of input.
    pub(super) fn filled(&mut self, nbytes: usize) {
        self.records.filled(nbytes);
        let text = self.records.text();
        if self.merge_check == MergeCheck::BeforeQuotes
            && memchr(self.marks.quote, &text[text.len() - nbytes..]).is_some()
        {
            self.merge_check = MergeCheck::EachRecord;
        }
    }

    /// The rows that were skipped so far.
    pub(super) fn skipped(&self) -> &PartSkips {
        &self.skipped
    }

    /// The number of newlines in the range, if lines are counted and the buffer has got its bytes up to `end`.
    pub(super) fn newlines_up_to(&self, end: u64) -> Option<u64> {
        let has_all_bytes = self.offset + self.records.text().len() as u64 == end;
        (self.lines.is_some() && has_all_bytes).then(|| self.lines_before(end))
    }

    /// Returns the buffer for reuse.
    pub(super) fn into_buffer(mut self) -> Vec<u8> {
        self.records.take_buffer()
    }

    /// The next batch, as far as the buffer has the bytes for it.
    pub(super) fn next(&mut self) -> Result<BatchProgress, CsvRowError> {
        match (self.strict.is_some(), self.expected) {
            (true, _) => self.next_batch::<false, true>(),
            (false, 1) => self.next_batch::<true, false>(),
            (false, _) => self.next_batch::<false, false>(),
        }
    }

    /// In a file of one column an empty line is a NULL. The constants keep such checks out of the loop of other files.
    fn next_batch<const IS_ONE_COLUMN: bool, const IS_STRICT: bool>(&mut self) -> Result<BatchProgress, CsvRowError> {
        loop {
            let rows = self.row_offsets.len();
            if rows >= self.batch_size
                || rows >= self.limit
                || self.columns.iter().any(|c| c.nbytes() >= TEXT_BYTES_MAX)
            {
                return if rows == 0 { Ok(BatchProgress::Done) } else { Ok(BatchProgress::Batch(self.finish()?)) };
            }
            let (bytes, mut fields) = match self.records.advance::<IS_ONE_COLUMN>() {
                NextRecord::Record { bytes, fields } => (bytes, fields),
                NextRecord::More => return Ok(BatchProgress::More),
                NextRecord::Done if rows == 0 => return Ok(BatchProgress::Done),
                NextRecord::Done => return Ok(BatchProgress::Batch(self.finish()?)),
                NextRecord::Unclosed(offset) => return Err(self.error_at(offset, CsvRowErrorKind::Unclosed)),
            };
            if IS_STRICT && fields == 1 && is_blank_line(&self.records.text()[bytes.clone()]) {
                continue;
            }
            if !IS_STRICT && !IS_ONE_COLUMN && self.merge_check == MergeCheck::EachRecord {
                // The last byte is a part of the line end, or else it is no newline.
                let line = &self.records.text()[bytes.start..bytes.end - 1];
                if memchr(b'\n', line).is_some() {
                    self.check_multiline_record(bytes.clone())?;
                }
            }
            if !IS_STRICT && fields != self.expected {
                let record = &self.records.text()[bytes.clone()];
                fields = count_fields_trimmed(record, fields, self.expected, self.marks.delimiter);
                if fields != self.expected && is_blank(record) {
                    continue;
                }
            }
            let appended = if IS_STRICT { self.append_strictly(fields) } else { self.append(fields) };
            match appended {
                Ok(()) => self.row_offsets.push(self.offset + bytes.start as u64),
                Err(kind) => self.reject_row(bytes, kind)?,
            }
        }
    }

    /// Fails if the record at `bytes` looks like several rows. Skipping it would count all of them as one.
    #[cold]
    fn check_multiline_record(&self, bytes: Range<usize>) -> Result<(), CsvRowError> {
        let mut text = self.records.text()[bytes.clone()].to_vec();
        text.pop_if(|last| *last == b'\n');
        text.retain(|byte| *byte != self.marks.quote);
        if looks_like_rows(&text, self.marks.delimiter, self.expected) {
            return Err(self.error_at(bytes.start, CsvRowErrorKind::MergedRows));
        }
        Ok(())
    }

    /// Removes the appended fields of the record at `bytes`. Fails, unless bad rows are skipped. A wrong encoding is
    /// the fault of the whole file, so it always fails.
    #[cold]
    fn reject_row(&mut self, bytes: Range<usize>, kind: CsvRowErrorKind) -> Result<(), CsvRowError> {
        for column in &mut self.columns {
            column.truncate(self.row_offsets.len());
        }
        if self.skip_bad_rows && !matches!(kind, CsvRowErrorKind::NotUtf8) {
            let mut skipped = std::mem::take(&mut self.skipped);
            skipped.add(|| (self.lines_before(self.offset + bytes.start as u64), kind.describe(&self.schema)));
            self.skipped = skipped;
            return Ok(());
        }
        let spaced_quote = [self.marks.delimiter, b' ', self.marks.quote];
        let has_spaced_quote = memmem::find(&self.records.text()[bytes.clone()], &spaced_quote).is_some();
        let kind = match kind {
            CsvRowErrorKind::FieldCount { .. } if has_spaced_quote => CsvRowErrorKind::SpaceBeforeQuote,
            kind => kind,
        };
        Err(self.error_at(bytes.start, kind))
    }

    /// Appends the current record.
    #[inline(always)]
    fn append(&mut self, fields: usize) -> Result<(), CsvRowErrorKind> {
        let is_truncated = fields < self.expected;
        if fields != self.expected && !(is_truncated && self.truncated_rows) {
            return Err(CsvRowErrorKind::FieldCount { expected: self.expected, found: fields });
        }
        let (spans, bytes) = self.records.fields();
        let splitter = self.records.splitter();
        for (index, (column, span)) in self.columns.iter_mut().zip(spans).enumerate() {
            if is_truncated
                && matches!(self.origins[self.outputs[index]], ColumnOrigin::File(number) if number >= fields)
            {
                column.push_null();
                continue;
            }
            let field = &bytes[span.start..span.end];
            let pushed = if span.form == Form::Plain {
                if field.is_empty() || is_null_value(&self.null_values, field) {
                    column.push_null();
                    continue;
                }
                column.push(field)
            } else if self.null_values.is_empty() {
                column.push_escaped(splitter, field, span.form, &mut self.scratch)
            } else {
                self.scratch.clear();
                splitter.unescape(field, span.form, &mut self.scratch);
                if is_null_value(&self.null_values, &self.scratch) {
                    column.push_null();
                    continue;
                }
                column.push(&self.scratch)
            };
            if pushed.is_err() {
                self.scratch.clear();
                splitter.unescape(field, span.form, &mut self.scratch);
                let Ok(text) = std::str::from_utf8(&self.scratch) else { return Err(CsvRowErrorKind::NotUtf8) };
                if push_normalized(column.as_mut(), text, &self.null_values) {
                    continue;
                }
                self.scratch.truncate(ERROR_VALUE_BYTES_MAX);
                let text = String::from_utf8_lossy(&self.scratch).into_owned();
                return Err(CsvRowErrorKind::Value { column: self.outputs[index], text });
            }
        }
        Ok(())
    }

    /// As [`append`](BatchReader::append), without repairs.
    #[inline(always)]
    fn append_strictly(&mut self, fields: usize) -> Result<(), CsvRowErrorKind> {
        let Some(strict) = self.strict.as_mut().filter(|_| fields == self.expected) else {
            return Err(CsvRowErrorKind::FieldCount { expected: self.expected, found: fields });
        };
        let (spans, bytes) = self.records.fields();
        let splitter = self.records.splitter();
        for (index, (column, span)) in self.columns.iter_mut().zip(spans).enumerate() {
            let mut text = &bytes[span.start..span.end];
            if span.form == Form::Escaped {
                self.scratch.clear();
                splitter.unescape(text, span.form, &mut self.scratch);
                text = &self.scratch;
            }
            if span.form == Form::Tailed || strict.push(index, column.as_mut(), text).is_err() {
                let text = String::from_utf8_lossy(&text[..text.len().min(ERROR_VALUE_BYTES_MAX)]).into_owned();
                return Err(CsvRowErrorKind::Value { column: self.outputs[index], text });
            }
        }
        Ok(())
    }

    /// Returns the batch of the appended rows.
    fn finish(&mut self) -> Result<RecordBatch, CsvRowError> {
        let batch = self.batch().map_err(|(row, kind)| self.error_in_row(row, kind))?;
        self.limit -= batch.num_rows().min(self.limit);
        self.row_offsets.clear();
        Ok(batch)
    }

    /// Builds the batch. An error comes with the index of its row.
    fn batch(&mut self) -> Result<RecordBatch, (usize, CsvRowErrorKind)> {
        let rows = self.row_offsets.len();
        let arrow = |error| (0, CsvRowErrorKind::Arrow(error));
        let mut from_file = self.columns.iter_mut();
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(self.origins.len());
        for (number, origin) in self.origins.iter().enumerate() {
            let field = self.schema.field(number);
            let array = match origin {
                ColumnOrigin::Constant(value) if value.is_null() => new_null_array(field.data_type(), rows),
                ColumnOrigin::Constant(value) => {
                    value.to_array_of_size(rows).map_err(|error| arrow(ArrowError::ExternalError(Box::new(error))))?
                }
                ColumnOrigin::File(_) => match from_file.next().map(|column| column.finish()) {
                    Some(Ok(array)) => array,
                    Some(Err(TextColumnError::NotUtf8(row))) => return Err((row, CsvRowErrorKind::NotUtf8)),
                    Some(Err(TextColumnError::Arrow(error))) => return Err(arrow(error)),
                    None => new_null_array(field.data_type(), rows),
                },
            };
            if !field.is_nullable() && array.logical_null_count() > 0 {
                let row = (0..rows).find(|row| array.is_null(*row)).unwrap_or(0);
                return Err((row, CsvRowErrorKind::Null { column: number }));
            }
            arrays.push(array);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), arrays, &options).map_err(arrow)
    }

    fn error_in_row(&self, row: usize, kind: CsvRowErrorKind) -> CsvRowError {
        let offset = self.row_offsets.get(row).copied().unwrap_or(self.offset);
        CsvRowError { offset, line: self.lines_before(offset), kind }
    }

    fn error_at(&self, index: usize, kind: CsvRowErrorKind) -> CsvRowError {
        let offset = self.offset + index as u64;
        CsvRowError { offset, line: self.lines_before(offset), kind }
    }

    /// The number of lines before this offset in the file, if lines are counted. It is exact only while the offset is
    /// in the buffer.
    fn lines_before(&self, offset: u64) -> u64 {
        let text = self.records.text();
        let in_buffer = usize::try_from(offset.saturating_sub(self.offset)).unwrap_or(usize::MAX).min(text.len());
        self.lines.unwrap_or(0) + memchr_iter(b'\n', &text[..in_buffer]).count() as u64
    }
}
