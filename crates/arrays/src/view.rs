//! Views: arrays whose elements lie in another array, at indices that follow from their own by one step for each axis.
//! Slices, transposed and broadcast arrays are views, and so are views of views.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use starling_kernels::{Chunk, Dims, KernelError};

use crate::grid::{Span, Spans};

/// The indices along one axis of the array behind a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ViewAxis {
    /// The axis of the view whose indices count here; `None` if the index is always `start`.
    pub(crate) axis: Option<u8>,
    /// The index that belongs to index 0 of that axis.
    pub(crate) start: usize,
    /// The step for each further index; 0 if the view repeats one index.
    pub(crate) step: isize,
}

/// The indices of a view in the array behind it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct View {
    /// The shape of the view.
    pub(crate) shape: Dims,
    /// One entry for each axis of the array behind.
    pub(crate) axes: SmallVec<[ViewAxis; 4]>,
}

/// Some indices along one axis of the array behind: `start`, `start + step` and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Steps {
    /// The first index.
    pub(crate) start: usize,
    /// The step, not 0 if there are several indices.
    pub(crate) step: isize,
    /// The number of indices.
    pub(crate) len: usize,
}

impl Steps {
    /// The run that has all of the indices.
    pub(crate) fn span(self) -> Span {
        let last = self.start.wrapping_add_signed(self.step * self.len.saturating_sub(1) as isize);
        let (start, end) = (self.start.min(last), self.start.max(last) + 1);
        Span { start, len: if self.len == 0 { 0 } else { end - start } }
    }
}

impl View {
    /// The whole array.
    pub(crate) fn whole(shape: &[usize]) -> View {
        let axes = (0..shape.len()).map(|axis| ViewAxis { axis: Some(axis as u8), start: 0, step: 1 });
        View { shape: shape.into(), axes: axes.collect() }
    }

    /// True if the view has each element at its own index.
    pub(crate) fn is_whole(&self, behind: &[usize]) -> bool {
        *self == View::whole(behind)
    }

    /// The array repeated to a larger shape; `None` if the shapes do not fit.
    pub(crate) fn broadcast(from: &[usize], to: &[usize]) -> Option<View> {
        let added = to.len().checked_sub(from.len())?;
        let axes = from.iter().enumerate().map(|(axis, len)| {
            let at = added + axis;
            if *len == to[at] {
                return Some(ViewAxis { axis: Some(at as u8), start: 0, step: 1 });
            }
            (*len == 1).then_some(ViewAxis { axis: None, start: 0, step: 0 })
        });
        Some(View { shape: to.into(), axes: axes.collect::<Option<_>>()? })
    }

    /// The elements `start`, `start + step` and so on of an axis, `len` of them. The caller has checked that they exist.
    pub(crate) fn sliced(mut self, axis: usize, start: usize, step: isize, len: usize) -> View {
        self.shape[axis] = len;
        for behind in self.axes.iter_mut().filter(|behind| behind.axis == Some(axis as u8)) {
            if len > 0 {
                behind.start = behind.start.wrapping_add_signed(start as isize * behind.step);
            }
            behind.step *= step;
        }
        self
    }

    /// The view without an axis, of which only one index is taken.
    pub(crate) fn at(self, axis: usize, place: usize) -> View {
        let mut view = self.sliced(axis, place, 1, 1);
        view.shape.remove(axis);
        for behind in &mut view.axes {
            behind.axis = match behind.axis {
                Some(own) if usize::from(own) == axis => None,
                Some(own) if usize::from(own) > axis => Some(own - 1),
                own => own,
            };
        }
        view
    }

    /// The view with a further axis of length 1 before axis `axis`, or behind the last one.
    pub(crate) fn with_axis(mut self, axis: usize) -> View {
        self.shape.insert(axis, 1);
        for own in self.axes.iter_mut().filter_map(|behind| behind.axis.as_mut()) {
            *own += u8::from(usize::from(*own) >= axis);
        }
        self
    }

    /// The view with its axes in another order: axis `n` of the result is axis `order[n]`. The order has each axis
    /// once.
    pub(crate) fn permuted(mut self, order: &[usize]) -> View {
        self.shape = order.iter().map(|axis| self.shape[*axis]).collect();
        for own in self.axes.iter_mut().filter_map(|behind| behind.axis.as_mut()) {
            *own = order.iter().position(|axis| *axis == usize::from(*own)).unwrap_or_default() as u8;
        }
        self
    }

    /// This view of another view, as one view of the array behind that one.
    pub(crate) fn of(&self, inner: &View) -> View {
        let axes = inner.axes.iter().map(|behind| {
            let Some(outer) = behind.axis.map(|axis| self.axes[usize::from(axis)]) else { return *behind };
            ViewAxis {
                axis: outer.axis,
                start: behind.start.wrapping_add_signed(outer.start as isize * behind.step),
                step: behind.step * outer.step,
            }
        });
        View { shape: self.shape.clone(), axes: axes.collect() }
    }

    /// Gives the elements behind a box, which are one index along each axis that the view repeats or leaves out, the
    /// shape of the box.
    ///
    /// # Errors
    /// If the chunk has another shape.
    pub(crate) fn apply(&self, behind: &Chunk, spans: &Spans) -> Result<Chunk, KernelError> {
        // Axes of length 1 that no axis of the view counts are dropped, and the others are brought into their order.
        let mut chunk = behind.clone();
        let mut owners: SmallVec<[Option<u8>; 4]> =
            self.axes.iter().map(|axis| axis.axis.filter(|_| axis.step != 0)).collect();
        for axis in (0..owners.len()).rev() {
            if owners[axis].is_none() {
                chunk = if chunk.shape()[axis] == 0 {
                    chunk.select(axis, 0, 1, 0)?.reshaped(&without(&chunk, axis))?
                } else {
                    chunk.at(axis, 0)?
                };
                owners.remove(axis);
            }
        }
        let mut order: Dims = (0..owners.len()).collect();
        order.sort_by_key(|axis| owners[*axis]);
        chunk = chunk.permuted(&order)?;
        for axis in 0..self.shape.len() {
            if !owners.contains(&Some(axis as u8)) {
                chunk = chunk.with_axis(axis)?;
            }
        }
        let shape: Dims = spans.iter().map(|span| span.len).collect();
        chunk.broadcast(&shape)
    }
}

/// The shape of a chunk without one axis, and without elements.
fn without(chunk: &Chunk, axis: usize) -> Dims {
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
    use crate::source::places::{self, area_of, pick};

    fn chunk(shape: &[usize]) -> Chunk {
        Chunk::new::<i64>(shape, (0..shape.iter().product::<usize>() as i64).collect()).unwrap()
    }

    /// The elements of a box of the view, read as a task would.
    fn read(view: &View, behind: &Chunk, spans: &Spans) -> Chunk {
        let part = pick(behind, &places::behind(view, &area_of(spans))).unwrap();
        view.apply(&part, spans).unwrap()
    }

    #[test]
    fn a_view_of_views_reads_what_the_views_one_after_the_other_do() {
        let behind = chunk(&[4, 5, 6]);
        let inner = View::whole(&[4, 5, 6]).sliced(2, 5, -2, 3).at(0, 2).permuted(&[1, 0]).with_axis(1);
        assert_eq!(inner.shape.as_slice(), [3, 1, 5]);
        let outer = View::broadcast(&[3, 1, 5], &[2, 3, 4, 5]).unwrap().sliced(3, 1, 2, 2);
        let spans: Spans =
            [(0, 2), (1, 2), (3, 1), (0, 2)].map(|(start, len)| Span { start, len }).into_iter().collect();
        let whole = |shape: &[usize]| -> Spans { shape.iter().map(|len| Span { start: 0, len: *len }).collect() };
        let middle = read(&inner, &behind, &whole(&inner.shape));
        let expected = read(&outer, &middle, &spans);
        assert_eq!(read(&outer.of(&inner), &behind, &spans), expected);
        assert_eq!(expected.shape(), [2, 2, 1, 2]);
    }

    #[test]
    fn shapes_that_do_not_fit_have_no_view() {
        assert!(View::broadcast(&[3], &[4]).is_none());
        assert!(View::broadcast(&[3, 1], &[3]).is_none());
        assert!(View::broadcast(&[], &[3]).unwrap().axes.is_empty());
    }
}
