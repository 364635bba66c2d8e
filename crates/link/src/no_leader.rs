//! Diagnoses why a cluster has no leader, and what an operator can do about it.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use starling_core::ids::NodeId;
use starling_runtime::mesh::{Mesh, Role};
use tokio::time::timeout;

use crate::{Hello, NodeStatus, question};

/// The longest wait for the nodes' answers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest number of nodes that are asked.
const CONTACTED_NODES_MAX: usize = 8;

/// Asks the nodes that can lead why there is no leader. `None` if none reports a reason, as in a cluster without
/// voters.
pub async fn no_leader_reason(mesh: &Mesh) -> Option<String> {
    let hello = Hello::Status;
    let members = mesh.members().into_iter();
    let candidates = members.filter(|member| matches!(member.info.role, Role::Scheduler | Role::Auto));
    let requests =
        candidates.take(CONTACTED_NODES_MAX).map(|member| question::ask::<NodeStatus>(mesh, member.node, &hello));
    let mut answers: FuturesUnordered<_> = requests.collect();
    let first_reason = async {
        while let Some(answer) = answers.next().await {
            if let Some(reason) = answer.ok().as_ref().and_then(diagnose) {
                return Some(reason);
            }
        }
        None
    };
    timeout(RESPONSE_TIMEOUT, first_reason).await.ok().flatten()
}

/// The diagnosis from a node's status: the missing voters and the remedy, or else the node's own problem. `None` if
/// there is a leader.
fn diagnose(status: &NodeStatus) -> Option<String> {
    let quorum = status.quorum.as_ref().filter(|quorum| status.leader.is_none() && !quorum.voters.is_empty())?;
    let is_unavailable = |voter: &&NodeId| {
        quorum.away.iter().any(|member| member.node == **voter)
            || status.members.iter().all(|member| member.node != **voter)
    };
    let away: Vec<String> = quorum
        .voters
        .iter()
        .filter(is_unavailable)
        .map(|voter| {
            let member = quorum.away.iter().find(|member| member.node == *voter);
            member.map_or_else(|| voter.to_string(), |member| member.name.clone())
        })
        .collect();
    let (all, needed) = (quorum.voters.len(), quorum.voters.len() / 2 + 1);
    let available = all - away.len();
    let names = away.join(", ");
    let remedy = match needed.saturating_sub(available) {
        0 => return quorum.problem.clone(),
        missing if missing == away.len() => format!("start {names} again"),
        1 => format!("start one of {names} again"),
        missing => format!("start {missing} of {names} again"),
    };
    Some(format!("no leader can be elected while only {available} of the {all} voters can vote: {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemberStatus, QuorumStatus};

    /// The status of a cluster with these voters. A voter whose name ends with `-` is down.
    fn status(voters: &[&str], problem: Option<&str>) -> NodeStatus {
        let member = |(number, name): (u8, &&str)| MemberStatus {
            node: NodeId([number; 32]),
            name: name.trim_end_matches('-').to_owned(),
            role: Role::Auto,
            keeps: true,
            addrs: Vec::new(),
        };
        let (away, members): (Vec<_>, Vec<_>) = (1..).zip(voters).partition(|(_, name)| name.ends_with('-'));
        NodeStatus {
            node: NodeId([1; 32]),
            name: "a".to_owned(),
            term: None,
            leader: None,
            quorum: Some(QuorumStatus {
                has_quorum: false,
                voters: (1..).zip(voters).map(|(number, _)| NodeId([number; 32])).collect(),
                learners: Vec::new(),
                away: away.into_iter().map(member).collect(),
                problem: problem.map(str::to_owned),
            }),
            members: members.into_iter().map(member).collect(),
        }
    }

    #[test]
    fn missing_voters_are_counted_and_named() {
        let start = |voters: &[&str]| {
            let reason = diagnose(&status(voters, Some("no quorum"))).unwrap();
            reason.strip_prefix("no leader can be elected while only ").unwrap().to_owned()
        };
        assert_eq!(start(&["a", "b-", "c-"]), "1 of the 3 voters can vote: start one of b, c again");
        assert_eq!(start(&["a", "b-"]), "1 of the 2 voters can vote: start b again");
        assert_eq!(start(&["a", "b-", "c-", "d-", "e-"]), "1 of the 5 voters can vote: start 2 of b, c, d, e again");
    }

    #[test]
    fn an_unknown_voter_is_named_by_its_id() {
        let mut status = status(&["a", "b-"], None);
        status.quorum.as_mut().unwrap().away.clear();
        assert!(diagnose(&status).unwrap().ends_with("start 020202020202 again"));
    }

    #[test]
    fn without_missing_voters_the_problem_of_the_node_is_the_reason() {
        let full = diagnose(&status(&["a"], Some("the disk is full")));
        assert_eq!(full.as_deref(), Some("the disk is full"));
        assert_eq!(diagnose(&status(&["a"], None)), None);
        assert_eq!(diagnose(&status(&[], Some("anything"))), None);
        let without_quorum = |status: NodeStatus| NodeStatus { quorum: None, ..status };
        assert_eq!(diagnose(&without_quorum(status(&["a", "b-"], None))), None);
        let led = |status: NodeStatus| NodeStatus { leader: Some(NodeId([1; 32])), ..status };
        assert_eq!(diagnose(&led(status(&["a", "b", "c-"], None))), None);
    }
}
