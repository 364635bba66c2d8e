//! Election safety: at most one leader per term and at any instant. Two incarnations of a node count as two leaders.

use std::collections::BTreeMap;

use starling_core::ids::{NodeId, Term};

use super::cluster::ElectionCluster;

/// The leader of each term.
#[derive(Default)]
pub(crate) struct ElectionSafetyCheck {
    leaders: BTreeMap<Term, (NodeId, u64)>,
}

impl ElectionSafetyCheck {
    /// Checks all nodes at one moment.
    pub(crate) fn check(&mut self, cluster: &ElectionCluster) -> Result<(), String> {
        let current_leaders: Vec<_> = cluster
            .running()
            .filter_map(|(node, quorum)| Some((quorum.has_leader_lease()?, (node.id, node.incarnation))))
            .collect();
        if current_leaders.len() > 1 {
            return Err(format!("two nodes lead at once: {current_leaders:?}"));
        }
        for (term, leader) in current_leaders {
            let first = *self.leaders.entry(term).or_insert(leader);
            if first != leader {
                return Err(format!("term {} has two leaders, {first:?} and {leader:?}", term.0));
            }
        }
        Ok(())
    }

    pub(crate) fn terms(&self) -> u64 {
        self.leaders.len() as u64
    }
}
