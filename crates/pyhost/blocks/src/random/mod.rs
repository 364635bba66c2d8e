//! Random blocks with the bits of NumPy's generators, which draw one number at a time through a pointer.

mod mersenne_twister;
mod pcg64;
#[cfg(test)]
mod tests;

use std::slice::from_raw_parts_mut;

use crate::simd::vectorized;
use mersenne_twister::MersenneTwister;
use pcg64::Pcg64;

/// One state of the Mersenne Twister gives so many doubles.
const BATCH_LEN: usize = mersenne_twister::WORD_COUNT / 2;

type Batch = [f64; BATCH_LEN];
type Logarithm = unsafe extern "C" fn(f64) -> f64;

trait Generator {
    /// Draws the next doubles in `[0, 1)`.
    fn fill(&mut self, batch: &mut Batch);
}

/// The block to fill. Each element becomes `offset + scale * x`, for a standard variate `x`.
#[repr(C)]
struct Draw {
    address: *mut f64,
    len: usize,
    offset: f64,
    scale: f64,
    /// The `log` that NumPy calls, for normal variates. Without it they are uniform.
    logarithm: Option<Logarithm>,
}

/// `key` is the state just after seeding.
///
/// # Safety
/// The block is as described, and nothing else uses it.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_draw_mt19937(draw: &Draw, key: &[u32; mersenne_twister::WORD_COUNT]) {
    // SAFETY: by this function's contract.
    unsafe { draw.run(MersenneTwister::new(key)) }
}

/// `words` has the state and then the increment, each with its low half first.
///
/// # Safety
/// The block is as described, and nothing else uses it.
#[unsafe(no_mangle)]
unsafe extern "C" fn starling_draw_pcg64(draw: &Draw, words: &[[u64; 2]; 2]) {
    let [state, increment] = words.map(|[low, high]| u128::from(high) << 64 | u128::from(low));
    // SAFETY: by this function's contract.
    unsafe { draw.run(Pcg64::new(state, increment)) }
}

impl Draw {
    /// # Safety
    /// The block is as described, and nothing else uses it.
    unsafe fn run(&self, mut generator: impl Generator) {
        // SAFETY: by this function's contract.
        let block = unsafe { from_raw_parts_mut(self.address, self.len) };
        vectorized(
            #[inline(always)]
            || match self.logarithm {
                None => self.fill_uniform(block, &mut generator),
                Some(logarithm) => self.fill_normal(block, &mut generator, logarithm),
            },
        );
    }

    #[inline(always)]
    fn fill_uniform(&self, block: &mut [f64], generator: &mut impl Generator) {
        let mut batch = [0.0; BATCH_LEN];
        for part in block.chunks_mut(BATCH_LEN) {
            generator.fill(&mut batch);
            self.store(part, &batch);
        }
    }

    #[inline(always)]
    fn fill_normal(&self, mut block: &mut [f64], generator: &mut impl Generator, logarithm: Logarithm) {
        let mut batch = [0.0; BATCH_LEN];
        while !block.is_empty() {
            generator.fill(&mut batch);
            let variates = to_normal(&mut batch, logarithm);
            let (part, rest) = block.split_at_mut(variates.len().min(block.len()));
            self.store(part, variates);
            block = rest;
        }
    }

    #[inline(always)]
    fn store(&self, part: &mut [f64], variates: &[f64]) {
        for (element, variate) in part.iter_mut().zip(variates) {
            *element = self.offset + self.scale * variate;
        }
    }
}

/// Marsaglia's polar method, as `RandomState` applies it. Each pair of doubles is a point, which gives two variates if
/// it lies within the unit circle. Each step has a loop of its own, so that only the logarithms are scalar.
#[inline(always)]
fn to_normal(batch: &mut Batch, logarithm: Logarithm) -> &[f64] {
    let (points, _) = batch.as_chunks_mut::<2>();
    let mut squared_radii = [0.0; BATCH_LEN / 2];
    let mut count = 0;
    for at in 0..points.len() {
        let x = 2.0 * points[at][0] - 1.0;
        let y = 2.0 * points[at][1] - 1.0;
        let squared_radius = x * x + y * y;
        // NumPy returns the second coordinate first. The next point overwrites one that is rejected.
        points[count] = [y, x];
        squared_radii[count] = squared_radius;
        count += usize::from((squared_radius < 1.0) & (squared_radius != 0.0));
    }

    let mut logarithms = [0.0; BATCH_LEN / 2];
    for at in 0..count {
        // SAFETY: `log` takes any number.
        logarithms[at] = unsafe { logarithm(squared_radii[at]) };
    }
    for at in 0..count {
        let factor = (-2.0 * logarithms[at] / squared_radii[at]).sqrt();
        points[at][0] *= factor;
        points[at][1] *= factor;
    }
    &batch[..2 * count]
}
