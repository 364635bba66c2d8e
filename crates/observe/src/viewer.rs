//! The dashboard's data without the web server, for programs that render it themselves.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use starling_actors::{Cluster, NodeStatus};
use starling_core::query::NbytesOf;
use tokio::sync::{broadcast, watch};
use tokio::time::timeout;

use crate::api::Overview;
use crate::source::{ClusterHandle, ClusterSource, DashboardSource, FaultToleranceFn};
use crate::watcher::{Message, Watcher};

/// The timeout for the scheduler.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Polls a cluster until it is dropped.
pub struct Viewer {
    watcher: Arc<Watcher>,
    status: Arc<RwLock<NodeStatus>>,
    /// The watcher polls only while it has a receiver.
    _messages: broadcast::Receiver<Message>,
    /// Dropping this sender stops the watcher.
    _shutdown_tx: watch::Sender<()>,
}

impl Viewer {
    /// Starts polling a client's cluster on the current tokio runtime. `status` comes from one of its nodes, and
    /// `losses` describes the failures that a cluster with a given status would not survive.
    pub async fn start(cluster: Cluster, status: NodeStatus, losses: FaultToleranceFn) -> Viewer {
        Viewer::start_with(status, |status| {
            Box::new(ClusterSource { handle: ClusterHandle::Client(cluster, status), losses })
        })
        .await
    }

    #[cfg(test)]
    pub(crate) async fn of_source(source: Box<dyn DashboardSource>, status: NodeStatus) -> Viewer {
        Viewer::start_with(status, |_| source).await
    }

    async fn start_with(
        status: NodeStatus,
        source: impl FnOnce(Arc<RwLock<NodeStatus>>) -> Box<dyn DashboardSource>,
    ) -> Viewer {
        let status = Arc::new(RwLock::new(status));
        let watcher = Arc::new(Watcher::new(source(Arc::clone(&status))));
        let (shutdown_tx, closed) = watch::channel(());
        let (_, messages) = watcher.subscribe_with_snapshot().await;
        tokio::spawn(Arc::clone(&watcher).run(closed));
        Viewer { watcher, status, _messages: messages, _shutdown_tx: shutdown_tx }
    }

    /// Updates the node status, which a client must request separately.
    pub fn set_status(&self, status: NodeStatus) {
        *self.status.write() = status;
    }

    /// The state of the cluster, with what has happened since the viewer started.
    pub async fn overview(&self) -> Overview {
        self.watcher.overview().await
    }

    /// The sizes of the outputs by function, the largest first. Empty if the scheduler does not answer.
    pub async fn outputs(&self) -> Vec<NbytesOf> {
        let mut outputs = match timeout(REQUEST_TIMEOUT, self.watcher.source().outputs()).await {
            Ok(Ok(outputs)) => outputs,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        outputs.sort_by_key(|output| std::cmp::Reverse(output.nbytes));
        outputs
    }
}
