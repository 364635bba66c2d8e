//! The metadata, a tree of JSON objects that the whole cluster shares: [`Metadata`].

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use starling_core::coordination::{Ask, Change, Outcome, Path, Read};

use super::CoordinationError;
use crate::cluster::Cluster;

/// The cluster's metadata: [`Cluster::metadata`].
#[derive(Clone)]
pub struct Metadata {
    cluster: Cluster,
}

/// A path into the metadata: either dot-separated keys (`"run.settings.rate"`), or a list of keys, which may contain
/// dots (`["run", "a.csv"]`). An empty path is the whole tree.
pub trait IntoPath {
    /// The keys, from the outermost to the innermost.
    fn into_path(self) -> Vec<String>;
}

impl IntoPath for &str {
    fn into_path(self) -> Vec<String> {
        if self.is_empty() { Vec::new() } else { self.split('.').map(str::to_owned).collect() }
    }
}

impl IntoPath for &String {
    fn into_path(self) -> Vec<String> {
        self.as_str().into_path()
    }
}

impl<const N: usize> IntoPath for [&str; N] {
    fn into_path(self) -> Vec<String> {
        self.map(str::to_owned).into()
    }
}

impl IntoPath for &[&str] {
    fn into_path(self) -> Vec<String> {
        self.iter().map(|&key| key.to_owned()).collect()
    }
}

impl IntoPath for Vec<String> {
    fn into_path(self) -> Vec<String> {
        self
    }
}

pub(super) fn json_error(error: &serde_json::Error) -> CoordinationError {
    CoordinationError::Json(error.to_string())
}

impl Metadata {
    pub(crate) fn new(cluster: Cluster) -> Metadata {
        Metadata { cluster }
    }

    /// Stores a value as JSON, in place of the earlier value. An object is not merged with the earlier one: keys that
    /// it does not have are removed.
    ///
    /// # Errors
    /// [`CoordinationError::Json`] if the value cannot be serialized as JSON.
    /// [`Refused::NotAnObject`](super::Refused::NotAnObject) if the path leads through a number, a string or an array.
    /// [`Refused::TooLarge`](super::Refused::TooLarge) if a string or array has more than 64 KiB. Otherwise another
    /// [`CoordinationError`].
    pub async fn set(&self, path: impl IntoPath, value: &(impl Serialize + ?Sized)) -> Result<(), CoordinationError> {
        let path = path.into_path();
        let value = serde_json::to_value(value).map_err(|error| json_error(&error))?;
        let mut leaves = Vec::new();
        flatten(&path, &value, &mut leaves);
        let set = Ask::Change(Change::SetMetadata { path, leaves });
        self.cluster.coordination()?.ask(set, None).await.map(drop)
    }

    /// The value at a path. `None` if there is none.
    ///
    /// # Errors
    /// [`CoordinationError::Json`] if the value is not a `T`, or another [`CoordinationError`].
    pub async fn get<T: DeserializeOwned>(&self, path: impl IntoPath) -> Result<Option<T>, CoordinationError> {
        let path = path.into_path();
        let read = Ask::Read(Read::Metadata(path.clone()));
        let leaves = match self.cluster.coordination()?.ask(read, None).await? {
            Outcome::Leaves(leaves) => leaves,
            _ => Vec::new(),
        };
        let Some(value) = unflatten(&path, &leaves)? else { return Ok(None) };
        serde_json::from_value(value).map(Some).map_err(|error| json_error(&error))
    }

    /// Removes the value at a path, and objects that have no keys afterwards. Returns whether there was a value.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn delete(&self, path: impl IntoPath) -> Result<bool, CoordinationError> {
        let delete = Ask::Change(Change::DeleteMetadata(path.into_path()));
        Ok(self.cluster.coordination()?.ask(delete, None).await? == Outcome::Flag(true))
    }
}

/// Adds the leaves of a value at `path`.
fn flatten(path: &[String], value: &Value, leaves: &mut Vec<(Path, String)>) {
    match value {
        Value::Object(object) if !object.is_empty() => {
            for (key, value) in object {
                let child_path: Path = path.iter().chain([key]).cloned().collect();
                flatten(&child_path, value, leaves);
            }
        }
        leaf => leaves.push((path.to_vec(), leaf.to_string())),
    }
}

/// Builds the value at `path` from its leaves.
fn unflatten(path: &[String], leaves: &[(Path, String)]) -> Result<Option<Value>, CoordinationError> {
    let mut root = None;
    for (leaf, json) in leaves {
        let value: Value = serde_json::from_str(json).map_err(|error| json_error(&error))?;
        let Some(keys) = leaf.strip_prefix(path) else { continue };
        let Some((last, keys)) = keys.split_last() else { return Ok(Some(value)) };
        let mut parent = root.get_or_insert_with(Map::new);
        for key in keys {
            let child = parent.entry(key.clone()).or_insert_with(|| Value::Object(Map::new()));
            let Value::Object(object) = child else {
                return Err(CoordinationError::Json(format!(
                    "the metadata key {key} has children but is not an object"
                )));
            };
            parent = object;
        }
        parent.insert(last.clone(), value);
    }
    Ok(root.map(Value::Object))
}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metadata")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_path_is_a_dotted_string_or_a_list_of_keys() {
        assert_eq!("".into_path(), Vec::<String>::new());
        assert_eq!("a.b".into_path(), ["a", "b"].into_path());
        assert_eq!(["a.b"].into_path(), ["a.b"]);
    }

    #[test]
    fn values_and_subtrees_are_rebuilt_from_leaves() {
        let value = json!({"a": {"b": [1, {"x": null}], "c": {}}, "d": "text", "e": 1.5});
        let mut leaves = Vec::new();
        flatten(&["at".to_owned()], &value, &mut leaves);
        assert_eq!(leaves.len(), 4);
        let find = |path: &[&str]| {
            let path = path.into_path();
            let subtree: Vec<_> = leaves.iter().filter(|(leaf, _)| leaf.starts_with(&path)).cloned().collect();
            unflatten(&path, &subtree).unwrap()
        };
        assert_eq!(find(&["at"]), Some(value.clone()));
        assert_eq!(find(&[]), Some(json!({"at": value})));
        assert_eq!(find(&["at", "a"]), Some(value["a"].clone()));
        assert_eq!(find(&["at", "a", "c"]), Some(json!({})));
        assert_eq!(find(&["at", "d"]), Some(json!("text")));
        assert_eq!(find(&["at", "x"]), None);
    }
}
