//! Memory that the processes of one host share: written once, sealed, and then read in place by every process that has
//! its file.
//!
//! Nothing is left behind when a process is killed, since the system frees the memory with the last file or mapping of
//! it. The module `pool` has the memory that is used again. Systems other than Linux have no seals: there the memory is
//! a temporary file, and readers copy it.

mod pool;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, LazyLock, Weak};

use bytes::Bytes;
use memmap2::Mmap;
use parking_lot::{Mutex, MutexGuard};

pub use self::pool::{Segment, SegmentPool};
use crate::os::proc::ProcFs;
use crate::os::shared_file;

/// The boundary in bytes at which buffers begin. Arrow wants its columns there.
pub(crate) const ALIGNMENT: u64 = 64;

/// The largest number of memories that are mapped at a time, since each needs an open file. Beyond it, bytes are
/// copied.
static MAPPED_MAX: LazyLock<usize> = LazyLock::new(|| {
    let open_files = ProcFs::system().soft_limits().open_files;
    open_files.map_or(MAPPED_LIMIT, |files| MAPPED_LIMIT.min(files as usize / 4))
});

/// The largest number of mapped memories whatever the limit of open files. Systems allow 65,530 mappings by default.
const MAPPED_LIMIT: usize = 16 * 1024;

/// All and only the memories that are mapped here, by their first address.
static MAPPED: Mutex<BTreeMap<usize, MappedMemory>> = Mutex::new(BTreeMap::new());

struct MappedMemory {
    file: Arc<File>,
    nbytes: usize,
    /// The mapping, with a strong reference for each of its users.
    mapping: Weak<Mapping>,
}

fn mapped() -> MutexGuard<'static, BTreeMap<usize, MappedMemory>> {
    MAPPED.lock()
}

/// The bytes of all memories that are mapped here.
pub(crate) fn mapped_bytes() -> u64 {
    mapped().values().map(|memory| memory.nbytes as u64).sum()
}

/// As [`mapped_bytes`], but a memory that is mapped several times counts once. It asks the system about each file.
pub(crate) fn distinct_mapped_bytes() -> u64 {
    let files: Vec<Weak<File>> = mapped().values().map(|memory| Arc::downgrade(&memory.file)).collect();
    let metadata = files.iter().filter_map(|file| file.upgrade()?.metadata().ok());
    metadata.map(|it| (it.ino(), it.len())).collect::<BTreeMap<_, _>>().values().sum()
}

/// The place of some bytes in shared memory.
pub struct SharedPlace {
    /// The memory. All places in it have the same `Arc`.
    pub file: Arc<File>,
    /// The number of bytes before these.
    pub offset: u64,
    /// The size of the whole memory in bytes.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) memory_nbytes: u64,
}

impl SharedPlace {
    /// Seals the memory if it is a segment, so that any process may get its file.
    pub fn seal(&self) -> io::Result<()> {
        shared_file::seal(&self.file)
            .or_else(|error| if shared_file::is_sealed(&self.file) { Ok(()) } else { Err(error) })
    }

    /// The file for a process of this worker to read. A segment can be used again once that has let go of it.
    pub fn file_for_task(&self) -> io::Result<File> {
        if shared_file::is_sealed(&self.file) {
            self.file.try_clone()
        } else {
            shared_file::reopen_locked(&self.file, false)
        }
    }
}

/// The shared memory in which `bytes` lie, and their offset there.
fn memory_of<'a>(mapped: &'a BTreeMap<usize, MappedMemory>, bytes: &Bytes) -> Option<(&'a MappedMemory, usize)> {
    // Empty bytes keep no memory. All others do, so an address within a mapping belongs to that mapping.
    let at = Some(bytes.as_ptr() as usize).filter(|_| !bytes.is_empty())?;
    let (start, memory) = mapped.range(..=at).next_back()?;
    let offset = at - start;
    (offset + bytes.len() <= memory.nbytes).then_some((memory, offset))
}

/// The place of `bytes`, if they lie in shared memory.
pub fn place_of(bytes: &Bytes) -> Option<SharedPlace> {
    let mapped = mapped();
    let (memory, offset) = memory_of(&mapped, bytes)?;
    Some(SharedPlace { file: Arc::clone(&memory.file), offset: offset as u64, memory_nbytes: memory.nbytes as u64 })
}

/// The same bytes for another user, of whom [`is_lent`] knows if they lie in shared memory.
pub(crate) fn lend(bytes: &Bytes) -> Bytes {
    // Bytes in shared memory never say that they are unique.
    if bytes.is_unique() {
        return bytes.clone();
    }
    let mapped = mapped();
    let lent = memory_of(&mapped, bytes).and_then(|(memory, offset)| {
        // `bytes` keeps the mapping, too, so it is never unmapped here, where its entry is locked.
        let user = MappingUser(memory.mapping.upgrade()?);
        Some(Bytes::from_owner(user).slice(offset..offset + bytes.len()))
    });
    lent.unwrap_or_else(|| bytes.clone())
}

/// True if the shared memory in which `bytes` lie has several users. `None` for bytes elsewhere.
pub(crate) fn is_lent(bytes: &Bytes) -> Option<bool> {
    let mapped = mapped();
    memory_of(&mapped, bytes).map(|(memory, _)| memory.mapping.strong_count() > 1)
}

/// The bytes of a sealed memory of at most `nbytes_max` bytes. They are read in place, or copied if too many memories
/// are mapped already or the system refuses another one.
pub fn open(file: File, nbytes_max: u64) -> io::Result<Bytes> {
    let nbytes = file.metadata()?.len();
    if nbytes > nbytes_max {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the shared memory is larger than the limit"));
    }
    read_in_place(Arc::new(file), nbytes, None)
}

/// The bytes of a file that is sealed, or that of `segment`.
fn read_in_place(file: Arc<File>, nbytes: u64, segment: Option<Segment>) -> io::Result<Bytes> {
    if mapped().len() >= *MAPPED_MAX {
        return copy(&file, nbytes);
    }
    let map = if segment.is_some() { shared_file::map_segment } else { shared_file::map };
    let memory = match map(&file) {
        Err(error) if error.kind() != io::ErrorKind::InvalidData => return copy(&file, nbytes),
        mapped => mapped?,
    };
    let mapping = Arc::new(Mapping { memory, _segment: segment });
    let (nbytes, weak) = (mapping.memory.len(), Arc::downgrade(&mapping));
    mapped().insert(mapping.start(), MappedMemory { file, nbytes, mapping: weak });
    Ok(Bytes::from_owner(MappingUser(mapping)))
}

fn copy(file: &File, nbytes: u64) -> io::Result<Bytes> {
    let mut bytes = try_zeroed(nbytes)?;
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes.into())
}

/// A buffer of zeros, or an error where `vec!` would end the process, as under `ulimit -v`.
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

/// Memory that is being written. Only this process has it until it is sealed.
pub struct SharedWriter {
    file: File,
    nbytes: u64,
    /// The bytes behind those in the file, once [`io::Write`] has reached the limit on the size of files.
    overflow: Vec<u8>,
}

impl SharedWriter {
    /// Creates an empty memory.
    pub fn create() -> io::Result<SharedWriter> {
        SharedWriter::for_at_least(0)
    }

    /// Creates an empty memory to which the caller appends at least `nbytes` bytes. A large one is faster this way.
    pub fn for_at_least(nbytes: usize) -> io::Result<SharedWriter> {
        Ok(SharedWriter { file: shared_file::create(nbytes)?, nbytes: 0, overflow: Vec::new() })
    }

    /// Appends `bytes`. After an error the memory is as it was.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.nbytes)?;
        self.nbytes += bytes.len() as u64;
        Ok(())
    }

    /// Appends `bytes` at the next boundary for buffers. Returns their offset.
    pub fn append_buffer(&mut self, bytes: &[u8]) -> io::Result<u64> {
        self.nbytes = self.nbytes.next_multiple_of(ALIGNMENT);
        let offset = self.nbytes;
        self.append(bytes)?;
        Ok(offset)
    }

    /// The memory without seals, for a writer whom its readers trust.
    pub fn into_file(self) -> File {
        self.file
    }

    /// Ends the writing. From now on nobody can change the memory, this process included.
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
            return self.take_back().map(Bytes::from);
        }
        match shared_file::seal(&self.file) {
            Ok(()) => open(self.file, u64::MAX),
            Err(error) => {
                tracing::debug!(%error, "a buffer is not shared with other processes");
                self.take_back().map(Bytes::from)
            }
        }
    }

    /// The bytes written so far, in memory of this process alone.
    pub(crate) fn take_back(self) -> io::Result<Vec<u8>> {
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
    fn two_readers_of_one_memory_see_the_same_bytes_in_place() {
        let (file, offsets) = sealed(&[b"first", &[7; 100_000]]);
        assert_eq!(offsets, [0, 64]);
        let near = open(file.try_clone().unwrap(), 1 << 20).unwrap();
        let far = open(file, 1 << 20).unwrap();
        assert_eq!(near, far);
        assert_ne!(near.as_ptr(), far.as_ptr());
        assert_eq!((&near[..5], near[64], near.len()), (&b"first"[..], 7, 100_064));
    }

    #[test]
    fn a_slice_of_shared_memory_is_found_for_as_long_as_it_lives() {
        let (file, _) = sealed(&[&[1; 10_000]]);
        let bytes = open(file, 1 << 20).unwrap().slice(100..200);
        let place = place_of(&bytes).unwrap();
        assert_eq!((place.offset, place.memory_nbytes), (100, 10_000));
        let file = Arc::downgrade(&place.file);
        drop((place, bytes));
        assert!(file.upgrade().is_none());
    }

    #[test]
    fn bytes_of_the_heap_are_not_shared() {
        assert!(place_of(&Bytes::from(vec![1; 100_000])).is_none());
    }

    #[test]
    fn memory_that_somebody_could_change_is_not_mapped() {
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
