//! Fourier transforms, with the feature `fft`.
//!
//! A transformed axis must be in one block, so the other axes are split if blocks would grow. Several axes are
//! transformed in sequence, with a rechunk in between unless the blocks already span them.
//!
//! Signs and normalization follow NumPy: the forward transform sums `x[k] * exp(-2 pi i j k / n)`, and the inverse
//! divides by `n`. Methods that end in `_with` take a [`Norm`].

mod lines;
mod norm;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use starling_client::Cluster;
use starling_kernels::{Complex32, Complex64};

pub use self::norm::Norm;

use self::lines::{Transform, transform_axis};
use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::Node;
use crate::node::axes::Axes;
use crate::sizes::Blocks;
use crate::typed_methods::{typed, typed_result};
use crate::types::{Float, Inexact};

/// An element type that has Fourier transforms: `f32`, `f64` or a complex number.
pub trait Spectral: Inexact {
    /// The type of the transform.
    type Complex: Inexact;
}

impl Spectral for f32 {
    type Complex = Complex32;
}

impl Spectral for f64 {
    type Complex = Complex64;
}

impl Spectral for Complex32 {
    type Complex = Complex32;
}

impl Spectral for Complex64 {
    type Complex = Complex64;
}

/// Fourier transforms. `float32` yields `complex64`, and `float64` yields `complex128`.
impl AnyArray {
    /// The Fourier transform along an axis.
    ///
    /// ```no_run
    /// # fn run(signals: starling_arrays::Array<f64>) {
    /// let spectra = signals.fft(-1);
    /// # }
    /// ```
    #[track_caller]
    pub fn fft(&self, axis: isize) -> AnyArray {
        self.fftn(axis)
    }

    /// The inverse of [`fft`](AnyArray::fft).
    #[track_caller]
    pub fn ifft(&self, axis: isize) -> AnyArray {
        self.ifftn(axis)
    }

    /// The Fourier transform of real numbers along an axis, without its second half, which would be the conjugate of
    /// the first: of `n` indices, `n / 2 + 1` are left. It takes half the time and memory of [`fft`](AnyArray::fft).
    ///
    /// ```no_run
    /// # fn run(signals: starling_arrays::Array<f32>) {
    /// let spectra = signals.rfft(-1);
    /// let again = spectra.irfft(signals.shape()[1], -1);
    /// # }
    /// ```
    #[track_caller]
    pub fn rfft(&self, axis: isize) -> AnyArray {
        self.rfftn(axis)
    }

    /// The inverse of [`rfft`](AnyArray::rfft). `len` is the length of the real output, which may be odd or even and so
    /// cannot be inferred.
    #[track_caller]
    pub fn irfft(&self, len: usize, axis: isize) -> AnyArray {
        self.irfftn(len, axis)
    }

    /// The Fourier transform along the last two axes.
    ///
    /// ```no_run
    /// # fn run(images: starling_arrays::Array<f32>) {
    /// let frequencies = images.fft2().fftshift([-2, -1]);
    /// # }
    /// ```
    #[track_caller]
    pub fn fft2(&self) -> AnyArray {
        self.fftn([-2, -1])
    }

    /// The inverse of [`fft2`](AnyArray::fft2).
    #[track_caller]
    pub fn ifft2(&self) -> AnyArray {
        self.ifftn([-2, -1])
    }

    /// The Fourier transform along several axes: [`All`](crate::All), one, or a list.
    ///
    /// ```no_run
    /// use starling_arrays::All;
    ///
    /// # fn run(volume: starling_arrays::Array<f32>) {
    /// let frequencies = volume.fftn(All);
    /// # }
    /// ```
    #[track_caller]
    pub fn fftn(&self, axes: impl Into<Axes>) -> AnyArray {
        self.fftn_with(axes, Norm::Backward)
    }

    /// As [`fftn`](AnyArray::fftn), with another normalization.
    ///
    /// ```no_run
    /// # use starling_arrays::fft::Norm;
    /// # fn run(signals: starling_arrays::Array<f64>) {
    /// let spectra = signals.fftn_with(-1, Norm::Ortho);
    /// # }
    /// ```
    #[track_caller]
    pub fn fftn_with(&self, axes: impl Into<Axes>, norm: Norm) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| transform_axes(node, &resolve_axes(node, &axes)?, Transform::Forward, norm))
    }

    /// The inverse of [`fftn`](AnyArray::fftn).
    #[track_caller]
    pub fn ifftn(&self, axes: impl Into<Axes>) -> AnyArray {
        self.ifftn_with(axes, Norm::Backward)
    }

    /// The inverse of [`fftn_with`](AnyArray::fftn_with), with the same normalization.
    #[track_caller]
    pub fn ifftn_with(&self, axes: impl Into<Axes>, norm: Norm) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| transform_axes(node, &resolve_axes(node, &axes)?, Transform::Inverse, norm))
    }

    /// The Fourier transform of real numbers along several axes, without the second half of the last one that is named.
    /// See [`rfft`](AnyArray::rfft).
    ///
    /// ```no_run
    /// # fn run(images: starling_arrays::Array<f32>) {
    /// let frequencies = images.rfftn([-2, -1]);
    /// # }
    /// ```
    #[track_caller]
    pub fn rfftn(&self, axes: impl Into<Axes>) -> AnyArray {
        self.rfftn_with(axes, Norm::Backward)
    }

    /// As [`rfftn`](AnyArray::rfftn), with another normalization.
    #[track_caller]
    pub fn rfftn_with(&self, axes: impl Into<Axes>, norm: Norm) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| {
            let axes = resolve_axes(node, &axes)?;
            let Some((last, other_axes)) = axes.split_last() else { return Err(no_axis_error()) };
            let half_spectrum = transform_axes(node, &[*last], Transform::RealForward, norm)?;
            if other_axes.is_empty() {
                Ok(half_spectrum)
            } else {
                transform_axes(&Arc::new(half_spectrum), other_axes, Transform::Forward, norm)
            }
        })
    }

    /// The inverse of [`rfftn`](AnyArray::rfftn). `len` is the number of real elements along the last axis that is
    /// named.
    #[track_caller]
    pub fn irfftn(&self, len: usize, axes: impl Into<Axes>) -> AnyArray {
        self.irfftn_with(len, axes, Norm::Backward)
    }

    /// The inverse of [`rfftn_with`](AnyArray::rfftn_with), with the same normalization.
    #[track_caller]
    pub fn irfftn_with(&self, len: usize, axes: impl Into<Axes>, norm: Norm) -> AnyArray {
        let axes = axes.into();
        self.derive(&[], |node, _| {
            let axes = resolve_axes(node, &axes)?;
            let Some((last, other_axes)) = axes.split_last() else { return Err(no_axis_error()) };
            let real = Transform::RealInverse { len };
            if other_axes.is_empty() {
                return transform_axes(node, &[*last], real, norm);
            }
            transform_axes(&Arc::new(transform_axes(node, other_axes, Transform::Inverse, norm)?), &[*last], real, norm)
        })
    }

    /// Shifts the zero frequency to the center of these axes: [`All`](crate::All), one, or a list.
    ///
    /// ```no_run
    /// # fn run(signal: starling_arrays::Array<f64>) {
    /// let spectrum = signal.fft(0).fftshift(0);
    /// # }
    /// ```
    #[track_caller]
    pub fn fftshift(&self, axes: impl Into<Axes>) -> AnyArray {
        self.shift_axes(axes.into(), |len| (len / 2) as isize)
    }

    /// The inverse of [`fftshift`](AnyArray::fftshift).
    #[track_caller]
    pub fn ifftshift(&self, axes: impl Into<Axes>) -> AnyArray {
        self.shift_axes(axes.into(), |len| -((len / 2) as isize))
    }

    #[track_caller]
    fn shift_axes(&self, axes: Axes, shift: fn(usize) -> isize) -> AnyArray {
        let shape = self.shape();
        let axes = match axes {
            Axes::All => (0..shape.len() as isize).collect(),
            Axes::These(axes) => axes,
        };
        let mut result = self.clone();
        for axis in axes {
            let resolved_axis = if axis < 0 { axis + shape.len() as isize } else { axis };
            // `roll` reports an axis that does not exist.
            let len = shape.get(resolved_axis as usize).copied().unwrap_or_default();
            result = result.roll(shift(len), axis);
        }
        result
    }
}

typed_result! { Spectral:
    fft(axis: isize) => T::Complex;
    ifft(axis: isize) => T::Complex;
    fft2() => T::Complex;
    ifft2() => T::Complex;
    fftn(axes: impl Into<Axes>) => T::Complex;
    fftn_with(axes: impl Into<Axes>, norm: Norm) => T::Complex;
    ifftn(axes: impl Into<Axes>) => T::Complex;
    ifftn_with(axes: impl Into<Axes>, norm: Norm) => T::Complex;
    irfft(len: usize, axis: isize) => T::Part;
    irfftn(len: usize, axes: impl Into<Axes>) => T::Part;
    irfftn_with(len: usize, axes: impl Into<Axes>, norm: Norm) => T::Part;
}

typed! {
    fftshift(axes: impl Into<Axes>);
    ifftshift(axes: impl Into<Axes>);
}

/// Transforms of real numbers.
impl<T: Float + Spectral> Array<T> {
    /// [`rfft`](AnyArray::rfft) for elements of a known type.
    #[track_caller]
    pub fn rfft(&self, axis: isize) -> Array<T::Complex> {
        Array::from_untyped(self.untyped().rfft(axis))
    }

    /// [`rfftn`](AnyArray::rfftn) for elements of a known type.
    #[track_caller]
    pub fn rfftn(&self, axes: impl Into<Axes>) -> Array<T::Complex> {
        Array::from_untyped(self.untyped().rfftn(axes))
    }

    /// [`rfftn_with`](AnyArray::rfftn_with) for elements of a known type.
    #[track_caller]
    pub fn rfftn_with(&self, axes: impl Into<Axes>, norm: Norm) -> Array<T::Complex> {
        Array::from_untyped(self.untyped().rfftn_with(axes, norm))
    }
}

/// The sample frequencies of a transform of `len` samples that are `spacing` apart: the non-negative frequencies, then
/// the negative ones.
///
/// ```no_run
/// use starling_arrays::{Array, Blocks, fft};
///
/// # fn run(cluster: starling_actors::Cluster, signal: Array<f64>) {
/// let hertz = fft::fftfreq(&cluster, signal.shape()[0], 1.0 / 44_100.0, Blocks::Auto);
/// # }
/// ```
#[track_caller]
pub fn fftfreq(cluster: &Cluster, len: usize, spacing: f64, blocks: impl Into<Blocks>) -> Array<f64> {
    let (count, half) = (len as i64, (len / 2) as i64);
    let cycles = (Array::arange(cluster, 0, count, 1, blocks) + half) % count - half;
    cycles.astype::<f64>() / (len as f64 * spacing)
}

/// The sample frequencies of [`rfft`](AnyArray::rfft) for `len` real samples that are `spacing` apart.
#[track_caller]
pub fn rfftfreq(cluster: &Cluster, len: usize, spacing: f64, blocks: impl Into<Blocks>) -> Array<f64> {
    let cycles = Array::<i64>::arange(cluster, 0, (len / 2) as i64 + 1, 1, blocks);
    cycles.astype::<f64>() / (len as f64 * spacing)
}

/// Resolves the axes, in the order given.
fn resolve_axes(node: &Node, axes: &Axes) -> Result<Vec<usize>, BuildError> {
    axes.mask(node)?;
    match axes {
        Axes::All => Ok((0..node.grid.axes.len()).collect()),
        Axes::These(axes) => axes.iter().map(|axis| node.axis(*axis)).collect(),
    }
}

/// Transforms each of these axes in turn.
fn transform_axes(node: &Arc<Node>, axes: &[usize], transform: Transform, norm: Norm) -> Result<Node, BuildError> {
    let Some((first, other_axes)) = axes.split_first() else { return Err(no_axis_error()) };
    let mut result = transform_axis(node, *first, transform, norm)?;
    for axis in other_axes {
        result = transform_axis(&Arc::new(result), *axis, transform, norm)?;
    }
    Ok(result)
}

fn no_axis_error() -> BuildError {
    BuildError::Shape("a Fourier transform needs an axis: name one, or All of an array that has some".to_owned())
}
