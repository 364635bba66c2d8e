//! Writes an array to an `.npy` file.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::iter::repeat_n;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_files::plain::{absolute, is_url};
use starling_kernels::{Chunk, Dims};
use starling_macros::task;
use starling_runtime::executor::stop_if_cancelled;
use starling_runtime::whole_file::{PRIVATE_MODE, inherit_permissions, put_through_links, set_mode};
use tempfile::NamedTempFile;

use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::files::writing::{blocking, is_shared, write_blocks};
use crate::formats::errors::file_error;
use crate::formats::npy::header::encode_header;
use crate::formats::npy::runs::{Runs, runs};
use crate::grid::{Grid, Spans};
use crate::handle::AnyArray;
use crate::node::Node;
use crate::node::rechunk::rechunk_to;
use crate::run::Run;
use crate::sizes::auto_grid_aligned;

/// If a block's contiguous writes would be shorter than this, the array is first rechunked into complete rows.
const WRITE_BYTES_MIN: usize = 4 << 10;

impl AnyArray {
    /// Writes the array to one `.npy` file, for `np.load`. An existing file is replaced once the new one is complete.
    /// Missing directories are created.
    ///
    /// The path is on the client. If all workers see the same directory, as on one machine or a shared disk, they write
    /// their blocks in parallel. Otherwise the client fetches a few blocks at a time and writes them itself.
    ///
    /// ```no_run
    /// # async fn run(anomaly: starling_arrays::Array<f64>) -> Result<(), starling_arrays::ArrayError> {
    /// anomaly.to_npy("anomaly.npy").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array cannot be computed, or the file cannot be written. No partial file is left.
    pub async fn to_npy(&self, path: &str) -> Result<(), ArrayError> {
        let node = self.node()?;
        if is_url(path) {
            return Err(file_error(
                path,
                "an .npy file can only be written to a path: write a Zarr array there, with to_zarr",
            ));
        }
        let (dtype, shape) = (node.dtype, node.shape());
        let path = absolute(path);
        let header = encode_header(dtype, &shape);
        let (start, nbytes) = (header.len() as u64, node.nbytes() as u64);
        let destination = path.clone();
        let create = move || {
            create_temp_file(&destination, &header, nbytes).map_err(|error| file_error(&destination, error.to_string()))
        };
        let file = blocking(create).await?;
        let is_shared = is_shared(self.cluster(), file.path()).await?;
        let materialized = Run::new(self.cluster()).materialize(&rechunk_for_writing(node)).await?;
        let destination = Place { part: file.path().display().to_string(), start, shape };
        let local_destination = destination.clone();
        write_blocks(
            self.cluster(),
            materialized,
            is_shared,
            |block, spans| write_block::task(block, &destination, spans),
            move |block, spans| local_destination.write(&block.0, spans),
        )
        .await?;
        blocking(move || put_in_place(&file, Path::new(&path)).map_err(|error| file_error(&path, error.to_string())))
            .await
    }
}

/// Rechunks the array if its blocks would cause short writes.
fn rechunk_for_writing(node: &Arc<Node>) -> Arc<Node> {
    let Some(last) = node.grid.axes.last() else { return Arc::clone(node) };
    if last.count() == 1 || last.longest() * node.dtype.nbytes() >= WRITE_BYTES_MIN {
        return Arc::clone(node);
    }
    let shape = node.shape();
    let mut unit = Dims::from_iter(repeat_n(1, shape.len()));
    if let Some(last) = unit.last_mut() {
        *last = 0;
    }
    rechunk_to(node, auto_grid_aligned(&shape, node.dtype, &Grid::regular(&shape, &unit)))
}

/// Creates a hidden temporary file next to `path`, with the header and space for `nbytes` of data.
fn create_temp_file(path: &str, header: &[u8], nbytes: u64) -> io::Result<NamedTempFile> {
    let path = Path::new(path);
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path names no file"));
    };
    if path.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    fs::create_dir_all(directory)?;
    let prefix = format!(".{}.", name.to_string_lossy());
    // The umask decides who may use a new file.
    let permissions = Permissions::from_mode(if path.exists() { PRIVATE_MODE } else { 0o666 });
    let file =
        tempfile::Builder::new().prefix(&prefix).suffix(".part").permissions(permissions).tempfile_in(directory)?;
    inherit_permissions(file.as_file(), path)?;
    // Each block opens the file again, so it must be writable even if the old file is not.
    set_mode(file.as_file(), (file.as_file().metadata()?.mode() & 0o777) | PRIVATE_MODE)?;
    file.as_file().write_all_at(header, 0)?;
    file.as_file().set_len(header.len() as u64 + nbytes)?;
    Ok(file)
}

/// Gives the complete file its final permissions, and moves it to `path`.
fn put_in_place(file: &NamedTempFile, path: &Path) -> io::Result<()> {
    inherit_permissions(file.as_file(), path)?;
    put_through_links(file.path(), path)
}

/// The destination of the writes: a temporary file and its layout.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Place {
    /// The path of the temporary file.
    part: String,
    /// The byte offset of the first element.
    start: u64,
    /// The shape of the array.
    shape: Dims,
}

impl Place {
    /// Writes one block.
    fn write(&self, chunk: &Chunk, spans: &Spans) -> Result<(), ArrayError> {
        let written =
            OpenOptions::new().write(true).open(&self.part).and_then(|file| self.write_to(&file, chunk, spans));
        written.map_err(|error| file_error(&self.part, error.to_string()))
    }

    fn write_to(&self, file: &File, chunk: &Chunk, spans: &Spans) -> io::Result<()> {
        let has_planned_shape = spans.len() == self.shape.len() && spans.iter().map(|span| &span.len).eq(chunk.shape());
        if !has_planned_shape {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a block does not have the planned shape"));
        }
        if chunk.is_empty() {
            return Ok(());
        }
        let element_size = chunk.dtype().nbytes();
        let bytes = chunk.to_bytes();
        let Runs { len, starts, .. } = runs(&self.shape, spans);
        for (start, run) in starts.zip(bytes.chunks_exact(len * element_size)) {
            stop_if_cancelled();
            file.write_all_at(run, self.start + (start * element_size) as u64)?;
        }
        Ok(())
    }
}

#[task(crate = starling_runtime, json = false)]
fn write_block(block: &AnyBlock, destination: &Place, spans: &Spans) -> Result<(), ArrayError> {
    destination.write(&block.0, spans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replacement_of_a_read_only_file_is_writable_until_it_is_complete() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.npy");
        let mode_of = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o440)).unwrap();

        let file = create_temp_file(path.to_str().unwrap(), b"new", 0).unwrap();
        assert_eq!(mode_of(file.path()), 0o640);
        put_in_place(&file, &path).unwrap();
        assert_eq!(mode_of(&path), 0o440);
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    }
}
