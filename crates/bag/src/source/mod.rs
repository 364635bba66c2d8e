//! File sources: lists a bag's input files and splits them into partitions. Splittable CSV is in `csv_files`.
//!
//! A line-oriented file is split every `block_bytes` bytes. A range owns the lines that start in it, and its reader
//! first skips to the next newline. Compressed files, files on servers without range requests, and Avro files are
//! streamed, one partition each. A Parquet file has one partition per row group.

mod array;
#[cfg(feature = "avro")]
mod avro;
mod csv;
#[cfg(test)]
mod format_tests;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
#[cfg(feature = "parquet")]
mod parquet;
mod read;
#[cfg(test)]
#[cfg(feature = "object-store")]
mod remote_tests;
#[cfg(test)]
mod tests;
mod xml;

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::lock::Mutex;
use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_macros::task;

pub(super) use read::{SkippedRecords, cause};

use super::BagError;
use crate::partition_size::partition_bytes_max;
use starling_files::Paths;
use starling_files::csv_parse::DialectOptions;
use starling_files::input::{Compression, InputFile, ReadError};

/// The minimum and maximum partition size in bytes. Each partition's output must be merged with the others, so there
/// are only enough partitions to keep all threads busy. Workers with little memory get smaller ones.
const BLOCK_BYTES: (u64, u64) = (16 << 20, 64 << 20);
/// The target number of partitions per cluster thread.
const BLOCKS_PER_THREAD: u64 = 8;

/// Input files, listed by a worker when the bag is first computed.
#[derive(Clone)]
pub(crate) struct SourceFiles {
    paths: Paths,
    pub(crate) reading: Arc<Reading>,
    cached_ranges: Arc<Mutex<Option<Arc<Vec<FileRange>>>>>,
}

/// The options for reading a bag's files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) format: SourceFormat,
    /// The size of a partition in bytes; 0 to derive it from the number of threads.
    pub(crate) block_bytes: u64,
    pub(crate) compression: Compression,
    pub(crate) line_bytes_max: u64,
    pub(crate) on_bad_record: BadRecordPolicy,
    /// The projection: the fields that the record type needs; `None` for all.
    pub(crate) wanted: Option<Vec<String>>,
}

/// The format of the files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SourceFormat {
    /// Lines of text, with the file's path if `with_path` is set.
    Text { not_utf8: TextErrors, with_path: bool },
    /// One JSON value per line.
    JsonLines,
    /// One XML element of this name per line, with its fields in attributes.
    XmlRows { element: String },
    /// CSV records, read from the file's start to its end.
    Csv { missing_columns: bool },
    /// Avro records.
    Avro,
    /// Parquet records.
    Parquet,
    /// One JSON array with all items.
    JsonArray,
    /// As [`Csv`](SourceFormat::Csv), with the user's options.
    CsvAs { missing_columns: bool, given: DialectOptions },
}

/// The policy for bad records, which cannot be deserialized into the item type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BadRecordPolicy {
    /// The computation fails.
    Fail,
    /// The record is skipped.
    Skip,
    /// The record becomes an item, an `Err`.
    Keep,
}

/// How to handle a line that is not UTF-8.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TextErrors {
    /// The computation fails. The error names the file, the line and the byte.
    #[default]
    Fail,
    /// Invalid bytes become `U+FFFD`.
    Lossy,
    /// The line is skipped. The number of such lines is logged.
    Skip,
}

/// A partition: a part of a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FileRange {
    pub(crate) file: InputFile,
    pub(crate) span: Span,
    pub(crate) reading: Arc<Reading>,
}

/// The part of a file that a partition covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Span {
    /// The lines that start in `start..end`.
    Bytes { start: u64, end: u64 },
    /// The whole file.
    Whole,
    /// A row group with its number, and the number of rows before it.
    RowGroup { number: u64, rows_before: u64 },
}

impl SourceFiles {
    pub(crate) fn new(paths: Paths, reading: Reading) -> SourceFiles {
        SourceFiles { paths, reading: Arc::new(reading), cached_ranges: Arc::default() }
    }

    /// Returns true if the items are records, which have no type until a closure takes them.
    pub(crate) fn is_untyped(&self) -> bool {
        !matches!(self.reading.format, SourceFormat::Text { .. })
    }

    #[inline(never)]
    pub(crate) fn ranges<'a>(&'a self, cluster: &'a Cluster) -> BoxFuture<'a, Result<Arc<Vec<FileRange>>, BagError>> {
        Box::pin(self.find_ranges(cluster))
    }

    async fn find_ranges(&self, cluster: &Cluster) -> Result<Arc<Vec<FileRange>>, BagError> {
        let mut cached_ranges = self.cached_ranges.lock().await;
        if let Some(ranges) = &*cached_ranges {
            return Ok(ranges.clone());
        }
        // The partition size depends on the workers, whose list may be empty during a scheduler failover.
        let nthreads: u32 = cluster.settled_workers().await?.iter().map(|info| info.nthreads).sum();
        let mut reading = (*self.reading).clone();
        let max_bytes =
            partition_bytes_max(cluster).filter(|max_bytes| reading.block_bytes == 0 && *max_bytes < BLOCK_BYTES.1);
        if let Some(max_bytes) = max_bytes {
            reading.block_bytes = max_bytes.min(BLOCK_BYTES.0);
        }
        let find_call = find::task(self.paths.0.clone(), reading, nthreads);
        let files = cluster.submit(find_call).result().await?;
        let range = |file: &InputFile, span| FileRange { file: file.clone(), span, reading: self.reading.clone() };
        let ranges = files.iter().flat_map(|(file, spans)| spans.iter().map(|span| range(file, *span)));
        let ranges = Arc::new(ranges.collect::<Vec<_>>());
        *cached_ranges = Some(ranges.clone());
        Ok(ranges)
    }
}

/// Finds the files at paths, patterns or URLs, and cuts each into partitions.
#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::source")]
fn find(names: Vec<String>, mut reading: Reading, nthreads: u32) -> Result<Vec<(InputFile, Vec<Span>)>, ReadError> {
    let mut files = Vec::new();
    for name in names {
        files.extend(InputFile::find(&name)?);
    }
    if reading.block_bytes == 0 {
        let total: u64 = files.iter().map(InputFile::len).sum();
        let target_partitions = u64::from(nthreads.max(1)) * BLOCKS_PER_THREAD;
        reading.block_bytes = (total / target_partitions).clamp(BLOCK_BYTES.0, BLOCK_BYTES.1);
    }
    let spans = |file: InputFile| reading.spans(&file).map(|spans| (file, spans));
    files.into_iter().map(spans).collect()
}

impl Reading {
    pub(crate) fn compression_of(&self, file: &InputFile) -> Compression {
        self.compression.of(file.path())
    }

    fn spans(&self, file: &InputFile) -> Result<Vec<Span>, ReadError> {
        match self.format {
            SourceFormat::Parquet => row_groups(file),
            SourceFormat::Avro | SourceFormat::Csv { .. } | SourceFormat::CsvAs { .. } | SourceFormat::JsonArray => {
                Ok(vec![Span::Whole])
            }
            SourceFormat::Text { .. } | SourceFormat::JsonLines | SourceFormat::XmlRows { .. } if file.len() == 0 => {
                Ok(Vec::new())
            }
            _ if self.compression_of(file) != Compression::None || !file.has_ranges() => Ok(vec![Span::Whole]),
            _ => {
                let step = usize::try_from(self.block_bytes).unwrap_or(usize::MAX);
                let starts = (0..file.len()).step_by(step);
                let span =
                    |start: u64| Span::Bytes { start, end: start.saturating_add(self.block_bytes).min(file.len()) };
                Ok(starts.map(span).collect())
            }
        }
    }
}

#[cfg(feature = "parquet")]
fn row_groups(file: &InputFile) -> Result<Vec<Span>, ReadError> {
    parquet::row_groups(file)
}

#[cfg(not(feature = "parquet"))]
fn row_groups(file: &InputFile) -> Result<Vec<Span>, ReadError> {
    Err(ReadError::NoFeature { what: format!("reading {} as Parquet", file.path()), feature: "parquet" })
}
