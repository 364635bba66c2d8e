//! The status of a cluster, as one of its nodes reports it.

use serde::Serialize;
use starling_actors::{Cluster, ClusterError, ConnectOptions, MemberStatus, NodeStatus};
use starling_core::ids::{NodeId, Term};
use starling_runtime::mesh::Role;

use crate::cluster::fault_tolerance::{Voter, cannot_survive};
use crate::error::CliError;

/// A cluster as one of its nodes sees it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct StatusView {
    /// The latest term that the node knows of.
    pub(crate) term: u64,
    /// The leader's name. `None` if there is no leader.
    pub(crate) leader: Option<String>,
    pub(crate) voters: Vec<VoterView>,
    /// The connected nodes in order of their names, without clients.
    pub(crate) members: Vec<MemberView>,
    /// Human-readable descriptions of quorum problems.
    pub(crate) problems: Vec<String>,
    /// The cluster's fault tolerance, from [`cannot_survive`](super::fault_tolerance::cannot_survive).
    pub(crate) cannot_survive: Vec<String>,
}

/// A voter.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct VoterView {
    #[serde(serialize_with = "hex")]
    pub(crate) node: NodeId,
    pub(crate) name: String,
    /// True if the node can vote. A node may be connected and unable to vote.
    pub(crate) is_live: bool,
}

/// A node of the mesh.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct MemberView {
    pub(crate) name: String,
    #[serde(serialize_with = "role_name")]
    pub(crate) role: Role,
    /// The addresses that others can connect to. Empty for a node that opens no port.
    pub(crate) addrs: Vec<String>,
}

impl StatusView {
    /// The view of a cluster from one node's status.
    pub(crate) fn of(status: &NodeStatus) -> StatusView {
        let member = |node: NodeId| status.members.iter().find(|member| member.node == node);
        let away = |node: NodeId| status.quorum.as_ref()?.away.iter().find(|member| member.node == node);
        let lookup = |node: NodeId| member(node).or_else(|| away(node));
        let votes = |node: NodeId| member(node).is_some() && away(node).is_none();
        let name = |node: NodeId| lookup(node).map_or_else(|| node.to_string(), |member| member.name.clone());
        let mut members: Vec<&MemberStatus> =
            status.members.iter().filter(|member| member.role != Role::Client).collect();
        members.sort_by(|a, b| (&a.name, a.node).cmp(&(&b.name, b.node)));
        let quorum = status.quorum.as_ref();
        let voters = quorum.map_or(&[][..], |quorum| &quorum.voters);
        let voter_states: Vec<Voter> = voters
            .iter()
            .map(|node| Voter {
                name: name(*node),
                is_live: votes(*node),
                has_data: lookup(*node).is_some_and(|member| member.keeps),
            })
            .collect();
        let runs_tasks = |member: &&&MemberStatus| matches!(member.role, Role::Auto | Role::Worker);
        let workers: Vec<String> = members.iter().filter(runs_tasks).map(|member| member.name.clone()).collect();
        StatusView {
            term: status.term.map_or(0, Term::number),
            // A node without a vote may report a leader that is gone.
            leader: status.leader.filter(|leader| member(*leader).is_some()).map(name),
            voters: voters
                .iter()
                .map(|node| VoterView { node: *node, name: name(*node), is_live: votes(*node) })
                .collect(),
            members: members
                .iter()
                .map(|member| MemberView { name: member.name.clone(), role: member.role, addrs: member.addrs.clone() })
                .collect(),
            problems: quorum.and_then(|quorum| quorum.problem.clone()).into_iter().collect(),
            // A node that is not part of the quorum does not know the voters.
            cannot_survive: if quorum.is_some() { cannot_survive(&voter_states, &workers) } else { Vec::new() },
        }
    }
}

/// The status from the first node that answers. If none does, the error is that of the first address.
pub(crate) async fn query_first_node(
    addrs: &[String],
    connect_options: &ConnectOptions,
) -> Result<NodeStatus, CliError> {
    let mut first_error: Option<ClusterError> = None;
    for addr in addrs {
        match Cluster::status_of(addr, connect_options.clone()).await {
            Ok(status) => return Ok(status),
            Err(error) => drop(first_error.get_or_insert(error)),
        }
    }
    Err(first_error.map_or(CliError::NoCluster, CliError::from))
}

/// True if the first node that answers knows a leader.
pub(crate) async fn has_leader(addrs: &[String], connect_options: &ConnectOptions) -> Result<bool, CliError> {
    Ok(StatusView::of(&query_first_node(addrs, connect_options).await?).leader.is_some())
}

fn hex<S: serde::Serializer>(node: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&node.hex())
}

fn role_name<S: serde::Serializer>(role: &Role, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(role_str(*role))
}

pub(crate) fn role_str(role: Role) -> &'static str {
    match role {
        Role::Scheduler => "scheduler",
        Role::Auto => "auto",
        Role::Worker => "worker",
        Role::Client => "client",
        Role::Service => "service",
    }
}
