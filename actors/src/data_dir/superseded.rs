//! The mark on a default directory whose cluster was replaced by another one at its address.
//!
//! The voters of an abandoned cluster would otherwise resume their votes after a power cut, and elect a leader before the
//! present cluster is back. A marked directory is resumed only by `--data-dir`, or if its own cluster answers and lists it
//! as a voter.

use std::io;
use std::path::Path;

use starling_client::DataError;
use starling_runtime::mesh::Multiaddr;
use starling_runtime::whole_file;

use super::cluster::has_state;
use super::machine;
use super::stored::{self, StoredDirectory};

/// The name of the mark. It lists the addresses at which the other cluster has answered, for the operator.
const SUPERSEDED_FILE: &str = "superseded";

/// True if a node must pass over this default directory, unless its cluster lists it as a voter.
pub(crate) fn is_marked(directory: &Path) -> bool {
    has_state(directory) && directory.join(SUPERSEDED_FILE).exists()
}

/// The default directories of this host that have a cluster's state, are not in use, and have no mark yet. A directory
/// that names no host counts as this host's, as it does when a node chooses one.
pub(crate) fn unmarked_in(state_directory: &Path) -> Vec<StoredDirectory> {
    let host = machine::name();
    let mut paths = stored::list(state_directory);
    paths.retain(|path| has_state(path) && !is_marked(path));
    let mut directories: Vec<StoredDirectory> = paths.iter().filter_map(|path| StoredDirectory::at(path)).collect();
    directories.retain(|stored| (stored.host().is_none() || stored.host() == host) && !stored.is_in_use());
    directories
}

/// Marks a directory, unless a node uses it. The call blocks.
pub(crate) fn mark(directory: &Path, addrs: &[Multiaddr]) -> Result<(), DataError> {
    let _lock = machine::lock_with_retry(directory)?;
    let path = directory.join(SUPERSEDED_FILE);
    let lines: Vec<String> = addrs.iter().map(|addr| format!("{addr}\n")).collect();
    whole_file::write_private(&path, lines.concat().as_bytes()).map_err(|source| DataError::Io { path, source })
}

/// Removes the mark from a locked directory, if it has one.
pub(crate) fn unmark(directory: &Path) {
    if let Err(error) = std::fs::remove_file(directory.join(SUPERSEDED_FILE))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(directory = %directory.display(), %error, "the data directory stays marked as superseded");
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use starling_runtime::mesh::parse_addr;

    use super::*;
    use crate::data_dir::{ClusterLabel, DataDir, QUORUM_DIRECTORY, claim, claim_at};

    fn directory_with_state(path: PathBuf) -> PathBuf {
        claim_at(&path).unwrap();
        std::fs::create_dir(path.join(QUORUM_DIRECTORY)).unwrap();
        path
    }

    fn addrs() -> Vec<Multiaddr> {
        vec![parse_addr("10.12.0.10:8786").unwrap()]
    }

    #[test]
    fn directories_of_other_hosts_and_those_in_use_are_left_alone() {
        let state = tempfile::tempdir().unwrap();
        let [own, foreign, used] =
            ["joined/1", "joined/2", "node-9000"].map(|name| directory_with_state(state.path().join(name)));
        machine::claim_for_machine(&foreign, Some("another-host"));
        let _claimed = claim_at(&used).unwrap();
        let unmarked = || Vec::from_iter(unmarked_in(state.path()).into_iter().map(|stored| stored.path));
        assert_eq!(unmarked(), [own.as_path()]);
        mark(&own, &addrs()).unwrap();
        assert!(unmarked().is_empty());
    }

    #[test]
    fn a_node_passes_over_a_marked_directory() {
        let state = tempfile::tempdir().unwrap();
        let fixed = DataDir::At(state.path().join("node-9000"));
        let numbered = DataDir::FirstFree(state.path().join("joined"));
        for (default, old, new) in [(fixed, "node-9000", "node-9000-default+1"), (numbered, "joined/1", "joined/2")] {
            let old = directory_with_state(state.path().join(old));
            let chosen = || claim(&default, Some(&ClusterLabel(None)), None).unwrap().path;
            assert_eq!(chosen(), old);
            mark(&old, &addrs()).unwrap();
            assert_eq!(chosen(), state.path().join(new));
            unmark(&old);
            assert_eq!(chosen(), old);
        }
    }
}
