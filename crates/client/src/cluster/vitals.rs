//! Collects metrics directly from the workers.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use starling_core::ids::NodeId;
use starling_runtime::mesh::Mesh;
use starling_runtime::task::ClientError;
use tokio::time::timeout;

use super::Cluster;
use starling_link::{Hello, WorkerVitals, question};

/// The maximum number of concurrent requests.
const CONCURRENT_REQUESTS_MAX: usize = 64;
/// The timeout for one worker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

impl Cluster {
    /// Each worker's process, transfer and disk metrics, ordered by worker name. The request needs neither the
    /// scheduler nor a worker thread, so busy workers answer immediately too. Workers that do not answer within 3
    /// seconds are omitted.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::ClientError;
    /// # async fn run(cluster: Cluster) -> Result<(), ClientError> {
    /// for worker in cluster.vitals().await? {
    ///     println!("{}: {} bytes, {:.0}% of a core", worker.name, worker.process_bytes, worker.cpu_percent);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if the client has left the cluster or lost it for good.
    pub async fn vitals(&self) -> Result<Vec<WorkerVitals>, ClientError> {
        self.vitals_boxed().await
    }

    #[inline(never)]
    fn vitals_boxed(&self) -> BoxFuture<'_, Result<Vec<WorkerVitals>, ClientError>> {
        Box::pin(self.collect_vitals())
    }

    async fn collect_vitals(&self) -> Result<Vec<WorkerVitals>, ClientError> {
        let mesh = self.mesh();
        let nodes = self.client.worker_nodes()?;
        let requests: Vec<BoxFuture<'_, _>> =
            nodes.into_iter().map(|node| request_vitals(mesh, node).boxed()).collect();
        let replies: Vec<Option<WorkerVitals>> =
            stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect().await;
        let mut vitals: Vec<WorkerVitals> = replies.into_iter().flatten().collect();
        vitals.sort_by(|left, right| (&left.name, left.node).cmp(&(&right.name, right.node)));
        Ok(vitals)
    }
}

/// Asks one worker. `None` if it does not answer in time.
async fn request_vitals(mesh: &Mesh, node: NodeId) -> Option<WorkerVitals> {
    let reply = timeout(REQUEST_TIMEOUT, question::ask(mesh, node, &Hello::Vitals)).await.ok()?;
    reply.inspect_err(|error| tracing::debug!(%node, %error, "a worker did not report its metrics")).ok()
}
