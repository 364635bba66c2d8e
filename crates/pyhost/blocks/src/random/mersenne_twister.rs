//! MT19937, by Matsumoto and Nishimura. Its loops renew and temper a whole state, so they use vector instructions.

use super::{Batch, Generator};

pub(super) const WORD_COUNT: usize = 624;
/// A new word takes the one so many places ahead, in a ring.
const LAG: usize = 397;
const TWIST_MATRIX: u32 = 0x9908_b0df;
const TOP_BIT: u32 = 1 << 31;

pub(super) struct MersenneTwister {
    /// All have been drawn.
    words: [u32; WORD_COUNT],
}

impl MersenneTwister {
    pub(super) fn new(key: &[u32; WORD_COUNT]) -> Self {
        Self { words: *key }
    }

    #[inline(always)]
    fn renew(&mut self) {
        let words = &mut self.words;
        for at in 0..WORD_COUNT - LAG {
            words[at] = words[at + LAG] ^ twist(words[at], words[at + 1]);
        }
        for at in WORD_COUNT - LAG..WORD_COUNT - 1 {
            words[at] = words[at - (WORD_COUNT - LAG)] ^ twist(words[at], words[at + 1]);
        }
        words[WORD_COUNT - 1] = words[LAG - 1] ^ twist(words[WORD_COUNT - 1], words[0]);
    }
}

impl Generator for MersenneTwister {
    /// A double has 27 bits of one word, and 26 of the next.
    #[inline(always)]
    fn fill(&mut self, batch: &mut Batch) {
        self.renew();
        let (pairs, _) = self.words.as_chunks::<2>();
        for (double, &[first, second]) in batch.iter_mut().zip(pairs) {
            // Before AVX-512, only signed integers have a vector conversion.
            let high = f64::from((temper(first) >> 5).cast_signed());
            let low = f64::from((temper(second) >> 6).cast_signed());
            *double = (high * f64::from(1 << 26) + low) * (f64::EPSILON / 2.0);
        }
    }
}

#[inline(always)]
fn twist(word: u32, next: u32) -> u32 {
    let joined = (word & TOP_BIT) | (next & !TOP_BIT);
    (joined >> 1) ^ ((joined & 1).wrapping_neg() & TWIST_MATRIX)
}

#[inline(always)]
fn temper(mut word: u32) -> u32 {
    word ^= word >> 11;
    word ^= (word << 7) & 0x9d2c_5680;
    word ^= (word << 15) & 0xefc6_0000;
    word ^ (word >> 18)
}
