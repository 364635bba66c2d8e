//! Accumulates tiles into one reduction state per output element.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::extremes::{ArgExtremes, Comparable, Extremes};
use super::moments::Moments;
use super::products::{IntegerProducts, Products};
use super::sums::{CountMode, Counts, IntegerSums, Sums};
use super::{Fold, Partial, Reduction};
use crate::ops::{self, FillValue, Loop, Prefetcher, Register, SimdLevel, to_column_major};
use crate::{Chunk, Complex64, DType, Element, KernelError, Kind};

/// The shape of a tile, and the output elements that it accumulates into.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TileSpan {
    pub(crate) rows: usize,
    pub(crate) cols: usize,
    /// The output offset of the first element.
    pub(crate) offset: usize,
    /// The output stride between rows; 0 if the rows are reduced.
    pub(crate) row_step: usize,
    /// The flat index of the first element over the reduced axes, and its row and column strides. Only [`Fold::ArgMin`]
    /// and [`Fold::ArgMax`] use them.
    pub(crate) index: i64,
    pub(crate) index_steps: (i64, i64),
}

/// The state of a reduction, with one entry per output element.
pub(super) trait Accumulator {
    /// Reduces each row into one state, and prefetches.
    fn fold_cols(&mut self, prefetcher: &mut Prefetcher<'_>, values: &[u8], span: &TileSpan);

    /// Accumulates rows into per-column states. Call [`flush_rows`](Accumulator::flush_rows) after a run of rows.
    fn fold_rows(&mut self, simd: SimdLevel, values: &[u8], span: &TileSpan);

    /// Merges the buffered rows into the `cols` states that start at `offset`.
    fn flush_rows(&mut self, _simd: SimdLevel, _at: usize, _cols: usize) {}

    /// Merges a partial state from the front of `chunks`. Returns the number of chunks consumed.
    ///
    /// # Errors
    /// If the chunks have the wrong dtype or length.
    fn merge_partial(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError>;

    /// Converts the state to chunks of this shape. `element_counts` holds the element count of each state.
    ///
    /// # Errors
    /// If the shape does not match.
    fn chunks(self: Box<Self>, shape: &[usize], element_counts: &Chunk) -> Result<SmallVec<Chunk, 3>, KernelError>;
}

/// The elements of one chunk of a partial result. It is validated, since partials come from other nodes.
///
/// # Errors
/// If there is no such chunk, or it has another type or length.
pub(super) fn column<T: Element>(
    chunks: &[Chunk],
    offset: usize,
    len: usize,
) -> Result<Cow<'_, [T::Stored]>, KernelError> {
    let mismatch = KernelError::Program("a partial result does not belong to its reduction");
    let chunk = chunks.get(offset).filter(|chunk| chunk.dtype() == T::DTYPE && chunk.len() == len).ok_or(mismatch)?;
    Ok(match chunk.elements::<T>() {
        Some(elements) => Cow::Borrowed(elements),
        None => Cow::Owned(chunk.to_contiguous().elements::<T>().unwrap_or_default().to_vec()),
    })
}

/// Rows are summed in batches of this size, so that the rounding error does not grow with the number of rows.
pub(crate) const FOLDED_ROWS: usize = 64;

/// Tiles with shorter rows than this are transposed first.
const NARROW_COLS: usize = 16;

/// A reduction of one block, in progress.
pub(crate) struct BlockReduction {
    inputs: SmallVec<AccumulatorInput, 2>,
    /// Scratch buffers for the preprocessing loops.
    scratch: [Register; 2],
}

/// An accumulator, and the preprocessing of its input.
struct AccumulatorInput {
    /// The preprocessing loops, with their output dtypes.
    loops: SmallVec<(Loop, DType), 2>,
    /// The dtype of the input; `None` if the accumulator reads no values.
    dtype: Option<DType>,
    states: Box<dyn Accumulator>,
}

impl BlockReduction {
    /// Begins a reduction of elements of type `dtype` to `len` results.
    ///
    /// # Errors
    /// If the reduction does not support the type.
    pub(crate) fn new(reduction: Reduction, dtype: DType, len: usize) -> Result<BlockReduction, KernelError> {
        reduction.result(dtype)?;
        let acc_dtype = accumulator_dtype(reduction.fold, dtype);
        let skips_nan = reduction.skips_nan && dtype.is_inexact();
        let cast = (dtype != acc_dtype).then(|| (ops::cast(dtype, acc_dtype), acc_dtype));
        let fill_nan_loop =
            |fill_value: FillValue| skips_nan.then(|| (ops::fill_nan_loop(acc_dtype, fill_value), acc_dtype));
        let flags = |code: Loop| Some((code, DType::Bool));
        // Up to two preprocessing loops per accumulator.
        let loops = match reduction.fold {
            Fold::Sum => [[cast, fill_nan_loop(FillValue::Zero)], [None; 2]],
            Fold::Prod => [[cast, fill_nan_loop(FillValue::One)], [None; 2]],
            Fold::Any | Fold::CountNonzero if skips_nan => [[flags(ops::nonzero_loop(dtype)), None], [None; 2]],
            Fold::Mean if skips_nan => {
                [[cast, fill_nan_loop(FillValue::Zero)], [flags(ops::not_nan_loop(dtype)), None]]
            }
            // A NaN in one component must exclude the other as well.
            Fold::Var { .. } | Fold::Std { .. } if acc_dtype == DType::Complex128 => {
                [[cast, fill_nan_loop(FillValue::Nan)], [None; 2]]
            }
            _ => [[cast, None], [None; 2]],
        };
        let states = new_accumulators(Reduction { skips_nan, ..reduction }, acc_dtype, len, false)?;
        let inputs = loops.into_iter().zip(states).enumerate().map(|(position, (loops, states))| {
            let loops = loops.into_iter().flatten().collect::<SmallVec<_, 2>>();
            let output = loops.last().map(|(_, dtype)| *dtype);
            AccumulatorInput { loops, dtype: output.or((position == 0).then_some(dtype)), states }
        });
        Ok(BlockReduction { inputs: inputs.collect(), scratch: Default::default() })
    }

    /// Accumulates a row-major tile. If `folds_cols`, each row has one result, else each column. `is_last` is true
    /// unless more rows of the same columns follow directly.
    pub(crate) fn fold(
        &mut self,
        prefetcher: &mut Prefetcher<'_>,
        values: &[u8],
        span: &TileSpan,
        folds_cols: bool,
        is_last: bool,
    ) {
        let simd = prefetcher.simd;
        for input in &mut self.inputs {
            let Some(dtype) = input.dtype else { continue };
            let len = span.rows * span.cols;
            let [output, spare] = &mut self.scratch;
            for (position, (code, dtype)) in input.loops.iter().enumerate() {
                std::mem::swap(output, spare);
                let from = if position == 0 { values } else { spare.bytes() };
                code(prefetcher, output.reserve(len * dtype.nbytes()), [from; 3]);
            }
            let values = if input.loops.is_empty() { values } else { &output.bytes()[..len * dtype.nbytes()] };
            let is_narrow = span.cols < NARROW_COLS && span.rows >= NARROW_COLS;
            if is_narrow || !folds_cols {
                prefetcher.prefetch_all(len);
            }
            let (row_index_step, col_index_step) = span.index_steps;
            let transposed =
                TileSpan { rows: span.cols, cols: span.rows, index_steps: (col_index_step, row_index_step), ..*span };
            if is_narrow && folds_cols && span.row_step == 1 {
                // Transpose many short rows, to vectorize across them.
                let values = transpose(dtype, values, span, spare);
                input.states.fold_rows(simd, values, &transposed);
                input.states.flush_rows(simd, span.offset, span.rows);
            } else if is_narrow && !folds_cols && span.row_step == 0 {
                // Transpose a few long columns, to vectorize along them.
                let values = transpose(dtype, values, span, spare);
                input.states.fold_cols(prefetcher, values, &TileSpan { row_step: 1, ..transposed });
            } else if folds_cols {
                input.states.fold_cols(prefetcher, values, span);
            } else if span.row_step == 0 {
                input.states.fold_rows(simd, values, span);
                if is_last {
                    input.states.flush_rows(simd, span.offset, span.cols);
                }
            } else {
                for (row, values) in values.chunks(span.cols * dtype.nbytes()).enumerate() {
                    let (offset, index) =
                        (span.offset + row * span.row_step, span.index + row as i64 * span.index_steps.0);
                    input.states.fold_rows(simd, values, &TileSpan { rows: 1, offset, index, ..*span });
                    input.states.flush_rows(simd, offset, span.cols);
                }
            }
        }
    }

    /// Returns the partial result. `element_counts` holds the element count of each output element.
    ///
    /// # Errors
    /// If the shape does not have as many elements as there are results.
    pub(crate) fn finish(self, shape: &[usize], element_counts: &Chunk) -> Result<Partial, KernelError> {
        let mut chunks = Vec::new();
        for input in self.inputs {
            chunks.extend(input.states.chunks(shape, element_counts)?);
        }
        Ok(Partial(chunks))
    }
}

/// The tile in column-major order.
fn transpose<'a>(dtype: DType, values: &[u8], span: &TileSpan, out: &'a mut Register) -> &'a [u8] {
    let out = out.reserve(values.len());
    to_column_major(dtype, values, span.cols, out);
    out
}

/// Merges states of the same reduction.
///
/// # Errors
/// If there are none, or one belongs to another reduction or shape.
pub(super) fn merge(reduction: Reduction, partials: &[&Partial]) -> Result<Partial, KernelError> {
    const MISMATCH: KernelError = KernelError::Program("partial results have different shapes or reductions");
    let first = partials.first().and_then(|partial| partial.0.first()).ok_or(MISMATCH)?;
    let mut states = new_accumulators(reduction, first.dtype(), first.len(), true)?;
    for partial in partials {
        if partial.0.iter().any(|chunk| chunk.shape() != first.shape()) {
            return Err(MISMATCH);
        }
        let mut chunks = &partial.0[..];
        for states in &mut states {
            let consumed = states.merge_partial(chunks)?;
            chunks = chunks.get(consumed..).unwrap_or_default();
        }
    }
    let merged = BlockReduction {
        inputs: states
            .into_iter()
            .map(|states| AccumulatorInput { loops: SmallVec::new(), dtype: None, states })
            .collect(),
        scratch: Default::default(),
    };
    merged.finish(first.shape(), first)
}

/// The dtype of the accumulator.
fn accumulator_dtype(fold: Fold, dtype: DType) -> DType {
    match (fold, dtype.kind()) {
        (Fold::Any | Fold::All | Fold::CountNonzero, _) => DType::Bool,
        (_, Kind::Complex) => DType::Complex128,
        (Fold::Mean | Fold::Var { .. } | Fold::Std { .. }, _) | (_, Kind::Float) => DType::Float64,
        _ if dtype == DType::UInt64 => DType::UInt64,
        _ => DType::Int64,
    }
}

fn boxed(states: impl Accumulator + 'static) -> Box<dyn Accumulator> {
    Box::new(states)
}

type Accumulators = SmallVec<Box<dyn Accumulator>, 2>;

/// Creates the accumulators for values of dtype `acc_dtype`. If `merges`, they sum the counts of partial results.
///
/// # Errors
/// If the dtype is not supported.
fn new_accumulators(
    reduction: Reduction,
    acc_dtype: DType,
    len: usize,
    merges: bool,
) -> Result<Accumulators, KernelError> {
    let counts = |mode| boxed(Counts::new(len, if merges { CountMode::True } else { mode }));
    let is_complex = acc_dtype == DType::Complex128;
    let is_signed = acc_dtype != DType::UInt64;
    let skips_nan = reduction.skips_nan;
    let sums = || match is_complex {
        true => boxed(Sums::<2>::new(len)),
        false => boxed(Sums::<1>::new(len)),
    };
    Ok(match reduction.fold {
        Fold::Sum if acc_dtype.is_inexact() => SmallVec::from([sums()]),
        Fold::Sum => SmallVec::from([boxed(IntegerSums::new(len, is_signed))]),
        Fold::Prod if is_complex => SmallVec::from([boxed(Products::<Complex64>::new(len))]),
        Fold::Prod if acc_dtype.is_inexact() => SmallVec::from([boxed(Products::<f64>::new(len))]),
        Fold::Prod => SmallVec::from([boxed(IntegerProducts::new(len, is_signed))]),
        Fold::Any | Fold::CountNonzero => SmallVec::from([counts(CountMode::True)]),
        Fold::All => SmallVec::from([counts(CountMode::False)]),
        Fold::Mean => SmallVec::from([sums(), counts(if skips_nan { CountMode::True } else { CountMode::All })]),
        Fold::Min => {
            SmallVec::from([extreme_accumulator::<false>(acc_dtype, skips_nan, false, len), counts(CountMode::All)])
        }
        Fold::Max => {
            SmallVec::from([extreme_accumulator::<true>(acc_dtype, skips_nan, false, len), counts(CountMode::All)])
        }
        Fold::ArgMin => SmallVec::from([extreme_accumulator::<false>(acc_dtype, skips_nan, true, len)]),
        Fold::ArgMax => SmallVec::from([extreme_accumulator::<true>(acc_dtype, skips_nan, true, len)]),
        Fold::Var { .. } | Fold::Std { .. } => SmallVec::from([match (is_complex, skips_nan) {
            (true, true) => boxed(Moments::<2, true>::new(len)),
            (true, false) => boxed(Moments::<2, false>::new(len)),
            (false, true) => boxed(Moments::<1, true>::new(len)),
            (false, false) => boxed(Moments::<1, false>::new(len)),
        }]),
    })
}

/// Creates the accumulator for `min` or `max`, or for `argmin` or `argmax`.
fn extreme_accumulator<const IS_MAX: bool>(
    acc_dtype: DType,
    skips_nan: bool,
    has_indices: bool,
    len: usize,
) -> Box<dyn Accumulator> {
    fn build<T: Comparable, const IS_MAX: bool, const SKIPS_NAN: bool>(
        has_indices: bool,
        len: usize,
    ) -> Box<dyn Accumulator> {
        match has_indices {
            true => Box::new(ArgExtremes::<T, IS_MAX, SKIPS_NAN>::new(len)),
            false => Box::new(Extremes::<T, IS_MAX, SKIPS_NAN>::new(len)),
        }
    }
    match acc_dtype {
        DType::UInt64 => build::<u64, IS_MAX, false>(has_indices, len),
        DType::Int64 => build::<i64, IS_MAX, false>(has_indices, len),
        _ if skips_nan => build::<f64, IS_MAX, true>(has_indices, len),
        _ => build::<f64, IS_MAX, false>(has_indices, len),
    }
}
