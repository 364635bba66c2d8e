//! Parses the bytes of a range into Arrow batches.
//!
//! The caller fills [`BatchReader::room`] and asks for the next batch. Only the wanted fields go from that buffer into
//! columns. This module does no input, timing or waiting.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_null_array};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::error::ArrowError;
use datafusion::common::ScalarValue;
use memchr::{memchr_iter, memmem};

use super::columns::{TextColumn, TextColumnError, column, with_local_numbers};
use super::fault::{RowFault, RowFaultKind};
use super::options::{Format, OnBadRow};
use super::strict::{StrictFields, is_blank_line};
use starling_files::csv_parse::{
    BYTE_ORDER_MARK, FieldSpan, Form, FoundRecord, Splitter, fields_but_trailing, is_blank, respelled,
};

/// The number of bytes to read at a time. They stay in the CPU's cache until they are parsed.
const READ_BYTES: usize = 256 * 1024;

/// A batch ends when the strings of a column have this many bytes. The offsets of a column allow far more.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// An error shows this many bytes of a value.
const SHOWN_BYTES_MAX: usize = 200;

/// The source of an output column.
#[derive(Clone, Debug)]
pub(super) enum ColumnOrigin {
    /// The column of the file with this index.
    File(usize),
    /// A value that all rows of the file share.
    Constant(ScalarValue),
}

/// The result of asking for a batch.
pub(super) enum BatchProgress {
    Batch(RecordBatch),
    /// The buffer needs more bytes, or the call `filled(0)` at the end.
    More,
    Done,
}

/// True if a string means NULL, perhaps with spaces around it.
fn is_named(null_values: &[Vec<u8>], text: &[u8]) -> bool {
    null_values.iter().any(|null| null == text || null == text.trim_ascii())
}

/// Tries to append a string that does not fit its column as it is, but does in the usual spelling.
fn push_respelled(column: &mut dyn TextColumn, text: &[u8], null_values: &[Vec<u8>]) -> bool {
    let Ok(text) = std::str::from_utf8(text) else { return false };
    let spelled = respelled(text);
    if spelled.is_empty() || is_named(null_values, spelled.as_bytes()) {
        column.push_null();
        return true;
    }
    spelled != text && column.push(spelled.as_bytes()).is_ok()
}

/// Reads the rows of one range.
pub(super) struct BatchReader {
    splitter: Splitter,
    null_values: Vec<Vec<u8>>,
    /// `None` if odd records and values are repaired where possible.
    strict: Option<Box<StrictFields>>,
    skip_bad_rows: bool,
    truncated_rows: bool,
    /// The number of columns in the file.
    expected: usize,
    delimiter: u8,
    quote: u8,
    schema: SchemaRef,
    origins: Vec<ColumnOrigin>,
    /// The columns that come from the file, in the order of `origins` and `spans`.
    columns: Vec<Box<dyn TextColumn>>,
    /// For each of `columns` the index of its output column.
    outputs: Vec<usize>,
    spans: Vec<FieldSpan>,
    /// The offset in the file of each row in the current batch.
    row_offsets: Vec<u64>,
    batch_size: usize,
    /// The number of rows that are still wanted.
    limit: usize,
    scratch: Vec<u8>,

    buffer: Vec<u8>,
    /// The bytes `buffer[start..end]` are filled but not parsed yet.
    start: usize,
    end: usize,
    /// The offset in the file of `buffer[0]`.
    offset: u64,
    at_end: bool,
    /// The number of newlines before `buffer[0]`, if they are counted.
    lines: Option<u64>,
    /// The next thing to skip before the first row.
    head: HeadState,
    title_bytes: usize,
    has_header: bool,
    bad_rows: usize,
}

/// The next thing to skip before the first row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeadState {
    /// A byte-order mark, if there is one.
    Mark,
    /// This many bytes of titles and empty lines.
    Title(usize),
    Header,
    Passed,
}

/// The range to read, and the options for it.
pub(super) struct BatchReaderConfig<'a> {
    pub(super) format: &'a Format,
    /// The number of columns in the file.
    pub(super) columns: usize,
    /// The schema of the output. `origins` has the source of each column.
    pub(super) schema: SchemaRef,
    pub(super) origins: Vec<ColumnOrigin>,
    pub(super) batch_size: usize,
    pub(super) limit: usize,
    /// The offset at which the range begins. At 0 a byte-order mark, titles and the header are skipped.
    pub(super) offset: u64,
    /// The number of bytes above the header.
    pub(super) head: u64,
    /// The indices of the columns whose numbers have a comma before their decimals.
    pub(super) commas: &'a [usize],
    /// If set, lines are counted, since the file cannot be read again for an error.
    pub(super) counts_lines: bool,
}

impl BatchReader {
    pub(super) fn new(reading: BatchReaderConfig<'_>, buffer: Vec<u8>) -> Result<BatchReader, ArrowError> {
        let BatchReaderConfig { format, schema, origins, batch_size, offset, .. } = reading;
        // A small limit needs little room.
        let rows = batch_size.min(reading.limit).min(8192);
        let (mut columns, mut outputs, mut wanted) = (Vec::new(), Vec::new(), Vec::new());
        for (number, origin) in origins.iter().enumerate() {
            if let ColumnOrigin::File(place) = origin {
                let data_type = schema.field(number).data_type();
                let has_commas = reading.commas.contains(place);
                columns.push(with_local_numbers(column(data_type, rows)?, data_type, has_commas, format.thousands));
                outputs.push(number);
                wanted.push(*place);
            }
        }
        let types = outputs.iter().map(|output| schema.field(*output).data_type());
        let strict = format.is_strict.then(|| Box::new(StrictFields::new(&format.null_values, types)));
        Ok(BatchReader {
            strict,
            splitter: Splitter::new(format.marks(), format.escape, format.comment, &wanted),
            null_values: format.null_values.iter().map(|text| text.clone().into_bytes()).collect(),
            skip_bad_rows: format.on_bad_row == OnBadRow::Skip,
            truncated_rows: format.truncated_rows,
            expected: reading.columns,
            delimiter: format.delimiter,
            quote: format.quote,
            spans: vec![FieldSpan::default(); wanted.len()],
            schema,
            origins,
            columns,
            outputs,
            row_offsets: Vec::with_capacity(rows),
            batch_size: batch_size.max(1),
            limit: reading.limit,
            scratch: Vec::new(),
            buffer,
            start: 0,
            end: 0,
            offset,
            at_end: false,
            lines: reading.counts_lines.then_some(0),
            head: if offset == 0 { HeadState::Mark } else { HeadState::Passed },
            title_bytes: usize::try_from(reading.head).unwrap_or(usize::MAX),
            has_header: format.has_header,
            bad_rows: 0,
        })
    }

    /// The buffer for the next bytes.
    pub(super) fn room(&mut self) -> &mut [u8] {
        if let Some(lines) = &mut self.lines {
            *lines += memchr_iter(b'\n', &self.buffer[..self.start]).count() as u64;
        }
        self.buffer.copy_within(self.start..self.end, 0);
        self.offset += self.start as u64;
        self.end -= self.start;
        self.start = 0;
        if self.buffer.len() - self.end < READ_BYTES / 2 {
            // The record is long. Doubling the buffer keeps the total work linear.
            self.buffer.resize((self.buffer.len() * 2).max(READ_BYTES), 0);
        }
        &mut self.buffer[self.end..]
    }

    /// Says that `nbytes` bytes were put into the buffer; 0 means that there are no more.
    pub(super) fn filled(&mut self, nbytes: usize) {
        self.end += nbytes;
        self.at_end |= nbytes == 0;
    }

    /// The number of rows that were skipped since the last call.
    pub(super) fn take_bad_rows(&mut self) -> usize {
        std::mem::take(&mut self.bad_rows)
    }

    /// Returns the buffer for reuse.
    pub(super) fn into_buffer(self) -> Vec<u8> {
        // A buffer that grew for a very long record is released.
        if self.buffer.len() <= 4 * READ_BYTES { self.buffer } else { Vec::new() }
    }

    /// The next batch, as far as the buffer has the bytes for it.
    pub(super) fn next(&mut self) -> Result<BatchProgress, RowFault> {
        match (self.strict.is_some(), self.expected) {
            (true, _) => self.next_batch::<false, true>(),
            (false, 1) => self.next_batch::<true, false>(),
            (false, _) => self.next_batch::<false, false>(),
        }
    }

    /// In a file of one column an empty line is a NULL. The constants keep such checks out of the loop of other files.
    fn next_batch<const IS_ONE_COLUMN: bool, const IS_STRICT: bool>(&mut self) -> Result<BatchProgress, RowFault> {
        loop {
            let rows = self.row_offsets.len();
            if rows >= self.batch_size
                || rows >= self.limit
                || self.columns.iter().any(|c| c.nbytes() >= TEXT_BYTES_MAX)
            {
                return if rows == 0 { Ok(BatchProgress::Done) } else { Ok(BatchProgress::Batch(self.finish()?)) };
            }
            if self.head != HeadState::Passed {
                if !self.pass_head()? {
                    return Ok(BatchProgress::More);
                }
                continue;
            }
            let bytes = &self.buffer[self.start..self.end];
            let found = if IS_ONE_COLUMN {
                self.splitter.record_or_empty_line(bytes, self.at_end, &mut self.spans)
            } else {
                self.splitter.record(bytes, self.at_end, &mut self.spans)
            };
            match found {
                FoundRecord::Record { start, end, mut fields } => {
                    let record = self.start + start;
                    if IS_STRICT && fields == 1 && is_blank_line(&bytes[start..end]) {
                        self.start += end;
                        continue;
                    }
                    if !IS_STRICT && fields != self.expected {
                        let bytes = &self.buffer[record..self.start + end];
                        fields = fields_but_trailing(bytes, fields, self.expected, self.delimiter);
                        if fields != self.expected && is_blank(bytes) {
                            self.start += end;
                            continue;
                        }
                    }
                    let appended = if IS_STRICT { self.append_strictly(fields) } else { self.append(fields) };
                    match appended {
                        Ok(()) => self.row_offsets.push(self.offset + record as u64),
                        Err(kind) => {
                            for column in &mut self.columns {
                                column.truncate(rows);
                            }
                            if !self.skip_bad_rows {
                                let late_quote = [self.delimiter, b' ', self.quote];
                                let has_late_quote =
                                    memmem::find(&self.buffer[record..self.start + end], &late_quote).is_some();
                                let kind = match kind {
                                    RowFaultKind::FieldCount { .. } if has_late_quote => RowFaultKind::LateQuote,
                                    kind => kind,
                                };
                                return Err(self.fault(record, kind));
                            }
                            self.bad_rows += 1;
                        }
                    }
                    self.start += end;
                }
                FoundRecord::Nothing(nbytes) => {
                    self.start += nbytes;
                    return if rows == 0 { Ok(BatchProgress::Done) } else { Ok(BatchProgress::Batch(self.finish()?)) };
                }
                FoundRecord::More(nbytes) => {
                    self.start += nbytes;
                    return Ok(BatchProgress::More);
                }
                FoundRecord::Unclosed(at) => return Err(self.fault(self.start + at, RowFaultKind::Unclosed)),
            }
        }
    }

    /// Skips what comes before the first row; false if that needs more bytes.
    fn pass_head(&mut self) -> Result<bool, RowFault> {
        let bytes = &self.buffer[self.start..self.end];
        match self.head {
            HeadState::Mark => {
                if bytes.len() < BYTE_ORDER_MARK.len() && !self.at_end {
                    return Ok(false);
                }
                if bytes.starts_with(BYTE_ORDER_MARK) {
                    self.start += BYTE_ORDER_MARK.len();
                }
                self.head = HeadState::Title(self.title_bytes);
            }
            HeadState::Title(left) => {
                let nbytes = left.min(bytes.len());
                self.start += nbytes;
                if nbytes < left && !self.at_end {
                    self.head = HeadState::Title(left - nbytes);
                    return Ok(false);
                }
                self.head = if self.has_header { HeadState::Header } else { HeadState::Passed };
            }
            HeadState::Header => {
                match self.splitter.record(bytes, self.at_end, &mut self.spans).with_line_end(bytes, self.at_end) {
                    FoundRecord::Record { end, .. } => {
                        self.start += end;
                        self.head = HeadState::Passed;
                    }
                    FoundRecord::Nothing(nbytes) => {
                        self.start += nbytes;
                        self.head = HeadState::Passed;
                    }
                    FoundRecord::More(nbytes) => {
                        self.start += nbytes;
                        return Ok(false);
                    }
                    FoundRecord::Unclosed(at) => return Err(self.fault(self.start + at, RowFaultKind::Unclosed)),
                }
            }
            HeadState::Passed => {}
        }
        Ok(true)
    }

    /// Appends the row that `spans` describes.
    #[inline(always)]
    fn append(&mut self, fields: usize) -> Result<(), RowFaultKind> {
        let short = fields < self.expected;
        if fields != self.expected && !(short && self.truncated_rows) {
            return Err(RowFaultKind::FieldCount { expected: self.expected, found: fields });
        }
        let bytes = &self.buffer[self.start..self.end];
        for (place, column) in self.columns.iter_mut().enumerate() {
            let span = self.spans[place];
            if short && matches!(self.origins[self.outputs[place]], ColumnOrigin::File(number) if number >= fields) {
                column.push_null();
                continue;
            }
            let field = &bytes[span.start..span.end];
            let pushed = if span.form == Form::Plain {
                if field.is_empty() || is_named(&self.null_values, field) {
                    column.push_null();
                    continue;
                }
                column.push(field)
            } else if self.null_values.is_empty() {
                column.push_escaped(&self.splitter, field, span.form, &mut self.scratch)
            } else {
                self.scratch.clear();
                self.splitter.unescape(field, span.form, &mut self.scratch);
                if is_named(&self.null_values, &self.scratch) {
                    column.push_null();
                    continue;
                }
                column.push(&self.scratch)
            };
            if pushed.is_err() {
                self.scratch.clear();
                self.splitter.unescape(field, span.form, &mut self.scratch);
                if push_respelled(column.as_mut(), &self.scratch, &self.null_values) {
                    continue;
                }
                self.scratch.truncate(SHOWN_BYTES_MAX);
                let text = String::from_utf8_lossy(&self.scratch).into_owned();
                return Err(RowFaultKind::Value { column: self.outputs[place], text });
            }
        }
        Ok(())
    }

    /// As [`append`](BatchReader::append), without repairs.
    #[inline(always)]
    fn append_strictly(&mut self, fields: usize) -> Result<(), RowFaultKind> {
        let Some(strict) = self.strict.as_mut().filter(|_| fields == self.expected) else {
            return Err(RowFaultKind::FieldCount { expected: self.expected, found: fields });
        };
        let bytes = &self.buffer[self.start..self.end];
        for (index, (column, span)) in self.columns.iter_mut().zip(&self.spans).enumerate() {
            let mut text = &bytes[span.start..span.end];
            if span.form == Form::Escaped {
                self.scratch.clear();
                self.splitter.unescape(text, span.form, &mut self.scratch);
                text = &self.scratch;
            }
            if span.form == Form::Tailed || strict.push(index, column.as_mut(), text).is_err() {
                let text = String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]).into_owned();
                return Err(RowFaultKind::Value { column: self.outputs[index], text });
            }
        }
        Ok(())
    }

    /// Returns the batch of the appended rows.
    fn finish(&mut self) -> Result<RecordBatch, RowFault> {
        let batch = self.batch().map_err(|(row, kind)| self.fault_of_row(row, kind))?;
        self.limit -= batch.num_rows().min(self.limit);
        self.row_offsets.clear();
        Ok(batch)
    }

    /// Returns the batch, or a fault and its row.
    fn batch(&mut self) -> Result<RecordBatch, (usize, RowFaultKind)> {
        let rows = self.row_offsets.len();
        let arrow = |error| (0, RowFaultKind::Arrow(error));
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
                    Some(Err(TextColumnError::NotUtf8(row))) => return Err((row, RowFaultKind::NotUtf8)),
                    Some(Err(TextColumnError::Arrow(error))) => return Err(arrow(error)),
                    None => new_null_array(field.data_type(), rows),
                },
            };
            if !field.is_nullable() && array.logical_null_count() > 0 {
                let row = (0..rows).find(|row| array.is_null(*row)).unwrap_or(0);
                return Err((row, RowFaultKind::Null { column: number }));
            }
            arrays.push(array);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), arrays, &options).map_err(arrow)
    }

    fn fault_of_row(&self, row: usize, kind: RowFaultKind) -> RowFault {
        let offset = self.row_offsets.get(row).copied().unwrap_or(self.offset);
        RowFault { offset, line: self.lines_before(offset), kind }
    }

    fn fault(&self, place: usize, kind: RowFaultKind) -> RowFault {
        let offset = self.offset + place as u64;
        RowFault { offset, line: self.lines_before(offset), kind }
    }

    /// The number of lines before this offset in the file, if lines are counted. It is exact only while the offset is
    /// in the buffer.
    fn lines_before(&self, offset: u64) -> u64 {
        let in_buffer = usize::try_from(offset.saturating_sub(self.offset)).unwrap_or(usize::MAX).min(self.end);
        self.lines.unwrap_or(0) + memchr_iter(b'\n', &self.buffer[..in_buffer]).count() as u64
    }
}
