//! Dispatches the methods in expressions to the array API.

use std::fs;

use ndarray::{Array1, Axis, SliceInfoElem};
use starling_arrays::{
    All, AnyArray, Array, ArrayError, Axes, Bins, Block, Blocks, Element, Indexing, PadMode, Reduction, meshgrid,
    random,
};
use starling_kernels::with_element;

use crate::context::Context;
#[cfg(feature = "fft")]
use crate::expressions::FftFunction;
#[cfg(feature = "linalg")]
use crate::expressions::LinalgFunction;
use crate::expressions::{HistogramBins, Method, Padding, Part};

macro_rules! task {
    ($($input:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($input)*) };
}

/// Runs `$body` with `$T` as the type of the elements, which is one of a list.
macro_rules! with_one_of {
    ($dtype:expr, $T:ident in [$($type:ident)*] => $body:expr) => {
        match $dtype {
            $(<$type as Element>::DTYPE => {
                type $T = $type;
                $body
            })*
            dtype => panic!("the method does not take {dtype}"),
        }
    };
}

/// Runs `$body` with `$T` as the type of the elements, which are real numbers.
macro_rules! with_real {
    ($dtype:expr, $T:ident => $body:expr) => {
        with_one_of!($dtype, $T in [i8 i16 i32 i64 u8 u16 u32 u64 f32 f64] => $body)
    };
}

fn to_axes(axes: &Option<Vec<isize>>) -> Axes {
    axes.clone().map_or(All, Axes::from)
}

fn slice_of(parts: &[Part]) -> Vec<SliceInfoElem> {
    let part = |part: &Part| match *part {
        Part::New => SliceInfoElem::NewAxis,
        Part::Index(index) => SliceInfoElem::Index(index),
        Part::Range(start, end, step) => SliceInfoElem::Slice { start, end, step },
    };
    parts.iter().map(part).collect()
}

fn pad_mode(padding: Padding) -> PadMode {
    match padding {
        Padding::Constant(value) => PadMode::constant(value),
        Padding::Edge => PadMode::Edge,
        Padding::Reflect => PadMode::Reflect,
        Padding::Symmetric => PadMode::Symmetric,
        Padding::Wrap => PadMode::Wrap,
    }
}

impl Method {
    /// The result of the method for these arrays.
    pub(crate) async fn call(&self, context: &Context<'_>, arrays: &[AnyArray]) -> Result<AnyArray, ArrayError> {
        let Some((x, others)) = arrays.split_first() else { return Ok(self.call_constructor(context)) };
        match self {
            Method::TakeArray { axis } => x.take_array(&others[0], *axis).await,
            Method::Compress => x.compress(&others[0]).await,
            Method::CompressAlong { axis } => x.compress_along(&others[0], *axis).await,
            Method::Argwhere => x.argwhere().await,
            Method::Unique { part: 0 } => x.unique_values().await,
            Method::Unique { part: 1 } => Ok(x.unique_counts().await?.1),
            Method::Unique { .. } => Ok(x.unique_inverse().await?.1),
            Method::Histogram { bins, part } => {
                let bins = match bins {
                    HistogramBins::Count(count) => Bins::Count(*count),
                    HistogramBins::Edges(edges) => Bins::Edges(edges.clone()),
                };
                let (counts, edges) = match others {
                    [] => x.histogram(bins).await?,
                    [weights, ..] => x.histogram_with(bins, weights).await?,
                };
                let edges = Array::from_ndarray(context.cluster, Array1::from(edges), Blocks::Auto);
                Ok(if *part == 0 { counts } else { edges.untyped().clone() })
            }
            Method::FromNpy => {
                let file = tempfile::Builder::new().suffix(".npy").tempfile_in(context.directory).unwrap();
                let (_, path) = file.keep().unwrap();
                fs::write(&path, x.compute_chunk().await?.to_bytes()).unwrap();
                AnyArray::from_npy(context.cluster, path.to_str().unwrap()).await
            }
            _ => self.call_lazy(x, others),
        }
    }

    /// Evaluates a constructor.
    fn call_constructor(&self, context: &Context<'_>) -> AnyArray {
        let cluster = context.cluster;
        let random_blocks = || [context.below(9) + 1];
        match self {
            Method::Full { shape, value, dtype } => with_element!(*dtype, T => {
                Array::<T>::full(cluster, shape, Element::cast::<T>(*value), context.blocks(shape)).untyped().clone()
            }),
            Method::Arange { start, stop, step, dtype } => with_real!(*dtype, T => {
                let [start, stop, step] = [start, stop, step].map(|number| Element::cast::<T>(*number));
                Array::<T>::arange(cluster, start, stop, step, random_blocks()).untyped().clone()
            }),
            Method::Linspace { start, stop, len, dtype } => with_one_of!(*dtype, T in [f32 f64] => {
                let (start, stop) = (Element::cast::<T>(*start), Element::cast::<T>(*stop));
                Array::<T>::linspace(cluster, start, stop, *len, random_blocks()).untyped().clone()
            }),
            Method::Eye { rows, columns, diagonal, dtype } => with_element!(*dtype, T => {
                let blocks = context.blocks(&[*rows, *columns]);
                Array::<T>::eye(cluster, *rows, *columns, *diagonal, blocks).untyped().clone()
            }),
            Method::Random { distribution, parameters, seed, len } => {
                let (shape, blocks) = ([*len, 1], context.blocks(&[*len, 1]));
                let to_integer = |number: f64| number as i64;
                match (distribution.as_str(), parameters.as_slice()) {
                    ("uniform", [low, high]) => {
                        random::uniform(cluster, shape, *low, *high, *seed, blocks).untyped().clone()
                    }
                    ("normal", [mean, deviation]) => {
                        random::normal(cluster, shape, *mean, *deviation, *seed, blocks).untyped().clone()
                    }
                    ("exponential", [mean]) => {
                        random::exponential(cluster, shape, *mean, *seed, blocks).untyped().clone()
                    }
                    ("gamma", [parameter, scale]) => {
                        random::gamma(cluster, shape, *parameter, *scale, *seed, blocks).untyped().clone()
                    }
                    ("integers", [low, high]) => {
                        random::integers(cluster, shape, to_integer(*low), to_integer(*high), *seed, blocks)
                            .untyped()
                            .clone()
                    }
                    ("poisson", [mean]) => random::poisson(cluster, shape, *mean, *seed, blocks).untyped().clone(),
                    ("binomial", [trials, chance]) => {
                        random::binomial(cluster, shape, to_integer(*trials), *chance, *seed, blocks).untyped().clone()
                    }
                    ("geometric", [chance]) => {
                        random::geometric(cluster, shape, *chance, *seed, blocks).untyped().clone()
                    }
                    _ => panic!("there is no distribution {distribution} of {parameters:?}"),
                }
            }
            Method::Permutation { len, seed } => {
                random::permutation(cluster, *len, *seed, random_blocks()).untyped().clone()
            }
            _ => panic!("{self:?} needs an array"),
        }
    }

    /// Evaluates a lazy method.
    fn call_lazy(&self, x: &AnyArray, others: &[AnyArray]) -> Result<AnyArray, ArrayError> {
        let other_refs: Vec<&AnyArray> = others.iter().collect();
        Ok(match self {
            Method::Map { op } => x.apply(*op, &other_refs),
            Method::Clip { low, high } => with_real!(x.dtype(), T => {
                x.typed::<T>()?.clip(Element::cast::<T>(*low), Element::cast::<T>(*high)).untyped().clone()
            }),
            Method::Isclose => with_one_of!(x.dtype(), T in [f32 f64] => {
                x.typed::<T>()?.isclose(others[0].typed::<T>()?).untyped().clone()
            }),
            Method::NanToNum => {
                with_one_of!(x.dtype(), T in [f32 f64] => x.typed::<T>()?.nan_to_num().untyped().clone())
            }

            Method::Slice { parts } => x.slice(slice_of(parts)),
            Method::At { axis, index } => x.at(*axis, *index),
            Method::Take { indices, axis } => x.take(indices, *axis),
            Method::Flip { axes } => x.flip(to_axes(axes)),
            Method::PermuteDims { order } => x.permute_dims(order),
            Method::T => x.t(),
            Method::MatrixTranspose => x.matrix_transpose(),
            Method::Swapaxes { one, other } => x.swapaxes(*one, *other),
            Method::Moveaxis { one, other } => x.moveaxis(*one, *other),
            Method::Squeeze { axes } => x.squeeze(to_axes(axes)),
            Method::ExpandDims { axis } => x.expand_dims(*axis),
            Method::BroadcastTo { shape } => x.broadcast_to(shape),
            Method::Diagonal { offset } => x.diagonal(*offset),
            Method::WithSlice { parts } => x.with_slice(slice_of(parts), &others[0]),
            Method::WithWhere => x.with_where(&others[0], &others[1]),

            Method::Rechunk { blocks } => x.rechunk(blocks.clone()),
            Method::Reshape { shape } => x.reshape(shape),
            Method::Ravel => x.ravel(),
            Method::Roll { shift, axis } => x.roll(*shift, *axis),
            Method::Pad { widths, mode } => x.pad(widths, pad_mode(*mode)),
            Method::Repeat { count, axis } => x.repeat(*count, *axis),
            Method::Tile { counts } => x.tile(counts),
            Method::SlidingWindows { len, axis } => x.sliding_windows(*len, *axis),
            Method::Diff { axis } => x.diff(*axis),
            Method::Tril { diagonal } => {
                with_element!(x.dtype(), T => x.typed::<T>()?.tril(*diagonal).untyped().clone())
            }
            Method::Triu { diagonal } => {
                with_element!(x.dtype(), T => x.typed::<T>()?.triu(*diagonal).untyped().clone())
            }
            Method::Diag => with_element!(x.dtype(), T => x.typed::<T>()?.diag().untyped().clone()),

            Method::Concat { axis } => x.concat(others, *axis),
            Method::Stack { axis } => x.stack(others, *axis),
            Method::Hstack => x.hstack(others),
            Method::Vstack => x.vstack(others),
            Method::Split { parts, axis, part } => x.split(*parts, *axis).swap_remove(*part),
            Method::SplitAt { places, axis, part } => x.split_at(places, *axis).swap_remove(*part),
            Method::Unstack { axis, part } => x.unstack(*axis).swap_remove(*part),
            Method::Meshgrid { is_xy, part } => with_element!(x.dtype(), T => {
                let (one, other) = (x.typed::<T>()?, others[0].typed::<T>()?);
                let indexing = if *is_xy { Indexing::Xy } else { Indexing::Ij };
                meshgrid(&[&one, &other], indexing)[*part].untyped().clone()
            }),
            Method::FullLike { value } => {
                with_element!(x.dtype(), T => x.typed::<T>()?.full_like(Element::cast::<T>(*value)).untyped().clone())
            }

            Method::Reduce { fold, skips_nan, axes, keeps_dims } => {
                let reduced = x.reduce(Reduction { fold: *fold, skips_nan: *skips_nan }, to_axes(axes));
                if *keeps_dims { reduced.keepdims() } else { reduced }
            }
            Method::CumulativeSum { axis } => x.cumulative_sum(*axis),
            Method::CumulativeProd { axis } => x.cumulative_prod(*axis),
            Method::Nancumsum { axis } => x.nancumsum(*axis),
            Method::Nancumprod { axis } => x.nancumprod(*axis),
            Method::Cummax { axis } => x.cummax(*axis),
            Method::Cummin { axis } => x.cummin(*axis),

            Method::Sort { axis, is_descending: false } => x.sort(*axis),
            Method::Sort { axis, .. } => x.sort_descending(*axis),
            Method::Argsort { axis, is_descending: false } => x.argsort(*axis),
            Method::Argsort { axis, .. } => x.argsort_descending(*axis),
            Method::Topk { k, axis } => x.topk(*k, *axis),
            Method::SearchSorted { is_right: false } => x.search_sorted(&others[0]),
            Method::SearchSorted { .. } => x.search_sorted_right(&others[0]),
            Method::Isin => x.isin(&others[0]),
            Method::Quantiles { at, axes, skips_nan: false } => x.quantiles(at, to_axes(axes)),
            Method::Quantiles { at, axes, .. } => x.nanquantiles(at, to_axes(axes)),
            Method::Median { axes, skips_nan: false } => x.median(to_axes(axes)),
            Method::Median { axes, .. } => x.nanmedian(to_axes(axes)),
            Method::Bincount { bins } => match others {
                [] => x.bincount(*bins),
                [weights, ..] => x.bincount_with(*bins, weights),
            },
            Method::Digitize { edges } => x.digitize(edges),
            Method::GroupReduce { labels, groups, axis, fold } => {
                x.group_reduce(labels, *groups, *axis, Reduction::new(*fold))
            }
            Method::Cov { correction } => x.cov_with(*correction),
            Method::Corrcoef => x.corrcoef(),

            Method::Matmul => x.matmul(&others[0]),
            Method::Dot => x.dot(&others[0]),
            Method::Tensordot { axes, others: paired } => x.tensordot(&others[0], axes, paired),
            Method::Einsum { subscripts } => x.einsum(subscripts, &other_refs),
            Method::Outer => x.outer(&others[0]),
            Method::Vecdot { axis } => x.vecdot(&others[0], *axis),
            Method::Kron => x.kron(&others[0]),
            Method::Trace { offset } => x.trace(*offset),

            #[cfg(feature = "linalg")]
            Method::Linalg { function } => match function {
                LinalgFunction::Solve => x.solve(&others[0]),
                LinalgFunction::Inv => x.inv(),
                LinalgFunction::Det => x.det(),
                LinalgFunction::Cholesky => x.cholesky(),
                LinalgFunction::Svdvals => x.svdvals(),
                LinalgFunction::Eigvalsh => x.eigvalsh(),
                LinalgFunction::Pinv => x.pinv(),
            },
            #[cfg(feature = "fft")]
            Method::Fft { function, axis } => match function {
                FftFunction::Fft => x.fft(*axis),
                FftFunction::Ifft => x.ifft(*axis),
                FftFunction::Rfft => x.rfft(*axis),
                // NumPy's default length.
                FftFunction::Irfft => x.irfft(2 * (x.shape()[axis.rem_euclid(x.ndim() as isize) as usize] - 1), *axis),
            },

            Method::MapBlocks => {
                let doubled = task!(|block: &Block<f64>| Block::from(block.view().mapv(|x| 2.0 * x + 1.0)));
                x.typed::<f64>()?.map_blocks(doubled).untyped().clone()
            }
            Method::MapOverlap => {
                // The sum of each element and its neighbours along the first axis.
                let sums = task!(|block: &Block<f64>| {
                    let rows = block.view();
                    let count = rows.shape()[0] - 2;
                    let from = |start: usize| rows.slice_axis(Axis(0), (start..start + count).into());
                    Block::from(&from(0) + &from(1) + &from(2))
                });
                let mut depth = vec![0; x.ndim()];
                depth[0] = 1;
                x.typed::<f64>()?.map_overlap(depth, PadMode::Edge, sums).untyped().clone()
            }
            _ => panic!("{self:?} takes no array"),
        })
    }
}
