//! Array creation: constants, ranges, and existing data. Constants and ranges are generated from their indices, so they
//! use no memory until they are computed.

mod defaults;
mod from_data;
mod matrices;
#[cfg(test)]
mod tests;

use starling_client::Cluster;
use starling_kernels::{DType, Element, KernelError, Kind, Scalar};

pub use self::defaults::NewArrays;
pub(crate) use self::from_data::held as held_block;
pub use self::matrices::{Indexing, meshgrid};

use crate::handle::{AnyArray, Array};
use crate::node::{Node, NodeKind};
use crate::sizes::Blocks;
use crate::types::{Float, Real};

/// An array of this shape in which each element is its index along `axis`.
#[track_caller]
fn index_array(cluster: &Cluster, shape: &[usize], axis: usize, blocks: impl Into<Blocks>) -> Array<i64> {
    Array::from_untyped(AnyArray::new_leaf(cluster, DType::Int64, shape, blocks, Ok(NodeKind::Index { axis })))
}

/// New arrays. `blocks` is the shape of the blocks, such as `[1000, 1000]`, or [`Blocks::Auto`].
impl<T: Element> Array<T> {
    /// An array with `value` at every index.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, Blocks};
    ///
    /// # fn tens(cluster: starling_actors::Cluster) {
    /// let tens = Array::full(&cluster, [20_000, 20_000], 10.0, Blocks::Auto);
    /// # }
    /// ```
    #[track_caller]
    pub fn full(cluster: &Cluster, shape: impl AsRef<[usize]>, value: T, blocks: impl Into<Blocks>) -> Array<T> {
        let kind = NodeKind::Full(Scalar::new(value));
        Array::from_untyped(AnyArray::new_leaf(cluster, T::DTYPE, shape.as_ref(), blocks, Ok(kind)))
    }

    /// An array of zeros.
    ///
    /// ```no_run
    /// use starling_arrays::Array;
    ///
    /// # fn zeros(cluster: starling_actors::Cluster) {
    /// let zeros = Array::<f64>::zeros(&cluster, [365, 721, 1440], [30, 721, 1440]);
    /// # }
    /// ```
    #[track_caller]
    pub fn zeros(cluster: &Cluster, shape: impl AsRef<[usize]>, blocks: impl Into<Blocks>) -> Array<T> {
        Array::full(cluster, shape, T::of_i64(0), blocks)
    }

    /// An array of ones.
    #[track_caller]
    pub fn ones(cluster: &Cluster, shape: impl AsRef<[usize]>, blocks: impl Into<Blocks>) -> Array<T> {
        Array::full(cluster, shape, T::of_i64(1), blocks)
    }

    /// An array with the shape and blocks of this one, and `value` at every index.
    #[track_caller]
    pub fn full_like(&self, value: T) -> Array<T> {
        let kind = NodeKind::Full(Scalar::new(value));
        Array::from_untyped(
            self.untyped().derive(&[], |node, _| Ok(Node { dtype: T::DTYPE, grid: node.grid.clone(), kind })),
        )
    }

    /// An array of zeros with the shape and blocks of this one.
    #[track_caller]
    pub fn zeros_like(&self) -> Array<T> {
        self.full_like(T::of_i64(0))
    }

    /// An array of ones with the shape and blocks of this one.
    #[track_caller]
    pub fn ones_like(&self) -> Array<T> {
        self.full_like(T::of_i64(1))
    }
}

impl<T: Real> Array<T> {
    /// The numbers `start`, `start + step`, `start + 2 * step` and so on up to `stop`, exclusive.
    ///
    /// With floats, rounding of `step` may yield one more element than expected. [`linspace`](Array::linspace) takes
    /// the length instead.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, Blocks};
    ///
    /// # fn evens(cluster: starling_actors::Cluster) {
    /// let evens = Array::arange(&cluster, 0, 1_000_000_000_i64, 2, Blocks::Auto);
    /// # }
    /// ```
    #[track_caller]
    pub fn arange(cluster: &Cluster, start: T, stop: T, step: T, blocks: impl Into<Blocks>) -> Array<T> {
        let len = arange_len(start, stop, step);
        let kind = len.map(|_| NodeKind::Index { axis: 0 }).ok_or_else(|| {
            let problem = format!(
                "there is no range from {start} to {stop} in steps of {step}: use finite numbers and a nonzero step"
            );
            KernelError::Argument(problem).into()
        });
        // If the length is not known, `kind` is an error.
        let index = AnyArray::new_leaf(cluster, DType::Int64, &[len.unwrap_or_default()], blocks, kind);
        let index = Array::<i64>::from_untyped(index);
        if T::DTYPE.is_integer() {
            // Wrapping products and sums are exact if the result fits, and it does.
            return index.astype::<T>() * step + start;
        }
        (index.astype::<f64>() * step.cast::<f64>() + start.cast::<f64>()).astype()
    }
}

impl<T: Float> Array<T> {
    /// `len` evenly spaced numbers from `start` to `stop`. The last one is exactly `stop`.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, Blocks};
    ///
    /// # fn angles(cluster: starling_actors::Cluster) {
    /// let angles = Array::linspace(&cluster, 0.0, std::f64::consts::TAU, 361, Blocks::Auto);
    /// # }
    /// ```
    #[track_caller]
    pub fn linspace(cluster: &Cluster, start: T, stop: T, len: usize, blocks: impl Into<Blocks>) -> Array<T> {
        let (first, last) = (start.cast::<f64>(), stop.cast::<f64>());
        let index = index_array(cluster, &[len], 0, blocks);
        if len < 2 {
            return (index.astype::<f64>() + first).astype();
        }
        let values = index.astype::<f64>() * ((last - first) / (len - 1) as f64) + first;
        index.equal(len as i64 - 1).choose(last, values).astype()
    }
}

/// The length of `arange(start, stop, step)`; `None` if it is not finite.
fn arange_len<T: Real>(start: T, stop: T, step: T) -> Option<usize> {
    if !T::DTYPE.is_integer() {
        let steps = (stop.cast::<f64>() - start.cast::<f64>()) / step.cast::<f64>();
        return (steps.ceil() < isize::MAX as f64 && step != T::default()).then_some(steps.ceil().max(0.0) as usize);
    }
    let widen = |value: T| match T::DTYPE.kind() {
        Kind::Unsigned => i128::from(value.cast::<u64>()),
        _ => i128::from(value.cast::<i64>()),
    };
    let (distance, step) = (widen(stop) - widen(start), widen(step));
    let steps = (distance + step - step.signum()).checked_div(step)?;
    usize::try_from(steps.max(0)).ok()
}
