//! `bincount` and `histogram`.

use crate::copy::contiguous_slice;
use crate::{Chunk, DType, Element, KernelError, Kind, with_element};

/// NumPy's `bincount`: the count of each integer in `0..bins` as `int64`, or the sum of its weights as `float64`.
///
/// # Errors
/// If an element is not an integer or is out of range, or the weights have another shape or are complex.
pub fn count_bins(indices: &Chunk, weights: Option<&Chunk>, bins: usize) -> Result<Chunk, KernelError> {
    if !indices.dtype().is_integer() && indices.dtype() != DType::Bool {
        return Err(KernelError::NoReduction { reduction: "bincount", dtype: indices.dtype() });
    }
    let weights = Weights::new(indices, weights, "bincount")?;
    let indices = indices.to_contiguous();
    with_element!(indices.dtype(), T => {
        let indices = contiguous_slice::<T>(&indices)?.iter().map(|index| {
            let index = Element::cast::<i64>(<T as Element>::of_stored(*index));
            let bin = usize::try_from(index).ok().filter(|bin| *bin < bins);
            bin.map(Some).ok_or(KernelError::Index { index, axis: 0, len: bins })
        });
        weights.sum(indices, bins)
    })
}

/// NumPy's `histogram`: the count in each bin as `int64`, or the sum of its weights as `float64`. Bins include their
/// left edge; the last also includes its right edge. NaN and elements outside the edges are ignored.
///
/// # Errors
/// If the edges are fewer than two or not in ascending order, or the elements are complex, or the weights are complex
/// or have another shape.
pub fn histogram(values: &Chunk, edges: &[f64], weights: Option<&Chunk>) -> Result<Chunk, KernelError> {
    if edges.len() < 2 || !edges.is_sorted() {
        return Err(KernelError::Argument("a histogram needs at least two edges, in ascending order".to_owned()));
    }
    if values.dtype().kind() == Kind::Complex {
        return Err(KernelError::NoReduction { reduction: "histogram", dtype: values.dtype() });
    }
    let weights = Weights::new(values, weights, "histogram")?;
    let (bins, first, last) = (edges.len() - 1, edges[0], edges[edges.len() - 1]);
    let scale = bins as f64 / (last - first);
    let bin_of = |value: f64| {
        if !(first <= value && value <= last) {
            return None;
        }
        // Edges are usually evenly spaced, so try linear interpolation before a binary search.
        let guess = (((value - first) * scale) as usize).min(bins - 1);
        if edges[guess] <= value && value < edges[guess + 1] {
            return Some(guess);
        }
        Some((edges.partition_point(|edge| *edge <= value) - 1).min(bins - 1))
    };
    let values = values.to_contiguous();
    with_element!(values.dtype(), T => {
        let values = contiguous_slice::<T>(&values)?.iter();
        weights.sum(values.map(|value| Ok(bin_of(Element::cast::<f64>(<T as Element>::of_stored(*value))))), bins)
    })
}

/// The weight of each element; `None` if all count as one.
struct Weights(Option<Vec<f64>>);

impl Weights {
    fn new(elements: &Chunk, weights: Option<&Chunk>, reduction: &'static str) -> Result<Weights, KernelError> {
        let Some(weights) = weights else { return Ok(Weights(None)) };
        if weights.shape() != elements.shape() {
            let (found, expected) = (weights.shape(), elements.shape());
            let message = format!("weights of shape {found:?} do not fit elements of shape {expected:?}");
            return Err(KernelError::Argument(message));
        }
        if weights.dtype().kind() == Kind::Complex {
            return Err(KernelError::NoReduction { reduction, dtype: weights.dtype() });
        }
        let weights = weights.to_contiguous();
        with_element!(weights.dtype(), T => {
            let weights = contiguous_slice::<T>(&weights)?.iter();
            Ok(Weights(Some(weights.map(|weight| Element::cast::<f64>(<T as Element>::of_stored(*weight))).collect())))
        })
    }

    /// Sums the weights of each bin, where `indices` gives the bin of each element, or `None` if it has none.
    fn sum(
        &self,
        indices: impl Iterator<Item = Result<Option<usize>, KernelError>>,
        bins: usize,
    ) -> Result<Chunk, KernelError> {
        match &self.0 {
            None => {
                let mut counts = vec![0_i64; bins];
                for index in indices {
                    if let Some(index) = index? {
                        counts[index] += 1;
                    }
                }
                Chunk::new::<i64>(&[bins], counts)
            }
            Some(weights) => {
                let mut sums = vec![0.0_f64; bins];
                for (index, weight) in indices.zip(weights) {
                    if let Some(index) = index? {
                        sums[index] += weight;
                    }
                }
                Chunk::new::<f64>(&[bins], sums)
            }
        }
    }
}
