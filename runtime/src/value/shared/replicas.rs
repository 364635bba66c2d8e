//! Counts the shared memory that several stores of this process hold, so that a limit that they share counts it once.
//!
//! A worker that fetches a large value from another one in its process maps the same file again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// All and only the mapped files, by inode.
static FILES: Mutex<BTreeMap<u64, FileUse>> = Mutex::new(BTreeMap::new());
/// The sum of [`FileUse::duplicate_bytes`].
static DUPLICATE_BYTES: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy, Default)]
struct FileUse {
    mappings: u64,
    /// The number of mappings that hold a replica, and the bytes of these replicas.
    replicas: u64,
    replica_bytes: u64,
}

impl FileUse {
    /// One replica counts in full once the original is gone.
    fn duplicate_bytes(self) -> u64 {
        let original_bytes = if self.replicas == self.mappings { self.replica_bytes / self.replicas.max(1) } else { 0 };
        self.replica_bytes - original_bytes
    }
}

/// One mapping of a file. It counts until it is dropped.
pub(super) struct MappingCount {
    inode: u64,
    replica_bytes: u64,
}

impl MappingCount {
    pub(super) fn new(inode: u64) -> MappingCount {
        update(inode, |file| file.mappings += 1);
        MappingCount { inode, replica_bytes: 0 }
    }

    /// Records that this many more of the mapping's `mapped_bytes` belong to a replica.
    pub(super) fn add_replica_bytes(&mut self, nbytes: u64, mapped_bytes: u64) {
        let added = nbytes.min(mapped_bytes - self.replica_bytes);
        update(self.inode, |file| {
            file.replicas += u64::from(self.replica_bytes == 0 && added > 0);
            file.replica_bytes += added;
        });
        self.replica_bytes += added;
    }
}

impl Drop for MappingCount {
    fn drop(&mut self) {
        update(self.inode, |file| {
            file.mappings -= 1;
            file.replicas -= u64::from(self.replica_bytes > 0);
            file.replica_bytes -= self.replica_bytes;
        });
    }
}

fn update(inode: u64, change: impl FnOnce(&mut FileUse)) {
    let mut files = FILES.lock();
    let file = files.entry(inode).or_default();
    let other_bytes = duplicate_bytes() - file.duplicate_bytes();
    change(file);
    DUPLICATE_BYTES.store(other_bytes + file.duplicate_bytes(), Ordering::Relaxed);
    if file.mappings == 0 {
        files.remove(&inode);
    }
}

/// The bytes of replicas that occupy no memory of their own.
pub(crate) fn duplicate_bytes() -> u64 {
    DUPLICATE_BYTES.load(Ordering::Relaxed)
}
