//! Collects the metrics of actors directly from their nodes, and those of entities from the leader.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use starling_core::protocol::EntityOverview;
use starling_link::{Hello, question};
use starling_remote::ActorMetrics;
use starling_runtime::mesh::{Member, Mesh, Role};
use tokio::time::timeout;

use super::Cluster;

/// The maximum number of concurrent requests.
const CONCURRENT_REQUESTS_MAX: usize = 64;
/// The timeout for one node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// The metrics of each node's actors. Nodes that do not answer within 2 seconds are omitted.
    #[doc(hidden)]
    #[inline(never)]
    pub fn actor_metrics(&self) -> BoxFuture<'_, Vec<(Member, Vec<ActorMetrics>)>> {
        let mesh = self.mesh();
        let hosts = mesh.members().into_iter().filter(|member| member.info.role != Role::Client);
        let requests: Vec<BoxFuture<'_, _>> = hosts.map(|member| request_metrics(mesh, member).boxed()).collect();
        let replies = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect::<Vec<_>>();
        replies.map(|replies| replies.into_iter().flatten().collect()).boxed()
    }

    /// The leader's report on entities. `None` if the cluster has none, or the leader does not answer within 2 seconds.
    #[doc(hidden)]
    #[inline(never)]
    pub fn entity_overview(&self) -> BoxFuture<'_, Option<EntityOverview>> {
        let ask = async { question::ask(self.mesh(), self.leader()?, &Hello::EntityOverview).await.ok()? };
        timeout(REQUEST_TIMEOUT, ask).map(|answer| answer.ok().flatten()).boxed()
    }
}

async fn request_metrics(mesh: &Mesh, member: Member) -> Option<(Member, Vec<ActorMetrics>)> {
    let metrics = timeout(REQUEST_TIMEOUT, question::ask(mesh, member.node, &Hello::ActorMetrics)).await.ok()?.ok()?;
    Some((member, metrics))
}
