//! One pass over a message along the model of its type. The model learns each part that is new.

use std::sync::OnceLock;

use serde::de::DeserializeOwned;

use super::trial::{DecodeFn, decode};
use super::{FieldModel, ListKind, MapKind, Node, Role, Witness};
use crate::cbor_reader::{Head, Malformed, Reader, Remaining};
use crate::default_fields::{Cursor, Label};
use crate::schema::Schema;

/// An encoded message, and the type that reads it.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub(crate) bytes: &'a [u8],
    model: &'static FieldModel,
    decode: DecodeFn,
}

/// What a walk meets.
pub(crate) enum Event<'a> {
    /// A field that is read or ignored. `offset` is that of its value, and `defaults` points at the field.
    Field { node: &'static Node, offset: usize, value: &'a [u8], defaults: Cursor<'a> },
    /// A variant of a tagged enum, or a recursion. The nodes of the following fields depend on it.
    Transition(&'static Node),
    /// The node of the elements of a hash set that has several.
    SetElements(&'static Node),
    /// A node with a child for which the model has no room.
    Full(&'static Node),
}

/// A walk has ended early: the type cannot read the message, or the model has no room for a variant.
pub(crate) struct Unlearnable;

impl From<Malformed> for Unlearnable {
    fn from(_: Malformed) -> Unlearnable {
        Unlearnable
    }
}

type Observer<'o, 'a> = &'o mut dyn FnMut(Event<'a>) -> Result<(), Unlearnable>;

impl<'a> Message<'a> {
    #[inline]
    pub(crate) fn of<T: DeserializeOwned>(bytes: &'a [u8]) -> Message<'a> {
        Message { bytes, model: &Schema::of::<T>().field_model, decode: decode::<T> }
    }

    /// Another message of the same type.
    pub(crate) fn with_bytes(self, bytes: &[u8]) -> Message<'_> {
        Message { bytes, model: self.model, decode: self.decode }
    }

    /// Passes each event to `observer`, and moves `defaults` along.
    pub(crate) fn walk(self, defaults: Cursor<'a>, observer: Observer<'_, 'a>) -> Result<(), Unlearnable> {
        Walk { message: self, reader: Reader::new(self.bytes), observer }.value(&self.model.root, defaults)
    }

    /// A copy for experiments on the item at this offset.
    #[cold]
    pub(crate) fn witness(self, offset: usize) -> Result<Witness, Unlearnable> {
        Witness::new(self.bytes, offset, self.decode).ok_or(Unlearnable)
    }

    /// The content of `cell`, which is learned from the item at this offset if it is empty.
    #[inline]
    pub(crate) fn learn_once<V>(
        self,
        cell: &OnceLock<V>,
        offset: usize,
        learn: impl FnOnce(Witness) -> V,
    ) -> Result<&V, Unlearnable> {
        if let Some(known) = cell.get() {
            return Ok(known);
        }
        // This runs the program's code, so it stays outside of the initialization.
        let learned = learn(self.witness(offset)?);
        Ok(cell.get_or_init(|| learned))
    }
}

struct Walk<'o, 'a> {
    message: Message<'a>,
    reader: Reader<'a>,
    observer: Observer<'o, 'a>,
}

impl<'a> Walk<'_, 'a> {
    fn value(&mut self, node: &'static Node, defaults: Cursor<'a>) -> Result<(), Unlearnable> {
        let offset = self.reader.offset();
        match self.reader.head()? {
            Head::List(remaining) => {
                match *self.message.learn_once(&node.list_kind, offset, |witness| witness.list_kind())? {
                    ListKind::Opaque => Ok(self.reader.skip_elements(remaining)?),
                    kind => self.elements(node, kind, remaining, defaults),
                }
            }
            Head::Map(remaining) => {
                match *self.message.learn_once(&node.map_kind, offset, |witness| witness.map_kind(node))? {
                    MapKind::Opaque => Ok(self.reader.skip_entries(remaining)?),
                    MapKind::Entries => self.entries(node, remaining, defaults),
                    MapKind::Fields { .. } => self.fields(node, remaining, defaults),
                    MapKind::Recursive(ancestor) => {
                        (self.observer)(Event::Transition(node))?;
                        self.fields(ancestor, remaining, defaults)
                    }
                }
            }
            Head::Text(_) | Head::Other => Ok(()),
        }
    }

    fn elements(
        &mut self,
        list: &'static Node,
        kind: ListKind,
        mut remaining: Remaining,
        defaults: Cursor<'a>,
    ) -> Result<(), Unlearnable> {
        let mut count = 0;
        while self.reader.has_next(&mut remaining) {
            if self.reader.is_at_container() {
                let label = match kind {
                    ListKind::Tuple => Label::Position(count),
                    ListKind::HashSet => Label::SetElement,
                    ListKind::Sequence | ListKind::Opaque => Label::Element,
                };
                self.part(list, label, defaults.element(count))?;
            } else {
                self.reader.head()?;
            }
            count += 1;
        }
        if kind == ListKind::HashSet
            && count > 1
            && let Some(elements) = self.child(list, Label::SetElement)
        {
            (self.observer)(Event::SetElements(elements))?;
        }
        Ok(())
    }

    fn entries(
        &mut self,
        map: &'static Node,
        mut remaining: Remaining,
        mut defaults: Cursor<'a>,
    ) -> Result<(), Unlearnable> {
        while self.reader.has_next(&mut remaining) {
            let key = self.reader.read_text()?;
            if self.reader.is_at_container() {
                let value_defaults = defaults.entry(key, &self.reader);
                self.part(map, Label::MapValue, value_defaults)?;
            } else {
                self.reader.head()?;
            }
        }
        Ok(())
    }

    /// Passes an element of a list or a value of a map.
    fn part(&mut self, parent: &'static Node, label: Label<&[u8]>, defaults: Cursor<'a>) -> Result<(), Unlearnable> {
        match self.child(parent, label) {
            Some(node) => self.value(node, defaults),
            None => self.skip_unmodelled(parent),
        }
    }

    fn fields(
        &mut self,
        mut owner: &'static Node,
        mut remaining: Remaining,
        mut defaults: Cursor<'a>,
    ) -> Result<(), Unlearnable> {
        let mut previous = None;
        while self.reader.has_next(&mut remaining) {
            let Some(name) = self.reader.read_text()? else {
                self.reader.skip()?;
                continue;
            };
            let field_defaults = defaults.entry(Some(name), &self.reader);
            let Some(field) = self.field_node(owner, name, previous)? else {
                self.skip_unmodelled(owner)?;
                continue;
            };
            previous = Some(field);
            if field.role == Role::Tag
                && let Some(variant_name) = self.reader.peek_text()
            {
                owner = self.child(field, Label::Variant(variant_name)).ok_or(Unlearnable)?;
                previous = None;
                (self.observer)(Event::Transition(owner))?;
            }
            self.field(field, field_defaults)?;
        }
        Ok(())
    }

    fn field(&mut self, node: &'static Node, defaults: Cursor<'a>) -> Result<(), Unlearnable> {
        let offset = self.reader.offset();
        match node.role {
            Role::Read | Role::Tag => self.value(node, defaults)?,
            Role::Ignored | Role::Data => _ = self.reader.skip()?,
        }
        match node.role {
            Role::Read | Role::Ignored => {
                (self.observer)(Event::Field { node, offset, value: self.reader.since(offset), defaults })
            }
            Role::Tag | Role::Data => Ok(()),
        }
    }

    /// The node of the field whose value comes next. `None` if the model has no room for it.
    fn field_node(
        &self,
        owner: &'static Node,
        name: &[u8],
        previous: Option<&Node>,
    ) -> Result<Option<&'static Node>, Unlearnable> {
        let (model, label) = (self.message.model, Label::Field(name));
        let known = owner.find_child(label, previous);
        if known.is_some() || !model.has_room(owner, label) {
            return Ok(known);
        }
        let role = self.message.witness(self.reader.offset())?.field_role();
        Ok(model.add_child(owner, label, role))
    }

    /// The node of a part that is not a field. `None` if the model has no room for it.
    fn child(&self, parent: &'static Node, label: Label<&[u8]>) -> Option<&'static Node> {
        parent.find_child(label, None).or_else(|| self.message.model.add_child(parent, label, Role::Read))
    }

    fn skip_unmodelled(&mut self, parent: &'static Node) -> Result<(), Unlearnable> {
        self.reader.skip()?;
        (self.observer)(Event::Full(parent))
    }
}
