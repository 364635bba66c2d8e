//! Group-by reductions along an axis.

use std::iter::repeat_n;

use super::fold::{BlockReduction, FOLDED_ROWS, TileSpan};
use super::{Fold, Partial, Reduction};
use crate::copy::take;
use crate::ops::Prefetcher;
use crate::{Chunk, Dims, KernelError, Region};

/// The elements that are reduced at once.
const TILE: usize = 512;

/// Reduces each group of elements with the same label. `labels` has one label in `0..groups` per index along `axis`;
/// elements with a negative label are skipped. The axis gets the length `groups`. `region` locates `values` in the full
/// array.
///
/// # Errors
/// If the reduction does not support the dtype, or the labels do not match the axis and the groups.
pub fn grouped(
    values: &Chunk,
    labels: &[i64],
    groups: usize,
    axis: usize,
    reduction: Reduction,
    region: &Region,
) -> Result<Partial, KernelError> {
    let shape = values.shape();
    let len = *shape.get(axis).ok_or(KernelError::Axis { axis, axes: shape.len() })?;
    let first = *region.starts.get(axis).ok_or(KernelError::Axis { axis, axes: region.starts.len() })?;
    if labels.len() != len {
        return Err(KernelError::Argument(format!("{} labels do not match {len} elements", labels.len())));
    }
    let (indices, ends) = sort_by_label(labels, groups)?;
    let starts = || std::iter::once(0).chain(ends.iter().copied());

    let inner = shape[axis + 1..].iter().product::<usize>();
    let outer = shape[..axis].iter().product::<usize>();
    let mut block_reduction = BlockReduction::new(reduction, values.dtype(), outer * groups * inner)?;
    let elements = take(values, axis, &indices)?.to_bytes();
    let nbytes = values.dtype().nbytes();
    let mut prefetcher = Prefetcher::new(0);
    let outer = if inner == 0 { 0 } else { outer };
    for row in 0..outer {
        for (group, (start, end)) in starts().zip(&ends).enumerate().filter(|(_, (start, end))| start < *end) {
            let offset = (row * groups + group) * inner;
            let mut fold = |from: usize, rows: usize, col: usize, cols: usize, is_last: bool| {
                let index_steps = if inner == 1 { (0, 1) } else { (1, 0) };
                let span = TileSpan { rows, cols, offset: offset + col, row_step: 0, index: from as i64, index_steps };
                let begin = ((row * indices.len() + from) * inner + col) * nbytes;
                let elements = &elements[begin..][..rows * cols * nbytes];
                block_reduction.fold(&mut prefetcher, elements, &span, inner == 1, is_last);
            };
            if inner == 1 {
                (start..*end).step_by(TILE).for_each(|from| fold(from, 1, 0, TILE.min(end - from), true));
                continue;
            }
            let rows = (TILE / inner.max(1)).clamp(1, FOLDED_ROWS);
            for col in (0..inner).step_by(TILE) {
                for from in (start..*end).step_by(rows) {
                    let is_last = from + rows >= *end || (from - start) / rows % FOLDED_ROWS == FOLDED_ROWS - 1;
                    fold(from, rows.min(end - from), col, TILE.min(inner - col), is_last);
                }
            }
        }
    }

    let mut result_shape = Dims::from(shape);
    result_shape[axis] = groups;
    let counts = starts().zip(&ends).map(|(start, end)| (end - start) as i64).collect();
    let mut counts_shape = Dims::from_iter(repeat_n(1, shape.len()));
    counts_shape[axis] = groups;
    let counts = Chunk::new::<i64>(&counts_shape, counts)?.broadcast(&result_shape)?;
    let mut partial = block_reduction.finish(&result_shape, &counts)?;
    if let (Fold::ArgMin | Fold::ArgMax, Some(arg_indices)) = (reduction.fold, partial.0.get_mut(1)) {
        // Map indices into the sorted elements back to indices into the array.
        let array_indices = arg_indices.elements::<i64>().unwrap_or_default().iter().map(|index| {
            let index = usize::try_from(*index).ok().and_then(|index| indices.get(index));
            index.map_or(super::extremes::NO_INDEX, |index| first.saturating_add(*index) as i64)
        });
        *arg_indices = Chunk::new::<i64>(&result_shape, array_indices.collect())?;
    }
    Ok(partial)
}

/// Stable counting sort by label. Returns the indices of all labelled elements, and the end offset of each group.
fn sort_by_label(labels: &[i64], groups: usize) -> Result<(Vec<usize>, Vec<usize>), KernelError> {
    let mut ends = vec![0; groups];
    for label in labels.iter().filter(|label| **label >= 0) {
        let count = usize::try_from(*label).ok().and_then(|label| ends.get_mut(label));
        *count.ok_or_else(|| KernelError::Argument(format!("there is no group {label} among {groups}")))? += 1;
    }
    let mut sum = 0;
    for end in &mut ends {
        sum += *end;
        *end = sum;
    }
    let mut next = std::iter::once(0).chain(ends.iter().copied()).collect::<Vec<_>>();
    let mut indices = vec![0; sum];
    for (index, label) in labels.iter().enumerate().filter(|(_, label)| **label >= 0) {
        let offset = &mut next[*label as usize];
        indices[*offset] = index;
        *offset += 1;
    }
    Ok((indices, ends))
}
