//! Task inputs and outputs, either *live* (deserialized Rust objects) or *encoded*, and their codec.
//!
//! An output stays live on its worker, and is encoded only when it is transferred or spilled. Postcard encodes the
//! structure (the *head*). Each [`Buffer`] is carried out of band, as in pickle protocol 5, so bulk data is not copied.
//! `checked` encodes the values of users' types, which postcard alone may not carry.

mod buffer_writer;
pub(crate) mod checked;
mod output_type;
// Public for the Python host, whose processes share values in the same way.
#[doc(hidden)]
pub mod shared;

use std::any::Any;
use std::cell::RefCell;
use std::fmt;
use std::io::{BufWriter, Write};
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_codec::{AnyValue, Form, ReaderType};

pub use self::output_type::{OutputType, TaskOutput};
use crate::deep::{self, TooDeep};
use crate::size::{self, Refused};

/// The size of the write buffer in bytes. Without it, the encoder would write single bytes.
const WRITE_BYTES: usize = 32 * 1024;

/// A type that can be a task's argument or result: every owned, thread-safe serde type.
pub trait Data: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Clone + Send + Sync + 'static> Data for T {}

/// Errors of encoding and decoding a value. Nothing was changed, and a retry fails in the same way.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The value's `Serialize` failed, or postcard has no encoding for the value.
    #[error("a value of type {type_name} cannot be encoded: {source}")]
    Encode {
        /// The Rust type.
        type_name: &'static str,
        /// The error that postcard gave.
        source: postcard::Error,
    },
    /// The value's type has no encoding.
    #[error("a value of type {type_name} cannot be encoded: {source}")]
    NoEncoding {
        /// The Rust type.
        type_name: &'static str,
        /// The cause.
        source: Refused,
    },
    /// The bytes are not an encoding of the type, or they were written as another type.
    #[error("{nbytes} bytes are not an encoding of {type_name}: {}", checked::describe_cause(source))]
    Decode {
        /// The Rust type.
        type_name: &'static str,
        /// The number of bytes.
        nbytes: u64,
        /// The error that postcard gave.
        source: postcard::Error,
    },
    /// The value nests too deeply to be encoded or decoded.
    #[error("a value of type {type_name} cannot be encoded or decoded: {source}")]
    TooDeep {
        /// The Rust type.
        type_name: &'static str,
        /// The limit that was exceeded.
        source: TooDeep,
    },
    /// A live value has another type than the requested one.
    #[error("the value has the type {found}, but {expected} was asked for")]
    Type {
        /// The requested type.
        expected: &'static str,
        /// The value's type.
        found: &'static str,
    },
    /// An output was requested by a name or a number, as another type than it has.
    #[error("{problem}, so it cannot be read as {expected}")]
    OtherType {
        /// The requested type.
        expected: &'static str,
        /// The output, its type, and the difference.
        problem: String,
    },
}

/// A serialized value, as it is transferred and spilled. The buffers are out of band.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encoded {
    /// The postcard encoding, in which each [`Buffer`] is replaced by its number.
    pub head: Bytes,
    /// The buffers, in the order of their numbers.
    pub buffers: Vec<Bytes>,
}

impl Encoded {
    /// The size in bytes, buffers included.
    pub fn nbytes(&self) -> u64 {
        self.head.len() as u64 + self.buffers.iter().map(|buffer| buffer.len() as u64).sum::<u64>()
    }

    /// Encodes `value` with postcard, whether or not its type can read that. [`Value::encode`] makes sure of it.
    pub fn of<T: Serialize + ?Sized>(value: &T) -> Result<Encoded, CodecError> {
        let type_name = std::any::type_name::<T>();
        let encoded = deep::with_retry(|| {
            let scope = BufferModeGuard::enter(BufferMode::OutOfBand(Vec::new()));
            deep::to_vec(value).map(|head| Encoded { head: head.into(), buffers: scope.leave() })
        });
        encoded
            .map_err(|source| CodecError::TooDeep { type_name, source })?
            .map_err(|source| CodecError::Encode { type_name, source })
    }

    /// Writes the head of the encoding of `value` to `out` without holding all of it in memory, and returns the
    /// buffers. An error of `out` is reported as if the value could not be encoded, since the codec cannot carry it:
    /// `out` has to remember its error.
    pub fn write<T: Serialize + ?Sized>(value: &T, out: &mut dyn Write) -> Result<Vec<Bytes>, CodecError> {
        let scope = BufferModeGuard::enter(BufferMode::OutOfBand(Vec::new()));
        // A partly written head cannot be retried on another stack, so use the deep stack from the start.
        deep::on_deep_stack(u64::MAX, || deep::to_io(value, BufWriter::with_capacity(WRITE_BYTES, out)))
            .map_err(|source| CodecError::Encode { type_name: std::any::type_name::<T>(), source })?;
        Ok(scope.leave())
    }

    /// Decodes the value. Its buffers are shared with `self`, not copied.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, CodecError> {
        let type_name = std::any::type_name::<T>();
        if let Form::ByPosition { layout: Some(_), .. } = Form::of(&self.head) {
            // The schema must not be read among the buffers.
            checked::full_layout_of::<T>();
        }
        let decoded = deep::with_retry(|| {
            // If there are no separate buffers, those of the value are in the head, as in a list that was put together
            // from encoded items.
            let buffers =
                if self.buffers.is_empty() { BufferMode::InBand } else { BufferMode::OutOfBand(self.buffers.clone()) };
            let _scope = BufferModeGuard::enter(buffers);
            starling_codec::decode_with(&self.head, deep::from_bytes)
        });
        decoded.map_err(|source| CodecError::TooDeep { type_name, source })?.map_err(|error| CodecError::Decode {
            type_name,
            nbytes: self.nbytes(),
            source: checked::cause_of(error, type_name),
        })
    }
}

/// How the bytes of a [`Buffer`] are serialized.
#[derive(Default)]
enum BufferMode {
    /// In band, as in every format but [`Encoded`].
    #[default]
    InBand,
    /// Out of band, in this list, by buffer index.
    OutOfBand(Vec<Bytes>),
    /// Omitted: only their length is written.
    LengthOnly,
}

thread_local! {
    /// The buffers of the value that this thread is encoding or decoding.
    static OUT_OF_BAND: RefCell<BufferMode> = const { RefCell::new(BufferMode::InBand) };
}

/// Runs `serialize` with each [`Buffer`] reduced to its length, as a map `{"bytes": 5}`, for people to read.
pub(crate) fn with_buffer_lengths<R>(serialize: impl FnOnce() -> R) -> R {
    let _scope = BufferModeGuard::enter(BufferMode::LengthOnly);
    serialize()
}

/// Runs `deserialize` with each [`Buffer`] read as plain bytes, as in every format but [`Encoded`].
pub(crate) fn with_in_band_buffers<R>(deserialize: impl FnOnce() -> R) -> R {
    let _scope = BufferModeGuard::enter(BufferMode::InBand);
    deserialize()
}

/// True if the value is being serialized for a person to read, so that bulk bytes are left out.
pub(crate) fn is_length_only() -> bool {
    OUT_OF_BAND.with_borrow(|buffers| matches!(buffers, BufferMode::LengthOnly))
}

/// Replaces the thread's buffers during a nested encoding, and restores them when it is dropped.
struct BufferModeGuard {
    outer: BufferMode,
}

impl BufferModeGuard {
    fn enter(buffers: BufferMode) -> BufferModeGuard {
        BufferModeGuard { outer: OUT_OF_BAND.replace(buffers) }
    }

    fn leave(self) -> Vec<Bytes> {
        match OUT_OF_BAND.take() {
            BufferMode::OutOfBand(buffers) => buffers,
            BufferMode::InBand | BufferMode::LengthOnly => Vec::new(),
        }
    }
}

impl Drop for BufferModeGuard {
    fn drop(&mut self) {
        OUT_OF_BAND.replace(std::mem::take(&mut self.outer));
    }
}

/// Bytes that are serialized out of band, without copying. Cloning shares them.
///
/// Encoding a `Vec<u8>` in a task's argument or result takes about a millisecond per MiB; a `Buffer` is free.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Buffer(pub Bytes);

impl std::ops::Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Buffer {
    fn from(bytes: Vec<u8>) -> Buffer {
        Buffer(bytes.into())
    }
}

impl From<Bytes> for Buffer {
    fn from(bytes: Bytes) -> Buffer {
        Buffer(bytes)
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({} bytes)", self.0.len())
    }
}

impl Serialize for Buffer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let number = OUT_OF_BAND.with_borrow_mut(|buffers| match buffers {
            BufferMode::OutOfBand(buffers) => {
                buffers.push(self.0.clone());
                Some(buffers.len() as u32 - 1)
            }
            BufferMode::InBand | BufferMode::LengthOnly => None,
        });
        match number {
            Some(number) => serializer.serialize_u32(number),
            None if is_length_only() => serializer.collect_map([("bytes", self.0.len())]),
            None => serializer.serialize_bytes(&self.0),
        }
    }
}

impl<'de> Deserialize<'de> for Buffer {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Buffer, D::Error> {
        if OUT_OF_BAND.with_borrow(|buffers| !matches!(buffers, BufferMode::OutOfBand(_))) {
            return deserializer.deserialize_byte_buf(BytesVisitor).map(Buffer);
        }
        let number = u32::deserialize(deserializer)?;
        OUT_OF_BAND
            .with_borrow(|buffers| match buffers {
                BufferMode::OutOfBand(buffers) => buffers.get(number as usize).cloned(),
                BufferMode::InBand | BufferMode::LengthOnly => None,
            })
            .map(Buffer)
            .ok_or_else(|| serde::de::Error::custom("a buffer is missing"))
    }
}

struct BytesVisitor;

impl Visitor<'_> for BytesVisitor {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Bytes, E> {
        Ok(bytes.into())
    }
}

/// A live value whose type is known only at run time.
pub trait LiveValue: Send + Sync + 'static {
    /// Encodes the value.
    fn encode(&self) -> Result<Encoded, CodecError>;
    /// Writes the head of the encoding to `out` and returns the buffers: see [`Encoded::write`].
    fn encode_to(&self, out: &mut dyn Write) -> Result<Vec<Bytes>, CodecError>;
    /// The approximate size in bytes: that of the encoding, estimated from a sample for long sequences.
    fn nbytes(&self) -> Result<u64, CodecError>;
    /// Appends the encoding as the next element of a list whose earlier elements are in `head` and `buffers`.
    fn append_encoded(&self, head: &mut Vec<u8>, buffers: &mut Vec<Bytes>) -> Result<(), CodecError>;
    /// The name of the Rust type.
    fn type_name(&self) -> &'static str;
    /// Turns the value into an [`Any`], for downcasting.
    fn into_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;
    /// The value and its type, if that is one that postcard may not carry.
    #[doc(hidden)]
    fn as_checked(&self) -> Option<(&dyn AnyValue, ReaderType)> {
        None
    }
}

impl<T: Data> LiveValue for T {
    fn encode(&self) -> Result<Encoded, CodecError> {
        Encoded::checked::<T, T>(self)
    }

    fn encode_to(&self, out: &mut dyn Write) -> Result<Vec<Bytes>, CodecError> {
        checked::write(self, out)
    }

    fn append_encoded(&self, head: &mut Vec<u8>, buffers: &mut Vec<Bytes>) -> Result<(), CodecError> {
        checked::append_element(self, head, buffers)
    }

    fn nbytes(&self) -> Result<u64, CodecError> {
        let type_name = std::any::type_name::<T>();
        let measured = deep::with_retry(|| {
            let _scope = BufferModeGuard::enter(BufferMode::InBand);
            size::estimate(self)
        });
        measured
            .map_err(|source| CodecError::TooDeep { type_name, source })?
            .map_err(|source| CodecError::NoEncoding { type_name, source })
    }

    fn type_name(&self) -> &'static str {
        std::any::type_name::<T>()
    }

    fn into_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }

    fn as_checked(&self) -> Option<(&dyn AnyValue, ReaderType)> {
        checked::schema_of::<T>().needs_check().then(|| (self as &dyn AnyValue, ReaderType::of::<T>()))
    }
}

/// A value, live or encoded. Cloning shares it.
#[derive(Clone)]
pub enum Value {
    /// An object in memory.
    Live(Arc<dyn LiveValue>),
    /// A value that was received and not decoded yet.
    Encoded(Encoded),
}

/// The sizes of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// The size of the whole value in bytes.
    pub(crate) nbytes: u64,
    /// The bytes that are in memory. A value may keep the others on disk itself.
    pub(crate) in_memory: u64,
}

impl Value {
    /// Wraps a live value.
    pub fn live<T: Data>(value: T) -> Value {
        Value::Live(Arc::new(value))
    }

    /// The approximate size in bytes. Fails if the value cannot be encoded.
    pub fn nbytes(&self) -> Result<u64, CodecError> {
        match self {
            Value::Live(live) => live.nbytes(),
            Value::Encoded(encoded) => Ok(encoded.nbytes()),
        }
    }

    /// The approximate size in bytes, and how much of it is in memory: a value may have put some of its data on disk
    /// itself.
    pub(crate) fn sizes(&self) -> Result<Sizes, CodecError> {
        let (nbytes, on_disk) = size::with_disk_bytes(|| self.nbytes());
        let nbytes = nbytes?;
        Ok(Sizes { nbytes, in_memory: nbytes.saturating_sub(on_disk) })
    }

    /// The encoding. Takes no time if the value is encoded already.
    pub fn encode(&self) -> Result<Encoded, CodecError> {
        match self {
            Value::Live(live) => live.encode(),
            Value::Encoded(encoded) => Ok(encoded.clone()),
        }
    }

    /// Drops the value on a stack that is large enough for its depth. For threads that run no tasks and have small
    /// stacks.
    pub(crate) fn drop_on_deep_stack(self) {
        if let Value::Live(live) = self
            && Arc::strong_count(&live) == 1
        {
            deep::on_deep_stack(u64::MAX, || drop(live));
        }
    }

    /// A clone for a task or a transfer. While any of its buffers is in use, [`is_shared`](Self::is_shared) is true for
    /// the original.
    pub(crate) fn clone_tracked(&self) -> Value {
        match self {
            Value::Live(live) => Value::Live(Arc::clone(live)),
            Value::Encoded(Encoded { head, buffers }) => Value::Encoded(Encoded {
                head: shared::clone_tracked(head),
                buffers: buffers.iter().map(shared::clone_tracked).collect(),
            }),
        }
    }

    /// True if the value has other references in this process, so that dropping it would free no memory. Buffers shared
    /// between live values are not detected.
    pub fn is_shared(&self) -> bool {
        match self {
            Value::Live(live) => Arc::strong_count(live) > 1,
            Value::Encoded(encoded) => {
                let mut parts = std::iter::once(&encoded.head).chain(&encoded.buffers);
                // `Bytes::is_unique` is always false for shared memory.
                parts.any(|part| !part.is_empty() && !part.is_unique() && shared::has_other_users(part).unwrap_or(true))
            }
        }
    }

    /// The object, shared if it is live, decoded if it is encoded.
    pub fn get<T: Data>(&self) -> Result<Arc<T>, CodecError> {
        match self {
            Value::Live(live) => {
                let found = live.type_name();
                Arc::clone(live)
                    .into_any()
                    .downcast::<T>()
                    .map_err(|_| CodecError::Type { expected: std::any::type_name::<T>(), found })
            }
            Value::Encoded(encoded) => encoded.decode().map(Arc::new),
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Live(live) => write!(f, "Live({})", live.type_name()),
            Value::Encoded(encoded) => write!(f, "Encoded({} bytes)", encoded.nbytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Chunk {
        name: String,
        data: Buffer,
        tail: Option<Buffer>,
    }

    fn chunk() -> Chunk {
        Chunk { name: "c".into(), data: vec![7; 1 << 20].into(), tail: Some(vec![1, 2].into()) }
    }

    #[test]
    fn buffers_stay_out_of_the_head_and_are_not_copied() {
        let value = chunk();
        let encoded = Encoded::of(&value).unwrap();
        assert_eq!(encoded.head.len(), 5);
        assert_eq!(encoded.buffers.len(), 2);
        assert_eq!(encoded.buffers[0].as_ptr(), value.data.0.as_ptr());
        let decoded: Chunk = encoded.decode().unwrap();
        assert_eq!(decoded, value);
        assert_eq!(decoded.data.0.as_ptr(), value.data.0.as_ptr());
    }

    #[test]
    fn streaming_and_in_memory_encodings_match() {
        let value = (vec![7_u32; 100_000], chunk());
        let mut head = Vec::new();
        let buffers = Encoded::write(&value, &mut head).unwrap();
        assert_eq!(Encoded { head: head.into(), buffers }, Encoded::of(&value).unwrap());
    }

    #[test]
    fn a_value_is_shared_while_a_clone_exists() {
        let value = Value::live(chunk());
        assert!(!value.is_shared());
        let encoded = value.encode().unwrap();
        // The live value holds the same buffers.
        assert!(Value::Encoded(encoded.clone()).is_shared());
        let copy = value.clone();
        assert!(value.is_shared());
        drop((copy, value));
        let encoded = Value::Encoded(encoded);
        assert!(!encoded.is_shared());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_value_in_shared_memory_is_spillable_unless_referenced_locally() {
        let buffer = Buffer::written(|out| out.write_all(&vec![7; 1 << 20])).unwrap();
        let value = Value::Encoded(Encoded::of(&buffer).unwrap());
        drop(buffer);
        assert!(!value.is_shared());
        let copy = value.clone();
        assert!(value.is_shared());
        drop(copy);
    }

    #[test]
    fn a_buffer_outside_of_an_encoding_is_plain_bytes() {
        let bytes = postcard::to_stdvec(&chunk()).unwrap();
        assert_eq!(postcard::from_bytes::<Chunk>(&bytes).unwrap(), chunk());
    }

    #[test]
    fn a_missing_buffer_is_an_error() {
        let mut encoded = Encoded::of(&chunk()).unwrap();
        encoded.buffers.pop();
        assert!(matches!(encoded.decode::<Chunk>(), Err(CodecError::Decode { .. })));
        // The error has restored the thread's state.
        assert_eq!(Encoded::of(&chunk()).unwrap().buffers.len(), 2);
    }

    #[test]
    fn a_live_value_of_another_type_is_an_error_that_names_both() {
        let error = Value::live(1_u32).get::<String>().unwrap_err();
        assert_eq!(error.to_string(), "the value has the type u32, but alloc::string::String was asked for");
    }

    #[test]
    fn the_size_of_a_live_value_counts_its_buffers() {
        let nbytes = Value::live(chunk()).nbytes().unwrap();
        assert!((1 << 20..(1 << 20) + 64).contains(&nbytes), "{nbytes}");
    }
}
