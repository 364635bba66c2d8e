//! The system calls, with the numbers and layouts of Linux on x86-64 and AArch64.

use core::ffi::c_int;
use core::mem::ManuallyDrop;
use core::ptr::null_mut;

pub(crate) const HUGE_PAGE_BYTES: usize = 2 * 1024 * 1024;

const PROT_NONE: c_int = 0;
const PROT_READ_WRITE: c_int = 3;
const MAP_SHARED: c_int = 0x1;
const MAP_PRIVATE: c_int = 0x2;
const MAP_FIXED: c_int = 0x10;
const MAP_ANONYMOUS: c_int = 0x20;
const MAP_POPULATE: c_int = 0x8000;
const MAP_FAILED: usize = usize::MAX;
const MREMAP_MAYMOVE_FIXED: c_int = 3;
const MSG_NOSIGNAL: c_int = 0x4000;
const MSG_CMSG_CLOEXEC: c_int = 0x4000_0000;
const EINTR: c_int = 4;

unsafe extern "C" {
    pub(crate) safe fn abort() -> !;
    pub(crate) safe fn sched_yield() -> c_int;
    fn __errno_location() -> *mut c_int;
    fn close(descriptor: c_int) -> c_int;
    fn mmap(start: *mut u8, nbytes: usize, access: c_int, flags: c_int, descriptor: c_int, offset: i64) -> *mut u8;
    fn mremap(start: *mut u8, nbytes: usize, new_nbytes: usize, flags: c_int, ...) -> *mut u8;
    fn munmap(start: *mut u8, nbytes: usize) -> c_int;
    fn send(socket: c_int, bytes: *const u8, nbytes: usize, flags: c_int) -> isize;
    fn recvmsg(socket: c_int, message: *mut Message, flags: c_int) -> isize;
}

/// `struct msghdr`.
#[repr(C)]
#[derive(Default)]
struct Message {
    name: *mut u8,
    name_bytes: u32,
    vectors: *mut IoVector,
    vector_count: usize,
    control: *mut Rights,
    control_bytes: usize,
    flags: c_int,
}

/// `struct iovec`.
#[repr(C)]
struct IoVector {
    start: *mut u8,
    nbytes: usize,
}

/// `struct cmsghdr` with one descriptor.
#[repr(C)]
struct Rights {
    nbytes: usize,
    level: c_int,
    kind: c_int,
    descriptor: c_int,
}

/// An open file.
pub(crate) struct Descriptor(c_int);

impl Descriptor {
    pub(crate) fn into_raw(self) -> c_int {
        ManuallyDrop::new(self).0
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        // SAFETY: nobody else has this descriptor.
        unsafe { close(self.0) };
    }
}

/// Asks the node for a segment, and waits for the answer. `crates/pyhost/src/loans.rs` is the other side.
pub(crate) fn request_segment(socket: c_int, nbytes: usize) -> Option<Descriptor> {
    let (request, mut answer) = (nbytes.to_le_bytes(), 0);
    let mut vector = IoVector { start: &raw mut answer, nbytes: 1 };
    let mut rights = Rights { nbytes: 0, level: 0, kind: 0, descriptor: -1 };
    let mut message = Message {
        vectors: &raw mut vector,
        vector_count: 1,
        control: &raw mut rights,
        control_bytes: size_of::<Rights>(),
        ..Message::default()
    };
    // SAFETY: all pointers are to local variables of the given sizes.
    let is_answered = unsafe {
        retry_interrupted(|| send(socket, request.as_ptr(), request.len(), MSG_NOSIGNAL)) > 0
            && retry_interrupted(|| recvmsg(socket, &raw mut message, MSG_CMSG_CLOEXEC)) > 0
    };
    (is_answered && rights.descriptor >= 0).then(|| Descriptor(rights.descriptor))
}

fn retry_interrupted(mut call: impl FnMut() -> isize) -> isize {
    loop {
        let status = call();
        // SAFETY: every thread has an `errno`.
        if status >= 0 || unsafe { *__errno_location() } != EINTR {
            return status;
        }
    }
}

/// A writable mapping of a file, aligned so that huge pages are mapped whole.
pub(crate) struct Mapping {
    pub(crate) start: *mut u8,
    pub(crate) nbytes: usize,
    /// The start of the reserved address range, which is one huge page longer than the mapping.
    reserved: *mut u8,
}

impl Mapping {
    pub(crate) fn shared(file: &Descriptor, nbytes: usize) -> Option<Mapping> {
        // SAFETY: the file replaces only addresses that were reserved for it.
        unsafe {
            let reserved = mmap(null_mut(), nbytes + HUGE_PAGE_BYTES, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
            if reserved.addr() == MAP_FAILED {
                return None;
            }
            let start = reserved.map_addr(|address| address.next_multiple_of(HUGE_PAGE_BYTES));
            let mapping = Mapping { start, nbytes, reserved };
            let mapped = mmap(start, nbytes, PROT_READ_WRITE, MAP_SHARED | MAP_FIXED | MAP_POPULATE, file.0, 0);
            (mapped == start).then_some(mapping)
        }
    }

    /// Makes the mapping of this file copy-on-write. Returns false, leaving it unchanged, on failure.
    pub(crate) fn make_private(&mut self, file: &Descriptor) -> bool {
        // SAFETY: the new mapping has the same bytes, and replaces the old one in one step. It is made elsewhere first,
        // since a refused `MAP_FIXED` may leave nothing there.
        unsafe {
            let private = mmap(null_mut(), self.nbytes, PROT_READ_WRITE, MAP_PRIVATE, file.0, 0);
            if private.addr() == MAP_FAILED {
                return false;
            }
            let is_moved = mremap(private, self.nbytes, self.nbytes, MREMAP_MAYMOVE_FIXED, self.start) == self.start;
            if !is_moved {
                munmap(private, self.nbytes);
            }
            is_moved
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: NumPy has freed the array, or never had it.
        unsafe { munmap(self.reserved, self.nbytes + HUGE_PAGE_BYTES) };
    }
}
