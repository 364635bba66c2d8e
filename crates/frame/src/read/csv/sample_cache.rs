//! A per-client cache of file samples, so that a file's types are inferred only once.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher};
use std::io::Read;

use parking_lot::Mutex;
use starling_bag::csv_files::{CsvError, FileStamp};
use starling_macros::task;

use super::CsvTableError;
use super::options::{Compression, Format};
use super::partitioning::FileLocation;
use super::tasks::Sample;

/// The capacity, in columns over all samples. A full cache is cleared.
const COLUMNS_MAX: usize = 1 << 18;
/// The fixed overhead of an entry, in columns.
const ENTRY_COLUMNS: usize = 8;

/// Smaller files are not cached: sampling them is as fast as fingerprinting them.
pub(super) const CACHED_BYTES_MIN: u64 = 16 << 10;
const FINGERPRINT_BYTES: u64 = 256 << 10;

/// A hash of the beginning of a file, with its header and first records.
#[task(crate = starling_runtime, json = false, module = "starling_frame::csv::sample_cache")]
pub(super) fn fingerprint_file(file: &FileStamp) -> Result<u64, CsvTableError> {
    let mut bytes = Vec::new();
    let read = file.open(0, file.len.min(FINGERPRINT_BYTES))?.read_to_end(&mut bytes);
    read.map_err(|source| CsvError::Io { path: file.path.clone(), source })?;
    let mut hasher = DefaultHasher::new();
    hasher.write(&bytes);
    Ok(hasher.finish())
}

/// Everything that a sample depends on. `location` includes the file's size and modification time.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct SampleKey {
    pub(super) location: FileLocation,
    /// The [`fingerprint_file`] of a local file. Copies and archives preserve timestamps, which so miss some changes.
    pub(super) fingerprint: Option<u64>,
    pub(super) format: Format,
    pub(super) compression: Compression,
    pub(super) records: usize,
}

#[derive(Default)]
pub(super) struct SampleCache(Mutex<CachedSamples>);

#[derive(Default)]
struct CachedSamples {
    samples: HashMap<SampleKey, Sample>,
    columns: usize,
}

impl SampleCache {
    pub(super) fn get(&self, key: &SampleKey) -> Option<Sample> {
        self.0.lock().samples.get(key).cloned()
    }

    pub(super) fn put(&self, key: SampleKey, sample: &Sample) {
        // A server's timestamps have one-second resolution or are missing, so only an ETag detects every change.
        if matches!(&key.location, FileLocation::Remote(object) if object.etag.is_none()) {
            return;
        }
        let mut cached = self.0.lock();
        if cached.columns >= COLUMNS_MAX {
            *cached = CachedSamples::default();
        }
        cached.columns += sample.columns.len() + ENTRY_COLUMNS;
        cached.samples.insert(key, sample.clone());
    }
}
