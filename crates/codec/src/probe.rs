//! A deserializer that follows one path into a type, notes what the type asks for there, and fails.
//!
//! It jumps to a field by its name, and to a map's value without a key. So it builds no value, and no validation can
//! stop it. Only the earlier elements of a tuple cannot be skipped: they get placeholder values.

use std::any::type_name;
use std::cell::OnceCell;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::value::{StrDeserializer, U32Deserializer};
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde::{Deserialize, Serialize};

/// The largest number of types that a reader follows. Further ones are unknown.
pub const NODES_MAX: usize = 2_048;
/// The deepest nesting that a reader follows.
pub const DEPTH_MAX: usize = 48;
/// The number of elements of a tuple or array that a reader follows.
pub const ELEMENTS_MAX: usize = 32;

/// The deserializer of a placeholder value. The depth ends the recursion of a type whose first variant contains itself.
/// A custom impl may panic on a placeholder, so a program that cannot catch panics gets none.
const PLACEHOLDER: Probe<'static> = Probe::Placeholder { depth: if cfg!(panic = "unwind") { 16 } else { 0 } };

/// A step from a type to one inside it.
#[derive(Clone, Copy)]
pub enum ProbeStep {
    /// The element or variant at this position. A map has its key at 0 and its value at 1.
    Child(usize),
    /// The field that has the name at this index.
    Field(usize),
    /// The last step: asks a struct or enum which field or variant it takes this for.
    Identify(Identifier),
}

/// A way to name a field or variant.
#[derive(Clone, Copy)]
pub enum Identifier {
    /// The name or alias at this index.
    Name(usize),
    /// Its position.
    Position(usize),
}

/// A type in serde's data model, without the types inside it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants have serde's names")]
pub enum Shape {
    Primitive(String),
    Option,
    Seq,
    Map,
    Newtype,
    Tuple(u64),
    Struct(Vec<String>),
    Enum(Vec<String>),
}

/// The type at the end of a path.
#[derive(PartialEq, Eq, Hash)]
pub struct Discovery {
    /// What it asks a format for.
    pub shape: Shape,
    /// `None` for a type without a name.
    pub identity: Option<Identity>,
    /// The names in its shape.
    pub(crate) names: &'static [&'static str],
}

/// The name of a struct or enum, and the path of its visitor, which includes generic arguments. The path depends on the
/// compiler, so it is never sent.
pub type Identity = (&'static str, &'static str);

/// What a probe has found. It is empty if the path cannot be followed.
#[derive(Default)]
pub struct Finding {
    discovery: OnceCell<Discovery>,
    meaning: OnceCell<u64>,
    /// Set if the type is a primitive one.
    request: OnceCell<Request>,
}

/// How a primitive type asks a format for its value. It tells apart types that have the same [`Shape`].
#[derive(Clone, Copy)]
pub(crate) struct Request {
    /// The name of the `Deserializer`'s method.
    pub(crate) method: &'static str,
    /// The path of the type's visitor.
    pub(crate) visitor: &'static str,
}

impl Finding {
    /// The type at the end of the path.
    pub fn discovery(self) -> Option<Discovery> {
        self.discovery.into_inner()
    }

    pub(crate) fn request(&self) -> Option<Request> {
        self.request.get().copied()
    }

    /// The outcome of [`ProbeStep::Identify`]. It is equal for all identifiers of one field or variant.
    pub(crate) fn meaning(self) -> Option<u64> {
        self.meaning.into_inner()
    }
}

/// [`probe`] for one type.
pub type ProbeFn = fn(&[ProbeStep]) -> Finding;

/// Follows a path into `T`.
pub fn probe<T: DeserializeOwned>(path: &[ProbeStep]) -> Finding {
    let finding = Finding::default();
    // A custom impl may panic on a placeholder.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(T::deserialize(Probe::Follow { path, finding: &finding }))));
    finding
}

#[derive(Debug, thiserror::Error)]
#[error("the probe of a type's layout has ended")]
struct ProbeEnded;

impl de::Error for ProbeEnded {
    fn custom<T: Display>(_: T) -> ProbeEnded {
        ProbeEnded
    }
}

#[derive(Clone, Copy)]
enum Probe<'a> {
    Follow { path: &'a [ProbeStep], finding: &'a Finding },
    Placeholder { depth: u32 },
}

impl<'a> Probe<'a> {
    /// Enters a type. Returns the step to take, which a placeholder lacks, and the deserializer for what is inside.
    fn enter(
        self,
        identity: Option<Identity>,
        shape: &dyn Fn() -> Shape,
    ) -> Result<(Option<ProbeStep>, Probe<'a>), ProbeEnded> {
        self.enter_with_names(identity, &[], shape)
    }

    fn enter_with_names(
        self,
        identity: Option<Identity>,
        names: &'static [&'static str],
        shape: &dyn Fn() -> Shape,
    ) -> Result<(Option<ProbeStep>, Probe<'a>), ProbeEnded> {
        match self {
            Probe::Follow { path: [], finding } => {
                finding.discovery.get_or_init(|| Discovery { shape: shape(), identity, names });
                Err(ProbeEnded)
            }
            Probe::Follow { path: [step, path @ ..], finding } => Ok((Some(*step), Probe::Follow { path, finding })),
            Probe::Placeholder { depth: 0 } => Err(ProbeEnded),
            Probe::Placeholder { depth } => Ok((None, Probe::Placeholder { depth: depth - 1 })),
        }
    }

    /// A derived impl turns an identifier into a variant of a private enum, whose discriminant is its meaning.
    fn identify<'de, S: DeserializeSeed<'de>>(self, seed: S, identifier: Identifier, names: &[&str]) -> ProbeEnded {
        let identified = match identifier {
            Identifier::Name(index) => name_at(names, index).and_then(|name| seed.deserialize(name)),
            Identifier::Position(position) => seed.deserialize(U32Deserializer::new(position as u32)),
        };
        if let (Probe::Follow { finding, .. }, Ok(identified)) = (self, identified) {
            let mut hasher = DefaultHasher::new();
            std::mem::discriminant(&identified).hash(&mut hasher);
            finding.meaning.get_or_init(|| hasher.finish());
        }
        ProbeEnded
    }

    fn enter_primitive(self, name: &str) -> Result<(), ProbeEnded> {
        self.enter(None, &|| Shape::Primitive(name.to_owned())).map(drop)
    }

    fn note_request(self, method: &'static str, visitor: &'static str) {
        if let Probe::Follow { path: [], finding } = self {
            finding.request.get_or_init(|| Request { method, visitor });
        }
    }

    fn visit_tuple<'de, V: Visitor<'de>>(
        self,
        identity: Option<Identity>,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, ProbeEnded> {
        let (step, inner) = self.enter(identity, &|| Shape::Tuple(len as u64))?;
        visitor.visit_seq(Elements::new(step, inner, len))
    }

    fn visit_struct<'de, V: Visitor<'de>>(
        self,
        identity: Option<Identity>,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeEnded> {
        match self.enter_with_names(identity, fields, &|| Shape::Struct(to_strings(fields)))? {
            (step @ Some(ProbeStep::Field(_) | ProbeStep::Identify(_)), value) => {
                visitor.visit_map(Field { step, names: fields, value })
            }
            (step, inner) => visitor.visit_seq(Elements::new(step, inner, fields.len())),
        }
    }
}

fn name_at<'a>(names: &[&'a str], index: usize) -> Result<StrDeserializer<'a, ProbeEnded>, ProbeEnded> {
    names.get(index).copied().map(StrDeserializer::new).ok_or(ProbeEnded)
}

fn to_strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

macro_rules! primitives {
    ($($method:ident: $name:literal => $visit:ident($($placeholder:expr)?),)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeEnded> {
            self.note_request(stringify!($method), type_name::<V>());
            self.enter_primitive($name)?;
            visitor.$visit($($placeholder)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = ProbeEnded;

    // The placeholders are those that common types accept: `NonZero`, numbers as text, UUIDs.
    primitives! {
        deserialize_bool: "bool" => visit_bool(false),
        deserialize_i8: "i8" => visit_i8(1),
        deserialize_i16: "i16" => visit_i16(1),
        deserialize_i32: "i32" => visit_i32(1),
        deserialize_i64: "i64" => visit_i64(1),
        deserialize_i128: "i128" => visit_i128(1),
        deserialize_u8: "u8" => visit_u8(1),
        deserialize_u16: "u16" => visit_u16(1),
        deserialize_u32: "u32" => visit_u32(1),
        deserialize_u64: "u64" => visit_u64(1),
        deserialize_u128: "u128" => visit_u128(1),
        deserialize_f32: "f32" => visit_f32(1.0),
        deserialize_f64: "f64" => visit_f64(1.0),
        deserialize_char: "char" => visit_char('1'),
        deserialize_str: "string" => visit_str("1"),
        deserialize_string: "string" => visit_str("1"),
        deserialize_bytes: "bytes" => visit_bytes(&[1; 16]),
        deserialize_byte_buf: "bytes" => visit_bytes(&[1; 16]),
        deserialize_unit: "unit" => visit_unit(),
        // Postcard does not support these.
        deserialize_any: "any" => visit_unit(),
        deserialize_identifier: "any" => visit_unit(),
        deserialize_ignored_any: "any" => visit_unit(),
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, ProbeEnded> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeEnded> {
        match self.enter(None, &|| Shape::Option)? {
            (Some(_), inner) => visitor.visit_some(inner),
            (None, _) => visitor.visit_none(),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ProbeEnded> {
        let (_, inner) = self.enter(Some((name, type_name::<V>())), &|| Shape::Newtype)?;
        visitor.visit_newtype_struct(inner)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeEnded> {
        let (step, inner) = self.enter(None, &|| Shape::Seq)?;
        visitor.visit_seq(Elements::new(step, inner, 0))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, ProbeEnded> {
        self.visit_tuple(None, len, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, ProbeEnded> {
        self.visit_tuple(Some((name, type_name::<V>())), len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeEnded> {
        let (step, inner) = self.enter(None, &|| Shape::Map)?;
        visitor.visit_map(Entry { step, inner })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeEnded> {
        self.visit_struct(Some((name, type_name::<V>())), fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeEnded> {
        let identity = Some((name, type_name::<V>()));
        let (step, content) = self.enter_with_names(identity, variants, &|| Shape::Enum(to_strings(variants)))?;
        visitor.visit_enum(Variant { step, names: variants, content })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// A sequence of placeholders, and then the element on the path, if there is a path.
struct Elements<'a> {
    placeholders: usize,
    placeholder: Probe<'a>,
    last: Option<Probe<'a>>,
}

impl<'a> Elements<'a> {
    fn new(step: Option<ProbeStep>, inner: Probe<'a>, len: usize) -> Elements<'a> {
        match step {
            Some(ProbeStep::Child(position) | ProbeStep::Field(position)) => {
                Elements { placeholders: position, placeholder: PLACEHOLDER, last: Some(inner) }
            }
            Some(ProbeStep::Identify(_)) | None => Elements { placeholders: len, placeholder: inner, last: None },
        }
    }
}

impl<'de> SeqAccess<'de> for Elements<'_> {
    type Error = ProbeEnded;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, ProbeEnded> {
        let next = if self.placeholders > 0 { Some(self.placeholder) } else { self.last.take() };
        self.placeholders = self.placeholders.saturating_sub(1);
        next.map(|element| seed.deserialize(element)).transpose()
    }
}

/// A struct with only one of its fields.
struct Field<'a> {
    /// Taken by the first key.
    step: Option<ProbeStep>,
    names: &'static [&'static str],
    value: Probe<'a>,
}

impl<'de> MapAccess<'de> for Field<'_> {
    type Error = ProbeEnded;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ProbeEnded> {
        match self.step.take() {
            Some(ProbeStep::Field(index)) => seed.deserialize(name_at(self.names, index)?).map(Some),
            Some(ProbeStep::Identify(identifier)) => Err(self.value.identify(seed, identifier, self.names)),
            Some(ProbeStep::Child(_)) | None => Ok(None),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ProbeEnded> {
        seed.deserialize(self.value)
    }
}

/// A map with one entry if there is a step, and otherwise an empty one.
struct Entry<'a> {
    step: Option<ProbeStep>,
    inner: Probe<'a>,
}

impl<'de> MapAccess<'de> for Entry<'_> {
    type Error = ProbeEnded;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ProbeEnded> {
        let key =
            self.step.take().map(|step| if matches!(step, ProbeStep::Child(0)) { self.inner } else { PLACEHOLDER });
        key.map(|key| seed.deserialize(key)).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ProbeEnded> {
        seed.deserialize(self.inner)
    }

    fn next_entry_seed<K: DeserializeSeed<'de>, V: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: V,
    ) -> Result<Option<(K::Value, V::Value)>, ProbeEnded> {
        match self.step.take() {
            Some(ProbeStep::Child(0)) => key.deserialize(self.inner).and(Err(ProbeEnded)),
            Some(_) => value.deserialize(self.inner).and(Err(ProbeEnded)),
            None => Ok(None),
        }
    }
}

struct Variant<'a> {
    step: Option<ProbeStep>,
    names: &'static [&'static str],
    content: Probe<'a>,
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = ProbeEnded;
    type Variant = Probe<'a>;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Probe<'a>), ProbeEnded> {
        let position = match self.step {
            Some(ProbeStep::Identify(identifier)) => return Err(self.content.identify(seed, identifier, self.names)),
            Some(ProbeStep::Child(position)) => position as u32,
            Some(ProbeStep::Field(_)) | None => 0,
        };
        Ok((seed.deserialize(U32Deserializer::<ProbeEnded>::new(position))?, self.content))
    }
}

impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = ProbeEnded;

    fn unit_variant(self) -> Result<(), ProbeEnded> {
        self.enter_primitive("unit")
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, ProbeEnded> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, ProbeEnded> {
        self.visit_tuple(None, len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeEnded> {
        self.visit_struct(None, fields, visitor)
    }
}
