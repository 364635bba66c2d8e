//! A file on a disk or in a store, as readers of bags need it.

use std::io::{BufReader, Read};

use serde::{Deserialize, Serialize};

use super::compression::Compression;
use super::error::ReadError;
#[cfg(feature = "object-store")]
use super::remote::RemoteStamp;
use crate::paths::is_url;
#[cfg(not(feature = "object-store"))]
use crate::paths::shown_url;
use crate::stamp::{FileStamp, for_each_piece};

/// To find the line of a fault, the file is read again up to the fault, unless that is further away than this many
/// bytes.
const COUNTED_BYTES_MAX: u64 = 1 << 30;

/// The identity of a file at the time when it was found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InputFile {
    /// A file on the worker's disk.
    Local(FileStamp),
    /// An object in a store.
    #[cfg(feature = "object-store")]
    Remote(RemoteStamp),
}

impl InputFile {
    /// The files that a path, pattern or URL names, sorted by name.
    pub fn find(name: &str) -> Result<Vec<InputFile>, ReadError> {
        if !is_url(name) {
            return Ok(FileStamp::find(name)?.into_iter().map(InputFile::Local).collect());
        }
        #[cfg(feature = "object-store")]
        return Ok(RemoteStamp::find(name)?.into_iter().map(InputFile::Remote).collect());
        #[cfg(not(feature = "object-store"))]
        Err(ReadError::NoFeature { what: format!("reading {}", shown_url(name)), feature: "object-store" })
    }

    /// The path or URL of the file.
    pub fn path(&self) -> &str {
        match self {
            InputFile::Local(stamp) => &stamp.path,
            #[cfg(feature = "object-store")]
            InputFile::Remote(stamp) => &stamp.url,
        }
    }

    /// The size of the file in bytes.
    #[allow(clippy::len_without_is_empty, reason = "as `std::fs::Metadata`")]
    pub fn len(&self) -> u64 {
        match self {
            InputFile::Local(stamp) => stamp.len,
            #[cfg(feature = "object-store")]
            InputFile::Remote(stamp) => stamp.len,
        }
    }

    /// Returns true if parts of the file can be read.
    pub fn has_ranges(&self) -> bool {
        match self {
            InputFile::Local(_) => true,
            #[cfg(feature = "object-store")]
            InputFile::Remote(stamp) => stamp.has_ranges,
        }
    }

    /// Opens the file at byte `start`. Bytes before `soon` are read in large pieces, and later ones only on demand.
    pub fn open(&self, start: u64, soon: u64) -> Result<Box<dyn Read + Send>, ReadError> {
        match self {
            InputFile::Local(stamp) => {
                // The operating system reads local files ahead by itself.
                let _ = soon;
                Ok(Box::new(stamp.open(start.min(stamp.len), stamp.len)?))
            }
            #[cfg(feature = "object-store")]
            InputFile::Remote(stamp) => Ok(Box::new(stamp.open(start, soon)?)),
        }
    }

    /// Opens the whole file and unpacks it.
    pub fn unpacked(&self, compression: Compression) -> Result<Box<dyn Read + Send>, ReadError> {
        let input = self.open(0, self.len())?;
        compression.unpack(BufReader::with_capacity(1 << 18, input))
    }

    /// Fails if a local file has changed since it was found, since bytes that were read may then be wrong. Objects in
    /// stores are checked while they are read.
    pub fn check(&self) -> Result<(), ReadError> {
        match self {
            InputFile::Local(stamp) => Ok(stamp.open(0, 0).map(drop)?),
            #[cfg(feature = "object-store")]
            InputFile::Remote(_) => Ok(()),
        }
    }

    /// The physical line of the unpacked file that holds byte `offset`, from 1, as `line 2, `. It is empty if the file
    /// would have to be read too far. For errors only.
    pub fn line_of(&self, compression: Compression, offset: u64) -> String {
        let is_far = !matches!(self, InputFile::Local(_)) && offset > 16 << 20;
        if is_far || offset > COUNTED_BYTES_MAX {
            return String::new();
        }
        let Ok(input) = self.unpacked(compression) else { return String::new() };
        let mut lines = 1;
        let counted = for_each_piece(input.take(offset), |bytes| {
            lines += memchr::memchr_iter(b'\n', bytes).count() as u64;
        });
        if counted.is_ok_and(|nread| nread == offset) { format!("line {lines}, ") } else { String::new() }
    }

    /// Converts an error that occurred while the file was read.
    pub fn io_error(&self, compression: Compression, source: std::io::Error) -> ReadError {
        compression.io_error(self.path(), source)
    }
}
