//! Chooses the encoding of a value, and reads both.

use std::collections::BTreeSet;

use postcard::ser_flavors::{ExtendFlavor, Size};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::check::{Check, DEPTH_MAX, MISMATCH, Place, WrittenVariant};
use crate::form::{Form, Naming, layout_trailer};
use crate::round_trip::ReaderType;
use crate::schema::Schema;
use crate::{AnyValue, cbor};

/// The reasons why a value is not encoded. The caller names its type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The value's `Serialize` has failed.
    #[error(transparent)]
    Postcard(#[from] postcard::Error),
    /// The value must go by name, which the caller has ruled out with [`Names::Never`].
    #[error("it needs the names of its fields or variants")]
    NeedsNames,
    /// The value must go by name, and would be changed by that.
    #[error("it needs the self-describing encoding, but {0}")]
    ByName(String),
}

/// The reasons why bytes are not decoded. The caller names the type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not postcard of the type.
    #[error(transparent)]
    Postcard(#[from] postcard::Error),
    /// The bytes are not CBOR of the type.
    #[error("{0}")]
    ByName(String),
    /// The type would misread the bytes.
    #[error("it was written as another type: {0}")]
    Conflict(String),
}

/// When [`append`] encodes a value by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names {
    /// A value that needs names is refused.
    Never,
    /// If its type would misread postcard.
    IfNeeded,
    /// The program has opted in. A value that only postcard can carry goes by position, with its layout.
    Always,
}

impl Names {
    /// The choice for a type that has or has not opted in to the encoding by name.
    pub fn for_opt_in(has_opted_in: bool) -> Names {
        if has_opted_in { Names::Always } else { Names::IfNeeded }
    }
}

/// Appends a value. An error leaves `bytes` unchanged.
pub fn append<T: Serialize + DeserializeOwned>(
    value: &T,
    names: Names,
    bytes: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    let start = bytes.len();
    if names == Names::Always
        && let Ok(named) = encode_by_name(ReaderType::of::<T>(), value, names)
    {
        bytes.extend(named);
        return Ok(());
    }
    let write = |check: &mut Check| check.write(value, ExtendFlavor::new(Appender(bytes))).map(drop);
    let written = try_by_position::<T, _>(value, Place::Alone, write);
    if written == Ok(Some(())) && Form::of(&bytes[start..]).naming().is_none() {
        // A reader that expects names may have other fields.
        if names == Names::Always
            && let Some(layout) = Schema::of::<T>().layout()
        {
            bytes.extend(layout_trailer(layout, bytes.len() - start));
        }
        return Ok(());
    }
    bytes.truncate(start);
    written?;
    bytes.extend(encode_by_name(ReaderType::of::<T>(), value, names)?);
    Ok(())
}

/// Encodes a value whose reader finds it by a name, and so may expect another type. It gets the layout of its type,
/// however plain that is, unless the layout would exceed `bytes_max`.
pub fn encode_with_layout<T: Serialize + DeserializeOwned>(
    value: &T,
    names: Names,
    bytes_max: usize,
) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    append(value, names, &mut bytes)?;
    if let (Form::ByPosition { layout: None, .. }, Some(layout)) = (Form::of(&bytes), Schema::of::<T>().full_layout()) {
        let trailer = layout_trailer(layout, bytes.len());
        if bytes.len() + trailer.len() <= bytes_max {
            bytes.extend(trailer);
        }
    }
    Ok(bytes)
}

/// The length from which a string of bytes is worth not being moved again.
const LARGE_BYTES: usize = 64 * 1024;
/// The capacity that is reserved behind such a string, so that the fields that follow it usually need no reallocation.
const SPARE_BYTES: usize = 4 * 1024;

struct Appender<'a>(&'a mut Vec<u8>);

impl Extend<u8> for Appender<'_> {
    #[inline]
    fn extend<I: IntoIterator<Item = u8>>(&mut self, bytes: I) {
        let bytes = bytes.into_iter();
        let (length, _) = bytes.size_hint();
        if length >= LARGE_BYTES {
            self.0.reserve(length + SPARE_BYTES);
        }
        self.0.extend(bytes);
    }
}

/// Lets `write` [write](Check::write) `value` as postcard. `None` if a `T` would not be read from that as it was sent.
#[inline]
pub fn try_by_position<T: Serialize + DeserializeOwned, R>(
    value: &dyn AnyValue,
    place: Place,
    write: impl FnOnce(&mut Check) -> postcard::Result<R>,
) -> postcard::Result<Option<R>> {
    let schema = Schema::of::<T>();
    let mut check = Check::new(schema, place, u32::MAX);
    match write(&mut check) {
        Ok(written) if check.doubtful_variants.is_empty() => Ok(Some(written)),
        Ok(written) => {
            let decode = |bytes: &[u8]| Some(Box::new(postcard::from_bytes::<T>(bytes).ok()?) as Decoded<'_>);
            Ok(arrive_as_themselves(schema, value, place, &check.doubtful_variants, &decode).then_some(written))
        }
        Err(MISMATCH | postcard::Error::SerializeSeqLengthUnknown) => Ok(None),
        Err(error) => Err(error),
    }
}

type Decoded<'a> = Box<dyn AnyValue + 'a>;

/// Returns false if a round trip changes one of these variants, as it does one with `skip_deserializing`. A value that
/// cannot be decoded here is not misread either.
fn arrive_as_themselves<'a>(
    schema: &'static Schema,
    value: &dyn AnyValue,
    place: Place,
    variants: &[WrittenVariant],
    decode: &dyn Fn(&[u8]) -> Option<Decoded<'a>>,
) -> bool {
    let is_verified = |variant| schema.verified_variants.read().contains(variant);
    if variants.iter().all(is_verified) {
        return true;
    }
    let bytes = Check::new(schema, place, DEPTH_MAX).write(value, ExtendFlavor::new(Vec::new()));
    let Some(arrived) = bytes.ok().and_then(|bytes| decode(&bytes)) else { return true };
    let mut check = Check::new(schema, place, DEPTH_MAX);
    // A hash table may come back in another order.
    let is_same = check.write(&*arrived, Size::default()).is_ok()
        && BTreeSet::from_iter(&check.doubtful_variants) == BTreeSet::from_iter(variants);
    if is_same {
        schema.verified_variants.write().extend(variants);
    }
    is_same
}

/// The marked CBOR of a value that will be read as this type.
pub fn encode_by_name(reader: ReaderType, value: &dyn AnyValue, names: Names) -> Result<Vec<u8>, EncodeError> {
    let naming = naming_for(names)?;
    vet(reader.schema, value, DEPTH_MAX)?;
    let cbor = cbor::encode(&value).map_err(EncodeError::ByName)?;
    if reader.schema.needs_round_trip {
        check_round_trip(reader, value, &cbor)?;
    }
    Ok(naming.mark(&cbor))
}

/// As [`encode_by_name`], for a list of such values.
pub fn encode_list_by_name(reader: ReaderType, values: &[&dyn AnyValue], names: Names) -> Result<Vec<u8>, EncodeError> {
    let naming = naming_for(names)?;
    for value in values {
        vet(reader.schema, *value, DEPTH_MAX - 1)?;
        if reader.schema.needs_round_trip {
            check_round_trip(reader, *value, &cbor::encode(value).map_err(EncodeError::ByName)?)?;
        }
    }
    Ok(naming.mark(&cbor::encode(&values).map_err(EncodeError::ByName)?))
}

fn check_round_trip(reader: ReaderType, value: &dyn AnyValue, cbor: &[u8]) -> Result<(), EncodeError> {
    reader.check_round_trip(value, cbor).map_err(|error| EncodeError::ByName(error.to_string()))
}

fn naming_for(names: Names) -> Result<Naming, EncodeError> {
    match names {
        Names::Never => Err(EncodeError::NeedsNames),
        Names::IfNeeded => Ok(Naming::Fallback),
        Names::Always => Ok(Naming::OptIn),
    }
}

fn vet(schema: &'static Schema, value: &dyn AnyValue, depth_max: u32) -> Result<(), EncodeError> {
    Check::new(schema, Place::Alone, depth_max)
        .vet_for_cbor(value)
        .map_err(|reason| EncodeError::ByName(reason.to_owned()))
}

/// Decodes a value of any form.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_with(bytes, |postcard| postcard::from_bytes(postcard))
}

/// As [`decode`], with this decoder for postcard.
pub fn decode_with<T: DeserializeOwned>(
    bytes: &[u8],
    from_postcard: impl FnOnce(&[u8]) -> postcard::Result<T>,
) -> Result<T, DecodeError> {
    match Form::of(bytes) {
        Form::ByName { cbor, .. } => cbor::decode(cbor).map_err(DecodeError::ByName),
        Form::ByPosition { postcard, layout } => {
            match layout.and_then(|layout| Schema::of::<T>().find_conflict(layout)) {
                Some(conflict) => Err(DecodeError::Conflict(conflict)),
                None => Ok(from_postcard(postcard)?),
            }
        }
    }
}
