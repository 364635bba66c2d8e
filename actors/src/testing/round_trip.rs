//! Checks a user's value with the encoding of messages.

use std::any::type_name;
use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_codec::Names;
use starling_remote::MESSAGE_BYTES_MAX;

/// Checks that a value would arrive unchanged on another node, as an actor's message or reply. Messages within a node
/// are not encoded, so a test with one node does not notice a type that cannot travel.
///
/// The encoding is chosen for each value, so check each variant, and optional fields with and without a value.
///
/// # Errors
/// The value would be refused, or its copy differs from it.
pub fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> Result<(), RoundTripError> {
    let type_name = type_name::<T>();
    let mut bytes = Vec::new();
    starling_codec::append(value, Names::IfNeeded, &mut bytes)
        .map_err(|error| RoundTripError::Encode { type_name, message: error.to_string() })?;
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(RoundTripError::TooLarge { type_name, size: bytes.len() as u64 });
    }
    let copy: T = starling_codec::decode(&bytes)
        .map_err(|error| RoundTripError::Decode { type_name, message: error.to_string() })?;
    if copy != *value {
        return Err(RoundTripError::Changed { sent: format!("{value:?}"), arrived: format!("{copy:?}") });
    }
    Ok(())
}

/// The reasons why a value fails its [`round_trip`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RoundTripError {
    /// The sender would refuse the value.
    #[error("{type_name} cannot be encoded: {message}")]
    #[non_exhaustive]
    Encode {
        /// The Rust type.
        type_name: &'static str,
        /// The cause.
        message: String,
    },
    /// The value exceeds the limit of a message.
    #[error("{type_name} has {size} bytes, and a message may have {MESSAGE_BYTES_MAX}: send it in parts")]
    #[non_exhaustive]
    TooLarge {
        /// The Rust type.
        type_name: &'static str,
        /// The encoded size, in bytes.
        size: u64,
    },
    /// The receiver would refuse the value.
    #[error("{type_name} cannot be decoded: {message}; its `Deserialize` must read what its `Serialize` writes")]
    #[non_exhaustive]
    Decode {
        /// The Rust type.
        type_name: &'static str,
        /// The cause.
        message: String,
    },
    /// The receiver would get another value.
    #[error("{sent} arrives as {arrived}: check the type's serde attributes, or its `Serialize` and `Deserialize`")]
    #[non_exhaustive]
    Changed {
        /// The value, as `Debug` prints it.
        sent: String,
        /// Its copy, as `Debug` prints it.
        arrived: String,
    },
}
