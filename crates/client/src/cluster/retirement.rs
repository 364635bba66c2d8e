//! Retires nodes without leaving the cluster leaderless: they lose their votes before they are drained.

use std::time::Duration;

use futures::future::{BoxFuture, join_all, try_join_all};
use starling_core::ids::NodeId;
use starling_link::{Hello, MemberStatus, VoteRelease, question};
use starling_runtime::mesh::{Access, Mesh, MeshError, Multiaddr, Role};
use starling_runtime::task::ClientError;
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, ConnectOptions};
use crate::cluster_error::ClusterError;
use crate::visit::join_mesh;

/// The longest time for taking the votes, including an election.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait for gossip about a member.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for nodes that were told to leave, and do not report when they have.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(20);

const REMEDY: &str = "start another node first, or retire all nodes with one command. A node that is stopped with \
                      Ctrl-C keeps its vote for its next start";

impl Cluster {
    /// The implementation of [`Cluster::retire_workers`].
    #[inline(never)]
    pub(super) fn retire_with_votes(&self, names: Vec<String>) -> BoxFuture<'_, Result<u64, ClientError>> {
        Box::pin(async move {
            let (ids, workers) = (self.client.find(&names)?, self.client.workers());
            let nodes: Vec<NodeId> = ids.iter().filter_map(|id| Some(workers.get(id)?.node)).collect();
            let may_vote =
                |node: &NodeId| self.mesh().member(*node).is_none_or(|member| member.info.role != Role::Worker);
            let candidates: Vec<NodeId> = nodes.iter().copied().filter(may_vote).collect();
            // The scheduler refuses a viewer.
            if candidates.is_empty() || self.mesh().access() == Access::Viewer {
                return self.client.retire(&names).await;
            }
            self.release_votes(&candidates).await.map_err(|reason| ClientError::NotDone {
                moved: 0,
                problem: format!("{} cannot leave: {reason}", names.join(", ")),
            })?;
            let retired = self.drain(&nodes).await;
            if retired.is_err() {
                self.allow_votes(candidates).await;
            }
            retired
        })
    }

    /// The workers have registered anew if the leader has changed.
    async fn drain(&self, nodes: &[NodeId]) -> Result<u64, ClientError> {
        self.settled_workers().await?;
        let ids: Vec<String> = nodes.iter().map(NodeId::hex).collect();
        self.client.retire(&ids).await
    }

    /// Asks one leader after the other, until one that stays confirms that these nodes have no votes.
    async fn release_votes(&self, nodes: &[NodeId]) -> Result<(), String> {
        let hello = Hello::ReleaseVotes { nodes: nodes.to_vec() };
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(leader) = self.leader() {
                match question::ask_within(RELEASE_TIMEOUT, self.mesh(), leader, &hello).await {
                    Ok(VoteRelease::Done) => return Ok(()),
                    Ok(VoteRelease::Refused(reason)) => return Err(format!("{reason}: {REMEDY}")),
                    Ok(VoteRelease::AskNextLeader) | Err(_) => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err("no leader has confirmed that the cluster can do without its vote: try again".to_owned())
    }

    /// Lets the nodes that have stayed vote again. One that is still leaving must not, so this waits first.
    async fn allow_votes(&self, mut nodes: Vec<NodeId>) {
        let deadline = Instant::now() + DEPARTURE_TIMEOUT;
        // After a failure, a single node is the one that stays.
        while nodes.len() > 1 && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            nodes.retain(|node| self.mesh().member(*node).is_some());
        }
        if let Some(leader) = self.leader() {
            // An error means that the leader has changed, which also lets the nodes vote.
            let _ = question::ask::<()>(self.mesh(), leader, &Hello::AllowVotes { nodes }).await;
        }
    }

    /// Ends a cluster: each of these nodes finishes its running tasks, and leaves. No output moves, and the voters keep
    /// their votes.
    ///
    /// # Errors
    /// The cluster cannot be joined, or this client has only a ticket.
    #[doc(hidden)]
    pub async fn retire_all(
        addrs: &[Multiaddr],
        options: ConnectOptions,
        nodes: &[MemberStatus],
    ) -> Result<(), ClusterError> {
        let mesh = join_mesh(addrs, options.secret(addrs)?, "retire").await?.mesh;
        let outcome = Box::pin(retire_members(&mesh, nodes)).await;
        mesh.shutdown().await;
        outcome
    }
}

async fn retire_members(mesh: &Mesh, nodes: &[MemberStatus]) -> Result<(), ClusterError> {
    let terms = Hello::Retire.terms();
    mesh.access().require(terms.opener, terms.what)?;
    // A node that cannot be reached fails the request before any has left.
    try_join_all(nodes.iter().map(|member| check_reachable(mesh, member.node))).await?;
    for outcome in join_all(nodes.iter().map(|member| retire_member(mesh, member.node))).await {
        outcome?;
    }
    Ok(())
}

async fn check_reachable(mesh: &Mesh, node: NodeId) -> Result<(), MeshError> {
    // Without gossip about the node, the question fails with the reason.
    let _ = timeout(GOSSIP_TIMEOUT, mesh.met(|member| member.node == node)).await;
    question::protocol_of(mesh, node).await.map(drop)
}

/// Returns when the node has left.
async fn retire_member(mesh: &Mesh, node: NodeId) -> Result<(), MeshError> {
    let mut link = Hello::Retire.open(mesh, node).await?;
    while link.rx.recv().await.is_some() {}
    Ok(())
}
