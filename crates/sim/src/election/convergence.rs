//! Liveness: after healing, all nodes agree on the leader and the ledger, and the number of voters is correct.

use super::cluster::ElectionCluster;
use super::leader_completeness::LedgerOracle;

/// Describes the first obstacle to convergence; `None` if the cluster has converged.
pub(crate) fn find_divergence(cluster: &ElectionCluster, oracle: &LedgerOracle) -> Option<String> {
    let views: Vec<_> = cluster.running().map(|(node, quorum)| (node.id, quorum.view().borrow().clone())).collect();
    let Some((_, leader_view)) = views.iter().find(|(_, view)| view.is_leader) else {
        return Some(format!("no leader: {views:?}"));
    };
    let count = views.len().min(cluster.plan.voters_max);
    let voters = if count % 2 == 1 { count } else { count - 1 };
    for (node, view) in &views {
        let same = (view.leader, view.term) == (leader_view.leader, leader_view.term) && view.has_quorum;
        if !same || view.problem.is_some() {
            return Some(format!("node {node} sees {view:?}, not {leader_view:?}"));
        }
        if view.voters.len() != voters || view.voters.len() + view.learners.len() != views.len() {
            return Some(format!("node {node} sees {view:?}, not {voters} voters"));
        }
    }
    let mut ledgers = cluster.running().map(|(node, quorum)| (node.id, quorum.ledger()));
    let first = ledgers.next()?;
    if let Some(other) = ledgers.find(|(_, ledger)| *ledger != first.1) {
        return Some(format!("the ledgers of {} and {} differ", first.0, other.0));
    }
    oracle.compare(&first.1).err()
}
