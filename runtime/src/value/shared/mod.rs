//! Shared memory regions for zero-copy exchange between processes on one host. A region is written once, sealed, and
//! then mapped by every process that has its file descriptor.
//!
//! A killed process leaks nothing, since the kernel frees a region with its last descriptor or mapping. `pool` has
//! reusable segments. Other systems than Linux have no seals: there a region is a temporary file that readers copy.

mod pool;
mod replicas;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, LazyLock, Weak};

use bytes::Bytes;
use memmap2::Mmap;
use parking_lot::{Mutex, MutexGuard};

pub use self::pool::{Segment, SegmentPool};
use self::replicas::MappingCount;
pub(crate) use self::replicas::duplicate_bytes;
use crate::os::proc::ProcFs;
use crate::os::shared_file;

/// The alignment of buffers in bytes, as Arrow recommends.
pub(crate) const ALIGNMENT: u64 = 64;

/// The maximum number of mapped regions, since each needs a file descriptor. Beyond it, regions are copied.
static MAPPED_MAX: LazyLock<usize> = LazyLock::new(|| {
    let open_files = ProcFs::system().soft_limits().open_files;
    open_files.map_or(MAPPED_LIMIT, |files| MAPPED_LIMIT.min(files as usize / 4))
});

/// The cap on mapped regions, regardless of the descriptor limit. Linux allows 65,530 mappings by default.
const MAPPED_LIMIT: usize = 16 * 1024;

/// All and only the regions mapped in this process, by start address.
static MAPPED: Mutex<BTreeMap<usize, MappedRegion>> = Mutex::new(BTreeMap::new());

struct MappedRegion {
    file: Arc<File>,
    nbytes: usize,
    /// The mapping, with a strong reference for each of its users.
    mapping: Weak<Mapping>,
    count: MappingCount,
}

fn mapped() -> MutexGuard<'static, BTreeMap<usize, MappedRegion>> {
    MAPPED.lock()
}

/// The total size of the regions mapped in this process.
pub(crate) fn mapped_bytes() -> u64 {
    mapped().values().map(|region| region.nbytes as u64).sum()
}

/// Like [`mapped_bytes`], but a region that is mapped several times counts once. Calls `fstat` on each file.
pub(crate) fn distinct_mapped_bytes() -> u64 {
    let files: Vec<Weak<File>> = mapped().values().map(|region| Arc::downgrade(&region.file)).collect();
    let metadata = files.iter().filter_map(|file| file.upgrade()?.metadata().ok());
    metadata.map(|it| (it.ino(), it.len())).collect::<BTreeMap<_, _>>().values().sum()
}

/// The location of a byte range in shared memory.
pub struct SharedLocation {
    /// The region's file. All locations in one region share the `Arc`.
    pub file: Arc<File>,
    /// The offset in the region.
    pub offset: u64,
    /// The size of the region in bytes.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) memory_nbytes: u64,
}

impl SharedLocation {
    /// Seals the memory if it is a segment, so that any process may get its file.
    pub fn seal(&self) -> io::Result<()> {
        shared_file::seal(&self.file)
            .or_else(|error| if shared_file::is_sealed(&self.file) { Ok(()) } else { Err(error) })
    }

    /// A descriptor for a task process of this worker to read. A segment can be reused once that process closes it.
    pub fn file_for_task(&self) -> io::Result<File> {
        if shared_file::is_sealed(&self.file) {
            self.file.try_clone()
        } else {
            shared_file::reopen_locked(&self.file, false)
        }
    }
}

/// The shared memory in which `bytes` lie, and their offset there.
fn find_region<'a>(mapped: &'a BTreeMap<usize, MappedRegion>, bytes: &Bytes) -> Option<(&'a MappedRegion, usize)> {
    // Non-empty `Bytes` keep their memory alive, so an address within a mapping belongs to that mapping.
    let address = (!bytes.is_empty()).then_some(bytes.as_ptr() as usize)?;
    let (start, region) = mapped.range(..=address).next_back()?;
    let offset = address - start;
    (offset + bytes.len() <= region.nbytes).then_some((region, offset))
}

/// The location of `bytes`, if they are in shared memory.
pub fn shared_location(bytes: &Bytes) -> Option<SharedLocation> {
    let mapped = mapped();
    let (region, offset) = find_region(&mapped, bytes)?;
    Some(SharedLocation { file: Arc::clone(&region.file), offset: offset as u64, memory_nbytes: region.nbytes as u64 })
}

/// Records that a store counts `bytes` as a replica, if they are in shared memory. See [`duplicate_bytes`].
pub(crate) fn mark_replica(bytes: &Bytes) {
    let mut mapped = mapped();
    let start = find_region(&mapped, bytes).map(|(_, offset)| bytes.as_ptr() as usize - offset);
    if let Some(region) = start.and_then(|start| mapped.get_mut(&start)) {
        region.count.add_replica_bytes(bytes.len() as u64, region.nbytes as u64);
    }
}

/// Clones `bytes` for another user. For shared memory, [`has_other_users`] then detects the clone.
pub(crate) fn clone_tracked(bytes: &Bytes) -> Bytes {
    // `Bytes::is_unique` is always false for shared memory.
    if bytes.is_unique() {
        return bytes.clone();
    }
    let mapped = mapped();
    let handle = find_region(&mapped, bytes).and_then(|(region, offset)| {
        // `bytes` keeps the mapping alive, so it cannot be unmapped here, while the table is locked.
        let user = MappingUser(region.mapping.upgrade()?);
        Some(Bytes::from_owner(user).slice(offset..offset + bytes.len()))
    });
    handle.unwrap_or_else(|| bytes.clone())
}

/// True if the shared memory in which `bytes` lie has several users. `None` for bytes elsewhere.
pub(crate) fn has_other_users(bytes: &Bytes) -> Option<bool> {
    let mapped = mapped();
    find_region(&mapped, bytes).map(|(region, _)| region.mapping.strong_count() > 1)
}

/// False if [`open`] would copy the next region.
pub fn can_map() -> bool {
    !crate::os::is_portable() && mapped().len() < *MAPPED_MAX
}

/// Maps a sealed region of at most `nbytes_max` bytes. Copies it instead if too many are mapped or `mmap` fails.
pub fn open(file: File, nbytes_max: u64) -> io::Result<Bytes> {
    let nbytes = file.metadata()?.len();
    if nbytes > nbytes_max {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the shared memory is larger than the limit"));
    }
    map_or_copy(Arc::new(file), nbytes, None)
}

/// The bytes of a file that is sealed, or that of `segment`.
fn map_or_copy(file: Arc<File>, nbytes: u64, segment: Option<Segment>) -> io::Result<Bytes> {
    if mapped().len() >= *MAPPED_MAX {
        return copy(&file, nbytes);
    }
    let map = if segment.is_some() { shared_file::map_segment } else { shared_file::map };
    let memory = match map(&file) {
        Err(error) if error.kind() != io::ErrorKind::InvalidData => return copy(&file, nbytes),
        mapped => mapped?,
    };
    let count = MappingCount::new(file.metadata()?.ino());
    let mapping = Arc::new(Mapping { memory, _segment: segment });
    let (nbytes, weak) = (mapping.memory.len(), Arc::downgrade(&mapping));
    mapped().insert(mapping.start(), MappedRegion { file, nbytes, mapping: weak, count });
    Ok(Bytes::from_owner(MappingUser(mapping)))
}

fn copy(file: &File, nbytes: u64) -> io::Result<Bytes> {
    let mut bytes = try_zeroed(nbytes)?;
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes.into())
}

/// A zeroed buffer, or an error where `vec!` would abort, as under `ulimit -v`.
pub(crate) fn try_zeroed(nbytes: u64) -> io::Result<Vec<u8>> {
    let nbytes = usize::try_from(nbytes).map_err(|_| io::ErrorKind::OutOfMemory)?;
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(nbytes)?;
    bytes.resize(nbytes, 0);
    Ok(bytes)
}

/// A mapping with an entry in [`MAPPED`].
struct Mapping {
    memory: Mmap,
    /// Returns to its pool after the memory is unmapped.
    _segment: Option<Segment>,
}

impl Mapping {
    fn start(&self) -> usize {
        self.memory.as_ptr() as usize
    }
}

/// The owner of bytes in a mapping.
struct MappingUser(Arc<Mapping>);

impl AsRef<[u8]> for MappingUser {
    fn as_ref(&self) -> &[u8] {
        &self.0.memory
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // The entry goes first, because the address may be used again as soon as the memory is unmapped.
        let entry = mapped().remove(&self.start());
        drop(entry);
    }
}

/// A region that is being written. It is private to this process until it is sealed.
pub struct SharedWriter {
    file: File,
    nbytes: u64,
    /// The bytes that follow those in the file, once [`io::Write`] has reached the file size limit.
    overflow: Vec<u8>,
}

impl SharedWriter {
    /// Creates an empty region.
    pub fn create() -> io::Result<SharedWriter> {
        SharedWriter::for_at_least(0)
    }

    /// Creates an empty region for at least `nbytes` bytes. The size hint makes large regions faster.
    pub fn for_at_least(nbytes: usize) -> io::Result<SharedWriter> {
        Ok(SharedWriter { file: shared_file::create(nbytes)?, nbytes: 0, overflow: Vec::new() })
    }

    /// Appends `bytes`. An error leaves the region unchanged.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.nbytes)?;
        self.nbytes += bytes.len() as u64;
        Ok(())
    }

    /// Appends `bytes` at the next aligned offset, and returns that offset.
    pub fn append_buffer(&mut self, bytes: &[u8]) -> io::Result<u64> {
        self.nbytes = self.nbytes.next_multiple_of(ALIGNMENT);
        let offset = self.nbytes;
        self.append(bytes)?;
        Ok(offset)
    }

    /// The unsealed file, for readers that trust the writer.
    pub fn into_file(self) -> File {
        self.file
    }

    /// Seals the region, after which no process can modify it, including this one.
    pub fn seal(self) -> io::Result<File> {
        if !self.overflow.is_empty() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        shared_file::seal(&self.file)?;
        Ok(self.file)
    }

    /// The bytes written, in place, or copied if the system does not seal the memory.
    pub fn finish(self) -> io::Result<Bytes> {
        if !self.overflow.is_empty() {
            return self.copy_to_heap().map(Bytes::from);
        }
        match shared_file::seal(&self.file) {
            Ok(()) => open(self.file, u64::MAX),
            Err(error) => {
                tracing::debug!(%error, "a buffer is not shared with other processes");
                self.copy_to_heap().map(Bytes::from)
            }
        }
    }

    /// Copies the bytes written so far into private memory.
    pub(crate) fn copy_to_heap(self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.nbytes as usize];
        self.file.read_exact_at(&mut bytes, 0)?;
        bytes.extend_from_slice(&self.overflow);
        Ok(bytes)
    }
}

impl io::Write for SharedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.overflow.is_empty() {
            match self.append(bytes) {
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {}
                appended => return appended.map(|()| bytes.len()),
            }
        }
        self.overflow.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    fn sealed(buffers: &[&[u8]]) -> (File, Vec<u64>) {
        let mut writer = SharedWriter::create().unwrap();
        let offsets = buffers.iter().map(|buffer| writer.append_buffer(buffer).unwrap()).collect();
        (writer.seal().unwrap(), offsets)
    }

    #[test]
    fn two_readers_map_the_same_region() {
        let (file, offsets) = sealed(&[b"first", &[7; 100_000]]);
        assert_eq!(offsets, [0, 64]);
        let first = open(file.try_clone().unwrap(), 1 << 20).unwrap();
        let second = open(file, 1 << 20).unwrap();
        assert_eq!(first, second);
        assert_ne!(first.as_ptr(), second.as_ptr());
        assert_eq!((&first[..5], first[64], first.len()), (&b"first"[..], 7, 100_064));
    }

    #[test]
    fn a_slice_of_shared_memory_is_found_for_as_long_as_it_lives() {
        let (file, _) = sealed(&[&[1; 10_000]]);
        let bytes = open(file, 1 << 20).unwrap().slice(100..200);
        let location = shared_location(&bytes).unwrap();
        assert_eq!((location.offset, location.memory_nbytes), (100, 10_000));
        let file = Arc::downgrade(&location.file);
        drop((location, bytes));
        assert!(file.upgrade().is_none());
    }

    #[test]
    fn bytes_of_the_heap_are_not_shared() {
        assert!(shared_location(&Bytes::from(vec![1; 100_000])).is_none());
    }

    #[test]
    fn an_unsealed_region_is_not_mapped() {
        let mut writer = SharedWriter::create().unwrap();
        writer.append(b"text").unwrap();
        assert_eq!(open(writer.file, 100).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn sealed_memory_cannot_be_written() {
        let (file, _) = sealed(&[b"text"]);
        assert!(file.write_all_at(b"T", 0).is_err());
    }

    #[test]
    fn memory_beyond_the_limit_is_refused() {
        let (file, _) = sealed(&[&[1; 101]]);
        assert!(open(file, 100).is_err());
    }
}
