//! `searchsorted` and `isin`: binary search of one array's elements in a sorted array.

use std::sync::Arc;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_kernels::{Chunk, Complex64, DType, Element, KernelError, order, with_element};
use starling_macros::task;
use starling_runtime::task::Future;

use super::blocks::{only_input, to_indices};
use super::lines::fits_in_block;
use super::{flatten_node, sort_node};
use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::Grid;
use crate::handle::AnyArray;
use crate::node::rechunk::rechunk_whole_axes;
use crate::node::{Algorithm, Materialized, Node, NodeKind};

/// Binary search and set membership.
impl AnyArray {
    /// The leftmost insertion index of each element of `values` in this sorted one-dimensional array, which is the
    /// number of smaller elements. The result is `int64`, in the shape of `values`.
    ///
    /// ```no_run
    /// # fn run(borders: starling_arrays::AnyArray, x: starling_arrays::AnyArray) {
    /// let smaller_borders = borders.search_sorted(&x);
    /// # }
    /// ```
    #[track_caller]
    pub fn search_sorted(&self, values: &AnyArray) -> AnyArray {
        self.derive(&[values], |node, others| search_node(node, &only_input(others), Search::Before))
    }

    /// As [`search_sorted`](AnyArray::search_sorted), but inserts after equal elements (`side="right"`).
    #[track_caller]
    pub fn search_sorted_right(&self, values: &AnyArray) -> AnyArray {
        self.derive(&[values], |node, others| search_node(node, &only_input(others), Search::Behind))
    }

    /// True for each element that is equal to one of `elements`, whatever their shape. NaN is equal to nothing.
    ///
    /// ```no_run
    /// # fn run(stations: starling_arrays::AnyArray, closed: starling_arrays::AnyArray) {
    /// let is_closed = stations.isin(&closed);
    /// # }
    /// ```
    #[track_caller]
    pub fn isin(&self, elements: &AnyArray) -> AnyArray {
        self.derive(&[elements], |node, others| {
            let elements = sort_node(&flatten_node(&only_input(others))?, 0, false, false)?;
            search_node(&Arc::new(elements), node, Search::Contained)
        })
    }
}

/// The kind of a binary search.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Search {
    /// `side="left"`: the number of smaller elements.
    Before,
    /// `side="right"`: the number of smaller or equal elements.
    Behind,
    /// True if an element is equal.
    Contained,
}

/// Searches `sorted` for each of the values.
pub(crate) fn search_node(sorted: &Arc<Node>, values: &Arc<Node>, search: Search) -> Result<Node, BuildError> {
    let shape = sorted.shape();
    if shape.len() != 1 {
        return Err(BuildError::Shape(format!(
            "only a sorted array with one axis can be searched, not one of {shape:?}"
        )));
    }
    if values.dtype != sorted.dtype {
        return Err(BuildError::DType { expected: sorted.dtype, found: values.dtype });
    }
    let sorted = if fits_in_block(sorted, 0) { rechunk_whole_axes(sorted, &[0]) } else { Arc::clone(sorted) };
    let dtype = if search == Search::Contained { DType::Bool } else { DType::Int64 };
    let kind = NodeKind::Submitted { inputs: vec![sorted, Arc::clone(values)], algorithm: Arc::new(search) };
    Ok(Node { dtype, grid: values.grid.clone(), kind })
}

/// The first input is sorted, the second one has the values.
impl Algorithm for Search {
    fn name(&self) -> String {
        String::from(if *self == Search::Contained { "look up" } else { "search" })
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        inputs.iter().map(|grid| grid.count()).product()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let [sorted, values] = &inputs[..] else { unreachable!("a search has two inputs") };
        let outputs = values.blocks.iter().filter_map(|values| {
            // Search the sorted blocks in a chain, so that each task needs only one of them.
            sorted.blocks.iter().fold(None, |previous: Option<Future<AnyBlock>>, sorted| {
                Some(cluster.submit(look::task(sorted, values, self, previous.into_iter().collect::<Vec<_>>())))
            })
        });
        Box::pin(std::future::ready(Ok(outputs.collect())))
    }
}

/// Searches one sorted block, and combines the result with `found`, the result for the preceding blocks.
#[task(crate = starling_runtime, json = false)]
fn look(
    sorted: &AnyBlock,
    values: &AnyBlock,
    search: &Search,
    found: &[Arc<AnyBlock>],
) -> Result<AnyBlock, KernelError> {
    let values = &values.0;
    let current = match search {
        Search::Before => order::search_sorted(&sorted.0, values, false)?,
        Search::Behind => order::search_sorted(&sorted.0, values, true)?,
        Search::Contained => test_membership(&sorted.0, values)?,
    };
    let Some(found) = found.first() else { return Ok(AnyBlock(current)) };
    let combined = if *search == Search::Contained {
        let found = zip_with::<bool>(&current, &found.0, |current, found| current | found)?;
        Chunk::new::<bool>(values.shape(), found)?
    } else {
        let found = zip_with::<i64>(&current, &found.0, |current, found| current + found)?;
        Chunk::new::<i64>(values.shape(), found)?
    };
    Ok(AnyBlock(combined))
}

/// Combines two chunks elementwise.
fn zip_with<T: Element>(
    left: &Chunk,
    right: &Chunk,
    combine: impl Fn(T::Stored, T::Stored) -> T::Stored,
) -> Result<Vec<T::Stored>, KernelError> {
    let (left, right) = (left.to_contiguous(), right.to_contiguous());
    let mismatch = || KernelError::DType { expected: T::DTYPE, found: right.dtype() };
    let pairs = left.elements::<T>().ok_or_else(mismatch)?.iter().zip(right.elements::<T>().ok_or_else(mismatch)?);
    Ok(pairs.map(|(left, right)| combine(*left, *right)).collect())
}

/// True for each value that is among the sorted elements, and is not NaN.
fn test_membership(sorted: &Chunk, values: &Chunk) -> Result<Chunk, KernelError> {
    let before = to_indices(&order::search_sorted(sorted, values, false)?)?;
    let after = to_indices(&order::search_sorted(sorted, values, true)?)?;
    let values = values.to_contiguous();
    let found = with_element!(values.dtype(), T => {
        let elements = values.elements::<T>().ok_or(KernelError::Misaligned)?.iter();
        let is_number = elements.map(|stored| !Element::cast::<Complex64>(<T as Element>::of_stored(*stored)).is_nan());
        let found = is_number.zip(before.iter().zip(&after));
        found.map(|(is_number, (before, after))| u8::from(is_number && before < after)).collect::<Vec<u8>>()
    });
    Chunk::new::<bool>(values.shape(), found)
}
