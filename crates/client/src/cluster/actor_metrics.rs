//! Collects the metrics of actors directly from their nodes, and those of entities from the leader.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use serde::de::DeserializeOwned;
use starling_core::directory::ActorState;
use starling_core::protocol::EntityOverview;
use starling_link::{Hello, question};
use starling_remote::{ActorMetrics, ActorSeries};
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
        ask_hosts(self.mesh(), &Hello::ActorMetrics)
    }

    /// The counters of each node's actors, including those that have ended. Nodes of 0.5.0 are omitted, and so are nodes
    /// that do not answer within 2 seconds.
    #[doc(hidden)]
    #[inline(never)]
    pub fn actor_series(&self) -> BoxFuture<'_, Vec<(Member, Vec<ActorSeries>)>> {
        ask_hosts(self.mesh(), &Hello::ActorSeries)
    }

    /// The number of actors with names in each state. `None` if the leader is of 0.5.0, or does not answer within 2 seconds.
    #[doc(hidden)]
    #[inline(never)]
    pub fn actor_counts(&self) -> BoxFuture<'_, Option<Vec<(ActorState, u64)>>> {
        let ask = async { question::ask(self.mesh(), self.leader()?, &Hello::ActorCounts).await.ok()? };
        timeout(REQUEST_TIMEOUT, ask).map(|answer| answer.ok().flatten()).boxed()
    }

    /// The leader's report on entities. `None` if the cluster has none, or the leader does not answer within 2 seconds.
    #[doc(hidden)]
    #[inline(never)]
    pub fn entity_overview(&self) -> BoxFuture<'_, Option<EntityOverview>> {
        let ask = async { question::ask(self.mesh(), self.leader()?, &Hello::EntityOverview).await.ok()? };
        timeout(REQUEST_TIMEOUT, ask).map(|answer| answer.ok().flatten()).boxed()
    }
}

/// Asks all nodes that may host actors, and returns the answers that arrive in time.
fn ask_hosts<'a, T: DeserializeOwned + Send + 'a>(mesh: &'a Mesh, hello: &'a Hello) -> BoxFuture<'a, Vec<(Member, T)>> {
    let hosts = mesh.members().into_iter().filter(|member| member.info.role != Role::Client);
    let requests: Vec<BoxFuture<'a, _>> = hosts.map(|member| ask_host(mesh, member, hello).boxed()).collect();
    let replies = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect::<Vec<_>>();
    replies.map(|replies| replies.into_iter().flatten().collect()).boxed()
}

async fn ask_host<T: DeserializeOwned>(mesh: &Mesh, member: Member, hello: &Hello) -> Option<(Member, T)> {
    let answer = timeout(REQUEST_TIMEOUT, question::ask(mesh, member.node, hello)).await.ok()?.ok()?;
    Some((member, answer))
}
