//! A serializer that hashes a value, so that two values of any type can be compared.
//!
//! It sees more than CBOR keeps: each `Some`, the names of types, and the widths of numbers. It ignores the order of
//! maps and sequences, since hash tables come back in another order.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Error;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::ser::{self, Serialize, Serializer};

use crate::AnyValue;

/// The longest name of a field that an error quotes, in characters. The key of a map counts as a name.
const NAME_CHARS_MAX: usize = 64;

/// All fields and map entries that have one name at one depth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FieldId {
    /// The number of CBOR maps around the field's own map.
    depth: u32,
    name_digest: u64,
}

impl FieldId {
    pub(super) fn named(depth: u32, name: &str) -> FieldId {
        FieldId { depth, name_digest: digest_of_text(name) }
    }
}

/// How much a [`Summary`] records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    DigestOnly,
    Fields,
}

/// The hashes of a value.
#[derive(Default)]
pub(super) struct Summary {
    /// `None` if the value's `Serialize` has failed.
    pub(super) digest: Option<u64>,
    /// Filled only with [`Detail::Fields`].
    fields: BTreeMap<FieldId, FieldSummary>,
}

#[derive(Default)]
struct FieldSummary {
    /// Empty for a key that has no string.
    name: String,
    /// The number of occurrences, including those that `skip_serializing_if` has omitted.
    count: usize,
    digest_sum: u64,
}

impl Summary {
    /// Summarizes a value without the `ignored` fields.
    pub(super) fn of(value: &dyn AnyValue, ignored: &BTreeSet<FieldId>, detail: Detail) -> Summary {
        let mut recorder = Recorder { ignored, detail, fields: BTreeMap::new(), last_text: String::new() };
        let digest = value.serialize(Digester { recorder: &mut recorder, depth: 0 }).ok();
        Summary { digest, fields: recorder.fields }
    }

    pub(super) fn count_of(&self, field: FieldId) -> usize {
        self.fields.get(&field).map_or(0, |summary| summary.count)
    }

    /// The fields that the copy has as often, but with other values. The deepest come first.
    pub(super) fn changed_fields<'a>(&'a self, copy: &'a Summary) -> impl Iterator<Item = FieldId> + 'a {
        self.fields.iter().rev().filter_map(|(field, own)| {
            let copied = copy.fields.get(field)?;
            (copied.count == own.count && copied.digest_sum != own.digest_sum).then_some(*field)
        })
    }

    /// The name of a field that the copy has lost, or else of one that it has changed.
    pub(super) fn name_of_difference(&self, copy: &Summary) -> Option<&str> {
        let lost = self.fields.keys().copied().find(|field| copy.count_of(*field) < self.count_of(*field));
        let field = lost.or_else(|| self.changed_fields(copy).next())?;
        Some(self.fields.get(&field)?.name.as_str()).filter(|name| !name.is_empty())
    }
}

fn digest_of(parts: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    hasher.finish()
}

fn digest_of_text(text: &str) -> u64 {
    digest_of(("str", text))
}

/// The state of one pass over a value.
struct Recorder<'a> {
    ignored: &'a BTreeSet<FieldId>,
    detail: Detail,
    fields: BTreeMap<FieldId, FieldSummary>,
    /// With [`Detail::Fields`], the start of the last string. After the key of a map, that is the entry's name.
    last_text: String,
}

/// The serializer of one value within the whole. It returns the value's digest.
struct Digester<'r, 'a> {
    recorder: &'r mut Recorder<'a>,
    /// The number of CBOR maps around the value.
    depth: u32,
}

impl<'r, 'a> Digester<'r, 'a> {
    /// CBOR has a map around the content of a variant.
    fn enter_variant(self) -> Self {
        Digester { depth: self.depth + 1, ..self }
    }

    fn begin(self, kind: impl Hash) -> Result<Parts<'r, 'a>, Error> {
        Ok(Parts { recorder: self.recorder, depth: self.depth, digest: digest_of(kind), key: (0, String::new()) })
    }
}

macro_rules! primitives {
    ($($method:ident: $type:ty,)*) => {$(
        fn $method(self, value: $type) -> Result<u64, Error> {
            Ok(digest_of((stringify!($type), value)))
        }
    )*};
}

impl<'r, 'a> Serializer for Digester<'r, 'a> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts<'r, 'a>;
    type SerializeTuple = Parts<'r, 'a>;
    type SerializeTupleStruct = Parts<'r, 'a>;
    type SerializeTupleVariant = Parts<'r, 'a>;
    type SerializeMap = Parts<'r, 'a>;
    type SerializeStruct = Parts<'r, 'a>;
    type SerializeStructVariant = Parts<'r, 'a>;

    primitives! {
        serialize_bool: bool,
        serialize_i8: i8,
        serialize_i16: i16,
        serialize_i32: i32,
        serialize_i64: i64,
        serialize_i128: i128,
        serialize_u8: u8,
        serialize_u16: u16,
        serialize_u32: u32,
        serialize_u64: u64,
        serialize_u128: u128,
        serialize_char: char,
        serialize_bytes: &[u8],
    }

    fn serialize_f32(self, value: f32) -> Result<u64, Error> {
        Ok(digest_of(("f32", (!value.is_nan()).then_some(value.to_bits()))))
    }

    fn serialize_f64(self, value: f64) -> Result<u64, Error> {
        Ok(digest_of(("f64", (!value.is_nan()).then_some(value.to_bits()))))
    }

    fn serialize_str(self, text: &str) -> Result<u64, Error> {
        if self.recorder.detail == Detail::Fields {
            self.recorder.last_text = text.chars().take(NAME_CHARS_MAX).collect();
        }
        Ok(digest_of_text(text))
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(digest_of("none"))
    }

    fn serialize_some<V: Serialize + ?Sized>(self, value: &V) -> Result<u64, Error> {
        Ok(digest_of(("some", value.serialize(self)?)))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(digest_of("unit"))
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<u64, Error> {
        Ok(digest_of(("unit", name)))
    }

    fn serialize_newtype_struct<V: Serialize + ?Sized>(self, name: &'static str, value: &V) -> Result<u64, Error> {
        Ok(digest_of(("newtype", name, value.serialize(self)?)))
    }

    fn serialize_unit_variant(self, enum_name: &'static str, _: u32, name: &'static str) -> Result<u64, Error> {
        Ok(digest_of((enum_name, name)))
    }

    fn serialize_newtype_variant<V: Serialize + ?Sized>(
        self,
        enum_name: &'static str,
        _: u32,
        name: &'static str,
        value: &V,
    ) -> Result<u64, Error> {
        Ok(digest_of((enum_name, name, value.serialize(self.enter_variant())?)))
    }

    fn serialize_tuple_variant(
        self,
        enum_name: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Parts<'r, 'a>, Error> {
        self.enter_variant().begin((enum_name, name))
    }

    fn serialize_struct_variant(
        self,
        enum_name: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Parts<'r, 'a>, Error> {
        self.enter_variant().begin((enum_name, name))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'r, 'a>, Error> {
        self.begin("seq")
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'r, 'a>, Error> {
        self.begin("map")
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'r, 'a>, Error> {
        self.begin("tuple")
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Parts<'r, 'a>, Error> {
        self.begin(("tuple", name))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Parts<'r, 'a>, Error> {
        self.begin(("struct", name))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The serializer of the fields or elements of one value.
struct Parts<'r, 'a> {
    recorder: &'r mut Recorder<'a>,
    depth: u32,
    digest: u64,
    /// In a map, the digest and the name of the key whose value comes next.
    key: (u64, String),
}

impl Parts<'_, '_> {
    fn digest_part<V: Serialize + ?Sized>(&mut self, depth: u32, value: &V) -> Result<u64, Error> {
        value.serialize(Digester { recorder: &mut *self.recorder, depth })
    }

    fn add_unordered(&mut self, digest: u64) {
        self.digest = self.digest.wrapping_add(digest);
    }

    /// Adds a field or an entry of a map. Its value is `None` if it is omitted.
    fn add_field<V: Serialize + ?Sized>(&mut self, field: FieldId, name: &str, value: Option<&V>) -> Result<(), Error> {
        if self.recorder.ignored.contains(&field) {
            return Ok(());
        }
        let value_digest = value.map(|value| self.digest_part(self.depth + 1, value)).transpose()?;
        let digest = digest_of((field.name_digest, value_digest));
        self.add_unordered(digest);
        if self.recorder.detail == Detail::Fields {
            let create = || FieldSummary { name: name.to_owned(), ..FieldSummary::default() };
            let summary = self.recorder.fields.entry(field).or_insert_with(create);
            summary.count += 1;
            summary.digest_sum = summary.digest_sum.wrapping_add(digest);
        }
        Ok(())
    }

    /// Hashes the sum again, so that the parts of nested values cannot stand in for each other.
    fn finish(self) -> Result<u64, Error> {
        Ok(digest_of(self.digest))
    }
}

impl ser::SerializeSeq for Parts<'_, '_> {
    type Ok = u64;
    type Error = Error;

    fn serialize_element<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<(), Error> {
        let digest = self.digest_part(self.depth, value)?;
        self.add_unordered(digest);
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        self.finish()
    }
}

impl ser::SerializeMap for Parts<'_, '_> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<V: Serialize + ?Sized>(&mut self, key: &V) -> Result<(), Error> {
        self.recorder.last_text.clear();
        let digest = self.digest_part(self.depth + 1, key)?;
        self.key = (digest, std::mem::take(&mut self.recorder.last_text));
        Ok(())
    }

    fn serialize_value<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<(), Error> {
        let (name_digest, name) = std::mem::take(&mut self.key);
        self.add_field(FieldId { depth: self.depth, name_digest }, &name, Some(value))
    }

    fn end(self) -> Result<u64, Error> {
        self.finish()
    }
}

macro_rules! tuples {
    ($($trait:ident::$method:ident,)*) => {$(
        impl ser::$trait for Parts<'_, '_> {
            type Ok = u64;
            type Error = Error;

            fn $method<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<(), Error> {
                let element = self.digest_part(self.depth, value)?;
                self.digest = digest_of((self.digest, element));
                Ok(())
            }

            fn end(self) -> Result<u64, Error> {
                self.finish()
            }
        }
    )*};
}

tuples! {
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field,
}

macro_rules! structs {
    ($($trait:ident,)*) => {$(
        impl ser::$trait for Parts<'_, '_> {
            type Ok = u64;
            type Error = Error;

            fn serialize_field<V: Serialize + ?Sized>(&mut self, name: &'static str, value: &V) -> Result<(), Error> {
                self.add_field(FieldId::named(self.depth, name), name, Some(value))
            }

            fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
                self.add_field::<()>(FieldId::named(self.depth, name), name, None)
            }

            fn end(self) -> Result<u64, Error> {
                self.finish()
            }
        }
    )*};
}

structs! { SerializeStruct, SerializeStructVariant, }
