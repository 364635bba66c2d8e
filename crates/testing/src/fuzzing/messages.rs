//! Sample generation and round-trip checks for postcard-encoded types.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::mutation::Rng;

/// An upper bound on the number of variants of a message.
const VARIANTS_MAX: u8 = 32;

/// The number of generated values per variant tag, and the number of attempts to find them.
const VALUES_PER_VARIANT: usize = 8;
const ATTEMPTS_PER_VARIANT: usize = 300;

/// The encoding of a value.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("a message can be encoded")
}

/// The encodings of values, one after the other.
pub fn encode_all<T: Serialize>(values: impl IntoIterator<Item = T>) -> Vec<u8> {
    values.into_iter().flat_map(|value| encode(&value)).collect()
}

/// Decodes a value.
///
/// # Panics
/// If the value changes when it is encoded and decoded again.
pub fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let value: T = postcard::from_bytes(bytes).ok()?;
    let encoded = encode(&value);
    assert_eq!(postcard::from_bytes(&encoded).map(|decoded_again: T| encode(&decoded_again)), Ok(encoded));
    Some(value)
}

/// Decodes consecutive values, stopping at the first invalid one.
pub fn sequence<'a, T: Deserialize<'a>>(mut bytes: &'a [u8]) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || {
        let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
        bytes = rest;
        Some(value)
    })
}

/// Generates several values of each variant of a type. They are decoded from random bytes that are mostly 0 or 1, so
/// their lists are short and their ids often collide.
pub fn generate_values<T: DeserializeOwned>() -> Vec<T> {
    let mut rng = Rng::default();
    let mut small_byte = || {
        let end = *rng.choose(&[2, 2, 2, 2, 2, 2, 4, 16]);
        rng.below(end) as u8
    };
    let (mut values, mut seen) = (Vec::new(), BTreeSet::new());
    for variant_tag in 0..VARIANTS_MAX {
        let mut pool: Vec<u8> = (0..ATTEMPTS_PER_VARIANT + 512).map(|_| small_byte()).collect();
        let decoded = (0..ATTEMPTS_PER_VARIANT).filter_map(|start| {
            pool[start] = variant_tag;
            let (value, rest) = postcard::take_from_bytes(&pool[start..]).ok()?;
            seen.insert(pool[start..pool.len() - rest.len()].to_vec()).then_some(value)
        });
        values.extend(decoded.take(VALUES_PER_VARIANT));
    }
    assert!(!values.is_empty(), "no {} was found: write its samples", std::any::type_name::<T>());
    values
}

/// The encodings of the values of [`generate_values`].
pub fn generate_encoded<T: Serialize + DeserializeOwned>() -> Vec<Vec<u8>> {
    generate_values::<T>().iter().map(encode).collect()
}

/// Input sequences for a state machine: a valid run, with a few extra steps inserted at random positions.
pub fn sessions<T: Serialize>(valid_steps: &[T], extra_steps: &[T]) -> Vec<Vec<u8>> {
    let mut rng = Rng::default();
    let session = |extra_steps: &[T]| {
        let mut steps: Vec<&T> = valid_steps.iter().collect();
        extra_steps.iter().for_each(|extra| steps.insert(steps.len() - rng.below(valid_steps.len()), extra));
        encode_all(steps)
    };
    extra_steps.chunks(4).map(session).chain([encode_all(valid_steps)]).collect()
}
