//! Shared memory for passing large values between processes on one host.
//!
//! On Linux this is a sealed memfd, and `memfd` documents each call. The portable fallback is an unlinked temporary
//! file, since POSIX shared memory on macOS supports neither growing nor `write`. Such a file cannot be sealed, so a
//! node never maps it: it copies the bytes and closes the file.
#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::fs::File;
use std::io::{self, ErrorKind};

use memmap2::Mmap;

#[cfg(target_os = "linux")]
use super::{huge_pages, memfd};

/// Creates an empty file, to which the caller writes at least `nbytes` bytes.
pub(crate) fn create(nbytes: usize) -> io::Result<File> {
    super::signals::survive_file_size_limit();
    return_on_linux!(memfd::create().inspect(|file| huge_pages::allocate(file, nbytes)));
    tempfile::tempfile().map_err(|error| {
        let dir = std::env::temp_dir();
        io::Error::new(error.kind(), format!("cannot create a file in {} (TMPDIR): {error}", dir.display()))
    })
}

pub(crate) fn seal(file: &File) -> io::Result<()> {
    return_on_linux!(memfd::seal(file));
    Ok(())
}

pub(crate) fn is_sealed(file: &File) -> bool {
    return_on_linux!(memfd::is_sealed(file));
    false
}

pub(crate) fn map(file: &File) -> io::Result<Mmap> {
    return_on_linux!(memfd::map(file));
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn extend(file: &File, current_nbytes: u64, nbytes: u64) -> io::Result<()> {
    return_on_linux!(memfd::extend(file, current_nbytes, nbytes));
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn reopen_locked(file: &File, is_writable: bool) -> io::Result<File> {
    return_on_linux!(memfd::reopen_locked(file, is_writable));
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn map_segment(file: &File) -> io::Result<Mmap> {
    return_on_linux!(memfd::map_segment(file));
    Err(ErrorKind::Unsupported.into())
}
