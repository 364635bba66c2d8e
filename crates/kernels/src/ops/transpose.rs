//! Transposition of tiles.

use bytemuck::{Pod, cast_slice, cast_slice_mut};

use super::{SimdLevel, with_bits};
use crate::DType;

/// Transposes rows that are `step` elements apart into the `cols` columns of `out`, and prefetches the following rows.
pub(crate) fn transpose(simd: SimdLevel, dtype: DType, memory: &[u8], step: usize, cols: usize, out: &mut [u8]) {
    with_bits!(dtype, Bits => transpose_bits::<Bits>(simd, cast_slice(memory), step, cols, cast_slice_mut(out)));
}

fn transpose_bits<T: Pod>(simd: SimdLevel, memory: &[T], step: usize, cols: usize, out: &mut [T]) {
    /// Rows per batch, so that each write to `out` covers several elements.
    const BATCH_ROWS: usize = 8;
    /// The prefetch distance, in rows. If it were much larger, rows with a power-of-two stride would evict each other
    /// from the cache before they are read.
    const PREFETCH_ROWS: usize = 2 * BATCH_ROWS;
    let len = out.len() / cols;
    let row = |index: usize| memory.get(index * step..).unwrap_or_default();
    for col in (0..cols).step_by(BATCH_ROWS) {
        for ahead in col + PREFETCH_ROWS..col + PREFETCH_ROWS + BATCH_ROWS {
            let row = row(ahead);
            simd.prefetch(cast_slice(&row[..len.min(row.len())]));
        }
        if col + BATCH_ROWS > cols {
            for col in col..cols {
                out[col..].iter_mut().step_by(cols).zip(row(col)).for_each(|(out, element)| *out = *element);
            }
            return;
        }
        let rows: [&[T]; BATCH_ROWS] = std::array::from_fn(|offset| &row(col + offset)[..len]);
        for (offset, out) in out.chunks_exact_mut(cols).enumerate() {
            out[col..col + BATCH_ROWS].iter_mut().zip(rows).for_each(|(out, row)| *out = row[offset]);
        }
    }
}

/// Converts short, contiguous rows of `cols` elements to column-major order.
pub(crate) fn to_column_major(dtype: DType, rows: &[u8], cols: usize, out: &mut [u8]) {
    with_bits!(dtype, Bits => to_column_major_bits::<Bits>(cast_slice(rows), cols, cast_slice_mut(out)));
}

fn to_column_major_bits<T: Pod>(rows: &[T], cols: usize, out: &mut [T]) {
    for (col, out) in out.chunks_exact_mut(rows.len() / cols).enumerate() {
        out.iter_mut().zip(rows.chunks_exact(cols)).for_each(|(out, row)| *out = row[col]);
    }
}
