//! Retires nodes without leaving the cluster leaderless: they lose their votes before they are drained.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use starling_core::ids::NodeId;
use starling_link::{Hello, MemberStatus, NodeStatus, VoteRelease, question};
use starling_runtime::mesh::{Access, Mesh, MeshError, Multiaddr, Role};
use starling_runtime::task::ClientError;
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, ConnectOptions};
use crate::cluster_error::ClusterError;
use crate::visit::join_mesh;

/// The longest time for taking the votes, including an election.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time in which a new leader has promoted the learners that it wants.
const PROMOTION_TIME: Duration = Duration::from_secs(3);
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
        let (hello, first_leader) = (Hello::ReleaseVotes { nodes: nodes.to_vec() }, self.leader());
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(leader) = self.leader() {
                match question::ask_within(RELEASE_TIMEOUT, self.mesh(), leader, &hello).await {
                    Ok(VoteRelease::Done) => return Ok(()),
                    Ok(VoteRelease::Refused(reason)) => return Err(format!("{reason}: {REMEDY}")),
                    Err(MeshError::EarlierProtocol { .. }) => {
                        if Some(leader) != first_leader {
                            sleep(PROMOTION_TIME).await;
                        }
                        let status = question::ask(self.mesh(), leader, &Hello::Status).await;
                        return check_handover(&status.map_err(|error| error.to_string())?, nodes);
                    }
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
            // An error means that the leader has changed, or is of an earlier release. Both let the nodes vote.
            let _ = question::ask::<()>(self.mesh(), leader, &Hello::AllowVotes { nodes }).await;
        }
    }

    /// Ends a cluster: each of these nodes finishes its running tasks, and leaves. No output moves, and the voters keep
    /// their votes. Returns the names of the nodes of an earlier release that have stayed.
    ///
    /// # Errors
    /// The cluster cannot be joined, or this client has only a ticket.
    #[doc(hidden)]
    pub async fn retire_all(
        addrs: &[Multiaddr],
        options: ConnectOptions,
        nodes: &[MemberStatus],
    ) -> Result<Vec<String>, ClusterError> {
        let mesh = join_mesh(addrs, options.secret()?, "retire").await?.mesh;
        let stayed = Box::pin(retire_members(&mesh, addrs, options, nodes)).await;
        mesh.shutdown().await;
        stayed
    }
}

async fn retire_members(
    mesh: &Mesh,
    addrs: &[Multiaddr],
    options: ConnectOptions,
    nodes: &[MemberStatus],
) -> Result<Vec<String>, ClusterError> {
    let terms = Hello::Retire.terms();
    mesh.access().require(terms.opener, terms.what)?;
    // A node that cannot be reached fails the request before any has left.
    let protocols = join_all(nodes.iter().map(|member| protocol_when_known(mesh, member.node))).await;
    let (mut current, mut earlier) = (Vec::new(), Vec::new());
    for (member, protocol) in nodes.iter().zip(protocols) {
        if protocol? >= starling_core::protocol::V15 { current.push(member) } else { earlier.push(member) }
    }
    if !earlier.is_empty() {
        // Such a node leaves only at the word of a scheduler, which lets the last ones go if they hold nothing.
        let cluster = Cluster::connect_any(addrs, options).await?;
        cluster.client.shrink(earlier.iter().map(|member| member.node).collect());
        let deadline = Instant::now() + DEPARTURE_TIMEOUT;
        while !earlier.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            earlier.retain(|member| mesh.member(member.node).is_some());
        }
        // The leader may be gone.
        let _ = timeout(PROMOTION_TIME, cluster.shutdown()).await;
    }
    for outcome in join_all(current.iter().map(|member| retire_member(mesh, member.node))).await {
        outcome?;
    }
    Ok(earlier.into_iter().map(|member| member.name.clone()).collect())
}

async fn protocol_when_known(mesh: &Mesh, node: NodeId) -> Result<u32, MeshError> {
    // Without gossip about the node, the question fails with the reason.
    let _ = timeout(PROMOTION_TIME, mesh.met(|member| member.node == node)).await;
    question::protocol_of(mesh, node).await
}

/// Returns when the node has left.
async fn retire_member(mesh: &Mesh, node: NodeId) -> Result<(), MeshError> {
    let mut link = Hello::Retire.open(mesh, node).await?;
    while link.rx.recv().await.is_some() {}
    Ok(())
}

/// For a leader of an earlier release, which only gives the vote of a node that leaves to a learner.
fn check_handover(status: &NodeStatus, nodes: &[NodeId]) -> Result<(), String> {
    let Some(quorum) = &status.quorum else { return Ok(()) };
    let stays = |node: &&NodeId| !nodes.contains(node) && status.members.iter().any(|member| member.node == **node);
    let votes = quorum.voters.iter().filter(|voter| nodes.contains(voter)).count();
    if votes == 0 || quorum.voters.len() > 1 && quorum.learners.iter().filter(stays).count() >= votes {
        return Ok(());
    }
    Err(format!(
        "no other node can take its vote, and the leader {} runs an earlier release, which cannot shrink the voters: \
         upgrade that, or {REMEDY}",
        status.name
    ))
}
