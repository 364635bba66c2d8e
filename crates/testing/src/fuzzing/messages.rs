//! Samples and checks for types that postcard encodes.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::mutation::Rng;

/// More than any message has variants.
const VARIANTS_MAX: u8 = 32;

/// The number of invented values with the same first byte, and of the attempts to find them.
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
    assert_eq!(postcard::from_bytes(&encoded).map(|again: T| encode(&again)), Ok(encoded));
    Some(value)
}

/// Decodes values up to the first damaged one.
pub fn sequence<'a, T: Deserialize<'a>>(mut bytes: &'a [u8]) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || {
        let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
        bytes = rest;
        Some(value)
    })
}

/// Values of a type, with several of each variant. They are decoded from random bytes that are mostly 0 or 1, so their
/// lists are short and their ids often equal.
pub fn invent<T: DeserializeOwned>() -> Vec<T> {
    let mut rng = Rng::default();
    let mut small_byte = || {
        let end = *rng.choose(&[2, 2, 2, 2, 2, 2, 4, 16]);
        rng.below(end) as u8
    };
    let (mut values, mut seen) = (Vec::new(), BTreeSet::new());
    for first in 0..VARIANTS_MAX {
        let mut pool: Vec<u8> = (0..ATTEMPTS_PER_VARIANT + 512).map(|_| small_byte()).collect();
        let decoded = (0..ATTEMPTS_PER_VARIANT).filter_map(|start| {
            pool[start] = first;
            let (value, rest) = postcard::take_from_bytes(&pool[start..]).ok()?;
            seen.insert(pool[start..pool.len() - rest.len()].to_vec()).then_some(value)
        });
        values.extend(decoded.take(VALUES_PER_VARIANT));
    }
    assert!(!values.is_empty(), "no {} was found: write its samples", std::any::type_name::<T>());
    values
}

/// The encodings of the values of [`invent`].
pub fn invent_encoded<T: Serialize + DeserializeOwned>() -> Vec<Vec<u8>> {
    invent::<T>().iter().map(encode).collect()
}

/// Inputs for a machine: the steps of a sound run, with a few of the others at random places.
pub fn sessions<T: Serialize>(sound: &[T], others: &[T]) -> Vec<Vec<u8>> {
    let mut rng = Rng::default();
    let session = |others: &[T]| {
        let mut steps: Vec<&T> = sound.iter().collect();
        others.iter().for_each(|other| steps.insert(steps.len() - rng.below(sound.len()), other));
        encode_all(steps)
    };
    others.chunks(4).map(session).chain([encode_all(sound)]).collect()
}
