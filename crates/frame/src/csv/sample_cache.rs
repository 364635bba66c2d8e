//! The samples of the files that a client has looked at, so that their types are inferred once.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use super::options::{Compression, Format};
use super::part::FilePlace;
use super::tasks::Sample;

/// The number of columns of all samples together. Beyond it the cache starts anew.
const COLUMNS_MAX: usize = 1 << 18;
/// The number of columns that an entry itself counts for.
const ENTRY_COLUMNS: usize = 8;

/// All that a sample depends on. The place has the file's size and modification time.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct SampleKey {
    pub(super) place: FilePlace,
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner).samples.get(key).cloned()
    }

    pub(super) fn put(&self, key: SampleKey, sample: &Sample) {
        // A server's times have whole seconds, or are missing, so only a tag shows every change.
        if matches!(&key.place, FilePlace::Remote(object) if object.etag.is_none()) {
            return;
        }
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cached.columns >= COLUMNS_MAX {
            *cached = CachedSamples::default();
        }
        cached.columns += sample.columns.len() + ENTRY_COLUMNS;
        cached.samples.insert(key, sample.clone());
    }
}
