//! The handles that programs hold: an array of known element type, and one whose type is known at run time.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use starling_client::Cluster;
use starling_kernels::{DType, Dims, Element};

use crate::error::{ArrayError, BuildError};
use crate::grid::Grid;
use crate::node::{Node, NodeKind};

/// An array whose element type is known at run time. It has all that [`Array`] is made of. Cloning costs nothing.
#[derive(Clone)]
pub struct AnyArray {
    cluster: Cluster,
    node: Arc<Node>,
    /// The first mistake in the expression. The node is then that of an input.
    problem: Option<ArrayError>,
}

impl AnyArray {
    pub(crate) fn new(cluster: &Cluster, dtype: DType, grid: Grid, kind: NodeKind) -> AnyArray {
        AnyArray { cluster: cluster.clone(), node: Arc::new(Node { dtype, grid, kind }), problem: None }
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

    /// Tells of the first mistake in the expression, which every method that computes also does.
    ///
    /// # Errors
    /// The mistake, with the line of the program that made it.
    pub fn check(&self) -> Result<(), ArrayError> {
        self.problem.clone().map_or(Ok(()), Err)
    }

    /// The plan of the array.
    ///
    /// # Errors
    /// The first mistake in the expression.
    pub(crate) fn node(&self) -> Result<&Arc<Node>, ArrayError> {
        self.check().map(|()| &self.node)
    }

    /// True if both arrays belong to the same client of a cluster.
    pub(crate) fn is_beside(&self, other: &AnyArray) -> bool {
        std::ptr::eq(self.cluster.mesh(), other.cluster.mesh())
    }

    /// The array that `build` makes of this one and `others`, or the first mistake of all of these. All must belong to
    /// the same cluster. The place of a new mistake is the line of the caller.
    #[track_caller]
    pub(crate) fn then(
        &self,
        others: &[&AnyArray],
        build: impl FnOnce(&Arc<Node>, Vec<Arc<Node>>) -> Result<Node, BuildError>,
    ) -> AnyArray {
        let mut result = self.clone();
        result.problem = result.problem.or_else(|| others.iter().find_map(|other| other.problem.clone()));
        if result.problem.is_some() {
            return result;
        }
        let built = if others.iter().all(|other| self.is_beside(other)) {
            build(&self.node, others.iter().map(|other| Arc::clone(&other.node)).collect())
        } else {
            Err(BuildError::Clusters)
        };
        match built {
            Ok(node) => result.node = Arc::new(node),
            Err(problem) => result.problem = Some(ArrayError::built(problem)),
        }
        result
    }

    /// The axis with this number; negative numbers count from the last axis.
    ///
    /// # Errors
    /// If it does not exist.
    pub(crate) fn axis(node: &Node, axis: isize) -> Result<usize, BuildError> {
        let axes = node.grid.axes.len() as isize;
        let own = if axis < 0 { axis + axes } else { axis };
        if (0..axes).contains(&own) { Ok(own as usize) } else { Err(BuildError::Axis { axis, shape: node.shape() }) }
    }

    /// The array as one of known type.
    ///
    /// # Errors
    /// The first mistake in the expression, or the type if it is another one.
    #[track_caller]
    pub fn typed<T: Element>(&self) -> Result<Array<T>, ArrayError> {
        self.check()?;
        if self.dtype() != T::DTYPE {
            return Err(ArrayError::built(BuildError::DType { expected: T::DTYPE, found: self.dtype() }));
        }
        Ok(Array::of(self.clone()))
    }
}

impl fmt::Debug for AnyArray {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Array({} {:?} in {} blocks)", self.dtype(), self.shape(), self.grid().count())
    }
}

/// An array of `T`, cut into blocks that a cluster computes. Cloning costs nothing. Each clone computes the elements
/// again, unless [`persist`](Array::persist) keeps them.
///
/// Methods that give an array only describe it. A mistake in the expression, such as shapes that do not fit, is told by
/// [`check`](AnyArray::check) and by each method that computes, with the line of the program that made it.
pub struct Array<T> {
    untyped: AnyArray,
    element: PhantomData<fn() -> T>,
}

impl<T: Element> Array<T> {
    /// Wraps an array whose elements are known to be `T`.
    pub(crate) fn of(untyped: AnyArray) -> Array<T> {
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
