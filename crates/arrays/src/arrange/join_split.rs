//! The public methods that join and split arrays: `concat`, `stack`, `split` and their variants.

use std::borrow::Borrow;
use std::sync::Arc;

use starling_kernels::Element;

use super::concatenate;
use super::concatenate::concatenate_nodes;
use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::Node;
use crate::node::rechunk::rechunk_node;
use crate::node::views::slice_axis_node;
use crate::view::StridedRange;

/// Joining and splitting. All arrays must have the same dtype.
impl AnyArray {
    /// Concatenates this array and `others` along an axis. They may differ only in the length of that axis.
    ///
    /// ```no_run
    /// # fn run(years: Vec<starling_arrays::Array<f64>>) {
    /// let all = years[0].concat(&years[1..], 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn concat(&self, others: impl IntoIterator<Item = impl Borrow<AnyArray>>, axis: isize) -> AnyArray {
        self.join_with(others, |nodes| {
            let axis = nodes.first().map_or(Ok(0), |node| node.axis(axis))?;
            concatenate_nodes(nodes, axis)
        })
    }

    /// Stacks this array and `others`, which have the same shape, along a new axis at position `axis`.
    ///
    /// ```no_run
    /// # fn run(red: starling_arrays::Array<u8>, green: starling_arrays::Array<u8>, blue: starling_arrays::Array<u8>) {
    /// let image = red.stack([&green, &blue], -1);
    /// # }
    /// ```
    #[track_caller]
    pub fn stack(&self, others: impl IntoIterator<Item = impl Borrow<AnyArray>>, axis: isize) -> AnyArray {
        self.join_with(others, |nodes| concatenate::stack_nodes(&nodes, axis))
    }

    /// Concatenates horizontally: along the second axis, or along the first for one-dimensional arrays.
    ///
    /// ```no_run
    /// # fn run(left: starling_arrays::Array<f64>, right: starling_arrays::Array<f64>) {
    /// let wide = left.hstack([&right]);
    /// # }
    /// ```
    #[track_caller]
    pub fn hstack(&self, others: impl IntoIterator<Item = impl Borrow<AnyArray>>) -> AnyArray {
        self.join_with(others, |nodes| {
            let nodes =
                nodes.iter().map(|node| concatenate::ensure_min_ndim(node, 1)).collect::<Result<Vec<_>, _>>()?;
            let axis = usize::from(nodes.first().is_some_and(|node| node.grid.axes.len() > 1));
            concatenate_nodes(nodes, axis)
        })
    }

    /// Concatenates vertically, along the first axis. One-dimensional arrays are treated as rows.
    ///
    /// Together with [`hstack`](AnyArray::hstack), it assembles a block matrix:
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn run(a: Array<f64>, b: Array<f64>, c: Array<f64>, d: Array<f64>) {
    /// let matrix = a.hstack([&b]).vstack([&c.hstack([&d])]); // NumPy's block([[a, b], [c, d]])
    /// # }
    /// ```
    #[track_caller]
    pub fn vstack(&self, others: impl IntoIterator<Item = impl Borrow<AnyArray>>) -> AnyArray {
        self.join_with(others, |nodes| {
            let nodes =
                nodes.iter().map(|node| concatenate::ensure_min_ndim(node, 2)).collect::<Result<Vec<_>, _>>()?;
            concatenate_nodes(nodes, 0)
        })
    }

    /// Splits the array into one array per index of an axis, which is dropped. If the axis does not exist, returns a
    /// single array that carries the error.
    ///
    /// ```no_run
    /// # fn run(image: starling_arrays::Array<u8>) {
    /// let channels = image.unstack(-1);
    /// # }
    /// ```
    #[track_caller]
    pub fn unstack(&self, axis: isize) -> Vec<AnyArray> {
        match axis_len(self, axis) {
            Some(len) => (0..len).map(|index| self.at(axis, index as isize)).collect(),
            None => vec![self.at(axis, 0)],
        }
    }

    /// NumPy's `array_split`: splits an axis into `parts` parts whose lengths differ by at most 1, the longer ones
    /// first. Invalid arguments yield a single array that carries the error.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let halves = x.split(2, 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn split(&self, parts: usize, axis: isize) -> Vec<AnyArray> {
        if parts == 0 {
            let problem = "an array cannot be split into 0 parts".to_owned();
            return vec![self.derive(&[], |_, _| Err(BuildError::Shape(problem)))];
        }
        let len = axis_len(self, axis).unwrap_or_default();
        let end = |part: usize| part * (len / parts) + part.min(len % parts);
        self.split_at((1..parts).map(end).collect::<Vec<_>>(), axis)
    }

    /// Splits an axis before each of the ascending indices `indices`. Invalid arguments yield a single array that
    /// carries the error.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>) {
    /// let parts = x.split_at([3, 5], 0); // the indices 0 to 2, 3 and 4, and the rest
    /// # }
    /// ```
    #[track_caller]
    pub fn split_at(&self, indices: impl AsRef<[usize]>, axis: isize) -> Vec<AnyArray> {
        let indices = indices.as_ref();
        let len = axis_len(self, axis).unwrap_or_default();
        let validated = self.derive(&[], |node, _| {
            node.axis(axis)?;
            if !indices.is_sorted() || indices.last().is_some_and(|last| *last > len) {
                return Err(BuildError::Shape(format!("axis {axis} of length {len} cannot be split at {indices:?}")));
            }
            Ok(rechunk_node(node, node.grid.clone()))
        });
        if validated.check().is_err() {
            return vec![validated];
        }
        let starts = std::iter::once(0).chain(indices.iter().copied());
        let ends = indices.iter().copied().chain([len]);
        let part = |(start, end): (usize, usize)| {
            let indices = StridedRange { start, step: 1, len: end - start };
            self.derive(&[], |node, _| Ok(slice_axis_node(node, node.axis(axis)?, indices)))
        };
        starts.zip(ends).map(part).collect()
    }

    #[track_caller]
    fn join_with(
        &self,
        others: impl IntoIterator<Item = impl Borrow<AnyArray>>,
        build: impl FnOnce(Vec<Arc<Node>>) -> Result<Node, BuildError>,
    ) -> AnyArray {
        let others: Vec<AnyArray> =
            others.into_iter().map(|other| Borrow::<AnyArray>::borrow(&other).clone()).collect();
        let others: Vec<&AnyArray> = others.iter().collect();
        self.derive(&others, |node, others| build(std::iter::once(Arc::clone(node)).chain(others).collect()))
    }
}

/// The length of an axis, if it exists.
fn axis_len(array: &AnyArray, axis: isize) -> Option<usize> {
    let node = array.node().ok()?;
    Some(node.grid.axes[node.axis(axis).ok()?].len())
}

/// Erases the element type of each array.
fn untyped<T: Element>(arrays: impl IntoIterator<Item = impl Borrow<Array<T>>>) -> Vec<AnyArray> {
    arrays.into_iter().map(|array| Borrow::<Array<T>>::borrow(&array).untyped().clone()).collect()
}

/// Joining and splitting, for a known element type.
impl<T: Element> Array<T> {
    /// [`concat`](AnyArray::concat) for elements of a known type.
    #[track_caller]
    pub fn concat(&self, others: impl IntoIterator<Item = impl Borrow<Array<T>>>, axis: isize) -> Array<T> {
        Array::from_untyped(self.untyped().concat(untyped::<T>(others), axis))
    }

    /// [`stack`](AnyArray::stack) for elements of a known type.
    #[track_caller]
    pub fn stack(&self, others: impl IntoIterator<Item = impl Borrow<Array<T>>>, axis: isize) -> Array<T> {
        Array::from_untyped(self.untyped().stack(untyped::<T>(others), axis))
    }

    /// [`hstack`](AnyArray::hstack) for elements of a known type.
    #[track_caller]
    pub fn hstack(&self, others: impl IntoIterator<Item = impl Borrow<Array<T>>>) -> Array<T> {
        Array::from_untyped(self.untyped().hstack(untyped::<T>(others)))
    }

    /// [`vstack`](AnyArray::vstack) for elements of a known type.
    #[track_caller]
    pub fn vstack(&self, others: impl IntoIterator<Item = impl Borrow<Array<T>>>) -> Array<T> {
        Array::from_untyped(self.untyped().vstack(untyped::<T>(others)))
    }

    /// [`unstack`](AnyArray::unstack) for elements of a known type.
    #[track_caller]
    pub fn unstack(&self, axis: isize) -> Vec<Array<T>> {
        self.untyped().unstack(axis).into_iter().map(Array::from_untyped).collect()
    }

    /// [`split`](AnyArray::split) for elements of a known type.
    #[track_caller]
    pub fn split(&self, parts: usize, axis: isize) -> Vec<Array<T>> {
        self.untyped().split(parts, axis).into_iter().map(Array::from_untyped).collect()
    }

    /// [`split_at`](AnyArray::split_at) for elements of a known type.
    #[track_caller]
    pub fn split_at(&self, indices: impl AsRef<[usize]>, axis: isize) -> Vec<Array<T>> {
        self.untyped().split_at(indices, axis).into_iter().map(Array::from_untyped).collect()
    }
}
