//! Strided views, which map each axis to an axis of a base array by a start and a step. Slices, transposes and
//! broadcasts are views, and views compose.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use starling_kernels::{Chunk, Dims, KernelError};

use crate::grid::{Span, Spans};

/// How a view indexes one axis of its base array.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ViewAxis {
    /// The view axis that drives this index; `None` if the index is always `start`.
    pub(crate) axis: Option<u8>,
    /// The base index for view index 0.
    pub(crate) start: usize,
    /// The step per view index; 0 for a broadcast.
    pub(crate) step: isize,
}

/// An affine map from the indices of a view to those of its base array.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct View {
    /// The shape of the view.
    pub(crate) shape: Dims,
    /// One entry per axis of the base array.
    pub(crate) axes: SmallVec<ViewAxis, 4>,
}

/// A strided range of indices along one axis: `start`, `start + step` and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct StridedRange {
    /// The first index.
    pub(crate) start: usize,
    /// The step, not 0 if there are several indices.
    pub(crate) step: isize,
    /// The number of indices.
    pub(crate) len: usize,
}

impl StridedRange {
    /// The smallest span that contains all the indices.
    pub(crate) fn span(self) -> Span {
        let last = self.start.wrapping_add_signed(self.step * self.len.saturating_sub(1) as isize);
        let (start, end) = (self.start.min(last), self.start.max(last) + 1);
        Span { start, len: if self.len == 0 { 0 } else { end - start } }
    }
}

impl View {
    /// The identity view.
    pub(crate) fn identity(shape: &[usize]) -> View {
        let axes = (0..shape.len()).map(|axis| ViewAxis { axis: Some(axis as u8), start: 0, step: 1 });
        View { shape: shape.into(), axes: axes.collect() }
    }

    /// True if this is the identity view of an array of shape `base`.
    pub(crate) fn is_identity(&self, base: &[usize]) -> bool {
        *self == View::identity(base)
    }

    /// The broadcast from `from` to `to`; `None` if the shapes are incompatible.
    pub(crate) fn broadcast(from: &[usize], to: &[usize]) -> Option<View> {
        let added = to.len().checked_sub(from.len())?;
        let axes = from.iter().enumerate().map(|(axis, len)| {
            let target_axis = added + axis;
            if *len == to[target_axis] {
                return Some(ViewAxis { axis: Some(target_axis as u8), start: 0, step: 1 });
            }
            (*len == 1).then_some(ViewAxis { axis: None, start: 0, step: 0 })
        });
        Some(View { shape: to.into(), axes: axes.collect::<Option<_>>()? })
    }

    /// Slices an axis: `len` elements at `start`, `start + step` and so on. The caller has checked the bounds.
    pub(crate) fn sliced(mut self, axis: usize, start: usize, step: isize, len: usize) -> View {
        self.shape[axis] = len;
        for base in self.axes.iter_mut().filter(|base| base.axis == Some(axis as u8)) {
            if len > 0 {
                base.start = base.start.wrapping_add_signed(start as isize * base.step);
            }
            base.step *= step;
        }
        self
    }

    /// Selects one index of an axis, and drops the axis.
    pub(crate) fn at(self, axis: usize, index: usize) -> View {
        let mut view = self.sliced(axis, index, 1, 1);
        view.shape.remove(axis);
        for base in &mut view.axes {
            base.axis = match base.axis {
                Some(view_axis) if usize::from(view_axis) == axis => None,
                Some(view_axis) if usize::from(view_axis) > axis => Some(view_axis - 1),
                view_axis => view_axis,
            };
        }
        view
    }

    /// Inserts an axis of length 1 at position `axis`.
    pub(crate) fn with_axis(mut self, axis: usize) -> View {
        self.shape.insert(axis, 1);
        for view_axis in self.axes.iter_mut().filter_map(|base| base.axis.as_mut()) {
            *view_axis += u8::from(usize::from(*view_axis) >= axis);
        }
        self
    }

    /// Permutes the axes: axis `n` of the result is axis `order[n]`. `order` must be a permutation.
    pub(crate) fn permuted(mut self, order: &[usize]) -> View {
        self.shape = order.iter().map(|axis| self.shape[*axis]).collect();
        for view_axis in self.axes.iter_mut().filter_map(|base| base.axis.as_mut()) {
            *view_axis = order.iter().position(|axis| *axis == usize::from(*view_axis)).unwrap_or_default() as u8;
        }
        self
    }

    /// Composes this view with `inner`, into one view of `inner`'s base array.
    pub(crate) fn compose(&self, inner: &View) -> View {
        let axes = inner.axes.iter().map(|base| {
            let Some(outer) = base.axis.map(|axis| self.axes[usize::from(axis)]) else { return *base };
            ViewAxis {
                axis: outer.axis,
                start: base.start.wrapping_add_signed(outer.start as isize * base.step),
                step: base.step * outer.step,
            }
        });
        View { shape: self.shape.clone(), axes: axes.collect() }
    }

    /// Arranges the base elements of a region in the view's shape for that region. `base` has length 1 along each axis
    /// that the view broadcasts or drops.
    ///
    /// # Errors
    /// If the chunk has another shape.
    pub(crate) fn apply(&self, base: &Chunk, spans: &Spans) -> Result<Chunk, KernelError> {
        // Drop the axes that no view axis drives, and permute the others into the view's order.
        let mut chunk = base.clone();
        let mut view_axes: SmallVec<Option<u8>, 4> =
            self.axes.iter().map(|axis| axis.axis.filter(|_| axis.step != 0)).collect();
        for axis in (0..view_axes.len()).rev() {
            if view_axes[axis].is_none() {
                chunk = if chunk.shape()[axis] == 0 {
                    chunk.select(axis, 0, 1, 0)?.reshaped(&empty_shape_without(&chunk, axis))?
                } else {
                    chunk.at(axis, 0)?
                };
                view_axes.remove(axis);
            }
        }
        let mut order: Dims = (0..view_axes.len()).collect();
        order.sort_by_key(|axis| view_axes[*axis]);
        chunk = chunk.permuted(&order)?;
        for axis in 0..self.shape.len() {
            if !view_axes.contains(&Some(axis as u8)) {
                chunk = chunk.with_axis(axis)?;
            }
        }
        let shape: Dims = spans.iter().map(|span| span.len).collect();
        chunk.broadcast(&shape)
    }
}

/// The chunk's shape without one axis, adjusted to stay empty.
fn empty_shape_without(chunk: &Chunk, axis: usize) -> Dims {
    let mut shape: Dims = chunk.shape().into();
    shape.remove(axis);
    if !shape.contains(&0)
        && let Some(first) = shape.first_mut()
    {
        *first = 0;
    }
    shape
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::selection::{self, area_of, pick};

    fn chunk(shape: &[usize]) -> Chunk {
        Chunk::new::<i64>(shape, (0..shape.iter().product::<usize>() as i64).collect()).unwrap()
    }

    /// Reads a region of the view, as a task would.
    fn read(view: &View, base: &Chunk, spans: &Spans) -> Chunk {
        let part = pick(base, &selection::to_base(view, &area_of(spans))).unwrap();
        view.apply(&part, spans).unwrap()
    }

    #[test]
    fn a_composed_view_equals_its_views_in_sequence() {
        let base = chunk(&[4, 5, 6]);
        let inner = View::identity(&[4, 5, 6]).sliced(2, 5, -2, 3).at(0, 2).permuted(&[1, 0]).with_axis(1);
        assert_eq!(inner.shape.as_slice(), [3, 1, 5]);
        let outer = View::broadcast(&[3, 1, 5], &[2, 3, 4, 5]).unwrap().sliced(3, 1, 2, 2);
        let spans: Spans =
            [(0, 2), (1, 2), (3, 1), (0, 2)].map(|(start, len)| Span { start, len }).into_iter().collect();
        let full_spans = |shape: &[usize]| -> Spans { shape.iter().map(|len| Span { start: 0, len: *len }).collect() };
        let middle = read(&inner, &base, &full_spans(&inner.shape));
        let expected = read(&outer, &middle, &spans);
        assert_eq!(read(&outer.compose(&inner), &base, &spans), expected);
        assert_eq!(expected.shape(), [2, 2, 1, 2]);
    }

    #[test]
    fn shapes_that_do_not_fit_have_no_view() {
        assert!(View::broadcast(&[3], &[4]).is_none());
        assert!(View::broadcast(&[3, 1], &[3]).is_none());
        assert!(View::broadcast(&[], &[3]).unwrap().axes.is_empty());
    }
}
