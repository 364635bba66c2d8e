//! Damages samples, in the same way on every machine.

/// The largest numbers as varints of 32 and 64 bits, with fixed widths, and as text.
const EXTREMES: [&[u8]; 7] = [
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\xff\xff\xff\x7f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"4294967295",
    b"9223372036854775807",
    b"18446744073709551615",
];

/// SplitMix64, with a fixed seed.
#[derive(Default)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }

    pub(crate) fn choose<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }
}

/// One of the samples with one to three changes.
pub(crate) fn mutate(samples: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = rng.choose(samples).clone();
    for _ in 0..=rng.below(3) {
        let at = rng.below(bytes.len() + 1);
        let extreme = rng.choose(&EXTREMES).to_vec();
        let (removed, inserted) = match rng.below(8) {
            0 => (bytes.len(), Vec::new()),
            1 => (1 + rng.below(8), Vec::new()),
            2 => (1, vec![rng.below(256) as u8]),
            3 => (1, vec![rng.below(4) as u8]),
            4 => (extreme.len(), extreme),
            5 | 6 => (1, extreme),
            _ => {
                let other = rng.choose(samples);
                (0, other.iter().copied().skip(rng.below(other.len() + 1)).take(1 + rng.below(64)).collect())
            }
        };
        bytes.splice(at..bytes.len().min(at + removed), inserted);
    }
    bytes
}
