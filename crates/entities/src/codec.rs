//! Encodes states, messages and answers as CBOR. Its named fields keep their meaning when a type's definition changes.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The largest size of an encoded message or answer.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Bytes, String> {
    let mut bytes = Vec::with_capacity(32);
    ciborium::into_writer(value, &mut bytes).map_err(|error| match error {
        ciborium::ser::Error::Value(why) => why,
        ciborium::ser::Error::Io(error) => error.to_string(),
    })?;
    Ok(bytes.into_boxed_slice().into())
}

/// Encodes a message or an answer, and checks its size.
pub(crate) fn encode_message<T: Serialize>(value: &T) -> Result<Bytes, String> {
    let bytes = encode(value)?;
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(format!("it has {} bytes, and the limit is {MESSAGE_BYTES_MAX}", bytes.len()));
    }
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    use ciborium::de::Error;
    ciborium::from_reader(bytes).map_err(|error| match error {
        Error::Semantic(_, why) => why,
        Error::RecursionLimitExceeded => "it is nested too deeply".to_owned(),
        Error::Io(_) | Error::Syntax(_) => "it is not valid CBOR".to_owned(),
    })
}
