//! After healing, all nodes know the same leader, the right number of voters and the same ledger.

use super::committed_is_kept::LedgerOracle;
use super::world::World;

/// The first difference from that state; `None` if there is none.
pub(crate) fn what_is_missing(world: &World, oracle: &LedgerOracle) -> Option<String> {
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
