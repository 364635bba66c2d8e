//! Registry lookup of an output that is missing from all holders that the scheduler reported. Any node may know of
//! another copy, even without a scheduler.

use std::time::Duration;

use starling_core::ids::{Attempt, NodeId, TaskId, WorkerId};
use starling_runtime::mesh::Role;
use starling_runtime::value::Encoded;
use tokio::time::timeout;

use super::JobClient;
use starling_link::{ask_holders, find};

/// The maximum number of nodes queried for an output's location. The first reply wins.
const QUERIED_NODES_MAX: usize = 3;
/// The timeout for an answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of concurrent lookups. Each needs a link, links per connection are limited, and a lost worker may
/// have held thousands of outputs.
pub(super) const CONCURRENT_LOOKUPS_MAX: usize = 16;
/// The maximum number of nodes from which the output is requested.
const HOLDERS_TRIED_MAX: usize = 4;

impl JobClient {
    /// Fetches the output of an attempt from a node other than those of the `tried` workers.
    pub(super) async fn fetch_via_registry(
        &self,
        task: TaskId,
        attempt: Attempt,
        tried: &[WorkerId],
    ) -> Option<Encoded> {
        let workers = self.workers();
        let tried: Vec<NodeId> = tried.iter().filter_map(|worker| workers.get(worker)).map(|info| info.node).collect();
        let members = self.mesh.members().into_iter().filter(|member| member.info.role != Role::Client);
        let mut peers: Vec<NodeId> = Vec::new();
        for node in workers.values().map(|info| info.node).chain(members.map(|member| member.node)) {
            if !tried.contains(&node) && !peers.contains(&node) && peers.len() < QUERIED_NODES_MAX {
                peers.push(node);
            }
        }
        // If too many lookups are in flight, the caller falls back to the scheduler.
        let permit = timeout(LOOKUP_TIMEOUT, self.lookup_permits.acquire()).await.ok()?.ok()?;
        for node in peers {
            let reply = timeout(LOOKUP_TIMEOUT, ask_holders(&self.mesh, node, task, attempt)).await;
            if let Ok(Ok(mut holders)) = reply {
                drop(permit);
                holders.retain(|holder| !tried.contains(holder));
                holders.truncate(HOLDERS_TRIED_MAX);
                // The registry of another node would name the same holders.
                return find(&self.mesh, &holders, task, attempt).await;
            }
        }
        None
    }
}
