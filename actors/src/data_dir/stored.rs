//! Finds the default directories that earlier nodes have left, and inspects them without claiming them.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use starling_core::ids::NodeId;
use starling_runtime::mesh::Multiaddr;

use super::addresses::RecordedAddresses;
use super::cluster::{ClusterLabel, has_state};
use super::{DataDir, LOCK_FILE, QUORUM_DIRECTORY, joining, machine, peers, superseded};

/// The directory below the state directory in which nodes without a fixed port have theirs.
const NUMBERED_PARENT: &str = "joined";

/// A directory with an identity.
#[derive(Clone, Debug)]
pub(crate) struct StoredDirectory {
    pub(crate) path: PathBuf,
    pub(crate) node: NodeId,
}

impl StoredDirectory {
    pub(crate) fn at(path: &Path) -> Option<StoredDirectory> {
        Some(StoredDirectory { node: joining::stored_node(path)?, path: path.to_owned() })
    }

    /// True if the node votes, as far as its own log says.
    pub(crate) fn has_vote(&self) -> bool {
        let voters = starling_quorum::stored_voters(&self.path.join(QUORUM_DIRECTORY));
        // A damaged log may have had a vote. The quorum reports the damage when it starts.
        voters.ok().is_none_or(|voters| voters.contains(&self.node))
    }

    /// True if the node has joined at one of these addresses, or has had a peer there.
    pub(crate) fn has_recorded(&self, addrs: &[Multiaddr]) -> bool {
        let joined = RecordedAddresses::read(&self.path).joined;
        addrs.iter().any(|addr| joined.contains(&addr.to_string()))
            || peers::read(&self.path).iter().any(|peer| peer.addrs.iter().any(|addr| addrs.contains(addr)))
    }

    pub(crate) fn is_superseded(&self) -> bool {
        superseded::is_marked(&self.path)
    }

    pub(crate) fn is_in_use(&self) -> bool {
        let lock = File::open(self.path.join(LOCK_FILE));
        lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    pub(crate) fn host(&self) -> Option<String> {
        machine::owner(&self.path)
    }
}

/// The default directories with a cluster's state, as a node that starts finds them.
#[derive(Debug, Default)]
pub(crate) struct StoredDirectories {
    /// Those that the node's options lead to, the preferred one first.
    pub(crate) own: Vec<StoredDirectory>,
    /// Those of this host that a node with these options has adopted before.
    pub(crate) adopted: Vec<StoredDirectory>,
    /// Those of this host for another `--listen`, unless they are in use.
    pub(crate) of_other_ports: Vec<StoredDirectory>,
    /// Those of another or an unknown host name, unless they are in use.
    pub(crate) of_other_hosts: Vec<StoredDirectory>,
    /// The node's own ones without a cluster's state, which workers have left.
    pub(crate) of_workers: Vec<StoredDirectory>,
}

impl StoredDirectories {
    pub(crate) fn find(default: &DataDir, label: &ClusterLabel) -> StoredDirectories {
        let (mut found, host, candidates) = (Self::default(), machine::name(), default.candidates(Some(label), None));
        // `DataDir::of_machine` has checked the host of a directory with a port.
        let is_own = |stored: &StoredDirectory| {
            matches!(default, DataDir::At(_)) || stored.host().is_none() || stored.host() == host
        };
        let existing = default.path().parent().map(list).unwrap_or_default();
        let mut own: Vec<&PathBuf> = existing.iter().filter(|path| candidates.contains(path)).collect();
        own.sort_by_cached_key(|path| candidates.iter().position(|candidate| candidate == *path));
        for stored in own.into_iter().filter_map(|path| StoredDirectory::at(path)).filter(is_own) {
            if has_state(&stored.path) { found.own.push(stored) } else { found.of_workers.push(stored) }
        }
        for path in existing.iter().filter(|path| has_state(path) && label.may_own(path)) {
            let Some(stored) = StoredDirectory::at(path) else { continue };
            if found.own.iter().any(|own| own.path == *path) {
                continue;
            }
            let is_of_host = stored.host() == host;
            if is_of_host && RecordedAddresses::read(path).default_name == default.name() {
                found.adopted.push(stored);
            } else if !stored.is_in_use() {
                if is_of_host { found.of_other_ports.push(stored) } else { found.of_other_hosts.push(stored) }
            }
        }
        found
    }
}

/// The entries of the state directory, and those of its numbered directories.
pub(super) fn list(state: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for parent in [state.to_owned(), state.join(NUMBERED_PARENT)] {
        paths.extend(parent.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()));
    }
    paths.sort();
    paths
}
