//! A dynamically typed value for fields read from typed file formats, and its serde deserializer.

use std::fmt;

use serde::de::value::{MapAccessDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

/// The content of a field of an Avro, Parquet or XML file. Unlike the files' own types it can be sent between tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Cell {
    /// No value.
    Null,
    /// A boolean.
    Bool(bool),
    /// A signed number.
    Int(i64),
    /// An unsigned number.
    Uint(u64),
    /// A floating-point number.
    Float(f64),
    /// Text.
    Text(String),
    /// An untyped string that is parsed as the requested type, like a CSV field or an XML attribute. For an `Option`,
    /// the empty string is `None`.
    Loose(String),
    /// Bytes.
    Bytes(Vec<u8>),
    /// A list.
    List(Vec<Cell>),
    /// Values with names: a record or a map.
    Fields(Vec<(String, Cell)>),
}

/// A type mismatch while deserializing a [`Cell`], with the path of the offending field.
#[derive(Debug)]
pub struct CellTypeError {
    path: Vec<String>,
    message: String,
}

impl CellTypeError {
    fn in_field(mut self, field: &str) -> CellTypeError {
        self.path.insert(0, field.to_owned());
        self
    }
}

impl fmt::Display for CellTypeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "field {}: ", self.path.join("."))?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for CellTypeError {}

impl serde::de::Error for CellTypeError {
    fn custom<T: fmt::Display>(message: T) -> CellTypeError {
        CellTypeError { path: Vec::new(), message: message.to_string() }
    }
}

struct CellFields<'a> {
    rest: std::slice::Iter<'a, (String, Cell)>,
    current: Option<&'a (String, Cell)>,
}

impl<'de, 'a: 'de> MapAccess<'de> for CellFields<'a> {
    type Error = CellTypeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, CellTypeError> {
        self.current = self.rest.next();
        let key = |(name, _): &'a (String, Cell)| seed.deserialize(StrDeserializer::new(name));
        self.current.map(key).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, CellTypeError> {
        let (name, cell) = self.current.ok_or_else(|| CellTypeError::custom("a value without a name"))?;
        seed.deserialize(cell).map_err(|error| error.in_field(name))
    }
}

impl<'de, 'a: 'de> IntoDeserializer<'de, CellTypeError> for &'a Cell {
    type Deserializer = &'a Cell;

    fn into_deserializer(self) -> &'a Cell {
        self
    }
}

/// Generates methods that parse an untyped string as the requested numeric type.
macro_rules! parsed {
    ($($method:ident $visit:ident $type:ty),*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CellTypeError> {
            match self {
                Cell::Loose(text) => match text.parse::<$type>() {
                    Ok(value) => visitor.$visit(value),
                    Err(_) => visitor.visit_str(text),
                },
                other => other.deserialize_any(visitor),
            }
        })*
    };
}

impl<'de, 'a: 'de> Deserializer<'de> for &'a Cell {
    type Error = CellTypeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CellTypeError> {
        match self {
            Cell::Null => visitor.visit_unit(),
            Cell::Bool(value) => visitor.visit_bool(*value),
            Cell::Int(value) => visitor.visit_i64(*value),
            Cell::Uint(value) => visitor.visit_u64(*value),
            Cell::Float(value) => visitor.visit_f64(*value),
            Cell::Text(text) | Cell::Loose(text) => visitor.visit_borrowed_str(text),
            Cell::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Cell::List(cells) => visitor.visit_seq(SeqDeserializer::new(cells.iter())),
            Cell::Fields(fields) => visitor.visit_map(CellFields { rest: fields.iter(), current: None }),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CellTypeError> {
        match self {
            Cell::Null => visitor.visit_none(),
            Cell::Loose(text) if text.is_empty() => visitor.visit_none(),
            cell => visitor.visit_some(cell),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CellTypeError> {
        match self {
            Cell::Loose(text) => match text.as_str() {
                "true" | "True" | "1" => visitor.visit_bool(true),
                "false" | "False" | "0" => visitor.visit_bool(false),
                other => visitor.visit_str(other),
            },
            cell => cell.deserialize_any(visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CellTypeError> {
        match self {
            Cell::Bytes(bytes) => visitor.visit_seq(SeqDeserializer::new(bytes.iter().copied())),
            // A record may be read by the order of its fields, as in CSV files.
            Cell::Fields(fields) => visitor.visit_seq(SeqDeserializer::new(fields.iter().map(|(_, cell)| cell))),
            cell => cell.deserialize_any(visitor),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, CellTypeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, CellTypeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, CellTypeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, CellTypeError> {
        match self {
            Cell::Text(text) | Cell::Loose(text) => visitor.visit_enum(StrDeserializer::new(text)),
            Cell::Fields(fields) => {
                visitor.visit_enum(MapAccessDeserializer::new(CellFields { rest: fields.iter(), current: None }))
            }
            cell => cell.deserialize_any(visitor),
        }
    }

    parsed! {
        deserialize_i8 visit_i8 i8, deserialize_i16 visit_i16 i16, deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64, deserialize_i128 visit_i128 i128,
        deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64, deserialize_u128 visit_u128 u128,
        deserialize_f32 visit_f32 f32, deserialize_f64 visit_f64 f64
    }

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deserialize_cell<'a, T: Deserialize<'a>>(cell: &'a Cell) -> Result<T, String> {
        T::deserialize(cell).map_err(|error| error.to_string())
    }

    fn loose(text: &str) -> Cell {
        Cell::Loose(text.to_owned())
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Inner {
        at: Option<u8>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Outer {
        inner: Inner,
        kind: Kind,
        bytes: Vec<u8>,
        names: Vec<String>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Kind {
        Good,
    }

    fn outer(at: Cell) -> Cell {
        let fields = [
            ("ignored", Cell::List(vec![Cell::Null])),
            ("inner", Cell::Fields(vec![("at".to_owned(), at)])),
            ("kind", Cell::Text("Good".to_owned())),
            ("bytes", Cell::Bytes(vec![1, 2])),
            ("names", Cell::List(vec![Cell::Text("a".to_owned()), loose("b")])),
        ];
        Cell::Fields(fields.map(|(name, cell)| (name.to_owned(), cell)).into())
    }

    #[test]
    fn a_record_deserializes_into_a_struct_and_mismatches_name_the_field() {
        let expected = |at| Outer {
            inner: Inner { at },
            kind: Kind::Good,
            bytes: vec![1, 2],
            names: vec!["a".to_owned(), "b".to_owned()],
        };
        assert_eq!(deserialize_cell(&outer(Cell::Int(7))), Ok(expected(Some(7))));
        assert_eq!(deserialize_cell(&outer(loose("7"))), Ok(expected(Some(7))));
        assert_eq!(deserialize_cell(&outer(loose(""))), Ok(expected(None)));
        let error = deserialize_cell::<Outer>(&outer(Cell::Int(-1))).unwrap_err();
        assert_eq!(error, "field inner.at: invalid value: integer `-1`, expected u8");
        let error = deserialize_cell::<Outer>(&outer(loose("x"))).unwrap_err();
        assert_eq!(error, "field inner.at: invalid type: string \"x\", expected u8");
    }

    #[test]
    fn untyped_strings_parse_as_the_requested_type() {
        assert_eq!(deserialize_cell(&loose("-1.5")), Ok(-1.5));
        assert_eq!(deserialize_cell(&loose("True")), Ok(true));
        assert_eq!(deserialize_cell(&loose("12")), Ok("12".to_owned()));
        let row = Cell::Fields(vec![("a".to_owned(), loose("1")), ("b".to_owned(), loose("x"))]);
        assert_eq!(deserialize_cell(&row), Ok((1_u32, "x".to_owned())));
    }
}
