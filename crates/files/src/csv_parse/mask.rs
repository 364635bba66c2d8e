//! Auto-vectorized byte search: computes a bitmask of the matches in a 64-byte window.

/// The number of bytes that are searched together.
pub const WINDOW: usize = 64;

/// Sets bit `n` if byte `n` is `needle`.
#[inline(always)]
pub fn mask(window: &[u8; WINDOW], needle: u8) -> u64 {
    // A separate loop for the comparison becomes vector instructions.
    let mut equal = [0_u8; WINDOW];
    for (equal, byte) in equal.iter_mut().zip(window) {
        *equal = u8::from(*byte == needle);
    }
    let mut words = [0_u64; WINDOW / 8];
    for (word, bytes) in words.iter_mut().zip(equal.as_chunks::<8>().0) {
        *word = u64::from_le_bytes(*bytes);
    }
    if words.iter().fold(0, |any, word| any | word) == 0 {
        return 0;
    }
    let mut mask = 0;
    for word in words.iter().rev() {
        // The multiplication collects the lowest bits of eight bytes in the top byte.
        mask = mask << 8 | word.wrapping_mul(0x0102_0408_1020_4080) >> 56;
    }
    mask
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_has_a_bit_per_match() {
        let mut window = [b'a'; WINDOW];
        assert_eq!(mask(&window, b'"'), 0);
        assert_eq!(mask(&window, b'a'), u64::MAX);
        for index in 0..WINDOW {
            window[index] = b'"';
            window[(index * 7 + 3) % WINDOW] = b'"';
            let expected = window.iter().rev().fold(0, |mask, byte| mask << 1 | u64::from(*byte == b'"'));
            assert_eq!(mask(&window, b'"'), expected);
        }
    }
}
