//! Fuses reductions into a kernel: each output tile is reduced while it is still in the cache.

use std::cmp::Reverse;
use std::iter::repeat_n;

use super::interpreter::Interpreter;
use super::load::Inputs;
use super::tiles::{IterationSpace, StridedLayout, Tile};
use super::{Kernel, Operand, Region};
use crate::reduce::{BlockReduction, Fold, Partial, TileSpan};
use crate::{Chunk, Dims, KernelError, Reduction, Scalar};

impl Kernel {
    /// Computes the program's outputs, and reduces output `n` by `reductions[n]` along the axes for which `axes` is
    /// true. `region` locates the operands in their arrays.
    ///
    /// # Errors
    /// If the operands do not have the program's types or the shape, or a reduction does not take its output.
    pub fn reduce(
        &self,
        shape: &[usize],
        operands: &[Operand],
        reductions: &[Reduction],
        axes: &[bool],
        region: &Region,
    ) -> Result<Vec<Partial>, KernelError> {
        if [axes.len(), region.starts.len(), region.shape.len()] != [shape.len(); 3] {
            return Err(KernelError::Program("a reduction has the wrong number of axes"));
        }
        if reductions.len() != self.program.outputs.len() {
            return Err(KernelError::Program("not every output has one reduction"));
        }
        let (mut inputs, mut layouts) = Inputs::new(shape, &self.program.inputs, operands)?;
        let order = iteration_order(shape, inputs.stored().iter().map(|stored| &layouts[stored.layout]));
        let needs_indices = reductions.iter().any(|reduction| matches!(reduction.fold, Fold::ArgMin | Fold::ArgMax));
        let (results, indices) = (layouts.len(), layouts.len() + 1);
        let (layout, len) = results_layout(shape, axes, &order);
        layouts.push(layout);
        layouts.push(if needs_indices {
            indices_layout(shape, axes, region)?
        } else {
            StridedLayout::flat(shape.len())
        });

        let space = IterationSpace::new(
            &in_order(shape, &order),
            layouts.iter().map(|layout| layout.in_order(&order)).collect(),
        );
        let mut interpreter = Interpreter::new(&self.program);
        let mut prefetcher = inputs.prefetcher(self.program.passes());
        let tiling = space.choose_tiling(interpreter.len(), &inputs.stored(), Some(results));
        let block_reductions = self.program.outputs.iter().zip(reductions);
        let block_reductions = block_reductions
            .map(|(output, reduction)| Ok((output, BlockReduction::new(*reduction, output.dtype, len)?)));
        let mut block_reductions = block_reductions.collect::<Result<Vec<_>, KernelError>>()?;
        space.walk(&tiling, |tile| {
            interpreter.compute(&mut inputs, &mut prefetcher, tile);
            let span = tile_span(tile, results, indices);
            let folds_cols = tile.plane(results).col_step == 0;
            for (output, block_reduction) in &mut block_reductions {
                let values = interpreter.get(&inputs, output, tile);
                block_reduction.fold(&mut prefetcher, values, &span, folds_cols, tile.ends_panel());
            }
        });

        let element_counts =
            shape.iter().zip(axes).filter(|(_, is_reduced)| **is_reduced).map(|(len, _)| len).product::<usize>();
        let result_shape =
            shape.iter().zip(axes).map(|(len, is_reduced)| if *is_reduced { 1 } else { *len }).collect::<Dims>();
        // The results are in iteration order.
        let permuted_shape = in_order(&result_shape, &order);
        let mut inverse_order = Dims::from_iter(repeat_n(0, order.len()));
        order.iter().enumerate().for_each(|(position, axis)| inverse_order[*axis] = position);
        let element_counts = Chunk::full(&permuted_shape, Scalar::new(element_counts as i64));
        let partials = block_reductions.into_iter().map(|(_, block_reduction)| {
            let chunks = block_reduction.finish(&permuted_shape, &element_counts)?.0;
            Ok(Partial(chunks.iter().map(|chunk| chunk.permuted(&inverse_order)).collect::<Result<_, _>>()?))
        });
        partials.collect()
    }
}

/// Maps a tile to its output offsets and argmin/argmax indices.
fn tile_span(tile: &Tile<'_>, results: usize, indices: usize) -> TileSpan {
    let (result, index) = (tile.plane(results), tile.plane(indices));
    let is_one_row =
        [result.row_step, result.col_step] == [0; 2] && index.row_step == index.col_step * tile.cols as i64;
    TileSpan {
        // If all elements go to the same result with consecutive indices, treat them as one long row.
        rows: if is_one_row { 1 } else { tile.rows },
        cols: if is_one_row { tile.len() } else { tile.cols },
        offset: result.start as usize,
        row_step: result.row_step as usize,
        index: index.start,
        index_steps: (index.row_step, index.col_step),
    }
}

/// The iteration order of the axes, outermost first: the memory order of the first operand that is not broadcast. It
/// only affects rounding.
fn iteration_order<'a>(shape: &[usize], mut stored: impl Iterator<Item = &'a StridedLayout>) -> Dims {
    let mut order = (0..shape.len()).collect::<Dims>();
    if let Some(layout) =
        stored.find(|layout| shape.iter().zip(&layout.steps).all(|(len, step)| *len == 1 || *step != 0))
    {
        order.sort_by_key(|axis| Reverse(layout.steps[*axis].unsigned_abs()));
    }
    order
}

fn in_order(shape: &[usize], order: &[usize]) -> Dims {
    order.iter().map(|axis| shape[*axis]).collect()
}

/// The layout of the results, in iteration order, and their number.
fn results_layout(shape: &[usize], axes: &[bool], order: &[usize]) -> (StridedLayout, usize) {
    let mut layout = StridedLayout::flat(shape.len());
    let mut len = 1;
    for axis in order.iter().rev().filter(|axis| !axes[**axis]) {
        layout.steps[*axis] = len as i64;
        len *= shape[*axis];
    }
    (layout, len)
}

/// The layout of the flat index over the reduced axes of the full array, for argmin and argmax.
///
/// # Errors
/// If the block is out of bounds, or the indices overflow.
fn indices_layout(shape: &[usize], axes: &[bool], region: &Region) -> Result<StridedLayout, KernelError> {
    const OUT_OF_BOUNDS: KernelError = KernelError::Program("a block is out of bounds");
    let mut layout = StridedLayout::flat(axes.len());
    let mut step = 1_i64;
    for axis in (0..axes.len()).rev().filter(|axis| axes[*axis]) {
        let (start, axis_len) = (region.starts[axis], region.shape[axis]);
        if start.checked_add(shape[axis]).is_none_or(|end| end > axis_len) {
            return Err(OUT_OF_BOUNDS);
        }
        let len = i64::try_from(axis_len).ok().and_then(|axis_len| step.checked_mul(axis_len)).ok_or(OUT_OF_BOUNDS)?;
        layout.steps[axis] = step;
        // `start <= len`, so this cannot exceed the number of elements.
        layout.start += step * start as i64;
        step = len;
    }
    Ok(layout)
}
