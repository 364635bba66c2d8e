//! Converts between rectangular areas and ranges of flat (C-order) indices, which a reshape preserves.

use smallvec::SmallVec;
use starling_kernels::Dims;

use super::selection::{Area, AxisSelection};
use crate::grid::Span;

/// The C-order strides of a shape.
fn strides(shape: &[usize]) -> Dims {
    let mut strides = Dims::from_elem(1, shape.len());
    for axis in (1..shape.len()).rev() {
        strides[axis - 1] = strides[axis].saturating_mul(shape[axis]);
    }
    strides
}

/// The smallest contiguous area that contains `wanted`: single indices, then a range along one axis, then full axes.
pub(super) fn contiguous_cover(shape: &[usize], wanted: &Area) -> Area {
    let mut is_whole = false;
    let rows = wanted.iter().zip(shape).map(|(indices, len)| {
        if is_whole {
            return AxisSelection::run(0, 1, *len);
        }
        let span = indices.span();
        is_whole = span.len > 1;
        AxisSelection::of_span(span)
    });
    rows.collect()
}

/// The flat range of an area that [`contiguous_cover`] returned.
pub(super) fn run_of(shape: &[usize], rows: &Area) -> Span {
    let start = rows.iter().zip(strides(shape)).map(|(indices, stride)| indices.span().start.saturating_mul(stride));
    Span { start: start.sum(), len: super::selection::volume(rows) }
}

/// Decomposes a flat range into rectangular areas, in order. There are at most two per axis.
pub(super) fn boxes(shape: &[usize], run: Span) -> SmallVec<[Area; 2]> {
    let strides = strides(shape);
    let count = shape.iter().fold(1, |count: usize, len| count.saturating_mul(*len));
    let end = run.start.saturating_add(run.len).min(count);
    let mut boxes: SmallVec<[Area; 2]> = SmallVec::new();
    let mut at = run.start;
    while at < end {
        let position: Dims = strides.iter().zip(shape).map(|(stride, len)| at / stride % len).collect();
        // The outermost axis along which at least one complete slice remains.
        let is_begun = |axis: &usize| at.is_multiple_of(strides[*axis]) && end - at >= strides[*axis];
        let Some(axis) = (0..shape.len()).find(is_begun) else {
            boxes.push(Area::new());
            break;
        };
        let len = ((end - at) / strides[axis]).min(shape[axis] - position[axis]);
        let indices = (0..shape.len()).map(|own| match own {
            _ if own < axis => AxisSelection::run(position[own], 1, 1),
            _ if own == axis => AxisSelection::run(position[own], 1, len),
            _ => AxisSelection::run(0, 1, shape[own]),
        });
        boxes.push(indices.collect());
        at += len * strides[axis];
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
                    let mut found = Vec::new();
                    for area in &boxes {
                        let mut numbers = vec![0];
                        for (indices, stride) in area.iter().zip(&strides) {
                            let base = |number: &usize| {
                                indices.iter().map(|index| number + index * stride).collect::<Vec<usize>>()
                            };
                            numbers = numbers.iter().flat_map(base).collect();
                        }
                        found.extend(numbers);
                    }
                    assert_eq!(found, (start..start + len).collect::<Vec<usize>>(), "{shape:?}");
                    assert!(boxes.len() <= 2 * shape.len().max(1));
                }
            }
        }
        assert!(boxes(&[3, 0], Span { start: 0, len: 0 }).is_empty());
    }

    #[test]
    fn the_contiguous_cover_contains_the_selection() {
        let shape = [2, 4, 5];
        let wanted: Area = [AxisSelection::run(1, 1, 1), AxisSelection::run(2, -1, 2), AxisSelection::run(3, 1, 2)]
            .into_iter()
            .collect();
        let rows = contiguous_cover(&shape, &wanted);
        assert_eq!(
            rows.as_slice(),
            [AxisSelection::run(1, 1, 1), AxisSelection::run(1, 1, 2), AxisSelection::run(0, 1, 5)]
        );
        assert_eq!(run_of(&shape, &rows), Span { start: 25, len: 10 });
    }
}
