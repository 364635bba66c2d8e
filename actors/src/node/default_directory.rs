//! Claims the data directory. A node that uses the default directory first discovers which cluster it is joining,
//! because the directory determines its identity.

use std::path::PathBuf;
use std::time::Duration;

use starling_client::{Cluster, ConnectOptions, DataError};
use starling_core::ids::Term;
use starling_link::NodeStatus;
use starling_quorum::Quorum;
use starling_runtime::mesh::Role;
use tokio::time::{Instant, sleep};

use crate::data_dir::joining::{self, RunningCluster};
use crate::data_dir::{self, ClaimedDirectory, DataDir};
use crate::node_config::{MeshOptions, NodeConfig};

/// The longest wait for a cluster whose first node starts at the same time as this one.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between discovery attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The largest number of addresses that are tried after a node without a quorum has answered.
const REFERRALS_MAX: usize = 4;

pub(super) async fn claim(
    directory: &DataDir,
    config: &NodeConfig,
    options: &MeshOptions,
) -> Result<ClaimedDirectory, DataError> {
    let label = options.cluster.as_ref();
    let mut running = None;
    if !config.join.is_empty() && label.is_some_and(|label| directory.has_state_for(label)) {
        let time_limit = options.death_timeout.map_or(DISCOVERY_TIMEOUT, |timeout| DISCOVERY_TIMEOUT.min(timeout / 2));
        running = find_cluster(config, Instant::now() + time_limit).await;
    }
    data_dir::claim_with_retry(directory, label, running.as_ref()).await
}

/// Queries the join addresses until one leads to a cluster or the deadline passes.
async fn find_cluster(config: &NodeConfig, deadline: Instant) -> Option<RunningCluster> {
    let fetch_status = |addr: String| async move {
        let secret = config.secret.clone();
        let options = ConnectOptions { insecure: secret.is_none(), secret, ..ConnectOptions::default() };
        Cluster::status_of(&addr, options).await.ok()
    };
    loop {
        for addr in &config.join {
            let Some(status) = fetch_status(addr.to_string()).await else { continue };
            if let Some(cluster) = cluster_of(&status) {
                return Some(cluster);
            }
            let mut referrals = Vec::new();
            for member in status.members {
                if member.node != status.node && matches!(member.role, Role::Scheduler | Role::Auto) {
                    referrals.extend(member.addrs);
                }
            }
            referrals.truncate(REFERRALS_MAX);
            for addr in referrals {
                if let Some(cluster) = fetch_status(addr).await.as_ref().and_then(cluster_of) {
                    return Some(cluster);
                }
            }
        }
        if Instant::now() >= deadline {
            return None;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn cluster_of(status: &NodeStatus) -> Option<RunningCluster> {
    let quorum = status.quorum.as_ref().filter(|quorum| !quorum.voters.is_empty())?;
    // Without a leader, the term is second-hand and may belong to another cluster.
    let term = status.leader.and(status.term);
    Some(RunningCluster { voters: quorum.voters.clone(), learners: quorum.learners.clone(), term })
}

/// Writes the cluster's bootstrap time into the directory, as soon as the node's ledger has it.
pub(super) async fn record_bootstrap_time(directory: PathBuf, quorum: Quorum) {
    let mut applied = quorum.applied();
    while quorum.ledger().terms_after == Term::default() {
        if applied.changed().await.is_err() {
            return;
        }
    }
    let term = quorum.ledger().terms_after;
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || joining::record_bootstrap_time(&directory, term)).await
    {
        tracing::warn!(%error, "the cluster's bootstrap time could not be written to the data directory");
    }
}
