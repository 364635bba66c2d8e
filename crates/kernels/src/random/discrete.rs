//! Samplers for discrete distributions.

use super::philox::{CounterRun, unit_float};
use super::rejection::fill_by_rejection;
use crate::math::{exp_f64, ln_f64, ln_normal};

/// The smallest mean for rejection sampling. Below it, the cumulative distribution fits into a [`CdfTable`].
const REJECTION_MEAN_MIN: f64 = 10.0;

/// Samples uniformly from `low..high`.
#[inline(always)]
pub(super) fn integers(run: CounterRun, (low, high): (i64, i64), out: &mut [i64]) {
    // The result is the high half of `word * range`. To avoid bias, words are rejected if the low half is below
    // `threshold`.
    let range = high.wrapping_sub(low) as u64;
    let threshold = range.wrapping_neg().checked_rem(range).unwrap_or(0);
    let product = |word: u64| u128::from(word) * u128::from(range);
    run.fill_by_pairs(
        out,
        #[inline(always)]
        |a, b| (a as i64, b as i64),
    );
    let mut element = run;
    for out in out {
        let mut scaled = product(*out as u64);
        let mut stream = 0;
        while (scaled as u64) < threshold {
            stream += 1;
            scaled = product(element.words(stream).0);
        }
        element = element.skip(1);
        *out = low.wrapping_add((scaled >> 64) as i64);
    }
}

/// Samples from the geometric distribution.
#[inline(always)]
pub(super) fn geometric(run: CounterRun, probability: f64, out: &mut [i64]) {
    let scale = 1.0 / ln_1p(-probability);
    run.fill_by_pairs(
        out,
        #[inline(always)]
        |a, b| (geometric_sample(a, scale), geometric_sample(b, scale)),
    );
}

/// The number of trials up to the first success, where `scale` is `1 / ln(1 - p)`.
#[inline(always)]
fn geometric_sample(word: u64, scale: f64) -> i64 {
    (ln_normal(1.0 - unit_float(word)) * scale).ceil().max(1.0) as i64
}

/// Samples from the Poisson distribution.
#[inline(always)]
pub(super) fn poisson(run: CounterRun, mean: f64, out: &mut [i64]) {
    if mean < REJECTION_MEAN_MIN {
        let table = CdfTable::new(mean, exp_f64(-mean), |count| mean / count);
        return table.fill(run, out);
    }
    let width = 0.931 + 2.53 * mean.sqrt();
    let hat = RejectionHat {
        center: mean + 0.43,
        width,
        tail: 0.02483 * width - 0.059,
        height: 1.1239 + 1.1328 / (width - 3.4),
        squeeze: 0.9277 - 3.6224 / (width - 2.0),
    };
    hat.fill(
        run,
        out,
        f64::INFINITY,
        #[inline(always)]
        |count| poisson_log_pmf(count, mean),
    );
}

/// Samples from the binomial distribution.
#[inline(always)]
pub(super) fn binomial(run: CounterRun, (trials, probability): (i64, f64), out: &mut [i64]) {
    // Count the rarer outcome.
    let rare = probability.min(1.0 - probability);
    let (count, common) = (trials as f64, 1.0 - rare);
    let mean = count * rare;
    if mean < REJECTION_MEAN_MIN {
        let ratio = rare / common;
        let table = CdfTable::new(mean, exp_f64(count * ln_1p(-rare)), |successes| {
            (count - successes + 1.0) / successes * ratio
        });
        table.fill(run, out);
    } else {
        let deviation = (mean * common).sqrt();
        let width = 1.15 + 2.53 * deviation;
        let log_pmf_at_mode = binomial_log_pmf(((count + 1.0) * rare).floor(), count, rare);
        let hat = RejectionHat {
            center: mean + 0.5,
            width,
            tail: 0.0248 * width + 0.01 * rare - 0.0873,
            height: (2.83 + 5.1 / width) * deviation,
            squeeze: 0.92 - 4.2 / width,
        };
        hat.fill(
            run,
            out,
            count,
            #[inline(always)]
            |successes| binomial_log_pmf(successes, count, rare) - log_pmf_at_mode,
        );
    }
    if probability > 0.5 {
        out.iter_mut().for_each(|out| *out = trials - *out);
    }
}

/// The log probability mass of the Poisson distribution.
#[inline(always)]
fn poisson_log_pmf(count: f64, mean: f64) -> f64 {
    -deviance(count, mean) - stirling_remainder(count)
}

/// The log probability mass of the binomial distribution, up to an additive constant.
#[inline(always)]
fn binomial_log_pmf(successes: f64, trials: f64, probability: f64) -> f64 {
    let failures = trials - successes;
    let deviances = deviance(successes, trials * probability) + deviance(failures, trials * (1.0 - probability));
    -deviances - stirling_remainder(successes) - stirling_remainder(failures)
}

/// The cumulative distribution function at 0, 1 and so on, for sampling by inversion.
struct CdfTable([f64; 64]);

impl CdfTable {
    /// `first` is `P(0)`, and `ratio(k)` is `P(k) / P(k - 1)`.
    #[inline(always)]
    fn new(mean: f64, first: f64, ratio: impl Fn(f64) -> f64) -> CdfTable {
        let mut sums = [f64::INFINITY; 64];
        let (mut mass, mut sum) = (first, 0.0);
        for (count, entry) in sums.iter_mut().enumerate() {
            let count = count as f64;
            if count > 0.0 {
                mass *= ratio(count);
            }
            if count > mean && mass < f64::EPSILON / 16.0 {
                break;
            }
            sum += mass;
            *entry = sum;
        }
        CdfTable(sums)
    }

    #[inline(always)]
    fn fill(&self, run: CounterRun, out: &mut [i64]) {
        run.fill_by_pairs(
            out,
            #[inline(always)]
            |a, b| (self.find(a), self.find(b)),
        );
    }

    #[inline(always)]
    fn find(&self, word: u64) -> i64 {
        let uniform = unit_float(word);
        self.0.iter().take_while(|sum| **sum <= uniform).count() as i64
    }
}

/// The hat function for rejection sampling of counts, after Hoermann ("The transformed rejection method for generating
/// Poisson random variables" and "The generation of binomial random variates", 1993).
struct RejectionHat {
    center: f64,
    width: f64,
    /// The weight of the tails.
    tail: f64,
    height: f64,
    /// The squeeze: candidates near the center and below this height are always accepted.
    squeeze: f64,
}

impl RejectionHat {
    /// Samples counts of at most `max`, with the log probability mass `log_pmf`.
    #[inline(always)]
    fn fill(&self, run: CounterRun, out: &mut [i64], max: f64, log_pmf: impl Fn(f64) -> f64) {
        let mut counts = [0.0; 64];
        for (block, out) in out.chunks_mut(counts.len()).enumerate() {
            let offset = block * counts.len();
            let counts = &mut counts[..out.len()];
            fill_by_rejection(
                run.skip(offset),
                counts,
                #[inline(always)]
                |[a, b, c, d]| {
                    let count = self.attempt(a, b, max, &log_pmf);
                    if count.is_nan() { self.attempt(c, d, max, &log_pmf) } else { count }
                },
            );
            for (out, count) in out.iter_mut().zip(counts) {
                *out = *count as i64;
            }
        }
    }

    /// Draws one candidate. Returns NaN if it is rejected.
    #[inline(always)]
    fn attempt(&self, a: u64, b: u64, max: f64, log_pmf: &impl Fn(f64) -> f64) -> f64 {
        let (offset, height) = (unit_float(a) - 0.5, unit_float(b));
        let edge_distance = 0.5 - offset.abs();
        let count = ((2.0 * self.tail / edge_distance + self.width) * offset + self.center).floor();
        if edge_distance >= 0.07 && height <= self.squeeze {
            return count;
        }
        let scale = self.height / (self.tail / (edge_distance * edge_distance) + self.width);
        let is_accepted = count >= 0.0 && count <= max && ln_f64(height * scale) <= log_pmf(count);
        if is_accepted { count } else { f64::NAN }
    }
}

/// `count * ln(count / mean) - count + mean`, without cancellation where they are near each other.
#[inline(always)]
fn deviance(count: f64, mean: f64) -> f64 {
    let ratio = (count - mean) / (count + mean);
    if count == 0.0 {
        mean
    } else if ratio.abs() > 0.1 {
        count * ln_f64(count / mean) - count + mean
    } else {
        // The series of ln(count / mean) = 2 * atanh(ratio), whose first term is put together with the difference.
        let square = ratio * ratio;
        let series = [1.0 / 11.0, 1.0 / 9.0, 1.0 / 7.0, 1.0 / 5.0, 1.0 / 3.0];
        let higher = series.into_iter().fold(1.0 / 13.0, |sum, term| sum * square + term);
        ratio * ((count - mean) + 2.0 * count * square * higher)
    }
}

/// `ln(count!) - count * ln(count) + count`.
#[inline(always)]
fn stirling_remainder(count: f64) -> f64 {
    const SMALL: [f64; 10] = [
        0.0,
        1.0,
        1.3068528194400546,
        1.4959226032237258,
        1.6328763858683832,
        1.7403021806115442,
        1.828694396641771,
        1.9037903176782212,
        1.9690705693065629,
        2.0268062840554952,
    ];
    if let Some(remainder) = SMALL.get(count as usize) {
        return *remainder;
    }
    // Stirling's series.
    let square = 1.0 / (count * count);
    let series = ((1.0 / 1260.0 - square / 1680.0) * square - 1.0 / 360.0) * square + 1.0 / 12.0;
    0.5 * ln_f64(std::f64::consts::TAU * count) + series / count
}

/// `ln(1 + x)`, accurate for small `x`.
#[inline(always)]
fn ln_1p(x: f64) -> f64 {
    let sum = 1.0 + x;
    if sum == 1.0 { x } else { ln_f64(sum) * (x / (sum - 1.0)) }
}
