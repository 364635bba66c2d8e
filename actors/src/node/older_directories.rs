//! Marks this host's directories as [superseded] when another cluster answers at an address that they have recorded.
//!
//! Every node of the command line does that, also a worker that has no directory of its own. A failure is only logged.

use std::path::PathBuf;
use std::time::Duration;

use starling_client::DataError;
use starling_core::ids::Term;
use starling_link::Leaders;
use starling_runtime::mesh::Multiaddr;
use starling_runtime::secret::ClusterSecret;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::default_directory::data_dir_option;
use super::discovery::{self, Discovery};
use crate::data_dir::joining::bootstrap_time;
use crate::data_dir::stored::StoredDirectory;
use crate::data_dir::superseded;
use crate::node_config::{MeshOptions, NodeConfig};

/// The longest wait for an answer at the join addresses, once the node has a leader.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The default directories that earlier nodes of this host have left, and the addresses at which this node joins.
pub(super) struct OlderDirectories {
    state_directory: PathBuf,
    join: Vec<Multiaddr>,
    secret: Option<ClusterSecret>,
}

impl OlderDirectories {
    /// `None` if the node joins no cluster, or knows of no default directories.
    pub(super) fn of(config: &NodeConfig, options: &MeshOptions) -> Option<OlderDirectories> {
        let state_directory = options.state_directory.clone().filter(|_| !config.join.is_empty())?;
        Some(OlderDirectories { state_directory, join: config.join.clone(), secret: config.secret.clone() })
    }

    /// Marks the directories that do not belong to the cluster at the join addresses. Returns false if that is not known,
    /// because no cluster has answered within the time limit.
    pub(super) async fn mark(&self, time_limit: Duration) -> bool {
        let state_directory = self.state_directory.clone();
        let mut older = spawn_blocking(move || superseded::unmarked_in(&state_directory)).await.unwrap_or_default();
        if older.is_empty() {
            return true;
        }
        let addrs = discovery::with_resolved(&self.join).await;
        older.retain(|stored| stored.has_recorded(&addrs));
        if older.is_empty() {
            return true;
        }
        let discovery = discovery::find_cluster(&self.join, self.secret.as_ref(), Instant::now() + time_limit).await;
        let Discovery::Cluster(running) = discovery else { return false };
        older.retain(|stored| !running.owns(&stored.path));
        spawn_blocking(move || older.iter().for_each(|stored| mark_and_log(stored, &addrs))).await.is_ok()
    }

    /// Marks directories whenever the node follows a leader of another cluster than before. Never returns.
    pub(super) async fn mark_for_each_cluster(self, leaders: Leaders) {
        let (mut last_term, mut checked_cluster) = (Term::default(), None);
        loop {
            leaders.later_than(last_term).await;
            let Some((term, _)) = leaders.known() else { continue };
            last_term = term;
            let cluster = Some(bootstrap_time(term));
            if cluster != checked_cluster && self.mark(DISCOVERY_TIMEOUT).await {
                checked_cluster = cluster;
            }
        }
    }
}

fn mark_and_log(stored: &StoredDirectory, addrs: &[Multiaddr]) {
    let (path, option) = (stored.path.display(), data_dir_option(&stored.path));
    match superseded::mark(&stored.path, addrs) {
        Ok(()) => tracing::info!("another cluster has superseded the one in {path}: {option} resumes it"),
        Err(DataError::InUse(_)) => {}
        Err(error) => tracing::warn!(
            %error,
            "{path} could not be marked as superseded: move it away, or its cluster may resume after a reboot"
        ),
    }
}
