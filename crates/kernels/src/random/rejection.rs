//! Rejection sampling, and the gamma distribution.

use super::box_muller;
use super::philox::{CounterRun, unit_float};
use crate::math::{exp_f64, ln_f64, ln_normal};

/// The batch size for first attempts.
const BLOCK: usize = 64;

/// Fills `out` by rejection sampling. `attempt` maps four random words to a sample, or to NaN if it is rejected. Each
/// element has its own streams of words.
#[inline(always)]
pub(super) fn fill_by_rejection(mut run: CounterRun, out: &mut [f64], attempt: impl Fn([u64; 4]) -> f64) {
    let [mut a, mut b, mut c, mut d] = [[0; BLOCK]; 4];
    for out in out.chunks_mut(BLOCK) {
        // First attempts run in vectorized loops.
        fill_words(run, 1, &mut a, &mut b);
        fill_words(run, 2, &mut c, &mut d);
        for ((((out, a), b), c), d) in out.iter_mut().zip(&a).zip(&b).zip(&c).zip(&d) {
            *out = attempt([*a, *b, *c, *d]);
        }
        for out in out {
            let mut stream = 3;
            // The limit is only reached with invalid parameters.
            while out.is_nan() && stream < 10_000 {
                let ((a, b), (c, d)) = (run.words(stream), run.words(stream + 1));
                *out = attempt([a, b, c, d]);
                stream += 2;
            }
            run = run.skip(1);
        }
    }
}

#[inline(always)]
fn fill_words(mut run: CounterRun, stream: u64, a: &mut [u64; BLOCK], b: &mut [u64; BLOCK]) {
    for (a, b) in a.iter_mut().zip(b) {
        (*a, *b) = run.words(stream);
        run = run.skip(1);
    }
}

/// One attempt at a gamma sample, by the method of Marsaglia and Tsang ("A simple method for generating gamma
/// variables", 2000).
#[inline(always)]
pub(super) fn gamma(shape: f64, [a, b, c, d]: [u64; 4]) -> f64 {
    // For a shape below 1, sample with `shape + 1` and scale by `uniform^(1 / shape)`.
    let (shape, power) = if shape < 1.0 { (shape + 1.0, (1.0 / shape).min(f64::MAX)) } else { (shape, 0.0) };
    let shifted_shape = shape - 1.0 / 3.0;
    let normal = box_muller([a, b]).0;
    let root = 1.0 + normal / (9.0 * shifted_shape).sqrt();
    let cube = root * root * root;
    let limit = 0.5 * normal * normal + shifted_shape * (1.0 - cube + ln_f64(cube));
    let boost = if power > 0.0 { exp_f64(ln_normal(1.0 - unit_float(d)) * power) } else { 1.0 };
    // A negative cube makes the limit NaN, which rejects the candidate.
    if ln_normal(1.0 - unit_float(c)) < limit { shifted_shape * cube * boost } else { f64::NAN }
}
