//! A cluster-wide file listing, merged from the listings of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;

use super::error::FilesError;

/// A file on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    /// Its absolute path.
    pub path: String,
    /// Its size in bytes.
    pub size: u64,
    /// The time of the last change, in nanoseconds since 1970.
    pub modified: u64,
}

/// The files of one node under a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// There is no such file, or none that matches.
    Nothing,
    /// The path is this file.
    File(FileEntry),
    /// The path is a directory or a pattern with these files, sorted by path.
    Files(Vec<FileEntry>),
}

/// One node's copy of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// The node.
    pub node: NodeId,
    /// The size of the copy in bytes.
    pub size: u64,
    /// The time of the copy's last change, in nanoseconds since 1970.
    pub modified: u64,
}

/// A file and the nodes that have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshFile {
    /// Its absolute path.
    pub path: String,
    /// The copies: at least one, and at most one per node.
    pub copies: Vec<Copy>,
}

impl MeshFile {
    /// The size of the first copy in bytes.
    pub fn size(&self) -> u64 {
        self.copies.first().map_or(0, |copy| copy.size)
    }

    /// The time of the last change to any copy, in nanoseconds since 1970.
    pub fn modified(&self) -> u64 {
        self.copies.iter().map(|copy| copy.modified).max().unwrap_or(0)
    }

    /// Returns true if the copies have different sizes.
    pub fn differs(&self) -> bool {
        self.copies.iter().any(|copy| copy.size != self.size())
    }

    /// The nodes that have the file.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.copies.iter().map(|copy| copy.node)
    }
}

/// The files of all workers under a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The path or pattern.
    pub path: String,
    /// The workers that answered, with their names.
    pub asked: BTreeMap<NodeId, String>,
    /// True if the path is a pattern, or a directory on at least one worker.
    pub is_directory: bool,
    /// The files, sorted by path.
    pub files: Vec<MeshFile>,
}

impl Listing {
    /// Merges the nodes' responses. `names` holds the names of all workers. A worker that did not respond has left the
    /// cluster, and is omitted.
    pub fn merge(path: &str, names: &BTreeMap<NodeId, String>, responses: Vec<(NodeId, Found)>) -> Listing {
        let mut asked = BTreeMap::new();
        let mut is_directory = false;
        let mut files: BTreeMap<String, Vec<Copy>> = BTreeMap::new();
        for (node, found) in responses {
            let name = names.get(&node).cloned().unwrap_or_else(|| node.to_string());
            if asked.insert(node, name).is_some() {
                continue;
            }
            let entries = match found {
                Found::Nothing => Vec::new(),
                Found::File(entry) => vec![entry],
                Found::Files(entries) => {
                    is_directory = true;
                    entries
                }
            };
            for FileEntry { path, size, modified } in entries {
                files.entry(path).or_default().push(Copy { node, size, modified });
            }
        }
        let files = files.into_iter().map(|(path, copies)| MeshFile { path, copies }).collect();
        Listing { path: path.to_owned(), asked, is_directory, files }
    }

    /// Returns true if no worker has anything under the path.
    pub fn is_nothing(&self) -> bool {
        self.files.is_empty() && !self.is_directory
    }

    /// The nodes that lack a file.
    pub fn lacking<'a>(&'a self, file: &'a MeshFile) -> impl Iterator<Item = NodeId> + 'a {
        let nodes_with_copy: BTreeSet<NodeId> = file.nodes().collect();
        self.asked.keys().copied().filter(move |node| !nodes_with_copy.contains(node))
    }

    /// The names of nodes, for messages. Ambiguous names are followed by the node's id.
    pub fn name_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        name_of(&self.asked, nodes)
    }

    /// Checks that a worker has the path, and that all copies of each file have the same size. With `everywhere`, also
    /// checks that every worker has every file.
    ///
    /// # Errors
    /// [`FilesError::Nowhere`], [`FilesError::Differs`], and with `everywhere` [`FilesError::NotEverywhere`].
    pub fn check(&self, everywhere: bool) -> Result<(), FilesError> {
        if self.is_nothing() {
            let asked = self.name_of(self.asked.keys().copied());
            return Err(FilesError::Nowhere { path: self.path.clone(), asked });
        }
        if let Some(file) = self.files.iter().find(|file| file.differs()) {
            return Err(FilesError::Differs { path: file.path.clone(), sizes: self.sizes_of(file) });
        }
        if everywhere && let Some(file) = self.files.iter().find(|file| file.copies.len() < self.asked.len()) {
            let lacking = self.name_of(self.lacking(file));
            return Err(FilesError::NotEverywhere { path: file.path.clone(), lacking });
        }
        Ok(())
    }

    /// The sizes of a file's copies with their nodes, for messages.
    pub fn sizes_of(&self, file: &MeshFile) -> String {
        let mut sizes: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
        for copy in &file.copies {
            sizes.entry(copy.size).or_default().push(copy.node);
        }
        let size =
            |(size, nodes): (&u64, &Vec<NodeId>)| format!("{size} bytes on {}", self.name_of(nodes.iter().copied()));
        sizes.iter().map(size).collect::<Vec<_>>().join(", ")
    }
}

/// The names of nodes, for messages. Ambiguous names are followed by the node's id, and empty ones are replaced by it.
pub(super) fn name_of(names: &BTreeMap<NodeId, String>, nodes: impl IntoIterator<Item = NodeId>) -> String {
    let display_name = |node: NodeId| match names.get(&node) {
        Some(name) if !name.is_empty() && names.values().filter(|other| *other == name).count() == 1 => name.clone(),
        Some(name) if !name.is_empty() => format!("{name} ({node})"),
        _ => node.to_string(),
    };
    nodes.into_iter().map(display_name).collect::<Vec<_>>().join(", ")
}
