//! Encodes states, messages and answers as CBOR.

use bytes::Bytes;
use ciborium::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;
pub(crate) use starling_codec::cbor::{decode, encode};

/// The largest size of an encoded message or answer.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Encodes a value, and refuses one that would be read as another, by the name of its type. `known_good` is the
/// encoding of an earlier value of the type, or empty.
pub fn encode_checked<T: Serialize + DeserializeOwned>(value: &T, known_good: &[u8]) -> Result<Bytes, String> {
    starling_codec::cbor::encode_checked(value, known_good)
        .map_err(|reason| format!("a value of type {} cannot be encoded: {reason}", std::any::type_name::<T>()))
}

/// Encodes a message or an answer, and checks its size.
pub(crate) fn encode_message<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, String> {
    check_message_size(encode_checked(value, &[])?)
}

pub(crate) fn check_message_size(bytes: Bytes) -> Result<Bytes, String> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(format!("it has {} bytes, and the limit is {MESSAGE_BYTES_MAX}", bytes.len()));
    }
    Ok(bytes)
}

/// Describes the error in an encoded answer, if that is an `Err`.
pub(crate) fn describe_err(answer: &[u8]) -> Option<String> {
    /// A map with one entry, and its key.
    const ERR_PREFIX: &[u8] = b"\xa1\x63Err";
    let error = decode(answer.strip_prefix(ERR_PREFIX)?).unwrap_or(Value::Null);
    Some(describe(&error))
}

fn describe(value: &Value) -> String {
    let describe_entry = |(key, value): &(Value, Value)| format!("{}: {}", describe(key), describe(value));
    match value {
        Value::Text(text) => text.clone(),
        Value::Integer(number) => i128::from(*number).to_string(),
        Value::Array(elements) => Vec::from_iter(elements.iter().map(describe)).join(", "),
        Value::Map(entries) => Vec::from_iter(entries.iter().map(describe_entry)).join(", "),
        other => format!("{other:?}"),
    }
}
