//! Shared memory on Linux: `memfd_create`, file seals and `mmap`.
//!
//! Reading a mapped file is sound only if no process can modify or truncate it. File seals guarantee that; for a
//! reusable segment, its pool does.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use memmap2::{Mmap, MmapOptions};
use rustix::fs::{FallocateFlags, MemfdFlags, SealFlags, fallocate, fcntl_add_seals, fcntl_get_seals, memfd_create};
use rustix::io::retry_on_intr;

/// The name of the memfd in `/proc`.
const NAME: &str = "starling";

/// The size in bytes of the blocks in which the system reports the size of a file.
const STAT_BLOCK_BYTES: u64 = 512;

/// Creates an empty, sealable memfd.
pub(super) fn create() -> io::Result<File> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    // Older kernels do not know the second flag, and hardened ones require it.
    let file = memfd_create(NAME, flags | MemfdFlags::NOEXEC_SEAL).or_else(|_| memfd_create(NAME, flags))?;
    Ok(File::from(file))
}

/// Makes the file permanently immutable.
pub(super) fn seal(file: &File) -> io::Result<()> {
    Ok(fcntl_add_seals(file, SealFlags::WRITE | SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?)
}

/// Maps a sealed file.
#[allow(unsafe_code)]
pub(super) fn map(file: &File) -> io::Result<Mmap> {
    let invalid = |why| Err(io::Error::new(io::ErrorKind::InvalidData, why));
    if !fcntl_get_seals(file)?.contains(SealFlags::WRITE | SealFlags::SHRINK) {
        return invalid("the shared memory is not sealed");
    }
    let metadata = file.metadata()?;
    // Reading a hole allocates a page, which kills the process if memory is exhausted.
    if metadata.blocks().saturating_mul(STAT_BLOCK_BYTES) < metadata.len() {
        return invalid("the shared memory has holes");
    }
    // SAFETY: the seals last for ever. With them no process can write to the file or shorten it, so the mapped bytes
    // neither change nor vanish. The mapping is private, because some systems refuse shared ones of sealed files.
    unsafe { MmapOptions::new().map_copy_read_only(file) }
}

/// True if nobody can write to the file.
pub(super) fn is_sealed(file: &File) -> bool {
    fcntl_get_seals(file).is_ok_and(|seals| seals.contains(SealFlags::WRITE))
}

/// Grows a file from `current_nbytes` to `nbytes` bytes and allocates the pages. The file can never shrink again.
pub(super) fn extend(file: &File, current_nbytes: u64, nbytes: u64) -> io::Result<()> {
    if current_nbytes == 0 {
        super::huge_pages::allocate(file, nbytes as usize);
    }
    retry_on_intr(|| fallocate(file, FallocateFlags::empty(), current_nbytes, nbytes - current_nbytes))?;
    Ok(fcntl_add_seals(file, SealFlags::SHRINK)?)
}

/// Another open file description of the file, with a shared lock.
pub(super) fn reopen_locked(file: &File, is_writable: bool) -> io::Result<File> {
    let reopened = File::options().read(true).write(is_writable).open(format!(
        "{}/{}",
        super::proc::SELF_FD_DIR,
        file.as_raw_fd()
    ))?;
    reopened.try_lock_shared()?;
    Ok(reopened)
}

/// Maps the file of a segment that has been written.
#[allow(unsafe_code)]
pub(super) fn map_segment(file: &File) -> io::Result<Mmap> {
    // SAFETY: a seal keeps the file from shrinking. Its only writer, this process or a child, has released its access,
    // and the pool leases the segment again only after this mapping is dropped.
    unsafe { MmapOptions::new().map_copy_read_only(file) }
}
