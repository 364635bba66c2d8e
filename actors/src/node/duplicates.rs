//! Stops a node that runs on a copy of a running node's data directory. Usually a peer of both notices that.

use std::time::Duration;

use futures::future::try_join_all;
use starling_client::{Cluster, ConnectOptions};
use starling_link::LinkRefusal;
use starling_quorum::Quorum;
use starling_runtime::mesh::{MeshError, Multiaddr, node_of};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::data_dir::{ClaimedDirectory, QUORUM_DIRECTORY, peers};
use crate::node_config::{NodeConfig, Stopped};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if a node with this directory's identity answers at a join address. Call it before this node listens.
///
/// Only a node with fewer than two peers asks. It may lead alone, so its copy would serve before any peer objects.
pub(super) async fn check_join_addresses(claimed: &ClaimedDirectory, config: &NodeConfig) -> Result<(), MeshError> {
    if !claimed.path.join(QUORUM_DIRECTORY).exists() || peers::read(&claimed.path).len() >= 2 {
        return Ok(());
    }
    let node = node_of(&claimed.keypair.public().to_peer_id());
    let check = |addr: String| async move {
        let secret = config.secret.clone();
        let options = ConnectOptions { insecure: secret.is_none(), secret, ..ConnectOptions::default() };
        match timeout(ANSWER_TIMEOUT, Cluster::status_of(&addr, options)).await {
            Ok(Ok(status)) if Some(status.node) == node => {
                let copy = format!("{:?} on {}", config.name, claimed.path.display());
                Err(MeshError::duplicate(status.node, format!("{:?} at {addr}", status.name), copy))
            }
            _ => Ok(()),
        }
    };
    try_join_all(config.join.iter().map(Multiaddr::to_string).map(check)).await.map(drop)
}

/// Stops the node's quorum once it is refused, so that the copy of a single voter does not go on alone.
pub(super) async fn stop_when_refused(
    refused: impl Future<Output = MeshError>,
    quorum: Option<Quorum>,
    stop: watch::Sender<Option<Stopped>>,
) {
    let error = refused.await;
    tracing::error!("{error}");
    if let Some(quorum) = quorum {
        quorum.shutdown().await;
    }
    stop.send_replace(Some(Stopped::Refused(LinkRefusal::NotAllowed(error.to_string()))));
}
