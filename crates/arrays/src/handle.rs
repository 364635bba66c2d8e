//! The public array handles: the typed `Array<T>` and the dynamically typed `AnyArray`.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use starling_client::Cluster;
use starling_kernels::{DType, Dims, Element, Scalar};

use crate::error::{ArrayError, BuildError};
use crate::grid::Grid;
use crate::node::views::check_axes;
use crate::node::{Node, NodeKind};
use crate::sizes::Blocks;

/// An array whose element type is known at run time. [`Array`] is a typed wrapper around it. Cloning is cheap.
#[derive(Clone)]
pub struct AnyArray {
    cluster: Cluster,
    node: Arc<Node>,
    /// The first error in the expression. If it is set, `node` belongs to an input.
    first_error: Option<ArrayError>,
}

impl AnyArray {
    pub(crate) fn new(cluster: &Cluster, dtype: DType, grid: Grid, kind: NodeKind) -> AnyArray {
        AnyArray { cluster: cluster.clone(), node: Arc::new(Node { dtype, grid, kind }), first_error: None }
    }

    /// A zero-dimensional array.
    pub(crate) fn scalar(cluster: &Cluster, value: Scalar) -> AnyArray {
        AnyArray::new(cluster, value.dtype(), Grid::default(), NodeKind::Full(value))
    }

    /// Creates a leaf array. An invalid shape, grid or parameter is recorded as an error at the caller's location.
    #[track_caller]
    pub(crate) fn new_leaf(
        cluster: &Cluster,
        dtype: DType,
        shape: &[usize],
        blocks: impl Into<Blocks>,
        kind: Result<NodeKind, BuildError>,
    ) -> AnyArray {
        let blocks = blocks.into();
        AnyArray::scalar(cluster, Scalar::new(false).cast(dtype)).derive(&[], |_, _| {
            check_axes(shape.len())?;
            // Indices are signed.
            let elements = shape.iter().filter(|len| **len > 0).try_fold(1_usize, |count, len| count.checked_mul(*len));
            if elements.is_none_or(|count| isize::try_from(count).is_err()) {
                return Err(BuildError::Shape(format!("an array of shape {shape:?} has too many elements")));
            }
            Ok(Node { dtype, kind: kind?, grid: blocks.grid(shape, dtype)? })
        })
    }

    /// The cluster that computes the array.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The element type.
    pub fn dtype(&self) -> DType {
        self.node.dtype
    }

    /// The length of each axis.
    pub fn shape(&self) -> Dims {
        self.node.shape()
    }

    /// The number of axes.
    pub fn ndim(&self) -> usize {
        self.node.grid.axes.len()
    }

    /// The number of elements.
    pub fn size(&self) -> usize {
        self.shape().iter().product()
    }

    /// The blocks in which the array is computed.
    pub fn grid(&self) -> &Grid {
        &self.node.grid
    }

    /// The size of all elements in bytes.
    pub fn nbytes(&self) -> usize {
        self.node.nbytes()
    }

    /// Returns the first error in the expression. Every method that computes also does this.
    ///
    /// # Errors
    /// The error, with the source location of the call that caused it.
    pub fn check(&self) -> Result<(), ArrayError> {
        self.first_error.clone().map_or(Ok(()), Err)
    }

    /// The plan of the array.
    ///
    /// # Errors
    /// The first error in the expression.
    pub(crate) fn node(&self) -> Result<&Arc<Node>, ArrayError> {
        self.check().map(|()| &self.node)
    }

    /// True if both arrays belong to the same client of a cluster.
    pub(crate) fn has_same_client(&self, other: &AnyArray) -> bool {
        std::ptr::eq(self.cluster.mesh(), other.cluster.mesh())
    }

    /// Derives a new array from this one and `others`, or propagates the first error among them. All must belong to the
    /// same cluster. An error from `build` is recorded at the caller's location.
    #[track_caller]
    pub(crate) fn derive(
        &self,
        others: &[&AnyArray],
        build: impl FnOnce(&Arc<Node>, Vec<Arc<Node>>) -> Result<Node, BuildError>,
    ) -> AnyArray {
        let mut result = self.clone();
        result.first_error = result.first_error.or_else(|| others.iter().find_map(|other| other.first_error.clone()));
        if result.first_error.is_some() {
            return result;
        }
        let built = if others.iter().all(|other| self.has_same_client(other)) {
            build(&self.node, others.iter().map(|other| Arc::clone(&other.node)).collect())
        } else {
            Err(BuildError::Clusters)
        };
        match built {
            Ok(node) => result.node = Arc::new(node),
            Err(first_error) => result.first_error = Some(ArrayError::built(first_error)),
        }
        result
    }

    /// Converts to a typed array.
    ///
    /// # Errors
    /// The first error in the expression, or a dtype mismatch.
    #[track_caller]
    pub fn typed<T: Element>(&self) -> Result<Array<T>, ArrayError> {
        self.check()?;
        if self.dtype() != T::DTYPE {
            return Err(ArrayError::built(BuildError::DType { expected: T::DTYPE, found: self.dtype() }));
        }
        Ok(Array::from_untyped(self.clone()))
    }
}

impl fmt::Debug for AnyArray {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Array({} {:?} in {} blocks)", self.dtype(), self.shape(), self.grid().count())
    }
}

/// An array of `T`, divided into blocks that a cluster computes. Cloning is cheap. Each clone recomputes the elements,
/// unless the array is [persisted](Array::persist).
///
/// Methods that return an array are lazy. An error in the expression, such as incompatible shapes, is deferred:
/// [`check`](AnyArray::check) and every method that computes report it, with its source location.
pub struct Array<T> {
    untyped: AnyArray,
    element: PhantomData<fn() -> T>,
}

impl<T: Element> Array<T> {
    /// Wraps an array whose elements are known to be `T`.
    pub(crate) fn from_untyped(untyped: AnyArray) -> Array<T> {
        Array { untyped, element: PhantomData }
    }

    /// The same array, with its type known at run time only.
    pub fn untyped(&self) -> &AnyArray {
        &self.untyped
    }
}

impl<T> Clone for Array<T> {
    fn clone(&self) -> Array<T> {
        Array { untyped: self.untyped.clone(), element: PhantomData }
    }
}

impl<T> std::ops::Deref for Array<T> {
    type Target = AnyArray;

    fn deref(&self) -> &AnyArray {
        &self.untyped
    }
}

impl<T> fmt::Debug for Array<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.untyped.fmt(f)
    }
}
