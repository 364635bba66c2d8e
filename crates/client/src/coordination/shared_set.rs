//! Distributed sets: [`SharedSet`].
//!
//! Each value is a leaf of the cluster's metadata, with its JSON split into chunks that form the keys of the leaf's
//! path. So adding or removing a value does not touch the others, and one read returns all values.

use std::fmt;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::coordination::{Ask, Change, NAME_BYTES_MAX, Outcome, PATH_PARTS_MAX, Path, Read, Refused};

use super::CoordinationError;
use super::metadata::json_error;
use crate::cluster::Cluster;

/// The parent metadata key of all sets, and the prefix of their lock names.
const SETS_KEY: &str = "$sets";
/// The prefix of each JSON chunk, which keeps chunks distinct from the terminator key.
const CHUNK_PREFIX: char = '+';
/// The terminator key of each value. Without it, one value's path could be a prefix of another's.
const TERMINATOR: &str = "=";
/// The maximum size of a JSON chunk, in bytes.
const CHUNK_BYTES: usize = NAME_BYTES_MAX - CHUNK_PREFIX.len_utf8();
/// The maximum size of a value's JSON, in bytes. A chunk may be three bytes short, to end on a character boundary.
const VALUE_BYTES_MAX: usize = (PATH_PARTS_MAX - 3) * (CHUNK_BYTES - 3);

/// A set of values that the whole cluster shares: [`Cluster::shared_set`]. Values are equal if their JSON is.
pub struct SharedSet<T> {
    cluster: Cluster,
    name: String,
    values: PhantomData<fn(T) -> T>,
}

impl Cluster {
    /// The set of this name. Each value is added only once, even by concurrent clients or tasks, which makes the set
    /// useful for deduplicating work.
    ///
    /// The set lasts until it is [cleared](SharedSet::clear). It is a part of the cluster's
    /// [metadata](Cluster::metadata), below `$sets`, and shares the limit of 16 MiB. That is enough for about a hundred
    /// thousand short strings.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_client::coordination::CoordinationError;
    /// # async fn run(cluster: Cluster) -> Result<(), CoordinationError> {
    /// let seen = cluster.shared_set::<String>("seen");
    /// if seen.insert(&"https://example.org".to_owned()).await? {
    ///     println!("nobody else visits it");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn shared_set<T: Serialize + DeserializeOwned>(&self, name: impl Into<String>) -> SharedSet<T> {
        SharedSet { cluster: self.clone(), name: name.into(), values: PhantomData }
    }
}

impl<T: Serialize + DeserializeOwned> SharedSet<T> {
    /// Adds a value. Returns whether it is new. If several add it at the same time, only one of them gets `true`.
    ///
    /// An existing value costs one request to the scheduler's node. A new value costs three consensus rounds, of which
    /// the caller waits for two.
    ///
    /// # Errors
    /// [`Refused::TooLarge`] if the value has more than about 7 KB of JSON. [`Refused::OutOfRoom`] if the metadata has
    /// 16 MiB. After [`CoordinationError::SchedulerLost`] the value may be in the set, although no caller got `true`
    /// for it.
    pub async fn insert(&self, value: &T) -> Result<bool, CoordinationError> {
        let text = to_json(value)?;
        let path = self.path_of(&text);
        if !self.leaves_under(&path).await?.is_empty() {
            return Ok(false);
        }
        let _guard = self.cluster.lock(self.lock_name(&text)).acquire().await?;
        if !self.leaves_under(&path).await?.is_empty() {
            return Ok(false);
        }
        let set = Change::SetMetadata { path: path.clone(), leaves: vec![(path, "true".to_owned())] };
        self.cluster.coordination()?.ask(Ask::Change(set), None).await?;
        Ok(true)
    }

    /// Returns whether a value is in the set.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn contains(&self, value: &T) -> Result<bool, CoordinationError> {
        let path = self.path_of(&to_json(value)?);
        Ok(!self.leaves_under(&path).await?.is_empty())
    }

    /// Removes a value. Returns whether it was in the set.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn remove(&self, value: &T) -> Result<bool, CoordinationError> {
        let path = self.path_of(&to_json(value)?);
        self.delete_path(path).await
    }

    /// All values, in the order of their JSON.
    ///
    /// # Errors
    /// [`CoordinationError::Json`] if a value is not a `T`, or another [`CoordinationError`].
    pub async fn values(&self) -> Result<Vec<T>, CoordinationError> {
        let leaves = self.leaves_under(&self.path()).await?;
        let texts = leaves.iter().map(|(path, _)| json_from_path(path));
        texts.map(|text| serde_json::from_str(&text).map_err(|error| json_error(&error))).collect()
    }

    /// The number of values. This costs as much as reading them.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn len(&self) -> Result<usize, CoordinationError> {
        Ok(self.leaves_under(&self.path()).await?.len())
    }

    /// Returns whether the set is empty.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn is_empty(&self) -> Result<bool, CoordinationError> {
        Ok(self.len().await? == 0)
    }

    /// Removes all values. Returns whether there were any.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn clear(&self) -> Result<bool, CoordinationError> {
        self.delete_path(self.path()).await
    }

    async fn delete_path(&self, path: Path) -> Result<bool, CoordinationError> {
        let delete = Ask::Change(Change::DeleteMetadata(path));
        Ok(self.cluster.coordination()?.ask(delete, None).await? == Outcome::Flag(true))
    }

    /// The leaves of the metadata at a path and below it.
    async fn leaves_under(&self, path: &[String]) -> Result<Vec<(Path, String)>, CoordinationError> {
        let read = Ask::Read(Read::Metadata(path.to_vec()));
        match self.cluster.coordination()?.ask(read, None).await? {
            Outcome::Leaves(leaves) => Ok(leaves),
            _ => Ok(Vec::new()),
        }
    }

    fn path(&self) -> Path {
        vec![SETS_KEY.to_owned(), self.name.clone()]
    }

    fn path_of(&self, text: &str) -> Path {
        let mut path = self.path();
        path.extend(split_chunks(text, CHUNK_BYTES).map(|chunk| format!("{CHUNK_PREFIX}{chunk}")));
        path.push(TERMINATOR.to_owned());
        path
    }

    /// The name of the lock for adding a value. Two values may share a lock, which only costs time.
    fn lock_name(&self, text: &str) -> String {
        let name = format!("{SETS_KEY} {} {text}", self.name);
        split_chunks(&name, NAME_BYTES_MAX).next().unwrap_or(SETS_KEY).to_owned()
    }
}

fn to_json<T: Serialize>(value: &T) -> Result<String, CoordinationError> {
    let text = serde_json::to_string(value).map_err(|error| json_error(&error))?;
    if text.len() > VALUE_BYTES_MAX {
        return Err(Refused::TooLarge { nbytes: text.len(), max: VALUE_BYTES_MAX }.into());
    }
    Ok(text)
}

/// The JSON of the value at this path.
fn json_from_path(path: &[String]) -> String {
    path.iter().skip(2).filter_map(|key| key.strip_prefix(CHUNK_PREFIX)).collect()
}

/// Splits a string at character boundaries into chunks of at most `nbytes` bytes. `nbytes` is at least 4.
fn split_chunks(text: &str, nbytes: usize) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let mut end = rest.len().min(nbytes);
        while !rest.is_char_boundary(end) {
            end -= 1;
        }
        let (chunk, tail) = rest.split_at(end);
        rest = tail;
        (!chunk.is_empty()).then_some(chunk)
    })
}

impl<T> Clone for SharedSet<T> {
    fn clone(&self) -> SharedSet<T> {
        SharedSet { cluster: self.cluster.clone(), name: self.name.clone(), values: PhantomData }
    }
}

impl<T> fmt::Debug for SharedSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedSet({:?})", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_split_at_character_boundaries() {
        let text = format!("a{}", "ü€".repeat(700));
        let chunks: Vec<&str> = split_chunks(&text, CHUNK_BYTES).collect();
        assert_eq!(chunks.concat(), text);
        assert!(
            chunks
                .iter()
                .all(|chunk| (CHUNK_BYTES - 3..=CHUNK_BYTES).contains(&chunk.len())
                    || chunk == &chunks[chunks.len() - 1])
        );
        assert_eq!(split_chunks("", 4).count(), 0);
    }

    #[test]
    fn the_largest_value_has_as_many_keys_as_a_path_may_have() {
        let keys = VALUE_BYTES_MAX.div_ceil(CHUNK_BYTES - 3);
        assert_eq!(2 + keys + 1, PATH_PARTS_MAX);
    }
}
