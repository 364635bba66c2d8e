//! Counter-based random numbers: each is a function of the seed and the element's flat index. An array's elements
//! therefore do not depend on its chunking, and each can be computed independently.
//!
//! Random words come from Philox. Distributions with a fixed cost, such as the normal one, share two words between the
//! indices `2n` and `2n + 1`. Rejection samplers use separate streams for each element.

mod discrete;
mod philox;
mod rejection;

#[cfg(test)]
mod random_tests;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use self::philox::{CounterRun, unit_float};
use self::rejection::{fill_by_rejection, gamma};
use crate::math::{ln_normal, sin_cos_turns};
use crate::ops::SimdLevel;
use crate::{DType, KernelError};

/// The distribution of random numbers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Distribution {
    /// Uniform on `[0, 1)`, in multiples of 2^-53.
    Uniform,
    /// The normal distribution with the mean 0 and the variance 1.
    Normal,
    /// The exponential distribution with the mean 1.
    Exponential,
    /// The gamma distribution with the scale 1.
    Gamma {
        /// The shape, which is also the mean.
        shape: f64,
    },
    /// Uniform on the integers `low..high`.
    Integers {
        /// The smallest integer.
        low: i64,
        /// The exclusive upper bound.
        high: i64,
    },
    /// The Poisson distribution.
    Poisson {
        /// The mean.
        mean: f64,
    },
    /// The binomial distribution.
    Binomial {
        /// The number of trials.
        trials: i64,
        /// The probability that one of them succeeds.
        chance: f64,
    },
    /// The number of trials up to the first success, this one included.
    Geometric {
        /// The probability that a trial succeeds.
        chance: f64,
    },
}

/// The largest Poisson mean whose samples safely fit into an `int64`.
const POISSON_MAX: f64 = 9.2e18;

impl Distribution {
    /// The type of the numbers: `float64` or `int64`.
    pub fn dtype(self) -> DType {
        match self {
            Distribution::Uniform | Distribution::Normal | Distribution::Exponential | Distribution::Gamma { .. } => {
                DType::Float64
            }
            Distribution::Integers { .. }
            | Distribution::Poisson { .. }
            | Distribution::Binomial { .. }
            | Distribution::Geometric { .. } => DType::Int64,
        }
    }

    /// Checks the parameters.
    ///
    /// # Errors
    /// If a parameter is out of range.
    pub fn check(self) -> Result<(), KernelError> {
        let problem = match self {
            Distribution::Gamma { shape } if !(shape >= 0.0 && shape.is_finite()) => {
                format!("the shape of a gamma distribution is {shape}: use a number that is not negative")
            }
            Distribution::Integers { low, high } if low >= high => {
                format!("there are no integers from {low} to below {high}: the upper bound must exceed the lower one")
            }
            Distribution::Poisson { mean } if !(0.0..=POISSON_MAX).contains(&mean) => {
                format!("the mean of a Poisson distribution is {mean}: use a number from 0 to {POISSON_MAX:e}")
            }
            Distribution::Binomial { trials, .. } if trials < 0 => {
                format!("a binomial distribution has {trials} trials: use a number that is not negative")
            }
            Distribution::Binomial { chance, .. } if !(0.0..=1.0).contains(&chance) => {
                format!("the probability of a binomial distribution is {chance}: use a number from 0 to 1")
            }
            Distribution::Geometric { chance } if !(chance > 0.0 && chance <= 1.0) => {
                format!("the probability of a geometric distribution is {chance}: use a number above 0, up to 1")
            }
            _ => return Ok(()),
        };
        Err(KernelError::Argument(problem))
    }
}

/// A strided view of a random array. The element at `index` has the counter `start + sum(steps * index)`, with wrapping
/// arithmetic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// The seed.
    pub seed: u64,
    /// The distribution.
    pub distribution: Distribution,
    /// The counter of the first element.
    pub start: u64,
    /// The counter's stride along each axis.
    pub steps: SmallVec<i64, 4>,
}

/// Generates the elements with the counters `counter`, `number + step` and so on. The distribution must be validated,
/// and have dtype `float64`.
pub(crate) fn fill_f64(source: &Source, counter: u64, step: i64, out: &mut [f64]) {
    let (run, distribution) = (CounterRun { seed: source.seed, counter, step }, source.distribution);
    // Moving `out` makes the closure `FnOnce`. Other closures are called through a shim that is not inlined, and so not
    // vectorized.
    SimdLevel::detect().run(
        #[inline(always)]
        move || {
            let out = out;
            floats(run, distribution, out);
        },
    );
}

/// Like [`fill_f64`], for distributions with dtype `int64`.
pub(crate) fn fill_i64(source: &Source, counter: u64, step: i64, out: &mut [i64]) {
    let (run, distribution) = (CounterRun { seed: source.seed, counter, step }, source.distribution);
    SimdLevel::detect().run(
        #[inline(always)]
        move || {
            let out = out;
            integers(run, distribution, out);
        },
    );
}

#[inline(always)]
fn floats(run: CounterRun, distribution: Distribution, out: &mut [f64]) {
    match distribution {
        Distribution::Uniform => {
            run.fill_by_pairs(
                out,
                #[inline(always)]
                |a, b| (unit_float(a), unit_float(b)),
            );
        }
        Distribution::Normal => {
            run.fill_by_pairs(
                out,
                #[inline(always)]
                |a, b| box_muller([a, b]),
            );
        }
        Distribution::Exponential => {
            run.fill_by_pairs(
                out,
                #[inline(always)]
                |a, b| (exponential_sample(a), exponential_sample(b)),
            );
        }
        Distribution::Gamma { shape } => {
            fill_by_rejection(
                run,
                out,
                #[inline(always)]
                |words| gamma(shape, words),
            );
        }
        other => unreachable!("{other:?} has the type {}", other.dtype()),
    }
}

#[inline(always)]
fn integers(run: CounterRun, distribution: Distribution, out: &mut [i64]) {
    match distribution {
        Distribution::Integers { low, high } => discrete::integers(run, (low, high), out),
        Distribution::Poisson { mean } => discrete::poisson(run, mean, out),
        Distribution::Binomial { trials, chance } => discrete::binomial(run, (trials, chance), out),
        Distribution::Geometric { chance } => discrete::geometric(run, chance, out),
        other => unreachable!("{other:?} has the type {}", other.dtype()),
    }
}

/// A sample of the exponential distribution.
#[inline(always)]
fn exponential_sample(word: u64) -> f64 {
    -ln_normal(1.0 - unit_float(word))
}

/// Two samples of the normal distribution, by the Box-Muller transform.
#[inline(always)]
fn box_muller([a, b]: [u64; 2]) -> (f64, f64) {
    let radius = (-2.0 * ln_normal(1.0 - unit_float(a))).sqrt();
    let (sine, cosine) = sin_cos_turns(unit_float(b));
    (radius * cosine, radius * sine)
}
