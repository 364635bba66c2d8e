//! Encodes the values of users' types through the checks of [`starling_codec`].
//!
//! A value by position has its buffers out of band, and its layout behind its head. A value by name is all head.

use std::any::type_name;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_codec::{
    AnyValue, Check, DecodeError, EncodeError, Form, Names, Place, ReaderType, Schema, encode_by_name,
    encode_list_by_name, layout_trailer, try_by_position,
};

use super::{BufferMode, BufferModeGuard, CodecError, Data, Encoded, LiveValue};
use crate::deep;
use crate::size::Refused;

/// [`CodecError::Decode`] has only an error of postcard. These two, which postcard's decoder never returns, stand for
/// the other causes.
const CONFLICT: postcard::Error = postcard::Error::DeserializeBadEncoding;
const NAMES_DIFFER: postcard::Error = postcard::Error::DeserializeBadCrc;

impl Encoded {
    /// Encodes `value` so that it arrives as a `T`, or is refused.
    #[doc(hidden)]
    pub fn checked<T: Data, V: Serialize + ?Sized>(value: &V) -> Result<Encoded, CodecError> {
        let _scope = BufferModeGuard::enter(BufferMode::InBand);
        let write = |check: &mut Check| {
            let (mut head, scope) = (Vec::new(), BufferModeGuard::enter(BufferMode::OutOfBand(Vec::new())));
            deep::append_checked(value, check, &mut head).map(|()| (head, scope.leave()))
        };
        let written = deep::with_retry(|| try_by_position::<T, _>(&value, Place::Alone, write));
        let written = written.map_err(|source| CodecError::TooDeep { type_name: type_name::<T>(), source })?;
        finish(written, &value, ReaderType::of::<T>()).map_err(|error| encode_error(error, type_name::<T>()))
    }

    /// Gives a value of a plain type `T` its layout too, for a reader that finds the value by a name. Does nothing if
    /// the value would then exceed `nbytes_max`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_full_layout<T: Data>(self, nbytes_max: usize) -> Encoded {
        let (Form::ByPosition { layout: None, .. }, Some(layout)) = (Form::of(&self.head), full_layout_of::<T>())
        else {
            return self;
        };
        let trailer = layout_trailer(layout, self.head.len());
        if self.nbytes() + trailer.len() as u64 > nbytes_max as u64 {
            return self;
        }
        Encoded { head: [&self.head[..], &trailer].concat().into(), buffers: self.buffers }
    }
}

/// A head by position with its buffers. `None` if it would be misread.
type Written = Option<(Vec<u8>, Vec<Bytes>)>;

fn finish(
    written: postcard::Result<Written>,
    value: &dyn AnyValue,
    reader: ReaderType,
) -> Result<Encoded, EncodeError> {
    match written?.filter(|(head, _)| Form::of(head).naming().is_none()) {
        Some((mut head, buffers)) => {
            append_layout(&mut head, reader.schema().layout());
            Ok(Encoded { head: head.into(), buffers })
        }
        None => Ok(Encoded { head: encode_by_name(reader, value, Names::IfNeeded)?.into(), buffers: Vec::new() }),
    }
}

fn append_layout(head: &mut Vec<u8>, layout: Option<&[u8]>) {
    if let Some(layout) = layout {
        let trailer = layout_trailer(layout, head.len());
        // Doubling the capacity of a large head would waste memory.
        head.reserve_exact(trailer.len());
        head.extend(trailer);
    }
}

/// The schema of a type, in which each [`Buffer`](super::Buffer) is plain bytes.
pub(super) fn schema_of<T: DeserializeOwned>() -> &'static Schema {
    super::with_in_band_buffers(Schema::of::<T>)
}

/// The layout of any type, in which each [`Buffer`](super::Buffer) is plain bytes. `None` if it is too large.
pub(super) fn full_layout_of<T: DeserializeOwned>() -> Option<&'static [u8]> {
    super::with_in_band_buffers(|| Schema::of::<T>().full_layout())
}

/// As [`Encoded::write`], with the head of [`Encoded::checked`].
pub(super) fn write<T: Data>(value: &T, out: &mut dyn Write) -> Result<Vec<Bytes>, CodecError> {
    let (schema, type_name) = (schema_of::<T>(), type_name::<T>());
    if !schema.needs_check() {
        return Encoded::write(value, out);
    }
    let _scope = BufferModeGuard::enter(BufferMode::InBand);
    // What is written cannot be taken back, so the check comes first.
    let measure = |check: &mut Check| {
        let _scope = BufferModeGuard::enter(BufferMode::OutOfBand(Vec::new()));
        deep::measure_checked(value, check)
    };
    let measured = deep::with_retry(|| try_by_position::<T, _>(value, Place::Alone, measure));
    let measured = measured.map_err(|source| CodecError::TooDeep { type_name, source })?;
    let (buffers, rest) = match measured.map_err(|source| CodecError::Encode { type_name, source })? {
        Some(head_bytes) => {
            (Encoded::write(value, out)?, schema.layout().map(|layout| layout_trailer(layout, head_bytes)))
        }
        None => {
            let head = encode_by_name(ReaderType::of::<T>(), value, Names::IfNeeded);
            (Vec::new(), Some(head.map_err(|error| encode_error(error, type_name))?))
        }
    };
    let write_error = |_| CodecError::Encode { type_name, source: postcard::Error::SerializeBufferFull };
    out.write_all(&rest.unwrap_or_default()).map_err(write_error)?;
    Ok(buffers)
}

/// [`LiveValue::append_encoded`]. The error is [`CodecError::NoEncoding`] if the list must go by name.
pub(super) fn append_element<T: Data>(
    value: &T,
    head: &mut Vec<u8>,
    buffers: &mut Vec<Bytes>,
) -> Result<(), CodecError> {
    let (start, type_name) = (head.len(), type_name::<T>());
    let _scope = BufferModeGuard::enter(BufferMode::InBand);
    let written = try_by_position::<T, _>(value, Place::InList, |check| {
        let scope = BufferModeGuard::enter(BufferMode::OutOfBand(std::mem::take(buffers)));
        let written = deep::append_checked(value, check, head);
        *buffers = scope.leave();
        written
    });
    if written == Ok(Some(())) {
        return Ok(());
    }
    head.truncate(start);
    written.map_err(|source| CodecError::Encode { type_name, source })?;
    Err(CodecError::NoEncoding { type_name, source: Refused("postcard cannot encode it without loss".to_owned()) })
}

/// Puts together the encoding of a list, from values of one type that is known only at run time.
pub(crate) struct ListEncoder {
    head: Vec<u8>,
    buffers: Vec<Bytes>,
    /// The elements, if their type is one that postcard may not carry.
    checked: Vec<Arc<dyn LiveValue>>,
    needs_names: bool,
}

impl ListEncoder {
    pub(crate) fn new(length: usize) -> postcard::Result<ListEncoder> {
        Ok(ListEncoder {
            head: postcard::to_stdvec(&length)?,
            buffers: Vec::new(),
            checked: Vec::new(),
            needs_names: false,
        })
    }

    pub(crate) fn push(&mut self, element: Arc<dyn LiveValue>) -> Result<(), CodecError> {
        let is_checked = element.as_checked().is_some();
        if !self.needs_names {
            match element.append_encoded(&mut self.head, &mut self.buffers) {
                Err(CodecError::NoEncoding { .. }) if is_checked => self.needs_names = true,
                appended => appended?,
            }
        }
        self.checked.extend(is_checked.then_some(element));
        Ok(())
    }

    /// Adds an element of a built-in type.
    pub(crate) fn push_postcard(&mut self, element: &[u8]) {
        self.head.extend_from_slice(element);
    }

    pub(crate) fn finish(mut self) -> Result<Encoded, CodecError> {
        let (elements, readers): (Vec<_>, Vec<_>) =
            self.checked.iter().filter_map(|element| element.as_checked()).unzip();
        if self.needs_names {
            let _scope = BufferModeGuard::enter(BufferMode::InBand);
            let head = encode_list_by_name(readers[0], &elements, Names::IfNeeded);
            let head = head.map_err(|error| encode_error(error, (*self.checked[0]).type_name()))?;
            return Ok(Encoded { head: head.into(), buffers: Vec::new() });
        }
        append_layout(&mut self.head, readers.first().and_then(|reader| reader.schema().list_layout()));
        Ok(Encoded { head: self.head.into(), buffers: self.buffers })
    }
}

pub(crate) fn encode_error(error: EncodeError, type_name: &'static str) -> CodecError {
    match error {
        EncodeError::Postcard(source) => CodecError::Encode { type_name, source },
        refusal => CodecError::NoEncoding { type_name, source: Refused(refusal.to_string()) },
    }
}

/// The source of a [`CodecError::Decode`]. The log has the details that it cannot carry.
pub(super) fn cause_of(error: DecodeError, type_name: &str) -> postcard::Error {
    match error {
        DecodeError::Postcard(error) => error,
        DecodeError::Conflict(_) => CONFLICT,
        DecodeError::ByName(reason) => {
            tracing::warn!(type_name, ?reason, "a value in the self-describing encoding cannot be decoded");
            NAMES_DIFFER
        }
    }
}

pub(super) fn describe_cause(cause: &postcard::Error) -> String {
    match *cause {
        CONFLICT => "they were written as another type, or with other fields or variants, or with those in another \
                     order, which the log names: use the same type in both programs, and give a renamed variant a \
                     `#[serde(alias)]`"
            .to_owned(),
        NAMES_DIFFER => "its fields or variants do not fit those that were written, which the log names".to_owned(),
        _ => cause.to_string(),
    }
}
