//! Scratch files for tasks, such as the runs of an external sort. They live in the spill directory, count toward the
//! spill limit, and are cleaned up with it after a crash.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use super::Store;
use super::disk::SpillDirectory;
use super::split_file::SplitFile;

/// An append-only temporary file, written by one thread at a time. It is deleted when dropped.
pub struct ScratchFile {
    /// Weak, since a value in the store may own the file.
    store: Weak<Store>,
    disk: Arc<SpillDirectory>,
    file_id: u64,
    file: SplitFile,
    nbytes: AtomicU64,
}

/// The location and checksum of a block in a scratch file.
#[derive(Clone, Copy, Debug)]
pub struct ScratchBlock {
    offset: u64,
    length: usize,
    checksum: u32,
}

impl ScratchFile {
    pub(super) fn create(store: &Arc<Store>, disk: &Arc<SpillDirectory>) -> io::Result<ScratchFile> {
        let (file_id, file) = disk.create_file()?;
        let (store, disk) = (Arc::downgrade(store), Arc::clone(disk));
        Ok(ScratchFile { store, disk, file_id, file, nbytes: AtomicU64::new(0) })
    }

    /// The size of the file in bytes.
    pub fn nbytes(&self) -> u64 {
        self.nbytes.load(Ordering::Acquire)
    }

    /// Appends `bytes`.
    ///
    /// # Errors
    /// If the disk is full, or the limit of spilled bytes is reached ([`super::MemoryConfig::spill_limit`]). The file
    /// stays unchanged.
    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let written = self.try_append(bytes);
        if written.is_err() && self.store.upgrade().is_some_and(|store| store.drop_disk_copies()) {
            return self.try_append(bytes);
        }
        written
    }

    fn try_append(&self, bytes: &[u8]) -> io::Result<()> {
        let offset = self.nbytes.load(Ordering::Relaxed);
        self.disk.reserve(bytes.len() as u64)?;
        if let Err(error) = self.file.write_all_at(bytes, offset) {
            // The bytes of a failed write are never read, and the next append overwrites them.
            self.disk.release_bytes(bytes.len() as u64);
            return Err(error);
        }
        self.nbytes.store(offset + bytes.len() as u64, Ordering::Release);
        Ok(())
    }

    /// Appends `bytes` as a checksummed block that can be read on its own.
    ///
    /// # Errors
    /// Those of [`append`](ScratchFile::append).
    pub fn append_block(&self, bytes: &[u8]) -> io::Result<ScratchBlock> {
        let offset = self.nbytes.load(Ordering::Relaxed);
        self.append(bytes)?;
        Ok(ScratchBlock { offset, length: bytes.len(), checksum: crc32fast::hash(bytes) })
    }

    /// Reads a block of this file.
    ///
    /// # Errors
    /// If the block cannot be read, or is not what was written.
    pub fn read_block(&self, block: &ScratchBlock) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; block.length];
        self.file.read_exact_at(&mut bytes, block.offset)?;
        if crc32fast::hash(&bytes) != block.checksum {
            let message = "the spilled data is damaged: its checksum does not match; check the disk, or pass another \
                 --spill-directory";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(bytes)
    }

    /// Reads up to `max` bytes at `offset`. Returns no bytes at the end of the file.
    pub fn read_at(&self, offset: u64, max: usize) -> io::Result<Vec<u8>> {
        let remaining = self.nbytes().saturating_sub(offset);
        let mut bytes = vec![0; remaining.min(max as u64) as usize];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}

impl std::fmt::Debug for ScratchFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ScratchFile({}, {} bytes)", self.file_id, self.nbytes())
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        self.disk.move_to_trash(self.file_id, self.nbytes());
    }
}
