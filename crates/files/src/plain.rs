//! Blocking random-access reads of raw bytes, for tasks in other crates of this workspace.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use super::input::{Compression, InputFile, ReadError};
pub use super::paths::{absolute, is_url, shown_url};

/// A file on a disk or in a store, as it was when it was found. Reading it fails if it has changed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundFile(InputFile);

impl FoundFile {
    /// The files that a path, pattern or URL names, sorted by name.
    ///
    /// # Errors
    /// If there are none, or they cannot be listed.
    pub fn find(name: &str) -> Result<Vec<FoundFile>, ReadError> {
        Ok(InputFile::find(name)?.into_iter().map(FoundFile).collect())
    }

    /// The path or URL.
    pub fn path(&self) -> &str {
        self.0.path()
    }

    /// The size in bytes.
    pub fn nbytes(&self) -> u64 {
        self.0.len()
    }

    /// Returns true if the file supports range reads.
    pub fn has_ranges(&self) -> bool {
        self.0.has_ranges()
    }

    /// Opens the file.
    ///
    /// # Errors
    /// If it does not exist here, or has changed.
    pub fn open(&self) -> Result<OpenFile<'_>, ReadError> {
        let local = match &self.0 {
            InputFile::Local(stamp) => Some(stamp.open(0, stamp.len)?.into_inner()),
            #[cfg(feature = "object-store")]
            InputFile::Remote(_) => None,
        };
        Ok(OpenFile { found: &self.0, local })
    }
}

/// A file that is being read.
pub struct OpenFile<'a> {
    found: &'a InputFile,
    /// `None` for an object in a store.
    local: Option<File>,
}

impl OpenFile<'_> {
    /// Fills `bytes` from file offset `start`.
    ///
    /// # Errors
    /// If the file ends before, or cannot be read.
    pub fn read_at(&self, start: u64, bytes: &mut [u8]) -> Result<(), ReadError> {
        let to_error = |source| self.found.io_error(Compression::None, source);
        if let Some(file) = &self.local {
            return file.read_exact_at(bytes, start).map_err(to_error);
        }
        let from = if self.found.has_ranges() { start } else { 0 };
        let mut input = self.found.open(from, start + bytes.len() as u64)?;
        io::copy(&mut input.by_ref().take(start - from), &mut io::sink()).map_err(to_error)?;
        input.read_exact(bytes).map_err(to_error)
    }

    /// Fails if a file on a disk has changed while it was read. Objects in stores are checked with each request.
    ///
    /// # Errors
    /// If it has changed.
    pub fn check(&self) -> Result<(), ReadError> {
        match (self.found, &self.local) {
            (InputFile::Local(stamp), Some(file)) => Ok(stamp.check(file)?),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn random_reads_fail_once_the_file_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("numbers");
        fs::write(&path, [0, 1, 2, 3, 4, 5]).unwrap();
        let found = FoundFile::find(path.to_str().unwrap()).unwrap().remove(0);
        let open = found.open().unwrap();
        let mut bytes = [0; 3];
        open.read_at(2, &mut bytes).unwrap();
        assert_eq!((bytes, found.nbytes()), ([2, 3, 4], 6));
        assert!(open.read_at(4, &mut bytes).is_err());
        open.check().unwrap();
        fs::write(&path, [7; 7]).unwrap();
        assert!(open.check().is_err() && found.open().is_err());
    }
}
