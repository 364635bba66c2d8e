//! Finds record boundaries at which a CSV file can be split. They are computed once per file, and cached by the client.
//!
//! Tasks scan local files, several blocks each. The client scans remote objects with concurrent requests, so these are
//! read twice: here, and by the query. A file with inconsistent quotes is read as one range, with a warning.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::execution::TaskContext;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use starling_client::Cluster;

use super::CsvTableError;

use super::partitioning::{FileLocation, FilePart, RemoteObject, TableFile};
use super::source;
use super::table::on_file_holders;
use starling_bag::csv_files::{BlockScan, BlocksScanner, CsvError, scan_task, verified_record_ends};
use starling_files::csv_parse::Punctuation;

/// The approximate number of bytes that one task scans.
const TASK_BYTES: u64 = 16 << 20;

/// The largest block. Partitions can be balanced to this size.
const BLOCK_BYTES_MAX: u64 = 4 << 20;

/// The smallest block.
const BLOCK_BYTES_MIN: u64 = 1 << 10;

/// The number of blocks in a file, unless they would be too large or too small.
const TARGET_BLOCKS: u64 = 256;

/// The number of simultaneous requests to a store.
const REQUEST_CONCURRENCY: usize = 8;

/// The offsets at which a file can be split.
#[derive(Debug, Default)]
pub(super) struct SplitPoints {
    /// The end offsets of records, ascending. Empty if the file must not be split.
    ends: Vec<u64>,
    /// The reason why the file is not split, if that is unexpected.
    pub(super) warning: Option<String>,
}

impl SplitPoints {
    /// The byte ranges of file number `file` of the table. Its header ends at `data_start`.
    pub(super) fn ranges(&self, file: usize, data_start: u64, len: u64) -> impl Iterator<Item = FilePart> + Clone + '_ {
        // A range that began before the end of the header would read the header as a row.
        let offsets = self.ends.iter().copied().filter(move |end| *end >= data_start);
        let starts = std::iter::once(0).chain(offsets.clone());
        let ends = offsets.chain(std::iter::once(len));
        starts.zip(ends).map(move |(start, end)| FilePart { file, start, end }).filter(|part| part.start < part.end)
    }

    pub(super) fn of(name: &str, marks: Punctuation, block_bytes: u64, scans: &[BlockScan]) -> SplitPoints {
        match verified_record_ends(name, marks, block_bytes, scans) {
            Ok(ends) => SplitPoints { ends, warning: None },
            Err(warning) => SplitPoints { ends: Vec::new(), warning: Some(warning) },
        }
    }
}

/// The split points that a client has computed.
#[derive(Default)]
pub(super) struct SplitPointCache(Mutex<HashMap<(FileLocation, Punctuation, u64), Arc<SplitPoints>>>);

/// The largest number of files in the cache.
const CACHED_FILES_MAX: usize = 16_384;

impl SplitPointCache {
    fn get(&self, key: &(FileLocation, Punctuation, u64)) -> Option<Arc<SplitPoints>> {
        self.0.lock().get(key).cloned()
    }

    fn put(&self, key: (FileLocation, Punctuation, u64), split_points: &Arc<SplitPoints>) {
        let mut cache = self.0.lock();
        if cache.len() >= CACHED_FILES_MAX {
            cache.clear();
        }
        cache.insert(key, Arc::clone(split_points));
    }
}

/// The split points of `file`, for ranges of at least `bytes_min` bytes.
pub(super) async fn find_split_points(
    cluster: &Cluster,
    context: &TaskContext,
    file: &TableFile,
    bytes_min: u64,
    reuse: bool,
) -> Result<Arc<SplitPoints>, CsvTableError> {
    let len = file.location.len();
    let block_bytes =
        (len / TARGET_BLOCKS).clamp(bytes_min.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX / 16), BLOCK_BYTES_MAX);
    if !file.compression.is_none() || !file.dialect.is_cuttable() || len <= bytes_min.max(block_bytes) {
        return Ok(Arc::default());
    }
    let marks = file.dialect.marks;
    let cache = cluster.extension(SplitPointCache::default);
    let key = (file.location.clone(), marks, block_bytes);
    if reuse && let Some(split_points) = cache.get(&key) {
        return Ok(split_points);
    }
    let blocks_per_task = (TASK_BYTES / block_bytes).max(1);
    let first_blocks = (0..len.div_ceil(block_bytes)).step_by(blocks_per_task as usize);
    let scans = match &file.location {
        FileLocation::Local(stamp) => {
            let tasks: Vec<_> = first_blocks
                .map(|first| scan_task::task(stamp.clone(), marks, block_bytes, first, blocks_per_task))
                .map(|scan| cluster.submit(on_file_holders(cluster, scan, stamp)))
                .collect();
            cluster.gather(&tasks).await?.concat()
        }
        FileLocation::Remote(object) => {
            let scans =
                first_blocks.map(|first| scan_object(context, object, marks, block_bytes, first, blocks_per_task));
            stream::iter(scans).buffered(REQUEST_CONCURRENCY).try_concat().await?
        }
    };
    let split_points = Arc::new(SplitPoints::of(&file.location.name(), marks, block_bytes, &scans));
    cache.put(key, &split_points);
    Ok(split_points)
}

/// Scans `count` blocks of an object, beginning with block `first`.
async fn scan_object(
    context: &TaskContext,
    object: &RemoteObject,
    marks: Punctuation,
    block_bytes: u64,
    first: u64,
    count: u64,
) -> Result<Vec<BlockScan>, CsvTableError> {
    let to_error = |source| CsvTableError::Store { url: format!("{}{}", object.store, object.path), source };
    let start = first * block_bytes;
    let end = (start + count * block_bytes).min(object.len);
    let mut scanner = BlocksScanner::new(marks, block_bytes, start..end);
    let mut chunks = source::read_object(context, object, Some(start..end)).await.map_err(to_error)?;
    while let Some(chunk) = chunks.try_next().await.map_err(to_error)? {
        scanner.update(&chunk);
    }
    let changed = || CsvError::Changed { path: format!("{}{}", object.store, object.path) }.into();
    scanner.finish().ok_or_else(changed)
}
