//! Encodes states, messages and answers as CBOR.

use bytes::Bytes;
use ciborium::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_codec::DefaultFields;
pub(crate) use starling_codec::cbor::{decode, encode};

use crate::envelope::EncodedMessage;
use crate::registry::EntityType;

/// How the encoding of an `Err` begins: a map with one entry, and its key.
const ERR_PREFIX: &[u8; 5] = b"\xa1\x63Err";
/// The largest size of an encoded message or answer.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Encodes a value, and refuses one that would be read as another, by the name of its type. `known_good` is the
/// encoding of an earlier value of the type, or empty.
pub(crate) fn encode_checked<T: Serialize + DeserializeOwned>(value: &T, known_good: &[u8]) -> Result<Bytes, String> {
    starling_codec::cbor::encode_checked(value, known_good)
        .map_err(|reason| format!("a value of type {} cannot be encoded: {reason}", std::any::type_name::<T>()))
}

/// Encodes a message, and finds the fields that have their defaults. Only a durable receiver looks at them.
pub fn encode_message<T: Serialize + DeserializeOwned>(
    receiver: &EntityType,
    message: &T,
) -> Result<EncodedMessage, String> {
    let cbor = encode_checked(message, &[])?;
    let defaults = if receiver.is_durable() { DefaultFields::of::<T>(&cbor) } else { DefaultFields::default() };
    Ok(EncodedMessage { cbor, defaults })
}

/// Encodes an answer or a publication, and checks its size.
pub(crate) fn encode_bounded<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, String> {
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
    let error = decode(answer.strip_prefix(ERR_PREFIX)?).unwrap_or(Value::Null);
    Some(describe(&error))
}

/// Returns whether an answer is an `Err`, even if it cannot be encoded.
pub(crate) fn is_err<T: Serialize>(answer: &T) -> bool {
    let mut start = [0; ERR_PREFIX.len()];
    // The encoding fails at the latest when the buffer is full.
    let _ = ciborium::into_writer(answer, &mut start[..]);
    start == *ERR_PREFIX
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
