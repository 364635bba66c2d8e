//! Converts between rectangular areas and ranges of flat (C-order) indices, which a reshape preserves.

use smallvec::SmallVec;
use starling_kernels::Dims;

use super::places::{Area, Places};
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
pub(super) fn rows(shape: &[usize], wanted: &Area) -> Area {
    let mut is_whole = false;
    let rows = wanted.iter().zip(shape).map(|(places, len)| {
        if is_whole {
            return Places::run(0, 1, *len);
        }
        let span = places.span();
        is_whole = span.len > 1;
        Places::of_span(span)
    });
    rows.collect()
}

/// The flat range of an area that [`contiguous_cover`] returned.
pub(super) fn run_of(shape: &[usize], rows: &Area) -> Span {
    let start = rows.iter().zip(strides(shape)).map(|(places, stride)| places.span().start.saturating_mul(stride));
    Span { start: start.sum(), len: super::places::volume(rows) }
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
        let places = (0..shape.len()).map(|own| match own {
            _ if own < axis => Places::run(position[own], 1, 1),
            _ if own == axis => Places::run(position[own], 1, len),
            _ => Places::run(0, 1, shape[own]),
        });
        boxes.push(places.collect());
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
                        for (places, stride) in area.iter().zip(&strides) {
                            let behind = |number: &usize| {
                                places.iter().map(|place| number + place * stride).collect::<Vec<usize>>()
                            };
                            numbers = numbers.iter().flat_map(behind).collect();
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
    fn rows_are_one_run_that_has_the_wanted_places() {
        let shape = [2, 4, 5];
        let wanted: Area = [Places::run(1, 1, 1), Places::run(2, -1, 2), Places::run(3, 1, 2)].into_iter().collect();
        let rows = rows(&shape, &wanted);
        assert_eq!(rows.as_slice(), [Places::run(1, 1, 1), Places::run(1, 1, 2), Places::run(0, 1, 5)]);
        assert_eq!(run_of(&shape, &rows), Span { start: 25, len: 10 });
    }
}
