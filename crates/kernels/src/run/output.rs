//! Collects a program's output tiles into chunks.

use bytemuck::cast_slice;

use super::tiles::Tile;
use crate::{Chunk, DType, Element, KernelError, with_element};

/// Builds a chunk from tiles.
pub(super) trait ChunkBuilder {
    /// Appends a tile.
    fn push(&mut self, tile: &[u8]);
    /// Writes the rows of a tile at the offsets given by the output's layout. Gaps are filled later.
    fn write_tile(&mut self, tile: &Tile<'_>, layout: usize, elements: &[u8]);
    /// The chunk.
    ///
    /// # Errors
    /// If elements are missing.
    fn finish(self: Box<Self>, shape: &[usize]) -> Result<Chunk, KernelError>;
}

struct VecBuilder<T: Element>(Vec<T::Stored>);

/// An empty builder with capacity for `shape`.
pub(super) fn new_builder(dtype: DType, shape: &[usize]) -> Box<dyn ChunkBuilder> {
    with_element!(dtype, T => Box::new(VecBuilder::<T>(Vec::with_capacity(shape.iter().product()))))
}

impl<T: Element> ChunkBuilder for VecBuilder<T> {
    fn push(&mut self, tile: &[u8]) {
        self.0.extend_from_slice(cast_slice(tile));
    }

    fn write_tile(&mut self, tile: &Tile<'_>, layout: usize, elements: &[u8]) {
        let plane = tile.plane(layout);
        for (row, elements) in cast_slice::<u8, T::Stored>(elements).chunks(tile.cols).enumerate() {
            let start = plane.at(row, 0) as usize;
            let end = start + elements.len();
            if self.0.len() < end {
                self.0.resize(end, T::Stored::default());
            }
            self.0[start..end].copy_from_slice(elements);
        }
    }

    fn finish(self: Box<Self>, shape: &[usize]) -> Result<Chunk, KernelError> {
        Chunk::new::<T>(shape, self.0)
    }
}
