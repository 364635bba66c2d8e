//! A spill file that may be larger than `ulimit -f` allows. It continues in further files: `7`, `7.1`, `7.2`.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::os::proc::ProcFs;

/// The smallest extent in bytes. Under a lower limit, large values cannot be spilled.
const EXTENT_BYTES_MIN: u64 = 64 * 1024;

/// The largest size of a file that this process may write, in bytes.
pub(super) fn extent_bytes() -> u64 {
    let limit = ProcFs::system().soft_limits().file_bytes;
    limit.map_or(u64::MAX, |limit| limit.max(EXTENT_BYTES_MIN))
}

/// An open file in extents of one size. Only the first one is kept open.
pub(super) struct SplitFile {
    path: PathBuf,
    first: File,
    extent_bytes: u64,
}

impl SplitFile {
    /// Creates a file that does not exist yet.
    pub(super) fn create(path: PathBuf, extent_bytes: u64) -> io::Result<SplitFile> {
        Ok(SplitFile { first: write_options().create_new(true).open(&path)?, path, extent_bytes })
    }

    /// Opens a file for reading.
    pub(super) fn open(path: PathBuf, extent_bytes: u64) -> io::Result<SplitFile> {
        Ok(SplitFile { first: File::open(&path)?, path, extent_bytes })
    }

    /// Removes a file with all its extents. It is no error if they are gone already.
    pub(super) fn remove(path: &Path, extent_bytes: u64) -> io::Result<()> {
        let extents = if extent_bytes == u64::MAX { 1 } else { u64::MAX };
        match (0..extents).try_for_each(|extent| fs::remove_file(extent_path(path, extent))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    pub(super) fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.spans(offset, bytes.len()).try_for_each(|(extent, position, range)| match extent {
            0 => self.first.write_all_at(&bytes[range], position),
            _ => write_options()
                .create(true)
                .open(extent_path(&self.path, extent))?
                .write_all_at(&bytes[range], position),
        })
    }

    pub(super) fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.spans(offset, bytes.len()).try_for_each(|(extent, position, range)| match extent {
            0 => self.first.read_exact_at(&mut bytes[range], position),
            _ => File::open(extent_path(&self.path, extent))?.read_exact_at(&mut bytes[range], position),
        })
    }

    /// Truncates the file to `nbytes` bytes. Data in later extents is overwritten or removed afterwards.
    pub(super) fn truncate(&self, nbytes: u64) -> io::Result<()> {
        self.first.set_len(nbytes.min(self.extent_bytes))
    }

    /// Splits `length` bytes at `offset` by extent. Yields the extent, the offset in it, and the range in the buffer.
    fn spans(&self, offset: u64, length: usize) -> impl Iterator<Item = (u64, u64, Range<usize>)> + use<> {
        let (extent_bytes, mut done) = (self.extent_bytes, 0);
        std::iter::from_fn(move || {
            let (start, position) = (done, offset + done as u64);
            done += ((length - start) as u64).min(extent_bytes - position % extent_bytes) as usize;
            (done > start).then_some((position / extent_bytes, position % extent_bytes, start..done))
        })
    }
}

fn write_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options
}

fn extent_path(first: &Path, extent: u64) -> PathBuf {
    if extent == 0 { first.to_owned() } else { first.with_extension(extent.to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_span_extents_that_keep_their_size_and_are_removed_together() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("7");
        let sizes = || fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().metadata().unwrap().len());
        let bytes: Vec<u8> = (0..35).collect();
        let file = SplitFile::create(path.clone(), 10).unwrap();
        file.write_all_at(&bytes[..7], 0).unwrap();
        file.write_all_at(&bytes[7..], 7).unwrap();
        assert_eq!((sizes().count(), sizes().max()), (4, Some(10)));
        let mut read = [0; 21];
        SplitFile::open(path.clone(), 10).unwrap().read_exact_at(&mut read, 9).unwrap();
        assert_eq!(read, bytes[9..30]);
        SplitFile::remove(&path, 10).unwrap();
        assert_eq!(sizes().count(), 0);
    }
}
