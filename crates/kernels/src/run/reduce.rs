//! Fuses reductions into a kernel: each output tile is reduced while it is still in the cache.

use std::cmp::Reverse;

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
        if reductions.len() != self.steps.outputs.len() {
            return Err(KernelError::Program("not every output has one reduction"));
        }
        let (mut inputs, mut layouts) = Inputs::new(shape, &self.steps.inputs, operands)?;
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
        let mut interpreter = Interpreter::new(&self.steps);
        let mut prefetcher = inputs.prefetcher(self.steps.passes());
        let tiling = space.choose_tiling(interpreter.len(), &inputs.stored(), Some(results));
        let foldings = self.steps.outputs.iter().zip(reductions);
        let foldings =
            foldings.map(|(output, reduction)| Ok((output, BlockReduction::new(*reduction, output.dtype, len)?)));
        let mut foldings = foldings.collect::<Result<Vec<_>, KernelError>>()?;
        space.walk(&tiling, |tile| {
            interpreter.compute(&mut inputs, &mut prefetcher, tile);
            let span = tile_span(tile, results, indices);
            let folds_cols = tile.run(results).col_step == 0;
            for (output, folding) in &mut foldings {
                let values = interpreter.get(&inputs, output, tile);
                folding.fold(&mut prefetcher, values, &span, folds_cols, tile.ends_panel());
            }
        });

        let folded = shape.iter().zip(axes).filter(|(_, is_folded)| **is_folded).map(|(len, _)| len).product::<usize>();
        let kept = shape.iter().zip(axes).map(|(len, is_folded)| if *is_folded { 1 } else { *len }).collect::<Dims>();
        // The results are in iteration order.
        let walked = in_order(&kept, &order);
        let mut back = Dims::from_elem(0, order.len());
        order.iter().enumerate().for_each(|(at, axis)| back[*axis] = at);
        let folded = Chunk::full(&walked, Scalar::new(folded as i64));
        let partials = foldings.into_iter().map(|(_, folding)| {
            let chunks = folding.finish(&walked, &folded)?.0;
            Ok(Partial(chunks.iter().map(|chunk| chunk.permuted(&back)).collect::<Result<_, _>>()?))
        });
        partials.collect()
    }
}

/// Maps a tile to its output offsets and argmin/argmax indices.
fn tile_span(tile: &Tile<'_>, results: usize, indices: usize) -> TileSpan {
    let (result, index) = (tile.run(results), tile.run(indices));
    let is_one_row =
        [result.row_step, result.col_step] == [0; 2] && index.row_step == index.col_step * tile.cols as i64;
    TileSpan {
        // If all elements go to the same result with consecutive indices, treat them as one long row.
        rows: if is_one_row { 1 } else { tile.rows },
        cols: if is_one_row { tile.len() } else { tile.cols },
        at: result.start as usize,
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
    const OUTSIDE: KernelError = KernelError::Program("a block is out of bounds");
    let mut layout = StridedLayout::flat(axes.len());
    let mut step = 1_i64;
    for axis in (0..axes.len()).rev().filter(|axis| axes[*axis]) {
        let (start, whole) = (region.starts[axis], region.shape[axis]);
        if start.checked_add(shape[axis]).is_none_or(|end| end > whole) {
            return Err(OUTSIDE);
        }
        let len = i64::try_from(whole).ok().and_then(|whole| step.checked_mul(whole)).ok_or(OUTSIDE)?;
        layout.steps[axis] = step;
        // `start <= len`, so this cannot exceed the number of elements.
        layout.start += step * start as i64;
        step = len;
    }
    Ok(layout)
}
