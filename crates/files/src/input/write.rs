//! Writes a file on this node's disk.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use starling_runtime::whole_file::create_replacement;

use super::error::ReadError;

/// Writes a new file and syncs it to the disk. Creates missing directories. The file gets the permissions of
/// `replaced`, if that exists.
pub fn write_new(path: &Path, replaced: &Path, bytes: &[u8]) -> Result<(), ReadError> {
    let write = || -> io::Result<()> {
        fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
        let mut file = create_replacement(path, replaced)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    write().map_err(|source| ReadError::Write { path: path.display().to_string(), source })
}
