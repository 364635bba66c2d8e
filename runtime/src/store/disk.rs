//! The spill directory and the format of spill files.
//!
//! Each spilled value is a checksummed block, streamed from its encoder so that writing needs no second copy:
//!
//! ```text
//! head | buffers | table: length and CRC-32 of the head and of each buffer (postcard) | length of the table, u32 |
//! CRC-32 of the table and its length, u32
//! ```
//!
//! A value with parts also has an [index](PartIndex) in memory, by which one part is read and verified on its own.
//!
//! A large value has a file to itself, small ones share one. A file is deleted when the last of its values is dropped
//! from disk; until then its dead bytes, at most 1 MiB, count as used. Nothing is read after a restart, so nothing is
//! synced.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use crc32fast::Hasher;
use parking_lot::Mutex;

use super::part_index::PartIndex;
use super::split_file::{SplitFile, extent_bytes};
use crate::parts::Parts;
use crate::value::shared::{self, ALIGNMENT, SegmentPool};
use crate::value::{CodecError, Encoded, Value};

/// The number of bytes that are checked, written or read at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// The prefix of a spill directory's name. A random number follows.
const PREFIX: &str = "starling-spill-";

/// The name of the lock file, which the node holds for its lifetime.
const LOCK: &str = "lock";

/// The size of a block's footer: the table's length and checksum.
const FOOTER_BYTES: u64 = 8;

/// A node's directory of spilled values. Dropping it, or closing it, removes it with all files.
pub(super) struct SpillDirectory {
    directory: PathBuf,
    /// The lock file, which shows other nodes that this directory is in use.
    lock: Mutex<File>,
    /// The largest size of one file, in bytes.
    extent_bytes: u64,
    /// The largest number of bytes in files.
    limit: u64,
    /// The number of bytes in files, those in the trash included.
    used: AtomicU64,
    next_file_id: AtomicU64,
    /// Unreferenced files, as number and size. Deletion can be slow, so it is deferred to a thread that may block.
    trash: Mutex<Vec<(u64, u64)>>,
    /// Held while files are deleted, so that a thread that needs the disk space can wait for it.
    deletion_lock: Mutex<()>,
    /// Called when a file is added to the trash.
    on_trashed: OnceLock<Box<dyn Fn() + Send + Sync>>,
    closed: AtomicBool,
    /// The memory into which shared buffers are read.
    segments: Arc<SegmentPool>,
}

/// A file of one or more blocks.
struct SpillFile {
    disk: Arc<SpillDirectory>,
    file_id: u64,
    nbytes: u64,
    /// True if the buffers came from shared memory. They are read back into it, to avoid a copy per consumer process.
    was_shared: bool,
}

/// The location of a spilled value. Dropping the last clone releases it.
#[derive(Clone)]
pub(super) struct DiskLocation {
    file: Arc<SpillFile>,
    offset: u64,
    length: u64,
    index: Option<Arc<PartIndex>>,
}

/// The reader of a part.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PartReader {
    /// A task, whose process may map the part.
    Task,
    /// Another node, for which the part is only buffered.
    Peer,
}

/// Errors of writing a value. Nothing of it is left on disk.
#[derive(Debug, thiserror::Error)]
pub(super) enum SpillWriteError {
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("its Serialize panicked")]
    Panicked,
}

/// Errors of reading a value.
#[derive(Debug, thiserror::Error)]
pub(super) enum SpillReadError {
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error("its checksum does not match")]
    Corrupt,
}

impl SpillDirectory {
    /// Creates a directory in `parent` for up to `limit` bytes, and removes stale directories left there by dead nodes
    /// of the same user.
    pub(super) fn create(parent: &Path, limit: u64, segments: &Arc<SegmentPool>) -> io::Result<Arc<SpillDirectory>> {
        crate::os::signals::survive_file_size_limit();
        let directory_path = parent.join(format!("{PREFIX}{:016x}", rand::random::<u64>()));
        let lock = create_locked(&directory_path)?;
        remove_stale_directories(parent, &directory_path);
        if is_in_memory(&directory_path) {
            tracing::warn!(
                directory = %directory_path.display(),
                "values are spilled to a file system that is in memory, which frees nothing: pass a \
                 --spill-directory on a disk"
            );
        }
        Ok(Arc::new(SpillDirectory {
            directory: directory_path,
            lock: Mutex::new(lock),
            extent_bytes: extent_bytes(),
            limit,
            used: AtomicU64::new(0),
            next_file_id: AtomicU64::new(0),
            trash: Mutex::default(),
            deletion_lock: Mutex::default(),
            on_trashed: OnceLock::new(),
            closed: AtomicBool::new(false),
            segments: Arc::clone(segments),
        }))
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The number of bytes in files.
    pub(super) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Begins a file, for one value or several.
    pub(super) fn writer(self: &Arc<SpillDirectory>) -> io::Result<SpillWriter> {
        let (file_id, file) = self.create_file()?;
        let target = SpillFile { disk: Arc::clone(self), file_id, nbytes: 0, was_shared: false };
        Ok(SpillWriter { file, target, buffered: Vec::new(), crc: Hasher::new(), error: None })
    }

    /// Creates a file, and returns its number with it.
    pub(super) fn create_file(&self) -> io::Result<(u64, SplitFile)> {
        self.check_open()?;
        let file_id = self.next_file_id.fetch_add(1, Ordering::Relaxed);
        let create = || SplitFile::create(self.path(file_id), self.extent_bytes);
        let file = match create() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.recreate().and_then(|()| create()),
            created => created,
        };
        Ok((file_id, file?))
    }

    fn check_open(&self) -> io::Result<()> {
        if self.closed.load(Ordering::Relaxed) { Err(io::Error::other("the node is shutting down")) } else { Ok(()) }
    }

    /// Creates the directory again after something has removed it, such as a cleaner of temporary files.
    fn recreate(&self) -> io::Result<()> {
        let mut lock = self.lock.lock();
        self.check_open()?;
        // Another thread may have been faster.
        if !self.directory.exists() {
            *lock = create_locked(&self.directory)?;
            tracing::warn!(directory = %self.directory.display(), "the spill directory was removed, and is created again");
        }
        Ok(())
    }

    /// Writes one value to a file of its own.
    pub(super) fn write(self: &Arc<SpillDirectory>, value: &Value) -> Result<DiskLocation, SpillWriteError> {
        let mut writer = self.writer()?;
        let location = writer.append(value)?;
        let mut locations = writer.finish([location])?;
        // One value was appended, so there is one location.
        locations.pop().ok_or_else(|| SpillWriteError::Disk(io::Error::other("nothing was written")))
    }

    /// Registers a callback that is called, on any thread, whenever [`SpillDirectory::empty_trash`] has work to do.
    pub(super) fn on_trash(&self, on_trashed: impl Fn() + Send + Sync + 'static) {
        // A directory has one store, which calls this once.
        let _ = self.on_trashed.set(Box::new(on_trashed));
    }

    /// Removes the files that nothing refers to. When it returns, files that another thread was removing are gone, too.
    pub(super) fn empty_trash(&self) {
        let _guard = self.deletion_lock.lock();
        let trash = std::mem::take(&mut *self.trash.lock());
        for (file_id, nbytes) in trash {
            if let Err(error) = SplitFile::remove(&self.path(file_id), self.extent_bytes)
                && !self.closed.load(Ordering::Relaxed)
            {
                tracing::warn!(path = %self.path(file_id).display(), %error, "a spilled file cannot be removed");
            }
            self.used.fetch_sub(nbytes, Ordering::Relaxed);
        }
    }

    /// Removes the directory. Reads and writes that are still running fail.
    pub(super) fn close(&self) {
        let _not_recreated = self.lock.lock();
        self.closed.store(true, Ordering::Relaxed);
        // A file may be created while the directory is being emptied, but only by a thread that had begun before.
        for _ in 0..8 {
            match fs::remove_dir_all(&self.directory) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                _ => return,
            }
        }
    }

    fn path(&self, file_id: u64) -> PathBuf {
        self.directory.join(format!("{file_id}"))
    }

    /// Counts bytes that are about to be written. Fails if there would be too many.
    pub(super) fn reserve(&self, nbytes: u64) -> io::Result<()> {
        let add = |used: u64| used.checked_add(nbytes).filter(|used| *used <= self.limit);
        let try_add = || self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        if try_add().is_ok() {
            return Ok(());
        }
        self.empty_trash();
        match try_add() {
            Ok(_) => Ok(()),
            Err(used) => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("{used} bytes are spilled, and --spill-limit is {}", self.limit),
            )),
        }
    }

    /// Releases reserved bytes that were not written.
    pub(super) fn release_bytes(&self, nbytes: u64) {
        self.used.fetch_sub(nbytes, Ordering::Relaxed);
    }

    /// Queues an unreferenced file for deletion.
    pub(super) fn move_to_trash(&self, file_id: u64, nbytes: u64) {
        self.trash.lock().push((file_id, nbytes));
        if let Some(on_trashed) = self.on_trashed.get() {
            on_trashed();
        }
    }
}

/// Creates a directory and its parents. Returns its locked file.
fn create_locked(directory: &Path) -> io::Result<File> {
    // Rename the directory only after locking it, so that no other node mistakes it for a stale one.
    let temp_path = directory.with_file_name(format!(".{PREFIX}{:016x}", rand::random::<u64>()));
    directory.parent().map(fs::create_dir_all).transpose()?;
    DirBuilder::new().mode(0o700).create(&temp_path)?;
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(temp_path.join(LOCK))
        .and_then(|lock| lock.lock().map(|()| lock))
        .and_then(|lock| fs::rename(&temp_path, directory).map(|()| lock))
        .inspect_err(|_| drop(fs::remove_dir_all(&temp_path)))
}

/// The default parent of the spill directory: the system's temporary directory, or `/var/tmp` if only the former is a
/// tmpfs, where spilling frees no memory.
pub(super) fn default_parent() -> PathBuf {
    let temp_dir = std::env::temp_dir();
    let var_tmp = Path::new("/var/tmp");
    if is_in_memory(&temp_dir) && var_tmp.is_dir() && !is_in_memory(var_tmp) { var_tmp.to_owned() } else { temp_dir }
}

impl Drop for SpillDirectory {
    fn drop(&mut self) {
        self.close();
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        self.disk.move_to_trash(self.file_id, self.nbytes);
    }
}

/// True if the directory is on a tmpfs or ramfs.
fn is_in_memory(directory: &Path) -> bool {
    let Ok(directory) = directory.canonicalize() else { return false };
    matches!(crate::os::proc::ProcFs::system().file_system_of(&directory).as_deref(), Some("tmpfs" | "ramfs"))
}

/// Removes stale siblings of `current`, left by dead nodes of the same user. Liveness is detected by the file lock,
/// which the kernel releases on exit. Unlike a pid, that also works across containers.
fn remove_stale_directories(parent: &Path, current: &Path) {
    let Ok(user) = fs::symlink_metadata(current).map(|metadata| metadata.uid()) else { return };
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        if path == current || !entry.file_name().to_string_lossy().starts_with(PREFIX) {
            continue;
        }
        // Only directories into which nobody else can have put files are removed.
        let is_ours = fs::symlink_metadata(&path)
            .is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user && metadata.mode() & 0o077 == 0);
        if !is_ours {
            continue;
        }
        // A directory without a lock is half removed. The lock is held to the end, so that two nodes do not clean up
        // the same one.
        let is_dead = match File::open(path.join(LOCK)) {
            Ok(lock) => lock.try_lock().is_ok(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if is_dead {
            match fs::remove_dir_all(&path) {
                Ok(()) => tracing::info!(path = %path.display(), "removed a stale spill directory"),
                Err(error) => {
                    tracing::debug!(path = %path.display(), %error, "a leftover spill directory cannot be removed")
                }
            }
        }
    }
}

/// A file that is being written. It is deleted if it is dropped before [`SpillWriter::finish`].
pub(super) struct SpillWriter {
    file: SplitFile,
    /// The file on disk, whose size is the number of reserved bytes.
    target: SpillFile,
    /// The write buffer.
    buffered: Vec<u8>,
    /// The running checksum of the current section of the block.
    crc: Hasher,
    /// The first I/O error during encoding. The encoder itself reports only that writing failed.
    error: Option<io::Error>,
}

/// The offset and length of a block in an unfinished file, and the index of its parts.
pub(super) type BlockRange = (u64, u64, Option<Arc<PartIndex>>);

/// A head or a buffer of a block: length and checksum.
pub(super) type BlockSection = (u64, u32);

impl SpillWriter {
    /// The number of bytes written or buffered.
    pub(super) fn nbytes(&self) -> u64 {
        self.target.nbytes + self.buffered.len() as u64
    }

    /// Appends a value. An encoding error leaves the file unchanged; after an I/O error, the file must be discarded.
    pub(super) fn append(&mut self, value: &Value) -> Result<BlockRange, SpillWriteError> {
        let offset = self.nbytes();
        match self.write_block(value) {
            Ok(index) => Ok((offset, self.nbytes() - offset, index.map(Arc::new))),
            Err(SpillWriteError::Disk(error)) => Err(SpillWriteError::Disk(error)),
            Err(error) => {
                self.truncate(offset)?;
                Err(error)
            }
        }
    }

    /// Flushes the buffer, and returns the location of each block.
    pub(super) fn finish(mut self, locations: impl IntoIterator<Item = BlockRange>) -> io::Result<Vec<DiskLocation>> {
        self.flush_buffer()?;
        let file = Arc::new(self.target);
        Ok(locations
            .into_iter()
            .map(|(offset, length, index)| DiskLocation { file: Arc::clone(&file), offset, length, index })
            .collect())
    }

    fn write_block(&mut self, value: &Value) -> Result<Option<PartIndex>, SpillWriteError> {
        // The index needs the head, which is small, since the parts are buffers.
        let encode = |_| catch_unwind(AssertUnwindSafe(|| value.encode())).map_err(|_| SpillWriteError::Panicked);
        let partitioned = Parts::of(value).map(encode).transpose()?.transpose()?.map(Value::Encoded);
        let value = partitioned.as_ref().unwrap_or(value);
        let start = self.nbytes();
        self.crc = Hasher::new();
        let buffers = match value {
            // Encoding runs the user's code.
            Value::Live(live) => catch_unwind(AssertUnwindSafe(|| live.encode_to(self)))
                .map_err(|_| SpillWriteError::Panicked)
                .and_then(|encoded| match self.error.take() {
                    Some(error) => Err(error.into()),
                    None => Ok(encoded?),
                })?,
            Value::Encoded(encoded) => {
                self.add(&encoded.head)?;
                encoded.buffers.clone()
            }
        };
        let mut sections: Vec<BlockSection> = vec![(self.nbytes() - start, self.take_checksum())];
        for buffer in &buffers {
            self.target.was_shared |= shared::shared_location(buffer).is_some();
            self.add(buffer)?;
            sections.push((buffer.len() as u64, self.take_checksum()));
        }
        let index = if let Value::Encoded(encoded) = value { PartIndex::new(&encoded.head, &sections) } else { None };
        let sections = postcard::to_stdvec(&sections).map_err(io::Error::other)?;
        self.add(&sections)?;
        self.add(&(sections.len() as u32).to_le_bytes())?;
        let checksum = self.take_checksum();
        self.add(&checksum.to_le_bytes())?;
        Ok(index)
    }

    /// The checksum of the bytes that were written since the last call.
    fn take_checksum(&mut self) -> u32 {
        std::mem::take(&mut self.crc).finalize()
    }

    /// Truncates the file to `nbytes` bytes.
    fn truncate(&mut self, nbytes: u64) -> io::Result<()> {
        if let Some(buffered) = nbytes.checked_sub(self.target.nbytes) {
            self.buffered.truncate(buffered as usize);
            return Ok(());
        }
        self.buffered.clear();
        self.file.truncate(nbytes)?;
        self.target.disk.release_bytes(self.target.nbytes - nbytes);
        self.target.nbytes = nbytes;
        Ok(())
    }

    fn flush_buffer(&mut self) -> io::Result<()> {
        let buffered = std::mem::take(&mut self.buffered);
        self.write_chunk(&buffered)?;
        self.buffered = buffered;
        self.buffered.clear();
        Ok(())
    }

    fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        let nbytes = chunk.len() as u64;
        self.target.disk.reserve(nbytes)?;
        let position = self.target.nbytes;
        // The bytes are counted before they are written: what a failed write leaves behind is deleted with the file.
        self.target.nbytes += nbytes;
        self.file.write_all_at(chunk, position)
    }

    fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            self.crc.update(chunk);
            if self.buffered.len() + chunk.len() > CHUNK_BYTES {
                self.flush_buffer()?;
            }
            if chunk.len() == CHUNK_BYTES {
                self.write_chunk(chunk)?;
            } else {
                self.buffered.extend_from_slice(chunk);
            }
        }
        Ok(())
    }
}

/// The encoder discards I/O errors, so the writer records the first one.
impl Write for SpillWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.add(bytes) {
            Ok(()) => Ok(bytes.len()),
            Err(error) => {
                let kind = error.kind();
                self.error.get_or_insert(error);
                Err(kind.into())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl DiskLocation {
    pub(super) fn path(&self) -> PathBuf {
        self.file.disk.path(self.file.file_id)
    }

    /// The size of the block in bytes.
    pub(super) fn nbytes(&self) -> u64 {
        self.length
    }

    /// Reads the value, and checks it.
    pub(super) fn read(&self) -> Result<Encoded, SpillReadError> {
        let block = self.open()?;
        let buffers: Vec<usize> = (1..block.sections.len()).collect();
        Ok(Encoded { head: block.read(0)?, buffers: block.read_buffers(&buffers)? })
    }

    /// Reads and verifies one part of a partitioned value. Any other value is read in full.
    pub(super) fn read_part(&self, number: u32, reader: PartReader) -> Result<Encoded, SpillReadError> {
        let Some(index) = &self.index else { return self.read() };
        let (offset, table) = index.locate(number).unwrap_or_default();
        let mut end = self.offset + offset;
        let sections = table.into_iter().map(|(length, checksum)| {
            end += length;
            (end - length, length, checksum)
        });
        let block = BlockReader {
            file: SplitFile::open(self.path(), self.file.disk.extent_bytes)?,
            sections: sections.collect(),
            segments: (self.file.was_shared && reader == PartReader::Task)
                .then(|| Arc::clone(&self.file.disk.segments)),
        };
        index.encode(number, block.read_adjacent()?).map_err(|_| SpillReadError::Corrupt)
    }

    fn open(&self) -> Result<BlockReader, SpillReadError> {
        let file = SplitFile::open(self.path(), self.file.disk.extent_bytes)?;
        let mut footer = [0; FOOTER_BYTES as usize];
        let footer_offset = self.length.checked_sub(FOOTER_BYTES).ok_or(SpillReadError::Corrupt)?;
        file.read_exact_at(&mut footer, self.offset + footer_offset)?;
        let [a, b, c, d, checksum @ ..] = footer;
        let table_nbytes = u64::from(u32::from_le_bytes([a, b, c, d]));
        let sections_nbytes = footer_offset.checked_sub(table_nbytes).ok_or(SpillReadError::Corrupt)?;
        let mut table = vec![0; table_nbytes as usize];
        file.read_exact_at(&mut table, self.offset + sections_nbytes)?;
        let mut crc = Hasher::new();
        crc.update(&table);
        crc.update(&footer[..4]);
        if crc.finalize() != u32::from_le_bytes(checksum) {
            return Err(SpillReadError::Corrupt);
        }
        let table: Vec<BlockSection> = postcard::from_bytes(&table).map_err(|_| SpillReadError::Corrupt)?;
        let mut position = self.offset;
        let mut sections = Vec::with_capacity(table.len());
        for (length, checksum) in table {
            sections.push((position, length, checksum));
            position = position.checked_add(length).ok_or(SpillReadError::Corrupt)?;
        }
        if position != self.offset + sections_nbytes {
            return Err(SpillReadError::Corrupt);
        }
        Ok(BlockReader { file, sections, segments: self.file.was_shared.then(|| Arc::clone(&self.file.disk.segments)) })
    }
}

/// A block that is being read.
struct BlockReader {
    file: SplitFile,
    /// For the head and each buffer: offset, length and checksum.
    sections: Vec<(u64, u64, u32)>,
    /// `None` unless its buffers came from shared memory.
    segments: Option<Arc<SegmentPool>>,
}

impl BlockReader {
    /// Reads these sections into the kind of memory that they came from.
    fn read_buffers(&self, indices: &[usize]) -> Result<Vec<Bytes>, SpillReadError> {
        let sections = indices.iter().filter_map(|&index| self.sections.get(index));
        let nbytes = sections.map(|section| section.1.next_multiple_of(ALIGNMENT)).sum();
        if let Some(segments) = self.segments.as_ref().filter(|_| nbytes >= CHUNK_BYTES as u64) {
            match self.read_shared(indices, nbytes, segments) {
                // If the disk is at fault, it fails again below.
                Err(SpillReadError::Disk(error)) => {
                    tracing::debug!(%error, "a spilled value could not be read into shared memory")
                }
                read => return read,
            }
        }
        indices.iter().map(|&index| self.read(index)).collect()
    }

    /// Reads all sections, which must be adjacent. Small ones take one system call together.
    fn read_adjacent(&self) -> Result<Vec<Bytes>, SpillReadError> {
        let nbytes: u64 = self.sections.iter().map(|section| section.1).sum();
        let Some(&(start, ..)) = self.sections.first().filter(|_| nbytes < CHUNK_BYTES as u64) else {
            return self.read_buffers(&(0..self.sections.len()).collect::<Vec<_>>());
        };
        let mut bytes = vec![0; nbytes as usize];
        self.file.read_exact_at(&mut bytes, start)?;
        let verify = |&(position, length, checksum): &(u64, u64, u32)| {
            let section = &bytes[(position - start) as usize..][..length as usize];
            // The copy is aligned, as the elements of an array may need.
            (crc32fast::hash(section) == checksum).then(|| Bytes::copy_from_slice(section))
        };
        self.sections.iter().map(verify).collect::<Option<_>>().ok_or(SpillReadError::Corrupt)
    }

    /// Reads sections totalling `nbytes` bytes into one shared memory segment.
    fn read_shared(
        &self,
        indices: &[usize],
        nbytes: u64,
        segments: &Arc<SegmentPool>,
    ) -> Result<Vec<Bytes>, SpillReadError> {
        let (memory, mut start) = (segments.take(nbytes)?, 0);
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut ranges = Vec::with_capacity(indices.len());
        for &index in indices {
            let &(position, length, checksum) = self.sections.get(index).ok_or(SpillReadError::Corrupt)?;
            let mut crc = Hasher::new();
            for done in (0..length).step_by(CHUNK_BYTES) {
                let chunk = &mut chunk[..CHUNK_BYTES.min((length - done) as usize)];
                self.file.read_exact_at(chunk, position + done)?;
                crc.update(chunk);
                memory.write_at(chunk, start + done)?;
            }
            if crc.finalize() != checksum {
                return Err(SpillReadError::Corrupt);
            }
            ranges.push(start as usize..(start + length) as usize);
            start += length.next_multiple_of(ALIGNMENT);
        }
        let memory = memory.into_bytes()?;
        Ok(ranges.into_iter().map(|range| memory.slice(range)).collect())
    }

    /// Reads a section. Index 0 is the head, and the buffers follow.
    fn read(&self, index: usize) -> Result<Bytes, SpillReadError> {
        let &(mut position, length, checksum) = self.sections.get(index).ok_or(SpillReadError::Corrupt)?;
        let mut crc = Hasher::new();
        let mut section = shared::try_zeroed(length)?;
        for chunk in section.chunks_mut(CHUNK_BYTES) {
            self.file.read_exact_at(chunk, position)?;
            // Checksum each chunk right after reading it, while it is in the CPU cache.
            crc.update(chunk);
            position += chunk.len() as u64;
        }
        if crc.finalize() == checksum { Ok(section.into()) } else { Err(SpillReadError::Corrupt) }
    }
}
