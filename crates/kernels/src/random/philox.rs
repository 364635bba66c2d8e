//! The counter-based generator Philox4x32-10 (Salmon et al., "Parallel random numbers: as easy as 1, 2, 3", 2011), and
//! loops that fill slices from it.

/// The batch size of [`CounterRun::fill_by_pairs`], in pairs.
const BATCH_PAIRS: usize = 64;

/// Two random words for a counter. Streams with the same seed are independent.
#[inline(always)]
pub(super) fn philox(counter: u64, stream: u64, seed: u64) -> (u64, u64) {
    const LOW: u64 = 0xFFFF_FFFF;
    // Each 32-bit value is kept in a `u64` whose high half is ignored, so SIMD multiplications need no shuffles.
    let (mut a, mut b, mut c, mut d) = (counter, counter >> 32, stream, stream >> 32);
    let (mut key, mut other_key) = (seed as u32, (seed >> 32) as u32);
    for _ in 0..10 {
        let (product_a, product_c) = ((a & LOW) * 0xD251_1F53, (c & LOW) * 0xCD9E_8D57);
        (a, b, c, d) = (
            (product_c >> 32) ^ b ^ u64::from(key),
            product_c,
            (product_a >> 32) ^ d ^ u64::from(other_key),
            product_a,
        );
        key = key.wrapping_add(0x9E37_79B9);
        other_key = other_key.wrapping_add(0xBB67_AE85);
    }
    let word = |low: u64, high: u64| (low & LOW) | (high << 32);
    (word(a, b), word(c, d))
}

/// Maps a word to `[0, 1)`.
#[inline(always)]
pub(super) fn unit_float(word: u64) -> f64 {
    (word >> 11) as f64 * (1.0 / (1_u64 << 53) as f64)
}

/// The evenly spaced counters of a run of elements.
#[derive(Clone, Copy)]
pub(super) struct CounterRun {
    pub(super) seed: u64,
    /// The counter of the first element.
    pub(super) counter: u64,
    pub(super) step: i64,
}

impl CounterRun {
    /// Skips `count` elements.
    #[inline(always)]
    pub(super) fn skip(self, count: usize) -> CounterRun {
        CounterRun { counter: self.counter.wrapping_add_signed(self.step.wrapping_mul(count as i64)), ..self }
    }

    /// Two random words that only the first element uses. Stream 0 is reserved for pairs of elements.
    #[inline(always)]
    pub(super) fn words(self, stream: u64) -> (u64, u64) {
        philox(self.counter, stream, self.seed)
    }

    /// Fills `out`. `pair` maps the two words of counter `n` to the elements `2n` and `2n + 1`.
    #[inline(always)]
    pub(super) fn fill_by_pairs<T: Copy + Default>(self, out: &mut [T], pair: impl Fn(u64, u64) -> (T, T)) {
        if self.step != 1 {
            return self.fill_strided(out, &pair);
        }
        let (head, rest) = out.split_at_mut(out.len().min((self.counter & 1) as usize));
        self.fill_strided(head, &pair);
        let mut counter = self.skip(head.len()).counter >> 1;
        // A single combined loop would need too many registers to vectorize.
        let (mut words, mut other_words) = ([0; BATCH_PAIRS], [0; BATCH_PAIRS]);
        let (mut evens, mut odds) = ([T::default(); BATCH_PAIRS], [T::default(); BATCH_PAIRS]);
        for out in rest.chunks_mut(2 * BATCH_PAIRS) {
            let count = out.len().div_ceil(2);
            let (words, other_words) = (&mut words[..count], &mut other_words[..count]);
            let (evens, odds) = (&mut evens[..count], &mut odds[..count]);
            for (a, b) in words.iter_mut().zip(other_words.iter_mut()) {
                (*a, *b) = philox(counter, 0, self.seed);
                counter = counter.wrapping_add(1);
            }
            for (((even, odd), a), b) in evens.iter_mut().zip(odds.iter_mut()).zip(&*words).zip(&*other_words) {
                (*even, *odd) = pair(*a, *b);
            }
            let (pairs, last) = out.as_chunks_mut::<2>();
            for ((out, even), odd) in pairs.iter_mut().zip(&*evens).zip(&*odds) {
                *out = [*even, *odd];
            }
            if let ([last], Some(even)) = (last, evens.last()) {
                *last = *even;
            }
        }
    }

    /// Like [`CounterRun::fill_by_pairs`], but one element at a time, so that any step works.
    #[inline(always)]
    fn fill_strided<T: Copy>(mut self, out: &mut [T], pair: &impl Fn(u64, u64) -> (T, T)) {
        for out in out {
            let (a, b) = philox(self.counter >> 1, 0, self.seed);
            let (even, odd) = pair(a, b);
            *out = if self.counter & 1 == 0 { even } else { odd };
            self = self.skip(1);
        }
    }
}
