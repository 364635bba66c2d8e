//! Matrix and tensor products: `matmul`, `dot`, `tensordot`, `einsum` and related methods.
//!
//! | product | algorithm |
//! |---|---|
//! | matrix by matrix | blocked multiplication, with roughly square blocks |
//! | matrix by vector, vector by vector | elementwise product and a reduction: one pass, no rechunk |
//! | no contracted axis | elementwise product |

mod contraction;
mod einsum;
pub(crate) mod matrices;
mod named;
#[cfg(test)]
mod tests;

use starling_kernels::reduce::Fold;
use starling_kernels::{Element, Kind, Op, Reduction};

use self::einsum::Subscripts;
use self::named::{AxisLabel, LabelledArray, ellipsis_labels, product, sum_axes};
use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::broadcast;
use crate::typed_methods::{typed, typed_result};
use crate::types::Number;

#[cfg(feature = "linalg")]
pub(crate) use self::contraction::fit_chunks;

/// Products of matrices. The results have the type of the elements: integers wrap around, and booleans are combined
/// by *and* and *or*. With the feature `linalg`, large matrices of floating-point numbers are multiplied two to four
/// times as fast.
impl AnyArray {
    /// The matrix product. A one-dimensional array is a row on the left, and a column on the right. With more than two
    /// axes, the last two are the matrices, and the others are broadcast.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn run(x: Array<f64>, weights: Array<f64>) {
    /// let scores = x.matmul(&weights);
    /// let squares = x.t().matmul(&x);
    /// # }
    /// ```
    #[track_caller]
    pub fn matmul(&self, other: &AnyArray) -> AnyArray {
        match matmul_labels(&self.shape(), &other.shape()) {
            Ok((left, right, result)) => self.multiply_labelled(other, left, right, &result),
            Err(problem) => self.derive(&[other], |_, _| Err(problem)),
        }
    }

    /// NumPy's `dot`: the sum of products over the last axis of this array and the last but one of `other`, or its only
    /// one. For arrays with one or two axes, this is [`matmul`](AnyArray::matmul).
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>, direction: starling_arrays::Array<f64>) {
    /// let distances = x.dot(&direction);
    /// # }
    /// ```
    #[track_caller]
    pub fn dot(&self, other: &AnyArray) -> AnyArray {
        if self.ndim() == 0 || other.ndim() == 0 {
            return self.apply(Op::Mul, &[other]);
        }
        self.tensordot(other, [-1], [if other.ndim() == 1 { 0 } else { -2 }])
    }

    /// Contracts pairs of axes: `axes[0]` of this array with `others[0]` of `other`, and so on. The result has the
    /// remaining axes of this array, then those of `other`. Without pairs, it is the outer product.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn run(images: Array<f32>, filters: Array<f32>) {
    /// // [image, row, column] and [filter, row, column] give [image, filter].
    /// let responses = images.tensordot(&filters, [1, 2], [1, 2]);
    /// # }
    /// ```
    #[track_caller]
    pub fn tensordot(&self, other: &AnyArray, axes: impl AsRef<[isize]>, others: impl AsRef<[isize]>) -> AnyArray {
        match tensordot_labels(&self.shape(), &other.shape(), axes.as_ref(), others.as_ref()) {
            Ok((left, right, result)) => self.multiply_labelled(other, left, right, &result),
            Err(problem) => self.derive(&[other], |_, _| Err(problem)),
        }
    }

    /// Einstein summation, as in NumPy. `subscripts` has a letter for each axis of each array and of the result. Axes
    /// with the same letter are matched, and letters that the result lacks are summed over. `...` stands for any other
    /// axes. Without `->`, the result has the letters that occur once, in alphabetical order.
    ///
    /// Arrays are multiplied from left to right, so put those first whose product is small.
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn run(a: Array<f64>, b: Array<f64>, c: Array<f64>) {
    /// let product = a.einsum("ij,jk->ik", &[&b]);
    /// let all_triples = a.einsum("ai,bi,ci->abc", &[&b, &c]);
    /// let diagonal = a.einsum("ii->i", &[]);
    /// # }
    /// ```
    #[track_caller]
    pub fn einsum(&self, subscripts: &str, others: &[&AnyArray]) -> AnyArray {
        let arrays: Vec<&AnyArray> = std::iter::once(self).chain(others.iter().copied()).collect();
        let shapes: Vec<_> = arrays.iter().map(|array| array.shape()).collect();
        match Subscripts::parse(subscripts, &shapes) {
            Ok(Subscripts { arrays: labels, result }) => {
                let factors = arrays.into_iter().zip(labels);
                product(
                    factors.map(|(array, labels)| LabelledArray { array: array.clone(), labels }).collect(),
                    &result,
                )
            }
            Err(problem) => self.derive(others, |_, _| Err(problem)),
        }
    }

    /// The outer product of both arrays, which are flattened first.
    ///
    /// ```no_run
    /// # fn run(heights: starling_arrays::Array<f64>, widths: starling_arrays::Array<f64>) {
    /// let areas = heights.outer(&widths);
    /// # }
    /// ```
    #[track_caller]
    pub fn outer(&self, other: &AnyArray) -> AnyArray {
        self.ravel().expand_dims(-1).apply(Op::Mul, &[&other.ravel()])
    }

    /// The sum of products along an axis, with the complex conjugates of this array's elements. The other axes are
    /// broadcast.
    ///
    /// ```no_run
    /// # fn run(x: starling_arrays::Array<f64>, y: starling_arrays::Array<f64>) {
    /// let similarities = x.vecdot(&y, -1);
    /// # }
    /// ```
    #[track_caller]
    pub fn vecdot(&self, other: &AnyArray, axis: isize) -> AnyArray {
        let is_complex = self.dtype().kind() == Kind::Complex;
        let conjugate = if is_complex { self.apply(Op::Conj, &[]) } else { self.clone() };
        sum_axes(&conjugate.apply(Op::Mul, &[other]), vec![axis])
    }

    /// The Kronecker product: this array, with each element replaced by its product with all of `other`.
    ///
    /// ```no_run
    /// # fn run(pattern: starling_arrays::Array<f64>, tile: starling_arrays::Array<f64>) {
    /// let mosaic = pattern.kron(&tile);
    /// # }
    /// ```
    #[track_caller]
    pub fn kron(&self, other: &AnyArray) -> AnyArray {
        let axes = self.ndim().max(other.ndim());
        let (mut left, mut right) = (self.clone(), other.clone());
        while left.ndim() < axes && left.check().is_ok() {
            left = left.expand_dims(0);
        }
        while right.ndim() < axes && right.check().is_ok() {
            right = right.expand_dims(0);
        }
        let lens: Vec<isize> = left
            .shape()
            .iter()
            .zip(&right.shape())
            .map(|(left_len, right_len)| (left_len * right_len) as isize)
            .collect();
        for axis in (0..axes as isize).rev() {
            left = left.expand_dims(axis + 1);
            right = right.expand_dims(axis);
        }
        left.apply(Op::Mul, &[&right]).reshape(lens)
    }

    /// The sum of the diagonal of the last two axes. `offset` counts to the right of the main diagonal, and negative
    /// ones below it. Sums of integers are `int64` or `uint64`.
    ///
    /// ```no_run
    /// # fn run(covariance: starling_arrays::Array<f64>) {
    /// let variance = covariance.trace(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn trace(&self, offset: isize) -> AnyArray {
        self.diagonal(offset).reduce(Reduction::new(Fold::Sum), -1)
    }

    #[track_caller]
    fn multiply_labelled(
        &self,
        other: &AnyArray,
        left: Vec<AxisLabel>,
        right: Vec<AxisLabel>,
        result: &[AxisLabel],
    ) -> AnyArray {
        let left = LabelledArray { array: self.clone(), labels: left };
        product(vec![left, LabelledArray { array: other.clone(), labels: right }], result)
    }
}

typed! {
    matmul(other: &Array<T>);
    dot(other: &Array<T>);
    tensordot(other: &Array<T>, axes: impl AsRef<[isize]>, others: impl AsRef<[isize]>);
    outer(other: &Array<T>);
    vecdot(other: &Array<T>, axis: isize);
    kron(other: &Array<T>);
}

typed_result! { Number:
    trace(offset: isize) => T::Sum;
}

impl<T: Element> Array<T> {
    /// [`einsum`](AnyArray::einsum) for elements of a known type.
    #[track_caller]
    pub fn einsum(&self, subscripts: &str, others: &[&Array<T>]) -> Array<T> {
        let others: Vec<&AnyArray> = others.iter().map(|other| other.untyped()).collect();
        Array::from_untyped(self.untyped().einsum(subscripts, &others))
    }
}

/// The einsum labels of two inputs and of their product.
type PairLabels = (Vec<AxisLabel>, Vec<AxisLabel>, Vec<AxisLabel>);

/// The einsum labels for `matmul`.
fn matmul_labels(left: &[usize], right: &[usize]) -> Result<PairLabels, BuildError> {
    let (Some(left_columns), Some(columns)) = (left.last(), right.last()) else {
        let problem = "matmul takes arrays with one axis or more: multiply by a scalar with `*`";
        return Err(BuildError::Shape(problem.to_owned()));
    };
    let rows = if let [.., rows, _] = right { rows } else { columns };
    if left_columns != rows {
        return Err(BuildError::Shape(format!(
            "matrices of shapes {left:?} and {right:?} cannot be multiplied: the left one has {left_columns} \
             columns, the right one {rows} rows"
        )));
    }
    let (left_batch, right_batch) = (&left[..left.len().saturating_sub(2)], &right[..right.len().saturating_sub(2)]);
    let batch_ndim = broadcast(left_batch, right_batch)?.len();
    let [row, inner, column] = ['r', 'i', 'c'].map(|letter| [AxisLabel::from(letter)]);
    let (row, column) = (&row[..usize::from(left.len() > 1)], &column[..usize::from(right.len() > 1)]);
    Ok((
        [&ellipsis_labels(left_batch.len())[..], row, &inner].concat(),
        [&ellipsis_labels(right_batch.len())[..], &inner, column].concat(),
        [&ellipsis_labels(batch_ndim)[..], row, column].concat(),
    ))
}

/// The einsum labels for `tensordot`.
fn tensordot_labels(
    left: &[usize],
    right: &[usize],
    axes: &[isize],
    others: &[isize],
) -> Result<PairLabels, BuildError> {
    if axes.len() != others.len() {
        let (left_count, right_count) = (axes.len(), others.len());
        return Err(BuildError::Shape(format!(
            "tensordot takes pairs of axes, but {left_count} and {right_count} were named"
        )));
    }
    let resolve_axis = |shape: &[usize], axis: isize| {
        let resolved = if axis < 0 { shape.len().checked_add_signed(axis) } else { Some(axis.unsigned_abs()) };
        resolved.filter(|axis| *axis < shape.len()).ok_or_else(|| BuildError::Axis { axis, shape: shape.into() })
    };
    let left_labels: Vec<AxisLabel> = (0..left.len() as AxisLabel).collect();
    let mut right_labels: Vec<AxisLabel> = (left.len() as AxisLabel..).take(right.len()).collect();
    let mut contracted = Vec::with_capacity(axes.len());
    for (axis, other) in axes.iter().zip(others) {
        let (axis, other) = (resolve_axis(left, *axis)?, resolve_axis(right, *other)?);
        if left[axis] != right[other] {
            return Err(BuildError::Shape(format!(
                "axis {axis} of shape {left:?} and axis {other} of shape {right:?} differ in length"
            )));
        }
        if contracted.contains(&left_labels[axis]) || contracted.contains(&right_labels[other]) {
            return Err(BuildError::Shape(format!("the axes {axes:?} and {others:?} name an axis twice")));
        }
        right_labels[other] = left_labels[axis];
        contracted.push(left_labels[axis]);
    }
    let result = left_labels.iter().chain(&right_labels).copied().filter(|name| !contracted.contains(name)).collect();
    Ok((left_labels, right_labels, result))
}
