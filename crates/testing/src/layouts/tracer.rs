//! Traces the serde layout of a type, with a deserializer that supplies dummy values and records each request.
//!
//! `serde-reflection` 0.6 cannot replace this module. It identifies types by their unqualified names, so it rejects a
//! message with two types of one name, such as the quorum's `Entry`, or with two different `Result`s. And it visits all
//! variants only of the root enum, so each test would have to name every nested enum, even private ones of other crates.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::value::{Error, U32Deserializer};
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, Visitor};

/// The depth from which collections are empty, so that recursion terminates.
const DEPTH_MAX: usize = 24;

type FieldNames = &'static [&'static str];

/// One line for each struct and each variant in `T`, however deeply nested.
///
/// # Panics
/// If `T` has no fixed layout, or rejects the dummy values.
pub fn layout_of<T: Deserialize<'static>>() -> BTreeSet<String> {
    let mut tracer = Tracer::default();
    for _ in 0..100_000 {
        T::deserialize(&mut tracer).expect("the type has a fixed layout");
        tracer.types.clear();
        if tracer.visits.values().all(|(visits, variants)| visits >= variants) {
            return tracer.lines;
        }
    }
    panic!("some variants were not reached: {:?}", tracer.visits);
}

#[derive(Default)]
struct Tracer {
    lines: BTreeSet<String>,
    /// The visit count and variant count of each enum. Each visit takes the next variant.
    visits: BTreeMap<&'static str, (usize, usize)>,
    /// The types that have been read inside of the current one.
    types: Vec<String>,
    depth: usize,
}

impl Tracer {
    /// Reads a value, and returns it with a description of its parts, which may have names.
    fn parts<T>(&mut self, names: FieldNames, read: impl FnOnce(&mut Tracer) -> T) -> (T, String) {
        let start = self.types.len();
        self.depth += 1;
        let value = read(self);
        self.depth -= 1;
        let named = |(position, part): (usize, &str)| {
            names.get(position).map_or_else(String::new, |name| format!("{name}: ")) + part
        };
        let parts = self.types.split_off(start);
        (value, parts.iter().map(String::as_str).enumerate().map(named).collect::<Vec<_>>().join(", "))
    }

    /// Reads a value of an anonymous type, which is described inline.
    fn inline<T>(&mut self, name: &str, read: impl FnOnce(&mut Tracer) -> T) -> T {
        let (value, parts) = self.parts(&[], read);
        self.types.push(format!("{name}({parts})"));
        value
    }

    /// Reads a value of a named type, which gets its own line.
    fn named<T>(&mut self, name: &str, read: impl FnOnce(&mut Tracer) -> T) -> T {
        let (value, parts) = self.parts(&[], read);
        self.lines.insert(format!("{name} {parts}"));
        self.types.push(name.to_owned());
        value
    }

    fn fields<'de, V: Visitor<'de>>(&mut self, names: FieldNames, visitor: V) -> Result<V::Value, Error> {
        let (value, parts) = self.parts(names, |tracer| visitor.visit_seq(ItemAccess(tracer, names.len())));
        self.types.push(format!("{{ {parts} }}"));
        value
    }

    fn collection(&mut self) -> ItemAccess<'_> {
        let len = usize::from(self.depth < DEPTH_MAX);
        ItemAccess(self, len)
    }
}

macro_rules! leaves {
    ($($method:ident $visit:ident($($value:expr)?),)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.types.push(stringify!($visit).replace("visit_", "").replace("borrowed_", ""));
            visitor.$visit($($value)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Tracer {
    type Error = Error;

    leaves! {
        deserialize_bool visit_bool(true), deserialize_char visit_char('a'), deserialize_unit visit_unit(),
        deserialize_u8 visit_u8(1), deserialize_u16 visit_u16(1), deserialize_u32 visit_u32(1),
        deserialize_u64 visit_u64(1), deserialize_u128 visit_u128(1),
        deserialize_i8 visit_i8(1), deserialize_i16 visit_i16(1), deserialize_i32 visit_i32(1),
        deserialize_i64 visit_i64(1), deserialize_f32 visit_f32(1.0), deserialize_f64 visit_f64(1.0),
        deserialize_str visit_borrowed_str(""), deserialize_string visit_str(""),
        deserialize_bytes visit_borrowed_bytes(&[]), deserialize_byte_buf visit_bytes(&[]),
    }

    serde::forward_to_deserialize_any! { unit_struct identifier ignored_any }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(de::Error::custom(format!("{} has no known layout", std::any::type_name::<V::Value>())))
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.inline("option", |tracer| visitor.visit_some(tracer))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.inline("list", |tracer| visitor.visit_seq(tracer.collection()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.inline("map", |tracer| visitor.visit_map(tracer.collection()))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.inline("", |tracer| visitor.visit_seq(ItemAccess(tracer, len)))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, Error> {
        self.named(name, |tracer| visitor.visit_newtype_struct(tracer))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, name: &str, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.named(name, |tracer| tracer.deserialize_tuple(len, visitor))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &str,
        fields: FieldNames,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.named(name, |tracer| tracer.fields(fields, visitor))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        variants: FieldNames,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (visits, _) = self.visits.entry(std::any::type_name::<V::Value>()).or_insert((0, variants.len()));
        let index = *visits % variants.len();
        *visits += 1;
        self.named(name, |tracer| {
            tracer.inline(&format!("{index:02} {}", variants[index]), |tracer| {
                visitor.visit_enum(VariantTracer(tracer, index as u32))
            })
        })
    }
}

/// A list or map with this many items left.
struct ItemAccess<'a>(&'a mut Tracer, usize);

impl<'de> de::SeqAccess<'de> for ItemAccess<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(remaining) = self.1.checked_sub(1) else { return Ok(None) };
        self.1 = remaining;
        seed.deserialize(&mut *self.0).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for ItemAccess<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.0)
    }
}

/// The variant with this index.
struct VariantTracer<'a>(&'a mut Tracer, u32);

impl<'de> de::EnumAccess<'de> for VariantTracer<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::<Error>::new(self.1))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for VariantTracer<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(ItemAccess(self.0, len))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: FieldNames, visitor: V) -> Result<V::Value, Error> {
        self.0.fields(fields, visitor)
    }
}
