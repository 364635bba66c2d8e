//! Liveness: after healing, all nodes agree on the leader and the ledger, and the number of voters is correct.

use super::leader_completeness::LedgerOracle;
use super::world::ElectionCluster;

/// Describes the first obstacle to convergence; `None` if the cluster has converged.
pub(crate) fn find_divergence(world: &ElectionCluster, oracle: &LedgerOracle) -> Option<String> {
    let views: Vec<_> = world.running().map(|(node, quorum)| (node.id, quorum.view().borrow().clone())).collect();
    let Some((_, leads)) = views.iter().find(|(_, view)| view.is_leader) else {
        return Some(format!("nobody leads: {views:?}"));
    };
    let count = views.len().min(world.plan.voters_max);
    let voters = if count % 2 == 1 { count } else { count - 1 };
    for (node, view) in &views {
        let same = (view.leader, view.term) == (leads.leader, leads.term) && view.has_quorum;
        if !same || view.problem.is_some() {
            return Some(format!("node {node} sees {view:?}, not {leads:?}"));
        }
        if view.voters.len() != voters || view.voters.len() + view.learners.len() != views.len() {
            return Some(format!("node {node} sees {view:?}, not {voters} voters"));
        }
    }
    let mut ledgers = world.running().map(|(node, quorum)| (node.id, quorum.ledger()));
    let first = ledgers.next()?;
    if let Some(other) = ledgers.find(|(_, ledger)| *ledger != first.1) {
        return Some(format!("the ledgers of {} and {} differ", first.0, other.0));
    }
    oracle.compare(&first.1).err()
}
