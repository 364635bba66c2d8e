//! Writes an array as Zarr.
//!
//! ```text
//! path:  temporary directory with the metadata -> chunks -> rename
//! URL:   see `upload`
//! ```

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_files::plain::is_url;
use starling_kernels::copy::{AxisTarget, Piece, assemble};
use starling_kernels::{Chunk, Dims, KernelError, Scalar};
use starling_macros::task;
use zarrs::array::ArrayBytes;

use super::{destination, root_of, upload};
use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::files::writing::{blocking, is_shared, write_blocks};
use crate::formats::errors::file_error;
use crate::formats::zarr::metadata::{MetadataFile, array, array_files};
use crate::formats::zarr::options::ZarrOptions;
use crate::formats::zarr::source::{single_threaded_options, stored_array};
use crate::formats::zarr::store::ZarrStorage;
use crate::formats::zarr::variable::implied_dimensions;
use crate::grid::{Cuts, Grid, Spans};
use crate::handle::AnyArray;
use crate::node::Node;
use crate::node::rechunk::rechunk_to;
use crate::run::Run;
use crate::sizes::{auto_grid, auto_grid_aligned, auto_len};

impl AnyArray {
    /// Writes the array as a Zarr array, which zarr-python and others read. Each task writes whole chunks.
    ///
    /// `path` is a directory on the client, or the URL of an object store. If all workers see the directory, they write
    /// in parallel; otherwise the client fetches the blocks and writes them. The directory is renamed to `path` once
    /// the array is complete. In an object store, the metadata is written after all chunks.
    ///
    /// If a parent directory's name ends in `.zarr`, as in `t.zarr/2026/wind`, it and the directories below it become
    /// groups. Consolidated metadata of these groups is updated. xarray opens only groups. Dimensions get names like
    /// `dim_0_100`, unless you call [`to_zarr_with_dimensions`](AnyArray::to_zarr_with_dimensions).
    ///
    /// An existing array is replaced only with the option `overwrite`. In an object store it is removed after the new
    /// array is computed, and before that is written. Its metadata goes first, so a failure leaves the old array, the
    /// new one, or none that can be opened.
    ///
    /// ```no_run
    /// use starling_arrays::files::ZarrOptions;
    ///
    /// # async fn run(wind: starling_arrays::Array<f32>) -> Result<(), starling_arrays::ArrayError> {
    /// wind.to_zarr("t.zarr/2026/wind", ZarrOptions::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the destination exists, the chunks do not match the array's shape, or the array cannot be computed or
    /// written.
    pub async fn to_zarr(&self, path: &str, options: ZarrOptions) -> Result<(), ArrayError> {
        let dimensions = implied_dimensions(&self.node()?.shape(), &options.attributes);
        self.to_zarr_with_dimensions(path, &dimensions, options).await
    }

    /// As [`to_zarr`](AnyArray::to_zarr), with a name for each axis, which xarray shows as its dimension.
    ///
    /// # Errors
    /// As [`to_zarr`](AnyArray::to_zarr), and if the number of names is not that of the axes.
    pub async fn to_zarr_with_dimensions(
        &self,
        path: &str,
        dimensions: &[impl AsRef<str>],
        options: ZarrOptions,
    ) -> Result<(), ArrayError> {
        let node = self.node()?;
        let dimensions: Vec<String> = dimensions.iter().map(|name| name.as_ref().to_owned()).collect();
        if dimensions.len() != self.ndim() {
            let shape = node.shape();
            let reason =
                format!("dimensions {dimensions:?} do not fit the shape {shape:?}: pass one name for each axis");
            return Err(file_error(path, reason));
        }
        let target = root_of(path);
        let chunk = chunk_shape(node, options.chunks.as_deref()).map_err(|reason| file_error(path, reason))?;
        let node = align_to_chunks(node, &chunk);
        let metadata = array(node.dtype, &node.shape(), &chunk, &options);
        let writer = ChunkWriter { root: target.clone(), metadata: metadata.to_string(), chunk };
        let files = array_files(metadata, node.dtype, &dimensions, &options);
        if is_url(&target) {
            upload::write_to_store(self.cluster(), &node, writer, files, &options).await
        } else {
            self.write_to_directory(&node, writer, files, &options).await
        }
    }

    async fn write_to_directory(
        &self,
        node: &Arc<Node>,
        mut writer: ChunkWriter,
        files: Vec<MetadataFile>,
        options: &ZarrOptions,
    ) -> Result<(), ArrayError> {
        let (target, version, overwrite) = (writer.root.clone(), options.version, options.overwrite);
        let create = {
            let target = target.clone();
            move || {
                destination::check_destination(&target, version, overwrite)
                    .and_then(|_| destination::create_temp_directory(&target, &files))
            }
        };
        let directory = blocking(create).await?;
        writer.root = directory.path().display().to_string();
        let is_shared = is_shared(self.cluster(), directory.path()).await?;
        let materialized = Run::new(self.cluster()).materialize(node).await?;
        let local_writer = writer.clone();
        write_blocks(
            self.cluster(),
            materialized,
            is_shared,
            |block, spans| write_chunks::task(block, &writer, spans),
            move |block, spans| local_writer.write(&block.0, spans),
        )
        .await?;
        blocking(move || destination::commit_directory(&directory, &target, version, overwrite)).await
    }
}

#[task(crate = starling_runtime, json = false)]
fn write_chunks(block: &AnyBlock, writer: &ChunkWriter, spans: &Spans) -> Result<(), ArrayError> {
    writer.write(&block.0, spans)
}

/// The shape of the stored chunks of a new array.
fn chunk_shape(node: &Node, chunks: Option<&[usize]>) -> Result<Dims, String> {
    let shape = node.shape();
    if let Some(chunks) = chunks {
        if chunks.len() != shape.len() {
            let axes = shape.len();
            return Err(format!(
                "chunks {chunks:?} do not fit the shape {shape:?}: pass {axes} lengths, 0 for a whole axis"
            ));
        }
        let lengths = chunks.iter().zip(&shape).map(|(chunk, len)| if *chunk == 0 { *len } else { *chunk.min(len) });
        return Ok(lengths.map(|len| len.max(1)).collect());
    }
    let is_regular = node.grid.axes.iter().all(|axis_chunks| matches!(axis_chunks, Cuts::Regular { .. }));
    let auto = auto_grid(&shape, node.dtype);
    let grid = if is_regular && node.grid.largest() <= 2 * auto_len(node.dtype) { &node.grid } else { &auto };
    Ok(grid.axes.iter().map(|axis_chunks| axis_chunks.longest().max(1)).collect())
}

/// Rechunks so that blocks are aligned to the stored chunks, and no two tasks write the same chunk.
fn align_to_chunks(node: &Arc<Node>, chunk: &[usize]) -> Arc<Node> {
    let is_aligned = |(axis_chunks, chunk): (&Cuts, &usize)| match axis_chunks {
        Cuts::Regular { len, block } => block >= len || block.is_multiple_of(*chunk),
        Cuts::Irregular(starts) => starts.iter().rev().skip(1).all(|start| start.is_multiple_of(*chunk)),
    };
    if node.grid.axes.iter().zip(chunk).all(is_aligned) {
        return Arc::clone(node);
    }
    let shape = node.shape();
    rechunk_to(node, auto_grid_aligned(&shape, node.dtype, &Grid::regular(&shape, chunk)))
}

/// Writes the chunks of a new array.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ChunkWriter {
    /// The directory or URL to which the chunks are written.
    pub(super) root: String,
    /// The array's metadata, without attributes.
    metadata: String,
    /// The shape of each chunk.
    chunk: Dims,
}

impl ChunkWriter {
    /// Fails if the options of the array are invalid. Accesses no file.
    pub(super) fn check_metadata(&self) -> Result<(), ArrayError> {
        stored_array(&Arc::new(ZarrStorage::new(&self.root)), &self.root, &self.metadata).map(drop)
    }

    /// Writes the chunks of a block, which must start at a chunk boundary.
    pub(super) fn write(&self, block: &Chunk, spans: &Spans) -> Result<(), ArrayError> {
        let is_aligned = spans.len() == self.chunk.len()
            && spans.iter().map(|span| &span.len).eq(block.shape())
            && spans.iter().zip(&self.chunk).all(|(span, chunk)| *chunk > 0 && span.start.is_multiple_of(*chunk));
        if !is_aligned {
            return Err(file_error(&self.root, "a block does not have the planned shape"));
        }
        if block.is_empty() {
            return Ok(());
        }
        let store = Arc::new(ZarrStorage::new(&self.root));
        let array = stored_array(&store, &self.root, &self.metadata)?;
        // Without a fill value the elements of a missing chunk are undefined.
        let lacks_fill =
            serde_json::from_str::<serde_json::Value>(&self.metadata).is_ok_and(|json| json["fill_value"].is_null());
        let options = single_threaded_options().with_store_empty_chunks(lacks_fill);
        let grid = Grid::regular(block.shape(), &self.chunk);
        for chunk_index in 0..grid.count() {
            let region = grid.spans(chunk_index);
            let indices = spans.iter().zip(&region).zip(&self.chunk);
            let index: Vec<u64> =
                indices.map(|((span, region), chunk)| ((span.start + region.start) / chunk) as u64).collect();
            let chunk = self.padded_chunk(block, &region).map_err(|error| file_error(&self.root, error.to_string()))?;
            let bytes = chunk.to_bytes();
            array
                .store_chunk_opt(&index, ArrayBytes::new_flen(&bytes[..]), &options)
                .map_err(|error| file_error(&store.last_path(), error.to_string()))?;
        }
        Ok(())
    }

    /// Extracts one chunk from the block, zero-padded at the end of an axis.
    fn padded_chunk(&self, block: &Chunk, region: &Spans) -> Result<Chunk, KernelError> {
        let mut chunk = block.clone();
        for (axis, span) in region.iter().enumerate() {
            chunk = chunk.select(axis, span.start, 1, span.len)?;
        }
        let zero = Scalar::new(false).cast(block.dtype());
        let to = vec![AxisTarget::From(0); region.len()];
        assemble(block.dtype(), &self.chunk, zero, &[Piece { chunk, to }])
    }
}
