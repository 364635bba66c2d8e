//! Records read from JSON and typed file formats, and their deserialization into a closure's parameter type.

use std::fmt;

use serde::de::value::{StrDeserializer, StringDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, IgnoredAny, VariantAccess, Visitor,
};
use serde::{Deserialize, Serialize};

use super::cell::Cell;

/// A record as it is passed to a sink.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The content of the record.
    pub content: Content<'a>,
    /// True if the record is deserialized as a `Result<_, String>`, so that invalid records become items too.
    pub errors_as_items: bool,
    /// The path of its file.
    pub path: &'a str,
    /// The position of the record in its file.
    pub place: RecordPosition,
}

/// The position of a record in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordPosition {
    /// The record starts at this byte.
    Byte(u64),
    /// The record has this number, from 1.
    Row(u64),
}

impl fmt::Display for RecordPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordPosition::Byte(offset) => write!(f, "byte {offset}"),
            RecordPosition::Row(number) => write!(f, "row {number}"),
        }
    }
}

/// The content of a record.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// JSON text.
    Json(&'a [u8]),
    /// Fields.
    Cell(&'a Cell),
}

/// An owned copy of a raw record, stored by [`Collect`](super::Collect).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredRecord {
    place: RecordPosition,
    content: StoredContent,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum StoredContent {
    Json(Vec<u8>),
    Cell(Cell),
}

impl StoredRecord {
    /// The stored record, which comes from the file at `path`.
    pub fn record<'a>(&'a self, path: &'a str, errors_as_items: bool) -> Record<'a> {
        let content = match &self.content {
            StoredContent::Json(text) => Content::Json(text),
            StoredContent::Cell(cell) => Content::Cell(cell),
        };
        Record { content, errors_as_items, path, place: self.place }
    }
}

impl Record<'_> {
    /// Deserializes the record as an `A`, or describes the mismatch.
    pub fn take<A: DeserializeOwned>(&self) -> Result<A, String> {
        if !self.errors_as_items {
            return match self.content {
                Content::Json(text) => serde_json::from_slice(text).map_err(|error| format_json_error(&error)),
                Content::Cell(cell) => A::deserialize(cell).map_err(|error| error.to_string()),
            };
        }
        let result = match self.content {
            Content::Json(text) => json_result(text).map_err(|error| format_json_error(&error)),
            Content::Cell(cell) => A::deserialize(ResultDeserializer(Ok(cell))).map_err(|error| error.to_string()),
        };
        result.or_else(|message| {
            let message = format!("{}, {}: {message}", self.path, self.place);
            let invalid: ResultDeserializer<StringDeserializer<serde::de::value::Error>> =
                ResultDeserializer(Err(message));
            A::deserialize(invalid).map_err(|error| error.to_string())
        })
    }

    /// Fails if the record is malformed, as far as that is known without a type.
    pub fn check(&self) -> Result<(), String> {
        match self.content {
            Content::Json(text) if !self.errors_as_items => {
                serde_json::from_slice::<IgnoredAny>(text).map(drop).map_err(|error| format_json_error(&error))
            }
            _ => Ok(()),
        }
    }

    /// An owned copy, for deserializing later.
    pub fn stored(&self) -> StoredRecord {
        let content = match self.content {
            Content::Json(text) => StoredContent::Json(text.to_vec()),
            Content::Cell(cell) => StoredContent::Cell(cell.clone()),
        };
        StoredRecord { place: self.place, content }
    }
}

fn json_result<A: DeserializeOwned>(text: &[u8]) -> serde_json::Result<A> {
    let mut input = serde_json::Deserializer::from_slice(text);
    let result = A::deserialize(ResultDeserializer(Ok(&mut input)))?;
    input.end()?;
    Ok(result)
}

/// The error's column and message, without its line: a record that is a line is always line 1.
fn format_json_error(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let message = text.rsplit_once(" at line ").map_or(&*text, |(message, _)| message);
    format!("column {}: {message}", error.column())
}

/// A deserializer of a `Result<_, String>`.
struct ResultDeserializer<D>(Result<D, String>);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for ResultDeserializer<D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, D::Error> {
        Err(D::Error::custom("keeping invalid records requires a Result as the item type"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        visitor.visit_enum(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de, D: Deserializer<'de>> EnumAccess<'de> for ResultDeserializer<D> {
    type Error = D::Error;
    type Variant = ResultDeserializer<D>;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, ResultDeserializer<D>), D::Error> {
        let name = if self.0.is_ok() { "Ok" } else { "Err" };
        Ok((seed.deserialize(StrDeserializer::new(name))?, self))
    }
}

impl<'de, D: Deserializer<'de>> VariantAccess<'de> for ResultDeserializer<D> {
    type Error = D::Error;

    fn unit_variant(self) -> Result<(), D::Error> {
        Err(D::Error::custom("a Result has a value"))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, D::Error> {
        match self.0 {
            Ok(input) => seed.deserialize(input),
            Err(message) => seed.deserialize(StringDeserializer::new(message)),
        }
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, D::Error> {
        self.unit_variant().and(Err(D::Error::custom("a Result has one value")))
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], _: V) -> Result<V::Value, D::Error> {
        self.unit_variant().and(Err(D::Error::custom("a Result has one value")))
    }
}
