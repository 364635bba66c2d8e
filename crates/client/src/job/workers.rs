//! Lists the cluster's workers, and waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use starling_core::ids::{NodeId, WorkerId};
use starling_core::wire::{KeptName, WorkerInfo};
use starling_runtime::task::ClientError;
use tokio::time::{Instant, timeout_at};

use super::JobClient;

/// How long to wait for a missing worker whose node is still in the mesh. After a failover, workers normally register
/// with the new scheduler almost immediately.
const MISSING_WORKER_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for the first worker, if none was known.
const FIRST_WORKER_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between polls of the members of the mesh.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl JobClient {
    pub(crate) fn workers(&self) -> BTreeMap<WorkerId, WorkerInfo> {
        self.lock().workers.clone()
    }

    /// The nodes of all workers, including workers that have not yet registered with a new scheduler.
    pub(crate) fn worker_nodes(&self) -> Result<BTreeSet<NodeId>, ClientError> {
        let members: BTreeSet<NodeId> = self.mesh.members().into_iter().map(|member| member.node).collect();
        let state = self.lock();
        state.check_not_lost()?;
        let present = state.workers.values().map(|info| info.node);
        Ok(present.chain(state.missing_nodes.intersection(&members).copied()).collect())
    }

    /// Waits until the cluster has at least `count` workers.
    pub(crate) async fn wait_for_workers(&self, count: usize) -> Result<(), ClientError> {
        loop {
            let changed = self.workers_changed.notified();
            {
                let state = self.lock();
                state.check_not_lost()?;
                if state.workers.len() >= count {
                    return Ok(());
                }
            }
            changed.await;
        }
    }

    /// Returns when this node has had no worker for [`MISSING_WORKER_TIMEOUT`].
    #[inline(never)]
    pub(crate) fn wait_for_worker_loss(&self, node: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_until_gone(node))
    }

    async fn wait_until_gone(&self, node: NodeId) {
        let wait_for_presence = |is_present: bool| async move {
            loop {
                let changed = self.workers_changed.notified();
                if self.lock().workers.values().any(|info| info.node == node) == is_present {
                    return;
                }
                changed.await;
            }
        };
        loop {
            wait_for_presence(false).await;
            if tokio::time::timeout(MISSING_WORKER_TIMEOUT, wait_for_presence(true)).await.is_err() {
                return;
            }
        }
    }

    /// The complete worker list. During a failover this waits until the workers have registered with the new
    /// scheduler. Empty if the cluster has no workers.
    #[inline(never)]
    pub(crate) fn settled_workers(&self) -> BoxFuture<'_, Result<BTreeMap<WorkerId, WorkerInfo>, ClientError>> {
        Box::pin(self.wait_until_settled())
    }

    async fn wait_until_settled(&self) -> Result<BTreeMap<WorkerId, WorkerInfo>, ClientError> {
        // After a failover, the new scheduler replies only once it knows the workers.
        self.persisted_tasks(KeptName::Job(self.job)).await?;
        let started = Instant::now();
        loop {
            let changed = self.workers_changed.notified();
            let members = self.mesh.members();
            let deadline = {
                let mut state = self.lock();
                state.check_not_lost()?;
                state.missing_nodes.retain(|node| members.iter().any(|member| member.node == *node));
                match (state.missing_nodes.is_empty(), state.workers.is_empty()) {
                    (true, false) => return Ok(state.workers.clone()),
                    // An embedded cluster has no failover, so no worker is about to re-register.
                    (true, true) if self.embedded().is_some() => started,
                    (true, true) => started + FIRST_WORKER_TIMEOUT,
                    (false, _) => started + MISSING_WORKER_TIMEOUT,
                }
            };
            if Instant::now() >= deadline {
                let mut state = self.lock();
                state.missing_nodes.clear();
                return Ok(state.workers.clone());
            }
            // The state is checked again after a change and after a timeout.
            let _ = timeout_at(deadline.min(Instant::now() + POLL_INTERVAL), changed).await;
        }
    }
}
