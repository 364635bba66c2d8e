//! The generator Philox4x32-10 of Salmon and others ("Parallel random numbers: as easy as 1, 2, 3", 2011), and runs of
//! elements that are made from its words.

/// The number of pairs that [`Run::fill_by_pairs`] makes in one loop.
const PAIRS: usize = 64;

/// Two random words for an index. Streams of the same seed are independent of each other.
#[inline(always)]
pub(super) fn philox(place: u64, stream: u64, seed: u64) -> (u64, u64) {
    const LOW: u64 = 0xFFFF_FFFF;
    // Each number of 32 bits has a word of its own, whose upper half does not matter. So vector instructions multiply
    // the numbers where they are, and need not move them.
    let (mut a, mut b, mut c, mut d) = (place, place >> 32, stream, stream >> 32);
    let (mut key, mut other_key) = (seed as u32, (seed >> 32) as u32);
    for _ in 0..10 {
        let (one, other) = ((a & LOW) * 0xD251_1F53, (c & LOW) * 0xCD9E_8D57);
        (a, b, c, d) = ((other >> 32) ^ b ^ u64::from(key), other, (one >> 32) ^ d ^ u64::from(other_key), one);
        key = key.wrapping_add(0x9E37_79B9);
        other_key = other_key.wrapping_add(0xBB67_AE85);
    }
    let word = |low: u64, high: u64| (low & LOW) | (high << 32);
    (word(a, b), word(c, d))
}

/// The word as a number from 0 to below 1.
#[inline(always)]
pub(super) fn part(word: u64) -> f64 {
    (word >> 11) as f64 * (1.0 / (1_u64 << 53) as f64)
}

/// Elements whose numbers lie in even steps.
#[derive(Clone, Copy)]
pub(super) struct Run {
    pub(super) seed: u64,
    /// The number of the first element.
    pub(super) number: u64,
    pub(super) step: i64,
}

impl Run {
    /// The run without its first elements.
    #[inline(always)]
    pub(super) fn after(self, count: usize) -> Run {
        Run { number: self.number.wrapping_add_signed(self.step.wrapping_mul(count as i64)), ..self }
    }

    /// Two random words for the first element alone. Stream 0 belongs to pairs of elements.
    #[inline(always)]
    pub(super) fn words(self, stream: u64) -> (u64, u64) {
        philox(self.number, stream, self.seed)
    }

    /// Makes the elements. `pair` gives those with the numbers `2n` and `2n + 1` by the two words of `n`.
    #[inline(always)]
    pub(super) fn fill_by_pairs<T: Copy + Default>(self, out: &mut [T], pair: impl Fn(u64, u64) -> (T, T)) {
        if self.step != 1 {
            return self.fill_apart(out, &pair);
        }
        let (head, rest) = out.split_at_mut(out.len().min((self.number & 1) as usize));
        self.fill_apart(head, &pair);
        let mut place = self.after(head.len()).number >> 1;
        // Separate loops, since one that did everything would need too many registers to use vectors.
        let (mut words, mut other_words) = ([0; PAIRS], [0; PAIRS]);
        let (mut evens, mut odds) = ([T::default(); PAIRS], [T::default(); PAIRS]);
        for out in rest.chunks_mut(2 * PAIRS) {
            let count = out.len().div_ceil(2);
            let (words, other_words) = (&mut words[..count], &mut other_words[..count]);
            let (evens, odds) = (&mut evens[..count], &mut odds[..count]);
            for (a, b) in words.iter_mut().zip(other_words.iter_mut()) {
                (*a, *b) = philox(place, 0, self.seed);
                place = place.wrapping_add(1);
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

    /// Makes the elements as [`Run::fill_by_pairs`] does, but each by itself, so that they may lie apart.
    #[inline(always)]
    fn fill_apart<T: Copy>(mut self, out: &mut [T], pair: &impl Fn(u64, u64) -> (T, T)) {
        for out in out {
            let (a, b) = philox(self.number >> 1, 0, self.seed);
            let (even, odd) = pair(a, b);
            *out = if self.number & 1 == 0 { even } else { odd };
            self = self.after(1);
        }
    }
}
