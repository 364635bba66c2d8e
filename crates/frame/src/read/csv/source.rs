//! Reads the bytes of a scan: local files directly, and objects of a store with one request for each range.
//!
//! Local reads block the polling thread, as DataFusion's own do. Before and after each range, the reader checks that
//! the file has not changed since the query was planned.

use std::fs::File;
use std::io::{self, Read, Take};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::datasource::object_store::ObjectStoreUrl;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::metrics::{BaselineMetrics, Count, ExecutionPlanMetricsSet, MetricBuilder};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use memchr::memchr_iter;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore};

use super::CsvTableError;
use super::options::{Compression, OnBadRow};
use super::partitioning::{FileLocation, FilePart, RemoteObject, TableFile, TableSpec};
use super::reader::{BatchProgress, BatchReader, BatchReaderConfig};
use super::row_error::CsvRowError;
use crate::read::decompress;
use crate::read::skipped_rows::SkipCounter;
use crate::read::utf8::transcode_to_utf8;
use starling_bag::csv_files::{CsvError, FileStamp};

/// One partition of a scan.
pub(super) struct PartitionScan {
    pub(super) table: Arc<TableSpec>,
    pub(super) parts: Vec<FilePart>,
    /// The indices of the wanted columns in the table.
    pub(super) columns: Vec<usize>,
    /// The schema of the wanted columns.
    pub(super) schema: SchemaRef,
    pub(super) batch_size: usize,
    pub(super) limit: usize,
    pub(super) metrics: ScanMetrics,
}

/// The metrics of a partition.
pub(super) struct ScanMetrics {
    baseline: BaselineMetrics,
    bytes_scanned: Count,
    skip_counter: SkipCounter,
}

impl ScanMetrics {
    pub(super) fn new(metrics: &ExecutionPlanMetricsSet, partition: usize) -> ScanMetrics {
        ScanMetrics {
            baseline: BaselineMetrics::new(metrics, partition),
            bytes_scanned: MetricBuilder::new(metrics).counter("bytes_scanned", partition),
            skip_counter: SkipCounter::new(metrics, partition),
        }
    }
}

/// The batches of a partition, in the order of its parts.
pub(super) fn stream(scan: PartitionScan, context: Arc<TaskContext>) -> BoxStream<'static, Result<RecordBatch>> {
    let reader = PartitionReader { scan, context, next: 0, open: None, buffer: Vec::new() };
    let batches = stream::try_unfold(reader, |mut reader| async move {
        let batch = reader.next().await?;
        Ok(batch.map(|batch| (batch, reader)))
    });
    batches.boxed()
}

struct PartitionReader {
    scan: PartitionScan,
    context: Arc<TaskContext>,
    /// The index of the next part.
    next: usize,
    open: Option<OpenPart>,
    /// The buffer is reused for all parts, since touching fresh memory costs more than parsing.
    buffer: Vec<u8>,
}

/// The part that is being read.
struct OpenPart {
    part: FilePart,
    rows: BatchReader,
    input: PartInput,
}

/// The source of a part's bytes.
enum PartInput {
    /// The range of the file, and the same file for checking that it has not changed.
    Plain(Take<File>, File),
    /// The decompressed text in UTF-8.
    Decoded(Compression, Box<dyn Read + Send>, File),
    Remote(BoxStream<'static, Result<Bytes>>, Bytes),
}

impl PartitionReader {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            let Some(open) = &mut self.open else {
                if self.scan.limit == 0 || !self.open_next().await? {
                    return Ok(None);
                }
                continue;
            };
            let metrics = &self.scan.metrics;
            let timer = metrics.baseline.elapsed_compute().timer();
            let progress = open.rows.next();
            drop(timer);
            match progress {
                Ok(BatchProgress::Batch(batch)) => {
                    self.scan.limit -= batch.num_rows().min(self.scan.limit);
                    metrics.baseline.record_output(batch.num_rows());
                    return Ok(Some(batch));
                }
                Ok(BatchProgress::More) => {
                    let nbytes = open.fill(&self.scan.table).await?;
                    metrics.bytes_scanned.add(nbytes);
                }
                Ok(BatchProgress::Done) => self.close()?,
                Err(row_error) => {
                    let file = open.part.file;
                    return Err(self.error(file, row_error).await);
                }
            }
        }
    }

    /// Opens the next part; false if there is none.
    async fn open_next(&mut self) -> Result<bool> {
        let Some(part) = self.scan.parts.get(self.next).copied() else { return Ok(false) };
        self.next += 1;
        let table = &self.scan.table;
        let Some(file) = table.files.get(part.file) else { return Ok(false) };
        let is_sequential = !file.is_text();
        let input = match &file.location {
            FileLocation::Local(stamp) => open_local(stamp, file, part)?,
            FileLocation::Remote(object) => open_remote(&self.context, object, file, part).await?,
        };
        let config = BatchReaderConfig {
            format: &table.format,
            dialect: &file.dialect,
            columns: file.columns,
            schema: Arc::clone(&self.scan.schema),
            origins: table.origins(file, &self.scan.columns)?,
            batch_size: self.scan.batch_size,
            limit: self.scan.limit,
            offset: if is_sequential { 0 } else { part.start },
            commas: &file.commas,
            counts_lines: is_sequential || table.format.on_bad_row == OnBadRow::Skip,
            rejects_merged_rows: file.rejects_merged_rows,
        };
        let rows = BatchReader::new(config, std::mem::take(&mut self.buffer))?;
        self.open = Some(OpenPart { part, rows, input });
        Ok(true)
    }

    fn close(&mut self) -> Result<()> {
        let Some(open) = self.open.take() else { return Ok(()) };
        open.report_skipped(&self.scan);
        if let Some(TableFile { location: FileLocation::Local(stamp), .. }) = self.scan.table.files.get(open.part.file)
            && let PartInput::Plain(_, file) | PartInput::Decoded(_, _, file) = &open.input
        {
            stamp.check(file).map_err(CsvTableError::from)?;
        }
        self.buffer = open.rows.into_buffer();
        Ok(())
    }

    /// Converts a row error to a query error. If the file has changed, that is reported instead, as the likely cause.
    async fn error(&mut self, file: usize, row_error: CsvRowError) -> DataFusionError {
        let Some(file) = self.scan.table.files.get(file) else {
            return DataFusionError::Internal("a CSV scan has no file with this index".to_owned());
        };
        let line = match &file.location {
            FileLocation::Local(stamp) => match stamp.open(0, 0) {
                Err(changed) => return CsvTableError::from(changed).into(),
                Ok(_) if file.is_text() => stamp.line_at(row_error.offset),
                Ok(_) => row_error.line + 1,
            },
            FileLocation::Remote(object) if file.is_text() => {
                remote_line_at(&self.context, object, row_error.offset).await
            }
            FileLocation::Remote(_) => row_error.line + 1,
        };
        let column = |number: usize| {
            let field = self.scan.schema.field(number);
            (field.name().clone(), field.data_type().clone())
        };
        row_error.into_error(file.location.name(), line, column).into()
    }
}

impl Drop for PartitionReader {
    /// Reports the skipped rows of a part in which the query has stopped.
    fn drop(&mut self) {
        if let Some(open) = &self.open {
            open.report_skipped(&self.scan);
        }
    }
}

impl OpenPart {
    fn report_skipped(&self, scan: &PartitionScan) {
        let skips = scan.table.format.on_bad_row == OnBadRow::Skip;
        let Some(file) = scan.table.files.get(self.part.file).filter(|_| skips) else { return };
        let (path, FilePart { start, end, .. }) = (file.location.name(), self.part);
        scan.metrics.skip_counter.add(&path, start, self.rows.skipped());
        if end < file.location.len()
            && let Some(newlines) = self.rows.newlines_up_to(end)
        {
            scan.metrics.skip_counter.add_newlines(&path, start..end, newlines);
        }
    }

    /// Reads more bytes into the batch reader's buffer.
    async fn fill(&mut self, table: &TableSpec) -> Result<usize> {
        let nbytes = match &mut self.input {
            PartInput::Plain(input, _) => read_retrying(input, self.rows.buffer_space()),
            PartInput::Decoded(compression, input, _) => match read_retrying(input, self.rows.buffer_space()) {
                Err(source) => {
                    let path = table.files.get(self.part.file).map_or_else(String::new, |file| file.location.name());
                    return Err(decompress::decompression_error(compression.file_type(), &path, source));
                }
                nbytes => nbytes,
            },
            PartInput::Remote(input, chunk) => {
                while chunk.is_empty() {
                    match input.try_next().await? {
                        Some(next) => *chunk = next,
                        None => break,
                    }
                }
                let buffer = self.rows.buffer_space();
                let nbytes = chunk.len().min(buffer.len());
                chunk.copy_to_slice(&mut buffer[..nbytes]);
                Ok(nbytes)
            }
        };
        let nbytes = nbytes.map_err(|source| {
            let path = table.files.get(self.part.file).map_or_else(String::new, |file| file.location.name());
            CsvTableError::from(CsvError::Io { path, source })
        })?;
        self.rows.filled(nbytes);
        Ok(nbytes)
    }
}

fn read_retrying(input: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match input.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}

fn open_local(stamp: &FileStamp, table_file: &TableFile, part: FilePart) -> Result<PartInput> {
    let input = stamp.open(part.start, part.end).map_err(CsvTableError::from)?;
    let file = input.get_ref().try_clone().map_err(|source| CsvError::Io { path: stamp.path.clone(), source });
    let file = file.map_err(CsvTableError::from)?;
    if table_file.is_text() {
        return Ok(PartInput::Plain(input, file));
    }
    let compression = table_file.compression;
    let decompressed = decompress::decompress_reader(compression.file_type(), &stamp.path, input)?;
    Ok(PartInput::Decoded(compression, table_file.dialect.encoding.text(decompressed), file))
}

async fn open_remote(
    context: &TaskContext,
    object: &RemoteObject,
    file: &TableFile,
    part: FilePart,
) -> Result<PartInput> {
    let range = if file.is_text() { Some(part.start..part.end) } else { None };
    let bytes = read_object(context, object, range).await?;
    let name = format!("{}{}", object.store, object.path);
    let bytes = decompress::decompress_stream(file.compression.file_type(), name, bytes)?;
    Ok(PartInput::Remote(transcode_to_utf8(file.dialect.encoding.transcoder(), bytes), Bytes::new()))
}

/// Reads an object. Fails if it has changed.
pub(super) async fn read_object(
    context: &TaskContext,
    object: &RemoteObject,
    range: Option<std::ops::Range<u64>>,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let store = object_store_of(context, object)?;
    read_object_from(store, object, range).await
}

fn object_store_of(context: &TaskContext, object: &RemoteObject) -> Result<Arc<dyn ObjectStore>> {
    context.runtime_env().object_store(ObjectStoreUrl::parse(&object.store)?)
}

/// Reads an object from `store`. Fails if it has changed.
pub(super) async fn read_object_from(
    store: Arc<dyn ObjectStore>,
    object: &RemoteObject,
    range: Option<std::ops::Range<u64>>,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let name = format!("{}{}", object.store, object.path);
    let to_error = |error: object_store::Error, name: String| -> DataFusionError {
        match error {
            object_store::Error::Precondition { .. } => CsvTableError::from(CsvError::Changed { path: name }).into(),
            error => CsvTableError::Store { url: name, source: error.into() }.into(),
        }
    };
    let path = Path::parse(&object.path).map_err(|error| to_error(error.into(), name.clone()))?;
    let options =
        GetOptions { range: range.map(GetRange::Bounded), if_match: object.etag.clone(), ..GetOptions::default() };
    let response = store.get_opts(&path, options).await.map_err(|error| to_error(error, name.clone()))?;
    if response.meta.size != object.len {
        return Err(CsvTableError::from(CsvError::Changed { path: name }).into());
    }
    Ok(response.into_stream().map_err(move |error| to_error(error, name.clone())).boxed())
}

/// The physical line of the byte at `offset`, counted from 1. It reads the object up to there, so call it only for
/// errors.
async fn remote_line_at(context: &TaskContext, object: &RemoteObject, offset: u64) -> u64 {
    let mut lines = 1;
    if offset > 0
        && let Ok(mut chunks) = read_object(context, object, Some(0..offset)).await
    {
        while let Ok(Some(chunk)) = chunks.try_next().await {
            lines += memchr_iter(b'\n', &chunk).count() as u64;
        }
    }
    lines
}
