//! An input file of a bag, on a local disk or in an object store.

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

/// The maximum number of bytes that are reread to find the line number of an error.
const LINE_SCAN_BYTES_MAX: u64 = 1 << 30;

/// A file and its version at the time of listing.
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

    /// Returns true if the file supports range reads.
    pub fn has_ranges(&self) -> bool {
        match self {
            InputFile::Local(_) => true,
            #[cfg(feature = "object-store")]
            InputFile::Remote(stamp) => stamp.has_ranges,
        }
    }

    /// Opens the file at byte `start`. Bytes before `prefetch_end` are prefetched, and later ones are read on demand.
    pub fn open(&self, start: u64, prefetch_end: u64) -> Result<Box<dyn Read + Send>, ReadError> {
        match self {
            InputFile::Local(stamp) => {
                // The operating system reads local files ahead by itself.
                let _ = prefetch_end;
                Ok(Box::new(stamp.open(start.min(stamp.len), stamp.len)?))
            }
            #[cfg(feature = "object-store")]
            InputFile::Remote(stamp) => Ok(Box::new(stamp.open(start, prefetch_end)?)),
        }
    }

    /// Opens a decompressing reader over the entire file.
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

    /// The physical line of the decompressed file that holds byte `offset`, from 1, as `line 2, `. Empty if the file
    /// would have to be read too far. For errors only.
    pub fn line_of(&self, compression: Compression, offset: u64) -> String {
        let is_too_costly = !matches!(self, InputFile::Local(_)) && offset > 16 << 20;
        if is_too_costly || offset > LINE_SCAN_BYTES_MAX {
            return String::new();
        }
        let Ok(input) = self.unpacked(compression) else { return String::new() };
        let mut lines = 1;
        let scan_result = for_each_piece(input.take(offset), |bytes| {
            lines += memchr::memchr_iter(b'\n', bytes).count() as u64;
        });
        if scan_result.is_ok_and(|nread| nread == offset) { format!("line {lines}, ") } else { String::new() }
    }

    /// Converts an error that occurred while the file was read.
    pub fn io_error(&self, compression: Compression, source: std::io::Error) -> ReadError {
        compression.io_error(self.path(), source)
    }
}
