//! Keeps the fields of a stored state that this program does not know, at any depth.
//!
//! An entity stores them beside its state, and puts them back into it for each load. So a program that knows them gets
//! them, and one for which they are in the way can leave them out. A state without such fields costs one comparison for each load.
//!
//! - `matching`: finds a value's parts again after a load or a change.

mod matching;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use ciborium::Value;
use serde::{Deserialize, Serialize};

pub(crate) use self::matching::{child, child_mut};
use self::matching::{match_changed, match_loaded};
use crate::cbor;

/// The largest number of names that are tried one by one, each with a decoding of the state. There are more only if
/// they are the keys of a map, which the program filters while it loads.
const TRIED_NAMES_MAX: usize = 64;

/// The unknown fields of one encoded state, sorted by their paths.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownFields(Vec<UnknownField>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct UnknownField {
    /// The indices of the entries and elements that lead to the field's struct.
    path: Vec<usize>,
    name: String,
    /// Its CBOR.
    value: Bytes,
}

impl UnknownFields {
    /// Returns whether the program knows all fields.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Their approximate size.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|field| field.path.len() + field.name.len() + field.value.len()).sum()
    }

    /// The fields of `loaded` that the program has ignored. `encoded` is its own encoding of what it has loaded.
    pub fn find(loaded: &[u8], encoded: &Bytes, decodes: impl Fn(&[u8]) -> bool) -> UnknownFields {
        if loaded == encoded {
            return UnknownFields::default();
        }
        let (Ok(before), Ok(after)) = (cbor::decode::<Value>(loaded), cbor::decode::<Value>(encoded)) else {
            return UnknownFields::default();
        };
        let mut missing = Vec::new();
        // Most differences are new fields, and the order of hash tables.
        if has_lost_names(&before, &after) {
            find_missing(&before, &after, &mut Vec::new(), &mut missing);
        }
        missing.sort_by(|left, right| left.path.cmp(&right.path));
        // A field may also be missing because the program reads it under an alias, or does not write it. Keeping that
        // would bring an outdated value back. To tell these apart, the field gets a value that fits no type. If the
        // state still decodes, the program has skipped the field without reading it.
        let is_ignored = |fields: &[UnknownField]| decodes(&insert(encoded, fields, |_| Some(value_of_no_type())));
        UnknownFields(select(missing, is_ignored))
    }

    /// The state with all these fields.
    pub fn merge_into(&self, state: &Bytes) -> Bytes {
        merge(state, &self.0)
    }

    /// Those that the program can load. It may have a field of such a name with another type, or as an alias.
    pub fn loadable(&self, state: &Bytes, decodes: impl Fn(&[u8]) -> bool) -> UnknownFields {
        UnknownFields(select(self.0.clone(), |fields| decodes(&merge(state, fields))))
    }

    /// The fields after a handler has changed the state. Those of removed values are gone.
    pub fn follow_change(&self, before: &[u8], after: &[u8]) -> UnknownFields {
        if self.0.iter().all(|field| field.path.is_empty()) {
            return self.clone();
        }
        let mut moved = Vec::new();
        if let (Ok(before), Ok(after)) = (cbor::decode::<Value>(before), cbor::decode::<Value>(after)) {
            move_fields(&self.0, &before, &after, &mut Vec::new(), &mut moved);
        }
        moved.sort_by(|left, right| left.path.cmp(&right.path));
        UnknownFields(moved)
    }
}

/// A map that no struct, enum or typed map can read, since its keys have different types.
pub(crate) fn value_of_no_type() -> Value {
    Value::Map(vec![(Value::Array(Vec::new()), Value::Null), (Value::Bool(true), Value::Null)])
}

/// All fields if they pass a check together. Otherwise they are added name by name, as far as they pass.
fn select(fields: Vec<UnknownField>, passes: impl Fn(&[UnknownField]) -> bool) -> Vec<UnknownField> {
    /// Fields of one name at different depths belong to different types.
    fn group_of(field: &UnknownField) -> (usize, &str) {
        (field.path.len(), &field.name)
    }
    if fields.is_empty() || passes(&fields) {
        return fields;
    }
    let mut selected = Vec::new();
    for group in fields.iter().map(group_of).collect::<BTreeSet<_>>().into_iter().take(TRIED_NAMES_MAX) {
        let count_before = selected.len();
        selected.extend(fields.iter().filter(|field| group_of(field) == group).cloned());
        if !passes(&selected) {
            selected.truncate(count_before);
        }
    }
    selected.sort_by(|left, right| left.path.cmp(&right.path));
    selected
}

fn merge(state: &Bytes, fields: &[UnknownField]) -> Bytes {
    insert(state, fields, |field| cbor::decode(&field.value).ok())
}

/// Appends fields to their structs, which leaves all paths valid.
fn insert(state: &Bytes, fields: &[UnknownField], value_of: impl Fn(&UnknownField) -> Option<Value>) -> Bytes {
    if fields.is_empty() {
        return state.clone();
    }
    let Ok(mut root) = cbor::decode::<Value>(state) else { return state.clone() };
    for field in fields {
        let parent = field.path.iter().try_fold(&mut root, |value, index| child_mut(value, *index));
        if let (Some(Value::Map(entries)), Some(value)) = (parent, value_of(field)) {
            entries.push((Value::Text(field.name.clone()), value));
        }
    }
    cbor::encode(&root).unwrap_or_else(|_| state.clone())
}

/// Returns whether some key is rarer than it was at its depth.
fn has_lost_names(before: &Value, after: &Value) -> bool {
    fn count<'a>(value: &'a Value, depth: usize, step: i64, counts: &mut HashMap<(usize, &'a str), i64>) {
        for name in value.as_map().into_iter().flatten().filter_map(|(key, _)| key.as_text()) {
            *counts.entry((depth, name)).or_default() += step;
        }
        for part in (0..).map_while(|index| child(value, index)) {
            count(part, depth + 1, step, counts);
        }
    }
    let mut counts = HashMap::new();
    count(before, 0, 1, &mut counts);
    count(after, 0, -1, &mut counts);
    counts.values().any(|count| *count > 0)
}

/// Collects the entries of `before` that `after` lacks. `path` leads to `after`.
fn find_missing(before: &Value, after: &Value, path: &mut Vec<usize>, missing: &mut Vec<UnknownField>) {
    for (old_index, new_index) in match_loaded(before, after).into_iter().enumerate() {
        if let Some(new_index) = new_index
            && let (Some(old_part), Some(new_part)) = (child(before, old_index), child(after, new_index))
        {
            path.push(new_index);
            find_missing(old_part, new_part, path, missing);
            path.pop();
        } else if let Some((Value::Text(name), value)) = before.as_map().map(|entries| &entries[old_index])
            && let Ok(value) = cbor::encode(value)
        {
            missing.push(UnknownField { path: path.clone(), name: name.clone(), value });
        }
    }
}

/// Gives the fields within `before` their paths within `after`, to which `path` leads.
fn move_fields(
    fields: &[UnknownField],
    before: &Value,
    after: &Value,
    path: &mut Vec<usize>,
    moved: &mut Vec<UnknownField>,
) {
    let depth = path.len();
    let (own, nested) = fields.split_at(fields.partition_point(|field| field.path.len() == depth));
    if after.is_map() {
        moved.extend(own.iter().map(|field| UnknownField { path: path.clone(), ..field.clone() }));
    }
    if nested.is_empty() {
        return;
    }
    let new_indices = match_changed(before, after);
    for group in nested.chunk_by(|left, right| left.path[depth] == right.path[depth]) {
        let old_index = group[0].path[depth];
        if let Some(&Some(new_index)) = new_indices.get(old_index)
            && let (Some(old_part), Some(new_part)) = (child(before, old_index), child(after, new_index))
        {
            path.push(new_index);
            move_fields(group, old_part, new_part, path, moved);
            path.pop();
        }
    }
}
