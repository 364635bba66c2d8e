//! Arrays for the tests of files and conversions.

use starling_client::Cluster;
use starling_kernels::{Chunk, DType, Element, with_element};

use crate::block::AnyBlock;
use crate::grid::{Grid, Spans};
use crate::handle::AnyArray;
use crate::node::{Materialized, NodeKind};

/// A chunk in which adjacent elements differ.
pub(crate) fn numbers(dtype: DType, shape: &[usize]) -> Chunk {
    let count = shape.iter().product::<usize>() as u64;
    let chunk = with_element!(dtype, T => {
        let element = |number: u64| <T as Element>::to_stored(<T as Element>::of_u64((number * 7 + 1) % 101));
        Chunk::new::<T>(shape, (0..count).map(element).collect())
    });
    chunk.unwrap()
}

/// Slices a chunk.
pub(crate) fn slice_chunk(chunk: &Chunk, spans: &Spans) -> Chunk {
    let select = |region: Chunk, (axis, span): (usize, &crate::grid::Span)| {
        region.select(axis, span.start, 1, span.len).unwrap()
    };
    spans.iter().enumerate().fold(chunk.clone(), select)
}

/// Scatters a chunk to the cluster as an array.
pub(crate) async fn scatter_chunk(cluster: &Cluster, chunk: &Chunk, grid: Grid) -> AnyArray {
    let mut blocks = Vec::new();
    for block_index in 0..grid.count() {
        blocks.push(cluster.scatter(AnyBlock(slice_chunk(chunk, &grid.spans(block_index)))).await.unwrap());
    }
    let materialized = Materialized { dtype: chunk.dtype(), grid: grid.clone(), blocks: blocks.into() };
    AnyArray::new(cluster, chunk.dtype(), grid, NodeKind::Materialized(materialized))
}
