//! Plain postcard, with one error type whose messages users can read.
//!
//! The library's errors are generic over the flavor, and print only the names of their variants. All other crates
//! therefore call it through this module.

use std::io::Write;

use ::postcard::ser_flavors::Flavor;
use ::postcard::{DecodeError, DeserializerError, SerializerError};
pub use ::postcard::{Deserializer, Serializer, de_flavors, ser_flavors};
use serde::{Deserialize, Serialize};

/// The result of encoding or decoding a value.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reasons why a value is not written as postcard, or not read from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The value's `Serialize` has returned an error.
    #[error("its `Serialize` has failed")]
    Serialize,
    /// A sequence or map has not stated its length.
    #[error("the length of a sequence or map is not known in advance")]
    UnknownLength,
    /// The flavor has refused bytes.
    #[error("its bytes cannot be written")]
    Output,
    /// A [`Check`](crate::Check) has stopped.
    #[error("its type would misread it")]
    Mismatch,
    /// More bytes were expected.
    #[error("the bytes end too early")]
    UnexpectedEnd,
    /// A number, a tag or a text is not valid.
    #[error("the bytes have an invalid number, tag or text")]
    Malformed,
    /// The type asks what comes next, which postcard does not record.
    #[error("the type needs a self-describing encoding")]
    SelfDescribing,
    /// The type's `Deserialize` has returned an error, for example for an unknown variant.
    #[error("the type's `Deserialize` has refused the value")]
    Deserialize,
    /// The layout of the bytes conflicts with the type.
    #[error(
        "they were written as another type, or with other fields or variants, or with those in another order, which \
         the log names: use the same type in both programs, and give a renamed variant a `#[serde(alias)]`"
    )]
    Conflict,
    /// The value was encoded by name, and the type cannot read those names.
    #[error("its fields or variants do not fit those that were written, which the log names")]
    NamesDiffer,
}

impl<Push, Finalize> From<SerializerError<Push, Finalize>> for Error {
    fn from(error: SerializerError<Push, Finalize>) -> Error {
        match error {
            SerializerError::PushError(_) | SerializerError::FinalizeError(_) => Error::Output,
            SerializerError::SeqLengthUnknown => Error::UnknownLength,
            _ => Error::Serialize,
        }
    }
}

impl<Pop, Finalize> From<DeserializerError<Pop, Finalize>> for Error {
    fn from(error: DeserializerError<Pop, Finalize>) -> Error {
        match error {
            DeserializerError::Decode(DecodeError::Pop(_)) => Error::UnexpectedEnd,
            DeserializerError::UnsupportedDeserAny
            | DeserializerError::UnsupportedDeserIdent
            | DeserializerError::UnsupportedDeserIgnoredAny => Error::SelfDescribing,
            DeserializerError::Custom(_) => Error::Deserialize,
            _ => Error::Malformed,
        }
    }
}

impl serde::ser::Error for Error {
    fn custom<T: std::fmt::Display>(_: T) -> Error {
        Error::Serialize
    }
}

/// Writes a value to a flavor.
#[inline]
pub fn serialize_with_flavor<T: Serialize + ?Sized, F: Flavor>(value: &T, flavor: F) -> Result<F::Output> {
    Ok(::postcard::serialize_with_flavor(value, flavor)?)
}

/// The encoding of a value.
#[inline]
pub fn to_vec<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>> {
    Ok(::postcard::to_vec(value)?)
}

/// Appends the encoding of a value. After an error, a part of it may be there.
#[inline]
pub fn append<T: Serialize + ?Sized>(value: &T, bytes: &mut Vec<u8>) -> Result<()> {
    serialize_with_flavor(value, bytes)
}

/// The length of the encoding of a value.
#[inline]
pub fn serialized_size<T: Serialize + ?Sized>(value: &T) -> Result<usize> {
    Ok(::postcard::serialized_size(value)?)
}

/// Decodes a value, and ignores any bytes after it.
#[inline]
pub fn from_bytes<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    Ok(::postcard::from_bytes(bytes)?)
}

/// Decodes a value, and returns the bytes after it.
#[inline]
pub fn take_from_bytes<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8])> {
    Ok(::postcard::take_from_bytes(bytes)?)
}

/// A flavor that writes to a stream, and flushes it at the end.
pub struct WriteFlavor<W>(pub W);

impl<W: Write> Flavor for WriteFlavor<W> {
    type Output = ();
    type PushError = std::io::Error;
    type FinalizeError = std::io::Error;

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.write_all(bytes)
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> std::io::Result<()> {
        self.0.write_all(&[byte])
    }

    fn finalize(mut self) -> std::io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufWriter;

    use super::*;

    #[test]
    fn each_failure_has_its_cause() {
        assert_eq!(from_bytes::<u32>(&[0x80]), Err(Error::UnexpectedEnd));
        assert_eq!(from_bytes::<bool>(&[2]), Err(Error::Malformed));
        assert_eq!(from_bytes::<std::num::NonZeroU8>(&[0]), Err(Error::Deserialize));
        assert_eq!(from_bytes::<serde_json::Value>(&[0]), Err(Error::SelfDescribing));
    }

    #[test]
    fn a_failed_flush_fails_the_write() {
        let mut space = [0; 2];
        assert_eq!(serialize_with_flavor("abc", WriteFlavor(BufWriter::new(&mut space[..]))), Err(Error::Output));
    }
}
