//! The fields of a message that have their defaults. Its sender finds them, since an older receiver cannot know them.
//!
//! They are stored as rules that lead from the message's root to those fields, so following them needs no type.
//!
//! - `findings`: the sender's pass. `omission`: the default of one field. `clock_values`: defaults that show the time.
//! - `lost_field`: the receiver's pass. `rewrite`: a message without these fields.

mod clock_values;
mod findings;
mod lost_field;
mod omission;
mod rewrite;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) use self::lost_field::find_lost_field;
pub(crate) use self::omission::Omission;
pub(crate) use self::rewrite::{Order, rewrite};
use crate::cbor_reader::Reader;
use crate::field_model::Message;

/// The fields of one encoded message without which its sender's type decodes the same value.
///
/// A field of the elements of a list, or of the values of a map, counts only if it has its default in all of them. So
/// the size depends on the type, and not on the message's length. The value also says which lists are hash sets.
///
/// Its postcard is stored, and is one byte if it is empty. Two processes may describe one message with unequal values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultFields {
    /// Sorted. State 0 is the root of the message.
    rules: Vec<Rule>,
}

/// Says what holds for one part of a list or map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Rule {
    state: u32,
    label: Label<String>,
    target: Target,
}

/// A step from a list or map to some of its parts. The order of the variants is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Label<Name> {
    Field(Name),
    /// A step from the field of a tag, if it has this value. The later fields of the tag's map follow the new state.
    Variant(Name),
    Position(u64),
    Element,
    SetElement,
    MapValue,
    /// Each part that no other rule names.
    Other,
}

/// The order of the variants is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Target {
    /// The part is a field that has its default.
    Default,
    /// The sender cannot tell what its own type ignores here. A receiver refuses nothing, and a digest omits nothing.
    Unchecked,
    /// The rules of this state apply within the part.
    State(u32),
}

impl DefaultFields {
    /// Finds the default fields in the encoding of a `T`. A field that `T` writes and never reads counts as one.
    ///
    /// The first message that has a field is decoded several times. Later ones cost one pass. A message is also decoded
    /// and encoded once if it has a default other than `None`, zero, `false` or an empty value, which may have changed.
    pub fn of<T: Serialize + DeserializeOwned>(encoded: &[u8]) -> DefaultFields {
        findings::find_defaults(Message::of::<T>(encoded), omission::reencode::<T>)
    }

    /// Returns whether this equals `DefaultFields::default()`.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// A cursor at the root of the message.
    pub(crate) fn cursor(&self) -> Cursor<'_> {
        Cursor { rules: &self.rules, target: (!self.is_empty()).then_some(Target::State(0)) }
    }
}

impl Label<String> {
    #[inline]
    pub(crate) fn as_bytes(&self) -> Label<&[u8]> {
        match self {
            Label::Field(name) => Label::Field(name.as_bytes()),
            Label::Variant(name) => Label::Variant(name.as_bytes()),
            Label::Position(position) => Label::Position(*position),
            Label::Element => Label::Element,
            Label::SetElement => Label::SetElement,
            Label::MapValue => Label::MapValue,
            Label::Other => Label::Other,
        }
    }
}

impl Label<&[u8]> {
    /// Returns `None` if the name is not UTF-8.
    pub(crate) fn to_stored(self) -> Option<Label<String>> {
        Some(match self {
            Label::Field(name) => Label::Field(str::from_utf8(name).ok()?.to_owned()),
            Label::Variant(name) => Label::Variant(str::from_utf8(name).ok()?.to_owned()),
            Label::Position(position) => Label::Position(position),
            Label::Element => Label::Element,
            Label::SetElement => Label::SetElement,
            Label::MapValue => Label::MapValue,
            Label::Other => Label::Other,
        })
    }
}

impl<Name> Label<Name> {
    pub(crate) fn name(&self) -> Option<&Name> {
        match self {
            Label::Field(name) | Label::Variant(name) => Some(name),
            _ => None,
        }
    }
}

/// Follows the rules into a message.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'a> {
    rules: &'a [Rule],
    /// `None` if no rule applies here or further in.
    target: Option<Target>,
}

impl<'a> Cursor<'a> {
    /// A cursor without rules.
    pub(crate) const EMPTY: Cursor<'static> = Cursor { rules: &[], target: None };

    pub(crate) fn element(self, position: u64) -> Cursor<'a> {
        self.follow(&[Label::Position(position), Label::Element, Label::SetElement, Label::Other])
    }

    /// The cursor for the value of an entry, which `value` reads next. At a tag, this cursor moves to the variant.
    #[inline]
    pub(crate) fn entry(&mut self, key: Option<&[u8]>, value: &Reader<'_>) -> Cursor<'a> {
        let entry = self.follow(&[key.map_or(Label::MapValue, Label::Field), Label::MapValue, Label::Other]);
        if let Some(Target::State(state)) = entry.target
            && let Some(name) = value.peek_text()
            && let Some(variant) = self.find_target(state, Label::Variant(name))
        {
            self.target = Some(variant);
        }
        entry
    }

    fn is_default(self) -> bool {
        self.target == Some(Target::Default)
    }

    fn may_be_ignored(self) -> bool {
        matches!(self.target, Some(Target::Default | Target::Unchecked))
    }

    fn is_set(self) -> bool {
        matches!(self.target, Some(Target::State(state)) if self.find_target(state, Label::SetElement).is_some())
    }

    /// Follows the first of these labels that has a rule. What holds for a whole value holds for its parts.
    #[inline]
    fn follow(self, labels: &[Label<&[u8]>]) -> Cursor<'a> {
        let Some(Target::State(state)) = self.target else { return self };
        Cursor { target: labels.iter().find_map(|label| self.find_target(state, *label)), ..self }
    }

    fn find_target(self, state: u32, label: Label<&[u8]>) -> Option<Target> {
        let found = self.rules.binary_search_by(|rule| (rule.state, rule.label.as_bytes()).cmp(&(state, label)));
        Some(self.rules[found.ok()?].target)
    }
}
