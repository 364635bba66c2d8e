//! Decodes an altered message as ciborium would, and records what the type does with a marker in it.
//!
//! Behind its buffer, serde no longer calls the deserializer, but it still creates the deserializer's errors. So their
//! constructors see each refusal of the marker, even one that a flattened `Option` or an untagged enum then discards.

use std::any::{TypeId, type_name};
use std::cell::RefCell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ciborium::Value;
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, Expected, IntoDeserializer, Unexpected, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

/// A number that no real message is likely to have. It survives a conversion to `f32`.
pub(crate) const MARKER: f64 = -7.316_529e-29_f32 as f64;

thread_local!(static OUTCOME: RefCell<Outcome> = RefCell::default());

/// What has happened in one trial.
#[derive(Default)]
pub(super) struct Outcome {
    /// The error with which the decoding has ended.
    pub(super) error: Option<TrialError>,
    /// What the first visitor that refused the marker had expected.
    pub(super) expected: Option<String>,
    /// How the marker was asked for. Behind serde's buffer, this is the buffer's request.
    pub(super) request: Option<Request>,
    /// True if a visitor has refused a repeated field.
    pub(super) has_duplicate: bool,
}

/// A call of the deserializer.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) method: Method,
    pub(super) visitor: TypeId,
    /// The name of the type that the visitor builds.
    pub(super) type_name: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// `deserialize_ignored_any`.
    Ignore,
    /// `deserialize_struct`, `deserialize_map` or `deserialize_enum`.
    Fields,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an altered copy of a message was refused")]
pub(super) enum TrialError {
    Marker,
    Length,
    DuplicateField,
    MissingField,
    UnknownVariant { variants: &'static [&'static str] },
    Other,
}

impl de::Error for TrialError {
    fn custom<T: Display>(_: T) -> TrialError {
        TrialError::Other
    }

    fn invalid_type(unexpected: Unexpected<'_>, expected: &dyn Expected) -> TrialError {
        if unexpected != Unexpected::Float(MARKER) {
            return TrialError::Other;
        }
        let expected = expected.to_string();
        record(|outcome| _ = outcome.expected.get_or_insert(expected));
        TrialError::Marker
    }

    fn invalid_length(_: usize, _: &dyn Expected) -> TrialError {
        TrialError::Length
    }

    fn unknown_variant(_: &str, variants: &'static [&'static str]) -> TrialError {
        TrialError::UnknownVariant { variants }
    }

    fn missing_field(_: &'static str) -> TrialError {
        TrialError::MissingField
    }

    fn duplicate_field(_: &'static str) -> TrialError {
        record(|outcome| outcome.has_duplicate = true);
        TrialError::DuplicateField
    }
}

/// [`decode`] for one type.
pub(super) type DecodeFn = fn(&Value) -> Result<(), TrialError>;

pub(super) fn decode<T: DeserializeOwned>(message: &Value) -> Result<(), TrialError> {
    T::deserialize(Item(message)).map(drop)
}

pub(super) fn run(message: &Value, decode: DecodeFn) -> Outcome {
    // The type's code may itself encode a message, and so start a trial within this one.
    let mut outcome = Outcome::default();
    record(|current| std::mem::swap(current, &mut outcome));
    // No program has written this message, so even a panic only means that it does not fit.
    let result = catch_unwind(AssertUnwindSafe(|| decode(message))).unwrap_or(Err(TrialError::Other));
    record(|current| std::mem::swap(current, &mut outcome));
    Outcome { error: result.err(), ..outcome }
}

fn record(change: impl FnOnce(&mut Outcome)) {
    // An error means that the thread is ending.
    let _ = OUTCOME.try_with(|outcome| change(&mut outcome.borrow_mut()));
}

/// The deserializer of one item.
#[derive(Clone, Copy)]
struct Item<'a>(&'a Value);

impl<'a> Item<'a> {
    fn note_request<'de, V: Visitor<'de>>(self, method: Method) {
        if self.0.as_float() == Some(MARKER) {
            let request = Request { method, visitor: typeid::of::<V>(), type_name: type_name::<V::Value>() };
            record(|outcome| _ = outcome.request.get_or_insert(request));
        }
    }

    fn visit_integer<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
        if let Ok(number) = self.0.deserialized() {
            visitor.visit_u64(number)
        } else if let Ok(number) = self.0.deserialized() {
            visitor.visit_i64(number)
        } else if let Ok(number) = self.0.deserialized() {
            visitor.visit_u128(number)
        } else {
            visitor.visit_i128(self.0.deserialized().map_err(|_| TrialError::Other)?)
        }
    }

    fn entries<'de>(
        entries: &'a [(Value, Value)],
    ) -> MapDeserializer<'de, impl Iterator<Item = (Item<'a>, Item<'a>)>, TrialError> {
        MapDeserializer::new(entries.iter().map(|(key, value)| (Item(key), Item(value))))
    }
}

impl<'de> IntoDeserializer<'de, TrialError> for Item<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Ciborium calls the visitor's method for the requested type, and a handwritten visitor may have no other.
macro_rules! converting {
    ($($method:ident => $visit:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
            match self.0.deserialized() {
                Ok(converted) => visitor.$visit(converted),
                Err(_) => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Item<'_> {
    type Error = TrialError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
        self.note_request::<V>(Method::Other);
        match self.0 {
            Value::Null => visitor.visit_none(),
            Value::Bool(boolean) => visitor.visit_bool(*boolean),
            Value::Float(number) => visitor.visit_f64(*number),
            Value::Text(text) => visitor.visit_str(text),
            Value::Bytes(bytes) => visitor.visit_bytes(bytes),
            Value::Array(elements) => SeqDeserializer::new(elements.iter().map(Item)).deserialize_any(visitor),
            Value::Map(entries) => Item::entries(entries).deserialize_any(visitor),
            // Large integers have tags.
            _ => self.visit_integer(visitor),
        }
    }

    converting! {
        deserialize_i8 => visit_i64,
        deserialize_i16 => visit_i64,
        deserialize_i32 => visit_i64,
        deserialize_i64 => visit_i64,
        deserialize_i128 => visit_i128,
        deserialize_u128 => visit_u128,
        deserialize_char => visit_char,
        deserialize_string => visit_string,
    }

    forward_to_deserialize_any! { bool u8 u16 u32 u64 f32 f64 str bytes tuple tuple_struct identifier }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
        match self.0 {
            Value::Bytes(bytes) => visitor.visit_byte_buf(bytes.clone()),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
        match self.0 {
            Value::Bytes(bytes) => SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
        #[derive(Deserialize)]
        struct NoFields {}
        // Ciborium ignores the fields that a later program has given to a unit variant.
        if !self.0.is_null() {
            NoFields::deserialize(self)?;
        }
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, TrialError> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, TrialError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
        self.note_request::<V>(Method::Fields);
        self.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, TrialError> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, TrialError> {
        match self.0 {
            Value::Text(name) => visitor.visit_enum(StrDeserializer::new(name)),
            Value::Map(entries) if entries.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Item::entries(entries)))
            }
            _ => self.deserialize_map(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TrialError> {
        self.note_request::<V>(Method::Ignore);
        visitor.visit_unit()
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}
