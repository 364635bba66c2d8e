//! Writes a file on this node's disk.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::error::ReadError;

/// Writes a new file and syncs it to the disk. Creates missing directories.
pub fn write_new(path: &Path, bytes: &[u8]) -> Result<(), ReadError> {
    let write = || -> io::Result<()> {
        fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
        let mut file = File::create_new(path)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    write().map_err(|source| ReadError::Write { path: path.display().to_string(), source })
}
