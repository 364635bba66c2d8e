//! The storage adapter through which `zarrs` reads and writes the files below one array's path or URL.

use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use starling_bag::ReadError;
use starling_files::blobs;
use starling_files::plain::is_url;
use starling_runtime::executor::stop_if_cancelled;
use zarrs::storage::byte_range::{ByteRange, ByteRangeIterator};
use zarrs::storage::{
    MaybeBytes, MaybeBytesIterator, OffsetBytesIterator, ReadableStorageTraits, StorageError, StoreKey, StorePrefix,
    WritableStorageTraits,
};

use super::fill_value::with_complex_default;
use super::json::quote_non_finite;

/// Byte ranges are coalesced if the gaps between them total at most this, or at most the requested bytes.
const GAP_BYTES_MAX: u64 = 256 << 10;

/// The directory or store prefix of an array. Each task has its own instance.
pub(crate) struct ZarrStorage {
    /// The path or URL, without a slash at the end.
    root: String,
    /// The file that was used last, for errors.
    last_path: Mutex<String>,
    /// True once a requested file was missing.
    has_missing_files: AtomicBool,
}

/// An error's message, followed by those of its sources.
pub(crate) fn with_sources(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }
    text
}

fn storage_error(error: ReadError) -> StorageError {
    StorageError::Other(with_sources(&error))
}

/// Rewrites JSON metadata into a form that `zarrs` accepts, unless it is corrupt.
fn normalize_metadata(text: &[u8]) -> Bytes {
    let text = quote_non_finite(text, "");
    serde_json::from_slice(&text).map_or(text.into(), |json| with_complex_default(json).to_string().into())
}

impl ZarrStorage {
    pub(crate) fn new(root: &str) -> ZarrStorage {
        ZarrStorage {
            root: root.to_owned(),
            last_path: Mutex::new(root.to_owned()),
            has_missing_files: AtomicBool::new(false),
        }
    }

    /// The path or URL of the file that was used last.
    pub(crate) fn last_path(&self) -> String {
        self.last_path.lock().clone()
    }

    /// True if a requested file was missing.
    pub(crate) fn has_missing_files(&self) -> bool {
        self.has_missing_files.load(Ordering::Relaxed)
    }

    /// Resolves a key to a path or URL, and records it for error messages.
    fn path(&self, key: &StoreKey) -> String {
        stop_if_cancelled();
        let path = format!("{}/{key}", self.root);
        self.last_path.lock().clone_from(&path);
        path
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<MaybeBytes, StorageError> {
        let bytes = blobs::read(path, range).map_err(storage_error)?;
        if bytes.is_none() {
            self.has_missing_files.store(true, Ordering::Relaxed);
        }
        Ok(bytes)
    }

    /// Resolves the ranges to offsets; `None` if the file is missing. Its size is requested only if a range needs it.
    fn bounds(&self, path: &str, ranges: &[ByteRange]) -> Result<Option<Vec<Range<u64>>>, StorageError> {
        let mut size = 0;
        if ranges.iter().any(|range| !matches!(range, ByteRange::FromStart(_, Some(_)))) {
            match blobs::size(path).map_err(storage_error)? {
                Some(found) => size = found,
                None => {
                    self.has_missing_files.store(true, Ordering::Relaxed);
                    return Ok(None);
                }
            }
        }
        // The ranges may come from a damaged file.
        let bounds = ranges.iter().map(|range| match range {
            ByteRange::FromStart(start, Some(len)) => start.checked_add(*len).map(|end| *start..end),
            ByteRange::FromStart(start, None) => (*start <= size).then_some(*start..size),
            ByteRange::Suffix(len) => size.checked_sub(*len).map(|start| start..size),
        });
        let bounds = bounds.collect::<Option<Vec<_>>>();
        bounds.map(Some).ok_or_else(|| StorageError::Other(format!("{path} is truncated")))
    }
}

impl ReadableStorageTraits for ZarrStorage {
    fn get(&self, key: &StoreKey) -> Result<MaybeBytes, StorageError> {
        let bytes = self.read(&self.path(key), None)?;
        let is_json = matches!(key.as_str(), "zarr.json" | ".zarray" | ".zattrs");
        Ok(bytes.map(|bytes| if is_json { normalize_metadata(&bytes) } else { bytes }))
    }

    fn get_partial_many<'a>(
        &'a self,
        key: &StoreKey,
        ranges: ByteRangeIterator<'a>,
    ) -> Result<MaybeBytesIterator<'a>, StorageError> {
        let path = self.path(key);
        let ranges: Vec<ByteRange> = ranges.collect();
        if ranges == [ByteRange::FromStart(0, None)] {
            let Some(bytes) = self.read(&path, None)? else { return Ok(None) };
            return Ok(Some(Box::new(std::iter::once(Ok(bytes)))));
        }
        let Some(bounds) = self.bounds(&path, &ranges)? else { return Ok(None) };
        let first = bounds.iter().map(|range| range.start).min().unwrap_or_default();
        let end = bounds.iter().map(|range| range.end).max().unwrap_or_default();
        let requested_bytes = bounds.iter().fold(0_u64, |sum, range| sum.saturating_add(range.end - range.start));
        let parts: Vec<Bytes> = if end - first <= requested_bytes.saturating_add(requested_bytes.max(GAP_BYTES_MAX)) {
            let Some(bytes) = self.read(&path, Some(first..end))? else { return Ok(None) };
            let part = |range: Range<u64>| bytes.slice((range.start - first) as usize..(range.end - first) as usize);
            bounds.into_iter().map(part).collect()
        } else {
            let parts = bounds.into_iter().map(|range| self.read(&path, Some(range)));
            let Some(parts) = parts.collect::<Result<Option<Vec<_>>, _>>()? else { return Ok(None) };
            parts
        };
        Ok(Some(Box::new(parts.into_iter().map(Ok::<_, StorageError>))))
    }

    fn size_key(&self, key: &StoreKey) -> Result<Option<u64>, StorageError> {
        blobs::size(&self.path(key)).map_err(storage_error)
    }

    fn supports_get_partial(&self) -> bool {
        true
    }
}

impl WritableStorageTraits for ZarrStorage {
    fn set(&self, key: &StoreKey, value: Bytes) -> Result<(), StorageError> {
        let path = self.path(key);
        // The temporary directory is removed when the write ends, and must not be recreated.
        if !is_url(&self.root) && !Path::new(&self.root).is_dir() {
            return Err(StorageError::Other("the write was aborted".to_owned()));
        }
        blobs::write(&path, value).map_err(storage_error)
    }

    fn set_partial_many(&self, _: &StoreKey, _: OffsetBytesIterator<'_>) -> Result<(), StorageError> {
        Err(StorageError::Unsupported("only whole chunks are written".to_owned()))
    }

    fn erase(&self, key: &StoreKey) -> Result<(), StorageError> {
        blobs::remove(&self.path(key)).map_err(storage_error)
    }

    fn erase_prefix(&self, _: &StorePrefix) -> Result<(), StorageError> {
        Err(StorageError::Unsupported("only single chunks are removed".to_owned()))
    }

    fn supports_set_partial(&self) -> bool {
        false
    }
}
