//! Transparent huge pages for shared memory, which is then three times as fast to write, map and free.
//!
//! Most systems do not back a memfd with huge pages by default. Since Linux 6.1, `MADV_COLLAPSE` forces it. The Python
//! counterpart is `_protocol/memfd.py`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use memmap2::MmapMut;
use rustix::mm::{MapFlags, ProtFlags, mmap};

const HUGE_PAGE_BYTES: usize = 2 * 1024 * 1024;
/// The crate `libc` has this number only for glibc.
const MADV_COLLAPSE: i32 = 25;
/// The number of allocations that skip huge pages after a failure, since compacting fragmented memory is slow.
const SKIPPED_AFTER_FAILURE: u32 = 64;

static TO_SKIP: AtomicU32 = AtomicU32::new(0);

/// True if the system has huge pages of this size, and its administrator has not turned them off.
static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| {
    let setting = |name| std::fs::read_to_string(format!("/sys/kernel/mm/transparent_hugepage/{name}"));
    setting("enabled").is_ok_and(|choice| !choice.contains("[never]"))
        && setting("hpage_pmd_size").is_ok_and(|size| size.trim().parse() == Ok(HUGE_PAGE_BYTES))
});

/// Backs an empty file with as many huge pages as `nbytes` bytes fill completely, if they are available.
pub(super) fn allocate(file: &File, nbytes: usize) {
    let nbytes = nbytes / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    let skip = || TO_SKIP.try_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1)).is_ok();
    if nbytes == 0 || !*IS_ENABLED || skip() {
        return;
    }
    // `WouldBlock` means that a page was busy for a moment.
    if collapse(file, nbytes).is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
        TO_SKIP.store(SKIPPED_AFTER_FAILURE, Ordering::Relaxed);
    }
}

#[allow(unsafe_code)]
fn collapse(file: &File, nbytes: usize) -> io::Result<()> {
    // The kernel collapses only ranges that contain at least one page.
    for end in (HUGE_PAGE_BYTES..=nbytes).step_by(HUGE_PAGE_BYTES) {
        file.write_all_at(&[0], end as u64 - 1)?;
    }
    let mut reserved = MmapMut::map_anon(nbytes + HUGE_PAGE_BYTES)?;
    let first = reserved.as_mut_ptr();
    let aligned = first.wrapping_add(first.addr().wrapping_neg() % HUGE_PAGE_BYTES).cast();
    // SAFETY: the range lies within `reserved`, which nobody reads or writes, and which unmaps it when it is dropped.
    let status = unsafe {
        mmap(aligned, nbytes, ProtFlags::READ, MapFlags::PRIVATE | MapFlags::FIXED, file, 0)?;
        libc::madvise(aligned, nbytes, MADV_COLLAPSE)
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
