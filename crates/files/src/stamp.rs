//! Change detection for local files: records size and modification time at listing, and checks them when reading.
//!
//! Workers on different machines may have copies of a file, with the same path, size and time. Their contents are not
//! compared.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};

use serde::{Deserialize, Serialize};
use starling_runtime::executor::stop_if_cancelled;
use starling_runtime::unix_time;

use super::csv_parse::CsvError;
use super::scratch::{self, READ_BYTES};

/// A file and its version at the time of listing. Reading fails if its size or modification time has changed. If either
/// time has no fractional part, only the seconds are compared.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileStamp {
    /// Its absolute path.
    pub path: String,
    /// Its size in bytes.
    pub len: u64,
    /// The time of the last change, in nanoseconds since 1970.
    pub modified: u64,
    /// Whether an older file of the same size is accepted too. Set if the nodes' copies had different modification
    /// times; `modified` is then the newest.
    pub or_older: bool,
}

impl FileStamp {
    /// Describes the file at `path` as it is now.
    pub fn of(path: String) -> Result<FileStamp, CsvError> {
        let metadata = match fs::metadata(&path) {
            Ok(metadata) if metadata.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
            other => other,
        };
        match metadata {
            Ok(metadata) => Ok(FileStamp { path, len: metadata.len(), modified: modified(&metadata), or_older: false }),
            Err(source) if source.kind() == io::ErrorKind::NotFound => Err(CsvError::NotFound { pattern: path }),
            Err(source) => Err(CsvError::Io { path, source }),
        }
    }

    /// The files that `pattern` matches, sorted by name. An existing path is taken literally, even with `*` in its
    /// name.
    pub fn find(pattern: &str) -> Result<Vec<FileStamp>, CsvError> {
        if fs::metadata(pattern).is_ok() || !pattern.contains(['*', '?', '[']) {
            return Ok(vec![FileStamp::of(pattern.to_owned())?]);
        }
        let invalid = |message: String| CsvError::Pattern { pattern: pattern.to_owned(), message };
        let paths = glob::glob(pattern).map_err(|error| invalid(error.to_string()))?;
        let mut files = Vec::new();
        for path in paths {
            let path = path.map_err(|error| CsvError::Io {
                path: error.path().display().to_string(),
                source: io::Error::from(error.error().kind()),
            })?;
            if path.is_dir() {
                continue;
            }
            let path = path.into_os_string().into_string();
            files.push(FileStamp::of(path.map_err(|path| invalid(format!("{path:?} is not UTF-8")))?)?);
        }
        if files.is_empty() {
            return Err(CsvError::NotFound { pattern: pattern.to_owned() });
        }
        Ok(files)
    }

    /// Opens the file to read `start..end`. Fails if it has changed.
    pub fn open(&self, start: u64, end: u64) -> Result<io::Take<File>, CsvError> {
        let io = |source| CsvError::Io { path: self.path.clone(), source };
        let mut file = File::open(&self.path).map_err(io)?;
        self.check(&file)?;
        file.seek(SeekFrom::Start(start)).map_err(io)?;
        Ok(file.take(end - start))
    }

    /// Fails if an open file is not the one that was found.
    pub fn check(&self, file: &File) -> Result<(), CsvError> {
        let metadata = file.metadata().map_err(|source| CsvError::Io { path: self.path.clone(), source })?;
        let modified = modified(&metadata);
        let is_older_copy = self.or_older && modified < self.modified;
        if metadata.len() == self.len && (is_older_copy || same_time(modified, self.modified)) {
            Ok(())
        } else {
            Err(CsvError::Changed { path: self.path.clone() })
        }
    }

    /// The physical line that holds byte `offset`, from 1. Reads the file up to there, so use it for errors only.
    pub fn line_at(&self, offset: u64) -> u64 {
        let mut lines = 1;
        let _ = self
            .open(0, offset)
            .map(|input| for_each_piece(input, |bytes| lines += memchr::memchr_iter(b'\n', bytes).count() as u64));
        lines
    }
}

/// Returns true if two times in nanoseconds are equal. If either has no fractional part, only the seconds count, since
/// some copies truncate it.
pub fn same_time(one: u64, other: u64) -> bool {
    const SECOND: u64 = 1_000_000_000;
    let is_truncated = one.is_multiple_of(SECOND) || other.is_multiple_of(SECOND);
    one == other || is_truncated && one / SECOND == other / SECOND
}

/// The time of a file's last change, in nanoseconds since 1970.
pub fn modified(metadata: &Metadata) -> u64 {
    let since_epoch = metadata.modified().map(unix_time::of);
    since_epoch.map_or(0, |since_epoch| since_epoch.as_nanos() as u64)
}

/// Reads `input` to its end through a cache-sized buffer, calling `visit` on each chunk.
pub fn for_each_piece(mut input: impl Read, mut visit: impl FnMut(&[u8])) -> io::Result<u64> {
    let mut buffer = scratch::take();
    buffer.resize(buffer.len().max(READ_BYTES), 0);
    let mut nbytes = 0;
    let outcome = loop {
        stop_if_cancelled();
        match input.read(&mut buffer) {
            Ok(0) => break Ok(nbytes),
            Ok(nread) => {
                visit(&buffer[..nread]);
                nbytes += nread as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => break Err(error),
        }
    };
    scratch::give(buffer);
    outcome
}
