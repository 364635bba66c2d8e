//! Selection of the default data directory for a node that has belonged to several clusters.
//!
//! A node that joins by address has no scheduler file to identify its cluster, so it compares voters instead. If the
//! default directory holds another cluster's state, the node uses a directory with the suffix `+TAG`.

use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};

use starling_core::ids::{NodeId, Term};
use starling_link::MemberStatus;
use starling_runtime::mesh::identity::Keypair;
use starling_runtime::mesh::node_of;
use starling_runtime::whole_file;

use super::cluster::{ClusterLabel, has_state};
use super::{IDENTITY_FILE, LOCK_FILE, peers};

/// The name of the file that stores when the cluster was bootstrapped.
const BOOTSTRAP_TIME_FILE: &str = "founded";
/// The number of hexadecimal digits in a tag.
const TAG_LEN: usize = 12;

/// The cluster that responds at the join addresses.
pub(crate) struct RunningCluster {
    /// There is at least one.
    pub(crate) voters: Vec<NodeId>,
    pub(crate) learners: Vec<NodeId>,
    /// Unknown while a restarted cluster waits for its voters.
    pub(crate) term: Option<Term>,
    /// The members of the mesh.
    pub(crate) members: Vec<NodeId>,
    /// The voters that do not answer. One that has just been killed is still a member.
    pub(crate) away: Vec<MemberStatus>,
}

impl RunningCluster {
    /// True if the directory holds this cluster's state.
    pub(crate) fn owns(&self, directory: &Path) -> bool {
        // Nodes of two clusters that have met remember each other as peers.
        if stored_bootstrap_time(directory).zip(self.term).is_some_and(|(stored, term)| stored != bootstrap_time(term))
        {
            return false;
        }
        stored_node(directory).is_some_and(|node| self.voters.contains(&node) || self.learners.contains(&node))
            || peers::read(directory).iter().any(|peer| self.voters.contains(&peer.node))
    }
}

/// The directories that a node may use instead of `base_paths`, in order of preference. Without a `running`
/// cluster, the most recently used comes first.
pub(super) fn candidates(
    label: &ClusterLabel,
    base_paths: &[PathBuf],
    running: Option<&RunningCluster>,
) -> Vec<PathBuf> {
    let (untagged, tagged): (Vec<_>, _) =
        (label.candidates(base_paths.to_vec()).collect(), tagged_directories(label, base_paths));
    if running.is_none() && tagged.is_empty() {
        return untagged;
    }
    let mut stored: Vec<PathBuf> = untagged.iter().chain(&tagged).filter(|path| has_state(path)).cloned().collect();
    let Some(running) = running else {
        stored.sort_by_cached_key(|path| {
            Reverse(path.join(LOCK_FILE).metadata().and_then(|metadata| metadata.modified()).ok())
        });
        return [stored, untagged].concat();
    };
    stored.retain(|path| running.owns(path));
    // The cluster may be waiting for a voter.
    stored.sort_by_cached_key(|path| !stored_node(path).is_some_and(|node| running.voters.contains(&node)));
    let tag = running.voters.first().map(NodeId::hex).unwrap_or_default();
    let new_paths = base_paths.iter().map(|path| {
        let unused = label.candidates(vec![path.clone()]).next().filter(|path| !has_state(path));
        unused.unwrap_or_else(|| tagged_path(label, path, &format!("{tag:.TAG_LEN$}")))
    });
    stored.into_iter().chain(new_paths).collect()
}

/// A directory without a cluster's state, for a node that may use none of its candidates.
pub(super) fn unused_tagged_path(label: &ClusterLabel, base_path: &Path) -> Option<PathBuf> {
    (1..=u16::MAX).map(|number| tagged_path(label, base_path, &number.to_string())).find(|path| !has_state(path))
}

fn tagged_path(label: &ClusterLabel, base_path: &Path, tag: &str) -> PathBuf {
    let mut name = label.labelled_path(base_path).into_os_string();
    name.push(format!("+{tag}"));
    name.into()
}

/// The existing directories with a tag.
fn tagged_directories(label: &ClusterLabel, base_paths: &[PathBuf]) -> Vec<PathBuf> {
    let labelled: Vec<PathBuf> = base_paths.iter().map(|path| label.labelled_path(path)).collect();
    let entries = base_paths.first().and_then(|path| path.parent()?.read_dir().ok()).into_iter().flatten().flatten();
    let is_tagged = |path: &PathBuf| {
        let stem = path.file_name().and_then(|name| name.to_str()?.rsplit_once('+'));
        stem.is_some_and(|(stem, _)| labelled.contains(&path.with_file_name(stem)))
    };
    entries.map(|entry| entry.path()).filter(is_tagged).collect()
}

/// Writes the cluster's bootstrap time into a locked directory. `term` is any of the cluster's terms.
pub(crate) fn record_bootstrap_time(directory: &Path, term: Term) -> io::Result<()> {
    if stored_bootstrap_time(directory) == Some(bootstrap_time(term)) {
        return Ok(());
    }
    whole_file::write_private(&directory.join(BOOTSTRAP_TIME_FILE), format!("{}\n", bootstrap_time(term)).as_bytes())
}

/// The bootstrap time, which is encoded in every term of a cluster.
pub(crate) fn bootstrap_time(term: Term) -> u64 {
    term.0 - term.number()
}

fn stored_bootstrap_time(directory: &Path) -> Option<u64> {
    std::fs::read_to_string(directory.join(BOOTSTRAP_TIME_FILE)).ok()?.trim().parse().ok()
}

pub(super) fn stored_node(directory: &Path) -> Option<NodeId> {
    let keypair = Keypair::from_protobuf_encoding(&std::fs::read(directory.join(IDENTITY_FILE)).ok()?).ok()?;
    node_of(&keypair.public().to_peer_id())
}
