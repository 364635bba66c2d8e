//! Quantiles along an axis.

use super::Lanes;
use super::keys::ordered_i64;
use crate::copy::in_order;
use crate::{Chunk, DType, Element, KernelError, Kind, with_element};

/// The number of quantiles from which on a lane is sorted, not only searched.
const SORTED_FROM: usize = 8;

/// The values below which the parts `at` of the elements along an axis lie, each between 0 and 1, interpolated between
/// the two nearest elements. The axis gets the length of `at`. The result is `float32` for `float32`, else `float64`.
///
/// A lane with a NaN has only NaN, unless `skips_nan`; so has a lane without elements.
///
/// # Errors
/// If the axis does not exist, the elements are complex, or a part is not between 0 and 1.
pub fn quantiles(chunk: &Chunk, axis: usize, at: &[f64], skips_nan: bool) -> Result<Chunk, KernelError> {
    if chunk.dtype().kind() == Kind::Complex {
        return Err(KernelError::NoReduction { reduction: "quantile", dtype: chunk.dtype() });
    }
    if let Some(wrong) = at.iter().find(|part| !(0.0..=1.0).contains(*part)) {
        return Err(KernelError::Argument(format!("a quantile must be between 0 and 1, not {wrong}")));
    }
    let lanes = Lanes::new(chunk, axis)?;
    let mut order: Vec<usize> = (0..at.len()).collect();
    order.sort_by(|one, other| at[*one].total_cmp(&at[*other]));
    let mut found = vec![f64::NAN; lanes.count() * at.len()];
    let elements = lanes.chunk.to_contiguous();
    with_element!(chunk.dtype(), T => {
        let mut lane = Lane::default();
        let elements = in_order::<T>(&elements)?.chunks(lanes.len());
        for (elements, found) in elements.zip(found.chunks_mut(at.len().max(1))) {
            let numbers = elements.iter().map(|element| <T as Element>::of_stored(*element).cast::<f64>());
            lane.fill(numbers, at.len() >= SORTED_FROM);
            if lane.keys.is_empty() || (lane.has_nan && !skips_nan) {
                continue;
            }
            for at_order in &order {
                found[*at_order] = lane.quantile(at[*at_order]);
            }
        }
    });
    if chunk.dtype() == DType::Float32 {
        return lanes.finish::<f32>(at.len(), found.into_iter().map(|value| value as f32).collect());
    }
    lanes.finish::<f64>(at.len(), found)
}

/// The elements of a lane without NaN.
#[derive(Default)]
struct Lane {
    /// The bits of the elements as integers of the same order.
    keys: Vec<i64>,
    has_nan: bool,
    /// Keys before this index are not larger than those behind. The last one of them is at its index in the order, and
    /// so are those that were asked for.
    settled: usize,
}

impl Lane {
    fn fill(&mut self, numbers: impl ExactSizeIterator<Item = f64>, is_sorted: bool) {
        let count = numbers.len();
        self.keys.clear();
        self.keys.extend(numbers.filter(|number| !number.is_nan()).map(|number| ordered_i64(number.to_bits() as i64)));
        self.has_nan = self.keys.len() < count;
        self.settled = 0;
        if is_sorted {
            self.keys.sort_unstable();
            self.settled = self.keys.len();
        }
    }

    /// The quantile at a part that is not below that of the last call.
    fn quantile(&mut self, part: f64) -> f64 {
        let place = part * (self.keys.len() - 1) as f64;
        let below = place.floor();
        let (low, weight) = (self.nth(below as usize), place - below);
        if weight == 0.0 {
            return low;
        }
        let high = self.nth(below as usize + 1);
        if low == high {
            return low;
        }
        // The result is computed from the nearer element, so that it never passes the other one. If one element is
        // infinite, it is computed from the finite one.
        let distance = high - low;
        if low.is_finite() && (weight < 0.5 || high.is_infinite()) {
            low + distance * weight
        } else {
            high - distance * (1.0 - weight)
        }
    }

    /// The element with this index in the order.
    fn nth(&mut self, place: usize) -> f64 {
        if place >= self.settled {
            self.keys[self.settled..].select_nth_unstable(place - self.settled);
            self.settled = place + 1;
        }
        f64::from_bits(ordered_i64(self.keys[place]) as u64)
    }
}
