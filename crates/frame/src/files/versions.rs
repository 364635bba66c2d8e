//! Encodes a file's version in its modification time, for cache invalidation.
//!
//! DataFusion caches footers and statistics by path, size and time, and a plan carries nothing else to workers. But
//! archives and copies preserve the time, and object stores report whole seconds, so a replaced file can match in all
//! three. So a sub-millisecond offset is added to the time: a hash of the inode and ctime, or of the ETag.

use std::fs::Metadata;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::os::unix::fs::MetadataExt;

use chrono::{DateTime, TimeDelta, Utc};
use object_store::ObjectMeta;

pub(super) const NANOS_PER_MILLI: u64 = 1_000_000;

/// The time of a file on the workers' disks. `local_copy` is that file on the client's disk.
pub(super) fn file_version(modified: DateTime<Utc>, local_copy: Option<&Metadata>) -> DateTime<Utc> {
    match local_copy {
        Some(file) if (file.ctime(), file.ctime_nsec()) == (file.mtime(), file.mtime_nsec()) => modified,
        // No program can set the ctime.
        Some(file) => with_version(modified, (file.ino(), file.ctime(), file.ctime_nsec())),
        // Workers do not report the ctime. Whole seconds identify no version, so each lookup counts as a new one.
        None if modified.timestamp_subsec_nanos() == 0 => new_version(modified),
        None => modified,
    }
}

/// A time that matches no cached footer.
pub(super) fn new_version(modified: DateTime<Utc>) -> DateTime<Utc> {
    with_version(modified, rand::random::<u64>())
}

/// Adds the entity tag of a remote object to its time.
pub(super) fn with_object_version(mut object: ObjectMeta) -> ObjectMeta {
    let is_whole_millis = u64::from(object.last_modified.timestamp_subsec_nanos()).is_multiple_of(NANOS_PER_MILLI);
    if let Some(tag) = object.e_tag.as_deref().filter(|_| is_whole_millis) {
        // Some stores quote the tag in a header, but not in a listing.
        object.last_modified = with_version(object.last_modified, tag.trim_matches('"'));
    }
    object
}

fn with_version(time: DateTime<Utc>, version: impl Hash) -> DateTime<Utc> {
    let nanos = BuildHasherDefault::<DefaultHasher>::default().hash_one(version) % NANOS_PER_MILLI;
    time.checked_add_signed(TimeDelta::nanoseconds(nanos as i64)).unwrap_or(time)
}
