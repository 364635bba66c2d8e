//! Finds the parts of a CBOR value in a later form of it. A result has the new index of each part that is still there.
//!
//! The entries of structs and maps have keys. The elements of lists have none, so they are known by their content.

use std::collections::{HashMap, HashSet, VecDeque};

use bytes::Bytes;
use ciborium::Value;

use crate::cbor;

/// An element of a list, or the value of an entry.
pub(crate) fn child(value: &Value, index: usize) -> Option<&Value> {
    match value {
        Value::Array(elements) => elements.get(index),
        Value::Map(entries) => entries.get(index).map(|(_, value)| value),
        _ => None,
    }
}

pub(crate) fn child_mut(value: &mut Value, index: usize) -> Option<&mut Value> {
    match value {
        Value::Array(elements) => elements.get_mut(index),
        Value::Map(entries) => entries.get_mut(index).map(|(_, value)| value),
        _ => None,
    }
}

/// Matches a stored value with the program's encoding of it. A set may have got another order.
pub(super) fn match_loaded(before: &Value, after: &Value) -> Vec<Option<usize>> {
    let (Value::Array(old), Value::Array(new)) = (before, after) else { return match_entries(before, after) };
    if !old.iter().any(|element| element.is_map() || element.is_array()) {
        return Vec::new();
    }
    let mut unmatched: VecDeque<usize> = (0..new.len()).collect();
    let find = |element| {
        let position = unmatched.iter().position(|index| agree(element, &new[*index]))?;
        unmatched.remove(position)
    };
    let mut new_indices: Vec<_> = old.iter().map(find).collect();
    match_in_place(&mut new_indices, old, new);
    new_indices
}

/// Matches a value with what a handler has made of it.
pub(super) fn match_changed(before: &Value, after: &Value) -> Vec<Option<usize>> {
    let (Value::Array(old), Value::Array(new)) = (before, after) else { return match_entries(before, after) };
    // Equal elements may differ in their unknown fields, so one that was edited must not be taken for its neighbour.
    let is_one_edit = old.len() == new.len() && old.iter().zip(new).filter(|(old, new)| old != new).count() == 1;
    let mut new_indices = match is_one_edit {
        true => (0..old.len()).map(|index| (old[index] == new[index]).then_some(index)).collect(),
        false => match_equal(old.iter(), new.iter()),
    };
    match_in_place(&mut new_indices, old, new);
    new_indices
}

fn match_entries(before: &Value, after: &Value) -> Vec<Option<usize>> {
    let (Value::Map(old), Value::Map(new)) = (before, after) else { return Vec::new() };
    match_equal(old.iter().map(|(key, _)| key), new.iter().map(|(key, _)| key))
}

/// Matches equal values, and repeated ones in their order.
fn match_equal<'a>(old: impl Iterator<Item = &'a Value>, new: impl Iterator<Item = &'a Value>) -> Vec<Option<usize>> {
    let mut indices: HashMap<Bytes, VecDeque<usize>> = HashMap::new();
    for (index, value) in new.enumerate() {
        indices.entry(cbor::encode(value).unwrap_or_default()).or_default().push_back(index);
    }
    old.map(|value| indices.get_mut(&cbor::encode(value).ok()?)?.pop_front()).collect()
}

/// Matches the elements that were edited where they are. Once a list has shrunk or shifted, a position proves nothing.
fn match_in_place(new_indices: &mut [Option<usize>], old: &[Value], new: &[Value]) {
    let has_shifted = new_indices.iter().enumerate().any(|(index, found)| found.is_some_and(|found| found != index));
    if has_shifted || new.len() < old.len() {
        return;
    }
    for (index, new_index) in new_indices.iter_mut().enumerate() {
        if new_index.is_none() && !is_replaced(&old[index], &new[index]) {
            *new_index = Some(index);
        }
    }
}

/// Returns whether a struct has several fields, and all have changed.
fn is_replaced(old: &Value, new: &Value) -> bool {
    let (Value::Map(old), Value::Map(new)) = (old, new) else { return false };
    let old_entries: HashSet<_> = old.iter().map(cbor::encode).collect();
    old.len() > 1 && !new.iter().any(|entry| old_entries.contains(&cbor::encode(entry)))
}

/// Returns whether two values are equal in all fields that both have.
fn agree(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Map(old), Value::Map(new)) => new.iter().all(|(key, new_value)| {
            let old_entry = old.iter().find(|(old_key, _)| old_key == key);
            old_entry.is_none_or(|(_, old_value)| agree(old_value, new_value))
        }),
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| agree(old, new))
        }
        _ => old == new,
    }
}
