//! Expressions over arrays in JSON. `expressions.py` has the same ones for NumPy.

use futures::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};
use starling_arrays::{AnyArray, ArrayError, DType, Fold, Op};

use crate::context::Context;

/// An input, or a method that is applied to the results of other expressions.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Expression {
    Input(usize),
    Call(Method, Vec<Expression>),
}

/// A method of arrays, or a function that makes one.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Method {
    // Elementwise operations.
    Map {
        op: Op,
    },
    Clip {
        low: f64,
        high: f64,
    },
    Isclose,
    NanToNum,
    // Views and indexing.
    Slice {
        parts: Vec<Part>,
    },
    At {
        axis: isize,
        index: isize,
    },
    Take {
        indices: Vec<i64>,
        axis: isize,
    },
    TakeArray {
        axis: isize,
    },
    Flip {
        axes: Option<Vec<isize>>,
    },
    PermuteDims {
        order: Vec<isize>,
    },
    T,
    MatrixTranspose,
    Swapaxes {
        one: isize,
        other: isize,
    },
    Moveaxis {
        one: isize,
        other: isize,
    },
    Squeeze {
        axes: Option<Vec<isize>>,
    },
    ExpandDims {
        axis: isize,
    },
    BroadcastTo {
        shape: Vec<usize>,
    },
    Diagonal {
        offset: isize,
    },
    WithSlice {
        parts: Vec<Part>,
    },
    WithWhere,
    Compress,
    CompressAlong {
        axis: isize,
    },
    Argwhere,
    // Rechunking and shape manipulation.
    Rechunk {
        blocks: Vec<usize>,
    },
    Reshape {
        shape: Vec<isize>,
    },
    Ravel,
    Roll {
        shift: isize,
        axis: isize,
    },
    Pad {
        widths: Vec<(usize, usize)>,
        mode: Padding,
    },
    Repeat {
        count: usize,
        axis: isize,
    },
    Tile {
        counts: Vec<usize>,
    },
    SlidingWindows {
        len: usize,
        axis: isize,
    },
    Diff {
        axis: isize,
    },
    Tril {
        diagonal: isize,
    },
    Triu {
        diagonal: isize,
    },
    Diag,
    // Joining and splitting. A split yields one of its parts.
    Concat {
        axis: isize,
    },
    Stack {
        axis: isize,
    },
    Hstack,
    Vstack,
    Split {
        parts: usize,
        axis: isize,
        part: usize,
    },
    SplitAt {
        places: Vec<usize>,
        axis: isize,
        part: usize,
    },
    Unstack {
        axis: isize,
        part: usize,
    },
    Meshgrid {
        is_xy: bool,
        part: usize,
    },
    // New arrays.
    Full {
        shape: Vec<usize>,
        value: f64,
        dtype: DType,
    },
    FullLike {
        value: f64,
    },
    Arange {
        start: f64,
        stop: f64,
        step: f64,
        dtype: DType,
    },
    Linspace {
        start: f64,
        stop: f64,
        len: usize,
        dtype: DType,
    },
    Eye {
        rows: usize,
        columns: usize,
        diagonal: isize,
        dtype: DType,
    },
    Random {
        distribution: String,
        parameters: Vec<f64>,
        seed: u64,
        len: usize,
    },
    Permutation {
        len: usize,
        seed: u64,
    },
    FromNpy,
    // Reductions and scans.
    Reduce {
        fold: Fold,
        skips_nan: bool,
        axes: Option<Vec<isize>>,
        keeps_dims: bool,
    },
    CumulativeSum {
        axis: isize,
    },
    CumulativeProd {
        axis: isize,
    },
    Nancumsum {
        axis: isize,
    },
    Nancumprod {
        axis: isize,
    },
    Cummax {
        axis: isize,
    },
    Cummin {
        axis: isize,
    },
    // Sorting and statistics.
    Sort {
        axis: isize,
        is_descending: bool,
    },
    Argsort {
        axis: isize,
        is_descending: bool,
    },
    Topk {
        k: usize,
        axis: isize,
    },
    SearchSorted {
        is_right: bool,
    },
    Isin,
    /// The values, their counts, or the inverse indices.
    Unique {
        part: usize,
    },
    Quantiles {
        at: Vec<f64>,
        axes: Option<Vec<isize>>,
        skips_nan: bool,
    },
    Median {
        axes: Option<Vec<isize>>,
        skips_nan: bool,
    },
    Bincount {
        bins: usize,
    },
    Digitize {
        edges: Vec<f64>,
    },
    /// The counts, or the edges.
    Histogram {
        bins: HistogramBins,
        part: usize,
    },
    GroupReduce {
        labels: Vec<i64>,
        groups: usize,
        axis: isize,
        fold: Fold,
    },
    Cov {
        correction: f64,
    },
    Corrcoef,
    // Products.
    Matmul,
    Dot,
    Tensordot {
        axes: Vec<isize>,
        others: Vec<isize>,
    },
    Einsum {
        subscripts: String,
    },
    Outer,
    Vecdot {
        axis: isize,
    },
    Kron,
    Trace {
        offset: isize,
    },
    // Methods that need a feature.
    Linalg {
        function: LinalgFunction,
    },
    Fft {
        function: FftFunction,
        axis: isize,
    },
    // Closures on blocks, which are in `methods.rs`.
    MapBlocks,
    MapOverlap,
}

/// A part of a slice. A range has its start, its end and its step, as in ndarray's `s![]`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    New,
    Index(isize),
    Range(isize, Option<isize>, isize),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Padding {
    Constant(f64),
    Edge,
    Reflect,
    Symmetric,
    Wrap,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum HistogramBins {
    Count(usize),
    Edges(Vec<f64>),
}

/// A function of `numpy.linalg`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LinalgFunction {
    Solve,
    Inv,
    Det,
    Cholesky,
    Svdvals,
    Eigvalsh,
    Pinv,
}

/// A function of `numpy.fft`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FftFunction {
    Fft,
    Ifft,
    Rfft,
    Irfft,
}

impl Expression {
    /// True if the crate was built with the features that the expression needs.
    pub(crate) fn has_features(&self) -> bool {
        let Expression::Call(method, arguments) = self else { return true };
        let is_missing = matches!(method, Method::Linalg { .. }) && !cfg!(feature = "linalg")
            || matches!(method, Method::Fft { .. }) && !cfg!(feature = "fft");
        !is_missing && arguments.iter().all(Expression::has_features)
    }

    /// The array that the expression describes.
    pub(crate) fn evaluate<'a>(
        &'a self,
        context: &'a Context<'_>,
        inputs: &'a [AnyArray],
    ) -> LocalBoxFuture<'a, Result<AnyArray, ArrayError>> {
        Box::pin(async move {
            match self {
                Expression::Input(number) => Ok(inputs[*number].clone()),
                Expression::Call(method, arguments) => {
                    let mut arrays = Vec::with_capacity(arguments.len());
                    for argument in arguments {
                        arrays.push(argument.evaluate(context, inputs).await?);
                    }
                    method.call(context, &arrays).await
                }
            }
        })
    }
}
