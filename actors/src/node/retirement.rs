//! Serves the requests of `retire`: on the leader for the votes of other nodes, and on each node for the cluster's end.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use starling_core::ids::NodeId;
use starling_link::VoteRelease;
use starling_quorum::ReleaseError;
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::Mesh;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::sleep;

use super::draining::{Activity, DrainCommand};
use super::quorum_member::QuorumMember;
use super::worker_actor::WorkerInput;
use crate::node_config::Stopped;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn release_votes(mesh: &Mesh, member: Option<&QuorumMember>, nodes: Vec<NodeId>) -> VoteRelease {
    let Some(member) = member else { return VoteRelease::AskNextLeader };
    let volatile = mesh.members().into_iter().filter(|member| !member.info.keeps).map(|member| member.node).collect();
    match member.quorum.release_votes(nodes.into_iter().collect(), volatile).await {
        Ok(()) => VoteRelease::Done,
        Err(ReleaseError::NotLeader) => VoteRelease::AskNextLeader,
        Err(error) => VoteRelease::Refused(error.to_string()),
    }
}

/// Once the whole cluster is retired, lets a worker finish its running tasks and leave. The scheduler may be gone first.
pub(super) async fn retire_worker(requested: Arc<Notify>, inbox: Inbox<WorkerInput>, retired: Arc<Notify>) {
    requested.notified().await;
    loop {
        let (activity, activity_rx) = oneshot::channel();
        inbox.push(WorkerInput::Drain(DrainCommand::Finish { activity }));
        if !matches!(activity_rx.await, Ok(Activity::Running)) {
            return retired.notify_one();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The same for a node without a worker.
pub(super) async fn retire_node(
    requested: Arc<Notify>,
    before_leaving: BoxFuture<'static, ()>,
    mesh: Mesh,
    stop: watch::Sender<Option<Stopped>>,
) {
    requested.notified().await;
    before_leaving.await;
    mesh.shutdown().await;
    stop.send_replace(Some(Stopped::Retired));
}
