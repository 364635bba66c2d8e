//! Linux-specific system calls, and their portable fallbacks.
//!
//! `STARLING_PORTABLE=1` selects the fallbacks on Linux too, so that tests cover them. Linux-only optimizations
//! elsewhere check [`is_portable`] first, or read [`proc`]. `docs/platforms.md` lists the differences. The Python
//! counterpart is `python/starling/_os.py`.

/// Returns this expression from the function, unless the portable fallbacks are selected. Compiled only on Linux.
macro_rules! return_on_linux {
    ($result:expr) => {
        #[cfg(target_os = "linux")]
        if !$crate::os::is_portable() {
            return $result;
        }
    };
}

pub mod crashes;
pub(crate) mod executable;
#[cfg(target_os = "linux")]
mod huge_pages;
#[cfg(target_os = "linux")]
mod memfd;
pub mod output;
pub mod proc;
pub(crate) mod shared_file;
pub mod signals;
pub mod sockets;
pub(crate) mod usage;

use std::fs;
use std::sync::LazyLock;

use self::proc::ProcFs;

/// True if this process uses the portable fallbacks.
pub fn is_portable() -> bool {
    static IS_REQUESTED: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("STARLING_PORTABLE").is_some_and(|value| !value.is_empty() && value != "0"));
    !cfg!(target_os = "linux") || *IS_REQUESTED
}

/// The name of this machine, which may be empty.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The anonymous resident bytes of this process. The portable fallback counts all resident bytes.
pub fn heap_bytes() -> Option<u64> {
    if is_portable() { usage::own_bytes() } else { ProcFs::system().status()?.anonymous_bytes_max() }
}

/// The number of file descriptors that this process has open.
pub fn open_files() -> Option<u64> {
    let dir = if is_portable() { "/dev/fd" } else { proc::SELF_FD_DIR };
    Some(fs::read_dir(dir).ok()?.count() as u64)
}

/// The highest soft limit of open files that a process with this hard limit can set.
pub fn open_files_max(hard_limit: u64) -> u64 {
    /// macOS reports no hard limit, but may refuse more than this.
    const OPEN_MAX: u64 = 10_240;
    if is_portable() { hard_limit.min(OPEN_MAX) } else { hard_limit }
}

/// Limits glibc's allocator to two arenas if `ulimit` limits the address space. By default it reserves 64 MiB per
/// thread, for up to eight threads per core.
pub fn limit_malloc_arenas() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if crate::memory::address_space_left().is_some() {
        // SAFETY: this sets a parameter of the allocator, under the allocator's own lock.
        #[allow(unsafe_code)]
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, 2);
        }
    }
}

/// `PIPE_BUF`: the largest write to a pipe that is atomic.
pub fn atomic_pipe_bytes() -> usize {
    if is_portable() { 512 } else { 4096 }
}
