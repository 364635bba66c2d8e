//! Unique values and their counts.

use super::keys::SortKey;
use crate::copy::{contiguous_slice, to_vec};
use crate::{Chunk, KernelError, with_element};

/// The unique values in ascending order, and their counts as `int64`. All NaN are equal, and so are -0.0 and 0.0.
///
/// # Errors
/// Never fails for a valid chunk.
pub fn unique(chunk: &Chunk) -> Result<(Chunk, Chunk), KernelError> {
    with_element!(chunk.dtype(), T => {
        let mut elements = to_vec::<T>(chunk)?;
        elements.iter_mut().for_each(|element| *element = <T as SortKey>::canonical(*element));
        <T as SortKey>::sort(&mut elements, false);
        let runs = elements.chunk_by(|previous, next| <T as SortKey>::key(*previous) == <T as SortKey>::key(*next));
        let (values, counts) = runs.map(|run| (run[0], run.len() as i64)).collect::<(Vec<_>, Vec<_>)>();
        Ok((Chunk::new::<T>(&[values.len()], values)?, Chunk::new::<i64>(&[counts.len()], counts)?))
    })
}

/// Merges the results of [`unique`] for several chunks.
///
/// # Errors
/// If `parts` is empty, the parts have different dtypes, or values and counts differ in length.
pub fn merge_unique(parts: &[(&Chunk, &Chunk)]) -> Result<(Chunk, Chunk), KernelError> {
    let Some((first, _)) = parts.first() else {
        return Err(KernelError::Argument("there are no parts with unique elements to merge".to_owned()));
    };
    with_element!(first.dtype(), T => {
        let mut entries = Vec::with_capacity(parts.iter().map(|(values, _)| values.len()).sum());
        for (values, counts) in parts {
            if values.shape() != counts.shape() {
                let message = format!("{} elements do not fit {} counts", values.len(), counts.len());
                return Err(KernelError::Argument(message));
            }
            let (values, counts) = (values.to_contiguous(), counts.to_contiguous());
            let (values, counts) = (contiguous_slice::<T>(&values)?, contiguous_slice::<i64>(&counts)?);
            entries.extend(values.iter().copied().zip(counts.iter().copied()));
        }
        // The stable sort exploits that each part is already sorted.
        entries.sort_by_key(|(value, _)| <T as SortKey>::key(*value));
        let runs = entries.chunk_by(|(a, _), (b, _)| <T as SortKey>::key(*a) == <T as SortKey>::key(*b));
        let sums = runs.map(|run| (run[0].0, run.iter().map(|(_, count)| count).sum::<i64>()));
        let (values, counts) = sums.collect::<(Vec<_>, Vec<_>)>();
        Ok((Chunk::new::<T>(&[values.len()], values)?, Chunk::new::<i64>(&[counts.len()], counts)?))
    })
}
