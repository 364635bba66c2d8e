//! Special matrices (`eye`, `tril`, `triu`, `diag`) and `meshgrid`.

use starling_client::Cluster;
use starling_kernels::{DType, Dims, Element};

use super::index_array;
use crate::error::BuildError;
use crate::handle::Array;
use crate::node::views::{apply_view, check_axes};
use crate::node::{Node, NodeKind};
use crate::sizes::Blocks;
use crate::view::{View, ViewAxis};

impl<T: Element> Array<T> {
    /// A matrix with ones on a diagonal, and zeros elsewhere. Diagonal 0 is the main one; positive ones are above it,
    /// negative ones below.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, Blocks};
    ///
    /// # fn identity(cluster: starling_actors::Cluster) {
    /// let identity = Array::<f64>::eye(&cluster, 5000, 5000, 0, Blocks::Auto);
    /// # }
    /// ```
    #[track_caller]
    pub fn eye(cluster: &Cluster, rows: usize, columns: usize, diagonal: isize, blocks: impl Into<Blocks>) -> Array<T> {
        let (shape, blocks) = ([rows, columns], blocks.into());
        let row = index_array(cluster, &shape, 0, blocks.clone());
        (index_array(cluster, &shape, 1, blocks) - row).equal(diagonal as i64).astype()
    }

    /// The elements on a diagonal of the last two axes and below it; those above are 0. Diagonal 0 is the main one.
    #[track_caller]
    pub fn tril(&self, diagonal: isize) -> Array<T> {
        self.diagonal_offsets().less_equal(diagonal as i64).choose(self, T::default())
    }

    /// The elements on a diagonal of the last two axes and above it; those below are 0. Diagonal 0 is the main one.
    #[track_caller]
    pub fn triu(&self, diagonal: isize) -> Array<T> {
        self.diagonal_offsets().greater_equal(diagonal as i64).choose(self, T::default())
    }

    /// A square matrix with the elements of this array, which has one axis, on its main diagonal, and zeros elsewhere.
    #[track_caller]
    pub fn diag(&self) -> Array<T> {
        let vector = self
            .untyped()
            .derive(&[], |node, _| require_one_axis(&node.shape()).map(|len| apply_view(node, View::identity(&[len]))));
        let len = self.shape().first().copied().unwrap_or_default();
        let is_diagonal = Array::<bool>::eye(self.cluster(), len, len, 0, Blocks::Auto);
        is_diagonal.choose(Array::<T>::from_untyped(vector), T::default())
    }

    /// The diagonal offset of each element: its column minus its row.
    #[track_caller]
    fn diagonal_offsets(&self) -> Array<i64> {
        self.indices_along(-1) - self.indices_along(-2)
    }

    /// The index of each element along an axis.
    #[track_caller]
    fn indices_along(&self, axis: isize) -> Array<i64> {
        Array::from_untyped(self.untyped().derive(&[], |node, _| {
            let kind = NodeKind::Index { axis: node.axis(axis)? };
            Ok(Node { dtype: DType::Int64, grid: node.grid.clone(), kind })
        }))
    }
}

/// The order of the axes of [`meshgrid`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Indexing {
    /// The first array varies along the second axis, and the second along the first, as `x` and `y` in a picture. This
    /// is the default of NumPy.
    Xy,
    /// Each array varies along the axis of its number.
    Ij,
}

/// The coordinates of all points of a grid, one array for each axis. `arrays` are the coordinates along the axes.
///
/// ```no_run
/// use starling_arrays::{Array, Blocks, Indexing, meshgrid};
///
/// # fn distances(cluster: starling_actors::Cluster) {
/// let line = Array::linspace(&cluster, -1.0, 1.0, 10_000, Blocks::Auto);
/// let points = meshgrid(&[&line, &line], Indexing::Xy);
/// let distances = points[0].hypot(&points[1]);
/// # }
/// ```
#[track_caller]
pub fn meshgrid<T: Element>(arrays: &[&Array<T>], indexing: Indexing) -> Vec<Array<T>> {
    let mut axes: Vec<usize> = (0..arrays.len()).collect();
    if indexing == Indexing::Xy && axes.len() > 1 {
        axes.swap(0, 1);
    }
    let shape: Dims = axes.iter().map(|axis| arrays[*axis].shape().iter().product()).collect();
    let mut coordinates = Vec::with_capacity(arrays.len());
    for (array, axis) in arrays.iter().zip(axes) {
        coordinates.push(Array::from_untyped(array.untyped().derive(&[], |node, _| {
            require_one_axis(&node.shape())?;
            check_axes(shape.len())?;
            let view_axis = ViewAxis { axis: Some(axis as u8), start: 0, step: 1 };
            Ok(apply_view(node, View { shape: shape.clone(), axes: [view_axis].into_iter().collect() }))
        })));
    }
    coordinates
}

/// The length of the only axis.
fn require_one_axis(shape: &[usize]) -> Result<usize, BuildError> {
    match shape {
        [len] => Ok(*len),
        _ => Err(BuildError::Shape(format!(
            "an array of shape {shape:?} is not one-dimensional: reshape it to one axis"
        ))),
    }
}
