//! Converts between rectangular areas and ranges of flat (C-order) indices, which a reshape preserves.

use std::iter::repeat_n;

use smallvec::SmallVec;
use starling_kernels::Dims;

use super::selection::{Area, AxisSelection};
use crate::grid::Span;

/// The C-order strides of a shape.
fn strides(shape: &[usize]) -> Dims {
    let mut strides = Dims::from_iter(repeat_n(1, shape.len()));
    for axis in (1..shape.len()).rev() {
        strides[axis - 1] = strides[axis].saturating_mul(shape[axis]);
    }
    strides
}

/// The smallest contiguous area that contains `selection`: single indices, then a range along one axis, then full axes.
pub(super) fn contiguous_cover(shape: &[usize], selection: &Area) -> Area {
    let mut is_inner_axis = false;
    let cover = selection.iter().zip(shape).map(|(indices, len)| {
        if is_inner_axis {
            return AxisSelection::run(0, 1, *len);
        }
        let span = indices.span();
        is_inner_axis = span.len > 1;
        AxisSelection::of_span(span)
    });
    cover.collect()
}

/// The flat range of an area that [`contiguous_cover`] returned.
pub(super) fn flat_range(shape: &[usize], cover: &Area) -> Span {
    let start = cover.iter().zip(strides(shape)).map(|(indices, stride)| indices.span().start.saturating_mul(stride));
    Span { start: start.sum(), len: super::selection::volume(cover) }
}

/// Decomposes a flat range into rectangular areas, in order. There are at most two per axis.
pub(super) fn boxes(shape: &[usize], run: Span) -> SmallVec<Area, 2> {
    let strides = strides(shape);
    let count = shape.iter().fold(1, |count: usize, len| count.saturating_mul(*len));
    let end = run.start.saturating_add(run.len).min(count);
    let mut boxes: SmallVec<Area, 2> = SmallVec::new();
    let mut offset = run.start;
    while offset < end {
        let position: Dims = strides.iter().zip(shape).map(|(stride, len)| offset / stride % len).collect();
        // The outermost axis along which at least one complete slice remains.
        let has_full_slice = |axis: &usize| offset.is_multiple_of(strides[*axis]) && end - offset >= strides[*axis];
        let Some(axis) = (0..shape.len()).find(has_full_slice) else {
            boxes.push(Area::new());
            break;
        };
        let len = ((end - offset) / strides[axis]).min(shape[axis] - position[axis]);
        let indices = (0..shape.len()).map(|other_axis| match other_axis {
            _ if other_axis < axis => AxisSelection::run(position[other_axis], 1, 1),
            _ if other_axis == axis => AxisSelection::run(position[other_axis], 1, len),
            _ => AxisSelection::run(0, 1, shape[other_axis]),
        });
        boxes.push(indices.collect());
        offset += len * strides[axis];
    }
    boxes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boxes_have_the_elements_of_a_run_in_their_order() {
        for shape in [&[][..], &[7], &[3, 4], &[2, 1, 3, 2], &[1, 5, 1]] {
            let count: usize = shape.iter().product();
            let strides = strides(shape);
            for start in 0..count {
                for len in 0..=count - start {
                    let boxes = boxes(shape, Span { start, len });
                    let mut actual = Vec::new();
                    for area in &boxes {
                        let mut flat_indices = vec![0];
                        for (indices, stride) in area.iter().zip(&strides) {
                            let base = |flat_index: &usize| {
                                indices.iter().map(|index| flat_index + index * stride).collect::<Vec<usize>>()
                            };
                            flat_indices = flat_indices.iter().flat_map(base).collect();
                        }
                        actual.extend(flat_indices);
                    }
                    assert_eq!(actual, (start..start + len).collect::<Vec<usize>>(), "{shape:?}");
                    assert!(boxes.len() <= 2 * shape.len().max(1));
                }
            }
        }
        assert!(boxes(&[3, 0], Span { start: 0, len: 0 }).is_empty());
    }

    #[test]
    fn the_contiguous_cover_contains_the_selection() {
        let shape = [2, 4, 5];
        let selection: Area = [AxisSelection::run(1, 1, 1), AxisSelection::run(2, -1, 2), AxisSelection::run(3, 1, 2)]
            .into_iter()
            .collect();
        let cover = contiguous_cover(&shape, &selection);
        assert_eq!(
            cover.as_slice(),
            [AxisSelection::run(1, 1, 1), AxisSelection::run(1, 1, 2), AxisSelection::run(0, 1, 5)]
        );
        assert_eq!(flat_range(&shape, &cover), Span { start: 25, len: 10 });
    }
}
