//! Accumulates tiles into one reduction state per output element.

use std::borrow::Cow;

use smallvec::{SmallVec, smallvec};

use super::extremes::{Extremes, Places, Ranked};
use super::moments::Moments;
use super::products::{IntegerProducts, Products};
use super::sums::{Counted, Counts, IntegerSums, Sums};
use super::{Fold, Partial, Reduction};
use crate::ops::{self, Ahead, Filler, Loop, Register, Vectors, columns};
use crate::{Chunk, Complex64, DType, Element, KernelError, Kind};

/// The shape of a tile, and the output elements that it accumulates into.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) rows: usize,
    pub(crate) cols: usize,
    /// The output offset of the first element.
    pub(crate) at: usize,
    /// The output stride between rows; 0 if the rows are reduced.
    pub(crate) row_step: usize,
    /// The flat index of the first element over the reduced axes, and its row and column strides. Only [`Fold::ArgMin`]
    /// and [`Fold::ArgMax`] use them.
    pub(crate) place: i64,
    pub(crate) place_steps: (i64, i64),
}

/// The state of a reduction, with one entry per output element.
pub(super) trait States {
    /// Reduces each row into one state, and prefetches.
    fn fold_cols(&mut self, ahead: &mut Ahead<'_>, values: &[u8], span: &Span);

    /// Accumulates rows into the states of their columns. Call [`flush_rows`](States::flush_rows) after a run of rows.
    fn fold_rows(&mut self, vectors: Vectors, values: &[u8], span: &Span);

    /// Merges the buffered rows into the `cols` states that start at `at`.
    fn settle(&mut self, _vectors: Vectors, _at: usize, _cols: usize) {}

    /// Merges a partial state from the front of `chunks`. Returns the number of chunks consumed.
    ///
    /// # Errors
    /// If the chunks have the wrong dtype or length.
    fn absorb(&mut self, chunks: &[Chunk]) -> Result<usize, KernelError>;

    /// Converts the state to chunks of this shape. `folded` holds the element count of each state.
    ///
    /// # Errors
    /// If the shape does not match.
    fn chunks(self: Box<Self>, shape: &[usize], folded: &Chunk) -> Result<SmallVec<[Chunk; 3]>, KernelError>;
}

/// The elements of one chunk of a partial result. It is validated, since partials come from other nodes.
///
/// # Errors
/// If there is no such chunk, or it has another type or length.
pub(super) fn column<T: Element>(chunks: &[Chunk], at: usize, len: usize) -> Result<Cow<'_, [T::Stored]>, KernelError> {
    let damaged = KernelError::Program("a partial result does not belong to its reduction");
    let chunk = chunks.get(at).filter(|chunk| chunk.dtype() == T::DTYPE && chunk.len() == len).ok_or(damaged)?;
    Ok(match chunk.elements::<T>() {
        Some(elements) => Cow::Borrowed(elements),
        None => Cow::Owned(chunk.to_contiguous().elements::<T>().unwrap_or_default().to_vec()),
    })
}

/// Rows are summed in batches of this size, so that the rounding error does not grow with the number of rows.
pub(crate) const FOLDED_ROWS: usize = 64;

/// Tiles with shorter rows than this are transposed first.
const SHORT: usize = 16;

/// A reduction of one block, in progress.
pub(crate) struct BlockReduction {
    parts: SmallVec<[Part; 2]>,
    /// Scratch buffers for the preprocessing loops.
    scratch: [Register; 2],
}

/// An accumulator, and the preprocessing of its input.
struct Part {
    /// The preprocessing loops, with their output dtypes.
    loops: SmallVec<[(Loop, DType); 2]>,
    /// The dtype of the input; `None` if the accumulator reads no values.
    dtype: Option<DType>,
    states: Box<dyn States>,
}

impl BlockReduction {
    /// Begins a reduction of elements of type `dtype` to `len` results.
    ///
    /// # Errors
    /// If the reduction does not take the type.
    pub(crate) fn new(reduction: Reduction, dtype: DType, len: usize) -> Result<BlockReduction, KernelError> {
        reduction.result(dtype)?;
        let wide = wide(reduction.fold, dtype);
        let skips_nan = reduction.skips_nan && dtype.is_inexact();
        let cast = (dtype != wide).then(|| (ops::cast(dtype, wide), wide));
        let filled = |filler: Filler| skips_nan.then(|| (ops::filled(wide, filler), wide));
        let flags = |code: Loop| Some((code, DType::Bool));
        // Up to two preprocessing loops per accumulator.
        let loops = match reduction.fold {
            Fold::Sum => [[cast, filled(Filler::Zero)], [None; 2]],
            Fold::Prod => [[cast, filled(Filler::One)], [None; 2]],
            Fold::Any | Fold::CountNonzero if skips_nan => [[flags(ops::is_nonzero(dtype)), None], [None; 2]],
            Fold::Mean if skips_nan => [[cast, filled(Filler::Zero)], [flags(ops::is_there(dtype)), None]],
            // A NaN in one component must exclude the other as well.
            Fold::Var { .. } | Fold::Std { .. } if wide == DType::Complex128 => {
                [[cast, filled(Filler::Nan)], [None; 2]]
            }
            _ => [[cast, None], [None; 2]],
        };
        let states = states(Reduction { skips_nan, ..reduction }, wide, len, false)?;
        let parts = loops.into_iter().zip(states).enumerate().map(|(number, (loops, states))| {
            let loops = loops.into_iter().flatten().collect::<SmallVec<[_; 2]>>();
            let made = loops.last().map(|(_, dtype)| *dtype);
            Part { loops, dtype: made.or((number == 0).then_some(dtype)), states }
        });
        Ok(BlockReduction { parts: parts.collect(), scratch: Default::default() })
    }

    /// Accumulates a row-major tile. If `folds_cols`, each row has one result, else each column. `is_last` is true
    /// unless more rows of the same columns follow directly.
    pub(crate) fn fold(&mut self, ahead: &mut Ahead<'_>, values: &[u8], span: &Span, folds_cols: bool, is_last: bool) {
        let vectors = ahead.vectors;
        for part in &mut self.parts {
            let Some(dtype) = part.dtype else { continue };
            let len = span.rows * span.cols;
            let [made, spare] = &mut self.scratch;
            for (number, (code, dtype)) in part.loops.iter().enumerate() {
                std::mem::swap(made, spare);
                let from = if number == 0 { values } else { spare.bytes() };
                code(ahead, made.room(len * dtype.nbytes()), [from; 3]);
            }
            let values = if part.loops.is_empty() { values } else { &made.bytes()[..len * dtype.nbytes()] };
            let is_narrow = span.cols < SHORT && span.rows >= SHORT;
            if is_narrow || !folds_cols {
                ahead.load_all(len);
            }
            let (row_place, col_place) = span.place_steps;
            let transposed = Span { rows: span.cols, cols: span.rows, place_steps: (col_place, row_place), ..*span };
            if is_narrow && folds_cols && span.row_step == 1 {
                // Transpose many short rows, to vectorize across them.
                let values = transpose(dtype, values, span, spare);
                part.states.fold_rows(vectors, values, &transposed);
                part.states.settle(vectors, span.at, span.rows);
            } else if is_narrow && !folds_cols && span.row_step == 0 {
                // Transpose a few long columns, to vectorize along them.
                let values = transpose(dtype, values, span, spare);
                part.states.fold_cols(ahead, values, &Span { row_step: 1, ..transposed });
            } else if folds_cols {
                part.states.fold_cols(ahead, values, span);
            } else if span.row_step == 0 {
                part.states.fold_rows(vectors, values, span);
                if is_last {
                    part.states.settle(vectors, span.at, span.cols);
                }
            } else {
                for (row, values) in values.chunks(span.cols * dtype.nbytes()).enumerate() {
                    let (at, place) = (span.at + row * span.row_step, span.place + row as i64 * span.place_steps.0);
                    part.states.fold_rows(vectors, values, &Span { rows: 1, at, place, ..*span });
                    part.states.settle(vectors, at, span.cols);
                }
            }
        }
    }

    /// Returns the partial result. `folded` holds the element count of each output element.
    ///
    /// # Errors
    /// If the shape does not have as many elements as there are results.
    pub(crate) fn finish(self, shape: &[usize], folded: &Chunk) -> Result<Partial, KernelError> {
        let mut chunks = Vec::new();
        for part in self.parts {
            chunks.extend(part.states.chunks(shape, folded)?);
        }
        Ok(Partial(chunks))
    }
}

/// The tile in column-major order.
fn transpose<'a>(dtype: DType, values: &[u8], span: &Span, out: &'a mut Register) -> &'a [u8] {
    let out = out.room(values.len());
    columns(dtype, values, span.cols, out);
    out
}

/// Merges states of the same reduction.
///
/// # Errors
/// If there are none, or one belongs to another reduction or shape.
pub(super) fn merge(reduction: Reduction, partials: &[&Partial]) -> Result<Partial, KernelError> {
    const UNFIT: KernelError = KernelError::Program("partial results do not belong together");
    let first = partials.first().and_then(|partial| partial.0.first()).ok_or(UNFIT)?;
    let mut states = states(reduction, first.dtype(), first.len(), true)?;
    for partial in partials {
        if partial.0.iter().any(|chunk| chunk.shape() != first.shape()) {
            return Err(UNFIT);
        }
        let mut chunks = &partial.0[..];
        for states in &mut states {
            let taken = states.absorb(chunks)?;
            chunks = chunks.get(taken..).unwrap_or_default();
        }
    }
    let folding = BlockReduction {
        parts: states.into_iter().map(|states| Part { loops: SmallVec::new(), dtype: None, states }).collect(),
        scratch: Default::default(),
    };
    folding.finish(first.shape(), first)
}

/// The dtype of the accumulator.
fn wide(fold: Fold, dtype: DType) -> DType {
    match (fold, dtype.kind()) {
        (Fold::Any | Fold::All | Fold::CountNonzero, _) => DType::Bool,
        (_, Kind::Complex) => DType::Complex128,
        (Fold::Mean | Fold::Var { .. } | Fold::Std { .. }, _) | (_, Kind::Float) => DType::Float64,
        _ if dtype == DType::UInt64 => DType::UInt64,
        _ => DType::Int64,
    }
}

fn boxed(states: impl States + 'static) -> Box<dyn States> {
    Box::new(states)
}

type AllStates = SmallVec<[Box<dyn States>; 2]>;

/// Creates the accumulators for values of dtype `wide`. If `merges`, they sum the counts of partial results.
///
/// # Errors
/// If the dtype is not supported.
fn states(reduction: Reduction, wide: DType, len: usize, merges: bool) -> Result<AllStates, KernelError> {
    let counts = |counted| boxed(Counts::new(len, if merges { Counted::True } else { counted }));
    let is_complex = wide == DType::Complex128;
    let is_signed = wide != DType::UInt64;
    let skips_nan = reduction.skips_nan;
    let sums = || match is_complex {
        true => boxed(Sums::<2>::new(len)),
        false => boxed(Sums::<1>::new(len)),
    };
    Ok(match reduction.fold {
        Fold::Sum if wide.is_inexact() => smallvec![sums()],
        Fold::Sum => smallvec![boxed(IntegerSums::new(len, is_signed))],
        Fold::Prod if is_complex => smallvec![boxed(Products::<Complex64>::new(len))],
        Fold::Prod if wide.is_inexact() => smallvec![boxed(Products::<f64>::new(len))],
        Fold::Prod => smallvec![boxed(IntegerProducts::new(len, is_signed))],
        Fold::Any | Fold::CountNonzero => smallvec![counts(Counted::True)],
        Fold::All => smallvec![counts(Counted::False)],
        Fold::Mean => smallvec![sums(), counts(if skips_nan { Counted::True } else { Counted::All })],
        Fold::Min => smallvec![ranked::<false>(wide, skips_nan, false, len), counts(Counted::All)],
        Fold::Max => smallvec![ranked::<true>(wide, skips_nan, false, len), counts(Counted::All)],
        Fold::ArgMin => smallvec![ranked::<false>(wide, skips_nan, true, len)],
        Fold::ArgMax => smallvec![ranked::<true>(wide, skips_nan, true, len)],
        Fold::Var { .. } | Fold::Std { .. } => smallvec![match (is_complex, skips_nan) {
            (true, true) => boxed(Moments::<2, true>::new(len)),
            (true, false) => boxed(Moments::<2, false>::new(len)),
            (false, true) => boxed(Moments::<1, true>::new(len)),
            (false, false) => boxed(Moments::<1, false>::new(len)),
        }],
    })
}

/// Creates the accumulator for `min` or `max`, or for `argmin` or `argmax`.
fn ranked<const IS_MAX: bool>(wide: DType, skips_nan: bool, has_places: bool, len: usize) -> Box<dyn States> {
    fn of<T: Ranked, const IS_MAX: bool, const SKIPS_NAN: bool>(has_places: bool, len: usize) -> Box<dyn States> {
        match has_places {
            true => Box::new(Places::<T, IS_MAX, SKIPS_NAN>::new(len)),
            false => Box::new(Extremes::<T, IS_MAX, SKIPS_NAN>::new(len)),
        }
    }
    match wide {
        DType::UInt64 => of::<u64, IS_MAX, false>(has_places, len),
        DType::Int64 => of::<i64, IS_MAX, false>(has_places, len),
        _ if skips_nan => of::<f64, IS_MAX, true>(has_places, len),
        _ => of::<f64, IS_MAX, false>(has_places, len),
    }
}
