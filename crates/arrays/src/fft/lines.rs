//! One-dimensional FFTs of all lanes along an axis, which is rechunked into a single block.

use std::cell::RefCell;
use std::sync::Arc;

use futures::future::BoxFuture;
use realfft::RealFftPlanner;
use rustfft::num_complex::Complex;
use rustfft::{FftDirection, FftNum, FftPlanner};
use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_kernels::{Chunk, Complex32, Complex64, DType, Dims, Element, KernelError, Kind};
use starling_macros::task;
use starling_runtime::task::Future;

use super::norm::Norm;
use crate::block::AnyBlock;
use crate::error::{ArrayError, BuildError};
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::rechunk_whole_axes;
use crate::node::{Algorithm, Materialized, Node, NodeKind};
use crate::sorting::blocks::with_axis_chunks;

/// The kind of a one-dimensional transform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Transform {
    /// The forward transform, with real or complex input.
    Forward,
    /// The inverse of [`Transform::Forward`].
    Inverse,
    /// The forward transform of real input, which returns the non-negative frequencies.
    RealForward,
    /// The inverse of [`Transform::RealForward`], which returns this number of elements.
    RealInverse { len: usize },
}

impl Transform {
    /// The output length for an input of length `input_len`.
    fn len(self, input_len: usize) -> usize {
        match self {
            Transform::Forward | Transform::Inverse => input_len,
            Transform::RealForward => input_len / 2 + 1,
            Transform::RealInverse { len } => len,
        }
    }

    fn is_inverse(self) -> bool {
        matches!(self, Transform::Inverse | Transform::RealInverse { .. })
    }
}

/// The array transformed along an axis.
///
/// # Errors
/// If the axis has no elements, or the elements are integers, or complex where real ones are needed.
pub(super) fn transform_axis(
    node: &Arc<Node>,
    axis: usize,
    transform: Transform,
    norm: Norm,
) -> Result<Node, BuildError> {
    let (dtype, input_len) = (node.dtype, node.grid.axes[axis].len());
    if !dtype.is_inexact() || (transform == Transform::RealForward && dtype.kind() == Kind::Complex) {
        return Err(BuildError::DType { expected: DType::Float64, found: dtype });
    }
    let len = transform.len(input_len);
    if input_len == 0 || len == 0 {
        return Err(BuildError::Shape("an axis without elements has no Fourier transform".to_owned()));
    }
    let complex = if dtype.part() == DType::Float32 { DType::Complex64 } else { DType::Complex128 };
    let dtype = if matches!(transform, Transform::RealInverse { .. }) { dtype.part() } else { complex };
    let input = rechunk_whole_axes(node, &[axis]);
    let grid = with_axis_chunks(&input.grid, axis, Cuts::whole(len));
    let scale = norm.factor(transform.is_inverse(), if transform == Transform::RealForward { input_len } else { len });
    let algorithm = Arc::new(LaneTransform { axis, transform, scale });
    Ok(Node { dtype, grid, kind: NodeKind::Submitted { inputs: vec![input], algorithm } })
}

/// Transforms all lanes along an axis, and multiplies by `scale`.
struct LaneTransform {
    axis: usize,
    transform: Transform,
    scale: f64,
}

impl Algorithm for LaneTransform {
    fn name(&self) -> String {
        format!("{} along axis {}", if self.transform.is_inverse() { "ifft" } else { "fft" }, self.axis)
    }

    fn tasks(&self, inputs: &[&Grid]) -> usize {
        inputs.iter().map(|grid| grid.count()).sum()
    }

    fn submit<'a>(
        &'a self,
        cluster: &'a Cluster,
        inputs: Vec<Materialized>,
    ) -> BoxFuture<'a, Result<Vec<Future<AnyBlock>>, ArrayError>> {
        let blocks = inputs.iter().flat_map(|input| input.blocks.iter());
        let blocks =
            blocks.map(|block| cluster.submit(transform_lines::task(block, self.axis, self.transform, self.scale)));
        let blocks = blocks.collect();
        Box::pin(std::future::ready(Ok(blocks)))
    }
}

#[task(crate = starling_runtime, json = false)]
fn transform_lines(block: &AnyBlock, axis: usize, transform: Transform, scale: f64) -> Result<AnyBlock, KernelError> {
    let axes = block.0.shape().len();
    if axis >= axes {
        return Err(KernelError::Axis { axis, axes });
    }
    // Move the axis last, so that lanes are contiguous. Restoring the axis order afterwards is only a view.
    let mut order: Dims = (0..axes).filter(|other_axis| *other_axis != axis).collect();
    order.push(axis);
    let lanes = block.0.permuted(&order)?.to_contiguous();
    let result = match lanes.dtype().part() {
        DType::Float32 => transform_last_axis::<f32>(&lanes, transform, scale),
        DType::Float64 => transform_last_axis::<f64>(&lanes, transform, scale),
        found => Err(KernelError::DType { expected: DType::Float64, found }),
    };
    let inverse_order: Dims = (0..axes)
        .map(|other_axis| order.iter().position(|input_len| *input_len == other_axis).unwrap_or_default())
        .collect();
    result?.permuted(&inverse_order).map(AnyBlock)
}

/// The thread-local FFT planners, which cache one plan per length.
struct Planners<F: FftNum> {
    complex: FftPlanner<F>,
    real: RealFftPlanner<F>,
}

impl<F: FftNum> Planners<F> {
    fn cell() -> RefCell<Planners<F>> {
        RefCell::new(Planners { complex: FftPlanner::new(), real: RealFftPlanner::new() })
    }
}

/// `f32` or `f64`, with its complex type.
trait FftFloat: FftNum + Element<Stored = Self> {
    type Complex: Element<Stored = Complex<Self>>;

    /// Runs `plan` with the planners of this thread.
    fn with_planners<R>(plan: impl FnOnce(&mut Planners<Self>) -> R) -> R;
}

macro_rules! impl_fft_float {
    ($($part:ident $complex:ident;)*) => {
        $(impl FftFloat for $part {
            type Complex = $complex;

            fn with_planners<R>(plan: impl FnOnce(&mut Planners<$part>) -> R) -> R {
                thread_local!(static PLANNERS: RefCell<Planners<$part>> = Planners::cell());
                PLANNERS.with_borrow_mut(plan)
            }
        })*
    };
}

impl_fft_float! {
    f32 Complex32;
    f64 Complex64;
}

/// Transforms the last axis of a contiguous chunk.
fn transform_last_axis<F: FftFloat>(lanes: &Chunk, transform: Transform, scale: f64) -> Result<Chunk, KernelError> {
    let mut shape: Dims = lanes.shape().into();
    let Some(last) = shape.last_mut().filter(|len| **len > 0) else { return Err(KernelError::Empty("a transform")) };
    let input_len = *last;
    *last = transform.len(input_len);
    let (len, scale) = (*last, F::of_f64(scale));
    let is_scaled = scale != F::of_f64(1.0);
    match transform {
        Transform::Forward | Transform::Inverse => {
            let mut values = to_complex::<F>(lanes)?;
            let direction = if transform.is_inverse() { FftDirection::Inverse } else { FftDirection::Forward };
            let plan = F::with_planners(|planners| planners.complex.plan_fft(len, direction));
            if !values.is_empty() {
                plan.process(&mut values);
            }
            if is_scaled {
                values.iter_mut().for_each(|value| *value = *value * scale);
            }
            Chunk::new::<F::Complex>(&shape, values)
        }
        Transform::RealForward => {
            let mismatch = KernelError::DType { expected: F::DTYPE, found: lanes.dtype() };
            let elements = lanes.elements::<F>().ok_or(mismatch)?;
            let plan = F::with_planners(|planners| planners.real.plan_fft_forward(input_len));
            let (mut lane, mut scratch) = (plan.make_input_vec(), plan.make_scratch_vec());
            let mut values = vec![Complex::<F>::default(); elements.len() / input_len * len];
            for (elements, values) in elements.chunks_exact(input_len).zip(values.chunks_exact_mut(len)) {
                lane.copy_from_slice(elements);
                plan.process_with_scratch(&mut lane, values, &mut scratch).map_err(fft_error)?;
            }
            if is_scaled {
                values.iter_mut().for_each(|value| *value = *value * scale);
            }
            Chunk::new::<F::Complex>(&shape, values)
        }
        Transform::RealInverse { .. } => {
            let elements = to_complex::<F>(lanes)?;
            let plan = F::with_planners(|planners| planners.real.plan_fft_inverse(len));
            let (mut lane, mut scratch) = (plan.make_input_vec(), plan.make_scratch_vec());
            let mut values = vec![F::default(); elements.len() / input_len * len];
            let copy_len = input_len.min(lane.len());
            for (elements, values) in elements.chunks_exact(input_len).zip(values.chunks_exact_mut(len)) {
                lane.fill(Complex::default());
                lane[..copy_len].copy_from_slice(&elements[..copy_len]);
                // For real signals these coefficients are real, up to rounding.
                lane[0].im = F::default();
                if len.is_multiple_of(2) {
                    lane[len / 2].im = F::default();
                }
                plan.process_with_scratch(&mut lane, values, &mut scratch).map_err(fft_error)?;
            }
            if is_scaled {
                values.iter_mut().for_each(|value| *value = *value * scale);
            }
            Chunk::new::<F>(&shape, values)
        }
    }
}

fn fft_error(error: realfft::FftError) -> KernelError {
    KernelError::Argument(format!("the Fourier transform along an axis failed: {error}"))
}

/// The elements as complex numbers, in C order.
fn to_complex<F: FftFloat>(chunk: &Chunk) -> Result<Vec<Complex<F>>, KernelError> {
    if let Some(elements) = chunk.elements::<F::Complex>() {
        return Ok(elements.to_vec());
    }
    let mismatch = KernelError::DType { expected: F::DTYPE, found: chunk.dtype() };
    let elements = chunk.elements::<F>().ok_or(mismatch)?;
    Ok(elements.iter().map(|element| Complex::new(*element, F::default())).collect())
}
