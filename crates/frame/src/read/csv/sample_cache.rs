//! The samples of the files that a client has looked at, so that their types are inferred once.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher};
use std::io::Read;

use parking_lot::Mutex;
use starling_bag::csv_files::{CsvError, FileStamp};
use starling_macros::task;

use super::CsvTableError;
use super::options::{Compression, Format};
use super::partitioning::FilePlace;
use super::tasks::Sample;

/// The number of columns of all samples together. Beyond it the cache starts over.
const COLUMNS_MAX: usize = 1 << 18;
/// The number of columns that an entry itself counts for.
const ENTRY_COLUMNS: usize = 8;

/// A smaller file is sampled as quickly as it is recognized.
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

/// All that a sample depends on. The place has the file's size and modification time.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct SampleKey {
    pub(super) place: FilePlace,
    /// The [`fingerprint_file`] of a local file. Copies and archives keep times, so these do not show every change.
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
        // A server's times have whole seconds, or are missing, so only a tag shows every change.
        if matches!(&key.place, FilePlace::Remote(object) if object.etag.is_none()) {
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
