//! Builds a node's report of the cluster status.

use std::collections::BTreeSet;

use starling_core::ids::{NodeId, Term};
use starling_runtime::mesh::{Member, Mesh};

use super::quorum_member::QuorumMember;
use starling_link::{Leaders, MemberStatus, NodeStatus, QuorumStatus};

/// Asks the voters whether they can vote, and returns the status.
pub(super) async fn query_status(
    mesh: &Mesh,
    name: &str,
    leaders: &Leaders,
    quorum_member: Option<&QuorumMember>,
) -> NodeStatus {
    let Some(quorum_member) = quorum_member else { return gather(mesh, name, leaders, None, None) };
    let members = mesh.members();
    let voters = quorum_member.quorum.view().borrow().voters.clone();
    let live_voters = voters.into_iter().filter(|voter| members.iter().any(|member| member.node == *voter));
    let voting = quorum_member.quorum.voting(&live_voters.collect()).await;
    gather(mesh, name, leaders, Some(quorum_member), voting.as_ref())
}

/// Returns the status from local state. If `voting` is set, only the live voters in it count as able to vote.
pub(super) fn gather(
    mesh: &Mesh,
    name: &str,
    leaders: &Leaders,
    quorum_member: Option<&QuorumMember>,
    voting: Option<&BTreeSet<NodeId>>,
) -> NodeStatus {
    let members = mesh.members();
    let quorum = quorum_member.map(|quorum_member| {
        let view = quorum_member.quorum.view().borrow().clone();
        // A voter that is still copying entities would stall their commits, if it were needed.
        let is_behind = |node: &NodeId| view.has_table && view.lagging.contains(node);
        let votes = |node: &NodeId| voting.is_none_or(|voting| voting.contains(node)) && !is_behind(node);
        // A node that is being promoted or demoted counts as what it was.
        let all = view.voters.iter().chain(&view.learners);
        let learners = all.filter(|node| !view.settled_voters.contains(node)).copied().collect::<BTreeSet<_>>();
        let is_unavailable = |node: &&NodeId| !votes(node) || !members.iter().any(|member| member.node == **node);
        let away = view.settled_voters.iter().filter(is_unavailable).filter_map(|node| quorum_member.last_seen(*node));
        QuorumStatus {
            has_quorum: view.has_quorum,
            away: away.map(member_status).collect(),
            voters: view.settled_voters,
            learners: learners.into_iter().collect(),
            problem: view.problem,
        }
    });
    let leader = known_leader(leaders, quorum_member);
    NodeStatus {
        node: mesh.node(),
        name: name.to_owned(),
        term: leader.map(|leader| leader.0).or_else(|| leaders.known().map(|leader| leader.0)),
        leader: leader.map(|leader| leader.1),
        quorum,
        members: members.into_iter().map(member_status).collect(),
    }
}

/// A quorum member knows the current leader. Other nodes know only the last announced leader, which may be gone.
pub(super) fn known_leader(leaders: &Leaders, quorum_member: Option<&QuorumMember>) -> Option<(Term, NodeId)> {
    quorum_member.map_or_else(|| leaders.known(), QuorumMember::leader)
}

fn member_status(member: Member) -> MemberStatus {
    MemberStatus {
        node: member.node,
        name: member.info.name,
        role: member.info.role,
        keeps: member.info.keeps,
        addrs: member.addrs.iter().map(ToString::to_string).collect(),
    }
}
