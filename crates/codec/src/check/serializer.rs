//! The serializer of a [`Check`].
//!
//! With `BY_NAME` it writes nothing of use. It then finds fields and variants by their names, and looks for what CBOR
//! would change.

use std::fmt::Display;

use postcard::ser_flavors::{Flavor, Size};
use postcard::{Error, Result};
use serde::ser::{self, Serialize, Serializer};

use super::{Check, MISMATCH, Place, WrittenVariant};
use crate::layout::Kind;
use crate::schema::Node;

const NESTED_NULL: &str = "it has `Some(None)` or `Some(())`, which would arrive as `None`: use an enum";
const TOO_DEEP: &str = "it nests too deeply";
const UNREAD_NAME: &str = "it writes a name that it does not read, as with a `rename` for one direction";
const SKIPPED_ELEMENT: &str = "a tuple struct or variant in it skips a field in one direction only: name its fields";

pub(super) struct Checker<'a, F: Flavor, const BY_NAME: bool> {
    pub(super) check: &'a mut Check,
    pub(super) output: postcard::Serializer<F>,
}

/// The serializer of one value within the whole.
pub(super) struct Cursor<'c, 'a, F: Flavor, const BY_NAME: bool> {
    pub(super) checker: &'c mut Checker<'a, F, BY_NAME>,
    /// What the reader expects here. `None` if that is unknown.
    pub(super) node: Option<&'static Node>,
    /// True if nothing follows the value.
    pub(super) is_last: bool,
    /// True if nothing but wrappers lies between the value and a `Some`.
    pub(super) is_in_some: bool,
}

impl<'c, 'a, F: Flavor, const BY_NAME: bool> Cursor<'c, 'a, F, BY_NAME> {
    #[inline]
    pub(super) fn write<V: Serialize + ?Sized>(self, value: &V) -> Result<()> {
        let Cursor { checker, node, is_last, is_in_some } = self;
        match node {
            Some(node) if !BY_NAME && !node.needs_check => return value.serialize(&mut checker.output),
            // An item that is decoded fails there, by the name of its type.
            Some(node) if !BY_NAME && node.kind == Kind::Any && !checker.check.place.is_in_bag() => {
                return Err(MISMATCH);
            }
            _ => {}
        }
        let depth_left = checker.check.depth_left;
        checker.descend()?;
        let written = value.serialize(Cursor { checker: &mut *checker, node, is_last, is_in_some });
        checker.check.depth_left = depth_left;
        written
    }

    /// The node, if it is of this kind. A handwritten impl may write another kind that has the same bytes.
    #[inline]
    fn expected(&self, kind: Kind) -> Option<&'static Node> {
        self.node.filter(|node| node.kind == kind)
    }

    /// Moves to the only value inside a wrapper.
    #[inline]
    fn unwrap(self, kind: Kind, is_in_some: bool) -> Self {
        Cursor { node: self.checker.check.schema.child(self.expected(kind), 0), is_in_some, ..self }
    }

    #[inline]
    fn check_null(&mut self) -> Result<()> {
        if BY_NAME && self.is_in_some { self.checker.check.refuse(NESTED_NULL) } else { Ok(()) }
    }

    /// Writes the index of a variant, and moves to its content.
    #[inline]
    fn enter_variant(self, enum_name: &'static str, index: u32, name: &'static str) -> Result<Self> {
        let node = self.expected(Kind::Enum);
        let check = &mut *self.checker.check;
        let position = match node.and_then(|node| node.position_of(name, index as usize)) {
            Some(position) if BY_NAME || position == index as usize => position,
            Some(_) => return Err(MISMATCH),
            None if BY_NAME && node.is_some() => return check.refuse(UNREAD_NAME),
            None => {
                let variant = WrittenVariant { enum_name, index, name };
                if !check.doubtful_variants.contains(&variant) {
                    check.doubtful_variants.push(variant);
                }
                index as usize
            }
        };
        let content = check.schema.child(node, position);
        self.checker.output.serialize_unit_variant(enum_name, index, name)?;
        Ok(Cursor { node: content, is_in_some: false, ..self })
    }

    #[inline]
    fn enter_tuple(self, length: usize) -> Result<Parts<'c, 'a, F, BY_NAME>> {
        let node = self.expected(Kind::Tuple);
        // Elements have no names, so nothing tells which of them the reader skips.
        if node.is_some_and(|node| node.children.len() != length) {
            return self.checker.check.refuse(SKIPPED_ELEMENT);
        }
        Ok(Parts::new(self.checker, node, self.is_last, length))
    }

    #[inline]
    fn enter_struct(self, length: usize) -> Result<Parts<'c, 'a, F, BY_NAME>> {
        let node = self.expected(Kind::Struct);
        let may_have_more = self.is_last || self.checker.check.place == Place::Item;
        let fits = |node: &Node| length == node.children.len() || (length > node.children.len() && may_have_more);
        if !BY_NAME && !node.is_none_or(fits) {
            return Err(MISMATCH);
        }
        Ok(Parts::new(self.checker, node, self.is_last, length))
    }

    #[inline]
    fn enter_collection(self, kind: Kind, length: Option<usize>) -> Result<Parts<'c, 'a, F, BY_NAME>> {
        self.checker.output.serialize_seq(if BY_NAME { Some(0) } else { length })?;
        let node = self.expected(kind);
        Ok(Parts::new(self.checker, node, false, 0))
    }
}

impl<F: Flavor, const BY_NAME: bool> Checker<'_, F, BY_NAME> {
    #[inline]
    fn descend(&mut self) -> Result<()> {
        if self.check.depth_left == 0 {
            return self.check.refuse(TOO_DEEP);
        }
        self.check.depth_left -= 1;
        Ok(())
    }
}

macro_rules! primitives {
    ($($method:ident: $type:ty,)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<()> {
            self.checker.output.$method(value)
        }
    )*};
}

impl<'c, 'a, F: Flavor, const BY_NAME: bool> Serializer for Cursor<'c, 'a, F, BY_NAME> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Parts<'c, 'a, F, BY_NAME>;
    type SerializeTuple = Parts<'c, 'a, F, BY_NAME>;
    type SerializeTupleStruct = Parts<'c, 'a, F, BY_NAME>;
    type SerializeTupleVariant = Parts<'c, 'a, F, BY_NAME>;
    type SerializeMap = Parts<'c, 'a, F, BY_NAME>;
    type SerializeStruct = Parts<'c, 'a, F, BY_NAME>;
    type SerializeStructVariant = Parts<'c, 'a, F, BY_NAME>;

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
        serialize_f32: f32,
        serialize_f64: f64,
        serialize_char: char,
        serialize_str: &str,
        serialize_bytes: &[u8],
    }

    fn collect_str<V: Display + ?Sized>(self, value: &V) -> Result<()> {
        self.checker.output.collect_str(value)
    }

    #[inline]
    fn serialize_none(mut self) -> Result<()> {
        self.check_null()?;
        self.checker.output.serialize_none()
    }

    #[inline]
    fn serialize_some<V: Serialize + ?Sized>(self, value: &V) -> Result<()> {
        self.checker.output.serialize_some(&())?;
        self.unwrap(Kind::Option, true).write(value)
    }

    #[inline]
    fn serialize_unit(mut self) -> Result<()> {
        self.check_null()
    }

    #[inline]
    fn serialize_unit_struct(self, _: &'static str) -> Result<()> {
        self.serialize_unit()
    }

    #[inline]
    fn serialize_newtype_struct<V: Serialize + ?Sized>(self, _: &'static str, value: &V) -> Result<()> {
        let is_in_some = self.is_in_some;
        self.unwrap(Kind::Newtype, is_in_some).write(value)
    }

    #[inline]
    fn serialize_unit_variant(self, enum_name: &'static str, index: u32, name: &'static str) -> Result<()> {
        let content = self.enter_variant(enum_name, index, name)?;
        if content.node.is_some_and(|node| node.kind != Kind::Unit) {
            return content.checker.check.refuse(SKIPPED_ELEMENT);
        }
        Ok(())
    }

    #[inline]
    fn serialize_newtype_variant<V: Serialize + ?Sized>(
        self,
        enum_name: &'static str,
        index: u32,
        name: &'static str,
        value: &V,
    ) -> Result<()> {
        let content = self.enter_variant(enum_name, index, name)?;
        if content.expected(Kind::Unit).is_some() && postcard::serialize_with_flavor(value, Size::default())? > 0 {
            return content.checker.check.refuse(SKIPPED_ELEMENT);
        }
        content.write(value)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        enum_name: &'static str,
        index: u32,
        name: &'static str,
        length: usize,
    ) -> Result<Self::SerializeTupleVariant> {
        self.checker.descend()?;
        self.enter_variant(enum_name, index, name)?.enter_tuple(length)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        enum_name: &'static str,
        index: u32,
        name: &'static str,
        length: usize,
    ) -> Result<Self::SerializeStructVariant> {
        self.checker.descend()?;
        self.enter_variant(enum_name, index, name)?.enter_struct(length)
    }

    #[inline]
    fn serialize_seq(self, length: Option<usize>) -> Result<Self::SerializeSeq> {
        self.enter_collection(Kind::Seq, length)
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Self::SerializeMap> {
        self.enter_collection(Kind::Map, length)
    }

    #[inline]
    fn serialize_tuple(self, length: usize) -> Result<Self::SerializeTuple> {
        // Postcard ignores the length, and handwritten impls make use of that.
        Cursor { node: self.node.filter(|node| node.children.len() == length), ..self }.enter_tuple(length)
    }

    #[inline]
    fn serialize_tuple_struct(self, _: &'static str, length: usize) -> Result<Self::SerializeTupleStruct> {
        self.enter_tuple(length)
    }

    #[inline]
    fn serialize_struct(self, _: &'static str, length: usize) -> Result<Self::SerializeStruct> {
        self.enter_struct(length)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The serializer of the fields or elements of one value.
pub(super) struct Parts<'c, 'a, F: Flavor, const BY_NAME: bool> {
    checker: &'c mut Checker<'a, F, BY_NAME>,
    node: Option<&'static Node>,
    is_last: bool,
    /// The number of fields that are written. It is 0 for a sequence or map.
    length: usize,
    /// The position of the next field.
    position: usize,
    /// With `BY_NAME`, the number of the reader's fields that were written or omitted.
    listed_fields: usize,
    /// With `BY_NAME`, whether a field was written that the reader does not list.
    has_unlisted_field: bool,
}

impl<'c, 'a, F: Flavor, const BY_NAME: bool> Parts<'c, 'a, F, BY_NAME> {
    #[inline]
    fn new(
        checker: &'c mut Checker<'a, F, BY_NAME>,
        node: Option<&'static Node>,
        is_last: bool,
        length: usize,
    ) -> Self {
        Parts { checker, node, is_last, length, position: 0, listed_fields: 0, has_unlisted_field: false }
    }

    #[inline]
    fn write_child<V: Serialize + ?Sized>(&mut self, child: usize, value: &V) -> Result<()> {
        let node = self.checker.check.schema.child(self.node, child);
        let is_last = self.is_last && child + 1 >= self.node.map_or(self.length, |node| node.children.len());
        Cursor { checker: &mut *self.checker, node, is_last, is_in_some: false }.write(value)
    }

    #[inline]
    fn write_element<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<()> {
        self.position += 1;
        self.write_child(self.position - 1, value)
    }

    #[inline]
    fn write_field<V: Serialize + ?Sized>(&mut self, name: &'static str, value: &V) -> Result<()> {
        let Some(node) = self.node else { return self.write_element(value) };
        let (written_at, read_at) = (self.position, node.position_of(name, self.position));
        self.position += 1;
        match read_at {
            _ if BY_NAME => {
                self.listed_fields += usize::from(read_at.is_some());
                self.has_unlisted_field |= read_at.is_none();
                self.write_child(read_at.unwrap_or(node.children.len()), value)
            }
            Some(read_at) if read_at == written_at => self.write_child(read_at, value),
            // The reader has another name for it.
            None if self.length == node.children.len() => self.write_child(written_at, value),
            // The reader has ended before it.
            None if written_at >= node.children.len() => match self.checker.check.place {
                Place::Item => Ok(()),
                Place::Alone | Place::InList | Place::ListOfItems => value.serialize(&mut self.checker.output),
            },
            _ => Err(MISMATCH),
        }
    }

    #[inline]
    fn omit_field(&mut self, name: &str) -> Result<()> {
        let is_listed = self.node.is_none_or(|node| node.position_of(name, self.position).is_some());
        self.listed_fields += usize::from(is_listed);
        if is_listed && !BY_NAME { Err(MISMATCH) } else { Ok(()) }
    }

    /// By name, a field that is written under another name than it is read would silently get its default.
    #[inline]
    fn end_struct(self) -> Result<()> {
        if self.has_unlisted_field && self.node.is_some_and(|node| self.listed_fields < node.children.len()) {
            return self.checker.check.refuse(UNREAD_NAME);
        }
        Ok(())
    }
}

impl<F: Flavor, const BY_NAME: bool> ser::SerializeSeq for Parts<'_, '_, F, BY_NAME> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_element<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<()> {
        self.write_child(0, value)
    }

    fn end(self) -> Result<()> {
        Ok(())
    }
}

impl<F: Flavor, const BY_NAME: bool> ser::SerializeMap for Parts<'_, '_, F, BY_NAME> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_key<V: Serialize + ?Sized>(&mut self, key: &V) -> Result<()> {
        self.write_child(0, key)
    }

    #[inline]
    fn serialize_value<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<()> {
        self.write_child(1, value)
    }

    fn end(self) -> Result<()> {
        Ok(())
    }
}

macro_rules! tuples {
    ($($trait:ident::$method:ident,)*) => {$(
        impl<F: Flavor, const BY_NAME: bool> ser::$trait for Parts<'_, '_, F, BY_NAME> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<()> {
                self.write_element(value)
            }

            fn end(self) -> Result<()> {
                Ok(())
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
        impl<F: Flavor, const BY_NAME: bool> ser::$trait for Parts<'_, '_, F, BY_NAME> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn serialize_field<V: Serialize + ?Sized>(&mut self, name: &'static str, value: &V) -> Result<()> {
                self.write_field(name, value)
            }

            #[inline]
            fn skip_field(&mut self, name: &'static str) -> Result<()> {
                self.omit_field(name)
            }

            fn end(self) -> Result<()> {
                self.end_struct()
            }
        }
    )*};
}

structs! { SerializeStruct, SerializeStructVariant, }
