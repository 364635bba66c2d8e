//! Writes an array to an `.npy` file.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_files::plain::{absolute, is_url};
use starling_kernels::{Chunk, Dims};
use starling_macros::task;
use starling_runtime::executor::stop_if_cancelled;
use starling_runtime::whole_file::put_in_place;
use tempfile::NamedTempFile;

use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::files::writing::{blocking, is_shared, write_blocks};
use crate::formats::errors::refused;
use crate::formats::npy::header::written;
use crate::formats::npy::runs::{Runs, runs};
use crate::grid::{Grid, Spans};
use crate::handle::AnyArray;
use crate::node::Node;
use crate::node::rechunk::in_grid;
use crate::run::Run;
use crate::sizes::auto_grid_over;

/// If blocks would be written in shorter pieces than this, whole rows are made first.
const PIECE_BYTES_MIN: usize = 4 << 10;

impl AnyArray {
    /// Writes the array to one `.npy` file, which `np.load` reads. The file replaces an earlier one once it is whole.
    /// Missing directories are created.
    ///
    /// The path is one of the client's. If all workers see the same directory, as on one machine or a shared disk, they
    /// write their blocks to the file at the same time. Otherwise the blocks go to the client, a few at a time, and it
    /// writes them.
    ///
    /// ```no_run
    /// # async fn run(anomaly: starling_arrays::Array<f64>) -> Result<(), starling_arrays::ArrayError> {
    /// anomaly.to_npy("anomaly.npy").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array cannot be computed, or the file cannot be written. Then there is no part of it.
    pub async fn to_npy(&self, path: &str) -> Result<(), ArrayError> {
        let node = self.node()?;
        if is_url(path) {
            return Err(refused(
                path,
                "an .npy file can only be written to a path: write a Zarr array there, by to_zarr",
            ));
        }
        let (dtype, shape) = (node.dtype, node.shape());
        let path = absolute(path);
        let header = written(dtype, &shape);
        let (start, nbytes) = (header.len() as u64, node.nbytes() as u64);
        let place = path.clone();
        let begun = move || begin(&place, &header, nbytes).map_err(|error| refused(&place, error.to_string()));
        let file = blocking(begun).await?;
        let is_shared = is_shared(self.cluster(), file.path()).await?;
        let held = Run::new(self.cluster()).held(&in_long_pieces(node)).await?;
        let place = Place { part: file.path().display().to_string(), start, shape };
        let here = place.clone();
        write_blocks(
            self.cluster(),
            held,
            is_shared,
            |block, spans| write_block::task(block, &place, spans),
            move |block, spans| here.write(&block.0, spans),
        )
        .await?;
        blocking(move || put_in_place(file.path(), Path::new(&path)).map_err(|error| refused(&path, error.to_string())))
            .await
    }
}

/// The array in blocks whose pieces in the file are not too short.
fn in_long_pieces(node: &Arc<Node>) -> Arc<Node> {
    let Some(last) = node.grid.axes.last() else { return Arc::clone(node) };
    if last.count() == 1 || last.longest() * node.dtype.nbytes() >= PIECE_BYTES_MIN {
        return Arc::clone(node);
    }
    let shape = node.shape();
    let mut unit = Dims::from_elem(1, shape.len());
    if let Some(last) = unit.last_mut() {
        *last = 0;
    }
    in_grid(node, auto_grid_over(&shape, node.dtype, &Grid::regular(&shape, &unit)))
}

/// Creates the file beside its place, under a hidden name, with its header and room for `nbytes` of elements.
fn begin(path: &str, header: &[u8], nbytes: u64) -> io::Result<NamedTempFile> {
    let path = Path::new(path);
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path names no file"));
    };
    if path.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    fs::create_dir_all(folder)?;
    let prefix = format!(".{}.", name.to_string_lossy());
    // Without these permissions, only its owner could use the file.
    let permissions = Permissions::from_mode(0o666);
    let file = tempfile::Builder::new().prefix(&prefix).suffix(".part").permissions(permissions).tempfile_in(folder)?;
    file.as_file().write_all_at(header, 0)?;
    file.as_file().set_len(header.len() as u64 + nbytes)?;
    Ok(file)
}

/// The file that is being written.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Place {
    /// Its hidden path.
    part: String,
    /// The place of the first element.
    start: u64,
    /// The shape of the array.
    shape: Dims,
}

impl Place {
    /// Writes the elements of a box.
    fn write(&self, chunk: &Chunk, spans: &Spans) -> Result<(), ArrayError> {
        let written =
            OpenOptions::new().write(true).open(&self.part).and_then(|file| self.write_to(&file, chunk, spans));
        written.map_err(|error| refused(&self.part, error.to_string()))
    }

    fn write_to(&self, file: &File, chunk: &Chunk, spans: &Spans) -> io::Result<()> {
        let fits = spans.len() == self.shape.len() && spans.iter().map(|span| &span.len).eq(chunk.shape());
        if !fits {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a block does not have the planned shape"));
        }
        if chunk.is_empty() {
            return Ok(());
        }
        let size = chunk.dtype().nbytes();
        let bytes = chunk.to_bytes();
        let Runs { len, starts, .. } = runs(&self.shape, spans);
        for (start, run) in starts.zip(bytes.chunks_exact(len * size)) {
            stop_if_cancelled();
            file.write_all_at(run, self.start + (start * size) as u64)?;
        }
        Ok(())
    }
}

#[task(crate = starling_runtime, json = false)]
fn write_block(block: &AnyBlock, place: &Place, spans: &Spans) -> Result<(), ArrayError> {
    place.write(&block.0, spans)
}
