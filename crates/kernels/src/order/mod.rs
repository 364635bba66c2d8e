//! Sorting and searching. NaN is larger than every number, so it comes last in ascending order, as in NumPy. Complex
//! numbers are ordered by their real part, then by their imaginary part.

mod histogram;
mod keys;
mod quantiles;
mod unique;

#[cfg(test)]
mod order_tests;

use bytemuck::Pod;

pub use self::histogram::{count_bins, histogram};
pub(crate) use self::keys::SortKey;
pub use self::quantiles::quantiles;
pub use self::unique::{merge_unique, unique};
use crate::copy::{contiguous_slice, to_vec};
use crate::{Chunk, Dims, Element, KernelError, with_element};

/// Sorts along an axis.
///
/// # Errors
/// If the axis does not exist.
pub fn sort(chunk: &Chunk, axis: usize, is_descending: bool) -> Result<Chunk, KernelError> {
    let lanes = Lanes::new(chunk, axis)?;
    with_element!(chunk.dtype(), T => {
        let mut elements = to_vec::<T>(&lanes.chunk)?;
        for lane in elements.chunks_mut(lanes.len()) {
            <T as SortKey>::sort(lane, false);
            if is_descending {
                lane.reverse();
            }
        }
        lanes.finish::<T>(chunk.shape()[axis], elements)
    })
}

/// The indices that sort an axis, as `int64`. The sort is stable, also in descending order.
///
/// # Errors
/// If the axis does not exist.
pub fn argsort(chunk: &Chunk, axis: usize, is_descending: bool) -> Result<Chunk, KernelError> {
    let lanes = Lanes::new(chunk, axis)?;
    // Descending order reverses the ascending one, so ties must first be sorted by descending index.
    let tie_break = |index: i64| if is_descending { !index } else { index };
    with_element!(chunk.dtype(), T => {
        let elements = lanes.chunk.to_contiguous();
        let elements = contiguous_slice::<T>(&elements)?;
        let mut indices = Vec::with_capacity(elements.len());
        let mut keys = Vec::with_capacity(lanes.len());
        for lane in elements.chunks(lanes.len()) {
            keys.clear();
            keys.extend(lane.iter().zip(0..).map(|(element, index)| (<T as SortKey>::key(*element), tie_break(index))));
            keys.sort_unstable();
            if is_descending {
                keys.reverse();
            }
            indices.extend(keys.iter().map(|(_, index)| tie_break(*index)));
        }
        lanes.finish::<i64>(chunk.shape()[axis], indices)
    })
}

/// Top-k: the `count` largest elements along an axis in descending order, or all if there are fewer.
///
/// # Errors
/// If the axis does not exist.
pub fn largest(chunk: &Chunk, axis: usize, count: usize) -> Result<Chunk, KernelError> {
    let lanes = Lanes::new(chunk, axis)?;
    let len = chunk.shape()[axis];
    let count = count.min(len);
    with_element!(chunk.dtype(), T => {
        let mut elements = to_vec::<T>(&lanes.chunk)?;
        let mut top_elements = Vec::with_capacity(elements.len() / lanes.len() * count);
        for lane in elements.chunks_mut(lanes.len()).filter(|_| count > 0) {
            if count < len {
                lane.select_nth_unstable_by_key(len - count, |element| <T as SortKey>::key(*element));
            }
            let top = &mut lane[len - count..];
            <T as SortKey>::sort(top, false);
            top_elements.extend(top.iter().rev());
        }
        lanes.finish::<T>(count, top_elements)
    })
}

/// Merges one-dimensional chunks that are sorted in ascending order.
///
/// # Errors
/// If `parts` is empty, or a part is not one-dimensional or has another dtype.
pub fn merge_sorted(parts: &[&Chunk]) -> Result<Chunk, KernelError> {
    let Some(first) = parts.first() else {
        return Err(KernelError::Argument("there are no sorted parts to merge".to_owned()));
    };
    with_element!(first.dtype(), T => {
        let mut elements = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        for part in parts {
            check_one_dimensional(part)?;
            elements.extend_from_slice(contiguous_slice::<T>(&part.to_contiguous())?);
        }
        <T as SortKey>::sort(&mut elements, true);
        Chunk::new::<T>(&[elements.len()], elements)
    })
}

/// NumPy's `searchsorted`: the insertion index of each value in a sorted one-dimensional chunk, as `int64`. It is
/// before equal elements, or after them if `is_right`.
///
/// # Errors
/// If the chunks have different types, or the sorted one has several axes.
pub fn search_sorted(sorted: &Chunk, values: &Chunk, is_right: bool) -> Result<Chunk, KernelError> {
    check_one_dimensional(sorted)?;
    let (sorted, values) = (sorted.to_contiguous(), values.to_contiguous());
    with_element!(sorted.dtype(), T => {
        let sorted = contiguous_slice::<T>(&sorted)?;
        let index = |value: &<T as Element>::Stored| {
            let value = <T as SortKey>::key(*value);
            let is_before = |element: &<T as Element>::Stored| {
                let element = <T as SortKey>::key(*element);
                element < value || (is_right && element == value)
            };
            sorted.partition_point(is_before) as i64
        };
        Chunk::new::<i64>(values.shape(), contiguous_slice::<T>(&values)?.iter().map(index).collect())
    })
}

/// Boolean indexing: the elements where a mask of the same shape is true, flattened in C order.
///
/// # Errors
/// If the shapes differ, or the mask is not of `bool`.
pub fn compress(chunk: &Chunk, mask: &Chunk) -> Result<Chunk, KernelError> {
    if chunk.shape() != mask.shape() {
        let message = format!("a mask of shape {:?} does not fit elements of shape {:?}", mask.shape(), chunk.shape());
        return Err(KernelError::Argument(message));
    }
    let (chunk, mask) = (chunk.to_contiguous(), mask.to_contiguous());
    let mask = contiguous_slice::<bool>(&mask)?;
    with_element!(chunk.dtype(), T => {
        let selected = selected(contiguous_slice::<T>(&chunk)?, mask);
        Chunk::new::<T>(&[selected.len()], selected)
    })
}

/// The elements where the mask is not 0.
fn selected<S: Pod>(elements: &[S], mask: &[u8]) -> Vec<S> {
    // Branch-free, since a branch would often be mispredicted: every element is written, and an unselected one is
    // overwritten by the next.
    let count = mask.iter().filter(|mask| **mask != 0).count();
    let mut selected = vec![S::zeroed(); count + 1];
    let mut index = 0;
    for (element, mask) in elements.iter().zip(mask) {
        selected[index] = *element;
        index += usize::from(*mask != 0);
    }
    selected.truncate(count);
    selected
}

/// A chunk viewed as one-dimensional lanes along one axis.
struct Lanes {
    /// The chunk with that axis moved to the end.
    chunk: Chunk,
    axis: usize,
}

impl Lanes {
    fn new(chunk: &Chunk, axis: usize) -> Result<Lanes, KernelError> {
        let axes = chunk.shape().len();
        if axis >= axes {
            return Err(KernelError::Axis { axis, axes });
        }
        let order: Dims = (0..axes).filter(|other| *other != axis).chain([axis]).collect();
        Ok(Lanes { chunk: chunk.permuted(&order)?, axis })
    }

    /// The length of a lane, or 1 if lanes are empty, so that it is a valid argument for `chunks`.
    fn len(&self) -> usize {
        self.chunk.shape().last().map_or(1, |len| (*len).max(1))
    }

    /// The number of lanes.
    fn count(&self) -> usize {
        self.chunk.shape().iter().rev().skip(1).product()
    }

    /// Builds the result from consecutive lanes of length `len`, and restores the original axis order.
    fn finish<T: Element>(&self, len: usize, elements: Vec<T::Stored>) -> Result<Chunk, KernelError> {
        let last = self.chunk.shape().len() - 1;
        let mut shape: Dims = self.chunk.shape().into();
        shape[last] = len;
        let mut order: Dims = (0..last).collect();
        order.insert(self.axis, last);
        Chunk::new::<T>(&shape, elements)?.permuted(&order)
    }
}

fn check_one_dimensional(chunk: &Chunk) -> Result<(), KernelError> {
    match chunk.shape() {
        [_] => Ok(()),
        shape => Err(KernelError::Argument(format!("sorted input must be one-dimensional, not of shape {shape:?}"))),
    }
}
