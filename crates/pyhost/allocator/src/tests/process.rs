//! A mock of the Python worker and NumPy: loads the embedded shared library, and calls it through its C interface.

use std::ffi::{CStr, CString, c_int, c_void};
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd};
use std::os::unix::net::UnixStream;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::lender::{Lender, memory_file};
use crate::SHARED_LIBRARY;
use crate::ffi::Allocator;

/// Tests run one at a time, since a forked child would keep the segments of another test open.
static RUNNING: Mutex<()> = Mutex::new(());

/// A fresh copy of the library, with a node that lends it segments.
pub(super) struct Process {
    library: *mut c_void,
    default: Allocator,
    pub(super) heap: &'static Heap,
    pub(super) lender: Lender,
    _socket: UnixStream,
    _running: MutexGuard<'static, ()>,
}

// SAFETY: the pointers are to the library and to `heap`, which are both thread-safe.
unsafe impl Sync for Process {}

/// The state of the default allocator.
#[derive(Default)]
pub(super) struct Heap {
    pub(super) live_arrays: AtomicIsize,
    pub(super) is_exhausted: AtomicBool,
}

/// Calls an exported function. The local `_` checks its signature against the source.
macro_rules! call {
    ($process:expr, $name:ident($($argument:expr => $type:ty),*) -> $output:ty) => {{
        type Function = unsafe extern "C" fn($($type),*) -> $output;
        let _: Function = crate::ffi::$name;
        let name = CStr::from_bytes_with_nul(concat!(stringify!($name), "\0").as_bytes()).unwrap();
        let symbol = libc::dlsym($process.library, name.as_ptr());
        assert!(!symbol.is_null(), "{name:?} is not exported");
        std::mem::transmute::<*mut c_void, Function>(symbol)($($argument),*)
    }};
}

impl Process {
    /// Starts a process whose results have these sizes.
    pub(super) fn expecting(sizes: &[usize]) -> Process {
        let running = RUNNING.lock();
        let mut file = memory_file();
        file.write_all(SHARED_LIBRARY).unwrap();
        // The file stays open, so that each copy has a path and a state of its own.
        let path = CString::new(format!("/proc/self/fd/{}", file.into_raw_fd())).unwrap();
        // SAFETY: the library has no initializer.
        let library = unsafe { libc::dlopen(path.as_ptr(), libc::RTLD_NOW) };
        assert!(!library.is_null(), "the embedded library cannot be loaded");

        let heap: &'static Heap = Box::leak(Box::default());
        let context = std::ptr::from_ref(heap).cast_mut().cast();
        let default = Allocator { context, malloc, calloc, realloc, free };
        let (lender, socket) = Lender::start();
        let descriptor = socket.as_raw_fd();
        let process = Process { library, default, heap, lender, _socket: socket, _running: running };
        // SAFETY: the function has no preconditions.
        unsafe { call!(process, starling_connect(descriptor => c_int) -> ()) };
        sizes.iter().for_each(|nbytes| process.expect(*nbytes));
        process
    }

    /// The number of arrays that the default allocator holds.
    pub(super) fn heap_arrays(&self) -> isize {
        self.heap.live_arrays.load(Ordering::SeqCst)
    }

    pub(super) fn malloc(&self, nbytes: usize) -> Option<Array<'_>> {
        // SAFETY: `default` is a valid allocator.
        let start = unsafe { call!(self, starling_malloc(&self.default => &Allocator, nbytes => usize) -> *mut u8) };
        (!start.is_null()).then(|| Array { process: self, start, nbytes })
    }

    pub(super) fn calloc(&self, count: usize, size: usize) -> Option<Array<'_>> {
        // SAFETY: `default` is a valid allocator.
        let start = unsafe {
            call!(self, starling_calloc(&self.default => &Allocator, count => usize, size => usize) -> *mut u8)
        };
        (!start.is_null()).then(|| Array { process: self, start, nbytes: count * size })
    }

    /// An array of the default allocator that is aligned like a segment.
    pub(super) fn aligned_heap_array(&self, nbytes: usize) -> Array<'_> {
        // SAFETY: the alignment is a power of two, and the context is that of `default`.
        let start =
            unsafe { count_allocation(self.default.context, || libc::memalign(crate::sys::HUGE_PAGE_BYTES, nbytes)) };
        assert!(!start.is_null());
        Array { process: self, start, nbytes }
    }

    pub(super) fn expect(&self, nbytes: usize) {
        // SAFETY: the function has no preconditions.
        unsafe { call!(self, starling_expect(nbytes => usize) -> ()) }
    }

    pub(super) fn release(&self) {
        // SAFETY: the function has no preconditions.
        unsafe { call!(self, starling_release() -> ()) }
    }

    pub(super) fn borrow(&self, nbytes: usize) -> Option<File> {
        // SAFETY: the caller of this function owns the descriptor.
        unsafe { own_descriptor(call!(self, starling_borrow(nbytes => usize) -> c_int)) }
    }

    /// Forks with the hooks that Python runs, and returns what `child` returns there. `during` runs just before the
    /// fork.
    pub(super) fn fork(&self, during: impl FnOnce(), child: impl FnOnce() -> bool) -> bool {
        let mut status = -1;
        // SAFETY: the child has one thread, takes only locks that the C library resets, and exits without unwinding.
        unsafe {
            call!(self, starling_before_fork() -> ());
            during();
            let pid = libc::fork();
            if pid == 0 {
                call!(self, starling_after_fork_in_child() -> ());
                let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(child));
                libc::_exit(c_int::from(!matches!(outcome, Ok(true))));
            }
            call!(self, starling_after_fork_in_parent() -> ());
            assert!(pid > 0 && libc::waitpid(pid, &raw mut status, 0) == pid);
        }
        status == 0
    }
}

/// A live allocation, which is freed on drop.
pub(super) struct Array<'a> {
    process: &'a Process,
    pub(super) start: *mut u8,
    pub(super) nbytes: usize,
}

impl Array<'_> {
    pub(super) fn fill(&mut self, byte: u8) {
        // SAFETY: the allocation has this size.
        unsafe { self.start.write_bytes(byte, self.nbytes) }
    }

    /// True if the first `nbytes` bytes, which must be initialized, all have this value.
    pub(super) fn starts_with(&self, nbytes: usize, byte: u8) -> bool {
        assert!(nbytes <= self.nbytes);
        // SAFETY: the allocation has at least this size.
        unsafe { std::slice::from_raw_parts(self.start, nbytes) == vec![byte; nbytes] }
    }

    pub(super) fn is_filled_with(&self, byte: u8) -> bool {
        self.starts_with(self.nbytes, byte)
    }

    /// False if the allocator has returned null.
    pub(super) fn realloc(&mut self, nbytes: usize) -> bool {
        let Array { process, start, .. } = *self;
        // SAFETY: the array is live, and `self` takes the new address.
        let moved = unsafe {
            call!(process, starling_realloc(&process.default => &Allocator, start => *mut u8, nbytes => usize) -> *mut u8)
        };
        if !moved.is_null() {
            (self.start, self.nbytes) = (moved, nbytes);
        }
        !moved.is_null()
    }

    /// Detaches a view of the first `nbytes` bytes.
    pub(super) fn detach(&self, nbytes: usize) -> Option<File> {
        // SAFETY: the caller of this function owns the descriptor.
        unsafe { own_descriptor(call!(self.process, starling_detach(self.start => *mut u8, nbytes => usize) -> c_int)) }
    }
}

impl Drop for Array<'_> {
    fn drop(&mut self) {
        let Array { process, start, nbytes } = *self;
        // SAFETY: the array is live, and is not used again.
        unsafe {
            call!(process, starling_free(&process.default => &Allocator, start => *mut u8, nbytes => usize) -> ())
        }
    }
}

/// # Safety
/// The descriptor is negative, or open and without an owner.
unsafe fn own_descriptor(descriptor: c_int) -> Option<File> {
    // SAFETY: the caller guarantees this.
    (descriptor >= 0).then(|| unsafe { File::from_raw_fd(descriptor) })
}

/// # Safety
/// `context` points to a [`Heap`].
unsafe fn count_allocation(context: *mut c_void, allocate: impl FnOnce() -> *mut c_void) -> *mut u8 {
    // SAFETY: the caller guarantees this.
    let heap = unsafe { &*context.cast::<Heap>() };
    let start = if heap.is_exhausted.load(Ordering::SeqCst) { null_mut() } else { allocate() };
    heap.live_arrays.fetch_add(isize::from(!start.is_null()), Ordering::SeqCst);
    start.cast()
}

unsafe extern "C" fn malloc(context: *mut c_void, nbytes: usize) -> *mut u8 {
    // SAFETY: the library passes the allocator's own context.
    unsafe { count_allocation(context, || libc::malloc(nbytes)) }
}

unsafe extern "C" fn calloc(context: *mut c_void, count: usize, size: usize) -> *mut u8 {
    // SAFETY: the library passes the allocator's own context.
    unsafe { count_allocation(context, || libc::calloc(count, size)) }
}

unsafe extern "C" fn realloc(context: *mut c_void, array: *mut u8, nbytes: usize) -> *mut u8 {
    // SAFETY: the library passes the allocator's own context, and null or one of its arrays.
    unsafe {
        let moved = count_allocation(context, || libc::realloc(array.cast(), nbytes));
        let is_replaced = !moved.is_null() && !array.is_null();
        (*context.cast::<Heap>()).live_arrays.fetch_sub(isize::from(is_replaced), Ordering::SeqCst);
        moved
    }
}

unsafe extern "C" fn free(context: *mut c_void, array: *mut u8, _: usize) {
    // SAFETY: the library passes the allocator's own context, and one of its arrays.
    unsafe {
        (*context.cast::<Heap>()).live_arrays.fetch_sub(1, Ordering::SeqCst);
        libc::free(array.cast());
    }
}
