//! Encodes states, messages and answers as CBOR. Its named fields keep their meaning when a type's definition changes.

use std::cell::Cell;

use bytes::Bytes;
use ciborium::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The largest size of an encoded message or answer.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The largest scratch buffer that a thread keeps.
const SCRATCH_BYTES_MAX: usize = 64 * 1024;

/// Lends an empty buffer.
fn with_scratch<T>(function: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    thread_local!(static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) });
    let mut scratch = SCRATCH.try_with(Cell::take).unwrap_or_default();
    let result = function(&mut scratch);
    if scratch.capacity() <= SCRATCH_BYTES_MAX {
        scratch.clear();
        // An error means that the thread is ending.
        let _ = SCRATCH.try_with(|cell| cell.set(scratch));
    }
    result
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Bytes, String> {
    with_scratch(|scratch| match ciborium::into_writer(value, &mut *scratch) {
        Ok(()) => Ok(Bytes::copy_from_slice(scratch)),
        Err(ciborium::ser::Error::Value(why)) => Err(why),
        Err(ciborium::ser::Error::Io(error)) => Err(error.to_string()),
    })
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
    // Types that parse a string need all of it in the buffer.
    let decoded = with_scratch(|scratch| {
        scratch.resize(bytes.len(), 0);
        ciborium::de::from_reader_with_buffer(bytes, scratch)
    });
    decoded.map_err(|error| match error {
        Error::Semantic(_, why) => why,
        Error::RecursionLimitExceeded => "it is nested too deeply".to_owned(),
        Error::Io(_) | Error::Syntax(_) => "it is not valid CBOR".to_owned(),
    })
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
