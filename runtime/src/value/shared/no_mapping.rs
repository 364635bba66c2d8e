//! Stands in for the system calls of shared memory where the system cannot seal memory: nothing is ever shared.

use std::fs::File;
use std::io;

use memmap2::Mmap;

pub(super) fn create() -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn seal(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn map(_: &File) -> io::Result<Mmap> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn is_sealed(_: &File) -> bool {
    false
}

pub(super) fn extend(_: &File, _: u64, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn reopen_locked(_: &File, _: bool) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn map_segment(_: &File) -> io::Result<Mmap> {
    Err(io::ErrorKind::Unsupported.into())
}
