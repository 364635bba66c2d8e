//! Quantiles along an axis.

use super::Lanes;
use super::keys::ordered_i64;
use crate::copy::contiguous_slice;
use crate::{Chunk, DType, Element, KernelError, Kind, with_element};

/// With at least this many quantiles, a lane is fully sorted instead of using quickselect.
const FULL_SORT_MIN: usize = 8;

/// The quantiles `probabilities`, each between 0 and 1, along an axis, with linear interpolation. The axis gets the
/// length of `probabilities`. The result is `float32` for `float32`, else `float64`.
///
/// An empty lane yields NaN, as does a lane that contains NaN unless `skips_nan`.
///
/// # Errors
/// If the axis does not exist, the elements are complex, or a quantile is not between 0 and 1.
pub fn quantiles(chunk: &Chunk, axis: usize, probabilities: &[f64], skips_nan: bool) -> Result<Chunk, KernelError> {
    if chunk.dtype().kind() == Kind::Complex {
        return Err(KernelError::NoReduction { reduction: "quantile", dtype: chunk.dtype() });
    }
    if let Some(invalid) = probabilities.iter().find(|q| !(0.0..=1.0).contains(*q)) {
        return Err(KernelError::Argument(format!("a quantile must be between 0 and 1, not {invalid}")));
    }
    let lanes = Lanes::new(chunk, axis)?;
    let mut order: Vec<usize> = (0..probabilities.len()).collect();
    order.sort_by(|left, right| probabilities[*left].total_cmp(&probabilities[*right]));
    let mut results = vec![f64::NAN; lanes.count() * probabilities.len()];
    let elements = lanes.chunk.to_contiguous();
    with_element!(chunk.dtype(), T => {
        let mut lane = Lane::default();
        let elements = contiguous_slice::<T>(&elements)?.chunks(lanes.len());
        for (elements, results) in elements.zip(results.chunks_mut(probabilities.len().max(1))) {
            let values = elements.iter().map(|element| Element::cast::<f64>(<T as Element>::of_stored(*element)));
            lane.fill(values, probabilities.len() >= FULL_SORT_MIN);
            if lane.keys.is_empty() || (lane.has_nan && !skips_nan) {
                continue;
            }
            for index in &order {
                results[*index] = lane.quantile(probabilities[*index]);
            }
        }
    });
    if chunk.dtype() == DType::Float32 {
        return lanes.finish::<f32>(probabilities.len(), results.into_iter().map(|value| value as f32).collect());
    }
    lanes.finish::<f64>(probabilities.len(), results)
}

/// The elements of a lane without NaN.
#[derive(Default)]
struct Lane {
    /// The elements as order-preserving integer keys.
    keys: Vec<i64>,
    has_nan: bool,
    /// The keys are partitioned at this index: none before it exceeds one after it. The last key before it, and every
    /// rank selected so far, is in its sorted position.
    partitioned: usize,
}

impl Lane {
    fn fill(&mut self, numbers: impl ExactSizeIterator<Item = f64>, is_sorted: bool) {
        let count = numbers.len();
        self.keys.clear();
        self.keys.extend(numbers.filter(|number| !number.is_nan()).map(|number| ordered_i64(number.to_bits() as i64)));
        self.has_nan = self.keys.len() < count;
        self.partitioned = 0;
        if is_sorted {
            self.keys.sort_unstable();
            self.partitioned = self.keys.len();
        }
    }

    /// The quantile `q`, which must not be below that of the previous call.
    fn quantile(&mut self, q: f64) -> f64 {
        let rank = q * (self.keys.len() - 1) as f64;
        let lower_rank = rank.floor();
        let (low, weight) = (self.nth(lower_rank as usize), rank - lower_rank);
        if weight == 0.0 {
            return low;
        }
        let high = self.nth(lower_rank as usize + 1);
        if low == high {
            return low;
        }
        // Interpolate from the nearer element, so that the result never overshoots the other. If one element is
        // infinite, interpolate from the finite one.
        let distance = high - low;
        if low.is_finite() && (weight < 0.5 || high.is_infinite()) {
            low + distance * weight
        } else {
            high - distance * (1.0 - weight)
        }
    }

    /// The element with this rank.
    fn nth(&mut self, rank: usize) -> f64 {
        if rank >= self.partitioned {
            self.keys[self.partitioned..].select_nth_unstable(rank - self.partitioned);
            self.partitioned = rank + 1;
        }
        f64::from_bits(ordered_i64(self.keys[rank]) as u64)
    }
}
