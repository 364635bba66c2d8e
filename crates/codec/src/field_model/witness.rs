//! A copy of a real message, on which experiments with one of its items run. That item is the *target*.
//!
//! Only a real message has valid values in all other places. Long lists are shortened, so that experiments are cheap.

use bytes::Bytes;
use ciborium::Value;

use super::trial::{self, DecodeFn, Outcome};
use crate::cbor;
use crate::cbor_reader::{Head, Malformed, Reader, Remaining};
use crate::unknown_fields::{child, child_mut};

/// Serde's longest tuple or array. A longer list keeps only its first element, and the one with the target.
const TUPLE_LENGTH_MAX: u64 = 32;
/// The number of entries that a map keeps, besides the one with the target.
const ENTRIES_MAX: usize = 256;

/// A message that its type can read.
#[derive(Clone)]
pub(crate) struct Witness {
    root: Value,
    /// The indices of the elements and entries that lead to the target.
    path: Vec<usize>,
    decode: DecodeFn,
}

impl Witness {
    /// Returns `None` if the type cannot read the message.
    pub(super) fn new(message: &[u8], target_offset: usize, decode: DecodeFn) -> Option<Witness> {
        // A type may refuse a shortened list.
        [true, false].into_iter().find_map(|is_shortening| {
            let reader = Reader::new(message);
            let mut copier = Copier { reader, target_offset, is_shortening, path: Vec::new(), target_path: None };
            let witness = Witness { root: copier.copy().ok()?, path: copier.target_path?, decode };
            witness.run().error.is_none().then_some(witness)
        })
    }

    pub(super) fn run(&self) -> Outcome {
        trial::run(&self.root, self.decode)
    }

    pub(crate) fn encode(&self) -> Option<Bytes> {
        cbor::encode(&self.root).ok()
    }

    pub(super) fn target(&self) -> Option<&Value> {
        self.path.iter().try_fold(&self.root, |value, index| child(value, *index))
    }

    /// A copy whose target has been edited.
    pub(super) fn edit(&self, edit: impl FnOnce(&mut Value)) -> Witness {
        let mut copy = self.clone();
        if let Some(target) = self.path.iter().try_fold(&mut copy.root, |value, index| child_mut(value, *index)) {
            edit(target);
        }
        copy
    }

    /// A copy with another value in place of the target.
    pub(crate) fn replace(&self, value: Value) -> Witness {
        self.edit(|target| *target = value)
    }

    /// A copy in which the map around the target has been edited. The function also gets the target's index.
    pub(crate) fn edit_entries(&self, edit: impl FnOnce(&mut Vec<(Value, Value)>, usize)) -> Witness {
        self.parent().edit(|parent| {
            if let (Value::Map(entries), Some(index)) = (parent, self.path.last()) {
                edit(entries, *index);
            }
        })
    }

    /// A copy whose target is the list or map around this one's.
    pub(super) fn parent(&self) -> Witness {
        self.ancestor(self.path.len().saturating_sub(1))
    }

    fn ancestor(&self, depth: usize) -> Witness {
        let mut copy = self.clone();
        copy.path.truncate(depth);
        copy
    }

    /// Drops the other elements of each list around the target where the type allows it. A set cannot move the target
    /// then.
    pub(crate) fn isolate(mut self) -> Witness {
        for depth in 0..self.path.len() {
            let list = self.ancestor(depth);
            let Some(Value::Array(elements)) = list.target() else { continue };
            if elements.len() == 1 || list.is_tuple() {
                continue;
            }
            let shortened = list.replace(Value::Array(vec![elements[self.path[depth]].clone()]));
            if shortened.run().error.is_none() {
                self.root = shortened.root;
                self.path[depth] = 0;
            }
        }
        self
    }

    /// The item that has the target's place in another message.
    pub(crate) fn find_target_in<'a>(&self, message: &'a [u8]) -> Option<&'a [u8]> {
        let mut reader = Reader::new(message);
        let mut value = &self.root;
        for &index in &self.path {
            match (reader.head().ok()?, value) {
                (Head::List(remaining), Value::Array(_)) => seek_element(&mut reader, remaining, index)?,
                (Head::Map(remaining), Value::Map(entries)) => {
                    seek_entry(&mut reader, remaining, &cbor::encode(&entries[index].0).ok()?)?;
                }
                _ => return None,
            }
            value = child(value, index)?;
        }
        reader.skip().ok()
    }
}

fn seek_element(reader: &mut Reader<'_>, mut remaining: Remaining, index: usize) -> Option<()> {
    for _ in 0..index {
        if !reader.has_next(&mut remaining) {
            return None;
        }
        reader.skip().ok()?;
    }
    reader.has_next(&mut remaining).then_some(())
}

fn seek_entry(reader: &mut Reader<'_>, mut remaining: Remaining, key: &[u8]) -> Option<()> {
    while reader.has_next(&mut remaining) {
        if reader.skip().ok()? == key {
            return Some(());
        }
        reader.skip().ok()?;
    }
    None
}

/// Turns a message into a `Value`, and finds the path to its target.
struct Copier<'a> {
    reader: Reader<'a>,
    target_offset: usize,
    is_shortening: bool,
    /// The path to the item that is being copied.
    path: Vec<usize>,
    target_path: Option<Vec<usize>>,
}

impl Copier<'_> {
    fn copy(&mut self) -> Result<Value, Malformed> {
        let start = self.reader.offset();
        if start == self.target_offset {
            self.target_path = Some(self.path.clone());
        }
        match self.reader.head()? {
            Head::List(remaining) => self.copy_list(remaining),
            Head::Map(remaining) => self.copy_map(remaining),
            Head::Text(_) | Head::Other => cbor::decode(self.reader.since(start)).map_err(|_| Malformed),
        }
    }

    fn copy_list(&mut self, mut remaining: Remaining) -> Result<Value, Malformed> {
        let is_long = remaining.0.is_none_or(|length| length > TUPLE_LENGTH_MAX);
        let mut elements = Vec::new();
        while self.reader.has_next(&mut remaining) {
            if !(is_long && !elements.is_empty() && self.try_drop(1)?) {
                elements.push(self.copy_child(elements.len())?);
            }
        }
        Ok(Value::Array(elements))
    }

    fn copy_map(&mut self, mut remaining: Remaining) -> Result<Value, Malformed> {
        let mut entries = Vec::new();
        while self.reader.has_next(&mut remaining) {
            if !(entries.len() >= ENTRIES_MAX && self.try_drop(2)?) {
                let key = self.copy()?;
                entries.push((key, self.copy_child(entries.len())?));
            }
        }
        Ok(Value::Map(entries))
    }

    fn copy_child(&mut self, index: usize) -> Result<Value, Malformed> {
        self.path.push(index);
        let value = self.copy();
        self.path.pop();
        value
    }

    /// Passes the next items, unless the copy needs them. Returns whether it has passed them.
    fn try_drop(&mut self, item_count: usize) -> Result<bool, Malformed> {
        if !self.is_shortening {
            return Ok(false);
        }
        let mut ahead = self.reader.clone();
        for _ in 0..item_count {
            ahead.skip()?;
        }
        if (self.reader.offset()..ahead.offset()).contains(&self.target_offset) {
            return Ok(false);
        }
        self.reader = ahead;
        Ok(true)
    }
}
