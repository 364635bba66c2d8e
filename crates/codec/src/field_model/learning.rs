//! Concludes from experiments what a type does with the target of a witness.
//!
//! Some conclusions rest on the texts with which serde's visitors say what they expect. The crate's tests cover each.

use ciborium::Value;

use super::trial::{MARKER, Method, Outcome, TrialError};
use super::{ListKind, MapKind, Node, Role, Witness};
use crate::unknown_fields::value_of_no_type;

/// A name that no field or variant has.
const UNKNOWN_NAME: &str = "\0unknown";

/// How a type reads the keys of a map.
#[derive(PartialEq, Eq)]
enum KeyUse {
    /// It compares them with the names of its fields.
    Names,
    /// It keeps all of them, as a flattened map does.
    Data,
    /// It tries alternatives, as a flattened untagged enum does.
    Alternatives,
}

impl Witness {
    pub(super) fn list_kind(&self) -> ListKind {
        let marked = self.mark();
        if marked.error != Some(TrialError::Marker) {
            ListKind::Opaque
        } else if marked.request.is_some_and(|request| is_hash_set(request.type_name)) {
            ListKind::HashSet
        } else if self.is_tuple() {
            ListKind::Tuple
        } else {
            ListKind::Sequence
        }
    }

    /// Returns whether the target, a list, has a fixed length.
    pub(super) fn is_tuple(&self) -> bool {
        let extended = self.edit(|list| {
            if let Value::Array(elements) = list {
                elements.push(Value::Float(MARKER));
            }
        });
        extended.run().error == Some(TrialError::Length)
    }

    /// The kind of the target, a map that has the place of `node`.
    pub(super) fn map_kind(&self, node: &Node) -> MapKind {
        let marked = self.mark();
        // An untagged enum ends with an error of its own, and a generic value with none.
        if marked.error != Some(TrialError::Marker) {
            return MapKind::Opaque;
        }
        if marked.expected.as_deref() == Some("a map") && !self.skips_unknown_names() {
            return MapKind::Entries;
        }
        let Some(request) = marked.request.filter(|request| request.method == Method::Fields) else {
            return MapKind::Fields { visitor: None };
        };
        let has_same_type = |ancestor: &&Node| match ancestor.map_kind.get() {
            Some(MapKind::Fields { visitor }) => *visitor == Some(request.visitor),
            _ => false,
        };
        match node.ancestors().find(has_same_type) {
            Some(ancestor) => MapKind::Recursive(ancestor),
            None => MapKind::Fields { visitor: Some(request.visitor) },
        }
    }

    /// The role of the field whose value is the target.
    pub(crate) fn field_role(&self) -> Role {
        let marked = self.mark();
        if marked.has_skipped_marker() {
            return Role::Ignored;
        }
        // A derived visitor refuses a second occurrence of each field that it knows, whatever the field's type.
        if !self.repeat_field().has_duplicate {
            if self.parent().key_use() == KeyUse::Data {
                return Role::Data;
            }
            let takes_marker = marked.error.is_none() && marked.expected.is_none();
            if takes_marker && self.replace(value_of_no_type()).run().error.is_none() {
                return Role::Ignored;
            }
        }
        if self.is_tag(&marked) { Role::Tag } else { Role::Read }
    }

    /// Returns whether the target's field may have another role in another message, since it belongs to one of several
    /// flattened alternatives.
    pub(crate) fn has_varying_role(&self) -> bool {
        self.repeat_field().error != Some(TrialError::DuplicateField) && self.parent().key_use() == KeyUse::Alternatives
    }

    fn is_tag(&self, marked: &Outcome) -> bool {
        if !self.target().is_some_and(Value::is_text) {
            return false;
        }
        match marked.expected.as_deref() {
            Some("variant identifier") => true,
            // Behind serde's buffer, an adjacent tag looks like any enum. A mistake for a tag only costs nodes.
            Some("string or map") => self.has_variant_that_needs_content() || self.delays_next_field(),
            Some(expected) => expected.starts_with("variant of enum"),
            None => false,
        }
    }

    /// Returns whether a field is missing once the target names another variant.
    fn has_variant_that_needs_content(&self) -> bool {
        let error_with = |name: &str| self.replace(Value::from(name)).run().error;
        let Some(TrialError::UnknownVariant { variants }) = error_with(UNKNOWN_NAME) else { return false };
        variants.iter().any(|name| error_with(name) == Some(TrialError::MissingField))
    }

    /// Returns whether the type cannot read the next field without the target's.
    fn delays_next_field(&self) -> bool {
        let mut has_next = false;
        let untagged = self.edit_entries(|entries, index| {
            entries.remove(index);
            if let Some((_, content)) = entries.get_mut(index) {
                *content = Value::Float(MARKER);
                has_next = true;
            }
        });
        has_next && untagged.run().error == Some(TrialError::MissingField)
    }

    /// How the type reads the keys of the target, a map.
    fn key_use(&self) -> KeyUse {
        let outcome = self.add_entry(Value::Float(MARKER), Value::Null);
        match outcome.expected {
            // A struct with `flatten` buffers any key, and then drops it.
            None => KeyUse::Names,
            Some(_) if outcome.error != Some(TrialError::Marker) => KeyUse::Alternatives,
            Some(expected) if expected.contains("field") || self.skips_unknown_names() => KeyUse::Names,
            Some(_) => KeyUse::Data,
        }
    }

    /// Tells a handwritten visitor of a struct from that of a map.
    fn skips_unknown_names(&self) -> bool {
        self.add_entry(Value::from(UNKNOWN_NAME), Value::Float(MARKER)).has_skipped_marker()
    }

    fn mark(&self) -> Outcome {
        self.replace(Value::Float(MARKER)).run()
    }

    fn repeat_field(&self) -> Outcome {
        self.edit_entries(|entries, index| entries.push(entries[index].clone())).run()
    }

    fn add_entry(&self, key: Value, value: Value) -> Outcome {
        let extended = self.edit(|map| {
            if let Value::Map(entries) = map {
                entries.push((key, value));
            }
        });
        extended.run()
    }
}

impl Outcome {
    fn has_skipped_marker(&self) -> bool {
        self.request.is_some_and(|request| request.method == Method::Ignore)
    }
}

fn is_hash_set(type_name: &str) -> bool {
    let path = type_name.split('<').next().unwrap_or(type_name);
    path.ends_with("::HashSet") && (path.starts_with("std::") || path.starts_with("hashbrown::"))
}
