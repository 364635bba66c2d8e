//! The cluster's metadata: a tree of JSON objects, stored as its leaves, so that this module never reads JSON.
//!
//! A leaf is any value that is not an object with keys: a number, a string, an array, `null`, or the empty object.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ask::{Path, Refused};
use super::state::ENTRY_BYTES;

/// The JSON of an object without keys, below which leaves may be added.
const EMPTY_OBJECT: &str = "{}";

/// The leaves by their paths. No path starts with another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MetadataTree {
    leaves: BTreeMap<Path, String>,
    /// The size of all leaves, in bytes.
    nbytes: u64,
}

/// Checks that these leaves can replace everything at `path`: all are at that path or below it, and none is below
/// another.
pub(super) fn check_leaves(path: &[String], leaves: &[(Path, String)]) -> Result<(), Refused> {
    let mut paths: Vec<&Path> = leaves.iter().map(|(path, _)| path).collect();
    paths.sort_unstable();
    let is_nested = |pair: &&[&Path]| pair[1].starts_with(pair[0]);
    let conflict = paths.windows(2).find(is_nested).map(|pair| pair[0]);
    match conflict.or_else(|| paths.iter().find(|leaf| !leaf.starts_with(path)).copied()) {
        Some(path) => Err(Refused::NotAnObject { path: path.clone() }),
        None => Ok(()),
    }
}

pub(super) fn entry_bytes(path: &[String], json: &str) -> u64 {
    ENTRY_BYTES + (path.iter().map(String::len).sum::<usize>() + json.len()) as u64
}

impl MetadataTree {
    pub(super) fn nbytes(&self) -> u64 {
        self.nbytes
    }

    /// Checks that `path` can be written: an ancestor that is a leaf must be an empty object.
    pub(super) fn check(&self, path: &[String]) -> Result<(), Refused> {
        let ancestor = (0..path.len()).find_map(|depth| self.leaves.get_key_value(&path[..depth]));
        match ancestor {
            Some((ancestor, json)) if json != EMPTY_OBJECT => Err(Refused::NotAnObject { path: ancestor.clone() }),
            _ => Ok(()),
        }
    }

    /// Replaces everything at `path` by these leaves. Returns the number of freed and of added bytes.
    pub(super) fn set(&mut self, path: &[String], leaves: &[(Path, String)]) -> (u64, u64) {
        let nbytes_before = self.nbytes;
        self.delete(path);
        for depth in 0..path.len() {
            self.remove(&path[..depth]);
        }
        let freed = nbytes_before - self.nbytes;
        let added = leaves.iter().map(|(path, json)| entry_bytes(path, json)).sum();
        self.leaves.extend(leaves.iter().cloned());
        self.nbytes += added;
        (freed, added)
    }

    /// Removes one leaf and returns the number of freed bytes.
    fn remove(&mut self, path: &[String]) -> u64 {
        let freed = self.leaves.remove_entry(path).map_or(0, |(path, json)| entry_bytes(&path, &json));
        self.nbytes -= freed;
        freed
    }

    /// Deletes everything at `path` and returns the number of freed bytes, 0 if there was nothing.
    pub(super) fn delete(&mut self, path: &[String]) -> u64 {
        let paths: Vec<Path> = self.subtree(path).map(|(path, _)| path.clone()).collect();
        paths.iter().map(|path| self.remove(path)).sum()
    }

    /// The leaves at `path` and below it.
    pub(super) fn subtree<'a>(&'a self, path: &'a [String]) -> impl Iterator<Item = (&'a Path, &'a String)> {
        self.leaves.range(path.to_vec()..).take_while(move |(leaf, _)| leaf.starts_with(path))
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let paths: Vec<&Path> = self.leaves.keys().collect();
        assert_eq!(self.nbytes, self.leaves.iter().map(|(path, json)| entry_bytes(path, json)).sum::<u64>());
        assert!(paths.windows(2).all(|pair| !pair[1].starts_with(pair[0])), "a leaf is below another: {paths:?}");
    }
}
