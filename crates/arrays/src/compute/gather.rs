//! Gathers an array's blocks from the workers into one local array. A blocking thread copies each block as it arrives,
//! so that fetching overlaps with copying and the async runtime is not blocked.

use std::hint::black_box;
use std::pin::pin;

use futures::{StreamExt, TryStreamExt, stream};
use ndarray::{ArrayD, ArrayViewD, IxDyn, Slice};
use starling_client::Cluster;
use starling_kernels::{Chunk, DType, Dims, Element, with_element};
use starling_runtime::task::{ClientError, Future};
use tokio::sync::mpsc;

use crate::block::{AnyBlock, convert_elements};
use crate::error::ArrayError;
use crate::grid::{Grid, Spans};
use crate::handle::AnyArray;
use crate::node::Materialized;

/// The number of concurrent fetches, and the capacity of the queue of blocks to copy.
const CONCURRENT_FETCHES: usize = 4;

/// Small blocks are fetched together, up to about this size in bytes.
const FETCH_NBYTES: usize = 32 << 20;

/// Assembles a result from the blocks of an array.
pub(super) type Assembler<R> = fn(BlockStream) -> Result<R, ArrayError>;

/// The blocks of an array, in the order in which they arrive.
pub(super) struct BlockStream {
    dtype: DType,
    grid: Grid,
    /// The blocks with their numbers.
    blocks: mpsc::Receiver<(usize, AnyBlock)>,
}

/// Checks, before anything is computed, that this process can allocate the result.
///
/// # Errors
/// If it cannot.
pub(super) fn check_allocatable(array: &AnyArray) -> Result<(), ArrayError> {
    // A failed `try_reserve` is an error, whereas the real allocation would abort the process. `black_box` keeps the
    // compiler from removing the unused allocation.
    let mut probe = Vec::<u8>::new();
    let reserved = probe.try_reserve_exact(array.nbytes());
    drop(black_box(probe));
    reserved.map_err(|_| {
        let (shape, nbytes) = (array.shape(), array.nbytes());
        ArrayError::Data(format!(
            "an array of shape {shape:?} has {nbytes} bytes, which this process cannot allocate: reduce or slice it \
             first, or write it to files"
        ))
    })
}

/// Fetches the blocks, passes them to `assemble`, and returns its result. Each future is released once it is fetched.
pub(super) async fn fetch_and_assemble<R: Send + 'static>(
    cluster: &Cluster,
    materialized: Materialized,
    assemble: fn(BlockStream) -> Result<R, ArrayError>,
) -> Result<R, ArrayError> {
    let Materialized { dtype, grid, blocks } = materialized;
    let batch_len = (FETCH_NBYTES / grid.largest().saturating_mul(dtype.nbytes()).max(1)).max(1);
    let indexed_blocks: Vec<(usize, Future<AnyBlock>)> = blocks.iter().cloned().enumerate().collect();
    drop(blocks);
    let batches: Vec<Vec<_>> = indexed_blocks.chunks(batch_len).map(<[_]>::to_vec).collect();
    drop(indexed_blocks);

    let (sender, blocks) = mpsc::channel(CONCURRENT_FETCHES);
    let assembly = tokio::task::spawn_blocking(move || assemble(BlockStream { dtype, grid, blocks }));
    let fetch = |batch: Vec<(usize, Future<AnyBlock>)>| {
        let cluster = cluster.clone();
        async move {
            let (block_indices, futures): (Vec<usize>, Vec<Future<AnyBlock>>) = batch.into_iter().unzip();
            let blocks = cluster.gather(&futures).await?;
            Ok::<Vec<(usize, AnyBlock)>, ClientError>(block_indices.into_iter().zip(blocks).collect())
        }
    };
    let mut fetches = pin!(stream::iter(batches).map(fetch).buffer_unordered(CONCURRENT_FETCHES));
    'fetching: while let Some(blocks) = fetches.try_next().await? {
        for block in blocks {
            if sender.send(block).await.is_err() {
                // The assembling thread has stopped early with an error.
                break 'fetching;
            }
        }
    }
    drop(sender);
    assembly.await.map_err(|_| ClientError::SchedulerLost("the client's runtime has ended".to_owned()))?
}

impl BlockStream {
    /// Assembles a chunk. A single block is returned without a copy.
    pub(super) fn chunk(mut self) -> Result<Chunk, ArrayError> {
        let shape = self.grid.shape();
        if self.grid.count() == 1
            && let Some((_, block)) = self.blocks.blocking_recv()
        {
            return self.validate_block(block, &shape);
        }
        with_element!(self.dtype, T => Ok(Chunk::new::<T>(&shape, self.elements::<T>()?)?))
    }

    /// Assembles an ndarray.
    pub(super) fn array<T: Element>(self) -> Result<ArrayD<T>, ArrayError> {
        let shape = self.grid.shape();
        let elements = convert_elements(self.elements::<T>()?, T::of_stored);
        ArrayD::from_shape_vec(IxDyn(&shape), elements).map_err(|error| {
            ArrayError::Data(format!("an array of shape {shape:?} cannot be converted to an ndarray: {error}"))
        })
    }

    /// All elements in C order.
    fn elements<T: Element>(mut self) -> Result<Vec<T::Stored>, ArrayError> {
        let shape = self.grid.shape();
        if shape.contains(&0) {
            return Ok(Vec::new());
        }
        let mut output = ArrayD::from_elem(IxDyn(&shape), T::Stored::default());
        while let Some((block_index, block)) = self.blocks.blocking_recv() {
            let spans = self.grid.spans(block_index);
            let shape: Dims = spans.iter().map(|span| span.len).collect();
            let block = self.validate_block(block, &shape)?.to_contiguous();
            copy_into(&mut output, &spans, &shape, block.elements::<T>().unwrap_or_default());
        }
        Ok(output.into_raw_vec_and_offset().0)
    }

    /// Checks that a block has the expected dtype and shape.
    fn validate_block(&self, block: AnyBlock, shape: &[usize]) -> Result<Chunk, ArrayError> {
        let AnyBlock(chunk) = block;
        if chunk.dtype() == self.dtype && chunk.shape() == shape {
            return Ok(chunk);
        }
        let (dtype, found) = (self.dtype, (chunk.dtype(), chunk.shape()));
        Err(ArrayError::Data(format!("a task returned a block {found:?}, but the array expects {dtype} {shape:?}")))
    }
}

/// Copies a block to its position in the result.
fn copy_into<S: Copy>(output: &mut ArrayD<S>, spans: &Spans, shape: &[usize], elements: &[S]) {
    let block = ArrayViewD::from_shape(IxDyn(shape), elements)
        .unwrap_or_else(|error| unreachable!("a chunk has as many elements as its shape says: {error}"));
    let slice = |axis: usize| Slice::from(spans[axis].start..spans[axis].start + spans[axis].len);
    output.slice_each_axis_mut(|axis| slice(axis.axis.index())).assign(&block);
}
