//! O'Neill's PCG XSL RR 128/64, the generator of `default_rng`.

use std::num::Wrapping;

use super::{BATCH_LEN, Batch, Generator};

const MULTIPLIER: Wrapping<u128> = Wrapping(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645);

/// Each state waits for the multiplication of the one before it. So the even and the odd draws are two sequences, each
/// of which takes double steps.
pub(super) struct Pcg64 {
    /// Those of the next two draws.
    states: [Wrapping<u128>; 2],
    /// That of a double step.
    increment: Wrapping<u128>,
}

impl Pcg64 {
    pub(super) fn new(state: u128, increment: u128) -> Self {
        let step = |state| state * MULTIPLIER + Wrapping(increment);
        let first = step(Wrapping(state));
        Self { states: [first, step(first)], increment: step(Wrapping(increment)) }
    }
}

impl Generator for Pcg64 {
    #[inline(always)]
    fn fill(&mut self, batch: &mut Batch) {
        let mut highs = [0; BATCH_LEN];
        let mut lows = [0; BATCH_LEN];
        for pair in 0..BATCH_LEN / 2 {
            for (lane, state) in self.states.iter_mut().enumerate() {
                highs[2 * pair + lane] = (state.0 >> 64) as u64;
                lows[2 * pair + lane] = state.0 as u64;
                *state = *state * (MULTIPLIER * MULTIPLIER) + self.increment;
            }
        }
        for ((double, high), low) in batch.iter_mut().zip(highs).zip(lows) {
            let word = (high ^ low).rotate_right((high >> 58) as u32);
            *double = (word >> 11).cast_signed() as f64 * (f64::EPSILON / 2.0);
        }
    }
}
