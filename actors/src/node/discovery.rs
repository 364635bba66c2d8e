//! Finds out which cluster runs at a node's join addresses, before the node has chosen its identity.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use starling_client::{Cluster, ClusterError, ConnectOptions};
use starling_link::NodeStatus;
use starling_runtime::mesh::{MeshError, Multiaddr, Protocol, Role};
use starling_runtime::secret::ClusterSecret;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout};

use crate::data_dir::joining::RunningCluster;

/// The interval between discovery attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The largest number of addresses that are tried after a node without a quorum has answered.
const REFERRALS_MAX: usize = 4;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// What answers at some addresses.
pub(super) enum Discovery {
    Cluster(RunningCluster),
    /// A node does not admit this one.
    Refused,
    Nothing,
}

/// Queries the addresses until one leads to a cluster or the deadline passes.
pub(super) async fn find_cluster(addrs: &[Multiaddr], secret: Option<&ClusterSecret>, deadline: Instant) -> Discovery {
    loop {
        // A dead host takes seconds to fail, and must not delay the others.
        let mut queries: FuturesUnordered<_> = addrs.iter().map(|addr| query(addr.to_string(), secret)).collect();
        let mut outcome = Discovery::Nothing;
        while let Some(discovery) = queries.next().await {
            match discovery {
                Discovery::Cluster(_) => return discovery,
                Discovery::Refused => outcome = discovery,
                Discovery::Nothing => {}
            }
        }
        if matches!(outcome, Discovery::Refused) || Instant::now() >= deadline {
            return outcome;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn query(addr: String, secret: Option<&ClusterSecret>) -> Discovery {
    let fetch_status = |addr: String| async move {
        let options =
            ConnectOptions { insecure: secret.is_none(), secret: secret.cloned(), ..ConnectOptions::default() };
        Cluster::status_of(&addr, options).await
    };
    let status = match fetch_status(addr).await {
        Ok(status) => status,
        Err(ClusterError::Mesh(MeshError::Refused { .. })) => return Discovery::Refused,
        Err(_) => return Discovery::Nothing,
    };
    if let Some(cluster) = cluster_of(&status) {
        return Discovery::Cluster(cluster);
    }
    let mut referrals = Vec::new();
    for member in status.members {
        if member.node != status.node && matches!(member.role, Role::Scheduler | Role::Auto) {
            referrals.extend(member.addrs);
        }
    }
    referrals.truncate(REFERRALS_MAX);
    for addr in referrals {
        if let Some(cluster) = fetch_status(addr).await.ok().as_ref().and_then(cluster_of) {
            return Discovery::Cluster(cluster);
        }
    }
    Discovery::Nothing
}

fn cluster_of(status: &NodeStatus) -> Option<RunningCluster> {
    let quorum = status.quorum.as_ref().filter(|quorum| !quorum.voters.is_empty())?;
    Some(RunningCluster {
        voters: quorum.voters.clone(),
        learners: quorum.learners.clone(),
        // Without a leader, the term is second-hand and may belong to another cluster.
        term: status.leader.and(status.term),
        members: status.members.iter().map(|member| member.node).collect(),
        away: quorum.away.clone(),
    })
}

/// The addresses, and those to which their host names resolve.
pub(super) async fn with_resolved(addrs: &[Multiaddr]) -> Vec<Multiaddr> {
    let mut all = addrs.to_vec();
    for addr in addrs {
        let mut parts = addr.iter();
        if let (Some(Protocol::Dns(host) | Protocol::Dns4(host) | Protocol::Dns6(host)), Some(Protocol::Tcp(port))) =
            (parts.next(), parts.next())
            && let Ok(Ok(resolved)) = timeout(LOOKUP_TIMEOUT, lookup_host((host.as_ref(), port))).await
        {
            all.extend(resolved.map(|found| Multiaddr::from(found.ip()).with(Protocol::Tcp(port))));
        }
    }
    all
}
