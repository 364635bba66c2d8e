//! Reductions such as `sum`, `max` and `mean`, over all elements or along axes.
//!
//! A reduction is fused into the kernel before it. Each task reduces its own blocks, and only the partial results are
//! transferred and merged, in a tree.

mod average;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use starling_kernels::reduce::Fold;
use starling_kernels::{Element, KernelError, Reduction};

use crate::error::BuildError;
use crate::grid::{Cuts, Grid};
use crate::handle::{AnyArray, Array};
use crate::node::axes::Axes;
use crate::node::views::{apply_view, drop_axes_view};
use crate::node::{Node, NodeKind};
use crate::types::{Float, Number, Real};
use crate::view::View;

impl AnyArray {
    /// Reduces along these axes, which are dropped from the result. See [`keepdims`](AnyArray::keepdims).
    ///
    /// ```no_run
    /// use starling_arrays::{All, AnyArray, Fold, Reduction};
    ///
    /// # fn largest(x: AnyArray) -> AnyArray {
    /// x.reduce(Reduction::new(Fold::Max), All)
    /// # }
    /// ```
    #[track_caller]
    pub fn reduce(&self, reduction: Reduction, axes: impl Into<Axes>) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| {
            let axes = axes.mask(node)?;
            let reduced = Arc::new(reduce_node(node, reduction, &axes)?);
            let view = drop_axes_view(&reduced, &axes);
            Ok(apply_view(&reduced, view))
        })
    }

    /// Restores the reduced axes with length 1, so that the result broadcasts against the input. It must directly
    /// follow a reduction.
    #[track_caller]
    pub fn keepdims(&self) -> AnyArray {
        self.derive(&[], |node, _| {
            if let NodeKind::View { input, view } = &node.kind
                && let NodeKind::Reduce { axes, .. } = &input.kind
                && *view == drop_axes_view(input, axes)
            {
                return Ok(apply_view(input, View::identity(&input.shape())));
            }
            let problem = "keepdims must directly follow a reduction, as in x.mean(0).keepdims()";
            Err(BuildError::Shape(problem.to_owned()))
        })
    }
}

/// Builds a reduction along the axes that are true, which are kept with length 1.
fn reduce_node(node: &Arc<Node>, reduction: Reduction, axes: &[bool]) -> Result<Node, BuildError> {
    let dtype = reduction.result(node.dtype)?;
    let is_reduced = |axis: &usize| axes.get(*axis) == Some(&true);
    let reduced_count = (0..axes.len()).filter(is_reduced).count();
    match reduction.fold {
        Fold::ArgMin | Fold::ArgMax if reduced_count != 1 && reduced_count != axes.len() => {
            let name = reduction.name();
            return Err(BuildError::Shape(format!("{name} returns one index: reduce one axis, or All")));
        }
        Fold::ArgMin | Fold::ArgMax | Fold::Min | Fold::Max => {
            let shape = node.shape();
            if (0..axes.len()).filter(is_reduced).any(|axis| shape[axis] == 0) {
                return Err(KernelError::Empty(reduction.name()).into());
            }
        }
        _ => {}
    }
    let input_axes = node.grid.axes.iter().zip(axes);
    let output_axes = input_axes.map(|(chunks, is_reduced)| if *is_reduced { Cuts::whole(1) } else { chunks.clone() });
    let kind = NodeKind::Reduce { input: Arc::clone(node), reduction, axes: axes.to_vec() };
    Ok(Node { dtype, grid: Grid { axes: output_axes.collect() }, kind })
}

macro_rules! reductions {
    ($bound:ident: $($(#[$doc:meta])* $name:ident $fold:ident => $result:ty;)*) => {
        impl<T: $bound> Array<T> {
            $($(#[$doc])*
            #[track_caller]
            pub fn $name(&self, axes: impl Into<Axes>) -> Array<$result> {
                Array::from_untyped(self.untyped().reduce(Reduction::new(Fold::$fold), axes))
            })*
        }
    };
}

macro_rules! nan_reductions {
    ($($(#[$doc:meta])* $name:ident $fold:expr;)*) => {
        impl<T: Float> Array<T> {
            $($(#[$doc])*
            #[track_caller]
            pub fn $name(&self, axes: impl Into<Axes>) -> Array<T> {
                Array::from_untyped(self.untyped().reduce(Reduction { fold: $fold, skips_nan: true }, axes))
            })*
        }
    };
}

// Each takes `All` axes, one, or a list; negative numbers count from the last axis.
reductions! { Number:
    /// The sum of the elements along `axes`: [`All`](crate::All), a number such as `0` or `-1`, or a list such as `[0,
    /// 2]`. Sums of integers are `i64` or `u64`, and one that does not fit is an error. The sum of no elements is 0.
    ///
    /// ```no_run
    /// use starling_arrays::{All, Array, ArrayError};
    ///
    /// # async fn run(rain: Array<f64>) -> Result<(), ArrayError> {
    /// let by_day = rain.sum([1, 2]);
    /// println!("{} in total, and {}", rain.sum(All).value().await?, by_day.show().await?);
    /// # Ok(())
    /// # }
    /// ```
    sum Sum => T::Sum;
    /// The product of the elements along `axes`, with the type of [`sum`](Array::sum). The product of no elements is 1.
    prod Prod => T::Sum;
    /// The mean of the elements along `axes`: `f64` for integers. The mean of no elements is NaN.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn anomalies(temperature: Array<f64>) -> Array<f64> {
    /// &temperature - temperature.mean(-1).keepdims()
    /// # }
    /// ```
    mean Mean => T::Mean;
}

reductions! { Real:
    /// The smallest element along `axes`; NaN if one is NaN.
    min Min => T;
    /// The largest element along `axes`; NaN if one is NaN.
    max Max => T;
    /// The index of the first smallest element along an axis, or in the order of all elements for [`All`](crate::All).
    /// NaN counts as the smallest.
    argmin ArgMin => i64;
    /// The index of the first largest element along an axis, or in the order of all elements for [`All`](crate::All).
    /// NaN counts as the largest.
    argmax ArgMax => i64;
}

reductions! { Element:
    /// True where any element along `axes` is true, or not 0.
    any Any => bool;
    /// True where all elements along `axes` are true, or not 0.
    all All => bool;
    /// The number of elements along `axes` that are true, or not 0.
    count_nonzero CountNonzero => i64;
}

nan_reductions! {
    /// The sum of the elements along `axes` that are not NaN.
    nansum Fold::Sum;
    /// The product of the elements along `axes` that are not NaN.
    nanprod Fold::Prod;
    /// The smallest element along `axes` that is not NaN; NaN if all are.
    nanmin Fold::Min;
    /// The largest element along `axes` that is not NaN; NaN if all are.
    nanmax Fold::Max;
    /// The mean of the elements along `axes` that are not NaN; NaN if all are.
    nanmean Fold::Mean;
    /// The variance of the elements along `axes` that are not NaN, without a correction; NaN if all are.
    nanvar Fold::Var { correction: 0.0 };
    /// The standard deviation of the elements along `axes` that are not NaN, without a correction; NaN if all are.
    nanstd Fold::Std { correction: 0.0 };
}

impl<T: Element> Array<T> {
    /// Restores the reduced axes with length 1, so that the result broadcasts against the input. It must directly
    /// follow a reduction.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn shares(x: Array<f64>) -> Array<f64> {
    /// &x / x.sum(1).keepdims()
    /// # }
    /// ```
    #[track_caller]
    pub fn keepdims(&self) -> Array<T> {
        Array::from_untyped(self.untyped().keepdims())
    }
}

impl<T: Real> Array<T> {
    /// The population variance along `axes`.
    #[track_caller]
    pub fn var(&self, axes: impl Into<Axes>) -> Array<T::Mean> {
        self.var_with(axes, 0.0)
    }

    /// As [`var`](Array::var), with the divisor `n - correction` (NumPy's `ddof`). Use 1 for the sample variance.
    #[track_caller]
    pub fn var_with(&self, axes: impl Into<Axes>, correction: f64) -> Array<T::Mean> {
        Array::from_untyped(self.untyped().reduce(Reduction::new(Fold::Var { correction }), axes))
    }

    /// The standard deviation of the elements along `axes`, the square root of [`var`](Array::var).
    #[track_caller]
    pub fn std(&self, axes: impl Into<Axes>) -> Array<T::Mean> {
        self.std_with(axes, 0.0)
    }

    /// As [`std`](Array::std), with the correction of [`var_with`](Array::var_with).
    #[track_caller]
    pub fn std_with(&self, axes: impl Into<Axes>, correction: f64) -> Array<T::Mean> {
        Array::from_untyped(self.untyped().reduce(Reduction::new(Fold::Std { correction }), axes))
    }
}

impl<T: Float> Array<T> {
    /// As [`nanvar`](Array::nanvar), with the correction of [`var_with`](Array::var_with).
    #[track_caller]
    pub fn nanvar_with(&self, axes: impl Into<Axes>, correction: f64) -> Array<T> {
        Array::from_untyped(self.untyped().reduce(Reduction { fold: Fold::Var { correction }, skips_nan: true }, axes))
    }

    /// As [`nanstd`](Array::nanstd), with the correction of [`var_with`](Array::var_with).
    #[track_caller]
    pub fn nanstd_with(&self, axes: impl Into<Axes>, correction: f64) -> Array<T> {
        Array::from_untyped(self.untyped().reduce(Reduction { fold: Fold::Std { correction }, skips_nan: true }, axes))
    }

    /// As [`argmin`](Array::argmin), ignoring NaN.
    #[track_caller]
    pub fn nanargmin(&self, axes: impl Into<Axes>) -> Array<i64> {
        Array::from_untyped(self.untyped().reduce(Reduction { fold: Fold::ArgMin, skips_nan: true }, axes))
    }

    /// As [`argmax`](Array::argmax), ignoring NaN.
    #[track_caller]
    pub fn nanargmax(&self, axes: impl Into<Axes>) -> Array<i64> {
        Array::from_untyped(self.untyped().reduce(Reduction { fold: Fold::ArgMax, skips_nan: true }, axes))
    }
}

/// `true` counts as 1.
impl Array<bool> {
    /// The number of elements along `axes` that are true.
    #[track_caller]
    pub fn sum(&self, axes: impl Into<Axes>) -> Array<i64> {
        self.count_nonzero(axes)
    }

    /// The fraction of the elements along `axes` that are true.
    ///
    /// ```no_run
    /// use starling_arrays::{All, Array, ArrayError};
    ///
    /// # async fn run(temperature: Array<f64>) -> Result<(), ArrayError> {
    /// println!("{} of the days had frost", temperature.less(0.0).mean(All).value().await?);
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn mean(&self, axes: impl Into<Axes>) -> Array<f64> {
        Array::from_untyped(self.untyped().reduce(Reduction::new(Fold::Mean), axes))
    }
}
