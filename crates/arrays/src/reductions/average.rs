//! Weighted averages.

use starling_kernels::reduce::Fold;
use starling_kernels::{DType, Op, Reduction, Scalar};

use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::axes::Axes;
use crate::node::views::apply_view;
use crate::types::Number;
use crate::view::View;

/// Weighted means.
impl AnyArray {
    /// The weighted mean along `axes`. There is one weight per index of `axes`, or one per element; axes of length 1
    /// are broadcast. Integers are converted to `float64`. The result is NaN or infinite where the weights sum to 0.
    #[track_caller]
    pub fn average(&self, weights: &AnyArray, axes: impl Into<Axes>) -> AnyArray {
        let axes = axes.into();
        let mut repeats = 1;
        let aligned = weights.derive(&[self], |weights, others| {
            let (view, elements) = align_weights(&weights.shape(), &others[0].shape(), &axes.mask(&others[0])?)?;
            repeats = elements;
            Ok(apply_view(weights, view))
        });
        let dtype = if self.dtype().is_inexact() { self.dtype() } else { DType::Float64 };
        let (weights, sum) = (aligned.astype(dtype), Reduction::new(Fold::Sum));
        let repeats = AnyArray::scalar(self.cluster(), Scalar::new(repeats as f64).cast(dtype));
        let total_weight = weights.reduce(sum, axes.clone()).apply(Op::Mul, &[&repeats]);
        self.astype(dtype).apply(Op::Mul, &[&weights]).reduce(sum, axes).apply(Op::Div, &[&total_weight])
    }
}

impl<T: Number> Array<T> {
    /// The weighted mean along `axes`. There is one weight per index of `axes`, or one per element; axes of length 1
    /// are broadcast. The result is NaN or infinite where the weights sum to 0.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn run(temperature: Array<f64>, latitudes: Array<f64>) {
    /// let global = temperature.average(&latitudes.cos(), 1); // [month, latitude]: rows near the poles are short
    /// # }
    /// ```
    #[track_caller]
    pub fn average(&self, weights: &Array<T::Mean>, axes: impl Into<Axes>) -> Array<T::Mean> {
        Array::from_untyped(self.untyped().average(weights.untyped(), axes))
    }
}

/// Aligns the weights with the array's axes. Returns that view, and the number of reduced elements per weight.
fn align_weights(weights: &[usize], shape: &[usize], is_reduced: &[bool]) -> Result<(View, usize), BuildError> {
    let reduced_lengths = shape.iter().zip(is_reduced).filter(|(_, is_reduced)| **is_reduced).map(|(len, _)| len);
    let mut view = View::identity(weights);
    if weights.iter().eq(reduced_lengths) {
        let other_axes = (0..shape.len()).filter(|axis| !is_reduced[*axis]);
        view = other_axes.fold(view, View::with_axis);
    }
    while view.shape.len() < shape.len() {
        view = view.with_axis(0);
    }
    let lens = || view.shape.iter().zip(shape);
    if view.shape.len() != shape.len() || !lens().all(|(weight_len, len)| weight_len == len || *weight_len == 1) {
        return Err(BuildError::Shape(format!(
            "weights of shape {weights:?} do not fit elements of shape {shape:?}: pass one for each index of the \
             axes, or for each element"
        )));
    }
    let broadcast_axes =
        lens().zip(is_reduced).filter(|((weight_len, len), is_reduced)| **is_reduced && weight_len != len);
    let elements = broadcast_axes.map(|((_, len), _)| len).product();
    Ok((view, elements))
}
