//! `show`: formats an array like NumPy. A large array is summarized, and only its edge items are computed.

mod elements;
mod layout;
#[cfg(test)]
mod tests;

use std::iter::repeat_n;

use starling_kernels::copy::{AxisTarget, Piece, assemble};
use starling_kernels::{Chunk, Dims, Scalar};

use self::elements::{format_elements, format_scalar};
use self::layout::Layout;
use crate::compute::chunks_of;
use crate::error::ArrayError;
use crate::handle::AnyArray;
use crate::node::views::apply_view;
use crate::view::View;

/// Larger arrays are summarized (NumPy's `threshold`).
const ELEMENTS_MAX: usize = 1000;

/// The number of elements shown at each end of a summarized axis (NumPy's `edgeitems`).
const EDGE_ITEMS: usize = 3;

impl AnyArray {
    /// Formats the array as NumPy prints it. With more than 1,000 elements, only the first and last three along each
    /// axis are shown, and only their blocks are computed. A zero-dimensional array is formatted as a Rust value.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, ArrayError};
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), ArrayError> {
    /// let x = Array::<f64>::eye(&cluster, 9000, 9000, 0, [3000, 3000]);
    /// println!("{}", x.show().await?);
    /// // [[1. 0. 0. ... 0. 0. 0.]
    /// //  [0. 1. 0. ... 0. 0. 0.]
    /// //  [0. 0. 1. ... 0. 0. 0.]
    /// //  ...
    /// //  [0. 0. 0. ... 1. 0. 0.]
    /// //  [0. 0. 0. ... 0. 1. 0.]
    /// //  [0. 0. 0. ... 0. 0. 1.]]
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Array::compute`](crate::Array::compute).
    pub async fn show(&self) -> Result<String, ArrayError> {
        let shape = self.shape();
        let elements = shape.iter().fold(1_usize, |count, len| count.saturating_mul(*len));
        let is_summarized: Vec<bool> =
            shape.iter().map(|len| elements > ELEMENTS_MAX && *len > 2 * EDGE_ITEMS).collect();
        Ok(format_array(&self.compute_edge_items(&is_summarized).await?, &is_summarized))
    }

    /// Computes the edge items of the summarized axes, as one chunk.
    async fn compute_edge_items(&self, is_summarized: &[bool]) -> Result<Chunk, ArrayError> {
        // Each corner is a separate slice, so that no other elements are computed.
        let mut corners = vec![(self.clone(), Dims::from_iter(repeat_n(0, is_summarized.len())))];
        for axis in (0..is_summarized.len()).filter(|axis| is_summarized[*axis]) {
            let ends = corners.iter().flat_map(|(corner, offsets)| {
                let mut tail_offsets = offsets.clone();
                tail_offsets[axis] = EDGE_ITEMS;
                [(corner.edge_slice(axis, false), offsets.clone()), (corner.edge_slice(axis, true), tail_offsets)]
            });
            corners = ends.collect();
        }
        let arrays: Vec<&AnyArray> = corners.iter().map(|(corner, _)| corner).collect();
        let chunks = chunks_of(&arrays).await?;
        let pieces = corners.iter().zip(chunks).map(|((_, offsets), chunk)| Piece {
            chunk,
            to: offsets.iter().map(|start| AxisTarget::From(*start)).collect(),
        });
        let shape = self.shape();
        let shape: Dims = shape
            .iter()
            .zip(is_summarized)
            .map(|(len, is_summarized)| if *is_summarized { 2 * EDGE_ITEMS } else { *len })
            .collect();
        let fill = Scalar::new(false).cast(self.dtype());
        Ok(assemble(self.dtype(), &shape, fill, &pieces.collect::<Vec<_>>())?)
    }

    /// The first or last elements along an axis.
    fn edge_slice(&self, axis: usize, is_last: bool) -> AnyArray {
        self.derive(&[], |node, _| {
            let shape = node.shape();
            let start = if is_last { shape[axis] - EDGE_ITEMS } else { 0 };
            Ok(apply_view(node, View::identity(&shape).sliced(axis, start, 1, EDGE_ITEMS)))
        })
    }
}

/// Formats the elements, with `...` in the middle of summarized axes.
fn format_array(elements: &Chunk, is_summarized: &[bool]) -> String {
    match elements.shape() {
        [] => elements.get(&[]).map(format_scalar).unwrap_or_default(),
        _ if elements.is_empty() => "[]".to_owned(),
        shape => Layout::new(format_elements(elements), shape, is_summarized, EDGE_ITEMS).text(),
    }
}
