//! The elements of given ranks in many short series, for medians and quantiles.
//!
//! A sorting network makes the same comparisons for any values, so it sorts [`LANES`] series at once.

use std::hint::{black_box, select_unpredictable};
use std::slice::from_raw_parts;

use super::Float;
use crate::simd::{AlignedVec, vectorized};

const LANES: usize = 32;

/// Series of floats in any layout. Offsets and strides are in bytes.
#[repr(C)]
struct Selection {
    address: *const u8,
    itemsize: usize,
    /// The series form a matrix. These are the offsets of its rows.
    row_offsets: *const isize,
    rows: usize,
    column_stride: isize,
    columns: usize,
    /// The offsets of the elements within a series.
    member_offsets: *const isize,
    members: usize,
    /// For each output, and for each count of numbers from 0 to `members`: a rank below `members`.
    ranks: *const usize,
    outputs: usize,
    /// Gets an element for each output and each series. NaN is sorted as infinity.
    selected: *mut u8,
    /// Gets the count of numbers in each series.
    counts: *mut u32,
}

/// # Safety
/// All addresses are aligned, and as described. No length is 0.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_select_ranks(selection: &Selection) -> i32 {
    let network = merge_exchange(selection.members);
    // SAFETY: by this function's contract.
    vectorized(
        #[inline(always)]
        || unsafe {
            match selection.itemsize {
                4 => select::<f32>(selection, &network),
                _ => select::<f64>(selection, &network),
            }
        },
    );
    0
}

/// The pairs that Batcher's merge exchange compares (Knuth's algorithm 5.2.2M).
fn merge_exchange(len: usize) -> Vec<[usize; 2]> {
    let mut pairs = Vec::new();
    let levels = len.next_power_of_two().ilog2();
    for level in (0..levels).rev() {
        let bit = 1 << level;
        let mut add_round = |distance: usize, masked: usize| {
            pairs.extend((0..len - distance).filter(|low| low & bit == masked).map(|low| [low, low + distance]));
        };
        add_round(bit, 0);
        for higher in (level + 1..levels).rev() {
            add_round((1 << higher) - bit, bit);
        }
    }
    pairs
}

#[inline(always)]
unsafe fn select<T: Float>(selection: &Selection, network: &[[usize; 2]]) {
    let Selection { rows, columns, members, outputs, .. } = *selection;
    let total = rows * columns;
    let mut buffer = AlignedVec::<T>::default();
    buffer.resize(members * LANES);
    let (tile, _) = buffer.as_chunks_mut::<LANES>();
    // The unused lanes of the last tile keep the offsets of earlier series.
    let mut offsets = [0; LANES];
    let (mut row, mut column) = (0, 0);
    // SAFETY: by the contract of `starling_select_ranks`.
    unsafe {
        let ranks = from_raw_parts(selection.ranks, outputs * (members + 1));
        for first in (0..total).step_by(LANES) {
            let width = LANES.min(total - first);
            for offset in &mut offsets[..width] {
                *offset = selection.row_offsets.add(row).read() + column as isize * selection.column_stride;
                column += 1;
                if column == columns {
                    (row, column) = (row + 1, 0);
                }
            }
            let counts = load_tile(selection, &offsets, tile);
            for &[low, high] in network {
                let (before, after) = tile.split_at_mut(high);
                order_lanes(&mut before[low], &mut after[0]);
            }
            selection.counts.add(first).copy_from_nonoverlapping(counts.as_ptr(), width);
            for (output, ranks) in ranks.chunks_exact(members + 1).enumerate() {
                let target = selection.selected.cast::<T>().add(output * total + first);
                for (lane, &count) in counts[..width].iter().enumerate() {
                    target.add(lane).write(tile[ranks[count as usize]][lane]);
                }
            }
        }
    }
}

/// Returns the count of numbers in each lane.
#[inline(always)]
unsafe fn load_tile<T: Float>(
    selection: &Selection,
    offsets: &[isize; LANES],
    tile: &mut [[T; LANES]],
) -> [u32; LANES] {
    let is_dense = offsets.windows(2).all(|pair| pair[1] - pair[0] == size_of::<T>() as isize);
    // SAFETY: by the contract of `starling_select_ranks`, since the offsets are those of series.
    unsafe {
        for (member, lanes) in tile.iter_mut().enumerate() {
            let start = selection.address.offset(selection.member_offsets.add(member).read());
            if is_dense {
                *lanes = start.offset(offsets[0]).cast::<[T; LANES]>().read();
                continue;
            }
            for (item, &offset) in lanes.iter_mut().zip(offsets) {
                *item = start.offset(offset).cast::<T>().read();
            }
        }
    }
    let mut counts = [0; LANES];
    // The compiler would unroll a loop of a fixed length, and then vectorize the one around it.
    let width = black_box(LANES);
    for lanes in tile {
        for (item, count) in lanes[..width].iter_mut().zip(&mut counts) {
            *count += u32::from(!item.is_nan());
            *item = select_unpredictable(item.is_nan(), T::INFINITY, *item);
        }
    }
    counts
}

#[inline(always)]
fn order_lanes<T: Float>(lows: &mut [T; LANES], highs: &mut [T; LANES]) {
    let (firsts, seconds) = (*lows, *highs);
    for lane in 0..LANES {
        lows[lane] = if seconds[lane] < firsts[lane] { seconds[lane] } else { firsts[lane] };
    }
    for lane in 0..LANES {
        highs[lane] = if firsts[lane] > seconds[lane] { firsts[lane] } else { seconds[lane] };
    }
}
