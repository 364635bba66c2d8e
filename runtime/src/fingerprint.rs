//! Fingerprints of task outputs, for [`Parts::with_fingerprint`](crate::parts::Parts::with_fingerprint).
//!
//! They are compared between nodes and releases, so these functions must not change within a protocol version.

use starling_core::splitmix::mix;

/// The number of elements that the fingerprint of a sequence of floats depends on.
const FLOAT_SAMPLES: usize = 64;

/// The fingerprint of a sequence of fingerprints, in their order.
pub fn of_sequence(fingerprints: impl IntoIterator<Item = u64>) -> u64 {
    fingerprints.into_iter().fold(0, |sum, fingerprint| mix(sum.wrapping_add(1)) ^ mix(fingerprint))
}

/// The fingerprint of exactly these bytes.
pub fn of_bytes(bytes: &[u8]) -> u64 {
    mix((bytes.len() as u64) << 32 | u64::from(crc32fast::hash(bytes)))
}

/// The fingerprint of encoded items, in any order.
pub fn of_items<'a>(items: impl Iterator<Item = &'a [u8]>) -> u64 {
    let of_item = |item: &[u8]| {
        let (words, rest) = item.as_chunks::<8>();
        let rest = rest.iter().fold(item.len() as u64, |word, byte| word << 8 | u64::from(*byte));
        words.iter().fold(mix(rest), |sum, word| mix(sum ^ u64::from_le_bytes(*word)))
    };
    items.map(of_item).fold(0, u64::wrapping_add)
}

/// The fingerprint of a sample of `f64` elements. It ignores rounding errors.
pub fn of_f64_bytes(bytes: &[u8]) -> u64 {
    of_floats(bytes.as_chunks::<8>().0, f64::from_ne_bytes, 12)
}

/// The fingerprint of a sample of `f32` elements. It ignores rounding errors.
pub fn of_f32_bytes(bytes: &[u8]) -> u64 {
    of_floats(bytes.as_chunks::<4>().0, |element| f32::from_ne_bytes(element).into(), 4)
}

fn of_floats<T: Copy>(elements: &[T], decode: impl Fn(T) -> f64, mantissa_bits: u32) -> u64 {
    // The constants move round numbers, and zero, away from the points at which the leading bits change.
    let leading_bits = |value: f64| (value * 0.739_085_133 + 0.027_182_818).abs().to_bits() >> (52 - mantissa_bits);
    let sample = elements.iter().step_by((elements.len() / FLOAT_SAMPLES) | 1);
    of_sequence(sample.map(|element| leading_bits(decode(*element))).chain([elements.len() as u64]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_values(values: impl Iterator<Item = f64>) -> u64 {
        of_f64_bytes(&values.flat_map(f64::to_ne_bytes).collect::<Vec<u8>>())
    }

    #[test]
    fn floats_may_differ_in_their_last_bit_but_not_in_their_order() {
        let values = || (0..1_000).map(f64::from);
        assert_eq!(of_values(values()), of_values(values().map(f64::next_down)));
        assert_ne!(of_values(values()), of_values(values().rev()));
    }

    #[test]
    fn items_may_differ_in_their_order_but_not_in_their_bytes() {
        let of = |items: [&str; 2]| of_items(items.into_iter().map(str::as_bytes));
        assert_eq!(of(["a", "a long item"]), of(["a long item", "a"]));
        assert_ne!(of(["a", "a long item"]), of(["a", "A long item"]));
    }
}
