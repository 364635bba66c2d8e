//! CBOR, whose named fields keep their meaning when a type's definition changes.

use std::cell::Cell;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cbor_reader::Reader;
use crate::check::{Check, DEPTH_MAX, Place};
use crate::default_fields::{DefaultFields, find_lost_field};
use crate::round_trip::ReaderType;

/// The largest scratch buffer that a thread keeps.
const SCRATCH_BYTES_MAX: usize = 64 * 1024;

/// The error is the reason why the value cannot be encoded.
pub fn encode<T: Serialize>(value: &T) -> Result<Bytes, String> {
    with_scratch(|scratch| match ciborium::into_writer(value, &mut *scratch) {
        Ok(()) => Ok(Bytes::copy_from_slice(scratch)),
        Err(ciborium::ser::Error::Value(why)) => Err(why),
        Err(ciborium::ser::Error::Io(error)) => Err(error.to_string()),
    })
}

/// As [`encode`], and refuses a value that would be read as another. `known_good` is the encoding of an earlier value
/// that has passed, or empty. The same bytes need fewer checks.
pub fn encode_checked<T: Serialize + DeserializeOwned>(value: &T, known_good: &[u8]) -> Result<Bytes, String> {
    let reader = ReaderType::of::<T>();
    let encoded = encode(value)?;
    let is_known = encoded == known_good;
    // `Some(None)` has the bytes of `None`, so equal bytes do not prove that it is absent.
    if is_known && !reader.schema.may_lose_some {
        return Ok(encoded);
    }
    if let Err(doubt) = Check::new(reader.schema, Place::Alone, DEPTH_MAX).vet_for_cbor(value) {
        // The type may make up for the loss, as one that reads a `null` as `Some(None)` does.
        reader.check_round_trip(value, &encoded).map_err(|_| doubt)?;
    } else if reader.schema.needs_round_trip && !is_known {
        reader.check_round_trip(value, &encoded).map_err(|error| error.to_string())?;
    }
    Ok(encoded)
}

/// Decodes the first item, and ignores any bytes after it. The error is the reason why the item is not a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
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

/// As [`decode`], and refuses a message with a field that `T` would ignore, unless that field is in `defaults`.
///
/// Ignored fields are also found under `flatten` and in tagged enums. They are not found within untagged enums, the
/// keys of maps, the values of a flattened map or `Option`, or a type that reads a generic value and picks from it.
pub fn decode_refusing_unknown<T: DeserializeOwned>(bytes: &[u8], defaults: &DefaultFields) -> Result<T, String> {
    let value = decode(bytes)?;
    match find_lost_field::<T>(bytes, defaults) {
        Some(name) => Err(format!("this program does not know its field `{name}`")),
        None => Ok(value),
    }
}

/// The length of the first item, in bytes. `None` if the item is incomplete, malformed or nested too deeply to decode.
pub fn item_length(bytes: &[u8]) -> Option<usize> {
    Reader::new(bytes).skip().ok().map(<[u8]>::len)
}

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
