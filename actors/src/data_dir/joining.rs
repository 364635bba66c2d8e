//! Chooses among the default data directories of a node that has joined several clusters, one after the other.
//!
//! A node that joins by an address has no scheduler file that would name its cluster. It recognizes the cluster by its
//! voters instead. If the usual directory has the state of another cluster, it takes one with `+` and a tag at the end.

use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};

use starling_core::ids::{NodeId, Term};
use starling_runtime::mesh::identity::Keypair;
use starling_runtime::mesh::node_of;
use starling_runtime::whole_file;

use super::cluster::{ClusterLabel, has_state};
use super::{IDENTITY_FILE, LOCK_FILE, peers};

/// The name of the file with the time of the cluster's founding.
const FOUNDING_FILE: &str = "founded";
/// The number of hexadecimal digits in a tag.
const TAG_LEN: usize = 12;

/// The cluster that answers at the addresses to join.
pub(crate) struct RunningCluster {
    /// There is at least one.
    pub(crate) voters: Vec<NodeId>,
    pub(crate) learners: Vec<NodeId>,
    /// Unknown while a restarted cluster waits for its voters.
    pub(crate) term: Option<Term>,
}

impl RunningCluster {
    /// True if the state in the directory is of this cluster.
    fn owns(&self, directory: &Path) -> bool {
        // Nodes of two clusters that have met remember each other as peers.
        if stored_founding(directory).zip(self.term).is_some_and(|(stored, term)| stored != founding(term)) {
            return false;
        }
        stored_node(directory).is_some_and(|node| self.voters.contains(&node) || self.learners.contains(&node))
            || peers::read(directory).iter().any(|peer| self.voters.contains(&peer.node))
    }
}

/// The directories that a node may use in the place of the `usual` ones, the preferred one first. Without a `running`
/// cluster, that is the one used last.
pub(super) fn candidates(label: &ClusterLabel, usual: &[PathBuf], running: Option<&RunningCluster>) -> Vec<PathBuf> {
    let (plain, tagged): (Vec<_>, _) = (label.candidates(usual.to_vec()).collect(), tagged(label, usual));
    if running.is_none() && tagged.is_empty() {
        return plain;
    }
    let mut stored: Vec<PathBuf> = plain.iter().chain(&tagged).filter(|path| has_state(path)).cloned().collect();
    let Some(running) = running else {
        stored.sort_by_cached_key(|path| Reverse(path.join(LOCK_FILE).metadata().and_then(|it| it.modified()).ok()));
        return [stored, plain].concat();
    };
    stored.retain(|path| running.owns(path));
    // The cluster may be waiting for a voter.
    stored.sort_by_cached_key(|path| !stored_node(path).is_some_and(|node| running.voters.contains(&node)));
    let tag = running.voters.first().map(NodeId::hex).unwrap_or_default();
    let fresh = usual.iter().map(|path| {
        let unused = label.candidates(vec![path.clone()]).next().filter(|path| !has_state(path));
        unused.unwrap_or_else(|| {
            let mut name = label.own(path).into_os_string();
            name.push(format!("+{tag:.TAG_LEN$}"));
            name.into()
        })
    });
    stored.into_iter().chain(fresh).collect()
}

/// The existing directories with a tag.
fn tagged(label: &ClusterLabel, usual: &[PathBuf]) -> Vec<PathBuf> {
    let own: Vec<PathBuf> = usual.iter().map(|path| label.own(path)).collect();
    let entries = usual.first().and_then(|path| path.parent()?.read_dir().ok()).into_iter().flatten().flatten();
    let is_tagged = |path: &PathBuf| {
        let stem = path.file_name().and_then(|name| name.to_str()?.rsplit_once('+'));
        stem.is_some_and(|(stem, _)| own.contains(&path.with_file_name(stem)))
    };
    entries.map(|entry| entry.path()).filter(is_tagged).collect()
}

/// Writes the time of the cluster's founding into a locked directory. `term` is any of the cluster's terms.
pub(crate) fn record_founding(directory: &Path, term: Term) -> io::Result<()> {
    if stored_founding(directory) == Some(founding(term)) {
        return Ok(());
    }
    whole_file::write_private(&directory.join(FOUNDING_FILE), format!("{}\n", founding(term)).as_bytes())
}

/// The part that all terms of a cluster have in common.
pub(crate) fn founding(term: Term) -> u64 {
    term.0 - term.number()
}

fn stored_founding(directory: &Path) -> Option<u64> {
    std::fs::read_to_string(directory.join(FOUNDING_FILE)).ok()?.trim().parse().ok()
}

fn stored_node(directory: &Path) -> Option<NodeId> {
    let keypair = Keypair::from_protobuf_encoding(&std::fs::read(directory.join(IDENTITY_FILE)).ok()?).ok()?;
    node_of(&keypair.public().to_peer_id())
}
