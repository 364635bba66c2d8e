//! Reads the records of a file, or of the lines that begin in a range of it.

use std::fmt;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::error::{DataFusionError, Result};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use memchr::memchr_iter;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore};

use super::columns::TypeOrigin;
use super::encoding::json_in_utf8;
use super::error::JsonTableError;
use super::mismatch::JsonMismatch;
use super::records::{JsonRecord, RecordFault, RecordLayout, RecordSplitter, ResumeAt};
use crate::read::csv::OnBadRow;
use crate::read::decompress::decompress_stream;
use crate::read::skipped_rows::{PartSkips, SkipCounter};

/// The size of the first read past the end of a range, to complete its last line. Each further read doubles it.
const TAIL_BYTES: u64 = 64 << 10;

/// The advice for a broken record.
const SKIP_ADVICE: &str =
    "; or leave such records out (--on-bad-row skip, OPTIONS (on_bad_row skip) in CREATE EXTERNAL TABLE)";

/// A JSON file in a store.
#[derive(Clone, Debug)]
pub(super) struct JsonFile {
    pub(super) store: Arc<dyn ObjectStore>,
    /// The prefix that turns a location in the store into a path or URL.
    pub(super) root: String,
    pub(super) location: Path,
    pub(super) size: u64,
    pub(super) compression: FileCompressionType,
}

/// The prefix of the paths or URLs of files in the store with this URL.
pub(crate) fn path_prefix(store: &str) -> String {
    if store.starts_with("file:") { "/".to_owned() } else { starling_files::paths::without_references(store) }
}

impl JsonFile {
    pub(super) fn path(&self) -> String {
        format!("{}{}", self.root, self.location)
    }

    fn bytes(&self, range: Range<u64>) -> BoxStream<'static, Result<Bytes>> {
        let (store, location) = (Arc::clone(&self.store), self.location.clone());
        let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
        let response = async move {
            let response = store.get_opts(&location, options).await?;
            Ok::<_, DataFusionError>(response.into_stream().map_err(DataFusionError::from))
        };
        stream::once(response).try_flatten().boxed()
    }

    /// Streams a range, and then the bytes after it for as long as the caller polls. A whole file in UTF-16 is
    /// converted to UTF-8.
    pub(super) fn text(&self, range: Range<u64>) -> Result<BoxStream<'static, Result<Bytes>>> {
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        if self.compression.is_compressed() {
            return Ok(json_in_utf8(decompress_stream(self.compression, self.path(), self.bytes(0..self.size))?));
        }
        if range == (0..self.size) {
            return Ok(json_in_utf8(self.bytes(range)));
        }
        let file = self.clone();
        let mut tail = range.end..range.end;
        let tails = std::iter::from_fn(move || {
            let nbytes = TAIL_BYTES.max(2 * (tail.end - tail.start));
            tail = tail.end..(tail.end + nbytes).min(file.size);
            (!tail.is_empty()).then(|| file.bytes(tail.clone()))
        });
        Ok(self.bytes(range).chain(stream::iter(tails).flatten()).boxed())
    }

    /// The physical line, counted from 1, that follows `lines` lines of the text that begins at byte `offset`. It reads
    /// the file up to `offset`, so call it only for errors.
    async fn line(&self, offset: u64, lines: u64) -> u64 {
        let mut lines_before = 0;
        if offset > 0 {
            let mut chunks = self.bytes(0..offset);
            while let Some(Ok(chunk)) = chunks.next().await {
                lines_before += memchr_iter(b'\n', &chunk).count() as u64;
            }
        }
        lines_before + lines + 1
    }
}

/// Reads the records of a file, or of a part of it.
pub(super) struct RecordReader {
    file: JsonFile,
    text: BoxStream<'static, Result<Bytes>>,
    records: RecordSplitter,
    /// The offset in the file at which the text begins.
    offset: u64,
    /// Lines that begin at this offset or later belong to the next part.
    end: u64,
    on_bad_row: OnBadRow,
    skipped: PartSkips,
    /// If bad rows are skipped: the newlines between `offset` and `counted_to`, for the line numbers of later parts.
    newlines: u64,
    counted_to: u64,
}

impl RecordReader {
    /// Opens the lines that begin in `range`. Compressed files are always read whole.
    pub(super) fn open(
        file: JsonFile,
        range: Range<u64>,
        layout: RecordLayout,
        on_bad_row: OnBadRow,
    ) -> Result<RecordReader> {
        let (range, end) = match file.compression.is_compressed() {
            true => (0..file.size, u64::MAX),
            // Text that was converted from UTF-16 can be longer than its file.
            false if range.end >= file.size => (range.start..file.size, u64::MAX),
            false => (range.start..range.end, range.end),
        };
        let offset = range.start.saturating_sub(1);
        let text = if range.is_empty() { stream::empty().boxed() } else { file.text(offset..range.end)? };
        let records = RecordSplitter::new(layout, range.start);
        let skipped = PartSkips::default();
        Ok(RecordReader { text, records, offset, end, file, on_bad_row, skipped, newlines: 0, counted_to: offset })
    }

    /// Counts a skipped record, which follows `lines` lines of the text.
    pub(super) fn skip(&mut self, lines: u64, problem: impl fmt::Display) {
        self.skipped.add(|| (lines, problem.to_string()));
    }

    /// Reports the records that were skipped so far.
    pub(super) fn report_skipped(&self, counter: &SkipCounter) {
        if self.on_bad_row != OnBadRow::Skip {
            return;
        }
        let path = self.file.path();
        counter.add(&path, self.offset, &self.skipped);
        if self.counted_to == self.next_offset() {
            counter.add_newlines(&path, self.offset..self.counted_to, self.newlines);
        }
    }

    /// The offset at which the text of the next part begins.
    fn next_offset(&self) -> u64 {
        self.end.saturating_sub(1)
    }

    fn fill(&mut self, bytes: &[u8]) {
        if self.on_bad_row == OnBadRow::Skip {
            let own_bytes = self.next_offset().saturating_sub(self.counted_to).min(bytes.len() as u64);
            self.newlines += memchr_iter(b'\n', &bytes[..own_bytes as usize]).count() as u64;
            self.counted_to += own_bytes;
        }
        self.records.fill(bytes);
    }

    /// Calls `consume` with each record until it breaks. Returns false if there are no more records.
    pub(super) async fn read(
        &mut self,
        type_origin: TypeOrigin,
        mut consume: impl FnMut(JsonRecord<'_>) -> Result<ControlFlow<()>, JsonMismatch>,
    ) -> Result<bool> {
        let skips = self.on_bad_row == OnBadRow::Skip;
        loop {
            let (lines, mismatch) = match self.records.next() {
                Ok(Some(record)) if record.line_start >= self.end => {
                    self.records.close();
                    return Ok(false);
                }
                Ok(Some(record)) => match (record.lines, consume(record)) {
                    (_, Ok(ControlFlow::Continue(()))) => continue,
                    (_, Ok(ControlFlow::Break(()))) => return Ok(true),
                    (lines, Err(mismatch)) => (lines, mismatch),
                },
                Ok(None) => {
                    if self.records.is_at_end() {
                        return Ok(false);
                    }
                    match self.text.try_next().await? {
                        Some(bytes) => self.fill(&bytes),
                        None => self.records.end(),
                    }
                    continue;
                }
                Err(malformed) if skips && malformed.resume != ResumeAt::Never && malformed.line_start >= self.end => {
                    self.records.close();
                    return Ok(false);
                }
                Err(malformed) => {
                    // Text in another encoding is valid data, which would be lost.
                    let can_skip = malformed.fault != RecordFault::Encoding && self.records.skip_malformed(&malformed);
                    if skips && can_skip {
                        self.skip(malformed.lines, malformed.message);
                        continue;
                    }
                    let line = self.file.line(self.offset, malformed.lines).await;
                    let advice = if can_skip { SKIP_ADVICE } else { "" };
                    let message = format!("{}{advice}", malformed.message);
                    return Err(JsonTableError::Broken { path: self.file.path(), line, message }.into());
                }
            };
            if !skips {
                return Err(self.mismatch(lines, mismatch, type_origin).await.into());
            }
            self.skip(lines, mismatch);
        }
    }

    /// Converts a mismatch to an error. `lines` is the number of lines read before its record.
    pub(super) fn mismatch(
        &self,
        lines: u64,
        mismatch: JsonMismatch,
        type_origin: TypeOrigin,
    ) -> impl Future<Output = JsonTableError> + Send {
        let (file, offset) = (&self.file, self.offset);
        async move { JsonTableError::of(mismatch, file.path(), file.line(offset, lines).await, type_origin) }
    }
}
