//! Quantiles, histograms, covariances and reductions by group.

mod counting;
mod covariance;
mod groups;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use starling_kernels::{Dims, KernelError};

pub use self::counting::Bins;

use crate::arrange::reshaped;
use crate::error::BuildError;
use crate::handle::AnyArray;
use crate::node::Node;
use crate::node::axes::Axes;
use crate::node::views::apply_view;
use crate::sorting::{quantiles_along, quantiles_of_all};
use crate::typed_methods::typed_result;
use crate::types::{Float, Real};
use crate::view::View;

/// Quantiles with linear interpolation, as `float32` for `float32` and as `float64` otherwise.
///
/// A quantile needs a complete lane. If a lane does not fit into one block, its blocks are sorted separately, and a
/// distributed selection finds the elements next to each quantile.
impl AnyArray {
    /// The quantile `q` along `axes`: 0 is the minimum, 0.5 the median and 1 the maximum. NaN propagates.
    ///
    /// ```no_run
    /// # use starling_arrays::{All, AnyArray};
    /// # fn run(rain: AnyArray) {
    /// let heavy = rain.quantile(0.99, 0); // over the days, at each location
    /// let anywhere = rain.quantile(0.99, All);
    /// # }
    /// ```
    #[track_caller]
    pub fn quantile(&self, q: f64, axes: impl Into<Axes>) -> AnyArray {
        self.single_quantile(q, axes.into(), false)
    }

    /// As [`quantile`](AnyArray::quantile), ignoring NaN.
    #[track_caller]
    pub fn nanquantile(&self, q: f64, axes: impl Into<Axes>) -> AnyArray {
        self.single_quantile(q, axes.into(), true)
    }

    /// Several quantiles at once, which cost little more than one. They are along a new first axis, as in NumPy.
    ///
    /// ```no_run
    /// # fn run(income: starling_arrays::AnyArray) {
    /// let quartiles = income.quantiles(&[0.25, 0.5, 0.75], 0);
    /// # }
    /// ```
    #[track_caller]
    pub fn quantiles(&self, q: &[f64], axes: impl Into<Axes>) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| quantiles(node, &axes, q, false))
    }

    /// As [`quantiles`](AnyArray::quantiles), ignoring NaN.
    #[track_caller]
    pub fn nanquantiles(&self, q: &[f64], axes: impl Into<Axes>) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| quantiles(node, &axes, q, true))
    }

    /// The [`quantile`](AnyArray::quantile) at `percent / 100`.
    #[track_caller]
    pub fn percentile(&self, percent: f64, axes: impl Into<Axes>) -> AnyArray {
        self.single_quantile(percent / 100.0, axes.into(), false)
    }

    /// As [`percentile`](AnyArray::percentile), ignoring NaN.
    #[track_caller]
    pub fn nanpercentile(&self, percent: f64, axes: impl Into<Axes>) -> AnyArray {
        self.single_quantile(percent / 100.0, axes.into(), true)
    }

    /// The median along `axes`. NaN propagates.
    ///
    /// ```no_run
    /// # fn run(images: starling_arrays::AnyArray) {
    /// let background = images.median(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn median(&self, axes: impl Into<Axes>) -> AnyArray {
        self.single_quantile(0.5, axes.into(), false)
    }

    /// As [`median`](AnyArray::median), ignoring NaN.
    #[track_caller]
    pub fn nanmedian(&self, axes: impl Into<Axes>) -> AnyArray {
        self.single_quantile(0.5, axes.into(), true)
    }

    #[track_caller]
    fn single_quantile(&self, q: f64, axes: Axes, skips_nan: bool) -> AnyArray {
        self.derive(&[], |node, _| {
            let result = Arc::new(quantiles(node, &axes, &[q], skips_nan)?);
            Ok(apply_view(&result, View::identity(&result.shape()).at(0, 0)))
        })
    }
}

typed_result! { Real:
    quantile(at: f64, axes: impl Into<Axes>) => T::Mean;
    quantiles(at: &[f64], axes: impl Into<Axes>) => T::Mean;
    percentile(percent: f64, axes: impl Into<Axes>) => T::Mean;
    median(axes: impl Into<Axes>) => T::Mean;
}

typed_result! { Float:
    nanquantile(at: f64, axes: impl Into<Axes>) => T;
    nanquantiles(at: &[f64], axes: impl Into<Axes>) => T;
    nanpercentile(percent: f64, axes: impl Into<Axes>) => T;
    nanmedian(axes: impl Into<Axes>) => T;
}

/// The quantiles along these axes, as a new first axis.
fn quantiles(node: &Arc<Node>, axes: &Axes, q: &[f64], skips_nan: bool) -> Result<Node, BuildError> {
    if let Some(invalid) = q.iter().find(|probability| !(0.0..=1.0).contains(*probability)) {
        return Err(KernelError::Argument(format!("a quantile must be between 0 and 1, not {invalid}")).into());
    }
    let (is_reduced, shape) = (axes.mask(node)?, node.shape());
    let kept_axes: Dims = (0..shape.len()).filter(|axis| !is_reduced[*axis]).collect();
    if kept_axes.is_empty() {
        return quantiles_of_all(node, q, skips_nan);
    }
    let reduced_axes: Dims = (0..shape.len()).filter(|axis| is_reduced[*axis]).collect();
    let (lanes, axis) = match reduced_axes.as_slice() {
        [axis] => (Arc::clone(node), *axis),
        _ => {
            // Merge the reduced axes into one last axis.
            let order: Dims = kept_axes.iter().chain(&reduced_axes).copied().collect();
            let ordered = Arc::new(apply_view(node, View::identity(&shape).permuted(&order)));
            let len: usize = reduced_axes.iter().map(|axis| shape[*axis]).product();
            let merged_shape: Dims = kept_axes.iter().map(|axis| shape[*axis]).chain([len]).collect();
            (Arc::new(reshaped(&ordered, &merged_shape)?), kept_axes.len())
        }
    };
    let result = Arc::new(quantiles_along(&lanes, axis, q, skips_nan)?);
    let order: Dims = std::iter::once(axis).chain((0..=kept_axes.len()).filter(|other| *other != axis)).collect();
    Ok(apply_view(&result, View::identity(&result.shape()).permuted(&order)))
}
