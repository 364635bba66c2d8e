//! Deterministic mutation of fuzzing samples.

/// The largest numbers as varints of 32 and 64 bits, with fixed widths, and as text.
const BOUNDARY_VALUES: [&[u8]; 7] = [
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

/// A random sample with one to three mutations.
pub(crate) fn mutate(samples: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = rng.choose(samples).clone();
    for _ in 0..=rng.below(3) {
        let offset = rng.below(bytes.len() + 1);
        let boundary_value = rng.choose(&BOUNDARY_VALUES).to_vec();
        let (removed, inserted) = match rng.below(8) {
            0 => (bytes.len(), Vec::new()),
            1 => (1 + rng.below(8), Vec::new()),
            2 => (1, vec![rng.below(256) as u8]),
            3 => (1, vec![rng.below(4) as u8]),
            4 => (boundary_value.len(), boundary_value),
            5 | 6 => (1, boundary_value),
            _ => {
                let donor = rng.choose(samples);
                (0, donor.iter().copied().skip(rng.below(donor.len() + 1)).take(1 + rng.below(64)).collect())
            }
        };
        bytes.splice(offset..bytes.len().min(offset + removed), inserted);
    }
    bytes
}
