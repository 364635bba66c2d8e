//! Random arrays, permutations and sampling.
//!
//! Each number depends only on the seed and its index in the array. Results are therefore independent of the blocks,
//! and any element can be computed alone. Two arrays with the same seed, shape and distribution are equal, so give each
//! its own seed. With the seed `None`, a random seed is chosen when the array is created.
//!
//! ```no_run
//! use starling_arrays::{All, ArrayError, Blocks, random};
//!
//! # async fn run(cluster: starling_actors::Cluster) -> Result<(), ArrayError> {
//! let x = random::normal(&cluster, [20_000, 20_000], 0.0, 1.0, 7, Blocks::Auto);
//! println!("{}", x.std(All).value().await?);
//! # Ok(())
//! # }
//! ```

#[cfg(test)]
mod tests;

use std::hash::{BuildHasher, RandomState};

use starling_client::Cluster;
use starling_kernels::order::argsort;
use starling_kernels::random::{Distribution, Source};
use starling_kernels::{Chunk, Element, Kernel, KernelError, Operand, Program, Src};

use crate::error::BuildError;
use crate::handle::{AnyArray, Array};
use crate::node::NodeKind;
use crate::node::views::apply_view;
use crate::sizes::Blocks;
use crate::view::View;

/// The longest axis for which the client computes a permutation. That takes about a second.
const PERMUTATION_LEN_MAX: usize = 1 << 23;

/// Uniform numbers in `low..high`.
#[track_caller]
pub fn uniform(
    cluster: &Cluster,
    shape: impl AsRef<[usize]>,
    low: f64,
    high: f64,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<f64> {
    let samples = sample_array(cluster, shape.as_ref(), Distribution::Uniform, seed.into(), blocks);
    scale_and_shift(samples, high - low, low)
}

/// Numbers of the normal distribution with this mean and standard deviation.
#[track_caller]
pub fn normal(
    cluster: &Cluster,
    shape: impl AsRef<[usize]>,
    mean: f64,
    deviation: f64,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<f64> {
    let samples = sample_array(cluster, shape.as_ref(), Distribution::Normal, seed.into(), blocks);
    scale_and_shift(samples, deviation, mean)
}

/// Numbers of the exponential distribution with this mean, which NumPy calls its scale.
#[track_caller]
pub fn exponential(
    cluster: &Cluster,
    shape: impl AsRef<[usize]>,
    mean: f64,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<f64> {
    scale_and_shift(sample_array(cluster, shape.as_ref(), Distribution::Exponential, seed.into(), blocks), mean, 0.0)
}

/// Numbers of the gamma distribution with this shape parameter and scale, whose product is their mean.
#[track_caller]
pub fn gamma(
    cluster: &Cluster,
    shape: impl AsRef<[usize]>,
    parameter: f64,
    scale: f64,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<f64> {
    let distribution = Distribution::Gamma { shape: parameter };
    scale_and_shift(sample_array(cluster, shape.as_ref(), distribution, seed.into(), blocks), scale, 0.0)
}

/// Uniform integers in `low..high`.
#[track_caller]
pub fn integers(
    cluster: &Cluster,
    shape: impl AsRef<[usize]>,
    low: i64,
    high: i64,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<i64> {
    sample_array(cluster, shape.as_ref(), Distribution::Integers { low, high }, seed.into(), blocks)
}

/// Samples of the Poisson distribution with this mean.
#[track_caller]
pub fn poisson(
    cluster: &Cluster,
    shape: impl AsRef<[usize]>,
    mean: f64,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<i64> {
    sample_array(cluster, shape.as_ref(), Distribution::Poisson { mean }, seed.into(), blocks)
}

/// Samples of the binomial distribution with this number of trials and success probability `probability`.
#[track_caller]
pub fn binomial(
    cluster: &Cluster,
    shape: impl AsRef<[usize]>,
    trials: i64,
    probability: f64,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<i64> {
    sample_array(cluster, shape.as_ref(), Distribution::Binomial { trials, chance: probability }, seed.into(), blocks)
}

/// Samples of the geometric distribution: the number of trials up to the first success, with success probability
/// `probability`.
#[track_caller]
pub fn geometric(
    cluster: &Cluster,
    shape: impl AsRef<[usize]>,
    probability: f64,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<i64> {
    sample_array(cluster, shape.as_ref(), Distribution::Geometric { chance: probability }, seed.into(), blocks)
}

/// A random permutation of `0..len`, which the workers compute by sorting random keys.
#[track_caller]
pub fn permutation(
    cluster: &Cluster,
    len: usize,
    seed: impl Into<Option<u64>>,
    blocks: impl Into<Blocks>,
) -> Array<i64> {
    let keys = sample_array::<f64>(cluster, &[len], Distribution::Uniform, seed.into(), blocks);
    Array::from_untyped(keys.untyped().argsort(0))
}

/// Shuffles the array along `axis`, by the [`permutation`] for the same seed. Rows, for example, stay intact.
///
/// The client draws the order, so the axis has at most 8,388,608 indices.
///
/// ```no_run
/// use starling_arrays::{Array, random};
///
/// # fn shuffled(samples: Array<f32>, labels: Array<i64>) {
/// let (samples, labels) = (random::shuffle(&samples, 0, 7), random::shuffle(&labels, 0, 7));
/// # }
/// ```
#[track_caller]
pub fn shuffle<T: Element>(array: &Array<T>, axis: isize, seed: impl Into<Option<u64>>) -> Array<T> {
    let seed = seed.into();
    take_random(array, axis, |len| local_permutation(len, seed))
}

/// Samples `count` elements along the first axis, in random order: with replacement if `with_replacement`.
///
/// The client draws the indices. Without replacement, the axis may have at most 8,388,608 of them.
///
/// ```no_run
/// use starling_arrays::{Array, random};
///
/// # fn sample(rows: Array<f64>) -> Array<f64> {
/// random::choice(&rows, 1000, false, None)
/// # }
/// ```
#[track_caller]
pub fn choice<T: Element>(
    array: &Array<T>,
    count: usize,
    with_replacement: bool,
    seed: impl Into<Option<u64>>,
) -> Array<T> {
    let seed = seed.into();
    take_random(array, 0, |len| {
        if with_replacement && count > 0 {
            return sample_locally(count, Distribution::Integers { low: 0, high: len as i64 }, seed).map(to_indices);
        }
        if count > len {
            return Err(argument_error(format!(
                "{count} distinct indices cannot be chosen out of {len}: sample with replacement"
            )));
        }
        let mut chosen = local_permutation(len, seed)?;
        chosen.truncate(count);
        Ok(chosen)
    })
}

/// Samples of a distribution whose dtype is `T`.
#[track_caller]
fn sample_array<T: Element>(
    cluster: &Cluster,
    shape: &[usize],
    distribution: Distribution,
    seed: Option<u64>,
    blocks: impl Into<Blocks>,
) -> Array<T> {
    let seed = seed.unwrap_or_else(new_seed);
    let kind = distribution.check().map(|()| NodeKind::Random { seed, distribution }).map_err(BuildError::from);
    Array::from_untyped(AnyArray::new_leaf(cluster, distribution.dtype(), shape, blocks, kind))
}

/// `numbers * scale + offset`, omitting identity operations. A negative or non-finite scale is an error.
#[track_caller]
fn scale_and_shift(samples: Array<f64>, scale: f64, offset: f64) -> Array<f64> {
    if !(scale >= 0.0 && scale.is_finite() && offset.is_finite()) {
        let problem = format!(
            "random numbers cannot have the offset {offset} and the scale {scale}: use finite numbers, and no \
             negative scale"
        );
        return Array::from_untyped(samples.untyped().derive(&[], |_, _| Err(argument_error(problem))));
    }
    let samples = if scale == 1.0 { samples } else { samples * scale };
    if offset == 0.0 { samples } else { samples + offset }
}

/// Takes the indices along an axis that `pick` returns for the axis's length.
#[track_caller]
fn take_random<T: Element>(
    array: &Array<T>,
    axis: isize,
    pick: impl FnOnce(usize) -> Result<Vec<i64>, BuildError>,
) -> Array<T> {
    let mut picked = Vec::new();
    let checked = array.untyped().derive(&[], |node, _| {
        picked = pick(node.grid.axes[node.axis(axis)?].len())?;
        Ok(apply_view(node, View::identity(&node.shape())))
    });
    Array::from_untyped(checked.take(picked, axis))
}

/// A random permutation of `0..len`.
fn local_permutation(len: usize, seed: Option<u64>) -> Result<Vec<i64>, BuildError> {
    if len > PERMUTATION_LEN_MAX {
        return Err(argument_error(format!(
            "an axis of length {len} is too long for a random permutation, which the client computes: reshape it so \
             that several elements stay together"
        )));
    }
    Ok(to_indices(argsort(&sample_locally(len, Distribution::Uniform, seed)?, 0, false)?))
}

/// The elements of a chunk of `int64` in order.
fn to_indices(chunk: Chunk) -> Vec<i64> {
    chunk.elements::<i64>().unwrap_or_default().to_vec()
}

/// Generates a one-dimensional random array locally.
fn sample_locally(len: usize, distribution: Distribution, seed: Option<u64>) -> Result<Chunk, BuildError> {
    distribution.check()?;
    let program = Program { inputs: vec![distribution.dtype()], outputs: vec![Src::Input(0)], ..Program::default() };
    let steps = [1].into_iter().collect();
    let source = Source { seed: seed.unwrap_or_else(new_seed), distribution, start: 0, steps };
    Ok(Kernel::new(&program)?.map(&[len], &[Operand::Random(source)])?.remove(0))
}

fn argument_error(problem: String) -> BuildError {
    KernelError::Argument(problem).into()
}

/// A random seed.
fn new_seed() -> u64 {
    RandomState::new().hash_one(())
}
