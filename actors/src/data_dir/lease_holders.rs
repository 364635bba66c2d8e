//! The file in which a leader that shuts down lists the nodes with actor names, in case it leads again after a restart.

use std::io;
use std::path::Path;

use starling_core::ids::{NodeId, Term};
use starling_runtime::whole_file;

/// The name of the file. Another format needs another name.
const LEASE_HOLDERS_FILE: &str = "lease-holders";

/// Records the nodes that had names at the end of a term.
pub(crate) fn write(directory: &Path, term: Term, nodes: &[NodeId]) -> io::Result<()> {
    let content = postcard::to_stdvec(&(term, nodes)).map_err(io::Error::other)?;
    whole_file::write_private(&directory.join(LEASE_HOLDERS_FILE), &content)
}

/// Reads the list and deletes it, since it is outdated once the node grants leases again. `None` if either step fails.
pub(crate) fn take(directory: &Path) -> Option<(Term, Vec<NodeId>)> {
    let path = directory.join(LEASE_HOLDERS_FILE);
    let content = std::fs::read(&path).ok()?;
    std::fs::remove_file(&path).ok()?;
    whole_file::sync_directory(directory).ok()?;
    postcard::from_bytes(&content).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_counts_for_one_start() {
        let directory = tempfile::tempdir().unwrap();
        let nodes = vec![NodeId([1; 32]), NodeId([2; 32])];
        write(directory.path(), Term(7), &nodes).unwrap();
        assert_eq!(take(directory.path()), Some((Term(7), nodes)));
        assert_eq!(take(directory.path()), None);
    }

    #[test]
    fn a_truncated_list_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), Term(7), &[NodeId([1; 32]), NodeId([2; 32])]).unwrap();
        let path = directory.path().join(LEASE_HOLDERS_FILE);
        let content = std::fs::read(&path).unwrap();
        std::fs::write(&path, &content[..content.len() - 32]).unwrap();
        assert_eq!(take(directory.path()), None);
    }
}
