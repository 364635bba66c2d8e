//! Simulated gossip of data locations and membership between the nodes' registries.

use starling_core::ids::NodeId;

use super::SimCluster;
use crate::node::SimNode;

impl SimCluster {
    /// Sends registry deltas from one node to another. Returns true if anything changed.
    pub(crate) fn gossip(&mut self, to: usize, from: usize) -> bool {
        const CHANGES_MAX: usize = 20;
        if to == from || !self.nodes[to].is_alive || !self.nodes[from].is_alive {
            return false;
        }
        let deltas = self.nodes[from].registry.lacking(&self.nodes[to].registry.sparse_digest(), CHANGES_MAX);
        let registry = &mut self.nodes[to].registry;
        deltas.iter().filter(|delta| registry.merge(delta)).count() > 0
    }

    /// Notifies all other nodes that a node is up or down, as the mesh does.
    pub(super) fn announce_node(&mut self, node: usize) {
        let (id, is_alive) = (self.nodes[node].id(), self.nodes[node].is_alive);
        let alive: Vec<NodeId> = self.nodes.iter().filter(|node| node.is_alive).map(SimNode::id).collect();
        for (other, other_node) in self.nodes.iter_mut().enumerate() {
            match (other == node, is_alive) {
                (true, _) => alive.iter().for_each(|id| other_node.registry.node_up(*id)),
                (false, true) => other_node.registry.node_up(id),
                (false, false) => other_node.registry.node_down(id),
            }
        }
    }
}
