//! Tests that the fuzzing harness detects typical decoder bugs.

use super::*;

watch_allocations!();

fn decoder(decode: fn(&[u8])) -> Decoder {
    Decoder { name: "starling_nothing::decoder", target: "mesh", decode, samples: || vec![b"\x02\0\0\0ab".to_vec()] }
}

fn claimed_length(bytes: &[u8]) -> usize {
    bytes.first_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize)
}

#[test]
#[should_panic(expected = "fails on")]
fn an_unchecked_index_fails() {
    decoder(|bytes| _ = bytes[4..][..claimed_length(bytes)].len()).check_mutations();
}

#[test]
#[should_panic(expected = "fails on")]
fn an_allocation_by_a_claimed_length_fails() {
    decoder(|bytes| _ = std::hint::black_box(Vec::<u8>::new()).try_reserve(claimed_length(bytes))).check_mutations();
}

#[test]
#[should_panic(expected = "must have the line `use starling_nothing as _;`")]
fn a_target_without_the_crate_of_the_decoder_fails() {
    decoder(|_| ()).check_target();
}
